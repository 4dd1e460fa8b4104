package bpf

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"
)

// referenceFilter is a slow, simple model of the expected verdict, written from the design rather than from the C code.
type referenceFilter struct {
	ports  map[uint16]uint8
	exempt []netip.Prefix
	rules  []Rule
	now    time.Time
	admit  *admissionModel // nil if new connections are not checked
}

func (r referenceFilter) verdict(pkt []byte) Reason {
	if len(pkt) < 14 {
		return PassTruncated
	}

	ethertype := binary.BigEndian.Uint16(pkt[12:])
	rest := pkt[14:]
	for range 2 {
		if isVLANTag(ethertype) {
			if len(rest) < 4 {
				return PassTruncated
			}
			ethertype = binary.BigEndian.Uint16(rest[2:])
			rest = rest[4:]
		}
	}

	switch ethertype {
	case 0x0800:
		return r.ipv4Verdict(rest)
	case 0x86dd:
		return r.ipv6Verdict(rest)
	}
	return PassNotIP
}

func isVLANTag(ethertype uint16) bool {
	return ethertype == 0x8100 || ethertype == 0x88a8 || ethertype == 0x9100
}

func (r referenceFilter) ipv4Verdict(b []byte) Reason {
	if len(b) < 20 {
		return PassTruncated
	}

	ihl := int(b[0]&15) * 4
	switch {
	case b[0]>>4 != 4 || ihl < 20:
		return PassMalformed
	case b[9] != protoTCP:
		return PassNotTCP
	case binary.BigEndian.Uint16(b[6:])&0x1fff != 0:
		return PassFragment
	case len(b) < ihl+4:
		return PassTruncated
	}

	src := netip.AddrFrom4([4]byte(b[12:16]))
	return r.tcpVerdict(src, netip.AddrFrom4([4]byte(b[16:20])), b[ihl:])
}

func (r referenceFilter) ipv6Verdict(b []byte) Reason {
	if len(b) < 40 {
		return PassTruncated
	}
	if b[0]>>4 != 6 {
		return PassMalformed
	}

	src := netip.AddrFrom16([16]byte(b[8:24]))
	dst := netip.AddrFrom16([16]byte(b[24:40]))
	hidden := func() Reason {
		if r.isExempt(dst) {
			return PassExempt
		}
		if r.lookupBlocklist(src, ScopeMX).Drop() {
			return DropExtHeaders
		}
		return r.admit.admit(src, ScopeMX, PassExtHeaders)
	}

	next := b[6]
	rest := b[40:]
	for headers := 0; ; headers++ {
		size := 0
		switch next {
		case protoTCP:
			if len(rest) < 4 && headers == 0 {
				return PassTruncated
			}
			if len(rest) < 4 {
				return hidden()
			}
			return r.tcpVerdict(src, dst, rest)
		case protoHopByHop, protoRouting, protoDestOpts, protoFragment, protoAH:
			if headers == 6 || len(rest) < 8 {
				return hidden()
			}
			size = 8 + 8*int(rest[1])
			if next == protoAH {
				size = 8 + 4*int(rest[1])
			}
			if next == protoFragment {
				if binary.BigEndian.Uint16(rest[2:])>>3 != 0 {
					return PassFragment
				}
				size = 8
			}
		default:
			return PassNotTCP
		}
		next = rest[0]
		rest = rest[min(size, len(rest)):]
	}
}

func (r referenceFilter) tcpVerdict(src, dst netip.Addr, tcp []byte) Reason {
	scope := r.ports[binary.BigEndian.Uint16(tcp[2:])]
	if scope == 0 {
		return PassOtherPort
	}
	if r.isExempt(dst) {
		return PassExempt
	}

	reason := r.lookupBlocklist(src, scope)
	isSYN := len(tcp) < 14 || tcp[13]&(tcpSYN|tcpACK) == tcpSYN // a packet that ends before the flags may be one
	if reason.Drop() || !isSYN {
		return reason
	}
	return r.admit.admit(src, scope, reason)
}

// lookupBlocklist applies the longest matching prefix. Expired exact entries are ignored, but expired CIDRs still
// match.
func (r referenceFilter) lookupBlocklist(src netip.Addr, scope uint8) Reason {
	var best Rule
	found, sawExpired := false, false
	for _, rule := range r.rules {
		if !rule.Prefix.Contains(src) {
			continue
		}
		if r.isExact(rule) && r.isExpired(rule) {
			sawExpired = true
			continue
		}
		if !found || rule.Prefix.Bits() > best.Prefix.Bits() {
			best = rule
			found = true
		}
	}

	switch {
	case !found && sawExpired:
		return PassExpired
	case !found:
		return PassNotBlocked
	case best.Scope == 0:
		return PassHole
	case r.isExpired(best):
		return PassExpired
	case best.Scope < scope:
		return PassOutOfScope
	case r.isExact(best):
		return DropExact
	}
	return DropCIDR
}

func (r referenceFilter) isExempt(dst netip.Addr) bool {
	return slices.ContainsFunc(r.exempt, func(p netip.Prefix) bool { return p.Contains(dst) })
}

func (r referenceFilter) isExpired(rule Rule) bool {
	return !rule.Until.IsZero() && !r.now.Before(rule.Until)
}

// isExact reports whether a rule belongs in the exact table: it is a /32 or /64 block that contains no longer prefix.
func (r referenceFilter) isExact(rule Rule) bool {
	if rule.Scope == 0 {
		return false
	}
	if rule.Prefix.Addr().Is4() {
		return rule.Prefix.Bits() == 32
	}
	for _, other := range r.rules {
		if other.Prefix.Bits() > 64 && rule.Prefix.Contains(other.Prefix.Addr()) {
			return false
		}
	}
	return rule.Prefix.Bits() == 64
}
