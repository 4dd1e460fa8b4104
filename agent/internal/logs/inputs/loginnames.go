package inputs

import (
	"bytes"
	"context"
	"iter"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// LoginNames counts how many of the last failed logins the log names. Without names nobody can tell a guesser from a phone with an
// old password, so a failure counts little.
type LoginNames [maillog.NumMTAs]struct{ failed, nameless int }

const (
	namelessLeast = 10  // so many failures without a name are worth a word
	namesWindow   = 200 // about so many failures are remembered
)

// namelessCure says what makes a mail server name them. The manual says more, in logs.md.
var namelessCure = [maillog.NumMTAs]string{
	maillog.Postfix: "Postfix names them from version 3.5.22, 3.6.12, 3.7.8 and 3.8.3 on; before, write `auth_verbose = yes` into Dovecot's config",
	maillog.Exim:    "write `server_set_id = $auth1` into Exim's authenticators, and `$auth2` where public_name is PLAIN and driver is plaintext",
}

func (l *LoginNames) Note(e *maillog.Event) {
	switch {
	case e.Kind == maillog.AuthFailure && !e.Untried:
		n := &l[e.MTA]
		if n.failed += e.Count; e.User == 0 {
			n.nameless += e.Count
		}
		for n.failed > namesWindow {
			n.failed, n.nameless = n.failed/2, n.nameless/2
		}
	case e.Kind == maillog.Other && e.Login != nil: // another program names what counted without a name
		for i := range l {
			l[i].nameless = max(0, l[i].nameless-e.Count)
		}
	}
}

// Warnings returns a text for each mail server that leaves out most names and can be told to write them.
func (l *LoginNames) Warnings() (texts []string) {
	for m, n := range l {
		if n.nameless >= namelessLeast && 2*n.nameless > n.failed && namelessCure[m] != "" {
			texts = append(texts, "the log does not say whose login failed, so those who guess passwords are blocked late: "+namelessCure[m]+" (`mxshieldctl manual logs`)")
		}
	}
	return texts
}

// CheckNames looks for failed logins without a name at the end of the log. With several logs the names may be in another one; then only
// the running agent can tell.
func CheckNames(ctx context.Context, inputs []tail.Input, p func(name, format string, a ...any)) {
	if len(inputs) != 1 {
		return
	}
	var names LoginNames
	var e maillog.Event
	parser := maillog.New(maillog.Options{})
	ctx, stop := context.WithTimeout(ctx, 5*time.Second) // journalctl may look for long
	defer stop()
	blocks, _ := tail.Back(ctx, inputs, func([]byte) bool { return true })
	next, end := iter.Pull(blocks)
	defer end()
	newest, _ := next() // empty if there is none
	for line := range bytes.Lines(newest.Text) {
		if parser.Parse(line, newest.Ref, &e) {
			names.Note(&e)
		}
	}
	for _, text := range names.Warnings() {
		p("", "note: %s", text)
	}
}
