package maillog

import "bytes"

// refused reads what follows "H=": a refusal, and whether it names a trap. One that does not name its sender is no hit.
func (p *exim) refused(id, b []byte, e *Event) bool {
	c, ok := p.hostText(b, e)
	if !ok || len(c) == 0 || c[0] != ' ' {
		return false // a colon: what a host said that we deliver to
	}
	if !eximHost(c, e) {
		return false
	}
	from, to, text, hasSender, hasRcpt := markedRefusal(c)
	said, plain := recipientText(c, text)
	if failed := e.Kind == Other && ListError(said); (e.Kind == DNSBLReject || failed) && p.uncut {
		if !plain {
			said = greetedText(b[:len(b)-len(c)], c)
		}
		e.List = eximZone(said, e.Source)
		e.Failed = failed && e.List != nil
	}
	if p.out.wanted {
		p.refusedOurs(id, to, c, e)
	}
	if e.Kind == RelayDenied {
		e.SameMessage = p.relay.repeats(e, 0)
	}
	if e.Kind != UnknownRecipient && e.Kind != RelayDenied && e.Kind != DNSBLReject && (p.traps == nil || e.Submission) {
		return true
	}
	bounce, at := hasSender && automatic(from), lastAt(to)
	switch {
	case e.Kind == DNSBLReject:
		e.Automatic = bounce
	case e.Kind == UnknownRecipient:
		if e.Automatic = bounce; len(to) > 0 {
			e.User = p.recipientHashAt(to, at)
		}
	case e.Kind == RelayDenied && len(to) > 0:
		e.User = p.relayedHash(to, at)
	}
	if hasSender && hasRcpt && !bounce && !e.Submission && p.traps != nil && (p.traps.matchAt(to, at) || p.traps.behind(text, markRcpt)) {
		e.Kind = Trap
	}
	return true
}

// recipientText is the text of the access list in "... F=<S> rejected RCPT <R>: TEXT". rest is what follows "RCPT <". It is false if there may be more in
// front of it than that, which the client wrote.
func recipientText(b, rest []byte) (text []byte, ok bool) {
	_, text, ok = bytes.Cut(rest, []byte(">: "))
	head := b[:len(b)-len(text)]
	if !ok || bytes.Count(head, []byte("<")) != 2 || bytes.Count(head, []byte(">")) != 2 || bytes.ContainsAny(head, `"\`) {
		return nil, false
	}
	return text, true
}

// greetedText is the text of the access list for new connections. The client has not said anything by then, so there is no
// helo in HOSTTEXT. Other lines give nil.
func greetedText(host, b []byte) []byte {
	if bytes.IndexByte(host, '(') >= 0 {
		return nil
	}
	if c, ok := cut(b, " I=["); ok {
		b = c[blank(c):]
	}
	text, _ := cut(b, ` rejected connection in "connect" ACL: `)
	if len(text) == len(b) {
		return nil
	}
	return text
}

// refusedOurs notes a refusal of mail of our own side. fields is what follows the host.
func (p *exim) refusedOurs(id, to, fields []byte, e *Event) {
	kind, submission := e.Kind, e.Submission
	login := eximUser(fields, e)
	if e.Kind, e.Submission = kind, submission; len(login) == 0 && !p.out.ours(e.Source) || !bytes.Contains(fields, []byte(" rejected ")) {
		return
	}
	if len(login) > 0 && helosEnd(fields) {
		return
	}
	if p.refusedFor(login, id, to, e); bytes.Contains(fields, []byte(" temporarily rejected ")) {
		p.out.one.Result = Deferred
	}
}

// markedRefusal finds the sender and the recipient of other refusals by the words in front of them. text is what follows
// those of the recipient.
func markedRefusal(b []byte) (from, to, text []byte, hasSender, hasRcpt bool) {
	s, hasSender := behind(b, markSender)
	if text, hasRcpt = behind(b, markRcpt); !hasRcpt {
		text, hasRcpt = behind(b, markTaken)
	}
	return upTo(s), upTo(text), text, hasSender, hasRcpt
}

// eximHost reads what follows HOSTTEXT at the start of a message: fields and the verdict.
func eximHost(b []byte, e *Event) bool {
	b, sender, login := eximFields(b, e)
	c, hard, refused := eximRejected(b)
	if login && refused {
		e.Kind = Other // a mistake of one of our users
		return true
	}
	if sender && !refused {
		// The sender has an angle bracket in it.
		if i := bytes.Index(b, []byte("> rejected ")); i >= 0 {
			c, hard, refused = b[i+len("> rejected "):], true, true
		}
	}
	if refused {
		e.Kind = eximReject(c, hard)
		return true
	}
	e.Kind = Other
	if c, ok := cut(b, "dropped by "); ok {
		if i := bytes.Index(c, []byte(" ACL")); i >= 0 {
			if k := eximText(c[i+4:], true); k == RateLimit || k == DNSBLReject {
				e.Kind = k
			}
		}
		return true
	}
	if c, ok := cut(b, "RCPT "); ok {
		// "RCPT <R>: discarded by RCPT ACL": the client was told that it was taken.
		return bytes.Contains(c, []byte(": discarded by "))
	}
	// The first two say why, and the refusal has a line of its own. A verification callback leaves the third too.
	return has(b, "sender verify fail for ") || has(b, "sender verify defer for ") || has(b, "incomplete transaction ")
}

// eximRejected reads "[temporarily ]rejected ".
func eximRejected(b []byte) (rest []byte, hard, ok bool) {
	if c, ok := cut(b, "rejected "); ok {
		return c, true, true
	}
	c, ok := cut(b, "temporarily rejected ")
	return c, false, ok
}

// eximFields skips " NAME=value" up to the first word without a =. The values are the client's, so they may hide the
// verdict. But the address is known by now. sender: there was one in angle brackets. login: the client has logged in
// (A=).
func eximFields(b []byte, e *Event) (rest []byte, sender, login bool) {
	ident := false
	for len(b) > 0 && b[0] == ' ' {
		c := b[1:]
		n := run(c, aLetter, 8)
		if string(c[:n]) == "L" && has(c[n:], " ") {
			b = c[n:]
			continue
		}
		if n == 0 || n == len(c) || c[n] != '=' {
			return c, sender, login
		}
		name, value := c[:n], c[n+1:]
		sender = sender || has(value, "<")
		if n = eximValue(value); n < 0 {
			return nil, sender, login
		}
		b = value[n:]
		if value[0] == '<' || value[0] == '"' {
			continue
		}
		switch string(name) {
		case "I":
			e.Submission = submissionPort(value[:n])
		case "U":
			ident = true // the client's host says this, which may look like a login
		case "A":
			login = !ident
		}
	}
	return b, sender, login
}

// eximValue is the length of a value: a bare word, "quoted" or <bracketed>. It is -1 if the value has no end.
func eximValue(b []byte) int {
	if len(b) == 0 || b[0] != '<' && b[0] != '"' {
		return bytes.IndexByte(b, ' ')
	}
	end, quoted, i := byte('>'), false, 1
	if b[0] == '"' {
		end = '"'
	}
	for ; i < len(b) && (quoted || b[i] != end); i++ {
		if b[i] == '"' {
			quoted = !quoted
		} else if b[i] == '\\' && (quoted || end == '"') {
			i++
		}
	}
	if i >= len(b) {
		return -1
	}
	return i + 1
}

// submissionPort says whether "[IP]:PORT" is one of the ports where users log in.
func submissionPort(b []byte) bool {
	b = bytes.TrimSuffix(b, []byte(":"))
	return bytes.HasSuffix(b, []byte("]:587")) || bytes.HasSuffix(b, []byte("]:465"))
}

// eximReject reads "STAGE ...: TEXT" behind "rejected ". The administrator wrote TEXT. The usual texts and those of the
// default configuration are known.
func eximReject(b []byte, hard bool) Kind {
	stage := b[:blank(b)]
	if i := bytes.IndexByte(stage, ':'); i >= 0 {
		stage = stage[:i]
	}
	text := behindEcho(b)
	if has(b, "RCPT ") {
		text = behindEcho(b[len("RCPT "):])
	}
	k := eximText(text, hard)
	switch string(stage) {
	case "DATA", "after", "by", "during":
		if k == UnknownRecipient || k == RelayDenied {
			return Other
		}
		if hard && aboutSpam(text) {
			return SpamReject
		}
	}
	if k != None {
		return k
	}
	if hard {
		switch string(stage) {
		case "EHLO", "HELO":
			return HeloReject
		case "MAIL":
			return SenderReject
		case "VRFY", "EXPN":
			return ProtocolError
		}
	}
	return Other
}

// behindEcho skips "<echo>: " or everything up to the first ": ".
func behindEcho(b []byte) []byte {
	if i := bytes.IndexByte(b[:min(len(b), 32)], '<'); i >= 0 && (i == 0 || b[i-1] == ' ') {
		if t, ok := skipEcho(b[i:]); ok {
			return t
		}
		return nil
	}
	if i := bytes.Index(b, []byte(": ")); i >= 0 {
		return b[i+2:]
	}
	return nil
}

// What the texts of access lists are about, in the words that administrators use.
var (
	limitWords    = []string{"ratelimit", "rate limit", "too many connections"}
	greylistWords = []string{"greylist", "graylist", "grey-list"}
	calloutReply  = []string{"smtp error from remote mail server after rcpt to:<", "response to \"rcpt to:<"}
	ourFaultWords = []string{"callout", "may be blacklisted"} // cPanel says the last of the recipient's domain
	routeWords    = []string{"unrouteable address", "unrouteable mail"}
	relayWords    = []string{"relay not permitted", "not permitted to relay", "relaying denied", "relay access denied", "relaying not permitted",
		"relay attempt", "smtp auth is required"}
	listedWords = []string{"listed at ", "listed in ", "black list", "blacklist", "blocklist", "in an rbl", "dnsbl", "email blocked by ", "spamhaus"}
	rdnsWords   = []string{"reverse dns", "host lookup failed", "reverse lookup", "no ptr", "rdns"}
)

// eximText says what the text of an access list is about; None if it is not known. A temporary refusal is greylisting, a
// limit, or our own fault.
func eximText(text []byte, hard bool) Kind {
	text = text[:min(len(text), 512)]
	switch {
	case has(text, "Unrouteable address"), has(text, "Unknown user"), has(text, "No Such User Here"): // the most common ones
		if hard {
			return UnknownRecipient
		}
		return Other
	case containsFold(text, limitWords...):
		return RateLimit
	case !hard:
		if containsFold(text, greylistWords...) {
			return Greylisted
		}
		return Other
	case has(text, "Previous (cached) callout verification failure"): // the same guess once more
		return UnknownRecipient
	case containsFold(text, calloutReply...):
		if noMailboxThere(text) {
			return UnknownRecipient
		}
		return Other
	case containsFold(text, ourFaultWords...), ourFault(text) && len(text) > 0:
		return Other
	case containsFold(text, routeWords...), noSuchRecipient(text, true):
		return UnknownRecipient
	case containsFold(text, relayWords...):
		return RelayDenied
	case containsFold(text, listedWords...):
		return listing(text)
	case containsFold(text, "sender verif"):
		return SenderReject
	case containsFold(text, rdnsWords...):
		return NoRDNS
	case containsFold(text, "greylist"):
		return Greylisted
	}
	return None
}

// noMailboxThere reads what a host behind this one said of a recipient: "... after RCPT TO:<R>: 550 5.1.1 ..." or
// `response to "RCPT TO:<R>" from H [A] was: 550 5.1.1 ...`. R is the client's, who can only hide its own guess.
func noMailboxThere(text []byte) bool {
	_, said, ok := bytes.Cut(text, []byte(" was: "))
	if !ok {
		_, said, ok = bytes.Cut(text, []byte(">: "))
	}
	return ok && saysNoSuchRecipient(said)
}

// authFailed reads "[H=]HOSTTEXT: 535 Incorrect authentication data[ (set_id=U)]".
func (p *exim) authFailed(b []byte, e *Event) bool {
	b, _ = cut(b, "H=")
	b, ok := p.hostText(b, e)
	if !ok {
		return false
	}
	// " I=[LOCAL]:PORT U=ident: ". Ident is the client's.
	if c, ok := cut(b, " I="); ok {
		if i := bytes.IndexByte(c, ' '); i > 0 {
			e.Submission = submissionPort(c[:i])
		}
	}
	if b, ok = cut(b, ": "); !ok {
		if _, b, ok = bytes.Cut(b, []byte(": ")); !ok {
			return false
		}
	}
	e.Kind = Other
	c, usual := cut(b, "535 Incorrect authentication data")
	switch {
	case usual:
		if containsFold(c, "temporary", "internal error") { // the usual words have nothing else that ourAuthFault looks for
			return true
		}
	case !has(b, "5") || ourAuthFault(b[min(4, len(b)):]):
		return true // 435 Unable to authenticate at present
	case has(b, "501 "):
		// No password was tried: "501 Authentication cancelled", "501 Invalid base64 data".
		if has(b, "501 Invalid base64") {
			e.Kind = ProtocolError
		}
		return true
	}
	e.Kind = AuthFailure
	i := bytes.IndexByte(c, '(')
	if i >= 0 && !has(c[i:], "(set_id=") {
		i = bytes.Index(c, []byte("(set_id="))
	}
	if i >= 0 && c[len(c)-1] == ')' {
		p.setLogin(c[i+len("(set_id="):len(c)-1], e)
	}
	return true
}

// scanned reads "S H=HOSTTEXT P=proto [temporarily ]rejected by local_scan(): TEXT".
func (p *exim) scanned(b []byte, e *Event) bool {
	b, ok := fromHost(b[eximSender(b):])
	if !ok {
		return false
	}
	if b, ok = p.hostText(b, e); !ok {
		return false
	}
	b, _, login := eximFields(b, e)
	e.Kind = Other
	c, hard, ok := eximRejected(b)
	if hard && !login {
		e.Kind = eximReject(c, true)
	}
	return ok && has(c, "by local_scan()")
}
