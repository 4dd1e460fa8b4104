package commands

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// This file groups blocks by network, autonomous system (AS), country or cause. It also shows which known senders would
// be affected if a whole network were blocked.

var (
	groupByFlag  = &cli.StringFlag{Name: "by", Usage: "count blocks by `FIELD`: net, as, country or cause"}
	asNumberFlag = &cli.StringFlag{
		Name:  "as",
		Usage: "block all networks of the autonomous system `NUMBER` (requires geoip in the config)",
	}
	yesFlag = &cli.BoolFlag{Name: "yes", Usage: "do not prompt for confirmation before blocking a network"}
)

// defaultGroupLimit is the number of groups that `list --by` prints if --limit is not given.
const defaultGroupLimit = 25

// listGroups implements `list --by`. q holds the filters.
func listGroups(c *ctl, x *cli.Context, q url.Values) error {
	by := x.String("by")
	order := ""
	if !slices.Contains(control.Groupings, by) {
		return newUsageError("use net, as, country or cause", "unknown --by value %.40q", by)
	}
	if x.IsSet("sort") {
		order = x.String("sort")
		if !slices.Contains(control.GroupOrders, order) {
			return newUsageError("with --by, use blocks, drops or senders", "unknown sort column %.40q", order)
		}
	}
	limit := defaultGroupLimit
	if x.IsSet("limit") {
		limit = x.Int("limit")
	}
	q.Set("by", by)
	q.Set("sort", order)
	q.Set("limit", strconv.Itoa(limit))
	var g control.Groups
	if err := c.get(x.Context, "/v1/groups", q, &g); err != nil {
		return wrapOldAgentError(err)
	}
	return c.render(g, func() {
		printGroups(c.terminal, &g)
		if filtered := q.Get("cause")+q.Get("origin")+q.Get("within") != ""; filtered {
			return
		}
		if n := countFeedPrefixes(c, x); n > 0 {
			fmt.Fprintf(c.out, "not counted: %s blocked by feeds; use --cause feed to count feed entries\n", hint.Count(n, "prefix", "prefixes"))
		}
	})
}

func printGroups(to *terminal, g *control.Groups) {
	if len(g.Groups) == 0 {
		fmt.Fprintln(to.out, "no matching blocks")
		return
	}
	owners := slices.ContainsFunc(g.Groups, func(r control.Group) bool { return r.Words() != "" }) && g.By == "net"
	head := map[string]string{"net": "NETWORK", "as": "AS", "country": "COUNTRY", "cause": "CAUSE"}[g.By] + "\tBLOCKS\tSHARE\tDROPS\tRECENT SENDERS"
	if owners {
		head += "\tOWNER"
	}
	w := to.newTable()
	fmt.Fprintln(w, head)
	for i := range g.Groups {
		r := &g.Groups[i]
		fmt.Fprintf(w, "%s\t%d\t%.1f%%\t%d\t%d", groupName(g.By, r), r.Blocks, 100*r.Share, r.Drops, r.Known)
		if owners {
			fmt.Fprint(w, "\t"+cmp.Or(r.Words(), "unknown"))
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	if g.LeftOut > 0 {
		fmt.Fprintf(to.out, "%d more not shown; use --limit 0 to list all\n", g.LeftOut)
	}
}

func groupName(by string, r *control.Group) string {
	switch {
	case by == "cause":
		return r.Cause.String()
	case by == "as":
		return formatASName(r.AS, r.Name)
	case by == "country":
		return cmp.Or(r.Country, "unknown")
	case r.Rest:
		return r.Network.String() + " (rest)"
	}
	return r.Network.String()
}

func formatASName(as uint32, name string) string {
	if as == 0 {
		return "unknown"
	}
	return strings.TrimSpace(fmt.Sprintf("AS%d %s", as, name))
}

// blockAS implements `block --as`, which blocks all networks of an autonomous system.
func blockAS(c *ctl, x *cli.Context) error {
	as, err := strconv.ParseUint(strings.TrimPrefix(strings.ToUpper(x.String("as")), "AS"), 10, 32)
	if err != nil || as == 0 {
		return newUsageError("give a number, such as --as 64496", "invalid AS number %.40q", x.String("as"))
	}
	if x.NArg() > 0 || x.IsSet("file") || x.Bool("dry-run") {
		return newUsageError(helpHint(x), "--as cannot be combined with PREFIX, --file or --dry-run")
	}
	var w control.KnownSenders
	if err := c.get(x.Context, "/v1/writers", url.Values{"as": {strconv.FormatUint(as, 10)}}, &w); err != nil {
		return wrapOldAgentError(err)
	}
	name := formatASName(uint32(as), w.Name)
	question := fmt.Sprintf("%s has %s.\n%s", name, hint.Count(w.Networks, "network", "networks"), formatAffectedSenders(name, &w))
	question += "Current clients with mail credit are exempt; all other clients in this AS will be blocked.\n"
	// The agent rejects an invalid duration, so there is nothing to confirm.
	if isValidDuration(x.String("for")) && !c.warnAndConfirm(x, question) {
		return nil
	}
	var d control.ASDone
	if err := c.post(x.Context, c.client, "/v1/as", control.ASRequest{AS: uint32(as), For: x.String("for"), Reason: x.String("reason")}, &d); err != nil {
		return err
	}
	return c.render(d, func() {
		fmt.Fprintf(c.out, "%s is blocked %s (port 25, this node only): %s", name, formatExpiry(d.Feed.Until), hint.Count(d.Feed.Prefixes, "network", "networks"))
		if d.Feed.Known > 0 {
			fmt.Fprintf(c.out, ", %s exempt", hint.Count(d.Feed.Known, "client with mail credit", "clients with mail credit"))
		}
		fmt.Fprintf(c.out, "\nrun `mxshieldctl feed remove %s` to undo this\n", d.Feed.Name)
	})
}

// precheckTimeout limits the optional requests that are sent to the agent before a block, such as the query for the
// known senders that the block would affect.
const precheckTimeout = 5 * time.Second

// confirmNetworkBlock warns about the known senders in a network and, in an interactive session, prompts for
// confirmation. It reports whether to proceed. An agent that times out or is too old for the query does not prevent the
// block.
func (c *ctl) confirmNetworkBlock(x *cli.Context, prefix string) bool {
	p, err := block.ParsePrefix(prefix)
	if err != nil || c.jsonMode || p.Bits() >= block.SourceOf(p.Addr(), block.SourceBits6).Bits() {
		return true // Skip the warning: the agent rejects an invalid prefix, and a single source is not a network.
	}
	if isTooWide(p) || !isValidDuration(x.String("for")) {
		return true // Skip the warning: the agent rejects the request and explains why.
	}
	ctx, cancel := context.WithTimeout(x.Context, precheckTimeout)
	defer cancel()
	var w control.KnownSenders
	if err := c.client.Get(ctx, "/v1/writers", url.Values{"prefix": {prefix}}, &w); c.sanitizeResponse(err, &w) != nil || w.Senders == 0 {
		return true
	}
	return c.warnAndConfirm(x, formatAffectedSenders(p.String(), &w))
}

// isTooWide reports whether p is wider than a manual block may be.
func isTooWide(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return p.Bits() < block.MinBits4
	}
	return p.Bits() < block.MinBits6
}

// isValidDuration reports whether text has the syntax that the --for flag requires.
func isValidDuration(text string) bool {
	if text == "" || text == "forever" {
		return true
	}
	d, err := block.ParseDuration(text)
	return err == nil && d != 0
}

// formatAffectedSenders returns a warning that lists the known senders in a network or AS, or "" if there are none.
func formatAffectedSenders(area string, w *control.KnownSenders) string {
	if w.Senders == 0 {
		return ""
	}
	var names []string
	for _, l := range w.Latest {
		name := control.ShortPrefix(l.Source)
		if l.Name != "" {
			name = quoteIfUnsafe(l.Name) + " (" + name + ")"
		}
		names = append(names, name)
	}
	more := ""
	if n := w.Senders - len(names); n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	return fmt.Sprintf("Mail from %s in %s was accepted in the last four weeks, most recently on %s:\n  %s%s\n",
		hint.Count(w.Senders, "sender", "senders"), area, w.Last.UTC().Format(time.DateOnly), strings.Join(names, ", "), more)
}

// warnAndConfirm prints warning and, if the command was typed interactively, prompts for confirmation. It reports
// whether to proceed.
func (c *ctl) warnAndConfirm(x *cli.Context, warning string) bool {
	if c.jsonMode {
		return true
	}
	fmt.Fprint(c.err, warning)
	if x.Bool("yes") || !isInteractive() {
		return true
	}
	return promptDefaultYes(os.Stdin, c.err, promptTimeout)
}

// isInteractive reports whether this command was typed at a terminal. An interactive shell gives each command its own
// process group, whereas the commands of a script stay in the script's group; see "job control" in bash(1). The group
// leader may also be sudo.
func isInteractive() bool {
	if !term.IsTerminal(int(os.Stdin.Fd())) || !term.IsTerminal(int(os.Stderr.Fd())) {
		return false
	}
	command, _, _ := strings.Cut(os.Getenv("SUDO_COMMAND"), " ")
	group := syscall.Getpgrp()
	return group == os.Getpid() || group == os.Getppid() && filepath.Base(command) == filepath.Base(os.Args[0])
}

// promptTimeout is how long the prompt that confirms a block waits before it assumes yes. Release 0.1.0 had no prompt,
// so scripts written for it must not hang if they are mistaken for an interactive session.
const promptTimeout = 30 * time.Second

// promptDefaultYes prompts for confirmation of a block and reports whether to proceed. An empty reply or a timeout
// counts as yes.
func promptDefaultYes(in io.Reader, to io.Writer, wait time.Duration) bool {
	fmt.Fprintf(to, "Continue with the block? [Y/n] (yes after %.0f seconds) ", wait.Seconds())
	reply := make(chan string, 1)
	go func() {
		line, err := bufio.NewReader(in).ReadString('\n')
		if err == nil || errors.Is(err, io.EOF) {
			reply <- strings.ToLower(strings.TrimSpace(line))
		}
	}()
	select {
	case a := <-reply:
		if a != "" && !strings.HasPrefix("yes", a) {
			fmt.Fprintln(to, "Nothing was blocked.")
			return false
		}
	case <-time.After(wait):
		fmt.Fprintln(to)
	}
	return true
}
