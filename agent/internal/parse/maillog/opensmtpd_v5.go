package maillog

import "bytes"

// version5 reads what OpenSMTPD 5.x writes behind "smtp-in: ":
//
//	New session ID from host NAME [IP]
//	Failed command on session ID: "TEXT" => RESULT
//	Accepted message M on session ID: from=<S>, to=<R>, size=N, ndest=N, proto=P
//	Accepted authentication for user U on session ID
//	Closing session ID
func (p *opensmtpd) version5(b []byte, e *Event) bool {
	if c, ok := cut(b, "New session "); ok {
		return p.newSession(c, e)
	}
	if c, ok := cut(b, "Failed command on session "); ok {
		id, c, ok := sessionID(c)
		if !ok || !p.session(p.queueKey(id), e) {
			return false
		}
		c, ok = cut(c, `: "`)
		i := last(c, `" => `)
		if !ok || i < 0 {
			return false
		}
		p.failed(c[:i], c[i+len(`" => `):], e)
		return true
	}
	if c, ok := cut(b, "Accepted "); ok {
		if d, ok := cut(c, "message "); ok {
			return p.acceptedMessage(d, e)
		}
		c, ok = cut(c, "authentication for user ")
		return ok && p.acceptedLogin(c, e)
	}
	e.Kind = LostConnection
	c, ok := cut(b, "Closing session ")
	if ok {
		e.Kind = Disconnect
	} else if c, ok = cut(b, "Received disconnect from session "); !ok {
		if c, ok = cut(b, "Disconnecting session "); !ok {
			return false
		}
	}
	id, _, ok := sessionID(c)
	if !ok || !p.session(p.queueKey(id), e) {
		return false
	}
	p.sessions.remove(p.queueKey(id))
	return true
}

func (p *opensmtpd) newSession(b []byte, e *Event) bool {
	id, b, ok := sessionID(b)
	if !ok {
		return false
	}
	if b, ok = cut(b, " from host "); !ok {
		return false
	}
	b, ok = cut(b[run(b, aHost, 256):], " [")
	b, _ = cut(b, "IPv6:")
	n := bytes.IndexByte(b, ']')
	if !ok || n < 0 || n+1 != len(b) {
		return p.begin(p.queueKey(id), e.Source, false, e)
	}
	a, ok := parseAddr(b[:n])
	return p.begin(p.queueKey(id), a, ok, e)
}

func (p *opensmtpd) acceptedMessage(b []byte, e *Event) bool {
	n := bytes.IndexByte(b, ' ')
	if n < 0 || n > 32 {
		return false
	}
	b, ok := cut(b[n:], " on session ")
	if !ok {
		return false
	}
	id, b, ok := sessionID(b)
	if !ok || !p.session(p.queueKey(id), e) {
		return false
	}
	e.Kind, e.Count = Delivered, 1
	if w := p.sessions.entry(p.queueKey(id)); !w.noTraps && p.traps.mailed(b) {
		e.Kind = Trap
	}
	return true
}

func (p *opensmtpd) acceptedLogin(b []byte, e *Event) bool {
	const on = " on session "
	i := last(b, on)
	if i < 0 || len(b) > whole || len(b) != i+len(on)+16 { // U is the client's, so the id must end the line
		return false
	}
	key := p.queueKey(b[i+len(on):])
	if !p.session(key, e) {
		return false
	}
	e.Kind = AuthSuccess
	p.setLogin(b[:i], e)
	p.loggedIn(key, e)
	return true
}
