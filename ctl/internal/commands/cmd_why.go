package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/ctl/internal/web"
)

func whyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "why",
		Usage:     "explain whether and why a sender or user is blocked",
		ArgsUsage: "SENDER...",
		Description: "SENDER is an IP address, a network, a host name, a mail domain or an email address. With -, reads a bounce, an SMTP reply,\n" +
			"message headers or a log line from standard input. The first line of the output is a summary to pass on to the user.\n" +
			"For the email address or login name of one of your users, shows whether an IP address from which it logs in is blocked.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Usage: "show all details: entries, scores, log lines, DNSBL results and history"},
			&cli.BoolFlag{Name: "exit-code", Usage: "exit with status 5 if any sender is blocked"},
		},
		Action: withArgs(1, -1, "why SENDER...", func(x *cli.Context) error {
			c.longOutput = x.Bool("long")
			blocked := false
			for i, s := range x.Args().Slice() {
				if i > 0 && !c.jsonMode {
					fmt.Fprintln(c.out)
				}
				one, err := c.explainSender(x.Context, s)
				if err != nil {
					return err
				}
				blocked = blocked || one
			}
			if blocked && x.Bool("exit-code") {
				return errBlocked
			}
			return nil
		}),
	}
}

// explainSender runs the why command for one argument and reports whether that sender is blocked.
func (c *ctl) explainSender(ctx context.Context, s string) (blocked bool, err error) {
	if s == "-" {
		if s, err = readPastedText(os.Stdin, c.terminal); err != nil {
			return false, err
		}
	} else if !needsDiagnosis(s) {
		blocked, err = c.explainAddress(ctx, s, nil)
		var refused *control.Error
		if _, parseErr := block.ParsePrefix(trimBrackets(s)); parseErr != nil && errors.As(err, &refused) {
			refused.Hint = "give an IP address, a domain, an email address, or a name that has logged in; quote text that contains spaces, or paste it into `mxshieldctl why -`"
			return c.explainLogin(ctx, s, err)
		}
		return blocked, err
	}
	a, ok, err := c.diagnose(ctx, s)
	switch {
	case err != nil:
		return false, err
	case !ok:
		return c.explainHost(ctx, s, nil)
	case c.jsonMode && isDomainName(s):
		return c.explainHost(ctx, s, &a)
	}
	return c.showDiagnosis(s, &a)
}

// explainLogin runs the why command for a word that can only be a login name. It returns notAddress if no node can
// have such an account.
func (c *ctl) explainLogin(ctx context.Context, word string, notAddress error) (blocked bool, err error) {
	a, ok, err := c.diagnose(ctx, word)
	if err != nil || !ok || a.Result == control.ResultUnclear && a.About == "" {
		return false, notAddress
	}
	blocked, err = c.showDiagnosis(word, &a)
	if err == nil && a.Result == control.ResultUnclear {
		err = errUnknownSenderName // As in earlier releases, a word that may be a typo exits with exitUsage.
	}
	return blocked, err
}

// showDiagnosis prints what the agent found out about a name or pasted text, and reports whether the sender is blocked.
func (c *ctl) showDiagnosis(question string, a *control.Answer) (blocked bool, err error) {
	err = c.render(whyOutput{Answer: a}, func() { printDiagnosis(c.terminal, a, c.longOutput) })
	if err == nil && isDomainName(question) && a.Result == control.ResultUnclear && len(a.Senders) == 0 {
		err = errUnknownSenderName // As in release 0.1.0, an unknown name exits with exitUsage.
	}
	return a.Result == control.ResultBlocked, err
}

// whyOutput is the JSON output of the why command. It has the fields of release 0.1.0 for an address, plus the
// diagnosis of a name or text.
type whyOutput struct {
	*control.Why
	Answer *control.Answer `json:"answer,omitempty"`
}

// explainHost runs the why command for each address of a host name, as release 0.1.0 did. If a is not nil, it is the
// agent's diagnosis of the name and is printed with the first address.
func (c *ctl) explainHost(ctx context.Context, name string, a *control.Answer) (blocked bool, err error) {
	list, err := c.resolveNames(ctx, []string{name})
	if err != nil && a != nil {
		if list, err = resolvedAddrs(a), nil; len(list) == 0 { // The name is a domain without an address record.
			return c.showDiagnosis(name, a)
		}
	}
	for i, addr := range list {
		if i > 0 && !c.jsonMode {
			fmt.Fprintln(c.out)
		}
		one, err := c.explainAddress(ctx, addr, a)
		if err != nil {
			return blocked, err
		}
		blocked = blocked || one
		a = nil
	}
	return blocked, err
}

// resolvedAddrs returns the addresses that the queried name itself resolves to, as opposed to those from its MX or SPF
// records.
func resolvedAddrs(a *control.Answer) (list []string) {
	for _, s := range a.Senders {
		if slices.Contains(s.Known, "address") {
			list = append(list, control.ShortPrefix(s.Prefix))
		}
	}
	return list
}

func (c *ctl) explainAddress(ctx context.Context, addr string, a *control.Answer) (blocked bool, err error) {
	var w control.Why
	if err := c.get(ctx, "/v1/why", url.Values{"prefix": {trimBrackets(addr)}}, &w); err != nil {
		return false, err
	}
	blocked = w.Decision.Drop || a != nil && a.Result == control.ResultBlocked
	return blocked, c.render(whyOutput{&w, a}, func() {
		if c.longOutput {
			printWhyLong(c.terminal, &w)
		} else {
			printWhyShort(c.terminal, &w)
		}
		// Search the mail logs only if the output is a terminal. Each search takes time, and a script may query
		// thousands of addresses.
		if !w.Decision.Drop && w.Prefix.IsSingleIP() && c.width() > 0 {
			c.searchAndPrintLogs(ctx, addr)
		}
	})
}

// searchAndPrintLogs searches the mail logs for an address and prints the matches. If mxshield does not block the
// address, the logs may show that the MTA rejected it.
func (c *ctl) searchAndPrintLogs(ctx context.Context, addr string) {
	a, ok, err := c.diagnose(ctx, addr)
	if err != nil || !ok || a.Logs == nil {
		return // The log search is optional.
	}
	printLogMatches(&a, c.longOutput, c.newFieldPrinter("  ", 10))
}

// printWhyShort prints what a helpdesk needs: the decision, the command to unblock, and a one-line summary of the
// evidence.
func printWhyShort(to *terminal, w *control.Why) {
	fmt.Fprintln(to.out, w.Words)
	p := to.newFieldPrinter("  ", 10)
	subject := control.ShortPrefix(w.Prefix)
	if w.Decision.Drop {
		p("unblock", "mxshieldctl unblock %s", subject)
		if t := formatEvidenceSummary(w); t != "" {
			p("evidence", "%s", t)
		}
		if w.Activity != nil {
			p("activity", "this may be a legitimate client: %s", formatActivity(w.Activity))
		}
		if w.Shortened != "" {
			p("duration", "%s", w.Shortened)
		}
		if w.Parole != "" {
			p("probation", "%s", w.Parole)
		}
		if w.Page != "" {
			p("page", "%s shows the sender the reason and how to fix it", w.Page)
		}
	}
	printWhyWarnings(w, p)
	if w.Decision.By != nil || w.Known != nil || len(w.History) > 0 {
		p("details", "mxshieldctl why --long %s", subject)
	}
}

// formatActivity describes a client's accepted mail and logins, such as "12 messages accepted (last on 2026-12-20)".
func formatActivity(a *control.Activity) string {
	var parts []string
	add := func(count uint32, last time.Time, singular, plural string) {
		text := plural
		switch {
		case count > 0:
			text = hint.Count(count, singular, plural)
		case last.IsZero():
			return
		}
		if !last.IsZero() {
			text += " (last on " + last.UTC().Format(time.DateOnly) + ")"
		}
		parts = append(parts, text)
	}
	add(a.Accepted, a.LastMail, "message accepted", "messages accepted")
	add(a.Logins, a.LastLogin, "successful login", "successful logins")
	if a.KnownToPeers {
		parts = append(parts, "a known sender on a peer")
	}
	return cmp.Or(strings.Join(parts, ", "), "it has had accepted mail, logins, or mail from your users")
}

// printWhyWarnings prints the warnings that are not already part of the summary sentence.
func printWhyWarnings(w *control.Why, p fieldPrinter) {
	for _, t := range w.Warnings {
		if t != w.PassReason {
			p("WARNING", "%s", t)
		}
	}
}

// formatEvidenceSummary summarizes the reason for a block, from the matched rules or the operator's comment.
func formatEvidenceSummary(w *control.Why) string {
	by := w.Decision.By
	if by == nil {
		return ""
	}
	words := formatRules(w.Rules())
	if !by.Automatic() {
		words = cmp.Or(quoteIfNonEmpty(by.Reason), "manual block")
	} else if by.Cause == block.Feed {
		words = "feed " + quoteIfUnsafe(by.Reason)
	}
	if words != "" {
		words += "; "
	}
	words += fmt.Sprintf("since %s; %s dropped", formatTime(by.Since), hint.Count(int(w.Drops), "packet", "packets"))
	if by.Automatic() && w.Evidence == nil && w.Grounds != nil && w.Grounds.Sum != nil {
		words += "; the log lines are on node " + quoteIfUnsafe(by.Origin)
	}
	if by.Cause == block.Trap {
		words += "; do not reveal the spamtrap to the sender"
	}
	return words
}

func printWhyLong(to *terminal, w *control.Why) {
	fmt.Fprintln(to.out, w.Words)
	p := to.newFieldPrinter("  ", 10)
	printDecidingEntry(w, p)
	printOtherEntries(w, p)
	if w.Owner != nil {
		p("network", "%s", w.Owner.Words())
	}
	samples := map[string]bool{}
	isLifted := w.Decision.Clear != nil && w.Decision.Clear.IsDelisting()
	if !isLifted { // the evidence of a lifted block lacks the mail or login that ended it
		printEvidence("evidence", w.Evidence, samples, p)
	}
	printEvidence("now", w.Known, samples, p)
	if w.Activity != nil {
		p("activity", "%s", formatActivity(w.Activity))
	}
	if w.Grounds != nil {
		// If only another node has the full evidence for the block, print the summary that it replicated.
		if w.Evidence == nil && !isLifted {
			p("evidence", "%s", w.Grounds.Words)
		}
		for _, l := range w.Grounds.Lists {
			page := ""
			if l.Page != "" {
				page = "; delisting: " + l.Page
			}
			p("listed on", "%s%s", l.Words(), page)
		}
	}
	if w.Lists != "" {
		p("DNS", "%s", w.Lists) // DNSBL listings and the PTR record
	}
	if w.Waits != "" {
		p("flood", "this client %s", w.Waits)
	}
	if w.NoWait != "" {
		p("flood", "%s", w.NoWait)
	}
	if w.Before != "" {
		p("pre-accept", "%s", w.Before)
	}
	if w.Shortened != "" {
		p("duration", "%s", w.Shortened)
	}
	if w.Parole != "" {
		p("probation", "%s", w.Parole)
	}
	for i, h := range w.History {
		name := ""
		if i == 0 {
			name = "history"
		}
		action := displayName(auditActionNames, h.Action)
		if h.IsLift() {
			action = "lift"
		}
		p(name, "%s %s %s by %s%s", formatTime(h.Time), action, h.Prefix, h.By(), parenthesize(h.Detail))
	}
	if w.Unblock != "" {
		p("unblock", "%s", w.Unblock)
	}
	if w.Page != "" {
		p("page", "%s shows the sender the reason and how to fix it", w.Page)
	}
	printWhyWarnings(w, p)
}

// printDecidingEntry prints the block table entry that determines whether an address is blocked.
func printDecidingEntry(w *control.Why, p fieldPrinter) {
	d := &w.Decision
	e := d.By
	if e == nil {
		return
	}
	switch {
	// The first line of the output has already described the block, so add only the entry and its drop count.
	case d.Drop:
		p("entry", "%s", formatEntry(e))
		p("drops", "%s", hint.Count(w.Drops, "packet", "packets"))
	case e.Kind == block.Block: // An unblock, an allowlist entry or a rule overrides the block.
		p("overridden", "%s", formatEntry(e))
	default:
		p("entry", "%s", formatEntry(e))
	}
	switch {
	case e.Cause == block.Feed:
		p("feed", "%s", quoteIfUnsafe(e.Reason))
	case e.Reason != "":
		p("reason", "%s", quoteText(e.Reason))
	}
}

// printEvidence prints the score and the sample log lines of a source. It skips lines that are already in the printed
// map. Duplicates are common: the lines of a dictionary attack are often identical after redaction, and the current
// evidence repeats the evidence from the time of the block.
func printEvidence(name string, e *control.Evidence, printed map[string]bool, p fieldPrinter) {
	if e == nil {
		return
	}
	p(name, "%s", e.Words)
	p("", "score %.0f (threshold %.0f) for %s", e.Score, e.Threshold, e.Prefix)
	for _, sum := range e.Sums {
		if web.HasPenalty(sum) {
			p("", "%s", sum.Words)
		}
	}
	times := map[string]int{}
	for _, s := range e.Samples {
		times[stripSyslogPrefix(s)]++
	}
	for _, s := range e.Samples {
		if printed[stripSyslogPrefix(s)] {
			continue
		}
		printed[stripSyslogPrefix(s)] = true
		more := ""
		if n := times[stripSyslogPrefix(s)]; n > 1 {
			more = fmt.Sprintf(" (%d times)", n)
		}
		p("", "| %s%s", s, more)
	}
}

// stripSyslogPrefix removes the time, host and process from a log line, for example "Dec 23 13:57:56 mx
// postfix/smtpd[100]: ".
func stripSyslogPrefix(line string) string {
	if _, text, ok := strings.Cut(line, "]: "); ok {
		return text
	}
	return line
}

// maxOtherEntries is the maximum number of entries that the why command prints besides the one that decides whether the
// address is blocked.
const maxOtherEntries = 10

// printOtherEntries prints the entries that cover the address but do not determine whether it is blocked: blocks from
// other nodes or of other prefixes, and entries that take effect when the deciding entry expires.
func printOtherEntries(w *control.Why, p fieldPrinter) {
	name := "also"
	more := 0
	for i := range w.Entries {
		e := &w.Entries[i]
		d := &w.Decision
		if e.Kind == block.Disallow || isSameEntry(d.By, e) || isSameEntry(d.Clear, e) || isObsolete(w, e) {
			continue
		}
		if name == "" && more >= maxOtherEntries-1 {
			p("", "for all entries, run: mxshieldctl -o json why %s", control.ShortPrefix(w.Prefix))
			return
		}
		overruled := ""
		if d.Drop && e.Kind == block.Allow {
			overruled = "; overridden by the block"
		}
		p(name, "%s%s", formatEntry(e), overruled)
		name = ""
		more++
	}
}

// isObsolete reports whether e no longer affects the address, because it has expired or is a block that predates an
// unblock.
func isObsolete(w *control.Why, e *block.Entry) bool {
	if !e.Until.IsZero() && !e.Until.After(w.Now) {
		return true
	}
	return e.Kind == block.Block && slices.ContainsFunc(w.Entries, func(c block.Entry) bool { return c.Cancels(e) })
}

// formatEntry describes a block table entry in one line.
func formatEntry(e *block.Entry) string {
	expiry := "no expiry"
	if !e.Until.IsZero() {
		expiry = formatExpiry(e.Until)
	}
	switch e.Kind {
	case block.Clear:
		if e.IsDelisting() {
			return fmt.Sprintf("lift %s by node %s, at %s", e.Prefix, e.Origin, formatTime(e.Since))
		}
		return fmt.Sprintf("unblock %s by node %s, since %s, grace period %s", e.Prefix, e.Origin, formatTime(e.Since), formatExpiry(e.Until))
	case block.Block:
		return fmt.Sprintf("block %s (%s, ports: %s) by node %s, since %s, %s", e.Prefix, control.DescribeCause(e.Cause), formatScope(e.Scope), e.Origin, formatTime(e.Since), expiry)
	}
	return fmt.Sprintf("%s %s by node %s, since %s, %s", e.Kind, e.Prefix, e.Origin, formatTime(e.Since), expiry)
}

func isSameEntry(a, b *block.Entry) bool {
	return a != nil && a.Origin == b.Origin && a.Prefix == b.Prefix && a.Kind == b.Kind && a.Automatic() == b.Automatic() && a.Stamp == b.Stamp
}

func formatEntryPrefix(e block.Entry) string { return control.ShortPrefix(e.Prefix) }
