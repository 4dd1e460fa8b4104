package commands

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/mxshield/mxshield/agent/control"
)

// This file implements the why command for input that is not an IP address: names, email addresses and pasted text.

// needsDiagnosis reports whether s, which is not an IP address, is a name, an email address, a URL or free text.
func needsDiagnosis(s string) bool {
	isNonASCII := func(r rune) bool { return r > unicode.MaxASCII }
	isInternationalName := strings.ContainsFunc(s, isNonASCII) && strings.Contains(s, ".")
	isText := strings.ContainsAny(s, "@ \n") || strings.Contains(s, "://")
	return isDomainName(s) || isInternationalName || isText
}

// readPastedText reads pasted text from standard input. It ignores everything after the first control.MaxAsk bytes.
func readPastedText(from *os.File, to *terminal) (string, error) {
	if isTerminal(from) {
		fmt.Fprintln(to.err, "Paste the bounce, SMTP reply, message headers or log line, then press Ctrl-D.")
	}

	b, err := io.ReadAll(io.LimitReader(from, control.MaxAsk))
	if err != nil {
		return "", fmt.Errorf("cannot read standard input: %w", err)
	}

	text := control.AskText(string(b))
	if strings.TrimSpace(text) == "" {
		return "", newUsageError("pass the text on standard input, for example: mxshieldctl why - < bounce.eml",
			"standard input is empty")
	}
	return text, nil
}

// diagnose sends text to the agent for diagnosis. The answer is nil if the agent is too old to support the request.
func (c *ctl) diagnose(ctx context.Context, text string) (*control.Answer, error) {
	var answer control.Answer
	err := c.post(ctx, "/v1/ask", control.AskRequest{Text: text}, &answer)
	if status := statusOf(err); status == http.StatusNotFound || status == http.StatusNotImplemented {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &answer, nil
}

// printDiagnosis prints a summary sentence that can be read out to a caller, followed by the supporting details.
func printDiagnosis(to *terminal, a *control.Answer, long bool) {
	to.println(a.Words)
	p := to.newFieldPrinter("  ", 10)
	if r := a.Refusal; r != nil && r.Reply != "" {
		server := cmp.Or(quoteIfUnsafe(r.By), "an unnamed server")
		p("reply", "%s replied %s", server, quoteText(r.Reply))
	}

	printSenders(a, long, p)
	for _, s := range a.Senders {
		if s.Why != nil && s.Why.Parole != "" {
			p("probation", "%s: %s", control.ShortPrefix(s.Prefix), s.Why.Parole)
		}
	}
	printLogMatches(a, long, p)

	label := "note"
	for _, note := range a.Notes {
		p(label, "%s", note)
		label = ""
	}
}

// printLogMatches prints the accepted and rejected mail that was found in the logs.
func printLogMatches(a *control.Answer, long bool, p fieldPrinter) {
	const withReason = true
	printLogMatch("accepted", a.Passed, !withReason, long, p)
	printLogMatch("rejected", a.Refused, withReason, long, p)

	foundNothing := a.Passed == nil && a.Refused == nil
	if a.Logs != nil && (long || foundNothing) {
		p("logs", "%s", formatLogSearchRange(a.Logs, a.PeersSearched))
	}
}

// maxUnblockedSenders limits the sender list of the why command: after this many rows, senders that are not blocked are
// only counted.
const maxUnblockedSenders = 10

// printSenders prints the blocked senders of a diagnosis. If long is set, it also prints the senders that are not
// blocked.
func printSenders(a *control.Answer, long bool, p fieldPrinter) {
	label := "servers"
	if len(a.Senders) > 0 && slices.Contains(a.Senders[0].Known, "login") {
		label = "clients"
	}

	more := a.More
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
		p(label, "%s%s (%s): %s", control.ShortPrefix(s.Prefix), host, formatSenderRelations(s.Known), result)
		label = ""
	}

	hasPrinted := label == ""
	if more > 0 && (long || hasPrinted) {
		p(label, "and %d more", more)
	}
}

func formatSenderRelations(known []string) string {
	var list []string
	for _, k := range known {
		list = append(list, displayName(senderRelationNames, k))
	}
	return strings.Join(list, ", ")
}

func printLogMatch(label string, match *control.LogMatch, withReason, long bool, p fieldPrinter) {
	if match == nil {
		return
	}

	text := fmt.Sprintf("%s from %s", formatTime(match.Time), match.Source)
	if match.Node != "" {
		text += " on " + quoteIfUnsafe(match.Node)
	}
	if withReason {
		text += ": " + match.Words
	}
	p(label, "%s", text)
	if long && match.Line != "" {
		p("", "| %s", match.Line)
	}
}

func formatLogSearchRange(extent *control.LogSearchExtent, peers []string) string {
	text := "searched"
	if len(peers) > 0 {
		text += " on this node and on " + control.SummarizeNames(peers)
	}
	if !extent.Since.IsZero() {
		text += " back to " + formatTime(extent.Since)
	}
	if extent.Whole {
		return text + " (all available logs)"
	}
	return text + " (older lines not searched, which would take too long)"
}
