package resolve

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

// State is the result of a forward-confirmed reverse DNS (FCrDNS) check.
type State uint8

// The states of forward-confirmed reverse DNS (RFC 8601 2.7.3: iprev).
const (
	StateUnknown   State = iota // no lookup was made
	StateVerified               // at least one PTR name resolves to the address
	StateNone                   // the address has no PTR record (NXDOMAIN or no data)
	StateMismatch               // none of the PTR names resolves to the address
	StateTemporary              // the check failed temporarily, so nothing is known about the name
)

var stateNames = [...]string{"unknown", "verified", "none", "mismatch", "temporary"}

func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// MarshalText returns the name of the state.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// maxPTRNames limits how many PTR names are verified, because an address may have any number of them.
const maxPTRNames = 8

// Names is the result of a reverse DNS lookup for an address.
type Names struct {
	State    State
	Verified []string // forward-confirmed names, in lower case without the trailing dot
	Claimed  []string // at most 8 unverified PTR names, which the owner of the address controls
	TTL      time.Duration
	Err      error // error that caused StateTemporary
}

// LookupPTR returns the unverified PTR names of an address, in lower case without the trailing dot. It returns at most
// max names, and also the total number of names.
func (r *Resolver) LookupPTR(ctx context.Context, a netip.Addr, max int) (names []string, all int, ttl time.Duration, err error) {
	rev, err := dns.ReverseAddr(netkey.Untranslate(a).WithZone("").String())
	if err != nil {
		return nil, 0, 0, &Error{Kind: BadName, Type: dns.TypePTR}
	}
	ans, err := r.Lookup(ctx, rev, dns.TypePTR)
	if err != nil {
		return nil, 0, 0, err
	}
	for _, rr := range ans.Records {
		p, ok := rr.(*dns.PTR)
		if !ok {
			continue
		}
		n := strings.ToLower(strings.TrimSuffix(p.Ptr, "."))
		if n == "" || slices.Contains(names, n) {
			continue
		}
		all++
		if len(names) < max {
			names = append(names, n)
		}
	}
	return names, all, ans.TTL, nil
}

// FCrDNS looks up the PTR names of an address and checks which of them resolve to it. It treats IPv4-mapped and NAT64
// addresses as IPv4.
func (r *Resolver) FCrDNS(ctx context.Context, a netip.Addr) Names {
	a = netkey.Untranslate(a).WithZone("")
	qtype := dns.TypeA
	if a.Is6() {
		qtype = dns.TypeAAAA
	}
	claimed, all, ttl, err := r.LookupPTR(ctx, a, maxPTRNames)
	n := Names{Claimed: claimed, TTL: ttl}
	if err != nil {
		n.State = StateTemporary
		n.Err = err
		n.TTL = r.opts.MinTTL
		return n
	}
	if len(claimed) == 0 {
		n.State = StateNone
		return n
	}
	for _, name := range claimed {
		ans, err := r.Lookup(ctx, name, qtype)
		if err != nil {
			if Temporary(err) {
				n.Err = err
			}
			continue
		}
		n.TTL = min(n.TTL, ans.TTL)
		for _, rr := range ans.Records {
			if got, ok := RecordAddr(rr); ok && got == a {
				n.Verified = append(n.Verified, name)
				break
			}
		}
	}
	switch {
	case len(n.Verified) > 0:
		n.State = StateVerified
		n.Err = nil
	case n.Err != nil:
		n.State = StateTemporary
		n.TTL = r.opts.MinTTL
	case all > len(claimed):
		n.State = StateTemporary
		n.Err = errors.New("too many PTR records to verify")
	default:
		n.State = StateMismatch
	}
	return n
}

// RecordAddr returns the address of an A or AAAA record, unmapped.
func RecordAddr(rr dns.RR) (netip.Addr, bool) {
	var b []byte
	switch v := rr.(type) {
	case *dns.A:
		b = v.A.To4()
	case *dns.AAAA:
		b = v.AAAA.To16()
	}
	a, ok := netip.AddrFromSlice(b)
	return a.Unmap(), ok
}
