package inputs

import (
	"context"

	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// LoginNameStats counts, per MTA, how many recent login failures were logged without a user name. Without user names, a
// brute-force attack cannot be distinguished from a phone with an outdated password, so each such failure adds only a
// small penalty.
type LoginNameStats [maillog.NumMTAs]struct{ failed, nameless int }

const (
	minNamelessFailures = 10  // number of login failures without a user name that triggers a warning
	loginFailureWindow  = 200 // approximate number of recent login failures that are counted
)

// loginNameHints explains, per MTA, how to enable the logging of user names. The manual has details in logs.md.
var loginNameHints = [maillog.NumMTAs]string{
	maillog.Postfix: "upgrade Postfix to 3.5.22, 3.6.12, 3.7.8, 3.8.3 or later, " +
		"or set `auth_verbose = yes` in the Dovecot config",
	maillog.Exim: "set `server_set_id = $auth1` in the Exim authenticators, " +
		"or `$auth2` in those with public_name PLAIN and driver plaintext",
}

// Observe counts an event if it is about a failed login.
func (s *LoginNameStats) Observe(e *maillog.Event) {
	switch {
	case e.Kind == maillog.AuthFailure && !e.PasswordUnchecked:
		counts := &s[e.MTA]
		counts.failed += e.Count
		if e.User == 0 { // the line has no user name
			counts.nameless += e.Count
		}

		// Halve both counts, so that old failures matter less and less.
		for counts.failed > loginFailureWindow {
			counts.failed /= 2
			counts.nameless /= 2
		}
	case e.Kind == maillog.Other && e.Login != nil: // another program logged the user name that the MTA omitted
		for i := range s {
			s[i].nameless = max(0, s[i].nameless-e.Count)
		}
	}
}

// Warnings returns a warning for each MTA that omits most user names and can be configured to log them.
func (s *LoginNameStats) Warnings() (texts []string) {
	for mta, counts := range s {
		mostlyNameless := counts.nameless >= minNamelessFailures && 2*counts.nameless > counts.failed
		if mostlyNameless && loginNameHints[mta] != "" {
			texts = append(texts, "failed logins are logged without a user name, so brute-force attacks are "+
				"blocked late; "+loginNameHints[mta]+" (see `mxshieldctl manual logs`)")
		}
	}
	return texts
}

// CheckLoginNames samples the end of the log and prints a warning if login failures lack a user name. It does nothing
// if there are several logs, because the names may be in another log, which only the running agent can detect.
func CheckLoginNames(ctx context.Context, inputs []stream.Input, printf printFunc) {
	if len(inputs) != 1 {
		return
	}

	var names LoginNameStats
	parseLastBlock(ctx, inputs[0], maillog.New(maillog.Options{}), names.Observe)
	for _, text := range names.Warnings() {
		printf("", "note: %s", text)
	}
}
