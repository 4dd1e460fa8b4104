package maillog

import "bytes"

// parseV5 parses the text that OpenSMTPD 5.x logs after "smtp-in: ":
//
//	New session ID from host NAME [IP]
//	Failed command on session ID: "TEXT" => RESULT
//	Accepted message M on session ID: from=<S>, to=<R>, size=N, ndest=N, proto=P
//	Accepted authentication for user U on session ID
//	Closing session ID
func (p *opensmtpdParser) parseV5(b []byte, e *Event) bool {
	if c, ok := cutPrefix(b, "New session "); ok {
		return p.parseV5NewSession(c, e)
	}
	if c, ok := cutPrefix(b, "Failed command on session "); ok {
		id, c, ok := cutSessionID(c)
		if !ok || !p.setSessionSource(p.queueKey(id), e) {
			return false
		}
		c, ok = cutPrefix(c, `: "`)
		i := lastIndex(c, `" => `)
		if !ok || i < 0 {
			return false
		}
		p.parseFailedCommand(c[:i], c[i+len(`" => `):], e)
		return true
	}
	if c, ok := cutPrefix(b, "Accepted "); ok {
		if d, ok := cutPrefix(c, "message "); ok {
			return p.parseV5AcceptedMessage(d, e)
		}
		c, ok = cutPrefix(c, "authentication for user ")
		return ok && p.parseV5AcceptedLogin(c, e)
	}
	e.Kind = LostConnection
	c, ok := cutPrefix(b, "Closing session ")
	if ok {
		e.Kind = Disconnect
	} else if c, ok = cutPrefix(b, "Received disconnect from session "); !ok {
		if c, ok = cutPrefix(b, "Disconnecting session "); !ok {
			return false
		}
	}
	id, _, ok := cutSessionID(c)
	if !ok || !p.setSessionSource(p.queueKey(id), e) {
		return false
	}
	p.sessions.remove(p.queueKey(id))
	return true
}

func (p *opensmtpdParser) parseV5NewSession(b []byte, e *Event) bool {
	id, b, ok := cutSessionID(b)
	if !ok {
		return false
	}
	if b, ok = cutPrefix(b, " from host "); !ok {
		return false
	}
	b, ok = cutPrefix(b[countLeading(b, classHost, 256):], " [")
	b, _ = cutPrefix(b, "IPv6:")
	n := bytes.IndexByte(b, ']')
	if !ok || n < 0 || n+1 != len(b) {
		return p.beginSession(p.queueKey(id), e.Source, false, e)
	}
	a, ok := parseAddr(b[:n])
	return p.beginSession(p.queueKey(id), a, ok, e)
}

func (p *opensmtpdParser) parseV5AcceptedMessage(b []byte, e *Event) bool {
	n := bytes.IndexByte(b, ' ')
	if n < 0 || n > 32 {
		return false
	}
	b, ok := cutPrefix(b[n:], " on session ")
	if !ok {
		return false
	}
	id, b, ok := cutSessionID(b)
	if !ok || !p.setSessionSource(p.queueKey(id), e) {
		return false
	}
	e.Kind = Delivered
	e.Count = 1
	if w := p.sessions.get(p.queueKey(id)); !w.trapExempt && p.traps.matchOpenSMTPDMessage(b) {
		e.Kind = Trap
	}
	return true
}

func (p *opensmtpdParser) parseV5AcceptedLogin(b []byte, e *Event) bool {
	const on = " on session "
	i := lastIndex(b, on)
	if i < 0 || len(b) > maxUntruncatedLen || len(b) != i+len(on)+16 { // the client controls the user name, so the ID must end the line
		return false
	}
	key := p.queueKey(b[i+len(on):])
	if !p.setSessionSource(key, e) {
		return false
	}
	e.Kind = AuthSuccess
	p.setLogin(b[:i], e)
	p.recordLogin(key, e)
	return true
}
