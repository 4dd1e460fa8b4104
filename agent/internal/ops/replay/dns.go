package replay

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file makes the DNS lookups of a replay, all concurrently: the FCrDNS names of the sources that would be blocked,
// the networks of allowlisted senders, and the MX hosts of the site's own domains.

const (
	dnsTimeout = 10 * time.Second // time limit for all lookups together
	// maxConcurrentLookups limits how many sources are looked up in the DNS at a time. It is half the number of
	// concurrent queries that the resolver allows.
	maxConcurrentLookups = 64
)

// dnsResults holds the results of a replay's DNS lookups. Skipped and failed lookups have no entry.
type dnsResults struct {
	names             map[netip.Addr]resolve.Names
	mxAddrs           map[string][]netip.Addr // addresses of MX hosts, by domain
	mxLookupsComplete bool
	// incompleteReplays lists the replays for which the networks of some allowlisted senders could not be looked up.
	incompleteReplays []*replay
}

// lookupAll makes the DNS lookups that the replays need, until ctx ends. Without a resolver, the result is empty.
func lookupAll(ctx context.Context, dns *resolve.Resolver, all []*replay) *dnsResults {
	a := &dnsResults{names: map[netip.Addr]resolve.Names{}}
	if dns == nil {
		for _, r := range all {
			if r.allowedSenders.HasRangeRules() {
				a.incompleteReplays = append(a.incompleteReplays, r)
			}
		}
		return a
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go cancelIfUnreachable(ctx, dns, cancel)
	var parts sync.WaitGroup
	parts.Go(func() { a.lookupNames(ctx, dns, sourcesToLookUp(all)) })
	parts.Go(func() {
		var domains []string
		for _, r := range all {
			domains = append(domains, r.ownDomains...)
		}
		slices.Sort(domains)
		a.mxAddrs, _, a.mxLookupsComplete = allowlist.LookUpMXs(ctx, dns, slices.Compact(domains), nil)
	})
	var mu sync.Mutex
	for _, r := range all {
		parts.Go(func() {
			if whole := r.allowedSenders.RefreshAll(ctx); !whole {
				mu.Lock()
				defer mu.Unlock()
				a.incompleteReplays = append(a.incompleteReplays, r)
			}
		})
	}
	parts.Wait()
	return a
}

// cancelIfUnreachable cancels the lookups if all have failed and no DNS server has ever responded. This avoids a
// ten-second wait on a host without DNS.
func cancelIfUnreachable(ctx context.Context, dns *resolve.Resolver, cancel func()) {
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if dns.Unreachable() && !slices.ContainsFunc(dns.Status().Servers, func(s resolve.ServerStatus) bool { return s.LatencyMillis > 0 }) {
			cancel()
			return
		}
	}
}

// sourcesToLookUp returns the blocked sources whose reverse DNS names must be checked against the allowlist. Sources
// with accepted mail or logins come first, because they matter most if time runs out.
func sourcesToLookUp(all []*replay) []netip.Addr {
	mail := map[netip.Addr]int{}
	for _, r := range all {
		for _, b := range r.blocks {
			if !b.isNetwork && r.allowedSenders.NeedsReverseDNS() {
				mail[b.source] = max(mail[b.source], int(b.Accepted+b.Logins))
			}
		}
	}
	list := make([]netip.Addr, 0, len(mail))
	for a := range mail {
		list = append(list, a)
	}
	slices.SortFunc(list, func(a, b netip.Addr) int { return cmp.Or(cmp.Compare(mail[b], mail[a]), a.Compare(b)) })
	return list
}

func (a *dnsResults) lookupNames(ctx context.Context, dns *resolve.Resolver, sources []netip.Addr) {
	var mu sync.Mutex
	var all sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentLookups)
	defer all.Wait()
	for _, s := range sources {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		all.Go(func() {
			n := dns.FCrDNS(ctx, s)
			mu.Lock()
			a.names[s] = n
			mu.Unlock()
			<-slots
		})
	}
}

// mxAddrsOf returns the MX addresses of the given domains.
func (a *dnsResults) mxAddrsOf(domains []string) map[string][]netip.Addr {
	some := map[string][]netip.Addr{}
	for _, d := range domains {
		if list := a.mxAddrs[d]; len(list) > 0 {
			some[d] = list
		}
	}
	return some
}
