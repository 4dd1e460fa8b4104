package api

import (
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// affectedKnownSenders returns the sources with accepted mail that the block commands in list would affect, sorted by
// address.
func (h *Editor) affectedKnownSenders(list []control.Order) (known []netip.Prefix) {
	var sources block.Prefixes
	for i := range list {
		if o := &list[i]; o.Kind == block.Block {
			p := o.Prefix
			if source := h.opts.Block.SourceOf(p.Addr()); source.Bits() < p.Bits() { // accepted mail is tracked per IPv6 /64
				p = source
			}
			_ = sources.Add(p) // a prefix that is too wide is rejected later
		}
	}
	if sources.Len() == 0 {
		return nil
	}
	found := h.opts.Feeds.KnownSendersIn(&sources)
	return slices.SortedFunc(found.Each, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
}

// overlappingRange returns the index range of the prefixes in sorted that overlap p. The prefixes in sorted must be
// disjoint.
func overlappingRange(sorted []netip.Prefix, p netip.Prefix) (from, to int) {
	from, _ = slices.BinarySearchFunc(sorted, p.Masked().Addr(), func(q netip.Prefix, a netip.Addr) int { return q.Addr().Compare(a) })
	if from > 0 && sorted[from-1].Overlaps(p) {
		from--
	}
	for to = from; to < len(sorted) && sorted[to].Overlaps(p); {
		to++
	}
	return from, to
}

// maxListedSenders is the maximum number of known senders listed in a response.
const maxListedSenders = 100

// filterKnownSenders removes the commands that have SkipKnown set and would block a known sender. It records in sum
// which prefixes were skipped, and which known senders the remaining commands will block.
func (h *Editor) filterKnownSenders(list []control.Order, sum *control.OrderSummary) []control.Order {
	known := h.affectedKnownSenders(list)
	blocked := make([]bool, len(known))
	list = slices.DeleteFunc(list, func(o control.Order) bool {
		from, to := overlappingRange(known, o.Prefix)
		if o.Kind != block.Block || from == to {
			return false
		}
		if o.SkipKnown {
			sum.Skipped++
			if len(sum.SkippedKnown) < maxListedSenders {
				sum.SkippedKnown = append(sum.SkippedKnown, o.Prefix)
			}
			return true
		}
		for i := from; i < to; i++ {
			blocked[i] = true
		}
		return false
	})
	for i, p := range known {
		if !blocked[i] {
			continue
		}
		sum.KnownSenders++
		if len(sum.Known) < maxListedSenders {
			sum.Known = append(sum.Known, p)
		}
	}
	return list
}
