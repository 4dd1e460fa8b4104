package maillog

import "math"

// Postfix shows how many recipients it has accepted in a session only in the counters of the disconnect line, such as
// "rcpt=48/60 data=0/1". This file uses them to complete what the earlier lines of the session have shown.

// parseCounter returns the numbers in the counter "COMMAND=SUCCEEDED[/TOTAL]" of a disconnect line, or zeros if there
// is none. name is the command's name with the leading space and the equals sign.
func parseCounter(counters []byte, name string) (succeeded, total int) {
	_, value, ok := cutLast(counters, name)
	if !ok {
		return 0, 0
	}

	before, after, hasTotal := cut(firstWord(value), "/")
	succeeded, _ = parseCount(before)
	if !hasTotal {
		return succeeded, succeeded
	}
	total, _ = parseCount(after)
	return succeeded, total
}

// recordRejectedMessage completes the event for a message that was rejected at or after DATA. A deferred one stands for
// one recipient, until the end of its session shows more.
func (p *postfixParser) recordRejectedMessage(key uint64, e *Event) {
	if e.Temporary && !e.Submission {
		e.DeferredRecipients = 1
		*p.deferredMessages.Touch(key, maxSessions) = e.OrigRecipient
	}
}

// recordUnknownRecipient describes the session of a rejected recipient for the event holder.
func (p *postfixParser) recordUnknownRecipient(queueID []byte, e *Event) {
	session := p.sessions.Get(p.addrKey(e.Source, p.process))
	if session == nil {
		return
	}

	p.step.isOpen = session.Connected
	if queueID != nil {
		p.step.message = p.queueKey(queueID)
	}
	if e.AfterAcceptedRecipient && !e.AutomatedSender {
		session.UnknownAfterQueueID += e.Count
	}
}

// applyCounters adds what the counters of a disconnect line show about the recipients of the session to its event.
func (p *postfixParser) applyCounters(session *smtpdSession, counters []byte, e *Event) {
	p.step.closesSession = true
	if len(counters) == 0 { // Postfix before 3.0
		p.step.awaitsRecipients = session.HasRecipient
		return
	}

	// With smtpd_delay_open_until_valid_rcpt = no, a message has a queue ID without a valid recipient.
	if !e.HadRecipient {
		p.step.acceptedNone = true
		e.WithoutValidRecipient = uint16(min(session.UnknownAfterQueueID, math.MaxUint16))
		return
	}

	if p.holder.queue.isEmpty() && p.deferredMessages.Len() == 0 {
		return
	}
	accepted, messages := parseCounter(counters, " data=")
	chunks, allChunks := parseCounter(counters, " bdat=")
	messages += allChunks - chunks // only the last chunk of a message is rejected

	lastRecipient := p.deferredMessages.Get(session.LastMessage)
	p.step.awaitsRecipients = accepted > 0 || chunks > 0 && lastRecipient == nil
	if lastRecipient == nil {
		return
	}

	// The line of each deferred message has stood for one recipient. The counter does not show which recipients belong
	// to the accepted messages of a session.
	recipients, _ := parseCounter(counters, " rcpt=")
	if accepted == 0 && recipients > messages {
		e.DeferredRecipients = uint16(min(recipients-messages, math.MaxUint16))
		e.OrigRecipient = *lastRecipient
	}
	p.deferredMessages.Delete(session.LastMessage)
}
