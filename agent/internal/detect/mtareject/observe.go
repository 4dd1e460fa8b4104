package mtareject

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Observe records a log event. logsSessionEnd is true if the log reports the end of each session.
func (t *Tracker) Observe(e *maillog.Event, logsSessionEnd bool, at, now time.Time) {
	if t == nil || e.Submission || e.MTA == maillog.Dovecot || e.MTA == maillog.Courier {
		return // these events are not about port 25, and none of them names a DNSBL
	}
	if at.IsZero() || at.After(now) {
		at = now
	}
	switch e.Kind {
	case maillog.DNSBLReject:
		// Ignore rejected bounces. The MTA may check only bounces against a backscatter list and accept the client's
		// other mail.
		if (e.DNSBLZone != nil || e.FromPostscreenRank) && !e.AutomatedSender {
			t.RecordRejection(e.Source, string(e.DNSBLZone), logsSessionEnd, at, now)
		}
	case maillog.Other:
		if e.DNSBLFailed {
			t.RecordListError(string(e.DNSBLZone), at)
		}
	case maillog.Disconnect, maillog.LostConnection:
		t.RecordSessionEnd(e.Source)
	case maillog.Delivered, maillog.AuthSuccess:
		if !e.RevokesDelivery {
			t.RecordAccepted(e.Source, e.Kind == maillog.AuthSuccess, at)
		}
	}
}
