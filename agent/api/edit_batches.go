package api

import (
	"cmp"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file applies and saves the commands of a bulk request in batches.

// commandBatchSize is the number of commands stored in one transaction. Other requests can be served between batches.
const commandBatchSize = 2000

// A bulkChange is a bulk request in progress.
type bulkChange struct {
	*Editor
	who       string
	unaudited int // number of commands at the start that get no audit record of their own

	summary control.OrderSummary
	counts  map[block.Kind]int // number of applied commands of each kind

	// All batches use the same buffers.
	positions []int // position in the request of each of the requested entries
	requested []block.Entry
	outcomes  []block.Outcome
	applied   []block.Entry
}

func (ed *Editor) newBulkChange(who string) *bulkChange {
	return &bulkChange{Editor: ed, who: who, counts: map[block.Kind]int{}}
}

// apply applies count commands, which it gets from orderAt. If a batch cannot be persisted, it applies the others too
// and returns the first error.
func (c *bulkChange) apply(count int, orderAt func(i int) *control.Order) (firstErr error) {
	for first := 0; first < count; first += commandBatchSize {
		end := min(first+commandBatchSize, count)
		now := time.Now()

		c.positions = c.positions[:0]
		c.requested = c.requested[:0]
		for i := first; i < end; i++ {
			c.request(i, orderAt(i), now)
		}

		c.outcomes = c.opts.Table.ApplyBatch(c.outcomes[:0], c.requested, count-end, now)
		c.applied = c.applied[:0]
		for i, position := range c.positions {
			if err := c.outcomes[i].Err; err != nil {
				c.summary.AddFailure(orderAt(position), err)
				continue
			}
			c.complete(position, &c.requested[i], &c.outcomes[i].Result, now)
		}

		if err := c.ResetScoresAndSync(c.applied); err != nil {
			c.opts.Table.QueueForDrain(c.applied)
			firstErr = cmp.Or(firstErr, err)
		}
	}
	return firstErr
}

// request adds the entry of a command to the current batch, unless it has expired.
func (c *bulkChange) request(position int, order *control.Order, now time.Time) {
	entry := order.Entry(now, c.opts.Block.Duration)
	// The end of an unblock is that of its grace period, so a past end does not make it obsolete.
	if order.Kind != block.Clear && outlasts(now, entry.Until) {
		c.summary.Ended++
		return
	}

	if !order.IsAutomatic() {
		completeManual(&entry, c.who)
	}
	c.positions = append(c.positions, position)
	c.requested = append(c.requested, entry)
}

// complete records an entry that the block table has accepted.
func (c *bulkChange) complete(position int, entry *block.Entry, result *block.Result, now time.Time) {
	c.summary.AddResult(result)
	c.counts[entry.Kind]++
	c.applied = append(c.applied, result.Entry)

	if entry.Automatic() {
		c.afterRestore(&result.Entry, now)
		return
	}
	c.afterManualChange(entry, result)
	if position >= c.unaudited {
		c.audit(c.who, entry, now)
	}
}

// restoreBlock adds an automatic block from an export. To persist it, the caller must then call ResetScoresAndSync.
func (ed *Editor) restoreBlock(entry block.Entry, now time.Time) (block.Result, error) {
	result, err := ed.opts.Table.Restore(entry, now)
	if err == nil {
		ed.afterRestore(&result.Entry, now)
	}
	return result, err
}

// afterRestore updates the components that keep their own data about the client of a restored block.
func (ed *Editor) afterRestore(entry *block.Entry, now time.Time) {
	if entry.Prefix.IsSingleIP() {
		ed.opts.PTRLookups.LookUpLater(entry.Prefix.Addr())
	}
	// The engine checks the firewall of another host like a peer's, and ends it for a mail server that it knows.
	if score.AllowanceResultOf(entry, now).IsFirewalled {
		ed.opts.Submit(engine.PeerEntries{*entry})
	}
}
