package engine

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// When an operator unblocks a client, the client's earlier offences are forgiven. This node may read their log lines
// only later: after a downtime, after a crash, or when its state file was restored from a backup. They must not block
// the client again.
//
// Suppose that a client offends at 10:00, and is unblocked on a peer at 11:00 while this node is down. If this node
// gets the unblock first, isForgiven makes it skip the lines. If it reads the lines first and blocks the client,
// liftForgivenBlocks ends that block when the unblock arrives.

// isForgiven reports whether an event is an offence from before an unblock of its client.
func (e *Engine) isForgiven(event *maillog.Event) bool {
	isLate := event.Time.Unix() < e.at.Trusted().Unix()
	if !isLate || e.at.Backfill || !e.offences[event.Kind] {
		return false
	}

	entries := e.opts.Table.CoveringEntries(singleAddress(event.Source))
	return slices.ContainsFunc(entries, func(c block.Entry) bool { return e.forgives(&c, event.Time) })
}

// forgives reports whether entry is an operator's unblock that was made after an offence at the given trusted time. It
// compares whole seconds, which is all that many logs have.
func (e *Engine) forgives(entry *block.Entry, offence time.Time) bool {
	isUnblock := entry.Kind == block.Clear && !entry.IsLift() // and not a lift, which no operator has made
	unblockedAt := entry.Since.Add(e.at.Offset)               // by the trusted clock
	return isUnblock && !offence.IsZero() && offence.Unix() < unblockedAt.Unix()
}

// liftForgivenBlocks lifts the blocks of clients that this node made after an unblock, for offences before it. It must
// be called before their scores are reset.
func (e *Engine) liftForgivenBlocks(unblock *block.Entry) {
	const noLimit = 0
	blocks, _ := e.opts.Table.Inside(unblock.Prefix, noLimit, e.at.Now)
	blocks = append(blocks, e.opts.Table.CoveringBlocks(unblock.Prefix, e.at.Now)...)

	for _, b := range blocks {
		isOwn := b.Origin == e.opts.Node && b.IsScored()
		isOfClient := b.Prefix.Bits() >= e.sourceOf(b.Prefix.Addr()).Bits() // and not of a whole network
		isInside := b.Prefix.Bits() >= unblock.Prefix.Bits()
		if !isOwn || !isOfClient || !isInside {
			continue
		}

		lastOffence := e.standing(b.Prefix.Addr()).Evidence.Last
		if e.forgives(unblock, lastOffence) {
			e.lift(b.Prefix, b.Cause, "client that was unblocked after its offences")
		}
	}
}
