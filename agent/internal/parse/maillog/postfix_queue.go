package maillog

// parseCleanup parses a line from the cleanup daemon. Only content rejections yield events.
func (p *postfixParser) parseCleanup(msg []byte, e *Event) bool {
	id, b, ok := cutQueueID(msg)
	if !ok {
		return false
	}

	switch {
	case hasPrefix(b, "message-id="):
		p.recordMUA(id, textAfter(b, "="))
	case hasPrefix(b, "info: "):
		p.parseOriginatingScript(id, textAfter(b, ": "), e.Time.Unix())
	case hasAnyPrefix(b, "milter-discard: ", "discard: "):
		p.clientsByQueueID.remove(p.queueKey(id)) // the message will not be queued
	case hasAnyPrefix(b, "milter-reject: ", "reject: "):
		return p.parseCleanupReject(id, b, e)
	}
	return false
}

// parseCleanupReject parses the rejection of a message by a milter, or by header or body checks.
func (p *postfixParser) parseCleanupReject(id, b []byte, e *Event) bool {
	message, known := p.clientsByQueueID.take(p.queueKey(id), e.Time.Unix()) // the message will not be queued

	result := Rejected
	action, reply, _ := cut(b, ": ")
	if string(action) == "milter-reject" {
		var ok bool
		if _, reply, ok = cutCommandFrom(reply); !ok {
			return false
		}
		if reply, ok = parseClientAndReply(reply, e); !ok {
			return false
		}

		e.Kind = classifyPostfixReply(reply, true)
		if hasPrefix(reply, "4") {
			result = Deferred
		}
	} else if !parseContentReject(reply, e) {
		return false
	}

	if known && message.source() == e.Source {
		message.copyClientTo(e)
	}
	if known && p.outgoing.enabled {
		p.identifySender(&message, message.loginHash(), nil)
		if message.senderKind != ExternalSender {
			_, to, _, _ := parseEnvelope(reply)
			p.recordOutgoing(&message, id, to, result, e.Time)
		}
	}

	if !message.trapExempt && p.traps.matchPostfixReply(reply) {
		e.Kind = Trap
	}
	return true
}

// parseContentReject parses a rejection by Postfix's header or body checks: "{header|body|...} TEXT from CLIENT;
// from=<S> to=<R> proto=P helo=<H>[: reason]". The client controls TEXT, S, R and H, on both sides of CLIENT. Postfix
// always writes "; from=<" after CLIENT, so that marker locates CLIENT if it occurs only once. Otherwise the line is
// ambiguous and yields no event.
func parseContentReject(b []byte, e *Event) bool {
	if !hasAnyPrefix(b, "header ", "body ", "mime-header ", "nested-header ") {
		return false
	}

	// The logged header or body text has at most 200 bytes, so a marker far into the line must be forged.
	const maxHeadLen = 560
	head, envelope, ok := cutUnique(b, postfixFromMarker)
	if !ok || len(head) > maxHeadLen || !parseTrailingClient(head, maxHeadLen, e) {
		return false
	}

	// The line ends with the reason that the administrator configured.
	if _, reason, _ := cutLast(envelope, ">: "); mentionsSpam(reason) {
		e.Kind = SpamReject
	}
	return true
}

// parseQmgr parses "QUEUEID: from=<S>, size=N, nrcpt=N (queue active)", which means that the message was accepted. The
// line recurs for a deferred message but counts only the first time. "QUEUEID: removed" ends the tracking of a message.
func (p *postfixParser) parseQmgr(msg []byte, e *Event) bool {
	id, b, ok := cutQueueID(msg)
	if !ok {
		return false
	}
	if string(b) == "removed" {
		p.forgetMessage(id)
		return false
	}

	from, ok := cutPrefix(b, "from=<")
	if !ok || !hasSuffix(b, "(queue active)") {
		return false
	}
	key := p.queueKey(id)
	accepted, ok := p.emitDelivered(key, e)
	if !ok {
		return false
	}
	sender := untilClosingAngle(from)
	e.User = p.senderDomainHash(sender)

	if p.transit.enabled {
		message := p.transit.track(key, e, accepted.trapExempt || isAutomatedSender(sender))
		p.identifySender(message, accepted.loginHash(), sender)
		message.muaHash = accepted.muaHash
		message.excludeAutoReply(sender)
		message.singleRecipient = hasSuffix(b, ", nrcpt=1 (queue active)")
	}
	return true
}

// parsePickup parses "QUEUEID: uid=N from=<S>", which Postfix logs for locally submitted mail. It discards any state
// for that queue ID, because Postfix may reuse the short ID of an abandoned SMTP session.
func (p *postfixParser) parsePickup(msg []byte, now int64) {
	id, b, hasID := cutQueueID(msg)
	b, hasUID := cutPrefix(b, "uid=")
	if !hasID || !hasUID {
		return
	}

	p.forgetMessage(id)
	if p.outgoing.enabled && string(textAfter(b, " from=")) != "<>" {
		uid, _ := cutLeading(b, isDigit, 10)
		p.trackProgramMessage(p.queueKey(id), uid, nil, now)
	}
}

func (p *postfixParser) forgetMessage(id []byte) {
	key := p.queueKey(id)
	p.clientsByQueueID.remove(key)
	p.transit.remove(key)
	p.outgoing.reinjectedMessages.remove(key)
}
