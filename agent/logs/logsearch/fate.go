package logsearch

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides what has become of an accepted message, from its own lines and from those of its copies.

const (
	// maxCopyDepth limits the content filters that a message is followed through.
	maxCopyDepth = 4
	// maxResubmissionDelay is the time after its last line within which a message can be submitted again as a copy.
	// Postfix's pickup looks for new mail at least once a minute.
	maxResubmissionDelay = 2 * time.Minute
)

// linkResubmissions finds the copies that a program has submitted with the Message-ID of another message. A filter
// keeps the recipient, and its copy decides the fate of the original. A forwarded copy has another recipient, and does
// not.
func (f *follower) linkResubmissions() {
	for _, m := range f.accepted {
		previous := m.sameID
		mayBeCopy := m.isFromThisHost() && m.original == nil && !m.isRequeued
		if !mayBeCopy || previous == nil || previous.arrival.text == nil {
			continue
		}
		if f.timeOf(m.arrival).Sub(f.timeOf(previous.latest)) > maxResubmissionDelay {
			continue
		}

		// A filter may submit one copy for each recipient. These are all copies of the same message.
		if previous.original != nil && !m.sharesRecipientWith(previous) {
			previous = previous.original
		}

		switch {
		case len(m.recipients) == 0 || m.sharesRecipientWith(previous):
			previous.isHandedOn = previous.addCopy(m) || previous.isHandedOn
		case !previous.isFromThisHost(): // a program may use one Message-ID for separate messages
			m.original = previous
		}
	}
}

// timeOf returns the time of a line, or zero if it has none.
func (f *follower) timeOf(line logLine) time.Time {
	at, _ := f.parser.Timestamp(line.text, line.ref)
	return at
}

// sharesRecipientWith reports whether two messages have a recipient in common. It compares whole addresses, because
// users often forward their mail to the same name in another domain.
func (m *message) sharesRecipientWith(other *message) bool {
	return slices.ContainsFunc(m.recipients, func(a []byte) bool {
		isSame := func(b []byte) bool { return bytes.EqualFold(a, b) }
		return len(a) > 0 && slices.ContainsFunc(other.recipients, isSame)
	})
}

// A fate is what has become of a message and its copies.
type fate struct {
	isDelivered bool
	failure     *remark
	waiting     *remark // why a recipient still waits
	mayHaveLeft bool    // the message or copy that waits may have left the queue
	isDeferred  bool    // a recipient will be tried again, which a hold alone does not show
	isOpen      bool    // later lines can change the fate
}

func (m *message) fate() fate { return m.fateWithin(maxCopyDepth) }

func (m *message) fateWithin(depth int) fate {
	f := fate{isDelivered: m.isDelivered && !m.isHandedOn, failure: m.failure, waiting: m.hold}
	if len(m.deferrals) > 0 {
		f.waiting = cmp.Or(m.hold, &m.deferrals[0])
		f.isDeferred = true
	}
	f.mayHaveLeft = m.mayHaveEnded
	hasResult := m.isDelivered || m.failure != nil || m.hasEnded
	f.isOpen = f.waiting != nil || !hasResult

	// An alias can drop one copy of a message that reaches the mailbox too.
	if f.failure != nil && f.failure.failure == maillog.Discarded && (m.isDelivered || f.waiting != nil) {
		f.failure = nil
	}

	if depth == 0 {
		return f
	}
	for _, next := range m.copies {
		other := next.fateWithin(depth - 1)
		f.isDelivered = f.isDelivered || other.isDelivered
		f.failure = cmp.Or(other.failure, f.failure)
		if other.waiting != nil {
			f.waiting = other.waiting
			f.mayHaveLeft = other.mayHaveLeft
		}
		f.isDeferred = f.isDeferred || other.isDeferred
		f.isOpen = f.isOpen || other.isOpen
	}
	return f
}

// queueIDs returns the queue IDs of a message and of the copies that decide its fate. Its own comes first.
func (m *message) queueIDs(depth int) []string {
	ids := []string{string(m.id)}
	if depth > 0 {
		for _, next := range m.copies {
			ids = append(ids, next.queueIDs(depth-1)...)
		}
	}
	return ids
}

// addWithFate adds an accepted message to the result. One that has failed keeps the time of its arrival. One that has
// failed for only some of its recipients is added both as failed and as accepted.
func (s *search) addWithFate(accepted Match, f fate) {
	if r := f.failure; r != nil {
		failed := accepted
		failed.Kind = maillog.Other
		failed.Failure = r.failure
		failed.IsTemporary = r.isTemporary
		if r.failure == maillog.Undeliverable || r.failure == maillog.Deleted {
			failed.IsPartial = f.isDelivered
			failed.IsRestQueued = f.isDeferred
		}
		failed.quote(r)
		s.addMatch(failed)
		if !failed.HasMixedFate() {
			return
		}
	}

	if f.waiting != nil {
		accepted.IsQueued = true
		accepted.MayHaveLeftQueue = f.mayHaveLeft
		accepted.quote(f.waiting)
	}
	s.addMatch(accepted)
}

// quote replaces the line and the reason of a match with those of a remark.
func (m *Match) quote(r *remark) {
	localPart, _, _ := bytes.Cut(r.recipient, []byte("@"))
	m.Line = string(r.line)
	m.Reason = string(r.reason)
	m.localPart = strings.TrimPrefix(string(localPart), "<")
}

// redact makes the line and the reason fit for display. It also masks the recipient's name where it is not part of an
// email address, as in "/var/mail/anna".
func (m *Match) redact() {
	if name := strings.ToValidUTF8(m.localPart, ""); len(name) >= 2 {
		pattern := regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(name) + `\b`)
		masked := string([]rune(name)[0]) + "***"
		m.Line = pattern.ReplaceAllLiteralString(m.Line, masked)
		m.Reason = pattern.ReplaceAllLiteralString(m.Reason, masked)
	}

	m.Line = maillog.Redact([]byte(m.Line))
	m.Reason = maillog.Redact([]byte(m.Reason))
	m.localPart = ""
}
