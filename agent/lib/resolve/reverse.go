package resolve

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/netkey"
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

func (s State) String() string { return stateNames[s] }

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
// limit names, and also the total number of names.
func (r *Resolver) LookupPTR(
	ctx context.Context, a netip.Addr, limit int,
) (names []string, total int, ttl time.Duration, err error) {
	reverseName, err := dns.ReverseAddr(netkey.Untranslate(a).WithZone("").String())
	if err != nil {
		return nil, 0, 0, &Error{Kind: BadName, Type: dns.TypePTR}
	}
	ans, err := r.Lookup(ctx, reverseName, dns.TypePTR)
	if err != nil {
		return nil, 0, 0, err
	}

	for _, rr := range ans.Records {
		ptr, ok := rr.(*dns.PTR)
		if !ok {
			continue
		}
		name := NormalizeName(ptr.Ptr)
		if name == "" || slices.Contains(names, name) {
			continue
		}

		total++
		if len(names) < limit {
			names = append(names, name)
		}
	}
	return names, total, ans.TTL, nil
}

// RefreshPTR replaces the cached answer for the PTR names of an address with a new answer or failure.
func (r *Resolver) RefreshPTR(ctx context.Context, a netip.Addr) {
	if name, err := dns.ReverseAddr(netkey.Untranslate(a).WithZone("").String()); err == nil {
		_, _ = r.Fresh(ctx, name, dns.TypePTR)
	}
}

// FCrDNS looks up the PTR names of an address and checks which of them resolve to it. The owner of 192.0.2.1 can claim
// any name, such as mail.example.org. The name is verified only if example.org confirms it with an A record for
// 192.0.2.1. FCrDNS treats IPv4-mapped and NAT64 addresses as IPv4.
func (r *Resolver) FCrDNS(ctx context.Context, addr netip.Addr) Names {
	addr = netkey.Untranslate(addr).WithZone("")

	claimed, total, ttl, err := r.LookupPTR(ctx, addr, maxPTRNames)
	if err != nil {
		return Names{State: StateTemporary, TTL: r.opts.MinTTL, Err: err}
	}
	if len(claimed) == 0 {
		return Names{State: StateNone, TTL: ttl}
	}

	// Look up the addresses of each name.
	names := Names{Claimed: claimed, TTL: ttl}
	var temporaryErr error
	for _, name := range claimed {
		ans, err := r.Lookup(ctx, name, RecordType(addr))
		if Temporary(err) {
			temporaryErr = err
		}
		if err != nil {
			continue
		}

		names.TTL = min(names.TTL, ans.TTL)
		if slices.Contains(ans.Addrs(), addr) {
			names.Verified = append(names.Verified, name)
		}
	}

	// One verified name is enough. A mismatch is certain only if every name could be checked.
	switch {
	case len(names.Verified) > 0:
		names.State = StateVerified
	case temporaryErr != nil:
		names.State = StateTemporary
		names.Err = temporaryErr
		names.TTL = r.opts.MinTTL
	case total > len(claimed):
		names.State = StateTemporary
		names.Err = errors.New("too many PTR records to verify")
	default:
		names.State = StateMismatch
	}
	return names
}
