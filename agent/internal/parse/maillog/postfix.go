package maillog

import (
	"bytes"
	"net/netip"
)

// postfix reads the lines of Postfix 2.3 and later. Each of its daemons has a reader of its own:
//
//	smtpd                      this file, postfix_reject.go and postfix_warning.go: talks to clients
//	postscreen                 postfix_postscreen.go: talks to clients before smtpd does
//	cleanup, qmgr, pickup      postfix_queue.go: take a message in
//	local, virtual, lmtp, ...  postfix_queue.go: deliver it, and name its recipients
//	saslauthd                  saslauthd.go: checks passwords for smtpd
//
// All other daemons speak of our destinations, of answers of DNS lists or of statistics. They give no events.
type postfix struct {
	*shared
	accepted pending  // queue id -> client, from the first accepted recipient until the message is in the queue
	peers    [64]peer // by process
	peer     *peer    // of the process that wrote the line being read
	asked    asked    // who failed to log in, where another program says it
}

// A peer is the client that a process of smtpd talks to, as most lines of a session have it: HOST[IP].
type peer struct {
	n    uint8 // length of text; 0 if it is too long or has a port, and is parsed for each line
	text [48]byte
	addr netip.Addr
	smtpdSession
}

// smtpdSession is what earlier lines have shown of a peer's current session.
type smtpdSession struct {
	connected   bool   // its "connect from" line was read
	left        bool   // the client disconnected after AUTH
	relayDenied bool   // a recipient was rejected with "Relay access denied"
	writer      uint32 // the user who logged in and sent a message, if Options.Outgoing is set; else 0
}

// A daemon is one of Postfix that is read.
type daemon uint8

const (
	unread daemon = iota
	smtpd
	postscreen
	cleanup
	qmgr
	pickup
	delivery
	saslauthd // not Postfix's own, see asked
)

// daemonOf takes the last element of a tag. In front of it stands the syslog_name, which may be anything. A tag "smtpd" with
// nothing in front is OpenSMTPD's.
func daemonOf(name []byte) daemon {
	switch string(name) {
	case "smtpd":
		return smtpd
	case "postscreen":
		return postscreen
	case "cleanup":
		return cleanup
	case "qmgr", "oqmgr":
		return qmgr
	case "pickup":
		return pickup
	case "lmtp", "local", "smtp", "virtual", "pipe", "error", "discard":
		return delivery
	}
	return unread
}

// submission says whether a syslog_name is that of a service where users log in. It goes by the names in master.cf: one
// element of the path is "submission", "submissions", "smtps", 465 or 587, or ends so ("postfix-submission").
func submission(path []byte) bool {
	if string(path) == "postfix" {
		return false
	}
	for len(path) > 0 {
		var el []byte
		el, path, _ = bytes.Cut(path, []byte("/"))
		if i := bytes.LastIndexByte(el, '-'); i >= 0 {
			el = el[i+1:]
		}
		switch string(el) {
		case "submission", "submissions", "smtps", "465", "587":
			return true
		}
	}
	return false
}

// reads says whether the lines of a daemon can be events. Most of a busy log's cannot.
func (p *postfix) reads(d daemon) bool { return d != unread && (d != delivery || p.transit.follows) }

func (p *postfix) parse(h *header, e *Event) bool {
	e.Submission = h.role.submission
	switch h.role.daemon {
	case smtpd:
		process := uint(0)
		for _, c := range h.pid {
			process = 10*process + uint(c)
		}
		p.peer = &p.peers[process%uint(len(p.peers))]
		return p.smtpd(h, e)
	case postscreen:
		return p.postscreen(h.msg, e)
	case cleanup:
		return p.cleanup(h.msg, e)
	case qmgr:
		return p.qmgr(h.msg, e)
	case delivery:
		return p.delivery(h.msg, e)
	case pickup:
		p.pickup(h.msg, e.Time.Unix())
	case saslauthd:
		p.saslauthd(h, e.Time.Unix())
	}
	return false
}

// smtpd reads the lines of the SMTP server. Postfix itself writes everything in front of the client. The only exceptions
// are two warnings about ETRN, see warning.
func (p *postfix) smtpd(h *header, e *Event) bool {
	m := h.msg
	if len(m) < 8 {
		return false
	}
	switch m[0] {
	case 'N':
		if b, ok := cut(m, "NOQUEUE: reject: RCPT from "); ok {
			return p.acted(nil, b, true, false, e)
		}
	case 'c':
		if b, ok := cut(m, "connect from "); ok {
			b, ok = p.client(Connect, b, e)
			return ok && ended(b, 0)
		}
	case 'd':
		if b, ok := cut(m, "disconnect from "); ok {
			return p.disconnect(b, e)
		}
	case 'w':
		if b, ok := cut(m, "warning: "); ok {
			return len(b) > 0 && p.warning(h, b, e)
		}
	case 'i':
		if b, ok := cut(m, "improper command pipelining after "); ok {
			return afterCommand(pipelined(b), b, ':', e)
		}
	case 'b':
		if b, ok := cut(m, "bare <LF> received after "); ok {
			return afterCommand(ProtocolError, b, ':', e)
		}
	case 'r':
		if b, ok := cut(m, "reject: RCPT from "); ok { // Postfix 1 wrote no NOQUEUE
			return p.acted(nil, b, true, false, e)
		}
	case 'S':
		if b, ok := cut(m, "SSL_accept error from "); ok {
			return onlyClient(LostConnection, b, ':', e)
		}
	case 'l', 't':
		if p.lost(m, e) {
			return true
		}
	case 'p':
		if proxied(m) {
			return p.proxied(h, m, e)
		}
	}
	id, b, ok := queueID(m)
	return ok && p.ofMessage(h, id, b, e)
}

// ofMessage reads what follows a queue id.
func (p *postfix) ofMessage(h *header, id, b []byte, e *Event) bool {
	switch b[0] {
	case 'c':
		if c, ok := cut(b, "client="); ok {
			return p.firstRecipient(h, id, c, e)
		}
	case 'l', 't':
		if p.lost(b, e) {
			return true
		}
	case 'a':
		if c, ok := cut(b, "abort: TLS from "); ok {
			return onlyClient(LostConnection, c, ':', e)
		}
	case 'p':
		if proxied(b) {
			return p.proxied(h, b, e)
		}
	}
	return p.action(id, b, e)
}

// ---- the client

// client reads HOST[IP] at the start of b in the lines that most sessions have several of. A process has one client at a
// time, so most often it is the one of the process's line before.
func (p *postfix) client(k Kind, b []byte, e *Event) (rest []byte, ok bool) {
	c := p.peer
	if n := int(c.n); n > 0 && n <= len(b) && string(b[:n]) == string(c.text[:n]) && !port(b[n:]) {
		e.Kind, e.Source, rest = k, c.addr, b[n:]
	} else if rest, ok = anyClient(k, b, e); !ok {
		return nil, false
	} else {
		if e.Source != c.addr {
			*c = peer{addr: e.Source}
		}
		if n := len(b) - len(rest); n <= len(c.text) && b[n-1] == ']' {
			c.n = uint8(copy(c.text[:], b[:n]))
		}
	}
	if k == Connect {
		c.smtpdSession = smtpdSession{connected: true}
	}
	return rest, true
}

// anyClient reads HOST[IP] at the start of b.
func anyClient(k Kind, b []byte, e *Event) (rest []byte, ok bool) {
	a, rest, ok := client(b)
	if !ok {
		return nil, false
	}
	e.Kind, e.Source = k, a
	return rest, true
}

// onlyClient reads a client that ends the line, or has the byte next behind it.
func onlyClient(k Kind, b []byte, next byte, e *Event) bool {
	rest, ok := anyClient(k, b, e)
	return ok && ended(rest, next)
}

func ended(rest []byte, next byte) bool {
	return len(rest) == 0 || next != 0 && rest[0] == next || len(bytes.TrimRight(rest, " ")) == 0
}

// lastClient reads "TEXT from C", where the client wrote TEXT. Nothing follows C, so the last " from " of the line is
// Postfix's own. TEXT has at most 100 bytes, so no syslogd cuts the line in front of C.
func lastClient(k Kind, b []byte, e *Event) bool {
	i := last(b, " from ")
	if i < 0 || i > 512 {
		return false
	}
	rest, ok := anyClient(k, b[i+6:], e)
	return ok && len(rest) == 0
}

// afterCommand reads "CMD[ (N bytes)] from C".
func afterCommand(k Kind, b []byte, next byte, e *Event) bool {
	c, ok := behindCommand(b)
	return ok && onlyClient(k, c, next, e)
}

// behindCommand skips "CMD[ (N bytes)] from ". CMD is Postfix's own word, not what the client sent.
func behindCommand(b []byte) ([]byte, bool) {
	i := command(b)
	if i == 0 {
		return nil, false
	}
	b = b[i:]
	if c, ok := cut(b, " ("); ok {
		n := 0
		for n < len(c) && (isDigit(c[n]) || n > 0 && c[n] == ' ' || isAlpha(c[n])) {
			n++
		}
		if b, ok = cut(c[n:], ")"); !ok {
			return nil, false
		}
	}
	return cut(b, " from ")
}

// command is the length of the command or stage name at the start of b.
func command(b []byte) int {
	n := 0
	for n < len(b) && n < 24 && (isUpper(b[n]) || b[n] == '-') {
		n++
	}
	return n
}

// queueID reads "NOQUEUE: " or "Q: ".
func queueID(b []byte) (id, rest []byte, ok bool) {
	n := run(b, anAlnum, 24)
	if n < 5 || n+2 >= len(b) || b[n] != ':' || b[n+1] != ' ' {
		return nil, nil, false
	}
	return b[:n], b[n+2:], true
}

// ---- the end of a session

// disconnect reads "C[ COMMAND=OK[/TOTAL]]...".
//
// "auth=0/5" is the only trace of logins on a service that takes none, or none before STARTTLS. Other logins had lines of
// their own, which have counted. A client that goes on to MAIL in the same session has only tested whether a password
// is needed. Three attempts count as one, because printers try every mechanism that they know.
//
// "auth=1" is the only trace of a successful login if no recipient was accepted in the session, see firstRecipient.
//
// Postfix before 3.0 writes no such numbers. There a client counts that hung up after AUTH.
func (p *postfix) disconnect(b []byte, e *Event) bool {
	b, ok := p.client(Disconnect, b, e)
	if !ok || !ended(b, ' ') {
		return false
	}
	n := 0
	if len(b) == 0 {
		if c := p.peer; c.left && c.addr == e.Source {
			c.left, n = false, 1
		}
	}
	for len(b) > 5 && (b[1] == 'e' || b[1] == 'h' || b[1] == 's') { // ehlo, helo, starttls
		b = b[1+blank(b[1:]):]
	}
	if c, ok := cut(b, " auth=0/"); ok && !succeeded(c, " mail=") {
		n, _ = repetitions(c)
	} else if has(b, " auth=1") && !succeeded(b, " rcpt=") {
		e.Kind, e.Count = AuthSuccess, 1
	}
	if n == 0 {
		return true
	}
	if n = p.logins.unreported(e.Source, n, e.Time.Unix()); n > 0 {
		e.Kind, e.Untried, e.Count = AuthFailure, true, (n+2)/3
	}
	return true
}

// succeeded reports whether the counters of a disconnect line show that a command succeeded at least once, as in
// " mail=1" or " rcpt=2/3". counter is the command's name with the space before it and the equals sign.
func succeeded(counters []byte, counter string) bool {
	i := last(counters, counter)
	return i >= 0 && len(counters) > i+len(counter) && counters[i+len(counter)] != '0'
}

// lost reads "{lost connection|timeout|too many errors} after CMD[ (N bytes)] from C".
func (p *postfix) lost(m []byte, e *Event) bool {
	kind := LostConnection
	b, hungUp := cut(m, "lost connection after ")
	if !hungUp {
		var ok bool
		if b, ok = cut(m, "timeout after "); !ok {
			if b, ok = cut(m, "too many errors after "); !ok {
				return false
			}
			kind = TooManyErrors
			if inTransaction(b) {
				kind = Other
			}
		}
	}
	c, ok := behindCommand(b)
	if !ok {
		return false
	}
	rest, ok := p.client(kind, c, e)
	if hungUp && has(b, "AUTH from ") {
		p.peer.left = ok
	}
	return ok && ended(rest, 0)
}

// pipelined returns the kind of "CMD from C[: TEXT]". TEXT is what the client sent without waiting for the reply.
func pipelined(b []byte) Kind {
	n := command(b)
	switch string(b[:n]) {
	case "QUIT":
		return Other
	case "CONNECT", "EHLO", "HELO", "NOOP", "STARTTLS":
		_, text, _ := bytes.Cut(b, []byte("]")) // of the client
		if _, text, ok := bytes.Cut(text, []byte(": ")); ok && isProbe(text) {
			return Other
		}
	}
	return ProtocolError
}

// ---- accepted messages

// firstRecipient reads "Q: client=C[, sasl_method=M][, sasl_username=U]...". Postfix writes it when it accepts the first
// recipient, and there is no message yet. So the client is remembered until qmgr has one. A login that worked is an event.
func (p *postfix) firstRecipient(h *header, id, b []byte, e *Event) bool {
	rest, ok := p.client(AuthSuccess, b, e)
	if !ok || len(rest) > 0 && rest[0] != ',' {
		return false
	}
	key := p.queueKey(id)
	if string(id) == "NOQUEUE" { // a filter stands in front of the queue, see proxied
		key = p.processKey(h)
	}
	ours := e.Submission || has(rest, ", sasl_") // people also log in on port 25
	w := p.accepted.add(key, e.Source, e.Time.Unix(), ours)
	w.noTraps, w.loginOnMX = ours, ours && !e.Submission
	// The fields have this order. orig_client comes later and is never read: XFORWARD may have brought it.
	if m, ok := cut(rest, ", sasl_method="); ok {
		i := bytes.IndexByte(m, ',')
		if i < 0 {
			return false
		}
		rest = m[i:]
	}
	u, ok := cut(rest, ", sasl_username=")
	if !ok {
		if p.out.wanted {
			p.fromFilter(key, rest, e)
		}
		return false
	}
	if i := bytes.Index(u, []byte(", ")); i >= 0 {
		u = u[:i]
	}
	p.setLogin(u, e)
	if w.writer, w.from = uint32(e.User>>32), ByLogin; p.out.wanted {
		p.out.writers.note(w.writer, u)
		if p.peer.addr == e.Source {
			p.peer.writer = w.writer
		}
	}
	return true
}

// fromFilter reads the first id of a message that a content filter gives back. The filter passes it on by XFORWARD, which
// Postfix takes from hosts that the administrator has named.
func (p *postfix) fromFilter(key uint64, b []byte, e *Event) {
	first, ok := cut(b, ", orig_queue_id=")
	if !ok || !e.Source.IsLoopback() && !e.Source.IsPrivate() {
		return
	}
	if w := p.transit.entry(p.queueKey(first[:run(first, anAlnum, 24)])); w != nil {
		p.filteredAs(key, w, e.Time.Unix())
	}
}

const proxyAccept, proxyReject = "proxy-accept: END-OF-MESSAGE: ", "proxy-reject: END-OF-MESSAGE: "

func proxied(b []byte) bool { return has(b, proxyAccept) || has(b, proxyReject) }

// proxied reads that a filter in front of the queue (smtpd_proxy_filter) took or refused a message. The line has no
// client. It is the one in "NOQUEUE: client=" of the same process, which serves one client at a time.
func (p *postfix) proxied(h *header, b []byte, e *Event) bool {
	if reply, ok := cut(b, proxyReject); ok {
		w, ok := p.accepted.take(p.processKey(h), e.Time.Unix())
		if !ok || len(reply) == 0 || reply[0] != '4' && reply[0] != '5' {
			return false // the filter hung up, which is our own fault
		}
		w.fill(e)
		e.Kind, e.Temporary = classify(reply, true), reply[0] == '4'
		if p.out.wanted {
			_, to, _, _ := envelope(reply)
			p.refusedFor(p.out.writers.name(w.writer), nil, to, e)
		}
		if !w.noTraps && p.traps.hits(reply) {
			e.Kind = Trap
		}
		return true
	}
	if reply, _ := cut(b, proxyAccept); len(reply) == 0 || reply[0] != '2' {
		return false
	}
	w, ok := p.deliver(p.processKey(h), e)
	if id := queuedAs(h.msg); ok && p.out.wanted && len(id) > 0 {
		p.transit.noteWriter(&w, uint64(w.writer)<<32, nil, e.Source)
		p.filteredAs(p.queueKey(id), &w, e.Time.Unix())
	}
	if ok && !w.noTraps && p.traps.hits(h.msg) {
		e.Kind = Trap
	}
	return ok
}

// deliver makes a Delivered of an accepted message. It counts once, whatever its number of recipients, and however often the
// line is repeated.
func (p *postfix) deliver(key uint64, e *Event) (w waiting, ok bool) {
	if w, ok = p.accepted.take(key, e.Time.Unix()); !ok {
		return w, false
	}
	w.fill(e)
	e.Kind, e.Count = Delivered, 1
	return w, true
}
