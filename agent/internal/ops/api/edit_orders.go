package api

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// ordersAtOnce is how many orders are stored in one transaction. Other requests can be served in between.
const ordersAtOnce = 2000

// Orders carries out a list of orders.
func (h *Editor) Orders(who string, list []control.Order) (control.Ordered, error) {
	var known control.Ordered
	sum, counts, err := h.carryOut(who, h.screen(list, &known))
	sum.Add(&known)
	h.o.State.ByHand(who, "list", netip.Prefix{}, fmt.Sprintf("%s, %s, %s, %s taken back; %d refused",
		hint.Count(counts[block.Block], "block", "blocks"), hint.Count(counts[block.Allow], "allow", "allows"),
		hint.Count(counts[block.Clear], "unblock", "unblocks"), hint.Count(counts[block.Disallow], "allow", "allows"), sum.Refused))
	return sum, err
}

// carryOut carries out many orders. If one part cannot be stored, the parts before it remain in force.
func (h *Editor) carryOut(who string, list []control.Order) (sum control.Ordered, counts map[block.Kind]int, err error) {
	counts = map[block.Kind]int{}
	for part := range slices.Chunk(list, ordersAtOnce) {
		if err := h.orderPart(who, part, &sum, counts); err != nil {
			return sum, counts, err
		}
	}
	return sum, counts, nil
}

// orderPart carries out some orders and stores them.
func (h *Editor) orderPart(who string, part []control.Order, sum *control.Ordered, counts map[block.Kind]int) error {
	now := time.Now()
	var entries []block.Entry
	var cleared []netip.Prefix
	for i := range part {
		o := &part[i]
		end := o.End(now, h.o.Config.Block.For)
		if !end.IsZero() && !end.After(now) && o.Kind != block.Clear {
			sum.Ended++
			continue
		}
		r, err := h.enter(who, block.Entry{Prefix: o.Prefix, Kind: o.Kind, Until: end, Reason: o.Reason, Scope: o.Scope}, now)
		if err != nil {
			if sum.Refused++; len(sum.Why) < 100 {
				sum.Why = append(sum.Why, control.Refusal{Prefix: o.Prefix, Error: err.Error(), Hint: hint.Of(err)})
			}
			continue
		}
		sum.Done++
		sum.Cancelled += r.CancelledTotal
		counts[o.Kind]++
		entries = append(entries, r.Entry)
		if o.Kind == block.Clear {
			cleared = append(cleared, o.Prefix)
		}
	}
	return h.finish(cleared, entries)
}
