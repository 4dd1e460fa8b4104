package score

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// This file detects two mistakes of the local mail server that make legitimate senders look like offenders, and warns
// the operator about them. Recipients, domains and senders are hashes, and times are Unix seconds.

// validRecipientMonitor detects that the MTA is rejecting many recipients that recently received mail. That happens
// when its user database is unavailable, for example.
type validRecipientMonitor struct {
	windowIndex      uint32          // number of the current ten-minute window, counted from the Unix epoch
	recipients       sketch.Hashes64 // recipients rejected in this window although they recently received mail
	validRejectCount int             // rejections in this window of recipients that recently received mail
	rejectCount      int             // number of all rejections in this window
	lastDetected     uint32          // when the misconfiguration was last detected
}

const (
	rejectWindowSeconds        = 600 // length of the counting window, in seconds
	minRejectedValidRecipients = 16  // distinct valid recipients that must be rejected to warn the operator
	// maxRejectsPerValidRecipient is the highest ratio of all rejections to rejections of recently valid recipients at
	// which the operator is warned about a misconfiguration.
	maxRejectsPerValidRecipient = 5
	// lostRecipientsNoticeTTL is how long the warning is shown after the last detection, in seconds.
	lostRecipientsNoticeTTL = secondsPerHour
)

// countRejectedRecipient records a rejected recipient and whether it recently received mail. It queues a notice when
// the rejections start to look like a misconfiguration.
func (t *noticeTracker) countRejectedRecipient(recipient uint64, gotMail bool, at uint32) {
	m := &t.validRecipients
	if window := at / rejectWindowSeconds; window != m.windowIndex {
		*m = validRecipientMonitor{windowIndex: window, lastDetected: m.lastDetected}
	}

	m.rejectCount++
	if !gotMail {
		return
	}

	m.validRejectCount++
	m.recipients.Add(recipient)
	isLargeShare := m.validRejectCount*maxRejectsPerValidRecipient >= m.rejectCount
	if m.recipients.Len() < minRejectedValidRecipients || !isLargeShare {
		return
	}

	clockWasAhead := m.lastDetected > at+maxClockSkew
	isNewProblem := m.lastDetected+lostRecipientsNoticeTTL < at || clockWasAhead
	m.lastDetected = at
	if isNewProblem {
		t.enqueue(m.buildNotice())
	}
}

func (m *validRecipientMonitor) buildNotice() Notice {
	return Notice{
		Key:   "lost recipients",
		Since: timeFromUnix(m.lastDetected),
		Text: "recipients that received mail in recent weeks are now rejected or listed as spamtraps; " +
			"check the user database, the list of domains and the spamtraps (their senders are not penalized)",
	}
}

// strayDomainMonitor detects that several known senders are trying to deliver mail for a domain that this host does not
// accept, for example because of an outdated MX record. Only known senders count, so that an unknown client cannot
// trigger the warning.
type strayDomainMonitor struct {
	domainHash  uint32 // hash of the domain name
	firstReject uint32
	lastReject  uint32
	senders     sketch.Hashes64 // the senders that were denied
}

const (
	// minStraySenders is the number of known senders that must be denied relaying to one domain before the operator is
	// warned.
	minStraySenders = 3
	// strayNoticeTTL is how long the warning that known senders are denied relaying to a domain is shown after the last
	// rejection, in seconds.
	strayNoticeTTL = secondsPerDay
)

// countStrayDomain records that a trusted sender was denied relaying to domain. It queues a notice when that makes
// minStraySenders of them.
func (t *noticeTracker) countStrayDomain(domain uint32, sender uint64, at uint32) {
	d := &t.strayDomain
	if d.domainHash != domain {
		isRecent := isCurrent(d.lastReject, strayNoticeTTL, at)
		mayCauseNotice := d.hasEnoughSenders() || d.lastReject+queueRetrySeconds > at
		if isRecent && mayCauseNotice {
			return // only one domain is tracked at a time, and the current one is still active
		}
		*d = strayDomainMonitor{domainHash: domain, firstReject: at}
	}

	hadEnough := d.hasEnoughSenders()
	d.lastReject = at
	d.senders.Add(sender)
	if d.hasEnoughSenders() && !hadEnough {
		t.enqueue(d.buildNotice())
	}
}

func (d *strayDomainMonitor) hasEnoughSenders() bool { return d.senders.Len() >= minStraySenders }

func (d *strayDomainMonitor) buildNotice() Notice {
	since := timeFromUnix(d.firstReject)
	return Notice{
		Key:   fmt.Sprintf("stray %08x", d.domainHash),
		Since: since,
		Text: "the mail server has been denying clients with mail credit relay access to one domain " +
			"since " + since.Format("2006-01-02 15:04 MST") + ` (search its log for "relay"); ` +
			"accept mail for that domain, or point its MX record elsewhere (the senders are not penalized)",
	}
}
