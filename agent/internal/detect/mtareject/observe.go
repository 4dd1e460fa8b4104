package mtareject

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Observe records a log event. A DNSBL rejection may lead to a block. The end of a session separates one rejection from
// the next, and accepted mail or a login shows that the MTA does not reject everything from the client.
func (t *Tracker) Observe(e *maillog.Event, now time.Time) {
	if t == nil || !concernsPort25(e) {
		return
	}

	at := e.Time
	if at.IsZero() || at.After(now) {
		at = now
	}
	if e.Kind == maillog.DNSBLReject || e.DNSBLFailed {
		logsSessionEnd := e.MTA == maillog.Postfix || e.MTA == maillog.OpenSMTPD
		t.recordRejection(e.Source, classify(e), logsSessionEnd, at, now)
		return
	}

	switch e.Kind {
	case maillog.Disconnect, maillog.LostConnection:
		t.RecordSessionEnd(e.Source)
	case maillog.Delivered, maillog.AuthSuccess:
		if !e.RevokesDelivery {
			t.RecordAccepted(e.Source, e.Kind == maillog.AuthSuccess, at)
		}
	}
}

// concernsPort25 reports whether an event can be about the mail server on port 25.
func concernsPort25(e *maillog.Event) bool {
	if e.MTA == maillog.Dovecot {
		return false
	}
	if e.MTA == maillog.Courier || e.Submission {
		return e.Kind == maillog.DNSBLReject
	}
	return true
}

// A loggedRejection is what a log line tells about a DNSBL rejection.
type loggedRejection struct {
	kind rejectionKind
	name string // name of the list in the log; may be empty, a zone with or without its key, or any word
}

type rejectionKind uint8

const (
	noRejection rejectionKind = iota

	// These rejections can lead to a block.
	byPostscreen
	bySMTPD // by Postfix's smtpd
	byOtherMTA

	listError         // the MTA took a list's error code for a listing
	deferral          // the MTA replied with 4xx
	postscreenIgnored // postscreen found the client listed, but its action is "ignore"
	noEvidence        // the rejection does not show that the MTA rejects all of the client's mail on port 25
)

// classify determines the kind of a DNSBL rejection or a DNSBL error in the log.
func classify(e *maillog.Event) loggedRejection {
	r := loggedRejection{name: string(e.DNSBLZone)}
	switch {
	case e.DNSBLFailed:
		r.kind = listError
	case e.Temporary:
		r.kind = deferral
	case e.Submission, e.AutomatedSender: // the MTA may check only bounces, against a backscatter list
		r.kind = noEvidence
	case e.FromPostscreen:
		r.kind = byPostscreen
	case e.DNSBLZone == nil && !e.DNSBLUnnamed: // the cause may also be a local blocklist
		r.kind = noEvidence
	case e.MTA == maillog.Postfix:
		r.kind = bySMTPD
	default:
		r.kind = byOtherMTA
	}
	return r
}
