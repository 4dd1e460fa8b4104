package inputs

import (
	"context"

	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// LoginNameStats counts, per MTA, how many recent logins were logged without a user name. Without the names of failed
// logins, a brute-force attack cannot be distinguished from a phone with an outdated password, so each such failure
// adds only a small penalty. Without those of successful logins, no account is tracked.
type LoginNameStats [maillog.NumMTAs]struct{ failed, succeeded recent.Outcomes }

// minNamelessLogins is the number of logins without a user name that triggers a warning.
const minNamelessLogins = 10

// loginNameHints explains, per MTA, how to enable the logging of user names. The manual has details in postfix.md and
// platforms.md.
var loginNameHints = [maillog.NumMTAs]string{
	maillog.Postfix: "upgrade Postfix to 3.5.22, 3.6.12, 3.7.8, 3.8.3 or later, " +
		"or set `auth_verbose = yes` in the Dovecot config",
	maillog.Exim: "set `server_set_id = $auth1` in the Exim authenticators, " +
		"or `$auth2` in those with public_name PLAIN and driver plaintext",
}

// Observe counts an event if it is about a login.
func (s *LoginNameStats) Observe(e *maillog.Event) {
	hasName := e.User != 0
	switch {
	case e.Kind == maillog.AuthFailure && !e.PasswordUnchecked:
		s[e.MTA].failed.Add(hasName, e.Count, e.Time)
	case e.Kind == maillog.AuthSuccess && e.WithMessage: // Postfix cannot log the name of a login without a message
		s[e.MTA].succeeded.Add(hasName, e.Count, e.Time)
	case e.Kind == maillog.Other && e.Login != nil: // another program logged the user name that the MTA omitted
		for i := range s {
			named := min(e.Count, s[i].failed.Failures)
			s[i].failed.Failures -= named
			s[i].failed.Successes += named
		}
	}
}

// Warnings returns a warning for each MTA that omits most user names and can be configured to log them.
func (s *LoginNameStats) Warnings() (texts []string) {
	for mta, counts := range s {
		if loginNameHints[mta] == "" {
			continue
		}

		advice := loginNameHints[mta] + " (see `mxshieldctl manual platforms`)"
		switch {
		case counts.succeeded.MostlyFails(minNamelessLogins):
			texts = append(texts, "successful logins are logged without a user name, "+
				"so compromised accounts are not detected; "+advice)
		case counts.failed.MostlyFails(minNamelessLogins):
			texts = append(texts, "failed logins are logged without a user name, "+
				"so brute-force attacks are blocked late; "+advice)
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
