package bpf

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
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
	if len(pkt) < ethHeaderLen {
		return PassTruncated
	}

	ethertype := binary.BigEndian.Uint16(pkt[12:])
	rest := pkt[ethHeaderLen:]
	for range 2 { // at most two VLAN tags are skipped
		if isVLANTag(ethertype) {
			if len(rest) < vlanTagLen {
				return PassTruncated
			}
			ethertype = binary.BigEndian.Uint16(rest[2:])
			rest = rest[vlanTagLen:]
		}
	}

	switch ethertype {
	case unix.ETH_P_IP:
		return r.ipv4Verdict(rest)
	case unix.ETH_P_IPV6:
		return r.ipv6Verdict(rest)
	}
	return PassNotIP
}

func isVLANTag(ethertype uint16) bool {
	return ethertype == tag8021Q || ethertype == tag8021AD || ethertype == tagQinQ
}

// tcpPortsLen is the size of the two ports, which are all that a verdict needs of the TCP header.
const tcpPortsLen = 4

func (r referenceFilter) ipv4Verdict(ip []byte) Reason {
	if len(ip) < ipv4HeaderLen {
		return PassTruncated
	}

	version := ip[0] >> 4
	headerLen := int(ip[0]&0x0f) * 4
	fragmentOffset := binary.BigEndian.Uint16(ip[6:]) & 0x1fff
	protocol := ip[9]
	src := netip.AddrFrom4([4]byte(ip[12:16]))
	dst := netip.AddrFrom4([4]byte(ip[16:20]))

	switch {
	case version != 4 || headerLen < ipv4HeaderLen:
		return PassMalformed
	case protocol != protoTCP:
		return PassNotTCP
	case fragmentOffset != 0:
		return PassFragment
	case len(ip) < headerLen+tcpPortsLen:
		return PassTruncated
	}
	return r.tcpVerdict(src, dst, ip[headerLen:])
}

func (r referenceFilter) ipv6Verdict(ip []byte) Reason {
	if len(ip) < ipv6HeaderLen {
		return PassTruncated
	}
	if version := ip[0] >> 4; version != 6 {
		return PassMalformed
	}

	src := netip.AddrFrom16([16]byte(ip[8:24]))
	dst := netip.AddrFrom16([16]byte(ip[24:40]))
	nextHeader := ip[6]
	rest := ip[ipv6HeaderLen:]

	skipped := 0
	for isExtHeader(nextHeader) {
		if skipped == maxExtHeaders || len(rest) < minExtHeaderLen {
			return r.hiddenPortVerdict(src, dst)
		}
		if nextHeader == protoFragment {
			if offset := binary.BigEndian.Uint16(rest[2:]) >> 3; offset != 0 {
				return PassFragment
			}
		}

		size := extHeaderLen(nextHeader, rest)
		nextHeader = rest[0]
		rest = rest[min(size, len(rest)):]
		skipped++
	}

	switch {
	case nextHeader != protoTCP:
		return PassNotTCP
	case len(rest) >= tcpPortsLen:
		return r.tcpVerdict(src, dst, rest)
	case skipped == 0:
		return PassTruncated
	}
	return r.hiddenPortVerdict(src, dst)
}

func isExtHeader(proto byte) bool {
	return slices.Contains([]byte{protoHopByHop, protoRouting, protoDestOpts, protoFragment, protoAH}, proto)
}

const minExtHeaderLen = 8

// extHeaderLen returns the size in bytes of an extension header of the given type.
func extHeaderLen(proto byte, header []byte) int {
	length := int(header[1])
	switch proto {
	case protoFragment:
		return minExtHeaderLen
	case protoAH:
		return minExtHeaderLen + 4*length
	}
	return minExtHeaderLen + 8*length
}

// hiddenPortVerdict treats a packet whose extension headers hide its port like a SYN to an MX port.
func (r referenceFilter) hiddenPortVerdict(src, dst netip.Addr) Reason {
	if r.isExempt(dst) {
		return PassExempt
	}
	if r.lookupBlocklist(src, ScopeMX).Drop() {
		return DropExtHeaders
	}
	return r.admit.admit(src, ScopeMX, PassExtHeaders)
}

func (r referenceFilter) tcpVerdict(src, dst netip.Addr, tcp []byte) Reason {
	dstPort := binary.BigEndian.Uint16(tcp[2:])
	scope := r.ports[dstPort]
	if scope == 0 {
		return PassOtherPort
	}
	if r.isExempt(dst) {
		return PassExempt
	}

	reason := r.lookupBlocklist(src, scope)
	// A packet that ends before the flags may be a SYN.
	const flagsOffset = 13
	isSYN := len(tcp) <= flagsOffset || tcp[flagsOffset]&(tcpSYN|tcpACK) == tcpSYN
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
	case best.Scope == scopeException:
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
	if rule.Scope == scopeException {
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
