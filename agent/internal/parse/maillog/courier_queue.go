package maillog

// This file follows the mail of local users through Courier's queue, for Options.Outgoing. The first line names the
// sender, and the second the result for one recipient:
//
//	courierd: newmsg,id=ID, auth=anna: dns; laptop (host.example.net [::ffff:192.0.2.7])
//	courieresmtp: id=ID,from=<anna@example.org>,addr=<bob@example.net>,size=512,status: success
//
// The table p.transit links the two lines by the queue ID.

// recordSender records the sender of a locally originated message from the text after its queue ID, ", auth=USER: dns;
// ..." or ": local; USER".
func (p *courierParser) recordSender(queueKey uint64, afterID []byte, e *Event) {
	if user, ok := cutPrefix(afterID, ": local; "); ok {
		p.trackProgramMessage(queueKey, firstWord(user), nil, e.Time)
		return
	}

	message := p.transit.get(queueKey)
	if message == nil {
		return
	}

	user, hasLogin := cutPrefix(afterID, ", auth=")
	user, _, isComplete := cut(user, ":")
	switch {
	case hasLogin && isComplete:
		p.recordLoginSender(message, user, p.userHash(user))
	case !hasLogin && isTrustedClient(message.source()):
		message.senderKind = ByAddress
	}
}

// parseDeliveryResult parses "id=ID,from=<S>,addr=<R>[,size=N],RESULT". RESULT is "success: TEXT" from courierlocal, or
// "status: success", "status: deferred" or "status: failure" from either delivery module. Earlier lines that
// courieresmtp logs for the delivery are ignored.
func (p *courierParser) parseDeliveryResult(msg []byte, e *Event) {
	rest, ok := cutPrefix(msg, "id=")
	id, rest, hasSender := cut(rest, ",from=<")
	_, to, hasRecipient := cut(rest, ">,addr=<")
	if !ok || !hasSender || !hasRecipient {
		return
	}

	to, rest, ok = cut(to, ">,")
	message := p.transit.getUnexpired(p.queueKey(id), e.Time)
	if !ok || message == nil {
		return
	}
	if hasPrefix(rest, "size=") {
		rest = textAfter(rest, ",")
	}

	var result Result
	switch {
	case hasPrefix(rest, "success: Message delivered"), string(rest) == "status: success":
		result = Sent
	case string(rest) == "status: deferred":
		result = Deferred
	case string(rest) == "status: failure":
		result = Bounced
	default:
		return
	}
	p.recordOutgoing(message, id, to, result, e.Time)
}
