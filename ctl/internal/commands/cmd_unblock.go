package commands

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func unblockCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "unblock",
		Usage:     "remove blocks on all nodes and start a grace period",
		ArgsUsage: "PREFIX...",
		Description: "PREFIX can be an IP address inside a blocked range, or a range that covers many blocks. The clients are not blocked\nautomatically during the grace period. " +
			"Instead of PREFIX, select blocks with --cause, --since or --all, which prompt\nfor confirmation.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "hold", Value: "1h", Usage: "set the grace period to `DURATION`, or 0s for none"},
			&cli.StringFlag{Name: "allow", Usage: "also allowlist the clients for `DURATION`, such as 30d or forever"},
			reasonFlag, ticketFlag, fileFlag,
			&cli.StringFlag{Name: "cause", Usage: "remove all blocks with this `CAUSE`, such as dictionary or dnsbl"},
			&cli.StringFlag{Name: "since", Usage: "remove all blocks created since `TIME`, such as 2h, 14:30 or \"2026-11-22 14:30\""},
			&cli.BoolFlag{Name: "all", Usage: "remove all blocks, including manual blocks"},
			&cli.BoolFlag{Name: "yes", Usage: "do not prompt for confirmation"},
		},
		Action: func(x *cli.Context) error { return runUnblock(c, x) },
	}
}

func runUnblock(c *ctl, x *cli.Context) error {
	req := control.UnblockRequest{
		Hold:   x.String("hold"),
		Reason: x.String("reason"),
		Allow:  x.String("allow"),
		Ticket: x.String("ticket"),
	}
	if x.IsSet("cause") || x.IsSet("since") || x.Bool("all") {
		return unblockAll(c, x, req)
	}
	if x.IsSet("file") {
		if req.Allow != "" {
			return newUsageError("run `mxshieldctl allow add --file FILE` to allowlist a list", "--file cannot be combined with --allow")
		}
		if req.Ticket != "" {
			return newUsageError("put the ticket number in --reason", "--file cannot be combined with --ticket")
		}
		return runBulkChange(c, x, "unblock", block.Clear, req.Hold)
	}
	err := checkArgCount(x, 1, -1, "unblock PREFIX... [--hold DURATION] [--allow DURATION] [--reason TEXT] [--ticket NUMBER], or unblock --cause CAUSE | --since TIME | --all")
	if err != nil {
		return err
	}
	if req.Prefixes, err = c.requireAddrs(x.Context, "unblock", x.Args().Slice()); err != nil {
		return err
	}
	return postChange(c, x, "/v1/unblock", req)
}

// unblockAll ends all blocks selected by --cause, --since or --all. It prompts for confirmation unless --yes is given.
func unblockAll(c *ctl, x *cli.Context, req control.UnblockRequest) (err error) {
	if x.NArg() > 0 || req.Allow != "" {
		return newUsageError(helpHint(x), "--cause, --since and --all cannot be combined with PREFIX or --allow")
	}
	req.Cause, req.All = x.String("cause"), x.Bool("all")
	if x.IsSet("since") {
		if req.Since, err = parseSince(x.String("since"), time.Now()); err != nil {
			return err
		}
	}
	var d control.Done
	if !x.Bool("yes") {
		req.Count = true
		if err := c.post(x.Context, c.client, "/v1/unblock", req, &d); err != nil {
			return err
		}
		if d.Total > 0 {
			if yes, err := confirmUnblock(c.terminal, d.Total); err != nil || !yes {
				return err
			}
		}
		req.Count = false
	}
	if x.Bool("yes") || d.Total > 0 {
		d = control.Done{}
		if err := c.post(x.Context, c.client, "/v1/unblock", req, &d); err != nil {
			return err
		}
	}
	return c.render(d, func() {
		if d.Total == 0 {
			fmt.Fprintln(c.out, "no matching blocks")
			return
		}
		fmt.Fprintf(c.out, "%s removed; the grace period without automatic blocks is %s\n", formatBlockCount(d.Total), req.Hold)
		printReplicationAndWarnings(c, fetchStatus(c, x), []block.Result{{Entry: block.Entry{Kind: block.Clear}}}, d.Cluster)
	})
}

// confirmUnblock prompts whether to end n blocks. It returns false and an error if standard input is not a terminal.
func confirmUnblock(to *terminal, n int) (bool, error) {
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return false, newUsageError("add --yes to unblock without confirmation", "nothing was unblocked: removing %s requires confirmation, but standard input is not a terminal", formatBlockCount(n))
	}
	yes, err := promptYesNo(to, "Remove "+formatBlockCount(n)+"?")
	if err == nil && !yes {
		fmt.Fprintln(to.err, "Nothing was unblocked.")
	}
	return yes, err
}

// promptYesNo prints question and reports whether the user replied yes.
func promptYesNo(to *terminal, question string) (yes bool, err error) {
	fmt.Fprintf(to.err, "%s [y/N] ", question)
	reply, err := bufio.NewReader(os.Stdin).ReadString('\n')
	if err != nil && err != io.EOF {
		return false, err
	}
	reply = strings.ToLower(strings.TrimSpace(reply))
	return reply == "y" || reply == "yes", nil
}

func formatBlockCount(n int) string { return hint.Count(n, "block", "blocks") }

// parseSince parses the value of --since, which is either a duration before now or a point in time in the local time
// zone.
func parseSince(s string, now time.Time) (time.Time, error) {
	if d, err := block.ParseDuration(s); err == nil {
		return now.Add(-d), nil
	}
	if t, err := time.Parse(time.RFC3339, s); err == nil {
		return t, nil
	}
	for _, form := range []string{"2006-01-02 15:04:05", "2006-01-02 15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(form, s, now.Location()); err == nil {
			return t, nil
		}
	}
	if t, err := time.ParseInLocation("15:04", s, now.Location()); err == nil {
		y, m, d := now.Date()
		t = time.Date(y, m, d, t.Hour(), t.Minute(), 0, 0, now.Location())
		if t.After(now) {
			t = t.AddDate(0, 0, -1)
		}
		return t, nil
	}
	return time.Time{}, newUsageError("give a duration or a time, such as 2h, 14:30, 2026-11-22 or \"2026-11-22 14:30\"", "invalid --since value %.40q", s)
}
