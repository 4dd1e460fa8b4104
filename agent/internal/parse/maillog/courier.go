package maillog

import (
	"bytes"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
)

// courierParser parses Courier's log lines. It also parses Cyrus logins, because Cyrus uses the same syslog tags.
// Courier logs a client as ip=[::ffff:192.0.2.1] (imapd, pop3d) or relay=::ffff:192.0.2.1 (courieresmtpd). Logins are
// parsed in courier_login.go.
type courierParser struct {
	*commonState
	daemons recent.LRU[uint64, courierDaemonLog] // at most maxSessions
	// connections holds the connectionHash of the last maxSessions connections to imapd and pop3d. Closed connections need
	// not be removed, because an attacker cannot forge a line for one without knowing its port.
	connections recent.LRU[uint64, struct{}]
}

func (p *courierParser) parse(h *header, e *Event) bool {
	tag := h.tag
	m := h.msg
	if i := bytes.LastIndexByte(tag, '/'); i >= 0 {
		tag = tag[i+1:] // strip the prefix of a tag such as cyrus/imap
	}
	switch string(tag) {
	case "courieresmtpd", "esmtpd":
		if !p.parseSMTP(m, e) {
			return false
		}
		// Check whether the recipient R in "from=<S>,to=<R>: ..." is a spamtrap.
		if _, s, ok := bytes.Cut(m, []byte("from=<")); ok && !isAutomatedSender(untilClosingAngle(s)) && p.traps.matchAfterMarker(s, courierToMarker) {
			e.Kind = Trap
		}
		return true
	case "courierd":
		return p.parseQueueLine(m, e)
	case "courieresmtp", "courierlocal":
		if p.outgoingState.enabled {
			p.parseDeliveryResult(m, e)
		}
		return false
	}
	e.fromMailboxServer = true
	return p.parseMailboxLine(h, tag, e)
}

// parseSourceUntil parses the IP address at the start of b, up to the given delimiter byte, and stores it in e.Source.
func parseSourceUntil(b []byte, end byte, e *Event) (rest []byte, ok bool) {
	n := bytes.IndexByte(b[:min(len(b), 100)], end)
	if n < 0 {
		return nil, false
	}
	e.Source, ok = parseAddr(b[:n])
	return b[n+1:], ok
}

// parseSMTP parses these lines of courieresmtpd:
//
//	started,ip=[IP]
//	error,relay=IP,[port=N,][ident=I,]{from=<S>,to=<R>: NNN text|msg="NNN text",cmd: TEXT}
func (p *courierParser) parseSMTP(m []byte, e *Event) bool {
	if b, ok := cutPrefix(m, "started,ip=["); ok {
		e.Kind = Connect
		_, ok = parseSourceUntil(b, ']', e)
		return ok
	}
	b, ok := cutPrefix(m, "error,relay=")
	if !ok {
		return false
	}
	if b, ok = parseSourceUntil(b, ',', e); !ok {
		return false
	}
	var session uint64
	if c, ok := cutPrefix(b, "port="); ok {
		if c, b, ok = bytes.Cut(c, []byte(",")); !ok {
			return false
		}
		session = p.queueKey(c)
	}
	if hasPrefix(b, "ident=") { // the ident reply is controlled by the client's host
		i := bytes.Index(b, []byte(",from=<"))
		if i < 0 {
			i = bytes.Index(b, []byte(`,msg="`))
		}
		b = b[i+1:]
	}
	if c, ok := cutPrefix(b, `msg="`); ok {
		p.parseRejectedCommand(c, e)
		return true
	}
	e.Kind = Other
	if !hasPrefix(b, "from=<") {
		return true
	}
	// The SMTP reply follows the last ">: ". The sender and recipient cannot contain that string, because most Courier
	// versions replace special characters in them with spaces. Courier truncates an address of 128 bytes or more, and
	// the reply then follows "...: " instead.
	i := lastIndex(b, ">: ")
	n := len(">: ")
	if i < 0 {
		i = bytes.Index(b, []byte("...: "))
		n = len("...: ")
	}
	if i < 0 {
		return true
	}
	_, r, _ := bytes.Cut(b[:i+1], courierToMarker)
	// If Courier truncated the recipient, to is nil, because many different recipients would otherwise get the same
	// hash.
	to := untilClosingAngle(r)
	from := untilClosingAngle(b[len("from=<"):])
	e.Kind = classifyCourierReply(b[i+n:])
	if e.Kind == ProtocolError {
		e.Kind = Other // a syntax error in MAIL or RCPT is probably a mistyped address
	}

	e.setFault(b[i+n:])
	p.setRejectedRecipient(to, e)
	e.AutomatedSender = e.Kind == UnknownRecipient && isAutomatedSender(from)
	if e.isRelayAttempt() {
		e.Sender = p.envelopeSenderHash(from)
		e.SameMessage = p.lastRelayDenied.isRepeat(e, session)
	}
	return true
}

// parseRejectedCommand parses the end of a Courier error line, `NNN text",cmd: TEXT`, which holds the SMTP reply and
// the rejected command.
func (p *courierParser) parseRejectedCommand(b []byte, e *Event) {
	if hasPrefix(b, "535 Authentication rejected") { // the server does not offer AUTH
		e.Kind = AuthFailure
		e.PasswordUnchecked = true
		return
	}
	e.Kind = classifyCourierReply(b)
	if e.Kind != AuthFailure {
		if _, cmd, _ := bytes.Cut(b, []byte(`",cmd: `)); e.Kind == ProtocolError && isTransactionCommand(cmd) {
			e.Kind = Other
		}
		return
	}
	if _, login, ok := bytes.Cut(b, []byte(`",cmd: AUTH `)); ok {
		// The AUTH arguments are "MECHANISM[ INITIAL-RESPONSE][ USER]". If one word follows the mechanism, it is taken
		// as the user name. If more follow, the first is skipped and the rest is the user name.
		mechanism, user, _ := bytes.Cut(login, []byte(" "))
		p.step.mechanism = mechanism
		_, u, both := bytes.Cut(user, []byte(" "))
		if both {
			user = u
		}
		p.setLogin(user, e)
		if !both && mayBeBase64(user) {
			e.Login = nil // this is a SASL initial response, which may contain a password
		}
	}
}

// classifyCourierReply returns the event kind for the SMTP reply "NNN text".
func classifyCourierReply(b []byte) Kind {
	rc, text := splitReply(b)
	text = text[:min(len(text), 512)]
	switch {
	case len(b) < 4 || b[0] == '4':
		if containsFold(text, "greylist") {
			return Greylisted
		}
		return Other
	case hasPrefix(b, "535"):
		// These 535 replies do not indicate a wrong password.
		if hasPrefix(text, "Authentication required") || isAuthBackendError(text) {
			return Other
		}
		return AuthFailure
	case hasPrefix(text, "User <"): // checked first because the recipient that follows may contain any keyword
		return UnknownRecipient
	case containsFold(text, "relay"):
		return RelayDenied
	case containsFold(text, "user") && containsFold(text, "unknown"), mentionsUnknownRecipient(text, rc.permanent):
		return UnknownRecipient
	case mentionsDNSBL(text), containsFold(text, "http:", "https:"):
		return classifyDNSBLReply(text)
	case hasPrefix(b, "500"), hasPrefix(b, "501"), hasPrefix(b, "502"), hasPrefix(b, "503"), hasPrefix(b, "504"), hasPrefix(b, "554 Syntax error"):
		return ProtocolError
	case hasPrefix(b, "517"), containsFold(text, "sender"):
		return SenderReject
	case isLocalError(text):
		return Other
	case rc.permanent && mentionsSpam(text):
		return SpamReject
	}
	return Other
}

// parseQueueLine parses courierd's "newmsg,id=ID: ..." and the start of a delivery,
// "started,id=ID,from=<S>,module=M,host=H,addr=<R>".
func (p *courierParser) parseQueueLine(m []byte, e *Event) bool {
	if b, ok := cutPrefix(m, "newmsg,id="); ok {
		id, ok := p.parseNewMessage(b, e)
		if ok {
			p.transit.trackIfEnabled(p.queueKey(id), e, e.Submission)
		}
		if p.outgoingState.enabled {
			p.recordSender(b, e)
		}
		return ok
	}
	b, ok := cutPrefix(m, "started,id=")
	if !ok || !p.transit.enabled {
		return false
	}
	id, b, ok := bytes.Cut(b, []byte(",from=<"))
	if !ok {
		return false
	}
	w := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	i := lastIndex(b, ",addr=<")
	if w == nil || i < 0 {
		return false
	}
	if w.senderKind == ByProgram {
		return false // locally submitted mail has no client address
	}
	w.trapExempt = w.trapExempt || isAutomatedSender(untilClosingAngle(b))
	to := untilClosingAngle(b[i+len(",addr=<"):])
	return p.transit.emitRecipient(w, to, to, true, e)
}

// parseNewMessage parses "ID[, auth=USER]: dns; HELO (NAME [IP])" or "... ([IP])". The client controls HELO, so the
// address is read from the end of the line, which Courier writes. A line that is long enough to have been truncated
// yields no event.
func (p *courierParser) parseNewMessage(b []byte, e *Event) (id []byte, ok bool) {
	n := bytes.IndexAny(b[:min(len(b), 80)], ":,")
	if n < 0 || len(b) > maxUntruncatedLen {
		return nil, false
	}
	id = b[:n]
	b = b[n:]
	user, login := cutPrefix(b, ", auth=")
	if login {
		n = bytes.IndexByte(user, ':')
		if n < 0 {
			return nil, false
		}
		user, b = user[:n], user[n:]
	}
	if b, ok = cutPrefix(b, ": dns; "); !ok {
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
		for len(c) > 0 && isHostByte(c[len(c)-1]) {
			c = c[:len(c)-1]
		}
		if len(c) == n { // the space is not preceded by a host name
			return nil, false
		}
	}
	if !bytes.HasSuffix(c, []byte(" (")) {
		return nil, false
	}
	e.Kind = Delivered
	e.Count = 1
	if login {
		// Courier does not log the server port, so assume port 25.
		e.Kind = AuthSuccess
		e.WithMessage = true
		e.Submission = true
		e.loginOnMX = true
		p.setLogin(user, e)
	}
	e.Source, ok = parseAddr(b[i+1:])
	return id, ok
}
