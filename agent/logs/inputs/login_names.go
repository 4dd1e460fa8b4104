package inputs

import (
	"context"
	"maps"
	"time"

	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// LoginNameStats detects mail servers that do not log user names. Without the names of failed logins, a brute-force
// attack cannot be distinguished from a phone with an outdated password, so each such failure adds only a small
// penalty. Without those of successful logins, no account is tracked.
//
// A client that hangs up at the prompt has sent no name, so any server logs failures without one. A single login with a
// name therefore proves that its authenticator logs names. The zero value is ready to use.
type LoginNameStats struct {
	Named NamedLogins // worth keeping across restarts

	counts       map[authenticatorID]*loginCounts
	lastNameless *loginCounts // of the authenticator with the last failure without a name
	lastCleanup  time.Time
}

// NamedLogins holds the last day on which each authenticator has logged a name, in days since 1970.
type NamedLogins map[authenticatorID]int64

// An authenticatorID identifies an authenticator of Exim, or another MTA as a whole. It has the MTA in its upper half
// and maillog.Event.Authenticator in the lower one.
type authenticatorID uint64

func authenticatorOf(e *maillog.Event) authenticatorID {
	return authenticatorID(e.MTA)<<32 | authenticatorID(e.Authenticator)
}

func (id authenticatorID) mta() maillog.MTA { return maillog.MTA(id >> 32) }

// loginCounts describes the logins of one authenticator.
type loginCounts struct {
	id               authenticatorID
	namelessFailures int             // since its last name, if that is older than nameProofDays
	succeeded        recent.Outcomes // a failure is a successful login without a name
	lastLogin        time.Time
}

// nameProofDays is how long a login with a name proves the setting, which the operator may have removed since.
const nameProofDays = 30

// maxAuthenticators is far more than a host has. It limits the effect of forged lines.
const maxAuthenticators = 64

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
	if e.Kind == maillog.Other && e.Login != nil && s.lastNameless != nil {
		s.recordName(s.lastNameless, e.Time) // another program logged the user name that the MTA omitted
		return
	}

	isFailure := e.Kind == maillog.AuthFailure && !e.PasswordUnchecked
	isSuccess := e.Kind == maillog.AuthSuccess && e.WithMessage // Postfix cannot log the name without a message
	if !isFailure && !isSuccess || loginNameHints[e.MTA] == "" {
		return
	}
	counts := s.countsOf(authenticatorOf(e))
	if counts == nil {
		return
	}

	hasName := e.User != 0
	counts.lastLogin = e.Time
	switch {
	case hasName:
		s.recordName(counts, e.Time)
	case isFailure:
		s.lastNameless = counts
		if dayOf(e.Time)-s.Named[counts.id] > nameProofDays {
			counts.namelessFailures += e.Count
		}
	}
	if isSuccess {
		counts.succeeded.Add(hasName, e.Count, e.Time)
	}
}

// countsOf returns the counts of an authenticator, or nil if there are too many authenticators.
func (s *LoginNameStats) countsOf(id authenticatorID) *loginCounts {
	if s.counts == nil {
		s.counts = map[authenticatorID]*loginCounts{}
	}
	if s.counts[id] == nil && len(s.counts) < maxAuthenticators {
		s.counts[id] = &loginCounts{id: id}
	}
	return s.counts[id]
}

// recordName records that an authenticator logs names.
func (s *LoginNameStats) recordName(counts *loginCounts, now time.Time) {
	if s.Named == nil {
		s.Named = NamedLogins{}
	}
	s.Named[counts.id] = dayOf(now)
	counts.namelessFailures = 0

	if now.Sub(s.lastCleanup).Abs() >= time.Minute {
		s.lastCleanup = now
		s.forgetUnused(now)
	}
}

// forgetUnused deletes the expired proofs, and the counts of the authenticators that have had no login for a day. The
// operator may have removed those.
func (s *LoginNameStats) forgetUnused(now time.Time) {
	maps.DeleteFunc(s.Named, func(_ authenticatorID, day int64) bool { return dayOf(now)-day > nameProofDays })
	maps.DeleteFunc(s.counts, func(_ authenticatorID, c *loginCounts) bool {
		return now.Sub(c.lastLogin) >= 24*time.Hour
	})
}

func dayOf(t time.Time) int64 { return t.Unix() / (24 * 60 * 60) }

// Warnings returns a warning for each MTA that omits user names and can be configured to log them.
func (s *LoginNameStats) Warnings() (texts []string) {
	var nameless [maillog.NumMTAs]struct{ failed, succeeded int }
	for id, counts := range s.counts {
		nameless[id.mta()].failed += counts.namelessFailures
		if counts.succeeded.MostlyFails(1) {
			nameless[id.mta()].succeeded += counts.succeeded.Failures
		}
	}

	for mta, counts := range nameless {
		advice := loginNameHints[mta] + " (see `mxshieldctl manual platforms`)"
		switch {
		case counts.succeeded >= minNamelessLogins:
			texts = append(texts, "successful logins are logged without a user name, "+
				"so compromised accounts are not detected; "+advice)
		case counts.failed >= minNamelessLogins:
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
