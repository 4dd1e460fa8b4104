package logsearch

import (
	"bytes"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file follows the accepted messages of one block of a log to their end. A content filter passes a message back
// under a new queue ID, whose lines can precede the line that links both IDs. The messages are therefore completed
// after the last line of the block.

// maxFilters limits the content filters that a message is followed through.
const maxFilters = 4

// A follower collects the sender's accepted messages, and what has become of any message.
type follower struct {
	accepted []queuedMatch
	byID     map[string]*queued // the latest message with each queue ID
}

// queued is what the lines of one message show.
type queued struct {
	client       netip.Addr
	isSubmission bool

	isDelivered, isRemoved, isCopy bool
	next                           *queued // the copy that a content filter has passed back

	rejection     *maillog.Event // see addSenderToRejection
	rejectionLine []byte

	failure                 maillog.Failure
	reason, line, localPart string // of the failure, not redacted
}

type queuedMatch struct {
	Match
	message *queued
}

// observe records a line, and returns its message. That is empty if the line has no queue ID.
func (f *follower) observe(progress *maillog.Progress, line []byte) *queued {
	if progress.QueueID == "" {
		return new(queued)
	}

	m := f.byID[progress.QueueID]
	if m == nil || m.isRemoved || progress.IsFirst {
		m = &queued{client: progress.Client, isSubmission: progress.IsSubmission}
		f.byID[progress.QueueID] = m
	}
	m.isRemoved = progress.IsLast
	m.isDelivered = m.isDelivered || progress.IsDelivered
	if bytes.Contains(line, sendmailRejection) {
		m.rejectionLine = line
		m.rejection = nil
	}

	if progress.Failure != "" && m.failure != maillog.Undeliverable {
		localPart, _, _ := bytes.Cut(progress.Recipient, []byte("@"))
		m.failure = progress.Failure
		m.reason = string(progress.Reason)
		m.line = string(line)
		m.localPart = string(localPart)
	}
	if next := f.byID[progress.NextID]; next != nil && next != m {
		m.next = next
		next.isCopy = true
	}
	return m
}

// addSenderToRejection handles an event of Sendmail, which logs a rejected recipient before the sender. At the sender's
// line of a message that was not accepted, it replaces e with the rejection, and returns that line with the sender.
func (m *queued) addSenderToRejection(line []byte, e *maillog.Event) []byte {
	if bytes.Contains(line, sendmailRejection) {
		m.rejection = new(*e)
	}
	if m.rejectionLine == nil || e.Kind != maillog.Other || !bytes.Contains(line, []byte(", nrcpts=0, ")) {
		return line
	}

	if m.rejection != nil { // the rejection by a milter is no event
		*e = *m.rejection
	}
	e.Temporary = bytes.Contains(m.rejectionLine, []byte(", reject=4"))
	return fmt.Appendf(nil, "%s; from=<%s>", m.rejectionLine, envelopeSender(line))
}

var sendmailRejection = []byte(", reject=")

// finish returns the accepted messages without the copies. One that has failed keeps the time of its arrival. One that
// was both bounced and delivered yields both matches.
func (f *follower) finish() (matches []Match) {
	for _, m := range f.accepted {
		if m.message.isCopy {
			continue
		}

		accepted := m.Match
		step := m.message
		for i := 0; step != nil && i <= maxFilters; i++ {
			// An alias can drop one copy of a message that reaches the mailbox too.
			if step.failure != "" && !(step.failure == maillog.Discarded && step.isDelivered) {
				m.Kind = maillog.Other
				m.Failure = step.failure
				m.Reason = maillog.Redact([]byte(step.maskRecipient(step.reason)))
				m.Line = step.maskRecipient(step.line)
			}
			// The last step decides, because the earlier ones have only delivered the message to a filter.
			m.IsPartial = m.Failure == maillog.Undeliverable && step.isDelivered
			step = step.next
		}

		matches = append(matches, m.Match)
		if m.IsPartial {
			matches = append(matches, accepted)
		}
	}
	return matches
}

// maskRecipient masks the recipient's name where it is not part of an email address, as in "/var/mail/anna".
func (m *queued) maskRecipient(text string) string {
	name := strings.ToValidUTF8(m.localPart, "")
	if len(name) < 2 {
		return text
	}
	pattern := regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(name) + `\b`)
	return pattern.ReplaceAllLiteralString(text, string([]rune(name)[0])+"***")
}
