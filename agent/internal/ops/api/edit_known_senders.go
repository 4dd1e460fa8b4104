package api

import (
	"net/netip"
	"slices"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// affectedKnownSenders returns the sources with accepted mail that the block commands among orders would affect, sorted by
// address.
func (h *Editor) affectedKnownSenders(orders []control.Order) []netip.Prefix {
	var sources block.Prefixes
	for _, order := range orders {
		if order.Kind != block.Block {
			continue
		}

		// Accepted mail is tracked per client, which in IPv6 is a network.
		p := order.Prefix
		if source := h.opts.Block.SourceOf(p.Addr()); source.Bits() < p.Bits() {
			p = source
		}
		_ = sources.Add(p) // a prefix that is too wide is rejected later
	}

	found := h.opts.Feeds.KnownSendersIn(&sources)
	return slices.SortedFunc(found.Each, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
}

// maxListedSenders is the maximum number of known senders listed in a response.
const maxListedSenders = 100

// filterKnownSenders removes the commands that have SkipKnown set and would block a known sender. It records in sum
// which prefixes were skipped, and which known senders the remaining commands will block.
func (h *Editor) filterKnownSenders(orders []control.Order, sum *control.OrderSummary) []control.Order {
	senders := h.affectedKnownSenders(orders)
	var knownSet, blockedSet bart.Lite
	for _, sender := range senders {
		knownSet.Insert(sender)
	}

	kept := orders[:0]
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

	senders = slices.DeleteFunc(senders, func(sender netip.Prefix) bool { return !blockedSet.OverlapsPrefix(sender) })
	sum.KnownSenders = len(senders)
	sum.Known = senders[:min(len(senders), maxListedSenders)]
	return kept
}
