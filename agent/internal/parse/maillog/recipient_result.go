package maillog

import "bytes"

// Each recipient of an accepted message counts once, by its final result. Until the log shows that result, because the
// recipient is deferred or with a content filter, it is pending, and is assumed to exist. This file applies that rule
// for Postfix and Exim.

// isInbound reports whether a message is from an external client that has not logged in.
func (message *pendingEntry) isInbound() bool {
	return !message.submission && message.senderKind != ByProgram && !isInternalAddr(message.source())
}

// isRenamed reports whether an alias has changed the local part of a recipient, which an alias domain does not. The
// address that the client gave then exists, even if its target does not.
func isRenamed(to, origTo []byte) bool {
	name, _ := splitAddress(to)
	origName, _ := splitAddress(origTo)
	return !bytes.EqualFold(textBefore(name, "+"), textBefore(origName, "+"))
}

// emitPending sets e.Pending if a line makes a recipient pending, or gives the final result of a pending one. It
// reports whether e is an event, which it may have been before. A mailbox is pending only once for each client, however
// many messages wait for it. An entry in s.transit marks it, so that the mark is saved with the message.
func (s *commonState) emitPending(message *pendingEntry, to, origTo []byte, isPending bool, e *Event) bool {
	if !s.emitRecipients || !message.isInbound() {
		return e.Kind != None
	}

	message.isDeferred = message.isDeferred || isPending

	// The recipient may have become pending before an alias was expanded.
	client := message.source()
	key := s.addrKey(client, s.mailboxHash(origTo))
	if s.transit.getUnexpired(key, e.Time) == nil {
		key = s.addrKey(client, s.mailboxHash(to))
	}

	wasPending := s.transit.getUnexpired(key, e.Time) != nil
	switch {
	case wasPending && !isPending:
		s.transit.remove(key)
		e.Pending = -1
	case isPending && !message.trapExempt:
		mark := s.transit.add(key, client, e.Time) // each deferral renews it
		mark.isDeferred = true
		if !wasPending {
			e.Pending = 1
		}
	}

	if e.Pending != 0 && e.Kind == None {
		message.fillEvent(Recipient, e)
		e.OrigRecipient = s.relayRecipientHash(origTo)
	}
	return e.Kind != None
}

// fillUnknownRecipient fills e for a recipient that has bounced as unknown, unless the message is exempt.
func (s *commonState) fillUnknownRecipient(message *pendingEntry, origTo []byte, e *Event) {
	if !message.trapExempt {
		s.delivery.State = 0 // the event stands for the bounce
		message.fillEvent(UnknownRecipient, e)
		e.User = s.recipientHash(origTo)
	}
}
