package commands

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/ctl/internal/web"
)

// This file prints the explanation for an address or a network.

// printWhyShort prints what a helpdesk needs: the decision, the command to unblock, and a one-line summary of the
// evidence.
func printWhyShort(to *terminal, why *control.Why) {
	to.println(why.Words)
	p := to.newFieldPrinter("  ", 10)
	subject := control.ShortPrefix(why.Prefix)

	if why.Decision.Drop {
		p("unblock", "mxshieldctl unblock %s", subject)
		p.ifSet("evidence", formatEvidenceSummary(why))
		if why.Activity != nil {
			p("activity", "this may be a legitimate client: %s", formatActivity(why.Activity))
		}
		p.ifSet("duration", why.Shortened)
		p.ifSet("probation", why.Parole)
		printSenderPage(why, p)
	}

	printWhyWarnings(why, p)
	if why.Decision.By != nil || why.Known != nil || len(why.History) > 0 {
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

func printSenderPage(why *control.Why, p fieldPrinter) {
	if why.Page != "" {
		p("page", "%s shows the sender the reason and how to fix it", why.Page)
	}
}

// printWhyWarnings prints the warnings that are not already part of the summary sentence.
func printWhyWarnings(why *control.Why, p fieldPrinter) {
	for _, warning := range why.Warnings {
		if warning != why.PassReason {
			p("WARNING", "%s", warning)
		}
	}
}

// formatEvidenceSummary summarizes the reason for a block, from the matched rules or the operator's comment.
func formatEvidenceSummary(why *control.Why) string {
	entry := why.Decision.By
	if entry == nil {
		return ""
	}

	text := formatRules(why.Rules())
	if !entry.Automatic() {
		text = cmp.Or(quoteIfNonEmpty(entry.Reason), "manual block")
	} else if entry.Cause == block.Feed {
		text = "feed " + quoteIfUnsafe(entry.Reason)
	}
	if text != "" {
		text += "; "
	}

	text += fmt.Sprintf("since %s; %s dropped", formatTime(entry.Since), hint.Count(why.Drops, "packet", "packets"))
	isEvidenceElsewhere := why.Evidence == nil && why.Grounds != nil && why.Grounds.Sum != nil
	if entry.Automatic() && isEvidenceElsewhere {
		text += "; the log lines are on node " + quoteIfUnsafe(entry.Origin)
	}
	if entry.Cause == block.Trap {
		text += "; do not reveal the spamtrap to the sender"
	}
	return text
}

// printWhyLong prints everything that the agent knows about an address, for `why --long`.
func printWhyLong(to *terminal, why *control.Why) {
	to.println(why.Words)
	p := to.newFieldPrinter("  ", 10)
	printDecidingEntry(why, p)
	printOtherEntries(why, p)
	if why.Owner != nil {
		p("network", "%s", why.Owner.Words())
	}

	printWhyEvidence(why, p)
	p.ifSet("DNS", why.Lists) // DNSBL listings and the PTR record

	if why.Waits != "" {
		p("flood", "this client %s", why.Waits)
	}
	p.ifSet("flood", why.NoWait)
	p.ifSet("pre-accept", why.Before)
	p.ifSet("duration", why.Shortened)
	p.ifSet("probation", why.Parole)

	label := "history"
	for _, h := range why.History {
		action := displayName(auditActionNames, h.Action)
		if h.IsLift() {
			action = "lift"
		}
		p(label, "%s %s %s by %s%s", formatTime(h.Time), action, h.Prefix, h.By(), quoteInParentheses(h.Detail))
		label = ""
	}

	p.ifSet("unblock", why.Unblock)
	printSenderPage(why, p)
	printWhyWarnings(why, p)
}

// printWhyEvidence prints what the client had done when it was blocked, and what is known about it now.
func printWhyEvidence(why *control.Why, p fieldPrinter) {
	// The evidence of a lifted block lacks the mail or login that ended it.
	isLifted := why.Decision.Clear != nil && why.Decision.Clear.IsDelisting()
	printed := map[string]bool{}
	if !isLifted {
		printEvidence("evidence", why.Evidence, printed, p)
	}
	printEvidence("now", why.Known, printed, p)
	if why.Activity != nil {
		p("activity", "%s", formatActivity(why.Activity))
	}
	if why.Grounds == nil {
		return
	}

	// If only another node has the full evidence for the block, print the summary that it replicated.
	if why.Evidence == nil && !isLifted {
		p("evidence", "%s", why.Grounds.Words)
	}
	for _, listing := range why.Grounds.Lists {
		text := listing.Words()
		if listing.Page != "" {
			text += "; delisting: " + listing.Page
		}
		p("listed on", "%s", text)
	}
}

// printDecidingEntry prints the block table entry that determines whether an address is blocked.
func printDecidingEntry(why *control.Why, p fieldPrinter) {
	e := why.Decision.By
	if e == nil {
		return
	}

	switch {
	// The first line of the output has already described the block, so add only the entry and its drop count.
	case why.Decision.Drop:
		p("entry", "%s", formatEntry(e))
		p("drops", "%s", hint.Count(why.Drops, "packet", "packets"))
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
func printEvidence(label string, e *control.Evidence, printed map[string]bool, p fieldPrinter) {
	if e == nil {
		return
	}

	p(label, "%s", e.Words)
	p("", "score %.0f (threshold %.0f) for %s", e.Score, e.Threshold, e.Prefix)
	for _, sum := range e.Sums {
		if web.HasPenalty(sum) {
			p("", "%s", sum.Words)
		}
	}

	times := map[string]int{}
	for _, sample := range e.Samples {
		times[stripSyslogPrefix(sample)]++
	}
	for _, sample := range e.Samples {
		line := stripSyslogPrefix(sample)
		if printed[line] {
			continue
		}
		printed[line] = true
		if n := times[line]; n > 1 {
			p("", "| %s (%d times)", sample, n)
		} else {
			p("", "| %s", sample)
		}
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
func printOtherEntries(why *control.Why, p fieldPrinter) {

	d := &why.Decision
	label := "also"
	shown := 0
	for _, e := range why.Entries {
		isDeciding := isSameEntry(d.By, &e) || isSameEntry(d.Clear, &e)
		if isDeciding || e.Kind == block.Disallow || isObsolete(why, &e) {
			continue
		}
		if shown >= maxOtherEntries-1 {
			p("", "for all entries, run: mxshieldctl -o json why %s", control.ShortPrefix(why.Prefix))
			return
		}

		text := formatEntry(&e)
		if d.Drop && e.Kind == block.Allow {
			text += "; overridden by the block"
		}
		p(label, "%s", text)
		label = ""
		shown++
	}
}

// isObsolete reports whether e no longer affects the address, because it has expired or is a block that predates an
// unblock.
func isObsolete(why *control.Why, e *block.Entry) bool {
	if !e.Until.IsZero() && !e.Until.After(why.Now) {
		return true
	}
	return e.Kind == block.Block && slices.ContainsFunc(why.Entries, func(c block.Entry) bool { return c.Cancels(e) })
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
		return fmt.Sprintf("unblock %s by node %s, since %s, grace period %s",
			e.Prefix, e.Origin, formatTime(e.Since), formatExpiry(e.Until))
	case block.Block:
		return fmt.Sprintf("block %s (%s, ports: %s) by node %s, since %s, %s",
			e.Prefix, control.DescribeCause(e.Cause), formatScope(e.Scope), e.Origin, formatTime(e.Since), expiry)
	}
	return fmt.Sprintf("%s %s by node %s, since %s, %s", e.Kind, e.Prefix, e.Origin, formatTime(e.Since), expiry)
}

// isSameEntry reports whether a, which may be nil, is the same entry of the block table as b.
func isSameEntry(a, b *block.Entry) bool {
	if a == nil {
		return false
	}
	sameKey := a.Origin == b.Origin && a.Prefix == b.Prefix && a.Kind == b.Kind && a.Automatic() == b.Automatic()
	return sameKey && a.Stamp == b.Stamp
}
