package mtareject

import (
	"context"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// A list that has lost its test entry has probably lost its other entries too, and may recover without them. Its blocks
// therefore stay suspended until it has been queried again for each of their clients. They are not lifted at once,
// because a faulty resolver on one node gives the same answers as an empty list.
//
// A node rechecks the blocks of its peers too, because they may have missed the fault between two health checks.

// Blocks gives access to the blocks for DNSBL rejections, from any node. A zone is named as in Rejection.List.
type Blocks interface {
	// BlockedBy returns the prefixes that are blocked because of a zone, including those whose blocks are suspended.
	BlockedBy(zone string) []netip.Prefix
	// Lift ends the blocks of a prefix on all nodes.
	Lift(netip.Prefix)
}

// RunRechecks lifts the blocks whose clients are missing from a list that has regained its test entry, until ctx is
// done.
func (t *Tracker) RunRechecks(ctx context.Context, blocks Blocks) {
	task.Consume(ctx, t.listRecovered, func(struct{}) {
		for _, zone := range t.engine.Status().Zones {
			t.recheckList(ctx, zone.Zone, blocks)
		}
	})
}

// recheckList rechecks the blocks of a list if it needs that, and then lets it cause blocks again.
func (t *Tracker) recheckList(ctx context.Context, name string, blocks Blocks) {
	t.mu.Lock()
	var list trackedList
	if tracked := t.lists[name]; tracked != nil {
		list = *tracked
	}
	t.mu.Unlock()

	if !list.WasEmpty || !list.OK {
		return
	}

	prefixes := blocks.BlockedBy(name)
	if residential := list.ResidentialZone(); residential != "" && residential != name {
		prefixes = append(prefixes, blocks.BlockedBy(residential)...)
	}
	needsIPv4 := slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if !t.isWorking(name, needsIPv4) {
		return
	}

	// A list may have single addresses of an IPv6 network, but not its first one. A network is therefore checked after
	// its blocked addresses, and stays blocked if one of them does.
	hostBits := func(p netip.Prefix) int { return p.Addr().BitLen() - p.Bits() }
	slices.SortStableFunc(prefixes, func(a, b netip.Prefix) int { return hostBits(a) - hostBits(b) })

	var kept []netip.Prefix
	for _, p := range prefixes {
		hasKeptAddress := !p.IsSingleIP() && slices.ContainsFunc(kept, p.Overlaps)
		if hasKeptAddress {
			continue
		}

		switch {
		case t.engine.IsDelisted(ctx, name, p.Addr()):
			blocks.Lift(p)
		case ctx.Err() != nil || !t.isWorking(name, needsIPv4):
			return // the recheck starts again after the next recovery or restart
		case p.Addr().Is6():
			kept = append(kept, p)
		}
	}

	t.mu.Lock()
	if tracked := t.lists[name]; tracked != nil {
		tracked.WasEmpty = false
	}
	t.mu.Unlock()
	t.publishEnforcedLists()
}

// isWorking reports whether a list has passed its last health check since the start. A list that recovers for
// IPv6 first looks like one without IPv4 entries, which does not suffice if needsIPv4 is set.
func (t *Tracker) isWorking(name string, needsIPv4 bool) bool {
	return slices.ContainsFunc(t.engine.Status().Zones, func(z dnslist.ZoneStatus) bool {
		return z.Zone == name && (z.IPv4.State == dnslist.OK || z.IsIPv6Only() && !needsIPv4)
	})
}
