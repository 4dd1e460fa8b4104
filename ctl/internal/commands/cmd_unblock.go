package commands

import (
	"os"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

func unblockCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "unblock",
		Usage:     "remove blocks on all nodes and start a grace period",
		ArgsUsage: "PREFIX...",
		Description: "PREFIX can be an IP address inside a blocked range, or a range that covers many blocks. " +
			"The clients are not blocked\n" +
			"automatically during the grace period. " +
			"Instead of PREFIX, select blocks with --cause, --since or --all, which prompt\n" +
			"for confirmation.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "hold", Value: "1h", Usage: "set the grace period to `DURATION`, or 0s for none"},
			stringFlag("allow", "also allowlist the clients for `DURATION`, such as 30d or forever"),
			reasonFlag, ticketFlag, fileFlag, exitCodeFlag,
			stringFlag("cause", "remove all blocks with this `CAUSE`, such as dictionary or dnsbl"),
			stringFlag("since", "remove all blocks created since `TIME`, such as 2h, 14:30 or \"2026-11-22 14:30\""),
			boolFlag("all", "remove all blocks, including manual blocks"),
			boolFlag("yes", "do not prompt for confirmation"),
		},
		Before: c.checkOtherFilters,
		Action: c.runUnblock,
	}
}

// runUnblock implements the unblock command, which selects blocks in one of three ways: by filters such as --cause, by
// a list in a file, or by the prefixes in its arguments. The grace period, which the API calls "hold", keeps the agent
// from blocking the clients again right away.
func (c *ctl) runUnblock(cmd *cli.Context) (err error) {
	req := control.UnblockRequest{
		Hold:   cmd.String("hold"),
		Reason: cmd.String("reason"),
		Allow:  cmd.String("allow"),
		Ticket: cmd.String("ticket"),
	}
	if cmd.IsSet("cause") || cmd.IsSet("since") || cmd.Bool("all") {
		return c.unblockAll(cmd, req)
	}

	if cmd.IsSet("file") {
		if req.Allow != "" {
			return newUsageError("run `mxshieldctl allow add --file FILE` to allowlist a list",
				"--file cannot be combined with --allow")
		}
		if req.Ticket != "" {
			return newUsageError("put the ticket number in --reason", "--file cannot be combined with --ticket")
		}
		return c.runBulkChange(cmd, "unblock", block.Clear, req.Hold)
	}

	const synopsis = "unblock PREFIX... [--hold DURATION] [--allow DURATION] [--reason TEXT] [--ticket NUMBER], " +
		"or unblock --cause CAUSE | --since TIME | --all"
	if cmd.NArg() == 0 {
		return newSynopsisError(cmd, synopsis)
	}

	req.Prefixes, err = c.requireAddrs(cmd.Context, "unblock", cmd.Args().Slice())
	if err != nil {
		return err
	}
	return c.postChange(cmd, "/v1/unblock", req)
}

// unblockAll ends all blocks selected by --cause, --since or --all. It prompts for confirmation unless --yes is given.
func (c *ctl) unblockAll(cmd *cli.Context, req control.UnblockRequest) (err error) {
	if cmd.NArg() > 0 || cmd.IsSet("file") || req.Allow != "" {
		return newUsageError(helpHint(cmd),
			"--cause, --since and --all cannot be combined with PREFIX, --file or --allow")
	}

	req.Cause = cmd.String("cause")
	req.All = cmd.Bool("all")
	if cmd.IsSet("since") {
		req.Since, err = parseSince(cmd.String("since"), time.Now())
		if err != nil {
			return err
		}
	}

	defer c.extendTimeout()()

	// Ask the agent how many blocks match, and have the user confirm that number.
	if !cmd.Bool("yes") {
		countReq := req
		countReq.Count = true
		var matches control.Done
		if err := c.post(cmd.Context, "/v1/unblock", countReq, &matches); err != nil {
			return err
		}
		if matches.Total == 0 {
			return c.showBulkUnblock(cmd, &matches, req.Hold)
		}
		if !isTerminal(os.Stdin) {
			return newUsageError("add --yes to unblock without confirmation",
				"nothing was unblocked: removing %s requires confirmation, but standard input is not a terminal",
				formatBlockCount(matches.Total))
		}

		yes, err := promptYesNo(c.terminal, "Remove "+formatBlockCount(matches.Total)+"?")
		if err != nil {
			return err
		}
		if !yes {
			c.notef("Nothing was unblocked.")
			if cmd.Bool("exit-code") {
				return exitCode(exitFailed)
			}
			return nil
		}
	}

	var done control.Done
	if err := c.post(cmd.Context, "/v1/unblock", req, &done); err != nil {
		return err
	}
	return c.showBulkUnblock(cmd, &done, req.Hold)
}

// showBulkUnblock prints the result of unblockAll. hold is the grace period.
func (c *ctl) showBulkUnblock(cmd *cli.Context, done *control.Done, hold string) error {
	err := c.render(done, func() {
		if done.Total == 0 {
			c.println("no matching blocks")
			printReplication(c.terminal, nil, done.Cluster)
			return
		}
		c.printf("%s removed; the grace period without automatic blocks is %s\n", formatBlockCount(done.Total), hold)
		printReplication(c.terminal, c.fetchStatus(cmd.Context), done.Cluster)
	})
	if err != nil {
		return err
	}
	const isBlockedHere = false // otherwise the request fails
	return c.checkMayDrop(cmd, isBlockedHere, done.Cluster)
}

// parseSince parses the value of --since. It is either a duration before now, such as "2h", or a point in time in the
// time zone of now, such as "2026-11-22 14:30" or "14:30".
func parseSince(text string, now time.Time) (time.Time, error) {
	if d, err := block.ParseDuration(text); err == nil {
		return now.Add(-d), nil
	}

	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}

	// A time that is copied from the output ends with its zone. Package time would take an unknown zone for UTC.
	withoutZone := text[:min(len(text), len(time.DateTime))]
	for _, zone := range []*time.Location{now.Location(), time.UTC} {
		if t, err := time.ParseInLocation(time.DateTime, withoutZone, zone); err == nil && hint.Time(t) == text {
			return t, nil
		}
	}

	// A time of day means its most recent occurrence.
	if t, err := time.ParseInLocation("15:04", text, now.Location()); err == nil {
		year, month, day := now.Date()
		t = time.Date(year, month, day, t.Hour(), t.Minute(), 0, 0, now.Location())
		if t.After(now) {
			t = t.AddDate(0, 0, -1)
		}
		return t, nil
	}

	const help = "give a duration or a time, such as 2h, 14:30, 2026-11-22 or \"2026-11-22 14:30\""
	return time.Time{}, newUsageError(help, "invalid --since value %.40q", text)
}
