package mtareject

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Note takes in an event of the log. ends says that events tell when a session ends.
func (b *Tracker) Note(e *maillog.Event, ends bool, at, now time.Time) {
	if b == nil || e.Submission || e.MTA == maillog.Dovecot || e.MTA == maillog.Courier {
		return // whoever reads his mail does not log in at port 25; and neither names a list
	}
	if at.IsZero() || at.After(now) {
		at = now
	}
	switch e.Kind {
	case maillog.DNSBLReject:
		// Lists of backscatter sources are queried for bounces only, and the client's other mail is accepted.
		if (e.List != nil || e.Rank) && !e.Automatic {
			b.Refused(e.Source, string(e.List), ends, at, now)
		}
	case maillog.Other:
		if e.Failed {
			b.Failed(string(e.List), at)
		}
	case maillog.Disconnect, maillog.LostConnection:
		b.Ended(e.Source)
	case maillog.Delivered, maillog.AuthSuccess:
		if !e.Undone {
			b.Passed(e.Source, e.Kind == maillog.AuthSuccess, at)
		}
	}
}
