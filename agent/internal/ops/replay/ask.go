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

// This file asks the DNS for replay: for the names of the sources that would be blocked, the networks of allowed senders, and
// the MXs of our own domains. It asks for all at the same time.

const (
	replayPatience = 10 * time.Second // for all lookups together
	replayAtOnce   = 64               // how many sources are looked up at a time; the resolver can do twice as many lookups
)

// replayAnswers are the answers of the DNS. What is missing was not asked or not answered.
type replayAnswers struct {
	names  map[netip.Addr]resolve.Names
	mxs    map[string][]netip.Addr // by domain
	allMXs bool
	unsure []*replay // replays for which not all networks of allowed senders are known
}

// askFor looks up what the replays need, until ctx ends. Without a resolver the result is empty.
func askFor(ctx context.Context, dns *resolve.Resolver, all []*replay) *replayAnswers {
	a := &replayAnswers{names: map[netip.Addr]resolve.Names{}}
	if dns == nil {
		for _, r := range all {
			if r.senders.ByNetwork() {
				a.unsure = append(a.unsure, r)
			}
		}
		return a
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go giveUp(ctx, dns, cancel)
	var parts sync.WaitGroup
	parts.Go(func() { a.askNames(ctx, dns, accusedOf(all)) })
	parts.Go(func() {
		var domains []string
		for _, r := range all {
			domains = append(domains, r.domains...)
		}
		slices.Sort(domains)
		a.mxs, _, a.allMXs = allowlist.LookUpMXs(ctx, dns, slices.Compact(domains), nil)
	})
	var mu sync.Mutex
	for _, r := range all {
		parts.Go(func() {
			if whole := r.senders.Ask(ctx); !whole {
				mu.Lock()
				defer mu.Unlock()
				a.unsure = append(a.unsure, r)
			}
		})
	}
	parts.Wait()
	return a
}

// giveUp cancels the lookups if all have failed and no server has ever answered. Nobody should wait ten seconds for a DNS that
// does not exist.
func giveUp(ctx context.Context, dns *resolve.Resolver, cancel func()) {
	look := time.NewTicker(20 * time.Millisecond)
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		}
		if dns.Deaf() && !slices.ContainsFunc(dns.Status().Servers, func(s resolve.ServerStatus) bool { return s.Millis > 0 }) {
			cancel()
			return
		}
	}
}

// accusedOf returns the sources that their names may spare. Sources with accepted mail or logins come first, because for them it matters
// most if the time is too short for all.
func accusedOf(all []*replay) []netip.Addr {
	mail := map[netip.Addr]int{}
	for _, r := range all {
		for _, b := range r.blocks {
			if !b.wide && r.senders.ByName() {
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

func (a *replayAnswers) askNames(ctx context.Context, dns *resolve.Resolver, sources []netip.Addr) {
	var mu sync.Mutex
	var all sync.WaitGroup
	slots := make(chan struct{}, replayAtOnce)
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

// mxsAmong returns the MXs of some domains.
func (a *replayAnswers) mxsAmong(domains []string) map[string][]netip.Addr {
	some := map[string][]netip.Addr{}
	for _, d := range domains {
		if list := a.mxs[d]; len(list) > 0 {
			some[d] = list
		}
	}
	return some
}
