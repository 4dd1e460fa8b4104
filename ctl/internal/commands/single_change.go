package commands

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// This file sends a single change, such as a block or an unblock, and explains its result.

// postChange sends a change request to the agent and prints the result.
func (c *ctl) postChange(ctx context.Context, path string, req any) error {
	var done control.Done
	if err := c.post(ctx, path, req, &done); err != nil {
		return err
	}

	err := c.render(done, func() { c.printChange(ctx, path, &done) })
	return cmp.Or(err, checkExemptionsApplied(done.Results))
}

// printChange prints the agent's response to a request for path. It asks the agent for the context of the change.
func (c *ctl) printChange(ctx context.Context, path string, done *control.Done) {
	if done.Words != "" {
		c.println(done.Words)
	}

	var status *control.Status
	if len(done.Results) > 0 {
		status = c.fetchStatus(ctx)
	}
	for _, r := range done.Results {
		c.println(control.ShortPrefix(r.Entry.Prefix), describeOutcome(&r, done.Results, status))
		printSideEffects(c.terminal, &r, done.Results)
	}

	for _, entry := range done.Senders {
		printNameAllowResult(c.terminal, path, &entry)
	}
	if len(done.Senders) > 0 {
		c.warnNotReplicated(ctx)
	}

	isBlock := len(done.Results) > 0 && done.Results[0].Entry.Kind == block.Block
	if isBlock && len(done.Results) == 1 {
		c.printOverriddenAllows(ctx, done.Results[0].Entry.Prefix)
	}
	printReplication(c.terminal, status, done.Cluster)
	if isBlock && status != nil {
		if reason := control.PassReason(status.Off != nil, status.DryRun); reason != "" {
			c.println("  WARNING: " + reason)
		}
	}
}

// printReplication prints whether a change has reached the other nodes. status and confirmation may be nil.
func printReplication(to *terminal, status *control.Status, confirmation *control.Confirmation) {
	printClusterConfirmation(to, confirmation)
	if confirmation != nil || status == nil {
		return
	}

	if cluster := status.Cluster; cluster != nil && cluster.Peers > 0 {
		late := ""
		if cluster.Alive < cluster.Peers {
			late = "; the change reaches the others when they reconnect"
		}
		to.printf("  sent to the cluster: %d of %s reachable%s\n",
			cluster.Alive, hint.Count(cluster.Peers, "peer", "peers"), late)
	}
}

func printClusterConfirmation(to *terminal, c *control.Confirmation) {
	switch {
	case c == nil:
	case len(c.Unconfirmed) > 0:
		to.printf("  WARNING: %s\n", c)
	case c.Confirmed > 0:
		to.printf("  %s\n", c)
	}
}

// checkExemptionsApplied returns an error if the filter may still drop a prefix that was unblocked or allowlisted.
func checkExemptionsApplied(results []block.Result) error {
	for _, r := range results {
		isExemption := r.Entry.Kind == block.Clear || r.Entry.Kind == block.Allow
		if isExemption && r.Unenforced != "" {
			return hint.New("the agent keeps retrying; to stop dropping packets now, run `mxshieldctl off`",
				"the eBPF filter may still drop %s: %s", control.ShortPrefix(r.Entry.Prefix), r.Unenforced)
		}
	}
	return nil
}

// printOverriddenAllows prints the allowlist entries that a new manual block of prefix overrides.
func (c *ctl) printOverriddenAllows(ctx context.Context, prefix netip.Prefix) {
	why, err := c.fetchWhy(ctx, prefix.String())
	if err != nil || !why.Decision.Drop {
		return
	}

	for _, e := range why.Entries {
		if e.Kind == block.Allow && !isObsolete(why, &e) {
			c.printf("  this block overrides the allowlist entry %s (added %s)\n",
				control.ShortPrefix(e.Prefix), formatTime(e.Since))
		}
	}
}

// describeOutcome completes a sentence about the prefix of a block, an unblock or an allowlist change. all holds all
// results of the same request. status supplies this host's protected ports and may be nil.
func describeOutcome(r *block.Result, all []block.Result, status *control.Status) string {
	e := &r.Entry
	switch e.Kind {
	case block.Block:
		verb := "is blocked "
		if r.Already {
			verb = "was already blocked and is now blocked "
		}
		ports := control.DescribeScope(e.Scope)
		if status != nil {
			ports = status.Ports.ClosedBy(e.Scope)
		}
		return verb + formatExpiry(e.Until) + " on " + ports

	case block.Allow:
		if r.Already {
			return "was already allowlisted and stays allowlisted " + formatExpiry(e.Until)
		}
		return "is allowlisted " + formatExpiry(e.Until)

	case block.Disallow:
		return "was removed from the allowlist"
	}
	return describeUnblock(r, all)
}

// describeUnblock is describeOutcome for an unblock.
func describeUnblock(r *block.Result, all []block.Result) string {
	e := &r.Entry
	text := "was not blocked on this node"
	if r.CancelledTotal > 0 {
		text = "is unblocked"
	}

	switch {
	case isAllowlistedUntil(all, e.Prefix, e.Until):
	// An unblock without a grace period can appear to last up to a second, because the block table rounds the expiry
	// up.
	case e.Until.Sub(e.Since) <= time.Second:
		text += " and can be blocked again immediately"
	default:
		text += " and will not be blocked automatically until " + formatTime(e.Until)
	}

	// Say what happens next only if a single client can now connect again.
	if r.CancelledTotal == 0 || r.RemainingTotal > 0 || !isSingleClient(e.Prefix) {
		return text
	}
	if slices.ContainsFunc(r.Cancelled, func(b block.Entry) bool { return b.Cause == block.AuthBrute }) {
		return text + ". Its users can log in again. " +
			"Correct any wrong password that a device has saved, or the block may return."
	}
	return text + ". " + control.RetryNotice
}

// printSideEffects prints how a change interacts with other entries. all holds all results of the same request.
func printSideEffects(to *terminal, r *block.Result, all []block.Result) {
	e := &r.Entry
	printAffectedBlocks(to, r.Cancelled, r.CancelledTotal, func(b *block.Entry) string {
		if e.Prefix.Bits() > b.Prefix.Bits() {
			return "no longer applies to " + control.ShortPrefix(e.Prefix)
		}
		return "was removed"
	})
	printAffectedBlocks(to, r.Overridden, r.OverriddenTotal, func(*block.Entry) string {
		return "is overridden by this entry; run `mxshieldctl unblock` to remove the block"
	})
	printAffectedBlocks(to, r.Remaining, r.RemainingTotal, func(*block.Entry) string {
		return "still applies because it is more specific; run `mxshieldctl unblock` to remove the block"
	})

	if r.Held.After(e.Until) && !isAllowlistedUntil(all, e.Prefix, r.Held) {
		to.printf("  an earlier grace period lasts until %s\n", formatTime(r.Held))
	}
	if next := r.Then; next != nil {
		to.printf("  after that, %s applies %s; `mxshieldctl unblock` removes both\n",
			describeBlock(next), formatExpiry(next.Until))
	}
	for _, exempt := range r.Open {
		to.printf("  %s inside this range is not blocked: %s\n", exempt.Prefix, exempt.Rule)
	}
	if r.Unenforced != "" {
		to.printf("  WARNING: the eBPF filter has not applied this change yet: %s\n", r.Unenforced)
	}
}

// isAllowlistedUntil reports whether one of results allowlists p until t or later. The end of a grace period at t then
// has no effect.
func isAllowlistedUntil(results []block.Result, p netip.Prefix, t time.Time) bool {
	return slices.ContainsFunc(results, func(r block.Result) bool {
		lasts := r.Entry.Until.IsZero() || !r.Entry.Until.Before(t)
		return r.Entry.Kind == block.Allow && r.Entry.Prefix == p && lasts
	})
}

// printAffectedBlocks prints the first blocks that a change affects. The outcome callback describes the effect on each
// block.
func printAffectedBlocks(to *terminal, blocks []block.Entry, total int, outcome func(*block.Entry) string) {
	const maxShown = 10
	for _, b := range blocks[:min(len(blocks), maxShown)] {
		to.printf("  %s %s\n", describeBlock(&b), outcome(&b))
	}
	if len(blocks) >= maxShown && total > maxShown {
		to.printf("  and %d more\n", total-maxShown)
	}
}

func describeBlock(b *block.Entry) string {
	return fmt.Sprintf("block %s (%s, since %s)", b.Prefix, control.DescribeCause(b.Cause), formatTime(b.Since))
}
