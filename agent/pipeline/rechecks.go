package pipeline

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file rechecks the blocks for the points of dns.lists, so that a delisting ends them. A faulty list can look like
// a delisting. Before a block is lifted, dnslist.Engine.Recheck therefore tests each list that no longer has the
// client.

const (
	firstRecheckDelay = 30 * time.Second       // lets the node join its cluster
	recheckPause      = 100 * time.Millisecond // leaves most of a list's query rate to new clients
)

// RunRechecks queries dns.lists again for the clients that are blocked for their points, until ctx is done. The node
// that made a block does that. If it is down, the others divide its blocks among them. RunRechecks also ends the
// blocks of a list that lists every address (see wildcard_lists.go), and runs mtareject.Tracker.RunRechecks.
func (p *Pipeline) RunRechecks(ctx context.Context) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() { p.watchWildcards(ctx) })
	watcher.Go(func() { p.opts.MTARejects.RunRechecks(ctx, rejectionBlocks{p.opts.Table, p.driver}) })

	for delay := firstRecheckDelay; task.Sleep(ctx, delay); delay = block.DNSBLTrialInterval {
		p.recheckBlocks(ctx)
	}
}

// blocksForListings returns the blocks for DNSBL rejections. Unlike Table.List, it includes those of a suspended list.
func blocksForListings(table *block.Table, now time.Time) (blocks []block.Entry) {
	for _, p := range table.Prefixes(block.Query{Cause: block.DNSBL, Ignored: true}, now) {
		for _, b := range table.CoveringBlocks(p, now) {
			if b.Prefix == p && b.IsForListing() {
				blocks = append(blocks, b)
			}
		}
	}
	return blocks
}

// rejectionBlocks implements mtareject.Blocks.
type rejectionBlocks struct {
	table  *block.Table
	driver *Driver
}

func (r rejectionBlocks) BlockedBy(zone string) (prefixes []netip.Prefix) {
	number := dnsbl.ListNumber(zone)
	for _, b := range blocksForListings(r.table, time.Now()) {
		if b.List == number {
			prefixes = append(prefixes, b.Prefix)
		}
	}
	return prefixes
}

func (r rejectionBlocks) Lift(p netip.Prefix) { r.driver.Submit(engine.EndedListing(p)) }

// recheckBlocks is one round of RunRechecks.
func (p *Pipeline) recheckBlocks(ctx context.Context) {
	lists := p.opts.DNSLists
	duty := sync.OnceValue(func() recheckDuty { return p.findRecheckDuty(ctx) })
	blocks, _ := lists.opts.Table.List(block.Query{Cause: block.DNSBL}, time.Now())

	for _, i := range rand.Perm(len(blocks)) { // the daily budget may not suffice for all
		b := &blocks[i]
		if !engine.NeedsRecheck(&b.Entry) || b.Ignored != "" || !duty().includes(&b.Entry) {
			continue
		}

		p.driver.Submit(lists.recheck(ctx, &b.Entry, nil))
		if !task.Sleep(ctx, recheckPause) {
			return
		}
	}
}

// recheck queries dns.lists for the client of a block. A list in faulty counts as one that does not list it.
func (l *DNSLists) recheck(ctx context.Context, b *block.Entry, faulty wildcards) engine.Recheck {
	summary, _ := score.DecodeSummary(b.Grounds)
	points, failed := l.engine.Recheck(ctx, b.Prefix.Addr(), summary.Lists)
	if withoutKey := l.withoutKey.Load(); withoutKey != nil {
		failed = append(failed, *withoutKey...)
	}

	result := engine.Recheck{Block: *b, Points: map[uint16]float64{}}
	maps.Copy(result.Points, points)
	for _, list := range summary.Lists {
		if faulty.affect(b, list) {
			result.Points[list] = 0
		}
	}
	result.Failed = slices.DeleteFunc(failed, func(list uint16) bool { return faulty.affect(b, list) })
	return result
}

// recheckDuty tells which blocks this node rechecks in one round. A block is rechecked by the node that made it or,
// while that is down, by the nodes with the same lists.
type recheckDuty struct {
	self       string
	rechecking []string // peers that recheck their own blocks
	sharing    []string // nodes that divide the remaining blocks, including this one; sorted
}

// findRecheckDuty asks the peers which of them can recheck the same blocks as this node.
func (p *Pipeline) findRecheckDuty(ctx context.Context) recheckDuty {
	c := p.opts.Cluster
	self := c.Peers().Node
	duty := recheckDuty{self: self, rechecking: c.RecheckingPeers(), sharing: []string{self}}

	profile := p.opts.DNSLists.RecheckProfile()
	for _, reply := range c.Ask(ctx, cluster.BlockRequest{Rechecks: true}) {
		if reply.Err == nil && reply.RecheckProfile == profile {
			duty.sharing = append(duty.sharing, reply.Node)
		}
	}
	slices.Sort(duty.sharing)
	return duty
}

func (d recheckDuty) includes(b *block.Entry) bool {
	if slices.Contains(d.rechecking, b.Origin) {
		return false
	}
	turn := crc32.ChecksumIEEE(b.Prefix.Addr().AsSlice()) % uint32(len(d.sharing))
	return b.Origin == d.self || d.sharing[turn] == d.self
}

// RecheckProfile returns a hash of the lists, their health and the suspended peers. A node leaves a block only to a
// peer with the same profile, because any other may be unable to lift it.
func (l *DNSLists) RecheckProfile() uint32 {
	parts := l.opts.Table.Suspended()
	if l.engine != nil {
		for _, z := range l.engine.Status().Zones {
			if z.ConfirmOnly {
				continue
			}
			hasBudget := 2*z.BudgetLeft >= z.DailyBudget
			parts = append(parts, fmt.Sprint(z.Zone, z.IPv4.State, z.IPv6.State, z.Unresponsive, hasBudget))
		}
	}
	slices.Sort(parts)
	return crc32.ChecksumIEEE(fmt.Append(nil, parts))
}
