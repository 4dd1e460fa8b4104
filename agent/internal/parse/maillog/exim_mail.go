package maillog

import "bytes"

// accepted reads "S H=HOSTTEXT P=proto [X=.. CV=.. DN=".." ][A=auth[:id] ]S=size ...", the line of a message that came
// in. S is the client's and stands in front.
func (p *exim) accepted(id, b []byte, e *Event) bool {
	i := eximSender(b)
	if i == 0 {
		return false
	}
	sender := bare(b[:i])
	b, ok := fromHost(b[i:])
	if !ok { // U= of a local user, R= of a bounce
		if user, local := cut(b, " U="); local && len(sender) > 0 && p.out.wanted && has(user[blank(user):], " P=local") {
			user, at := user[:blank(user)], e.Time.Unix()
			p.fromProgram(p.queueKey(id), user, p.calls.take(p.pid, user, at), at)
			p.transit.entry(p.queueKey(id)).tool = eximTool(b)
		}
		return false
	}
	if b, ok = p.hostText(b, e); !ok {
		return false
	}
	if p.mailLogin(b, e); e.Kind == Delivered {
		e.User = p.senderHash(sender)
	}
	e.WithMessage = e.Kind == AuthSuccess
	if !p.transit.follows {
		return true
	}
	login, ours := uint64(0), e.Submission || e.Kind == AuthSuccess // people also log in on port 25
	if e.Kind == AuthSuccess {
		login = e.User
	}
	quiet := ours || automatic(sender)
	// "[from <S> ]for R R ..." ends the line with log_selector +received_recipients.
	if p.traps != nil && !quiet {
		if i := last(b, " for "); i >= 0 && p.traps.inList(b[i+len(" for "):]) {
			e.Kind, quiet = Trap, true
		}
	}
	w := p.transit.remember(p.queueKey(id), e, quiet)
	w.submission, w.loginOnMX = ours, ours && !e.Submission
	if p.transit.noteWriter(w, login, sender, e.Source); p.out.wanted && e.Login != nil {
		p.out.writers.note(w.writer, e.Login)
		w.tool = eximTool(b)
	}
	w.unlessAnswer(sender)
	return true
}

// eximSender is the length of the sender at the start of b, 0 if its end is not certain. Its local part may be quoted and
// hold any byte.
func eximSender(b []byte) int {
	i, quoted := 0, false
	for i < len(b) && (quoted || b[i] != ' ') {
		if b[i] == '"' {
			quoted = !quoted
		} else if b[i] == '\\' {
			i++
		}
		i++
	}
	if i >= len(b) || i > whole {
		return 0
	}
	return i
}

// mailLogin reads what follows the host of a message that came in. P= says whether the client has logged in.
func (p *exim) mailLogin(b []byte, e *Event) {
	e.Kind, e.Count = Delivered, 1
	user := eximUser(b, e)
	if e.Kind != AuthSuccess {
		return
	}
	if helosEnd(b) {
		e.Kind = Delivered
		return
	}
	p.setLogin(user, e)
}

// helosEnd says that a helo may end in b: ") [IP]". Then what stands in front, such as a login, may be the client's, who knows
// its own address. See exim and onlyHelo.
func helosEnd(b []byte) bool {
	for {
		i := bytes.IndexByte(b, ')')
		if i < 0 {
			return false
		}
		b = b[i+1:]
		if c, ok := cut(b, " "); ok {
			if _, _, ok = bracketed(c); ok {
				return true
			}
		}
	}
}

// eximUser finds the name of the client's login in A=. It counts if only Exim's own words stand in front: an ident, the name
// in a certificate or the name asked for in TLS may say anything.
func eximUser(b []byte, e *Event) (user []byte) {
	for len(b) > 3 && b[0] == ' ' {
		b = b[1:]
		end := blank(b)
		word := b[:end]
		switch string(b[:run(b, aLetter, 4)]) {
		case "I":
			e.Submission = submissionPort(word[min(2, len(word)):])
		case "P":
			if loginProtocol(word[min(2, len(word)):]) {
				e.Kind = AuthSuccess
			}
		case "X", "CV", "L", "K", "PRDR", "C", "Ci", "TFO":
			// Exim's own words
		case "A":
			_, user, _ = bytes.Cut(word, []byte(":"))
			user, _, _ = bytes.Cut(user, []byte(":")) // log_selector +smtp_mailauth
			return user
		default:
			return nil
		}
		b = b[end:]
	}
	return nil
}

// loginProtocol says that the client logged in, by the protocol in P= (protocols[] in Exim's smtp_in.c). essmtpa is a login on port
// 465 since 4.99. A message with SMTPUTF8 has "utf8" in front.
func loginProtocol(protocol []byte) bool {
	protocol, _ = cut(protocol, "utf8")
	switch string(protocol) {
	case "esmtpa", "esmtpsa", "essmtpa":
		return true
	}
	return false
}

// eximRefusal reads "... SMTP error from remote mail server after COMMAND: 550 TEXT".
func eximRefusal(b []byte) Result {
	_, b, ok := bytes.Cut(b, []byte(": SMTP error from remote mail server after "))
	if has(b, "initial connection") {
		return Unwelcome
	}
	if _, said, ended := bytes.Cut(b, []byte(": 5")); ok && ended {
		return refusalOf(b[len(b)-len(said)-1:])
	}
	return Bounced
}

// delivery reads "{=>|->|**|==} R[ <O>][:] ..." and "Completed". O is the address that R comes from.
func (p *exim) delivery(id, b []byte, e *Event) bool {
	key := p.queueKey(id)
	if has(b, "Completed") {
		p.transit.remove(key)
		return false
	}
	if len(b) < 4 || b[2] != ' ' {
		return false
	}
	sent := has(b, "=>") || has(b, "->")
	if !sent && !has(b, "**") && !has(b, "==") {
		return false
	}
	w := p.transit.look(key, e.Time.Unix())
	if w == nil {
		return false
	}
	result := Sent
	if !sent {
		if result = eximRefusal(b); b[0] == '=' {
			result = Deferred
		}
	}
	b = b[3:]
	if c, ok := cut(b, "blackhole ("); ok && sent && bytes.HasSuffix(c, []byte(" ACL discarded recipients)")) {
		p.recipientOf(w, id, nil, Refused, e.Time)
		// An access list threw the message away. Logins and bounces have no credit that could be taken back.
		if w.noTraps {
			return false
		}
		w.fill(e)
		e.Kind, e.Count, e.Undone = Other, 1, true
		p.transit.remove(key)
		return true
	}
	n := blank(b)
	to, b := b[:n], b[min(n+1, len(b)):]
	to = bare(bytes.TrimSuffix(to, []byte(":")))
	asked := to
	if c, ok := cut(b, "<"); ok {
		if c = upTo(c); c != nil {
			asked = c
		}
	}
	if bytes.IndexByte(to, '@') < 0 {
		to = asked // a local user, a file, a pipe
	}
	if sent && !bytes.Contains(b, []byte(" H=")) {
		p.takesFor(asked)
	}
	if p.recipientOf(w, id, asked, result, e.Time); w.from == ByProgram {
		return false // there is no source
	}
	if w.writer != 0 && sent {
		if _, host, ok := bytes.Cut(b, []byte(" H=")); ok && p.transit.writtenEvent(w, relayAddress(host), to, e) {
			return true
		}
	}
	return p.transit.recipient(w, to, asked, sent, e)
}
