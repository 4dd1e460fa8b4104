package logsearch

import (
	"bytes"
	"hash/maphash"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file joins the lines of each message, by their maillog.Progress. A content filter passes a message back under a
// new queue ID, whose lines can precede the line that links both IDs. A message is therefore judged only after the last
// line; see fate.go.

// A logLine is a line of a log, with the reference time that completes its timestamp.
type logLine struct {
	text []byte
	ref  time.Time
}

// A follower collects the messages in consecutive lines. It refers to their text, and does not copy it.
type follower struct {
	parser   *maillog.Parser
	accepted []*message // in the order of their acceptance
	waiting  []*message // those that were deferred or held since the last bulk deletion, possibly several times

	byID        map[uint64]*message // the latest message with each queue ID
	byMessageID map[uint64]*message // the latest message with each Message-ID
	// earlyHolds has the clients whose next message Postfix has put on hold before it had a queue ID.
	earlyHolds map[netip.Addr]*message
}

func newFollower(parser *maillog.Parser) *follower {
	return &follower{
		parser:      parser,
		byID:        map[uint64]*message{},
		byMessageID: map[uint64]*message{},
		earlyHolds:  map[netip.Addr]*message{},
	}
}

var keySeed = maphash.MakeSeed()

// keyOf returns the map key for an ID. Unlike a string, it needs no allocation.
func keyOf(id []byte) uint64 { return maphash.Bytes(keySeed, id) }

// A message is what the lines with one queue ID show.
type message struct {
	id, sender   []byte
	client       netip.Addr
	isSubmission bool
	isLocal      bool // a program on this host has submitted it

	arrival, latest logLine // the line that shows its acceptance, if any, and its last line
	earlyHold       logLine // a line without the queue ID that has put it on hold, if any
	hasMessageID    bool
	isAborted       bool // the client has not sent all of it, or its content was rejected
	hasEnded        bool // it has left the queue
	mayHaveEnded    bool // it may have left the queue after its last line; see maillog.Progress.MayBeLast

	recipients  [][]byte // all addresses in its delivery lines
	isDelivered bool
	deferrals   []remark // one for each recipient that waits
	hold        *remark
	failure     *remark
	rejection   *Match // a rejection that waits for the line with the sender

	isRequeued bool       // it continues a message with another queue ID
	isHandedOn bool       // it was delivered to a filter, and not to a mailbox
	original   *message   // the message of which it is a copy
	copies     []*message // the copies that decide its fate

	// sameID is the previous message with the same Message-ID; see linkResubmissions.
	sameID *message
}

// A remark is a line that says why a message waits or has failed.
type remark struct {
	line, reason, recipient []byte
	failure                 maillog.Failure
	isTemporary             bool
}

// hasOrigin reports whether the lines show where a message has come from. They do not for a message that the server has
// generated, or for the later delivery attempts of an old one.
func (m *message) hasOrigin() bool { return m.isLocal || m.client.IsValid() }

// isFromThisHost reports whether a program has submitted the message, directly or by SMTP.
func (m *message) isFromThisHost() bool { return m.isLocal || m.client.IsLoopback() }

// observe records a line, and returns its message, or nil if it has no queue ID.
func (f *follower) observe(progress *maillog.Progress, line logLine) *message {
	if len(progress.QueueID) == 0 {
		if progress.Action == maillog.ActionHold {
			hold := &remark{line: line.text, reason: progress.Reason}
			f.earlyHolds[progress.Client] = &message{sender: progress.Sender, hold: hold, earlyHold: line}
		}
		if progress.MayBeLast {
			f.recordBulkDeletion()
		}
		return nil
	}

	m := f.messageOf(progress)
	m.latest = line
	m.mayHaveEnded = progress.MayBeLast
	f.recordOrigin(m, progress)
	m.recordAction(progress, line.text)
	f.recordLinks(m, progress)
	if m.hold != nil || len(m.deferrals) > 0 {
		f.waiting = append(f.waiting, m)
	}

	// OpenSMTPD logs no Message-ID, so the sender must identify a copy.
	if progress.Server == maillog.OpenSMTPD && !m.hasMessageID {
		f.recordMessageID(m, m.sender)
	} else {
		f.recordMessageID(m, progress.MessageID)
	}

	// Postfix logs no acceptance for a message that smtpd has put on hold.
	isHeldOnArrival := m.hold != nil && m.hasMessageID && m.sender != nil && progress.Server == maillog.Postfix
	if progress.IsAccepted || isHeldOnArrival {
		f.accept(m, line)
	}
	return m
}

// recordBulkDeletion records that an administrator has deleted messages, and that the log may not say which.
func (f *follower) recordBulkDeletion() {
	for _, m := range f.waiting {
		m.mayHaveEnded = true
	}
	f.waiting = nil
}

// messageOf returns the message of a line, which it adds if it is new.
func (f *follower) messageOf(progress *maillog.Progress) *message {
	key := keyOf(progress.QueueID)
	m := f.byID[key]
	if m != nil {
		isAcceptedAgain := progress.IsAccepted && (m.hasEnded || m.arrival.text != nil && !progress.MayRepeat)
		if !progress.IsFirst && !isAcceptedAgain {
			return m
		}
	}

	if m = f.earlyHolds[progress.Client]; m != nil {
		delete(f.earlyHolds, progress.Client)
	} else {
		m = new(message)
	}
	m.id = progress.QueueID
	f.byID[key] = m
	return m
}

// accept records the first line that shows that the server has accepted a message.
func (f *follower) accept(m *message, line logLine) {
	if m.arrival.text == nil && !m.isAborted {
		m.arrival = line
		f.accepted = append(f.accepted, m)
	}
}

// recordOrigin records who has sent a message.
func (f *follower) recordOrigin(m *message, progress *maillog.Progress) {
	if progress.Client.IsValid() && m.arrival.text == nil {
		m.client = progress.Client
	}
	m.isSubmission = m.isSubmission || progress.IsSubmission
	m.isLocal = m.isLocal || progress.IsLocal
	if progress.SessionID != nil {
		session := f.byID[keyOf(progress.SessionID)]
		m.isLocal = session != nil && session.isLocal
	}

	// An early hold may have been for a message that the client has abandoned, and that had another sender.
	isSenderCertain := m.sender != nil && m.arrival.text != nil && m.earlyHold.text == nil
	if progress.Sender != nil && !isSenderCertain {
		m.sender = progress.Sender
	}
}

// recordMessageID records the Message-ID of a message. It ignores an empty one.
func (f *follower) recordMessageID(m *message, id []byte) {
	m.hasMessageID = m.hasMessageID || id != nil
	if len(id) == 0 {
		return
	}

	key := keyOf(id)
	if previous := f.byMessageID[key]; previous != m {
		m.sameID = previous
	}
	f.byMessageID[key] = m
}

// recordLinks connects a message with those whose queue IDs a line names.
func (f *follower) recordLinks(m *message, progress *maillog.Progress) {
	if len(progress.NextID) > 0 {
		if next := f.byID[keyOf(progress.NextID)]; next != nil {
			m.isHandedOn = m.addCopy(next) || m.isHandedOn
		}
	}

	if len(progress.PreviousID) > 0 {
		m.isRequeued = true
		if previous := f.byID[keyOf(progress.PreviousID)]; previous != nil && previous.addCopy(m) {
			previous.end()
		}
	}
}

// addCopy makes next a copy of m, unless it is the copy of a message already. It reports whether it has done so.
func (m *message) addCopy(next *message) bool {
	if next == m || next.original != nil {
		return false
	}
	next.original = m
	m.copies = append(m.copies, next)
	return true
}

// end records that a message has left the queue.
func (m *message) end() {
	m.hasEnded = true
	m.hold = nil
	m.deferrals = nil
}

// recordAction records what the server has done with a message.
func (m *message) recordAction(progress *maillog.Progress, line []byte) {
	r := remark{line, progress.Reason, progress.Recipient, progress.Failure, progress.IsTemporary}
	switch progress.Action {
	case maillog.ActionAbort:
		m.isAborted = true
	case maillog.ActionReject:
		m.isAborted = m.isAborted || progress.IsLast
	case maillog.ActionHold:
		if m.hold == nil {
			m.hold = new(r)
		}
	case maillog.ActionRelease:
		m.hold = nil
	case maillog.ActionDeliver:
		m.isDelivered = true
		m.recordResults(progress, r)
	case maillog.ActionDefer:
		m.recordResults(progress, r)
	case maillog.ActionFail:
		m.recordResults(progress, r)
		if m.failure == nil || m.failure.failure == maillog.Discarded {
			m.failure = new(r)
		}
		if progress.Recipient == nil { // the whole message has failed
			m.deferrals = nil
		}
	}

	if progress.IsLast {
		m.end()
	}
}

// maxRecipients limits the addresses and the deferrals that are kept for one message, because each result is compared
// with them.
const maxRecipients = 100

// recordResults records a delivery attempt for the recipients of a line.
func (m *message) recordResults(progress *maillog.Progress, r remark) {
	m.hold = nil
	for recipient := range progress.Recipients() {
		if len(m.recipients) < maxRecipients {
			m.recipients = append(m.recipients, recipient, progress.OrigRecipient)
		}

		// The result replaces the recipient's earlier deferral. It does not replace that of the alias from which it was
		// derived, because an alias can have itself as a target. Sendmail is the exception: it may log no line that ends
		// the message, so such a deferral would remain.
		result := r
		waiting := m.deferrals[:0]
		for _, deferral := range m.deferrals {
			isReplaced := isSameAddress(deferral.recipient, recipient) ||
				progress.Server == maillog.Sendmail && isSameAddress(deferral.recipient, progress.OrigRecipient)
			if !isReplaced {
				waiting = append(waiting, deferral)
			} else if len(result.reason) == 0 {
				result = deferral
			}
		}
		m.deferrals = waiting

		if progress.Action == maillog.ActionDefer && len(m.deferrals) < maxRecipients {
			result.recipient = recipient
			m.deferrals = append(m.deferrals, result)
		}
	}
}

// isSameAddress reports whether two recipients are the same. A local one may be logged without its domain.
func isSameAddress(a, b []byte) bool {
	nameA, domainA, hasDomainA := bytes.Cut(a, []byte("@"))
	nameB, domainB, hasDomainB := bytes.Cut(b, []byte("@"))
	isSameDomain := !hasDomainA || !hasDomainB || bytes.EqualFold(domainA, domainB)
	return len(nameA) > 0 && bytes.EqualFold(nameA, nameB) && isSameDomain
}
