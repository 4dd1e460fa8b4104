package mtareject

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Observe records a log event. logsSessionEnd is true if the log reports the end of each session.
func (t *Tracker) Note(e *maillog.Event, logsSessionEnd bool, at, now time.Time) {
	if t == nil || e.Submission || e.MTA == maillog.Dovecot || e.MTA == maillog.Courier {
		return // IMAP and POP3 logins do not use port 25, and none of these events names a DNSBL
	}
	if at.IsZero() || at.After(now) {
		at = now
	}
	switch e.Kind {
	case maillog.DNSBLReject:
		// Lists of backscatter sources are queried for bounces only, and the client's other mail is accepted.
		if (e.List != nil || e.Rank) && !e.Automatic {
			t.Refused(e.Source, string(e.List), logsSessionEnd, at, now)
		}
	case maillog.Other:
		if e.Failed {
			t.Failed(string(e.List), at)
		}
	case maillog.Disconnect, maillog.LostConnection:
		t.Ended(e.Source)
	case maillog.Delivered, maillog.AuthSuccess:
		if !e.Undone {
			t.Passed(e.Source, e.Kind == maillog.AuthSuccess, at)
		}
	}
}
