package maillog

import "bytes"

// action reads "ACTION: CMD from C: REPLY; ...". Only reject and milter-reject refuse something.
func (p *postfix) action(id, b []byte, e *Event) bool {
	n := 0
	for n < len(b) && n < 32 && (b[n]|0x20-'a' < 26 || b[n] == '_' || b[n] == '-') {
		n++
	}
	milter := string(b[:n]) == "milter-reject"
	act := milter || string(b[:n]) == "reject"
	b, ok := cut(b[n:], ": ")
	if !ok || n == 0 {
		return false
	}
	n = command(b)
	stage := b[:n]
	if b, ok = cut(b[n:], " from "); !ok || n == 0 {
		return false
	}
	ok = p.acted(id, b, act, stage[0] == 'D' || stage[0] == 'B' || string(stage) == "END-OF-MESSAGE", e)
	if milter {
		e.List = nil // whatever it says, it is not Postfix that has asked
	}
	return ok
}

// acted reads what follows "ACTION: CMD from ". With content, the whole message is refused and not one recipient.
func (p *postfix) acted(id, b []byte, refused, content bool, e *Event) bool {
	b, ok := p.client(Other, b, e)
	if !ok {
		return false
	}
	reply, ok := cut(b, ": ")
	if !ok {
		return false
	}
	authenticated := p.authenticated(id, e)
	if refused {
		e.Temporary = len(reply) > 0 && reply[0] == '4'
		if content {
			p.accepted.remove(p.queueKey(id))
		}
		if e.Kind = classify(reply, content); e.Kind == DNSBLReject || e.Kind == Other {
			e.List = postfixZone(reply, e.Source, smtpdListed)
			e.Failed = e.Kind == Other && e.List != nil
		}
	}
	var login []byte
	if n := len(reply); n > 0 && reply[n-1] != '>' {
		login = loggedIn(reply)
	}
	if refused && p.out.wanted {
		p.refusedOurs(id, reply, login, e)
	}
	if login != nil || authenticated {
		e.Kind = Other // a mistake of one of our users
		return true
	}
	if c := p.peer; e.Kind == RelayDenied && c.connected {
		e.SameMessage, c.relayDenied = c.relayDenied, true
	}
	if e.Kind != UnknownRecipient && e.Kind != RelayDenied && e.Kind != DNSBLReject && (e.Submission || p.traps == nil) {
		return true
	}
	from, to, rest, ok := envelope(reply)
	if !ok {
		return true
	}
	bounce, at := automatic(from), lastAt(to)
	switch e.Kind {
	case DNSBLReject:
		e.Automatic = bounce
	case UnknownRecipient:
		e.Automatic, e.Midway = bounce, !content && len(id) > 0 && string(id) != "NOQUEUE"
		if len(to) > 0 {
			e.User = p.recipientHashAt(to, at)
		}
	case RelayDenied:
		if len(to) > 0 {
			e.User = p.relayedHash(to, at)
		}
	}
	if !e.Submission && !bounce && p.traps != nil && p.traps.either(to, at, rest) {
		e.Kind = Trap // also if nothing was refused: people discard or hold the mail of a trap
	}
	return true
}

// authenticated reports whether the message with this queue ID came from a client that logged in, or on a submission
// service. A message has an ID from its first accepted recipient on.
func (p *postfix) authenticated(id []byte, e *Event) bool {
	if len(id) == 0 || string(id) == "NOQUEUE" {
		return false
	}
	w := p.accepted.entry(p.queueKey(id))
	return w != nil && w.submission && w.source() == e.Source
}

// refusedOurs notes a refusal of mail of our own side. Only Postfix 3.10 and later name the login in the line, but one who
// has sent a message in the same session is known.
func (p *postfix) refusedOurs(id, reply, login []byte, e *Event) {
	if login == nil && p.peer.addr == e.Source {
		login = p.out.writers.name(p.peer.writer)
	}
	if login == nil && !p.out.ours(e.Source) {
		return
	}
	if string(id) == "NOQUEUE" {
		id = nil
	}
	_, to, _, _ := envelope(reply)
	p.refusedFor(login, id, to, e)
}

// loggedIn reads who has logged in, if "... helo=<H>[ sasl_method=M sasl_username=U[ sasl_sender=X]]" ends with it. The client
// may write the same into H or in front of it. But then an angle bracket follows, as at the end of nearly all lines.
func loggedIn(reply []byte) []byte {
	const mark = "> sasl_method="
	i := last(reply, mark)
	if i < 0 || len(reply) > whole {
		return nil
	}
	method, user, ok := bytes.Cut(reply[i+len(mark):], []byte(" sasl_username="))
	user, _, _ = bytes.Cut(user, []byte(" sasl_sender="))
	if !ok || len(user) == 0 || bytes.IndexByte(method, ' ') >= 0 || bytes.IndexByte(user, '>') >= 0 || bytes.IndexByte(user, ' ') >= 0 {
		return nil
	}
	return user
}

// envelope reads "REPLY; from=<S>[,] to=<R>[,] proto=...". rest is what follows " to=<", or what follows R if R ends in it.
func envelope(reply []byte) (from, to, rest []byte, ok bool) {
	i := bytes.Index(reply, markFrom)
	if i < 0 {
		return nil, nil, nil, false
	}
	b := reply[i+len("; from=<"):]
	if i = angle(b); i == len(b) {
		return nil, nil, nil, true
	}
	if b[i] == '<' { // S has one inside, and may have anything
		from = upTo(b)
	} else {
		from, b = b[:i], b[i+1:]
	}
	if c, ok := cut(b, " to=<"); ok {
		rest = c
	} else if i = bytes.Index(b, markTo); i >= 0 {
		rest = b[i+len(" to=<"):]
	} else {
		return from, nil, nil, true
	}
	if i = angle(rest); i < len(rest) && rest[i] == '>' {
		return from, rest[:i], rest[i:], true
	}
	return from, upTo(rest), rest, true
}
