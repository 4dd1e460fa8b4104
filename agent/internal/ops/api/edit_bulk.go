package api

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// commandBatchSize is the number of commands stored in one transaction. Other requests can be served between batches.
const commandBatchSize = 2000

// Orders applies a list of block, unblock and allowlist commands and returns a summary of the results.
func (h *Editor) Orders(who string, list []control.Order) (control.OrderSummary, error) {
	var known control.OrderSummary
	sum, counts, err := h.applyInBatches(who, h.filterKnownSenders(list, &known))
	sum.Add(&known)
	h.opts.State.RecordManual(who, "list", netip.Prefix{}, fmt.Sprintf("%s, %s, %s, %s removed; %d rejected",
		hint.Count(counts[block.Block], "block", "blocks"), hint.Count(counts[block.Allow], "allowlist entry added", "allowlist entries added"),
		hint.Count(counts[block.Clear], "unblock", "unblocks"), hint.Count(counts[block.Disallow], "allowlist entry", "allowlist entries"), sum.Refused))
	return sum, err
}

// applyInBatches applies a list of commands. If a batch cannot be persisted, it applies the others too and returns the
// first error.
func (h *Editor) applyInBatches(who string, list []control.Order) (sum control.OrderSummary, counts map[block.Kind]int, err error) {
	counts = map[block.Kind]int{}
	for part := range slices.Chunk(list, commandBatchSize) {
		err = cmp.Or(err, h.applyBatch(who, part, &sum, counts))
	}
	return sum, counts, err
}

// applyBatch applies one batch of commands and persists it.
func (h *Editor) applyBatch(who string, part []control.Order, sum *control.OrderSummary, counts map[block.Kind]int) error {
	now := time.Now()
	var entries []block.Entry
	var cleared []netip.Prefix
	for i := range part {
		o := &part[i]
		end := o.End(now, h.opts.Block.Duration)
		if !end.IsZero() && !end.After(now) && o.Kind != block.Clear {
			sum.Ended++
			continue
		}
		r, err := h.applyEntry(who, block.Entry{
			Prefix: o.Prefix,
			Kind:   o.Kind,
			Until:  end,
			Reason: o.Reason,
			Scope:  o.Scope,
		}, now)
		if err != nil {
			sum.Refused++
			if len(sum.Why) < 100 {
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
	return h.resetScoresAndSync(cleared, entries)
}
