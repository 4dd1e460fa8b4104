package commands

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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
)

// This file shows who attacks by network, and says whose mail it would cost to close one.

var (
	byFlag  = &cli.StringFlag{Name: "by", Usage: "count the blocks by `WHAT`: net, as, country or cause"}
	asFlag  = &cli.StringFlag{Name: "as", Usage: "close the networks of the AS with this `NUMBER`; takes a database (geoip in the config)"}
	yesFlag = &cli.BoolFlag{Name: "yes", Usage: "do not ask, whoever writes from there"}
)

// usualGroups is how many groups are listed if nobody says how many.
const usualGroups = 25

// listGroups answers list --by. q has the filters.
func listGroups(c *ctl, x *cli.Context, q url.Values) error {
	by, order := x.String("by"), ""
	if !slices.Contains(control.Groupings, by) {
		return newUsageError("net, as, country or cause", "--by %.40q is unknown", by)
	}
	if x.IsSet("sort") {
		if order = x.String("sort"); !slices.Contains(control.GroupOrders, order) {
			return newUsageError("with --by: blocks, drops or senders", "--sort %.40q is no column", order)
		}
	}
	limit := usualGroups
	if x.IsSet("limit") {
		limit = x.Int("limit")
	}
	q.Set("by", by)
	q.Set("sort", order)
	q.Set("limit", strconv.Itoa(limit))
	var g control.Groups
	if err := c.get(x.Context, "/v1/groups", q, &g); err != nil {
		return tooOld(err)
	}
	return c.show(g, func() {
		printGroups(c.terminal, &g)
		if filtered := q.Get("cause")+q.Get("origin")+q.Get("within") != ""; filtered {
			return
		}
		if n := fed(c, x); n > 0 {
			fmt.Fprintf(c.out, "not counted: %s of feeds; --cause feed counts them\n", count(n, "prefix", "prefixes"))
		}
	})
}

func printGroups(to *terminal, g *control.Groups) {
	if len(g.Groups) == 0 {
		fmt.Fprintln(to.out, "no block matches")
		return
	}
	owners := slices.ContainsFunc(g.Groups, func(r control.Group) bool { return r.Words() != "" }) && g.By == "net"
	head := map[string]string{"net": "NETWORK", "as": "AS", "country": "COUNTRY", "cause": "CAUSE"}[g.By] + "\tBLOCKS\tSHARE\tDROPS\tKNOWN SENDERS"
	if owners {
		head += "\tOWNER"
	}
	w := to.table()
	fmt.Fprintln(w, head)
	for i := range g.Groups {
		r := &g.Groups[i]
		fmt.Fprintf(w, "%s\t%d\t%.1f%%\t%d\t%d", groupName(g.By, r), r.Blocks, 100*r.Share, r.Drops, r.Known)
		if owners {
			fmt.Fprint(w, "\t"+cmp.Or(r.Words(), "not known"))
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	if g.LeftOut > 0 {
		fmt.Fprintf(to.out, "%d more; --limit 0 lists all\n", g.LeftOut)
	}
}

func groupName(by string, r *control.Group) string {
	switch {
	case by == "cause":
		return r.Cause.String()
	case by == "as":
		return asName(r.AS, r.Name)
	case by == "country":
		return cmp.Or(r.Country, "not known")
	case r.Rest:
		return r.Network.String() + " (rest)"
	}
	return r.Network.String()
}

func asName(as uint32, name string) string {
	if as == 0 {
		return "not known"
	}
	return strings.TrimSpace(fmt.Sprintf("AS%d %s", as, name))
}

// blockAS answers block --as.
func blockAS(c *ctl, x *cli.Context) error {
	as, err := strconv.ParseUint(strings.TrimPrefix(strings.ToUpper(x.String("as")), "AS"), 10, 32)
	if err != nil || as == 0 {
		return newUsageError("for example --as 64496", "--as %.40q is no number of an AS", x.String("as"))
	}
	if x.NArg() > 0 || x.IsSet("file") || x.Bool("dry-run") {
		return newUsageError(helpOf(x), "--as goes with neither PREFIX nor --file nor --dry-run")
	}
	var w control.Writers
	if err := c.get(x.Context, "/v1/writers", url.Values{"as": {strconv.FormatUint(as, 10)}}, &w); err != nil {
		return tooOld(err)
	}
	name := asName(uint32(as), w.Name)
	question := fmt.Sprintf("%s has %s.\n%s", name, count(w.Networks, "network", "networks"), costWords(name, &w))
	if !c.agreed(x, question+"Those who are known now are not blocked; others there are.\n") {
		return nil
	}
	var d control.ASDone
	if err := c.post(x.Context, c.client, "/v1/as", control.ASRequest{AS: uint32(as), For: x.String("for"), Reason: x.String("reason")}, &d); err != nil {
		return err
	}
	return c.show(d, func() {
		fmt.Fprintf(c.out, "%s is blocked %s, on port 25 of this host alone: %s", name, endWords(d.Feed.Until), count(d.Feed.Prefixes, "network", "networks"))
		if d.Feed.Known > 0 {
			fmt.Fprintf(c.out, " without %s", count(d.Feed.Known, "known sender", "known senders"))
		}
		fmt.Fprintf(c.out, "\n`mxshieldctl feed remove %s` opens it again\n", d.Feed.Name)
	})
}

// writersTime is how long a block waits for the answer whose mail it would cost.
const writersTime = 5 * time.Second

// mayClose tells whose mail it would cost to close a network, and asks if somebody is there. An agent that does not answer in time, or is
// too old to know, keeps nobody from a block.
func (c *ctl) mayClose(x *cli.Context, prefix string) bool {
	p, err := block.ParsePrefix(prefix)
	if err != nil || c.json || p.Bits() >= block.SourceOf(p.Addr(), block.SourceBits6).Bits() {
		return true // the agent says what is wrong; and a single source is no network
	}
	ctx, cancel := context.WithTimeout(x.Context, writersTime)
	defer cancel()
	var w control.Writers
	if err := c.client.Get(ctx, "/v1/writers", url.Values{"prefix": {prefix}}, &w); c.tame(err, &w) != nil || w.Senders == 0 {
		return true
	}
	return c.agreed(x, costWords(p.String(), &w))
}

// costWords says whose mail it would cost to close an area.
func costWords(area string, w *control.Writers) string {
	if w.Senders == 0 {
		return ""
	}
	var names []string
	for _, l := range w.Latest {
		name := short(block.Entry{Prefix: l.Source})
		if l.Name != "" {
			name = plain(l.Name) + " (" + name + ")"
		}
		names = append(names, name)
	}
	more := ""
	if n := w.Senders - len(names); n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	return fmt.Sprintf("Mail of %s in %s was accepted in the last four weeks, the last on %s:\n  %s%s\n",
		count(w.Senders, "sender", "senders"), area, w.Last.UTC().Format(time.DateOnly), strings.Join(names, ", "), more)
}

// agreed prints a warning and, if a person typed the command, asks whether to go on.
func (c *ctl) agreed(x *cli.Context, warning string) bool {
	if c.json {
		return true
	}
	fmt.Fprint(c.err, warning)
	if x.Bool("yes") || !typed() {
		return true
	}
	return goOn(os.Stdin, c.err, answerTime)
}

// typed reports whether a person typed this command at a terminal. A shell gives each command that is typed a process group, and leaves
// those of a script in the script's; see "job control" in bash(1). sudo may stand in between.
func typed() bool {
	if !term.IsTerminal(int(os.Stdin.Fd())) || !term.IsTerminal(int(os.Stderr.Fd())) {
		return false
	}
	command, _, _ := strings.Cut(os.Getenv("SUDO_COMMAND"), " ")
	group := syscall.Getpgrp()
	return group == os.Getpid() || group == os.Getppid() && filepath.Base(command) == filepath.Base(os.Args[0])
}

// answerTime is how long a question waits. Release 0.1.0 did not ask, and a script that looks like a person must go on.
const answerTime = 30 * time.Second

// goOn asks whether to go on. No answer is a yes.
func goOn(in io.Reader, to io.Writer, wait time.Duration) bool {
	fmt.Fprintf(to, "Block it? [Y/n] (yes after %.0f seconds) ", wait.Seconds())
	answer := make(chan string, 1)
	go func() {
		line, err := bufio.NewReader(in).ReadString('\n')
		if err == nil || errors.Is(err, io.EOF) {
			answer <- strings.ToLower(strings.TrimSpace(line))
		}
	}()
	select {
	case a := <-answer:
		if a != "" && !strings.HasPrefix("yes", a) {
			fmt.Fprintln(to, "Nothing was blocked.")
			return false
		}
	case <-time.After(wait):
		fmt.Fprintln(to)
	}
	return true
}
