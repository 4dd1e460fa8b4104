package commands

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

var (
	durationFlag = &cli.StringFlag{Name: "for", Usage: "expire after `DURATION`, such as 90m, 72h, 3d or forever"}
	reasonFlag   = &cli.StringFlag{Name: "reason", Usage: "record `TEXT` as the reason (not replicated to peers)"}
)

func blockCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "block", Usage: "block IP addresses or CIDR ranges", ArgsUsage: "PREFIX...",
			Description: "A bare IPv6 address blocks only that IP address; append /64 to block its network. The default duration is block.for\nin the config. A list of more than 1,000 prefixes is stored as a feed on this node; see `mxshieldctl feed`.",
			Flags:       []cli.Flag{durationFlag, reasonFlag, fileFlag, dryRunFlag, skipKnownFlag, &cli.StringFlag{Name: "name", Usage: "store a long list as the feed `NAME` (default: the file name)"}, asNumberFlag, yesFlag},
			Action: func(x *cli.Context) error {
				if x.IsSet("as") {
					return blockAS(c, x)
				}
				if isBulkChange(x) {
					return runBulkChange(c, x, "block", block.Block, x.String("for"))
				}
				return blockSinglePrefix(c, x)
			},
		},
		unblockCommand(c),
	}
}

// blockSinglePrefix blocks the single prefix that is given as the command's argument.
func blockSinglePrefix(c *ctl, x *cli.Context) error {
	if err := checkArgCount(x, 1, 1, "block PREFIX [--for DURATION] [--reason TEXT]"); err != nil {
		return err
	}
	p, err := c.requireAddrs(x.Context, "block", x.Args().Slice())
	if err != nil {
		return err
	}
	if !c.confirmNetworkBlock(x, p[0]) {
		return nil
	}
	return postChange(c, x, "/v1/block", control.BlockRequest{Prefix: p[0], For: x.String("for"), Reason: x.String("reason")})
}

// printReplicationAndWarnings prints whether a change has reached the other nodes. After a new block, it also warns if
// the shield is off or in dry-run mode. s is nil if the agent's status is unavailable.
func printReplicationAndWarnings(c *ctl, s *control.Status, results []block.Result, confirmation *control.Confirmation) {
	printClusterConfirmation(c.terminal, confirmation)
	if len(results) == 0 || s == nil {
		return
	}
	if k := s.Cluster; k != nil && k.Peers > 0 && confirmation == nil {
		late := ""
		if k.Alive < k.Peers {
			late = "; the change reaches the others when they reconnect"
		}
		fmt.Fprintf(c.out, "  sent to the cluster: %d of %s reachable%s\n", k.Alive, hint.Count(k.Peers, "peer", "peers"), late)
	}
	if results[0].Entry.Kind != block.Block {
		return
	}
	if pass := control.PassReason(s.Off != nil, s.DryRun); pass != "" {
		fmt.Fprintln(c.out, "  WARNING: "+pass)
	}
}

func printClusterConfirmation(to *terminal, c *control.Confirmation) {
	switch {
	case c == nil:
	case len(c.Unconfirmed) > 0:
		fmt.Fprintf(to.out, "  WARNING: %s\n", c)
	case c.Confirmed > 0:
		fmt.Fprintf(to.out, "  %s\n", c)
	}
}

// fetchStatus returns the agent's status, or nil if the request fails.
func fetchStatus(c *ctl, x *cli.Context) *control.Status {
	var s control.Status
	if c.get(x.Context, "/v1/status", nil, &s) != nil {
		return nil
	}
	return &s
}

// postChange sends a change request to the agent and prints the result.
func postChange(c *ctl, x *cli.Context, path string, req any) error {
	var d control.Done
	if err := c.post(x.Context, c.client, path, req, &d); err != nil {
		return err
	}
	err := c.render(d, func() {
		if d.Words != "" {
			fmt.Fprintln(c.out, d.Words)
		}
		var status *control.Status
		if len(d.Results) > 0 {
			status = fetchStatus(c, x)
		}
		for i := range d.Results {
			printChangeResult(c.terminal, &d.Results[i], d.Results, status)
		}
		for i := range d.Senders {
			printNameAllowResult(c.terminal, path, &d.Senders[i])
		}
		if len(d.Senders) > 0 {
			warnNotReplicated(c, x)
		}
		printOverriddenAllows(c, x, d.Results)
		printReplicationAndWarnings(c, status, d.Results, d.Cluster)
	})
	return cmp.Or(err, checkExemptionsApplied(d.Results))
}

// checkExemptionsApplied returns an error if the filter may still drop a prefix that was unblocked or allowlisted.
func checkExemptionsApplied(results []block.Result) error {
	for i := range results {
		r := &results[i]
		if r.Unenforced != "" && (r.Entry.Kind == block.Clear || r.Entry.Kind == block.Allow) {
			return hint.New("the agent keeps retrying; to stop dropping packets now, run `mxshieldctl off`",
				"the eBPF filter may still drop %s: %s", formatEntryPrefix(r.Entry), r.Unenforced)
		}
	}
	return nil
}

// printOverriddenAllows prints the allowlist entries that a new manual block overrides.
func printOverriddenAllows(c *ctl, x *cli.Context, results []block.Result) {
	if len(results) != 1 || results[0].Entry.Kind != block.Block {
		return
	}
	var w control.Why
	if c.get(x.Context, "/v1/why", url.Values{"prefix": {results[0].Entry.Prefix.String()}}, &w) != nil {
		return
	}
	for i := range w.Entries {
		if e := &w.Entries[i]; e.Kind == block.Allow && w.Decision.Drop && !isObsolete(&w, e) {
			fmt.Fprintf(c.out, "  this block overrides the allowlist entry %s (added %s)\n", formatEntryPrefix(*e), formatTime(e.Since))
		}
	}
}

func formatExpiry(t time.Time) string {
	if t.IsZero() {
		return "permanently"
	}
	return "until " + formatTime(t)
}

// printChangeResult prints the result of a block, an unblock or an allowlist change. all holds all results of the same
// request. status supplies this host's protected ports and may be nil.
func printChangeResult(to *terminal, r *block.Result, all []block.Result, status *control.Status) {
	e := &r.Entry
	switch e.Kind {
	case block.Block:
		verb := "is blocked"
		if r.Already {
			verb = "was already blocked and is now blocked"
		}
		at := control.DescribeScope(e.Scope)
		if status != nil {
			at = status.Ports.ClosedBy(e.Scope)
		}
		fmt.Fprintf(to.out, "%s %s %s on %s\n", formatEntryPrefix(*e), verb, formatExpiry(e.Until), at)
	case block.Allow:
		verb := "is allowlisted"
		if r.Already {
			verb = "was already allowlisted and stays allowlisted"
		}
		fmt.Fprintf(to.out, "%s %s %s\n", formatEntryPrefix(*e), verb, formatExpiry(e.Until))
	case block.Disallow:
		fmt.Fprintf(to.out, "%s was removed from the allowlist\n", formatEntryPrefix(*e))
	case block.Clear:
		was := "was not blocked on this node"
		mail := ""
		if r.CancelledTotal > 0 {
			was = "is unblocked"
			if r.RemainingTotal == 0 && e.Prefix.Bits() >= block.SourceOf(e.Prefix.Addr(), block.SourceBits6).Bits() {
				mail = ". " + control.RetryNotice
				if slices.ContainsFunc(r.Cancelled, func(b block.Entry) bool { return b.Cause == block.AuthBrute }) {
					mail = ". Its users can log in again. Correct any wrong password that a device has saved, or the block may return."
				}
			}
		}
		again := " and will not be blocked automatically until " + formatTime(e.Until)
		// An unblock without a grace period can appear to last up to a second, because the block table rounds the
		// expiry up.
		if e.Until.Sub(e.Since) <= time.Second {
			again = " and can be blocked again immediately"
		}
		if isAllowlistedUntil(all, e.Prefix, e.Until) {
			again = ""
		}
		fmt.Fprintf(to.out, "%s %s%s%s\n", formatEntryPrefix(*e), was, again, mail)
	}
	printAffectedBlocks(to, r.Cancelled, r.CancelledTotal, func(b *block.Entry) string {
		if e.Prefix.Bits() > b.Prefix.Bits() {
			return "no longer applies to " + formatEntryPrefix(*e)
		}
		return "was removed"
	})
	printAffectedBlocks(to, r.Overridden, r.OverriddenTotal, func(*block.Entry) string {
		return "is overridden by this entry; run `mxshieldctl unblock` to remove the block"
	})
	printAffectedBlocks(to, r.Remaining, r.RemainingTotal, func(*block.Entry) string {
		return "still applies because it is more specific; run `mxshieldctl unblock` to remove the block"
	})
	if !r.Held.IsZero() && r.Held.After(e.Until) && !isAllowlistedUntil(all, e.Prefix, r.Held) {
		fmt.Fprintf(to.out, "  an earlier grace period lasts until %s\n", formatTime(r.Held))
	}
	if b := r.Then; b != nil {
		fmt.Fprintf(to.out, "  after that, block %s (%s, since %s) applies %s; `mxshieldctl unblock` removes both\n", b.Prefix, control.DescribeCause(b.Cause), formatTime(b.Since), formatExpiry(b.Until))
	}
	for _, n := range r.Open {
		fmt.Fprintf(to.out, "  %s inside this range is not blocked: %s\n", n.Prefix, n.Rule)
	}
	if r.Unenforced != "" {
		fmt.Fprintf(to.out, "  WARNING: the eBPF filter has not applied this change yet: %s\n", r.Unenforced)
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

// printAffectedBlocks prints the first ten blocks that a change affects. The outcome callback describes the effect on
// each block.
func printAffectedBlocks(to *terminal, blocks []block.Entry, total int, outcome func(*block.Entry) string) {
	const maxShown = 10
	for i := range blocks[:min(len(blocks), maxShown)] {
		b := &blocks[i]
		fmt.Fprintf(to.out, "  block %s (%s, since %s) %s\n", b.Prefix, control.DescribeCause(b.Cause), formatTime(b.Since), outcome(b))
	}
	if len(blocks) >= maxShown && total > maxShown {
		fmt.Fprintf(to.out, "  and %d more\n", total-maxShown)
	}
}
