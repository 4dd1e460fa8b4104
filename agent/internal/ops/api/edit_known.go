package api

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// knownSenders returns the sources with accepted mail that the block orders in list would affect, sorted by address.
func (h *Editor) knownSenders(list []control.Order) (known []netip.Prefix) {
	var sources block.Prefixes
	for i := range list {
		if o := &list[i]; o.Kind == block.Block {
			p := o.Prefix
			if source := h.o.Config.SourceOf(p.Addr()); source.Bits() < p.Bits() { // mail is counted per IPv6 /64
				p = source
			}
			_ = sources.Add(p) // a prefix that is too wide is rejected later
		}
	}
	if sources.Len() == 0 {
		return nil
	}
	found := h.o.Feeds.KnownIn(&sources, time.Now())
	return slices.SortedFunc(found.Each, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
}

// overlapping returns the range of the elements of sorted that overlap p. These must not overlap one another.
func overlapping(sorted []netip.Prefix, p netip.Prefix) (from, to int) {
	from, _ = slices.BinarySearchFunc(sorted, p.Masked().Addr(), func(q netip.Prefix, a netip.Addr) int { return q.Addr().Compare(a) })
	if from > 0 && sorted[from-1].Overlaps(p) {
		from--
	}
	for to = from; to < len(sorted) && sorted[to].Overlaps(p); {
		to++
	}
	return from, to
}

// maxNamed is how many known senders a response names.
const maxNamed = 100

// screen removes the orders that would block a known sender and ask to be skipped in that case. It records the known senders in sum.
func (h *Editor) screen(list []control.Order, sum *control.Ordered) []control.Order {
	known := h.knownSenders(list)
	blocked := make([]bool, len(known))
	list = slices.DeleteFunc(list, func(o control.Order) bool {
		from, to := overlapping(known, o.Prefix)
		if o.Kind != block.Block || from == to {
			return false
		}
		if o.SkipKnown {
			if sum.Skipped++; len(sum.SkippedKnown) < maxNamed {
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
		if sum.KnownSenders++; len(sum.Known) < maxNamed {
			sum.Known = append(sum.Known, p)
		}
	}
	return list
}
