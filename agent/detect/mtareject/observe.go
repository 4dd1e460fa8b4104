package mtareject

import (
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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

	rejection := t.classify(e)
	isSessionEnd := e.Kind == maillog.Disconnect || e.Kind == maillog.LostConnection
	if e.MTA == maillog.Postfix {
		rejection = t.settleRank(e, rejection, isSessionEnd, at)
	}
	if rejection.kind != noRejection {
		if rejection.isEvidence() {
			t.recordRejectedDomain(uint32(e.OrigRecipient))
		}
		t.recordRejection(e, rejection, at, now)
	}
	if e.DNSBLGuessed {
		t.recordGuess(rejection.name)
	}
	if isSessionEnd {
		t.RecordSessionEnd(e.Source)
	}

	switch e.Kind {
	case maillog.Recipient:
		t.recordServedDomain(e.Source, uint32(e.OrigRecipient))
	case maillog.Delivered, maillog.AuthSuccess:
		if !e.RevokesDelivery {
			t.RecordAccepted(e.Source, e.Kind == maillog.AuthSuccess, at)
		}
	}
}

// settleRank returns the rejection that an event of Postfix stands for. postscreen logs the same rank line whether it
// rejects, defers or passes a client. The line also precedes the reply, which a block would cut off. It therefore
// counts only once the session ends without a reply in the log and, unless the settings show that postscreen rejects,
// without reaching smtpd.
func (t *Tracker) settleRank(e *maillog.Event, r loggedRejection, isSessionEnd bool, at time.Time) loggedRejection {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.settings.interpret(r) == rankLine {
		t.sources.getOrCreate(e.Source, at.Unix()).hasOpenRank = true
		return loggedRejection{}
	}

	source := t.sources.get(e.Source)
	if source == nil || !source.hasOpenRank {
		return r
	}
	if isSessionEnd {
		source.hasOpenRank = false
		return rankLine
	}

	hasDeferred := at.Sub(time.Unix(t.lastDeferral, 0)) < day // the settings may have changed
	isKnownToReject := len(t.settings.postscreen.sites) > 0 && !hasDeferred
	source.hasOpenRank = isKnownToReject && r.kind == noRejection
	return r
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

	// These fields are set only if the text mentions no DNSBL.
	domain uint32 // hash of the recipient's domain, or 0
	isSpam bool   // a content filter has rejected the message as spam
}

// rankLine is postscreen's "DNSBL rank" line.
var rankLine = loggedRejection{kind: byPostscreen}

// isEvidence reports whether the rejection shows that the MTA rejects the client's mail because of a listing.
func (r loggedRejection) isEvidence() bool { return byPostscreen <= r.kind && r.kind <= unexplained }

func (r loggedRejection) mayCauseBlock() bool { return r.isEvidence() || r.kind == awaitsListings }

func (r loggedRejection) isUnexplained() bool {
	return r.kind == unexplained || r.kind == awaitsListings
}

type rejectionKind uint8

const (
	noRejection rejectionKind = iota

	// These rejections can lead to a block.
	byPostscreen
	bySMTPD // by Postfix's smtpd
	byOtherMTA
	byFilter       // by a policy server or milter whose text mentions a DNSBL
	unexplained    // the text mentions no DNSBL, but the client has strongListingPoints
	awaitsListings // the text mentions no DNSBL, and the client's listings are not known yet

	listError         // the MTA took a list's error code for a listing
	deferral          // the MTA replied with 4xx
	postscreenIgnored // postscreen found the client listed, but its action is "ignore"
	noEvidence        // the rejection does not show that the MTA rejects all of the client's mail on port 25
)

// classify determines the kind of a DNSBL rejection or a DNSBL error in the log. It is noRejection for other events.
//
// If a milter of Sendmail rejects a message as spam after DATA and mentions no DNSBL, the kind is always noRejection.
// The parser does not mark that event as Unexplained.
func (t *Tracker) classify(e *maillog.Event) loggedRejection {
	if e.MentionsDNSBL {
		return loggedRejection{kind: byFilter}
	}
	if e.Unexplained {
		isSpam := e.Kind == maillog.SpamReject
		if kind := t.classifyByListings(e.Source, isSpam); kind != noRejection {
			return loggedRejection{kind: kind, domain: uint32(e.OrigRecipient), isSpam: isSpam}
		}
	}

	r := loggedRejection{name: string(e.DNSBLZone)}
	switch {
	case e.DNSBLFailed:
		r.kind = listError
	case e.Kind != maillog.DNSBLReject:
		r.kind = noRejection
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
