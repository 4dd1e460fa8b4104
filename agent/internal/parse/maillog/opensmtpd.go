package maillog

import (
	"bytes"
	"net/netip"
)

// opensmtpd reads the lines of OpenSMTPD 5 and later. Since 6.4 it names the client once, when it connects:
//
//	ID smtp connected address=IP host=NAME
//	ID smtp failed-command command="TEXT" result="550 Invalid recipient: <R>"
//	ID smtp disconnected reason=quit
//
// So sessions are remembered by their 16 hex digits. A line of a session whose beginning was not seen is no event. 6.0 to
// 6.3 write the address on every line ("ID smtp event=failed-command address=IP host=NAME ..."). For 5.x see
// opensmtpd_v5.go.
//
// The address stands in front of everything that the client wrote. TEXT has its quotes escaped, but not in 6.8 and 7. So
// the last result= counts: no text behind it has a blank of the client's.
type opensmtpd struct {
	*shared
	sessions pending // session id -> client
}

func (p *opensmtpd) parse(h *header, e *Event) bool {
	if b, ok := cut(h.msg, "smtp-in: "); ok {
		return p.version5(b, e)
	}
	id, b, ok := sessionID(h.msg)
	if !ok {
		return false
	}
	if b, ok = cut(b, " smtp "); !ok { // mta, mda, ...: what we send
		if p.out.wanted {
			p.delivered(b, e)
		}
		return false
	}
	if c, ok := cut(b, "event="); ok {
		return p.version6(h, c, e)
	}
	what := b[:blank(b)]
	b = bytes.TrimPrefix(b[len(what):], []byte(" "))
	switch string(what) {
	case "connected":
		return p.connected(p.queueKey(id), b, e)
	case "failed-command", "bad-input", "authentication", "message", "disconnected":
	case "envelope":
		return p.transit.follows && p.envelope(p.queueKey(id), b, e)
	default:
		return false // tls, cert-check, ...
	}
	key := p.queueKey(id)
	a, b := clientFields(b)
	if !p.session(key, e) {
		if !a.IsValid() {
			return false
		}
		e.Source = a
	}
	if string(what) == "disconnected" {
		p.sessions.remove(key)
	}
	if !p.event(h, what, b, e) {
		return false
	}
	switch e.Kind {
	case AuthSuccess:
		p.loggedIn(key, e)
	case UnknownRecipient, RelayDenied, SenderReject, SpamReject:
		if w := p.sessions.entry(key); w != nil && w.noTraps { // it has logged in: a mistake of one of our users
			e.Kind, e.User = Other, 0
		}
	case Delivered:
		if w := p.sessions.entry(key); w != nil {
			w.fill(e)
		}
	}
	return true
}

// connected reads "address=IP host=NAME". A client without an address is local. Then the id may be that of an older session.
func (p *opensmtpd) connected(key uint64, b []byte, e *Event) bool {
	c, ok := cut(b, "address=")
	if !ok {
		return false
	}
	c = c[:blank(c)]
	a, ok := sessionAddr(c)
	if p.out.wanted && string(c) == "local" {
		p.fromProgram(key, nil, nil, e.Time.Unix())
	}
	return p.begin(key, a, ok, e)
}

// begin remembers the client of a new session.
func (p *opensmtpd) begin(key uint64, client netip.Addr, ok bool, e *Event) bool {
	if !ok {
		p.sessions.remove(key)
		return false
	}
	e.Kind, e.Source = Connect, client
	p.sessions.add(key, client, e.Time.Unix(), false)
	return true
}

// version6 reads "WHAT address=IP[ host=NAME] ...".
func (p *opensmtpd) version6(h *header, b []byte, e *Event) bool {
	what := b[:blank(b)]
	c, ok := cut(b[len(what):], " address=")
	if !ok {
		return false
	}
	n := blank(c)
	if e.Source, ok = sessionAddr(c[:n]); !ok {
		return false
	}
	c = c[n:]
	if d, ok := cut(c, " host="); ok {
		c = d[blank(d):]
	}
	return p.event(h, what, bytes.TrimPrefix(c, []byte(" ")), e)
}

// clientFields skips "addr=IP " and the like, with which later versions may name the client on every line.
func clientFields(b []byte) (a netip.Addr, rest []byte) {
	for len(b) > 0 && (b[0] == 'a' || b[0] == 'i' || b[0] == 's' || b[0] == 'h' || b[0] == 'p') {
		word, c, ok := cutSpace(b)
		if !ok {
			return a, b
		}
		name, value, _ := bytes.Cut(word, []byte("="))
		switch string(name) {
		case "addr", "address", "ip", "src":
			a, _ = sessionAddr(value)
		case "host", "port":
		default:
			return a, b
		}
		b = c
	}
	return a, b
}

// session finds the client of a session.
func (p *opensmtpd) session(key uint64, e *Event) bool {
	w := p.sessions.look(key, e.Time.Unix())
	if w == nil {
		return false
	}
	e.Source = w.source()
	return true
}

// sessionID reads the 16 hex digits that begin a line.
func sessionID(b []byte) (id, rest []byte, ok bool) {
	if len(b) < 16 || run(b, aHex, 16) < 16 {
		return nil, nil, false
	}
	return b[:16], b[16:], true
}

// sessionAddr reads IP or [IP].
func sessionAddr(b []byte) (netip.Addr, bool) {
	if len(b) > 2 && b[0] == '[' && b[len(b)-1] == ']' {
		b = bytes.TrimPrefix(b[1:len(b)-1], []byte("IPv6:"))
	}
	return parseAddr(b)
}

// envelope reads "evpid=X from=<S> to=<R>" of an accepted recipient.
func (p *opensmtpd) envelope(key uint64, b []byte, e *Event) bool {
	if p.out.wanted {
		p.noteEnvelope(key, b, e.Time.Unix())
	}
	_, s, ok := bytes.Cut(b, []byte(" from=<"))
	if !ok || !p.session(key, e) {
		return false
	}
	j := last(s, string(markTo))
	if j < 0 {
		return false
	}
	w := *p.sessions.entry(key) // a copy: the session may send more messages
	w.noTraps = w.noTraps || automatic(upTo(s))
	to := upTo(s[j+len(markTo):])
	return p.transit.recipient(&w, to, to, true, e)
}

// event reads what a line says of its session. The source is known.
func (p *opensmtpd) event(h *header, what, b []byte, e *Event) bool {
	switch string(what) {
	case "connected":
		e.Kind = Connect
	case "disconnected", "closed":
		e.Kind = LostConnection
		if has(b, "reason=quit") {
			e.Kind = Disconnect
		}
	case "message":
		e.Kind, e.Count = Delivered, 1
		if p.traps.mailed(b) {
			e.Kind = Trap
		}
	case "bad-input":
		e.Kind = ProtocolError
	case "authentication":
		return p.authentication(h, b, e)
	case "failed-command":
		b, ok := cut(b, `command="`)
		i := last(b, `" result="`)
		switch {
		case ok && i >= 0:
			p.failed(b[:i], bytes.TrimSuffix(b[i+len(`" result="`):], []byte(`"`)), e)
		case ok && len(b) > 512:
			e.Kind = ProtocolError // longer than a command may be, and so long that syslogd has cut off the result
		default:
			return false
		}
	default:
		return false
	}
	return true
}

// authentication reads "user=U result=R". The client wrote U. Nothing follows R. A failed AUTH command has a line of its
// own too.
func (p *opensmtpd) authentication(h *header, b []byte, e *Event) bool {
	i := last(b, " result=")
	if i < 0 || len(b) > whole {
		return false
	}
	u, ok := cut(b[:i], "user=")
	if !ok {
		return false
	}
	switch string(b[i+len(" result="):]) {
	case "ok":
		e.Kind = AuthSuccess
		p.setLogin(u, e)
	case "permfail":
		e.Kind, h.login.by = AuthFailure, byAuth
		p.setLogin(u, e)
	default:
		e.Kind = Other
	}
	return true
}

// loggedIn notes who has logged in in a session.
func (p *opensmtpd) loggedIn(key uint64, e *Event) {
	w := p.sessions.entry(key)
	if w == nil {
		return
	}
	w.noTraps, w.from, w.writer = true, ByLogin, uint32(e.User>>32)
	w.submission, w.loginOnMX = true, true // the log does not name the port
	if p.out.wanted {
		p.out.writers.note(w.writer, e.Login)
	}
}

// mailed says that the line of an accepted message names a trap: "from=<S>[,] to=<R>" of the versions before 6.4.
func (t *Traps) mailed(b []byte) bool {
	i := bytes.Index(b, []byte("from=<"))
	return t != nil && i >= 0 && !automatic(upTo(b[i+len("from=<"):])) && t.behind(b, markTo)
}

// failed reads a refused command. Of "RCPT TO:<R>" it notes R.
func (p *opensmtpd) failed(command, result []byte, e *Event) {
	if has(command, "AUTH") && has(result, "503 5.5.1 Invalid command: Command not supported") {
		e.Kind, e.Untried = AuthFailure, true
		return
	}
	e.Kind = failedCommand(command, result)
	_, r, _ := bytes.Cut(command, []byte(":<"))
	switch to := upTo(r); {
	case len(to) == 0:
	case e.Kind == UnknownRecipient:
		e.User = p.recipientHash(to)
	case e.Kind == RelayDenied:
		e.User, e.SameMessage = p.relayedHash(to, lastAt(to)), p.relay.repeats(e, 0)
	}
}

// failedCommand says why a command was refused.
func failedCommand(command, result []byte) Kind {
	rc, text := splitReply(result)
	if len(result) < 4 || result[0] == '4' { // our own fault, unless a filter asks the client to come back
		switch {
		case containsFold(text, "greylist"):
			return Greylisted
		case containsFold(text, "too many connections", "rate limit"):
			return RateLimit
		}
		return Other
	}
	if has(text, "Invalid recipient") || has(result, "524 5.2.4 Mailing list expansion problem") {
		// The first is also what a client hears that no rule matches, so a relay denied. The second is about an address
		// that a table of virtual users does not have.
		return UnknownRecipient
	}
	switch string(result[:3]) {
	case "535":
		if ourAuthFault(text) {
			return Other
		}
		return AuthFailure
	case "500", "501", "502", "503", "504", "555":
		if has(command, "EHLO") || has(command, "HELO") {
			return HeloReject
		}
		if inTransaction(command) || has(command, "AUTH ") { // AUTH: a mechanism that is not offered, or not without TLS
			return Other
		}
		return ProtocolError
	}
	switch {
	case ourFault(text):
		return Other
	case containsFold(text, "rdns", "reverse dns"):
		return NoRDNS
	case namesList(text):
		return listing(text)
	case containsFold(text, "relay"):
		return RelayDenied
	case noSuchRecipient(text, true):
		return UnknownRecipient
	case rc.hard && aboutSpam(text):
		return SpamReject
	case containsFold(text, "sender"):
		return SenderReject
	}
	return Other
}
