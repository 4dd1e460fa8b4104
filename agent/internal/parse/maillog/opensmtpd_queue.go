package maillog

import "time"

// This file follows the mail of local users through the queue of OpenSMTPD 6.4 and later, for Options.Outgoing. It
// links the line that accepts a recipient to the line of the delivery, which does not name the client. Both have an
// envelope ID (evpid), whose first half is the ID of the message:
//
//	SESSION smtp envelope evpid=X from=<S> to=<R>
//	SESSION mta delivery evpid=X from=<S> to=<R> rcpt=<-> ... result="Ok" stat="..."
//	SESSION mda delivery evpid=X from=<S> to=<R> rcpt=<R> user=U delay=0s result=Ok stat=Delivered

// cutEnvelopeID removes a leading "evpid=X" and returns the message ID that it contains.
func cutEnvelopeID(b []byte) (id, rest []byte, ok bool) {
	b, ok = cutPrefix(b, "evpid=")
	id, rest, isID := cutSessionID(b)
	return id[:len(id)/2], rest, ok && isID
}

// trackOutgoingEnvelope records the sender of a message when its first recipient is logged.
func (p *opensmtpdParser) trackOutgoingEnvelope(sessionKey uint64, fields []byte, now time.Time) {
	id, _, ok := cutEnvelopeID(fields)
	if !ok {
		return
	}
	messageKey := p.queueKey(id)
	if p.transit.get(messageKey) != nil {
		return
	}

	// The session of a local program is in the transit table, because it has no client.
	session := p.sessions.get(sessionKey)
	if session == nil {
		session = p.transit.get(sessionKey)
		if session == nil || session.senderKind != ByProgram {
			return
		}
	}
	sender := *session // a copy, because the new entry may evict it

	// The entry serves only to report delivery results, so it is exempt from spamtraps.
	message := p.transit.add(messageKey, sender.source(), now)
	message.submission = true
	message.trapExempt = true
	message.senderKind = sender.senderKind
	message.senderHash = sender.senderHash
	if sender.senderKind == ExternalSender && isTrustedClient(sender.source()) {
		message.senderKind = ByAddress
	}
}

// parseDeliveryResult parses OpenSMTPD's line for a remote (mta) or local (mda) delivery, starting after the session
// ID.
func (p *opensmtpdParser) parseDeliveryResult(fields []byte, e *Event) {
	isLocal := hasPrefix(fields, " mda ")
	fields, isDelivery := cutAnyPrefix(fields, " mta delivery ", " mda delivery ")
	id, fields, ok := cutEnvelopeID(fields)
	if !isDelivery || !ok {
		return
	}

	message := p.transit.getUnexpired(p.queueKey(id), e.Time)
	if message == nil {
		return
	}
	fields = textAfter(fields, " to=<")
	to := untilClosingAngle(fields)
	status := trimPrefix(textAfter(fields, " result="), `"`)

	var result Result
	switch {
	case hasPrefix(status, "Ok"):
		// If a signing or filtering proxy has passed the message back to this host, the result is not final.
		nextID := extractQueuedAsID(status)
		isReinjected := len(nextID) == len(id) && p.followReinjection(message, nextID, e.Time)
		if isReinjected {
			return
		}
		result = Sent
		if isLocal {
			p.addLocalDomain(to)
			inbound := *message
			inbound.submission = false // it is set for all messages; senderKind shows those of users
			p.recordDelivery(&inbound, to, Completed)
		}
	case hasPrefix(status, "TempFail"):
		result = Deferred
	case hasPrefix(status, "PermFail"):
		result = classifyRemoteRejection(textAfter(status, ` stat="`))
	default:
		return
	}
	p.recordOutgoing(message, id, to, result, e.Time)
}
