package api

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// UnblockAll answers `unblock` for all blocks that q selects. It returns how many prefixes were blocked. If count is true, it
// only counts them.
func (h *Editor) UnblockAll(who string, q block.Query, hold time.Duration, reason string, count bool) (int, error) {
	now := time.Now()
	list := h.o.Table.Prefixes(q, now)
	if count || len(list) == 0 {
		return len(list), nil
	}
	orders := make([]control.Order, len(list))
	for i, p := range list {
		orders[i] = control.Order{Kind: block.Clear, Prefix: p, Until: now.Add(hold), Reason: reason}
	}
	sum, _, err := h.carryOut(who, orders)
	h.o.State.ByHand(who, "unblock", netip.Prefix{}, unblockWords(&q, sum.Done, reason))
	if err == nil && sum.Refused > 0 {
		err = hint.New(sum.Why[0].Hint, "%s ended, %d not; the first: %s", hint.Count(sum.Done, "block was", "blocks were"), sum.Refused, sum.Why[0].Error)
	}
	return sum.Done, err
}

// unblockWords describes for the audit trail what was unblocked.
func unblockWords(q *block.Query, n int, reason string) string {
	words := hint.Count(n, "block", "blocks")
	if q.Cause != block.NoCause {
		words += ", cause " + q.Cause.String()
	}
	if !q.Since.IsZero() {
		words += ", since " + control.LocalTime(q.Since)
	}
	if reason != "" {
		words += ": " + reason
	}
	return words
}
