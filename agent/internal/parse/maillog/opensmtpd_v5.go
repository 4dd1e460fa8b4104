package maillog

// parseV5 parses the text that OpenSMTPD 5.x logs after "smtp-in: ":
//
//	New session ID from host NAME [IP]
//	Failed command on session ID: "TEXT" => RESULT
//	Accepted message M on session ID: from=<S>, to=<R>, size=N, ndest=N, proto=P
//	Accepted authentication for user U on session ID
//	Closing session ID
func (p *opensmtpdParser) parseV5(b []byte, e *Event) bool {
	if rest, ok := cutPrefix(b, "New session "); ok {
		return p.parseV5NewSession(rest, e)
	}
	if rest, ok := cutPrefix(b, "Failed command on session "); ok {
		return p.parseV5FailedCommand(rest, e)
	}
	if rest, ok := cutPrefix(b, "Accepted message "); ok {
		return p.parseV5AcceptedMessage(rest, e)
	}
	if rest, ok := cutPrefix(b, "Accepted authentication for user "); ok {
		return p.parseV5AcceptedLogin(rest, e)
	}

	rest, ok := cutAnyPrefix(b, "Closing session ", "Received disconnect from session ", "Disconnecting session ")
	if !ok {
		return false
	}
	session, _ := p.cutV5Session(rest, e)
	if session == nil {
		return false
	}

	p.sessions.remove(session.key)
	e.Kind = LostConnection
	if hasPrefix(b, "Closing ") {
		e.Kind = Disconnect
	}
	return true
}

// cutV5Session is like findSession for the session whose ID begins b. It also returns the text after the ID.
func (p *opensmtpdParser) cutV5Session(b []byte, e *Event) (session *pendingEntry, rest []byte) {
	id, rest, ok := cutSessionID(b)
	if !ok {
		return nil, nil
	}
	return p.findSession(p.queueKey(id), e), rest
}

func (p *opensmtpdParser) parseV5NewSession(b []byte, e *Event) bool {
	id, b, hasID := cutSessionID(b)
	b, hasHost := cutPrefix(b, " from host ")
	if !hasID || !hasHost {
		return false
	}

	b, isBracketed := cutPrefix(skipHostName(b), " [")
	client, rest, ok := parseAddrUntil(trimPrefix(b, "IPv6:"), "]")
	if !isBracketed || !ok || len(rest) > 0 {
		p.sessions.remove(p.queueKey(id)) // an older session with the same ID
		return false
	}

	p.beginSession(p.queueKey(id), client, e)
	return true
}

func (p *opensmtpdParser) parseV5FailedCommand(b []byte, e *Event) bool {
	session, b := p.cutV5Session(b, e)
	b, isQuoted := cutPrefix(b, `: "`)
	command, result, hasResult := cutLast(b, `" => `)
	if session == nil || !isQuoted || !hasResult {
		return false
	}

	p.parseFailedCommand(command, result, e)
	return true
}

func (p *opensmtpdParser) parseV5AcceptedMessage(b []byte, e *Event) bool {
	id, b, _ := cut(b, " ")
	b, ok := cutPrefix(b, "on session ")
	if !ok || len(id) > 32 {
		return false
	}
	session, b := p.cutV5Session(b, e)
	if session == nil {
		return false
	}

	e.Kind = Delivered
	e.Count = 1
	if !session.trapExempt && p.traps.matchOpenSMTPDMessage(b) {
		e.Kind = Trap
	}
	return true
}

func (p *opensmtpdParser) parseV5AcceptedLogin(b []byte, e *Event) bool {
	// The client controls the user name, so the ID must end the line.
	user, id, _ := cutLast(b, " on session ")
	if len(id) != sessionIDLen || len(b) > maxUntruncatedLen {
		return false
	}
	session := p.findSession(p.queueKey(id), e)
	if session == nil {
		return false
	}

	e.Kind = AuthSuccess
	p.setLogin(user, e)
	p.recordLogin(session, e)
	return true
}
