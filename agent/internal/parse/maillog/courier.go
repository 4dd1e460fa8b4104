package maillog

import "bytes"

// courier reads the lines of Courier, and the logins of Cyrus, which logs under the same tags. Courier writes its clients as
// ip=[::ffff:192.0.2.1] (imapd, pop3d) or relay=::ffff:192.0.2.1 (courieresmtpd). Its logins are in courier_login.go.
type courier struct {
	*shared
	mailboxes mailboxes
}

func (p *courier) parse(h *header, e *Event) bool {
	tag, m := h.tag, h.msg
	if i := bytes.LastIndexByte(tag, '/'); i >= 0 {
		tag = tag[i+1:] // cyrus/imap
	}
	switch string(tag) {
	case "courieresmtpd", "esmtpd":
		if !p.smtp(m, e) {
			return false
		}
		// "from=<S>,to=<R>: ..."
		if _, s, ok := bytes.Cut(m, []byte("from=<")); ok && !automatic(upTo(s)) && p.traps.behind(s, markComma) {
			e.Kind = Trap
		}
		return true
	case "courierd":
		return p.queue(m, e)
	case "courieresmtp", "courierlocal":
		if p.out.wanted {
			p.delivered(m, e)
		}
		return false
	}
	e.mailbox = true
	return p.mailbox(h, tag, e)
}

// firstIP reads an address up to end.
func firstIP(b []byte, end byte, e *Event) (rest []byte, ok bool) {
	n := bytes.IndexByte(b[:min(len(b), 100)], end)
	if n < 0 {
		return nil, false
	}
	e.Source, ok = parseAddr(b[:n])
	return b[n+1:], ok
}

// smtp reads "started,ip=[IP]" and "error,relay=IP,[port=N,][ident=I,]{from=<S>,to=<R>: NNN text|msg="NNN text",cmd: TEXT}".
func (p *courier) smtp(m []byte, e *Event) bool {
	if b, ok := cut(m, "started,ip=["); ok {
		e.Kind = Connect
		_, ok = firstIP(b, ']', e)
		return ok
	}
	b, ok := cut(m, "error,relay=")
	if !ok {
		return false
	}
	if b, ok = firstIP(b, ',', e); !ok {
		return false
	}
	var session uint64
	if c, ok := cut(b, "port="); ok {
		if c, b, ok = bytes.Cut(c, []byte(",")); !ok {
			return false
		}
		session = p.queueKey(c)
	}
	if has(b, "ident=") { // the client's host says this, and may say anything
		i := bytes.Index(b, []byte(",from=<"))
		if i < 0 {
			i = bytes.Index(b, []byte(`,msg="`))
		}
		b = b[i+1:]
	}
	if c, ok := cut(b, `msg="`); ok {
		p.command(c, e)
		return true
	}
	e.Kind = Other
	if !has(b, "from=<") {
		return true
	}
	// The text stands behind the last ">: ". S and R cannot hold another: Courier writes blanks for special characters in
	// them, but for some versions. An address of 128 bytes and more ends in dots instead.
	i, n := last(b, ">: "), len(">: ")
	if i < 0 {
		i, n = bytes.Index(b, []byte("...: ")), len("...: ")
	}
	if i < 0 {
		return true
	}
	_, r, _ := bytes.Cut(b[:i+1], markComma)
	to := upTo(r) // nil if it is truncated, because many recipients would then look the same
	switch e.Kind = courierReply(b[i+n:]); e.Kind {
	case UnknownRecipient:
		e.Automatic, e.User = automatic(upTo(b[len("from=<"):])), p.recipientHash(to)
	case RelayDenied:
		if e.SameMessage = p.relay.repeats(e, session); len(to) > 0 {
			e.User = p.relayedHash(to, lastAt(to))
		}
	case ProtocolError:
		e.Kind = Other // a mistyped address
	}
	return true
}

// command reads `NNN text",cmd: TEXT`, a refused command.
func (p *courier) command(b []byte, e *Event) {
	if has(b, "535 Authentication rejected") { // AUTH is not offered
		e.Kind, e.Untried = AuthFailure, true
		return
	}
	if e.Kind = courierReply(b); e.Kind != AuthFailure {
		if _, cmd, _ := bytes.Cut(b, []byte(`",cmd: `)); e.Kind == ProtocolError && inTransaction(cmd) {
			e.Kind = Other
		}
		return
	}
	if _, login, ok := bytes.Cut(b, []byte(`",cmd: AUTH `)); ok {
		// "MECHANISM[ INITIAL][ USER]": the user is the last of two words, or what stands behind the second of three.
		_, user, _ := bytes.Cut(login, []byte(" "))
		_, u, both := bytes.Cut(user, []byte(" "))
		if both {
			user = u
		}
		if p.setLogin(user, e); !both && encoded(user) {
			e.Login = nil // an initial response without a user, which may hold a password
		}
	}
}

// courierReply says what "NNN text" is about.
func courierReply(b []byte) Kind {
	rc, text := splitReply(b)
	text = text[:min(len(text), 512)]
	switch {
	case len(b) < 4 || b[0] == '4':
		if containsFold(text, "greylist") {
			return Greylisted
		}
		return Other
	case has(b, "535"):
		if has(text, "Authentication required") || ourAuthFault(text) { // the first: a command without a login, and nobody has tried one
			return Other
		}
		return AuthFailure
	case has(text, "User <"): // the recipient follows, which may hold any word
		return UnknownRecipient
	case containsFold(text, "relay"):
		return RelayDenied
	case containsFold(text, "user") && containsFold(text, "unknown"), noSuchRecipient(text, rc.hard):
		return UnknownRecipient
	case namesList(text), containsFold(text, "http:", "https:"):
		return listing(text)
	case has(b, "500"), has(b, "501"), has(b, "502"), has(b, "503"), has(b, "504"), has(b, "554 Syntax error"):
		return ProtocolError
	case has(b, "517"), containsFold(text, "sender"):
		return SenderReject
	case ourFault(text):
		return Other
	case rc.hard && aboutSpam(text):
		return SpamReject
	}
	return Other
}

// queue reads "newmsg,id=ID: ..." and "started,id=ID,from=<S>,module=M,host=H,addr=<R>", which is a delivery.
func (p *courier) queue(m []byte, e *Event) bool {
	if b, ok := cut(m, "newmsg,id="); ok {
		id, ok := p.newMessage(b, e)
		if ok {
			p.transit.follow(p.queueKey(id), e, e.Submission)
		}
		if p.out.wanted {
			p.noteSender(b, e)
		}
		return ok
	}
	b, ok := cut(m, "started,id=")
	if !ok || !p.transit.follows {
		return false
	}
	id, b, ok := bytes.Cut(b, []byte(",from=<"))
	if !ok {
		return false
	}
	w := p.transit.look(p.queueKey(id), e.Time.Unix())
	i := last(b, ",addr=<")
	if w == nil || i < 0 {
		return false
	}
	if w.from == ByProgram {
		return false // there is no source
	}
	w.noTraps = w.noTraps || automatic(upTo(b))
	to := upTo(b[i+len(",addr=<"):])
	return p.transit.recipient(w, to, to, true, e)
}

// newMessage reads "ID[, auth=USER]: dns; HELO (NAME [IP])" or "... ([IP])". HELO is the client's. NAME is not, and the
// line ends with Courier's own words. If HELO is so long that they are missing, nobody gets the credit.
func (p *courier) newMessage(b []byte, e *Event) (id []byte, ok bool) {
	n := bytes.IndexAny(b[:min(len(b), 80)], ":,")
	if n < 0 || len(b) > whole {
		return nil, false
	}
	id, b = b[:n], b[n:]
	user, login := cut(b, ", auth=")
	if login {
		if n = bytes.IndexByte(user, ':'); n < 0 {
			return nil, false
		}
		user, b = user[:n], user[n:]
	}
	if b, ok = cut(b, ": dns; "); !ok {
		return nil, false
	}
	if b, ok = bytes.CutSuffix(b, []byte("])")); !ok {
		return nil, false
	}
	i := bytes.LastIndexByte(b, '[')
	if i < 0 {
		return nil, false
	}
	c := b[:i]
	if len(c) > 0 && c[len(c)-1] == ' ' {
		c = c[:len(c)-1]
		n := len(c)
		for len(c) > 0 && isHost(c[len(c)-1]) {
			c = c[:len(c)-1]
		}
		if len(c) == n { // a blank behind no name
			return nil, false
		}
	}
	if !bytes.HasSuffix(c, []byte(" (")) {
		return nil, false
	}
	if e.Kind, e.Count = Delivered, 1; login {
		e.Kind, e.WithMessage, e.Submission, e.loginOnMX = AuthSuccess, true, true, true // the log does not name the port
		p.setLogin(user, e)
	}
	e.Source, ok = parseAddr(b[i+1:])
	return id, ok
}
