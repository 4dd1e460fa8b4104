package commands

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/control"
)

// This file implements the why command for input that is not an IP address: names, email addresses and pasted text.

// needsDiagnosis reports whether s is a name, email address, URL or free text that the agent must diagnose. It returns
// false for IP addresses, which are explained directly, and for other input, which is rejected.
func needsDiagnosis(s string) bool {
	if isAddress(s) {
		return false
	}
	return isDomainName(s) || strings.ContainsAny(s, "@ \n") || strings.Contains(s, "://") || strings.ContainsFunc(s, func(r rune) bool { return r >= 0x80 }) && strings.Contains(s, ".")
}

// readPastedText reads pasted text from standard input. It ignores everything after the first control.MaxAsk bytes.
func readPastedText(from *os.File, to *terminal) (string, error) {
	if term.IsTerminal(int(from.Fd())) {
		fmt.Fprintln(to.err, "Paste the bounce, SMTP reply, message headers or log line, then press Ctrl-D.")
	}
	b, err := io.ReadAll(io.LimitReader(from, control.MaxAsk))
	if err != nil {
		return "", fmt.Errorf("cannot read standard input: %w", err)
	}
	text := control.AskText(string(b))
	if strings.TrimSpace(text) == "" {
		return "", newUsageError("pass the text on standard input, for example: mxshieldctl why - < bounce.eml", "standard input is empty")
	}
	return text, nil
}

// diagnose sends text to the agent for diagnosis. ok is false if the agent is too old to support the request.
func (c *ctl) diagnose(ctx context.Context, text string) (a control.Answer, ok bool, err error) {
	err = c.post(ctx, c.client, "/v1/ask", control.AskRequest{Text: text}, &a)
	if status := statusOf(err); status == http.StatusNotFound || status == http.StatusNotImplemented {
		return a, false, nil
	}
	return a, err == nil, err
}

// printDiagnosis prints a summary sentence that can be read out to a caller, followed by the supporting details.
func printDiagnosis(to *terminal, a *control.Answer, long bool) {
	fmt.Fprintln(to.out, a.Words)
	p := to.newFieldPrinter("  ", 10)
	if r := a.Refusal; r != nil && r.Reply != "" {
		p("reply", "%s replied %s", hostOrPlaceholder(r.By), quoteText(r.Reply))
	}
	printSenders(a, long, p)
	for _, s := range a.Senders {
		if s.Why != nil && s.Why.Parole != "" {
			p("probation", "%s: %s", control.ShortPrefix(s.Prefix), s.Why.Parole)
		}
	}
	printLogMatches(a, long, p)
	name := "note"
	for _, n := range a.Notes {
		p(name, "%s", n)
		name = ""
	}
}

// printLogMatches prints the accepted and rejected mail that was found in the logs.
func printLogMatches(a *control.Answer, long bool, p fieldPrinter) {
	printLogMatch("accepted", a.Passed, false, long, p)
	printLogMatch("rejected", a.Refused, true, long, p)
	if a.Logs != nil && (long || a.Passed == nil && a.Refused == nil) {
		p("logs", "%s", formatLogSearchRange(a.Logs, a.PeersSearched))
	}
}

func hostOrPlaceholder(host string) string {
	if host == "" {
		return "an unnamed server"
	}
	return quoteIfUnsafe(host)
}

// maxUnblockedSenders limits the sender list of the why command: after this many rows, senders that are not blocked are
// only counted.
const maxUnblockedSenders = 10

// printSenders prints the blocked senders of a diagnosis. If long is set, it also prints the senders that are not
// blocked.
func printSenders(a *control.Answer, long bool, p fieldPrinter) {
	name := "servers"
	more := a.More
	if len(a.Senders) > 0 && slices.Contains(a.Senders[0].Known, "login") {
		name = "clients"
	}
	for i, s := range a.Senders {
		if !s.Blocked && !long {
			// Stop at the first sender that is not blocked. Blocked senders sort first, except for those that may have
			// forged the queried name.
			break
		}
		if !s.Blocked && i >= maxUnblockedSenders {
			more += len(a.Senders) - i
			break
		}
		result := "not blocked"
		if s.Blocked {
			result = "BLOCKED; see mxshieldctl why " + control.ShortPrefix(s.Prefix)
			if a.Passes != "" {
				result = "would be " + result
			}
		}
		host := ""
		if s.Name != "" {
			host = " " + quoteIfUnsafe(s.Name)
		}
		p(name, "%s%s (%s): %s", control.ShortPrefix(s.Prefix), host, formatSenderRelations(s.Known), result)
		name = ""
	}
	if more > 0 && (long || name == "") {
		p(name, "and %d more", more)
	}
}

func formatSenderRelations(known []string) string {
	words := map[string]string{"address": "A/AAAA record", "spf": "SPF record", "mx": "MX record", "text": "found in the text", "mail_from": "seen in MAIL FROM", "login": "logins of the account"}
	var list []string
	for _, k := range known {
		list = append(list, displayName(words, k))
	}
	return strings.Join(list, ", ")
}

func printLogMatch(name string, f *control.LogMatch, withReason, long bool, p fieldPrinter) {
	if f == nil {
		return
	}

	text := fmt.Sprintf("%s from %s", formatTime(f.Time), f.Source)
	if f.Node != "" {
		text += " on " + quoteIfUnsafe(f.Node)
	}
	if withReason {
		text += ": " + f.Words
	}
	p(name, "%s", text)
	if long && f.Line != "" {
		p("", "| %s", f.Line)
	}
}

func formatLogSearchRange(l *control.LogSearchExtent, peers []string) string {
	since := "searched"
	if len(peers) > 0 {
		since += " on this node and on " + control.SummarizeNames(peers)
	}
	if !l.Since.IsZero() {
		since += " back to " + formatTime(l.Since)
	}
	if l.Whole {
		return since + " (all available logs)"
	}
	return since + " (older lines not searched, which would take too long)"
}
