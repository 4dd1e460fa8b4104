package maillog

import "bytes"

// parseCleanup parses a line from the cleanup daemon. Only content rejections yield events.
func (p *postfixParser) parseCleanup(m []byte, e *Event) bool {
	id, b, ok := cutQueueID(m)
	if !ok {
		return false
	}
	if b, ok := cutPrefix(b, "message-id="); ok {
		p.recordMUA(id, b)
		return false
	}
	if b, ok := cutPrefix(b, "info: "); ok {
		p.parseOriginatingScript(id, b, e.Time.Unix())
		return false
	}
	milter, byMilter := cutPrefix(b, "milter-reject: ")
	rule, byRule := cutPrefix(b, "reject: ")
	discarded := hasPrefix(b, "milter-discard: ") || hasPrefix(b, "discard: ")
	if !byMilter && !byRule && !discarded {
		return false
	}
	key := p.queueKey(id)
	w, known := p.clientsByQueueID.take(key, e.Time.Unix()) // the message will not be queued
	reply := rule
	switch {
	case byMilter: // the text is "CMD from CLIENT: REPLY; ..."
		n := commandLen(milter)
		c, ok := cutPrefix(milter[n:], " from ")
		if !ok || n == 0 {
			return false
		}
		if c, ok = parseClient(Other, c, e); !ok {
			return false
		}
		if reply, ok = cutPrefix(c, ": "); !ok {
			return false
		}
		e.Kind = classifyPostfixReply(reply, true)
	case !byRule || !parseContentReject(rule, e):
		return false
	}
	if known && w.source() == e.Source {
		w.copyClientTo(e)
	}
	if known && p.outgoingState.enabled {
		_, to, _, _ := parseEnvelope(reply)
		result := Rejected
		if byMilter && len(reply) > 0 && reply[0] == '4' {
			result = Deferred
		}
		p.transit.recordSender(&w, uint64(w.senderHash)<<32, nil, w.source())
		if w.senderKind != ExternalSender {
			p.recordOutgoing(&w, id, to, result, e.Time)
		}
	}
	if !(known && w.trapExempt) && p.traps.matchPostfixReply(reply) {
		e.Kind = Trap
	}
	return true
}

// parseContentReject parses a rejection by Postfix's header or body checks: "{header|body|...} TEXT from CLIENT;
// from=<S> to=<R> proto=P helo=<H>[: reason]". The client controls TEXT, S, R and H, on both sides of CLIENT. Postfix
// always writes "; from=<" after CLIENT, so that marker locates CLIENT if it occurs only once. Otherwise the line is
// ambiguous and yields no event.
func parseContentReject(b []byte, e *Event) bool {
	kind := b
	if i := bytes.IndexByte(b, ' '); i > 0 {
		kind = b[:i]
	}
	switch string(kind) {
	case "header", "body", "mime-header", "nested-header":
	default:
		return false
	}
	marker := []byte("; from=<")
	i := bytes.Index(b, marker)
	// The logged header or body text has at most 200 bytes, so a marker far into the line must be forged.
	if i < 0 || i > 560 || bytes.LastIndex(b, marker) != i {
		return false
	}
	head := b[:i]
	after := b[i+len(marker):]
	j := lastIndex(head, " from ")
	if j < 0 {
		return false
	}
	rest, ok := parseClient(Other, head[j+6:], e)
	if !ok || len(rest) != 0 {
		return false
	}
	// The line ends with the reason that the administrator configured.
	if r := lastIndex(after, ">: "); r >= 0 && mentionsSpam(after[r+3:]) {
		e.Kind = SpamReject
	}
	return true
}

// parseQmgr parses "QUEUEID: from=<S>, size=N, nrcpt=N (queue active)", which means that the message was accepted. The
// line recurs for a deferred message but counts only the first time. "QUEUEID: removed" ends the tracking of a message.
func (p *postfixParser) parseQmgr(m []byte, e *Event) bool {
	id, b, ok := cutQueueID(m)
	if !ok {
		return false
	}
	if s, ok := cutPrefix(b, "from=<"); ok && bytes.HasSuffix(b, []byte("(queue active)")) {
		key := p.queueKey(id)
		w, ok := p.emitDelivered(key, e)
		if !ok {
			return false
		}
		sender := untilClosingAngle(s)
		e.User = p.senderDomainHash(sender)
		if p.transit.enabled {
			on := p.transit.track(key, e, w.trapExempt || isAutomatedSender(sender))
			p.transit.recordSender(on, uint64(w.senderHash)<<32, sender, e.Source)
			on.muaHash = w.muaHash
			on.excludeAutoReply(sender)
			on.singleRecipient = bytes.HasSuffix(b, []byte(", nrcpt=1 (queue active)"))
		}
		return true
	}
	if string(b) == "removed" {
		p.forgetMessage(id)
	}
	return false
}

// parsePickup parses "QUEUEID: uid=N from=<S>", which Postfix logs for locally submitted mail. It discards any state
// for that queue ID, because Postfix may reuse the short ID of an abandoned SMTP session.
func (p *postfixParser) parsePickup(m []byte, now int64) {
	id, b, ok := cutQueueID(m)
	if !ok {
		return
	}
	uid, ok := cutPrefix(b, "uid=")
	if !ok {
		return
	}
	p.forgetMessage(id)
	if _, sender, _ := bytes.Cut(uid, []byte(" from=")); p.outgoingState.enabled && string(sender) != "<>" {
		p.trackProgramMessage(p.queueKey(id), uid[:countLeading(uid, classDigit, 10)], nil, now)
	}
}

func (p *postfixParser) forgetMessage(id []byte) {
	key := p.queueKey(id)
	p.clientsByQueueID.remove(key)
	p.transit.remove(key)
	if p.outgoingState.enabled {
		p.outgoingState.reinjectedMessages.remove(key)
	}
}

// parseDelivery parses a Postfix delivery line, "QUEUEID: to=<R>[, orig_to=<O>], relay=.., .., status=S (TEXT)". The
// addresses R and O come from the client or the administrator, and TEXT from the destination. The event's source is the
// client that submitted the message.
func (p *postfixParser) parseDelivery(m []byte, e *Event) bool {
	id, b, ok := cutQueueID(m)
	if !ok {
		return false
	}
	if b, ok = cutPrefix(b, "to=<"); !ok {
		return false
	}
	key := p.queueKey(id)
	w := p.transit.getUnexpired(key, e.Time.Unix())
	if w == nil {
		return false // the message was generated or forwarded locally
	}
	to, b, ok := bytes.Cut(b, []byte(">, "))
	if !ok {
		return false
	}
	origTo := to
	aliased := false
	if c, ok := cutPrefix(b, "orig_to=<"); ok {
		origTo, b, aliased = bytes.Cut(c, []byte(">, "))
		if !aliased {
			return false
		}
	}
	relay, status, _ := bytes.Cut(b, []byte(", status="))
	sent := hasPrefix(status, "sent (")
	reason, discarded := isDiscardedByFilter(relay, status)
	if p.outgoingState.enabled {
		if sent && isLocalDelivery(relay) {
			p.addLocalDomain(origTo)
		}
		if discarded || sent && hasPrefix(relay, "relay=none,") {
			p.recordOutgoing(w, id, origTo, Rejected, e.Time)
		} else if r, ok := parsePostfixStatus(status); ok && (r != Sent || !p.checkReinjected(w, relay, status, e.Time.Unix())) {
			p.recordOutgoing(w, id, origTo, r, e.Time)
		}
		if w.senderKind == ByProgram {
			return false // locally submitted mail has no client address
		}
	}
	if discarded {
		return p.revokeDelivery(key, w, origTo, reason, e)
	}
	if sent && hasPrefix(relay, "relay=none,") { // the discard service dropped the mail for this recipient
		if w.singleRecipient {
			return p.revokeDelivery(key, w, origTo, nil, e)
		}
		// The message's credit is kept, because its other recipients may have received it.
		return p.transit.emitRecipient(w, nil, origTo, false, e)
	}
	if c, ok := cutPrefix(relay, "relay="); ok && w.senderHash != 0 && sent && p.transit.emitOutboundDelivery(w, parseNextHopAddr(c), to, e) {
		return true
	}
	if p.transit.emitRecipient(w, to, origTo, hasPrefix(status, "sent "), e) {
		return true
	}
	text, bounced := cutPrefix(status, "bounced (")
	if !bounced || w.trapExempt || aliased || len(to) == 0 || !isLocalUnknownRecipient(relay, text) {
		// A bounce for an alias does not count, because the alias may point to a former user, which is not the client's
		// fault.
		return false
	}
	e.Kind, e.User, e.RevokesDelivery = UnknownRecipient, p.recipientHash(to), w.singleRecipient
	if w.singleRecipient {
		p.transit.remove(key)
	}
	return true
}

// checkReinjected reports whether a message went to a local content filter and was reinjected. If so, it tracks the new
// queue ID, whose lines give the final result.
func (p *postfixParser) checkReinjected(w *pendingEntry, relay, status []byte, now int64) bool {
	i := bytes.IndexByte(relay, '[')
	if i < 0 || !isInternalHost(relay[i:]) {
		return false
	}
	id := extractQueuedAsID(status)
	if len(id) == 0 {
		return false
	}
	key := p.queueKey(id)
	if key == w.key || p.clientsByQueueID.get(key) == nil && p.transit.get(key) == nil {
		return false // the next hop was an internal host, not a filter
	}
	p.trackReinjection(key, w, now)
	return true
}

// parsePostfixStatus returns the delivery result for the value of Postfix's status= field, such as "sent (TEXT)". It
// returns false for the statuses of address verification probes.
func parsePostfixStatus(status []byte) (r Result, ok bool) {
	switch word := status[:wordLen(status)]; string(word) {
	case "sent":
		return Sent, true
	case "deferred":
		return Deferred, true
	case "bounced":
		if _, remoteReply, ok := bytes.Cut(status, []byte("] said: ")); ok {
			return classifyRemoteRejection(remoteReply), true
		}
		if bytes.Contains(status, []byte("] refused to talk to me: ")) {
			return HostRejected, true
		}
		return Bounced, true
	}
	return 0, false
}

// isLocalDelivery reports whether a message was delivered to a mailbox: "relay=virtual",
// "relay=mx[private/dovecot-lmtp]", or port 24 of an internal host, which the Dovecot and Cyrus manuals use for LMTP.
func isLocalDelivery(relay []byte) bool {
	relay, ok := cutPrefix(relay, "relay=")
	if !ok || hasPrefix(relay, "none,") {
		return false
	}
	relay, _, _ = bytes.Cut(relay, []byte(","))
	i := bytes.IndexByte(relay, '[')
	return i < 0 || hasPrefix(relay[i:], "[private/") || bytes.HasSuffix(relay, []byte("]:24")) && isInternalHost(relay[i:])
}

// isLocalUnknownRecipient reports whether a local delivery agent or an internal host bounced a message because its
// recipient does not exist. The text is `unknown user: "X"` (local, virtual), "user unknown" (pipe), or "host H[A]
// said: 550 ... (in reply to RCPT TO command)" from an internal host or socket. Replies from external hosts are
// ignored.
func isLocalUnknownRecipient(relay, text []byte) bool {
	relay, ok := cutPrefix(relay, "relay=")
	if !ok {
		return false
	}
	i := bytes.IndexByte(relay, '[')
	if end := bytes.IndexByte(relay, ','); i < 0 || end >= 0 && end < i {
		return hasPrefix(text, "unknown user: \"") || hasPrefix(text, "user unknown")
	}
	if !hasPrefix(relay[i:], "[private/") && !isInternalHost(relay[i:]) {
		return false
	}
	_, remoteReply, ok := bytes.Cut(text, []byte("] said: "))
	return ok && bytes.HasSuffix(remoteReply, []byte("(in reply to RCPT TO command))")) && isUnknownRecipientReply(remoteReply)
}

// isInternalHost reports whether b begins with a bracketed loopback or private address.
func isInternalHost(b []byte) bool {
	a, _, ok := parseBracketedAddr(b)
	return ok && (a.IsLoopback() || a.IsPrivate())
}

// isDiscardedByFilter reports whether an after-queue content filter on an internal host discarded or rejected a
// message. The status is "sent (REPLY)", or "bounced (host H[A] said: 554 5.7.0 Reject, id=19-9 - spam ..." for amavis.
func isDiscardedByFilter(relay, status []byte) (reason []byte, ok bool) {
	if reply, sent := cutPrefix(status, "sent ("); sent {
		reason, ok = cutDiscardReply(reply)
	} else if hasPrefix(status, "bounced (host ") {
		_, reply, _ := bytes.Cut(status, []byte("] said: "))
		if matchesLayout(reply, "000 0.0.0 Reject, id=") && hasPrefix(reply, "554 5.7.") {
			reason = reply[len("554 5.7.0 Reject, id="):]
			ok = true
		}
	}
	if !ok {
		return nil, false
	}
	i := bytes.IndexByte(relay, '[')
	return reason, i >= 0 && hasPrefix(relay, "relay=") && isInternalHost(relay[i:])
}

// cutDiscardReply reports whether a content filter's reply accepts a message that the filter does not pass on, and
// returns the text of the reply. For example:
//
//	250 2.7.0 Ok, discarded, id=19-9 - spam   amavis
//	250 2.5.0 Ok, id=19-9, BOUNCE             amavis
//	250 2.7.0 BLOCKED (1A2B)                  Proxmox Mail Gateway
//
// The reply for a message that is passed on quotes that of the next hop, which has a queue ID.
func cutDiscardReply(reply []byte) (reason []byte, ok bool) {
	if !hasPrefix(reply, "250 ") {
		return nil, false
	}
	rc, text := splitReply(reply)
	if rc.subject == '0' && bytes.Contains(text, []byte("queued as ")) {
		return nil, false
	}
	// The verdict comes first. Later text, such as the name of an attachment or a recipient, is the client's.
	verdict := text[:min(indexAngleBracket(text), 48)]
	return text, containsFold(verdict, "discard", "blocked", "quarantined", ", bounce")
}

// classifyDiscard returns the kind of event for a message that a filter has discarded for the given reason.
func classifyDiscard(w *pendingEntry, reason []byte) Kind {
	isSpam := mentionsSpam(reason) || bytes.Contains(reason, []byte("UBE,")) || containsFold(reason, "infected")
	if isSpam && !w.trapExempt {
		return SpamReject
	}
	return Other // the message is a bounce, is from a local user, or has a forbidden attachment
}

// revokeDelivery fills e with an event that cancels the Delivered event of a message that a filter discarded. Only the
// message's first recipient yields this event.
func (p *postfixParser) revokeDelivery(key uint64, w *pendingEntry, origTo, reason []byte, e *Event) bool {
	p.transit.emitRecipient(w, nil, origTo, false, e)
	if e.Kind != Trap {
		e.Kind = classifyDiscard(w, reason)
	}
	e.RevokesDelivery = true
	p.transit.remove(key)
	return true
}
