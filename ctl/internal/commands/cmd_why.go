package commands

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func whyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "why", Usage: "say whether a sender is blocked here, and why", ArgsUsage: "SENDER...",
		Description: "SENDER is what a caller has: an address, a network, the name of a host, a mail domain or a mail address. With - it reads\n" +
			"a bounce, the reply of a mail server, a header or a log line from standard input. The first sentence is for reading out.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Usage: "all that is known: entries, points, log lines, DNS lists, history"},
			&cli.BoolFlag{Name: "exit-code", Usage: "exit with 5 if any of them is blocked, for scripts"},
		},
		Action: func(x *cli.Context) error {
			if err := args(x, 1, -1, "why SENDER..."); err != nil {
				return err
			}
			c.long = x.Bool("long")
			blocked := false
			for i, s := range x.Args().Slice() {
				if i > 0 && !c.json {
					fmt.Fprintln(c.out)
				}
				one, err := c.why(x.Context, s)
				if err != nil {
					return err
				}
				blocked = blocked || one
			}
			if blocked && x.Bool("exit-code") {
				return errBlocked
			}
			return nil
		},
	}
}

// why answers for one thing that was asked about.
func (c *ctl) why(ctx context.Context, s string) (blocked bool, err error) {
	if s == "-" {
		if s, err = pasted(os.Stdin, c.terminal); err != nil {
			return false, err
		}
	} else if !isQuestion(s) {
		blocked, err = c.whyAddress(ctx, s, nil)
		var refused *control.Error
		if _, wrong := block.ParsePrefix(address(s)); wrong != nil && errors.As(err, &refused) {
			refused.Hint = "an address, a name such as example.org, or a mail address; put a sentence in quotes, or paste it: mxshieldctl why -"
		}
		return blocked, err
	}
	a, ok, err := c.ask(ctx, s)
	switch {
	case err != nil:
		return false, err
	case !ok:
		return c.whyHost(ctx, s, nil)
	case c.json && isName(s):
		return c.whyHost(ctx, s, &a)
	}
	return c.answered(s, &a)
}

// answered shows an answer.
func (c *ctl) answered(question string, a *control.Answer) (blocked bool, err error) {
	err = c.show(explained{Answer: a}, func() { printAnswer(c.terminal, a, c.long) })
	if err == nil && isName(question) && a.Result == control.ResultUnclear && len(a.Senders) == 0 {
		err = errNobody // exits as 0.1.0 does
	}
	return a.Result == control.ResultBlocked, err
}

// explained is what why prints as JSON: all about an address, as in 0.1.0, and the answer about a name or text.
type explained struct {
	*control.Why
	Answer *control.Answer `json:"answer,omitempty"`
}

// whyHost explains the addresses of a host, as 0.1.0 does. The answer about its name goes with the first one.
func (c *ctl) whyHost(ctx context.Context, name string, a *control.Answer) (blocked bool, err error) {
	list, err := c.named(ctx, []string{name})
	if err != nil && a != nil {
		if list, err = hostsOwn(a), nil; len(list) == 0 { // a domain without a host
			return c.answered(name, a)
		}
	}
	for i, addr := range list {
		if i > 0 && !c.json {
			fmt.Fprintln(c.out)
		}
		one, err := c.whyAddress(ctx, addr, a)
		if err != nil {
			return blocked, err
		}
		blocked, a = blocked || one, nil
	}
	return blocked, err
}

// hostsOwn returns the addresses that the agent's DNS has for the name itself.
func hostsOwn(a *control.Answer) (list []string) {
	for _, s := range a.Senders {
		if slices.Contains(s.Known, "address") {
			list = append(list, control.ShortPrefix(s.Prefix))
		}
	}
	return list
}

func (c *ctl) whyAddress(ctx context.Context, addr string, a *control.Answer) (blocked bool, err error) {
	var w control.Why
	if err := c.get(ctx, "/v1/why", url.Values{"prefix": {address(addr)}}, &w); err != nil {
		return false, err
	}
	blocked = w.Decision.Drop || a != nil && a.Result == control.ResultBlocked
	return blocked, c.show(explained{&w, a}, func() {
		if c.long {
			printWhy(c.terminal, &w)
		} else {
			printWhyShort(c.terminal, &w)
		}
		if !w.Decision.Drop && w.Prefix.IsSingleIP() && c.width() > 0 { // a script may ask about thousands, and each search takes time
			c.printFinds(ctx, addr)
		}
	})
}

// printFinds prints what the logs have about an address that is not blocked: the mail server may have refused it.
func (c *ctl) printFinds(ctx context.Context, addr string) {
	a, ok, err := c.ask(ctx, addr)
	if err != nil || !ok || a.Logs == nil {
		return // the answer is good without it
	}
	logLines(&a, c.long, c.lines("  ", 10))
}

// printWhyShort prints what a helpdesk needs: the answer, what to do, and the evidence in a line.
func printWhyShort(to *terminal, w *control.Why) {
	fmt.Fprintln(to.out, w.Words)
	p := to.lines("  ", 10)
	who := control.ShortPrefix(w.Prefix)
	if w.Decision.Drop {
		p("let it in", "mxshieldctl unblock %s", who)
		if t := evidenceWords(w); t != "" {
			p("evidence", "%s", t)
		}
		if w.Shortened != "" {
			p("duration", "%s", w.Shortened)
		}
		if w.Parole != "" {
			p("parole", "%s", w.Parole)
		}
		if w.Page != "" {
			p("page", "%s tells the sender why, and what he can do", w.Page)
		}
	}
	for _, t := range w.Warnings {
		p("WARNING", "%s", t)
	}
	if w.Decision.By != nil || w.Known != nil || len(w.History) > 0 {
		p("more", "mxshieldctl why --long %s", who)
	}
}

// evidenceWords sums up why something is blocked: the rules, or what somebody wrote.
func evidenceWords(w *control.Why) string {
	by := w.Decision.By
	if by == nil {
		return ""
	}
	words := rules(w.Rules())
	if !by.Automatic() {
		words = remark(by.Reason)
	} else if by.Cause == block.Feed {
		words = plain(by.Reason)
	}
	if words != "" {
		words += "; "
	}
	words += fmt.Sprintf("since %s; %s dropped", when(by.Since), count(int(w.Drops), "packet", "packets"))
	if by.Automatic() && w.Evidence == nil && w.Grounds != nil && w.Grounds.Sum != nil {
		words += "; host " + plain(by.Origin) + " has the log lines"
	}
	if by.Cause == block.Trap {
		words += "; do not tell the sender of the trap"
	}
	return words
}

func printWhy(to *terminal, w *control.Why) {
	fmt.Fprintln(to.out, w.Words)
	p := to.lines("  ", 10)
	decisionLines(w, p)
	alsoLines(w, p)
	if w.Owner != nil {
		p("network", "%s", w.Owner.Words())
	}
	samples := map[string]bool{}
	evidenceLines("evidence", w.Evidence, samples, p)
	evidenceLines("known", w.Known, samples, p)
	if w.Grounds != nil {
		if w.Evidence == nil { // another host has it
			p("evidence", "%s", w.Grounds.Words)
		}
		for _, l := range w.Grounds.Lists {
			page := ""
			if l.Page != "" {
				page = "; removal: " + l.Page
			}
			p("listed by", "%s%s", l.Words(), page)
		}
	}
	if w.Lists != "" {
		p("lists", "%s", w.Lists)
	}
	if words := w.Waits + w.NoWait; words != "" { // only one of them is set
		p("flood", "%s", words)
	}
	if w.Before != "" {
		p("before", "%s", w.Before)
	}
	if w.Shortened != "" {
		p("duration", "%s", w.Shortened)
	}
	if w.Parole != "" {
		p("parole", "%s", w.Parole)
	}
	for i, h := range w.History {
		name := ""
		if i == 0 {
			name = "history"
		}
		p(name, "%s %s %s by %s%s", when(h.Time), h.Action, h.Prefix, h.By(), colon(h.Detail))
	}
	if w.Unblock != "" {
		p("unblock", "%s", w.Unblock)
	}
	if w.Page != "" {
		p("page", "%s tells the sender why, and what he can do", w.Page)
	}
	for _, t := range w.Warnings {
		p("WARNING", "%s", t)
	}
}

// decisionLines name the entry that decides.
func decisionLines(w *control.Why, p line) {
	d := &w.Decision
	e := d.By
	if e == nil {
		return
	}
	switch {
	case d.Drop: // the sentence says the rest
		p("entry", "%s", entryWords(e))
		p("drops", "%s", count(w.Drops, "packet", "packets"))
	case e.Kind == block.Block: // by a clear, an allow or a rule
		p("overruled", "%s", entryWords(e))
	default:
		p("entry", "%s", entryWords(e))
	}
	switch {
	case e.Cause == block.Feed:
		p("feed", "%s", plain(e.Reason))
	case e.Reason != "":
		p("reason", "%s", quoted(e.Reason))
	}
}

// evidenceLines say what the log told about a source. A dictionary attack's lines are often the same once they are redacted, and what was
// known at the block is known now: printed has the samples that stand there already.
func evidenceLines(name string, e *control.Evidence, printed map[string]bool, p line) {
	if e == nil {
		return
	}
	p(name, "%s", e.Words)
	p("", "score %.0f of %.0f for %s", e.Score, e.Threshold, e.Prefix)
	var counts []string
	for _, kind := range slices.Sorted(maps.Keys(e.Counts)) {
		counts = append(counts, fmt.Sprintf("%s %d", kind, e.Counts[kind]))
	}
	if counts != nil {
		p("", "%s", strings.Join(counts, ", "))
	}
	for _, sum := range e.Sums {
		p("", "%s", sum.Words)
	}
	times := map[string]int{}
	for _, s := range e.Samples {
		times[message(s)]++
	}
	for _, s := range e.Samples {
		if printed[message(s)] {
			continue
		}
		printed[message(s)] = true
		more := ""
		if n := times[message(s)]; n > 1 {
			more = fmt.Sprintf(" (%d times)", n)
		}
		p("", "| %s%s", s, more)
	}
}

// message is a log line without its time, host and process: "Dec 23 13:57:56 mx postfix/smtpd[100]: ".
func message(line string) string {
	if _, text, ok := strings.Cut(line, "]: "); ok {
		return text
	}
	return line
}

// maxAlso bounds how many further entries why names.
const maxAlso = 10

// alsoLines names the other entries that cover the address: blocks of other nodes or prefixes, and what stands behind the one that
// decides and comes into force when that ends.
func alsoLines(w *control.Why, p line) {
	name, more := "also", 0
	for i := range w.Entries {
		e, d := &w.Entries[i], &w.Decision
		if e.Kind == block.Disallow || same(d.By, e) || same(d.Clear, e) || over(w, e) {
			continue
		}
		if name == "" && more >= maxAlso-1 {
			p("", "more: mxshieldctl -o json why %s", control.ShortPrefix(w.Prefix))
			return
		}
		overruled := ""
		if d.Drop && e.Kind == block.Allow {
			overruled = "; the block overrules it"
		}
		p(name, "%s%s", entryWords(e), overruled)
		name = ""
		more++
	}
}

// over says whether an entry means nothing any more for the address: it has ended, or is a block from before an unblock.
func over(w *control.Why, e *block.Entry) bool {
	if !e.Until.IsZero() && !e.Until.After(w.Now) {
		return true
	}
	return e.Kind == block.Block && slices.ContainsFunc(w.Entries, func(c block.Entry) bool { return c.Kind == block.Clear && c.Stamp > e.Stamp })
}

// entryWords is an entry in one line.
func entryWords(e *block.Entry) string {
	switch e.Kind {
	case block.Clear:
		return fmt.Sprintf("unblock %s by host %s, since %s, no automatic block %s", e.Prefix, e.Origin, when(e.Since), endWords(e.Until))
	case block.Block:
		return fmt.Sprintf("block %s (%s, scope %s) by host %s, since %s, %s", e.Prefix, e.Cause, e.Scope, e.Origin, when(e.Since), endWords(e.Until))
	}
	return fmt.Sprintf("%s %s by host %s, since %s, %s", e.Kind, e.Prefix, e.Origin, when(e.Since), endWords(e.Until))
}

func same(a, b *block.Entry) bool {
	return a != nil && a.Origin == b.Origin && a.Prefix == b.Prefix && a.Kind == b.Kind && a.Automatic() == b.Automatic() && a.Stamp == b.Stamp
}

func short(e block.Entry) string { return control.ShortPrefix(e.Prefix) }
