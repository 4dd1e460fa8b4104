package maillog

// recordSender records the sender of a locally originated message from the text after its queue ID, ", auth=USER: dns;
// ..." or ": local; USER".
func (p *courierParser) recordSender(key uint64, b []byte, e *Event) {
	if user, ok := cutPrefix(b, ": local; "); ok {
		p.trackProgramMessage(key, firstWord(user), nil, e.Time.Unix())
		return
	}

	message := p.transit.get(key)
	if message == nil {
		return
	}

	user, hasLogin := cutPrefix(b, ", auth=")
	user, _, isComplete := cut(user, ":")
	switch {
	case hasLogin && isComplete:
		p.recordLoginSender(message, user, p.userHash(user))
	case !hasLogin && p.outgoing.isTrustedClient(message.source()):
		message.senderKind = ByAddress
	}
}

// parseDeliveryResult parses "id=ID,from=<S>,addr=<R>[,size=N],RESULT". RESULT is "success: TEXT" from courierlocal, or
// "status: success", "status: deferred" or "status: failure" from either delivery module. Earlier lines that
// courieresmtp logs for the delivery are ignored.
func (p *courierParser) parseDeliveryResult(msg []byte, e *Event) {
	b, ok := cutPrefix(msg, "id=")
	id, b, hasSender := cut(b, ",from=<")
	_, to, hasRecipient := cut(b, ">,addr=<")
	if !ok || !hasSender || !hasRecipient {
		return
	}

	to, b, ok = cut(to, ">,")
	message := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	if !ok || message == nil {
		return
	}
	if hasPrefix(b, "size=") {
		b = textAfter(b, ",")
	}

	result := Sent
	switch {
	case hasPrefix(b, "success: Message delivered"), string(b) == "status: success":
	case string(b) == "status: deferred":
		result = Deferred
	case string(b) == "status: failure":
		result = Bounced
	default:
		return
	}
	p.recordOutgoing(message, id, to, result, e.Time)
}
