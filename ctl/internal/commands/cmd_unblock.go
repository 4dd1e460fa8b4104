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
)

func unblockCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "unblock", Usage: "end blocks, on all hosts of the cluster, and make no automatic ones for a while", ArgsUsage: "PREFIX...",
		Description: "Any width will do: an address inside a blocked CIDR, or a CIDR over many blocks.\n" +
			"Without PREFIX, --cause and --since select the blocks, or --all takes every one. On a terminal you are asked first.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "hold", Value: "1h", Usage: "`D`: how long no automatic block is made; 0s for none"},
			&cli.StringFlag{Name: "allow", Usage: "`D`: also allow the addresses for so long, for example 30d or forever"},
			reasonFlag, ticketFlag, fileFlag,
			&cli.StringFlag{Name: "cause", Usage: "all blocks with this `CAUSE`: dictionary, dnsbl, ..."},
			&cli.StringFlag{Name: "since", Usage: "all blocks that began at `TIME` or later: 2h, 14:30, \"2026-11-22 14:30\""},
			&cli.BoolFlag{Name: "all", Usage: "all blocks, those by hand too"},
			&cli.BoolFlag{Name: "yes", Usage: "do not ask"},
		},
		Action: func(x *cli.Context) error { return runUnblock(c, x) },
	}
}

func runUnblock(c *ctl, x *cli.Context) error {
	req := control.UnblockRequest{Hold: x.String("hold"), Reason: x.String("reason"), Allow: x.String("allow"), Ticket: x.String("ticket")}
	if x.IsSet("cause") || x.IsSet("since") || x.Bool("all") {
		return unblockAll(c, x, req)
	}
	if x.IsSet("file") {
		if req.Allow != "" {
			return newUsageError("mxshieldctl allow add --file FILE allows a list", "--file does not go with --allow")
		}
		if req.Ticket != "" {
			return newUsageError("write the ticket into --reason", "--file does not go with --ticket")
		}
		return runBulkChange(c, x, "unblock", block.Clear, req.Hold)
	}
	err := checkArgCount(x, 1, -1, "unblock PREFIX... [--hold D] [--allow D] [--reason TEXT] [--ticket NUMBER], or --cause C, --since TIME, --all")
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
		return newUsageError(helpHint(x), "--cause, --since and --all go with neither PREFIX nor --allow")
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
			fmt.Fprintln(c.out, "no block matches")
			return
		}
		fmt.Fprintf(c.out, "%s ended, and these addresses will not be blocked automatically for %s\n", formatBlockCount(d.Total), req.Hold)
		printReplicationAndWarnings(c, fetchStatus(c, x), []block.Result{{Entry: block.Entry{Kind: block.Clear}}}, d.Cluster)
	})
}

// confirmUnblock prompts whether to end n blocks. It returns false and an error if standard input is not a terminal.
func confirmUnblock(to *terminal, n int) (bool, error) {
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return false, newUsageError("--yes unblocks them without a question", "nothing was unblocked: %s would end, and there is no terminal to ask on", formatBlockCount(n))
	}
	yes, err := promptYesNo(to, "This ends "+formatBlockCount(n)+". Go on?")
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

func formatBlockCount(n int) string { return pluralize(n, "block", "blocks") }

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
	return time.Time{}, newUsageError(`for example 2h, 14:30, 2026-11-22 or "2026-11-22 14:30"`, "--since %.40q is no time", s)
}
