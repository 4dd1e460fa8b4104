package maillog

// This file parses the verdicts of a before-queue filter (smtpd_proxy_filter). Their lines do not name the client. The
// client is taken from the earlier "NOQUEUE: client=" line of the same smtpd process, which serves one client at a
// time.

// parseProxyReject parses the filter's reply in a "proxy-reject" line.
func (p *postfixParser) parseProxyReject(reply []byte, e *Event) bool {
	message, ok := p.clientsByQueueID.take(p.process, e.Time.Unix())
	if !ok || !hasAnyPrefix(reply, "4", "5") {
		return false // the filter disconnected, which is a local error
	}

	e.Kind = classifyPostfixReply(reply, true)
	e.Temporary = reply[0] == '4'
	p.finishProxyRejection(&message, reply, e)
	return true
}

// parseProxyAccept parses the filter's reply in a "proxy-accept" line.
func (p *postfixParser) parseProxyAccept(reply []byte, e *Event) bool {
	if !hasPrefix(reply, "2") {
		return false
	}
	if reason, discarded := cutDiscardReply(textBefore(reply, postfixFromMarker)); discarded {
		return p.parseProxyDiscard(reply, reason, e)
	}

	message, ok := p.emitDelivered(p.process, e)
	if !ok {
		return false
	}

	if id := extractQueuedAsID(reply); p.outgoing.enabled && len(id) > 0 {
		p.identifySender(&message, message.loginHash(), nil)
		p.trackReinjection(p.queueKey(id), &message, e.Time.Unix())
	}
	if !message.trapExempt && p.traps.matchPostfixReply(reply) {
		e.Kind = Trap
	}
	return true
}

// parseProxyDiscard fills e for a message that the filter has accepted and discarded.
func (p *postfixParser) parseProxyDiscard(reply, reason []byte, e *Event) bool {
	message, ok := p.clientsByQueueID.take(p.process, e.Time.Unix())
	if !ok {
		return false
	}

	from, _, _, _ := parseEnvelope(reply)
	message.trapExempt = message.trapExempt || isAutomatedSender(from)
	e.Kind = classifyDiscard(&message, reason)
	p.finishProxyRejection(&message, reply, e)
	return true
}

// finishProxyRejection completes the event for a message that the filter has not passed on.
func (p *postfixParser) finishProxyRejection(message *pendingEntry, reply []byte, e *Event) {
	message.copyClientTo(e)

	if p.outgoing.enabled {
		login := p.outgoing.senderNames.lookup(message.senderHash)
		_, to, _, _ := parseEnvelope(reply)
		p.recordLocalRejection(login, nil, to, e)
	}
	if !message.trapExempt && p.traps.matchPostfixReply(reply) {
		e.Kind = Trap
	}
}
