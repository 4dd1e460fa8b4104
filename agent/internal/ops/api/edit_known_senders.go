package api

import (
	"net/netip"
	"slices"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// An imported list may contain servers whose mail this host has accepted, which this file calls known senders. Blocking
// them is probably a mistake, so a bulk request reports them, or skips their blocks if the operator asks for that.

// maxListedSenders is the maximum number of known senders listed in a response.
const maxListedSenders = 100

// filterKnownSenders removes, in place, the commands that have SkipKnown set and would block a known sender. The
// summary tells which prefixes were skipped, and which known senders the remaining commands will block.
func (ed *Editor) filterKnownSenders(orders []control.Order) (kept []control.Order, sum control.OrderSummary) {
	senders := ed.affectedKnownSenders(orders)
	var knownSet, blockedSet bart.Lite
	for _, sender := range senders {
		knownSet.Insert(sender)
	}

	kept = orders[:0]
	for _, order := range orders {
		if order.Kind == block.Block && knownSet.OverlapsPrefix(order.Prefix) {
			if order.SkipKnown {
				sum.Skipped++
				sum.SkippedKnown = append(sum.SkippedKnown, order.Prefix)
				continue
			}
			blockedSet.Insert(order.Prefix)
		}
		kept = append(kept, order)
	}
	sum.SkippedKnown = sum.SkippedKnown[:min(sum.Skipped, maxListedSenders)]

	// Report only the senders that a remaining command blocks.
	senders = slices.DeleteFunc(senders, func(sender netip.Prefix) bool { return !blockedSet.OverlapsPrefix(sender) })
	sum.KnownSenders = len(senders)
	sum.Known = senders[:min(len(senders), maxListedSenders)]
	return kept, sum
}

// affectedKnownSenders returns the known senders that the block commands among orders would affect, sorted by address.
func (ed *Editor) affectedKnownSenders(orders []control.Order) []netip.Prefix {
	var sources block.Prefixes
	for _, order := range orders {
		if order.Kind != block.Block {
			continue
		}

		// Accepted mail is tracked per client, which in IPv6 is a network. Widen a narrower prefix to its client.
		p := order.Prefix
		if source := ed.opts.Block.SourceOf(p.Addr()); source.Bits() < p.Bits() {
			p = source
		}
		_ = sources.Add(p) // a prefix that is too wide is rejected later
	}

	found := ed.opts.Feeds.KnownSendersIn(&sources)
	return slices.SortedFunc(found.Each, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
}
