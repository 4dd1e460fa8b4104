package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file asks the agent about what is no address: names, mail addresses and pasted texts.

// isQuestion says whether something is to be asked as it stands. An address is explained, and nonsense is refused.
func isQuestion(s string) bool {
	if _, err := block.ParsePrefix(address(s)); err == nil {
		return false
	}
	return isName(s) || strings.ContainsAny(s, "@ \n") || strings.Contains(s, "://") || strings.ContainsFunc(s, func(r rune) bool { return r >= 0x80 }) && strings.Contains(s, ".")
}

// pasted reads a text from standard input. What is behind the first part does not matter.
func pasted(from *os.File, to *terminal) (string, error) {
	if term.IsTerminal(int(from.Fd())) {
		fmt.Fprintln(to.err, "Paste the bounce, the reply, the header or the log line. Ctrl-D ends it.")
	}
	b, err := io.ReadAll(io.LimitReader(from, control.MaxAsk))
	if err != nil {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	text := control.AskText(string(b))
	if strings.TrimSpace(text) == "" {
		return "", newUsageError("mxshieldctl why - < bounce.eml", "there is nothing on standard input")
	}
	return text, nil
}

// ask asks the agent; false: it is too old to answer.
func (c *ctl) ask(ctx context.Context, text string) (a control.Answer, ok bool, err error) {
	err = c.post(ctx, c.client, "/v1/ask", control.AskRequest{Text: text}, &a)
	var answer *control.Error
	if errors.As(err, &answer) && (answer.Status == http.StatusNotFound || answer.Status == http.StatusNotImplemented) {
		return a, false, nil
	}
	return a, err == nil, err
}

// printAnswer prints the sentence to read out, and below it what it is based on.
func printAnswer(to *terminal, a *control.Answer, long bool) {
	fmt.Fprintln(to.out, a.Words)
	p := to.lines("  ", 10)
	if r := a.Refusal; r != nil && r.Reply != "" {
		p("text", "%s said %s", orSomebody(r.By), quoted(r.Reply))
	}
	senderLines(a, long, p)
	logLines(a, long, p)
	name := "note"
	for _, n := range a.Notes {
		p(name, "%s", n)
		name = ""
	}
}

// logLines say what the logs have.
func logLines(a *control.Answer, long bool, p line) {
	findLines("accepted", a.Passed, long, p)
	findLines("refused", a.Refused, long, p)
	if a.Logs != nil && (long || a.Passed == nil && a.Refused == nil) {
		p("logs", "%s", searchedWords(a.Logs, a.PeersSearched))
	}
}

func orSomebody(host string) string {
	if host == "" {
		return "somebody"
	}
	return plain(host)
}

// maxShown is how many senders are listed that are not blocked.
const maxShown = 10

// senderLines names who is blocked, and with long also who else sends.
func senderLines(a *control.Answer, long bool, p line) {
	name, more := "senders", a.More
	for i, s := range a.Senders {
		if !s.Blocked && !long {
			break // the blocked ones come first, but for those that may be forgers
		}
		if !s.Blocked && i >= maxShown {
			more += len(a.Senders) - i
			break
		}
		says := "not blocked"
		if s.Blocked {
			says = "BLOCKED, more: mxshieldctl why " + control.ShortPrefix(s.Prefix)
			if a.Passes != "" {
				says = "would be " + says
			}
		}
		host := ""
		if s.Name != "" {
			host = " " + plain(s.Name)
		}
		p(name, "%s%s (%s): %s", control.ShortPrefix(s.Prefix), host, knownWords(s.Known), says)
		name = ""
	}
	if more > 0 && (long || name == "") {
		p(name, "and %d more", more)
	}
}

func knownWords(known []string) string {
	words := map[string]string{"address": "its own address", "spf": "in the SPF record", "mx": "takes its mail", "text": "named in the text", "mail_from": "used the name here"}
	var list []string
	for _, k := range known {
		if w := words[k]; w != "" {
			k = w
		}
		list = append(list, k)
	}
	return strings.Join(list, ", ")
}

func findLines(name string, f *control.LogFind, long bool, p line) {
	if f == nil {
		return
	}
	words := ": " + f.Words
	if f.Words == name {
		words = ""
	}
	if f.Node != "" {
		words = " on " + plain(f.Node) + words
	}
	p(name, "%s from %s%s", when(f.Time), f.Source, words)
	if long && f.Line != "" {
		p("", "| %s", f.Line)
	}
}

func searchedWords(l *control.LogsLookedAt, peers []string) string {
	since := "searched"
	if len(peers) > 0 {
		since += " here and on " + control.Few(peers)
	}
	if !l.Since.IsZero() {
		since += " back to " + when(l.Since)
	}
	if l.Whole {
		return since + ", where they begin"
	}
	return since + "; there are older lines, which would take too long"
}
