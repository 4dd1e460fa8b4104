package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// host:NAME stands for the addresses that NAME has now, for hosts whose address changes. It is asked for again when the
// TTL is over. Whoever controls the name decides whom it allows, so it allows few: maxHost addresses of each family.
//
// What was known stays while the DNS fails. A name that is gone is another thing: its old address may be somebody
// else's by now. That is believed after an hour, if the DNS has said so at least three times in a row.

// Bounds of a host: rule.
const (
	maxHost   = 16          // addresses of a family
	hostLeast = time.Minute // between two questions, however short the TTL
	hostMost  = time.Hour
	hostGone  = time.Hour // since the last good answer
)

var errNoAddress = errors.New("it has no address")

// lookHost asks for the addresses of a host. It is content with those of one family if the other cannot be asked for.
func lookHost(ctx context.Context, r Resolver, name string) (got Expansion, err error) {
	var b netipx.IPSetBuilder
	var failed error
	got.ttl = hostMost
	for i, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		ans, err := r.Lookup(ctx, dns.Fqdn(name), qtype)
		got.Lookups++
		if err != nil {
			failed, got.unknown[i] = err, true
			continue
		}
		got.ttl = min(got.ttl, ans.TTL)
		n := 0
		for _, rr := range ans.Records {
			a, ok := resolve.Addr(rr)
			if !ok || a.Is4() != (qtype == dns.TypeA) || !a.IsGlobalUnicast() {
				continue
			}
			if n++; n > maxHost {
				return got, fmt.Errorf("it has more than %d addresses, which no host has", maxHost)
			}
			b.AddPrefix(network(a))
		}
	}
	set, err := b.IPSet()
	if err != nil {
		return got, err
	}
	got.ttl = max(got.ttl, hostLeast)
	if got.Ranges = set.Prefixes(); len(got.Ranges) > 0 {
		return got, nil
	}
	if failed != nil {
		return got, failed
	}
	return got, errNoAddress
}

// takeHostLocked is take for a host: rule.
func (s *Set) takeHostLocked(e *expanded, got Expansion, err error) (changed bool) {
	now := s.o.Now()
	if errors.Is(err, errNoAddress) {
		if e.fewer++; e.fewer >= believeAfter && now.Sub(e.at) >= hostGone {
			changed = len(e.ranges) > 0
			e.ranges, s.dirty = nil, true
		}
	}
	if err != nil {
		e.wait = min(max(2*e.wait, hostLeast), hostMost)
		e.next = now.Add(e.wait)
		s.failLocked(e, err)
		return changed
	}
	for _, p := range e.ranges {
		if got.unknown[family(p)] {
			got.Ranges = append(got.Ranges, p)
		}
	}
	slices.SortFunc(got.Ranges, netip.Prefix.Compare)
	e.err, e.fewer, e.wait, e.at, e.next, s.dirty = "", 0, 0, now, now.Add(got.ttl), true
	changed = !slices.Equal(e.ranges, got.Ranges)
	e.ranges = got.Ranges
	return changed
}

func family(p netip.Prefix) int {
	if p.Addr().Is4() {
		return 0
	}
	return 1
}
