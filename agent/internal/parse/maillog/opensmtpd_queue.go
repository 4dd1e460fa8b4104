package maillog

// This file tracks the messages that OpenSMTPD 6.4 and later deliver, for Options.Outgoing. The first half of an evpid
// is the message ID:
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
func (p *opensmtpdParser) trackOutgoingEnvelope(sessionKey uint64, b []byte, now int64) {
	id, _, ok := cutEnvelopeID(b)
	if !ok {
		return
	}
	key := p.queueKey(id)
	if p.transit.get(key) != nil {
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

	message := p.transit.add(key, sender.source(), now)
	message.submission = true
	message.trapExempt = true
	message.senderKind = sender.senderKind
	message.senderHash = sender.senderHash
	if sender.senderKind == ExternalSender && p.outgoing.isTrustedClient(sender.source()) {
		message.senderKind = ByAddress
	}
}

// parseDeliveryResult parses OpenSMTPD's line for a remote (mta) or local (mda) delivery, starting after the session
// ID.
func (p *opensmtpdParser) parseDeliveryResult(b []byte, e *Event) {
	isLocal := hasPrefix(b, " mda ")
	b, isDelivery := cutAnyPrefix(b, " mta delivery ", " mda delivery ")
	id, b, ok := cutEnvelopeID(b)
	if !isDelivery || !ok {
		return
	}

	message := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	if message == nil {
		return
	}
	b = textAfter(b, " to=<")
	to := untilClosingAngle(b)
	status := trimPrefix(textAfter(b, " result="), `"`)

	result := Sent
	switch {
	case hasPrefix(status, "Ok"):
		// A signing or filtering proxy may have reinjected the message.
		nextID := extractQueuedAsID(status)
		if len(nextID) == len(id) && p.followReinjection(message, nextID, e.Time.Unix()) {
			return
		}
		if isLocal {
			p.addLocalDomain(to)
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
