package pipeline

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file ends the blocks of a DNSBL that lists every address. Its suspension alone would leave them in the table,
// and they would apply again after its recovery. They are ended by lifts, which are stored and replicated.
//
// All of the list's blocks are ended, whichever node has made them, because it is not known when the fault began. A
// client that is really listed is blocked again after the recovery.

// wildcardSearchInterval is the time between two searches for such blocks, which may still arrive from peers.
const wildcardSearchInterval = 10 * time.Second

// A blockVersion identifies a block until it is renewed.
type blockVersion struct {
	prefix netip.Prefix
	stamp  block.Stamp
}

// wildcards holds the lists that list every address.
type wildcards []dnslist.Wildcard

// affect reports whether a block's listing by the list with the given number may be wrong.
func (all wildcards) affect(b *block.Entry, list uint16) bool {
	return slices.ContainsFunc(all, func(w dnslist.Wildcard) bool { return w.Affects(list, b.Prefix.Addr()) })
}

// watchWildcards ends the blocks of each list that is found to list every address, until ctx is done.
func (p *Pipeline) watchWildcards(ctx context.Context) {
	scoring := p.opts.DNSLists.engine
	confirming := p.opts.MTARejects.Engine()
	handled := map[blockVersion]bool{}

	for {
		var nextSearch <-chan time.Time
		if found := slices.Concat(scoring.Wildcards(), confirming.Wildcards()); len(found) > 0 {
			p.opts.DNSLists.endWildcardBlocks(ctx, found, handled, p.driver.Submit)
			nextSearch = time.After(wildcardSearchInterval)
		} else {
			handled = map[blockVersion]bool{}
		}

		select {
		case <-ctx.Done():
			return
		case <-nextSearch:
		case <-scoring.WildcardFound():
			clear(handled) // a block may have survived because of the list that has now failed too
		case <-confirming.WildcardFound():
			clear(handled)
		}
	}
}

// endWildcardBlocks submits the inputs that end the blocks of the given lists. It skips the blocks in handled, and adds
// the others to it.
func (l *DNSLists) endWildcardBlocks(
	ctx context.Context, found wildcards, handled map[blockVersion]bool, submit func(engine.Input),
) {
	for _, b := range blocksForListings(l.opts.Table, time.Now()) {
		version := blockVersion{b.Prefix, b.Stamp}
		if !handled[version] && found.affect(&b, b.List) {
			submit(engine.WildcardListing(b.Prefix))
			handled[version] = true
		}
	}

	var scored []*block.Entry // the newest first
	blocks, _ := l.opts.Table.List(block.Query{Cause: block.DNSBL}, time.Now())
	for i := range blocks {
		b := &blocks[i].Entry
		version := blockVersion{b.Prefix, b.Stamp}
		if handled[version] || !engine.NeedsRecheck(b) {
			continue
		}

		summary, _ := score.DecodeSummary(b.Grounds)
		if slices.ContainsFunc(summary.Lists, func(list uint16) bool { return found.affect(b, list) }) {
			scored = append(scored, b)
			handled[version] = true
		}
	}

	// A block for points stays if the other lists justify it.
	for _, b := range scored {
		submit(l.recheck(ctx, b, found))
		if !task.Sleep(ctx, recheckPause) {
			return
		}
	}
}
