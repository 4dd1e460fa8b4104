package score

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file detects two mistakes of the local mail server that make legitimate senders look like offenders, and queues
// a notice for the operator about each:
//
//   - A lost recipient has received mail in recent weeks, but is now rejected. Many of them suggest that the user
//     database is unavailable. The warning also covers a part of a domain, and rejections of unknown clients. That
//     is too little evidence to excuse other recipients, as user_table.go does.
//   - A stray domain is one whose mail legitimate senders bring to this host, which rejects it as a relay attempt. The
//     domain may have an outdated MX record.
//
// Recipients, domains and senders are hashes, and times are Unix seconds.

// lostRecipientMonitor counts the rejections of lost recipients in ten-minute windows.
type lostRecipientMonitor struct {
	windowIndex     uint32          // number of the current ten-minute window, counted from the Unix epoch
	recipients      sketch.Hashes64 // lost recipients in this window
	lostRejectCount int             // rejections of lost recipients in this window
	rejectCount     int             // rejections of any recipient in this window
	lastDetected    uint32          // when the misconfiguration was last detected
}

const (
	rejectWindowSeconds = 600 // length of the counting window, in seconds

	// The operator is warned if one window has at least minLostRecipients different lost recipients, and they account
	// for at least one in maxRejectsPerLostRecipient of its rejections.
	minLostRecipients          = 16
	maxRejectsPerLostRecipient = 5

	// lostRecipientsNoticeTTL is how long the warning is shown after the last detection, in seconds.
	lostRecipientsNoticeTTL = secondsPerHour
)

// countRejectedRecipient records the rejection of a recipient, which may be a lost one. It queues a notice when the
// rejections start to look like a misconfiguration.
func (t *noticeTracker) countRejectedRecipient(recipient uint64, isLost bool, at uint32) {
	m := &t.lostRecipients
	if window := at / rejectWindowSeconds; window != m.windowIndex {
		*m = lostRecipientMonitor{windowIndex: window, lastDetected: m.lastDetected}
	}

	m.rejectCount++
	if !isLost {
		return
	}

	m.lostRejectCount++
	m.recipients.Add(recipient)
	isLargeShare := m.lostRejectCount*maxRejectsPerLostRecipient >= m.rejectCount
	if m.recipients.Len() < minLostRecipients || !isLargeShare {
		return
	}

	// Warn once for as long as the problem lasts.
	isNewProblem := !t.warnsOfLostRecipients(at)
	m.lastDetected = at
	if isNewProblem {
		t.enqueue(m.buildNotice())
	}
}

// lostRecipientsKey is the key of the notices about lost recipients. At most one of them is shown.
const lostRecipientsKey = "lost recipients"

// warnsOfLostRecipients reports whether a notice about lost recipients is shown at the given time.
func (t *noticeTracker) warnsOfLostRecipients(at uint32) bool {
	if isCurrent(t.lostRecipients.lastDetected, lostRecipientsNoticeTTL, at) {
		return true
	}
	_, hasOutage := t.outages.notice(at)
	return hasOutage
}

func (m *lostRecipientMonitor) buildNotice() Notice {
	return Notice{
		Key:   lostRecipientsKey,
		Since: timeFromUnix(m.lastDetected),
		Text: "recipients that received mail in recent weeks are now rejected or listed as spamtraps; " +
			"check the user database, the list of domains and the spamtraps (their senders are not penalized)",
	}
}

// strayDomainMonitor counts the senders that are denied relaying to one stray domain. Only clients with high mail
// credit count as senders, so that an attacker without a record of accepted mail cannot trigger the warning.
type strayDomainMonitor struct {
	domainHash  uint32          // hash of the domain name
	firstReject uint32          // time of the first rejection
	lastReject  uint32          // time of the latest rejection
	senders     sketch.Hashes64 // the senders that were denied
}

const (
	// minStraySenders is the number of senders that must be denied relaying to a domain before the operator is warned.
	minStraySenders = 3
	// strayNoticeTTL is how long the warning is shown after the last rejection, in seconds.
	strayNoticeTTL = secondsPerDay
)

// countStrayDomain records that a sender was denied relaying to a domain. It queues a notice when that makes
// minStraySenders of them.
func (t *noticeTracker) countStrayDomain(domain uint32, sender uint64, at uint32) {
	d := &t.strayDomain

	// Only one domain is tracked. It keeps its place while its warning is shown, or while its senders may still retry.
	if d.domainHash != domain {
		isRecent := isCurrent(d.lastReject, strayNoticeTTL, at)
		awaitsRetry := at < d.lastReject+queueRetrySeconds
		if isRecent && (d.hasEnoughSenders() || awaitsRetry) {
			return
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
		Text: "the mail server has been denying known clients relay access to one domain " +
			"since " + control.LocalTime(since) + ` (search its log for "relay"); ` +
			"accept mail for that domain, or point its MX record elsewhere (the senders are not penalized)",
	}
}
