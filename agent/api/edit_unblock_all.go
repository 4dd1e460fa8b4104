package api

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
)

// UnblockAll serves `mxshieldctl unblock` for all blocks that match q, and returns the number of prefixes unblocked. If
// countOnly is true, it only counts them.
func (ed *Editor) UnblockAll(
	who string, q block.Query, hold time.Duration, reason string, countOnly bool,
) (int, error) {
	now := time.Now()
	prefixes := ed.opts.Table.Prefixes(q, now)
	if countOnly || len(prefixes) == 0 {
		return len(prefixes), nil
	}

	// The audit trail keeps only the newest records, so those of the first unblocks would be evicted by the last.
	change := ed.newBulkChange(who)
	change.unaudited = len(prefixes) - store.AuditCapacity

	order := control.Order{Kind: block.Clear, Until: now.Add(hold), Reason: reason}
	saveErr := change.apply(len(prefixes), func(i int) *control.Order {
		order.Prefix = prefixes[i]
		return &order
	})

	// The audit trail records the unblocks even if saving them has failed, because they are in effect.
	sum := &change.summary
	detail := describeBulkUnblock(&q, sum.Done, reason)
	ed.opts.State.RecordManual(who, "unblock", netip.Prefix{}, detail)
	if saveErr == nil && sum.StillBlocked > 0 {
		return sum.Done, hint.New("run `mxshieldctl status`; to stop dropping packets now, run `mxshieldctl off`",
			"the eBPF filter may still drop %d of the %d unblocked prefixes", sum.StillBlocked, sum.Done)
	}
	if saveErr != nil || sum.Refused == 0 {
		return sum.Done, saveErr
	}

	first := sum.Why[0] // the first rejected unblock
	return sum.Done, hint.New(first.Hint, "%s removed and %d failed; first error: %s",
		hint.Count(sum.Done, "block was", "blocks were"), sum.Refused, first.Error)
}

// describeBulkUnblock returns the audit trail text for unblocking the n blocks that matched q, such as "12 blocks,
// cause dnsbl: the list was broken".
func describeBulkUnblock(q *block.Query, n int, reason string) string {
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
