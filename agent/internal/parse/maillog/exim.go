package maillog

import (
	"bytes"
	"net/netip"
)

// exim reads the lines of Exim 4. It logs to files of its own ("YYYY-MM-DD HH:MM:SS [+zzzz] [[pid]] message") or to syslog.
//
//	this file        how a line begins, and the client in it
//	exim_reject.go   refused commands, recipients, messages and logins
//	exim_mail.go      accepted messages and their deliveries
//	exim_duplicates.go    lines that Exim writes twice
//
// A client is HOSTTEXT: "[name ][(helo) ][IP][:PORT][ I=[LOCAL]:P][ U=ident]". Exim has verified the name. The helo is
// the client's. I= is our own address. With helo_accept_junk_hosts the helo may have any byte, and so imitate the address
// and all that follows. So there is no event if a second end of a helo with an address stands in the line. A client can
// hide its lines so, but not lay them on somebody else.
//
// Behind the id of a message, "H=" is most often the host that we deliver to. Such lines go on with a colon or words.
// Those about a client go on with NAME=value fields and the verdict.
type exim struct {
	*shared
	several bool    // see Options
	uncut   bool    // the line being read is so short that its end cannot be missing
	copies  pending // refusals that only one of Exim's logs has so far, see copied
	twice   twice
	calls   calls
	pid     []byte // of the line being read
}

// whole is how long a message may be for its end to be the end. No syslogd cuts a line before 1024 bytes, its header
// included. In a longer one the last words may be the client's.
const whole = 800

func (p *exim) parse(h *header, e *Event) bool {
	m, start, part, ownFile := h.msg, h.exim, false, h.mta == Exim
	if !ownFile {
		var ok bool
		if m, part, ok = h.eximSyslog(m); !ok {
			return false
		}
	}
	if len(m) < 12 {
		return false
	}
	p.pid = h.pid
	// The whole line counts: a long sender in front of a helo leaves little room too. Exim's own lines have up to 8 KB.
	n := len(h.msg) + h.blanks
	p.uncut = !part && n <= 7000 && (n <= whole || ownFile)
	if start.form == startsUnseen {
		start = eximStartOf(m)
	}
	ok := p.message(start, m, e)
	if !ownFile {
		p.torn = 0 // syslog has each of its lines apart, with a stamp of its own
	}
	if !ok {
		return false
	}
	if refusal(e.Kind) && (p.several || !ownFile) && p.isCopy(h, m, e) {
		e.Kind, e.Count, e.User = Other, 1, 0
		p.told = false
	}
	return true
}

// eximSyslog skips what Exim writes in front of a message to syslog only: "[1/3] " of a long line in parts, and a second
// stamp. Parts after the first begin anywhere in the text of a client, and are nothing.
func (h *header) eximSyslog(m []byte) (rest []byte, part, ok bool) {
	if len(m) > 6 && m[0] == '[' && isDigit(m[1]) {
		n := 1 + run(m[1:], aDigit, 4)
		if n+1 < len(m) && (m[n] == '/' || m[n] == '\\') && isDigit(m[n+1]) {
			if m[1] != '1' || n != 2 {
				return nil, true, false
			}
			n++
			if m, part = cut(m[n+run(m[n:], aDigit, 10-n):], "] "); !part {
				return nil, true, false
			}
		}
	}
	if len(m) > 20 && isDigit(m[0]) && m[4] == '-' {
		if n := stampLen(m); n > 0 {
			m = m[n+1:]
		}
	}
	return h.eximPid(m), part, true
}

// An eximStart is what a message begins with.
type eximStart struct {
	form eximForm
	row  uint8 // of eximLines, for startsWords
	n    uint8 // length of the beginning
}

type eximForm uint8

const (
	startsUnseen eximForm = iota // nobody has looked
	startsHost                   // "H="
	startsID                     // the id of a message and a blank
	startsAuth                   // "DRIVER authenticator failed for "
	startsSMTP                   // "SMTP " and a word of eximSMTP
	startsWords                  // a row of eximLines
	startsOther
)

// An eximLine is a message of fixed words and a client.
type eximLine struct {
	words string
	then  byte // what follows: 'i' an address without brackets, 'h' a name, more words and HOSTTEXT, 0 HOSTTEXT
	kind  Kind
}

var eximLines = [...]eximLine{
	{"no MAIL in SMTP connection from ", 0, LostConnection},
	{"no host name found for IP address ", 'i', Other}, // a warning; it rejects nothing
	{"no IP address found for host ", 'h', Other},
	{"unexpected disconnection while reading SMTP command from ", 0, LostConnection},
	{"unexpected EOF while reading SMTP command from ", 0, LostConnection},
	{"rejected EHLO from ", 0, HeloReject},
	{"rejected HELO from ", 0, HeloReject},
	{"rejected MAIL from ", 0, ProtocolError}, // no HELO or EHLO before
	{"refused connection from ", 0, Other},
	{"rejected connection from ", 0, Other},
	{"temporarily refused connection from ", 0, Other}, // smtp_accept_reserve or smtp_load_reserve
	{"temporarily rejected connection from ", 0, Other},
}

// eximSMTP are the second words of messages that begin with "SMTP ".
var eximSMTP = [...]string{"connection ", "call ", "syntax ", "protocol ", "command ", "data "}

const authenticator = " authenticator failed for "

// eximStartOf says what m begins with. Behind a stamp as Exim writes it, no line of another program begins so, see
// headers.ownFile.
func eximStartOf(m []byte) eximStart {
	other := eximStart{form: startsOther}
	if len(m) < 12 {
		return other
	}
	if m[0] == 'H' && m[1] == '=' {
		return eximStart{form: startsHost, n: 2}
	}
	if n := messageID(m); n > 0 {
		return eximStart{form: startsID, n: uint8(n)}
	}
	if len(m) < 24 { // the shortest of the others is "rejected EHLO from [::1]"
		return other
	}
	switch m[0] {
	case 'S':
		if b, ok := cut(m, "SMTP "); ok {
			for _, s := range eximSMTP {
				if has(b, s) {
					return eximStart{form: startsSMTP, n: uint8(len("SMTP "))}
				}
			}
			return other
		}
	case 'n', 'u', 'r', 't':
		for i := range eximLines {
			if words := eximLines[i].words; has(m, words) {
				return eximStart{startsWords, uint8(i), uint8(len(words))}
			}
		}
		if has(m, "unqualified ") {
			return other
		}
	}
	// DRIVER is the administrator's name for it.
	n := run(m, aHost, 64)
	if n == 0 || !has(m[n:], authenticator) || bytes.IndexByte(m[:n], '.') >= 0 {
		return other
	}
	return eximStart{form: startsAuth, n: uint8(n + len(authenticator))}
}

// eximOwn says that a message which begins with something else is Exim's all the same: no service of Dovecot and no host
// with a tag begins so.
func eximOwn(m []byte) bool {
	n := run(m, aHost, 64)
	if n == 0 || n == 64 || n == len(m) {
		return false
	}
	if c := m[n]; c != ' ' {
		return c != ':' && c != '('
	}
	m = m[n+1:]
	n = blank(m)
	return n > 0 && n < len(m) && m[n-1] != ':' && !priority(m[:n], false)
}

// messageID is the length of "1rgXyz-0001Ab-Cd " or, since 4.97, "1rgXyz-00000000Abc-1De2 "; 0 for none.
func messageID(m []byte) int {
	switch {
	case shaped(m, "aaaaaa-aaaaaa-aa "):
		return 17
	case shaped(m, "aaaaaa-aaaaaaaaaaa-aaaa "):
		return 24
	}
	return 0
}

func (p *exim) message(start eximStart, m []byte, e *Event) bool {
	b := m[start.n:]
	switch start.form {
	case startsHost:
		return p.refused(nil, b, e)
	case startsID:
		return p.ofMessage(m[:start.n-1], b, e)
	case startsAuth:
		return p.authFailed(b, e)
	case startsSMTP:
		return p.smtp(b, e)
	case startsWords:
		return p.line(&eximLines[start.row], b, e)
	}
	return p.rare(m, e)
}

// line reads what follows the words of an eximLine.
func (p *exim) line(l *eximLine, b []byte, e *Event) (ok bool) {
	e.Kind = l.kind
	switch l.then {
	case 'i':
		e.Source, ok = parseAddr(b[:blank(b)])
		return ok
	case 'h':
		if b, ok = cut(b[run(b, aHost, 256):], " (during SMTP connection from "); !ok {
			return false
		}
	}
	_, ok = p.hostText(b, e)
	return ok
}

// ofMessage reads what follows the id of a message.
func (p *exim) ofMessage(id, m []byte, e *Event) bool {
	if len(m) < 3 {
		return false
	}
	switch m[0] {
	case '<':
		if b, ok := cut(m, "<= "); ok {
			return p.accepted(id, b, e)
		}
	case 'H':
		if b, ok := cut(m, "H="); ok {
			return p.refused(id, b, e)
		}
	case 'F':
		if b, ok := cut(m, "F="); ok {
			return p.scanned(b, e)
		}
	case 'S':
		if b, ok := cut(m, "SMTP "); ok {
			return p.smtp(b, e)
		}
	case ' ':
		if b, ok := cut(m, " DSH="); ok {
			return p.refused(id, b, e)
		}
	}
	return p.transit.follows && p.delivery(id, m, e)
}

// smtp reads the messages that begin with "SMTP ".
func (p *exim) smtp(b []byte, e *Event) bool {
	if c, ok := cut(b, "connection "); ok {
		return p.connection(c, e)
	}
	if c, ok := cut(b, "call from "); ok {
		if c, ok = p.hostText(c, e); !ok {
			return false
		}
		e.Kind = Other
		if i := bytes.Index(c[:min(len(c), 256)], []byte(" dropped: too many ")); i >= 0 {
			if cmd, ok := cut(c[i:], ` dropped: too many syntax or protocol errors (last command was "`); !ok || !inTransaction(cmd) {
				e.Kind = TooManyErrors
			}
		}
		return true
	}
	for _, timeout := range [...]string{"command timeout on ", "data timeout (message abandoned) on ", "data timeout on "} {
		if c, ok := cut(b, timeout); ok {
			c, _ = cut(c, "TLS ")
			if c, ok = cut(c, "connection from "); !ok {
				return false
			}
			e.Kind = LostConnection
			_, ok = p.hostText(c, e)
			return ok
		}
	}
	e.Kind = ProtocolError
	if c, ok := cut(b, "protocol synchronization error ("); ok {
		i := bytes.Index(c[:min(len(c), 100)], []byte("): rejected "))
		if i < 0 {
			return false
		}
		c = c[i+len("): rejected "):]
		if eximProbe(c) {
			e.Kind = Other
		}
		if d, ok := cut(c, "connection from H="); ok {
			_, ok = p.hostText(d, e)
			return ok
		}
		return p.afterText(c, e)
	}
	if c, ok := cut(b, "protocol error in "); ok {
		if bytes.HasSuffix(c, []byte(" AUTH command used when not advertised")) {
			e.Kind, e.Untried = AuthFailure, true
		} else if bytes.HasSuffix(c, []byte(" authentication mechanism not supported")) || quotesTransaction(c) {
			e.Kind = Other
		}
		return p.afterText(c, e)
	}
	c, ok := cut(b, "syntax error in ")
	if quotesTransaction(c) {
		e.Kind = Other
	}
	return ok && p.afterText(c, e)
}

// quotesTransaction reports whether b begins with a quoted command for which inTransaction is true.
func quotesTransaction(b []byte) bool {
	cmd, ok := cut(b, `"`)
	return ok && inTransaction(cmd)
}

// connection reads what follows "SMTP connection ".
func (p *exim) connection(b []byte, e *Event) bool {
	if c, ok := cut(b, "lost after final dot H="); ok { // the client did not wait for the answer
		e.Kind = LostConnection
		_, ok = p.hostText(c, e)
		return ok
	}
	b, ok := connectedFrom(b)
	if !ok {
		return false
	}
	if b, ok = p.hostText(b, e); !ok {
		return false
	}
	b = b[:min(len(b), 256)]
	switch {
	case bytes.Contains(b, []byte(" (TCP/IP connection count = ")):
		e.Kind = Connect
	case bytes.Contains(b, []byte(" closed by QUIT")):
		e.Kind = Disconnect
	case bytes.Contains(b, []byte(" closed by DROP in ACL")):
		e.Kind = Other
	default:
		e.Kind = LostConnection // lost, closed after SIGTERM, ...
	}
	return true
}

// eximProbe reports whether `connection from H=... input="TEXT"` or `"EHLO X" H=... next input="TEXT"` is from a client
// that only tests the server, see isProbe.
func eximProbe(b []byte) bool {
	i := last(b, `input="`)
	if i < 0 || !isProbe(b[i+len(`input="`):]) {
		return false
	}
	for _, s := range [...]string{"connection from ", `"EHLO `, `"HELO `, `"NOOP`, `"QUIT`} {
		if has(b, s) {
			return true
		}
	}
	return false
}

// eximRares are messages that few logs have: fixed words and HOSTTEXT. With '"', a name that the client gave and `" from
// ` stand in between; the name was found to be wrong (helo_verify_hosts).
var eximRares = [...]eximLine{
	{`rejected "EHLO `, '"', HeloReject},
	{`rejected "HELO `, '"', HeloReject},
	{`temporarily rejected "EHLO `, '"', Other},
	{`temporarily rejected "HELO `, '"', Other},
	{"no MAIL in TFO SMTP connection from ", 0, LostConnection}, // TCP Fast Open
	{"no MAIL in TFO* SMTP connection from ", 0, LostConnection},
	{"ridiculously long message header received from ", 0, ProtocolError},
	{"overlong message header line received from ", 0, ProtocolError},
}

// rare reads all other messages.
func (p *exim) rare(m []byte, e *Event) bool {
	switch m[0] {
	case 'u':
		// "unqualified {verify|recipient|sender} rejected: <TEXT> H=HOSTTEXT", where TEXT is the client's
		b, ok := cut(m, "unqualified ")
		if !ok {
			return false
		}
		if e.Kind = Other; has(b, "verify ") { // the other two are mistyped addresses
			e.Kind = ProtocolError
		}
		b, ok = cut(b[run(b, aLetter, 16):], " rejected: <")
		return ok && p.afterMark(b, "> H=", e)
	case 'c':
		if b, ok := cut(m, "cwd="); ok {
			p.called(b, e.Time.Unix())
		}
	case 'C':
		b, ok := cut(m, "Connection from ")
		if !ok {
			return false
		}
		b, ok = p.hostText(b, e)
		e.Kind = Other
		if has(b, " refused: too many connections from that IP address") { // without the last words it is smtp_accept_max
			e.Kind = RateLimit
		}
		return ok && has(b, " refused: ")
	case 'T':
		b, ok := cut(m, "TLS error on connection ")
		if !ok {
			return false
		}
		if b, ok = connectedFrom(b); !ok {
			return false
		}
		e.Kind = LostConnection
		_, ok = p.hostText(b, e)
		return ok
	case 'V':
		// "VRFY failed for X H=HOSTTEXT", if an access list allows VRFY. X is the client's.
		b, ok := cut(m, "VRFY failed for ")
		if e.Kind = UnknownRecipient; !ok || !p.afterMark(b, " H=", e) {
			return false
		}
		r, _, _ := cutSpace(b)
		e.User = p.recipientHash(bare(r))
		return true
	case ' ', 'D':
		b, _ := cut(m, " ") // which syslog does not have
		b, ok := cut(b, "DSH=")
		return ok && p.refused(nil, b, e)
	}
	for i := range eximRares {
		l := &eximRares[i]
		b, ok := cut(m, l.words)
		if !ok {
			continue
		}
		if e.Kind = l.kind; l.then != 0 {
			return p.afterMark(b, `" from `, e)
		}
		_, ok = p.hostText(b, e)
		return ok
	}
	return false
}

// ---- the client

// connectedFrom reads "[Ci=ID ]from " in front of HOSTTEXT (log_selector +connection_id).
func connectedFrom(b []byte) ([]byte, bool) {
	if c, ok := cut(b, "Ci="); ok {
		n := run(c, anAlnum, 24)
		if n == 0 || n == len(c) || c[n] != ' ' {
			return nil, false
		}
		b = c[n+1:]
	}
	return cut(b, "from ")
}

// fromHost reads "[ DS] H=". DS says that the name was looked up with DNSSEC (log_selector +dnssec). In refusals Exim
// forgets the blank and writes " DSH=".
func fromHost(b []byte) ([]byte, bool) {
	if c, ok := cut(b, " H="); ok {
		return c, true
	}
	return cut(b, " DS H=")
}

// hostText reads HOSTTEXT up to and with the port. Only a name, a helo or both may stand in front of the bracket.
func (p *exim) hostText(b []byte, e *Event) (rest []byte, ok bool) {
	if n := run(b, aHost, 256); n > 0 {
		if b, ok = cut(b[n:], " "); !ok {
			return nil, false
		}
	}
	c, helo := cut(b, "(")
	if helo {
		if b, ok = skipHelo(c); !ok {
			return nil, false
		}
	}
	a, rest, ok := bracketed(b)
	if !ok || helo && !p.onlyHelo(rest, a) {
		return nil, false
	}
	e.Source = a
	return rest, true
}

// onlyHelo says that no second ") [IP]" follows, and that none can have been cut off. One with the same address is no
// harm: the text of an access list may name the client once more ($sender_fullhost).
func (p *exim) onlyHelo(b []byte, client netip.Addr) bool {
	if !p.uncut {
		return false
	}
	for {
		i := bytes.IndexByte(b, ')')
		if i < 0 {
			return true
		}
		var ok bool
		if b, ok = cut(b[i+1:], " ["); !ok {
			continue
		}
		n := bytes.IndexByte(b[:min(len(b), 100)], ']')
		if n < 0 {
			continue
		}
		if a, ok := parseAddr(b[:n]); ok && a != client {
			return false
		}
	}
}

// skipHelo reads "helo) " behind the parenthesis. A helo may be an address literal.
func skipHelo(b []byte) ([]byte, bool) {
	n := 0
	if len(b) > 0 && b[0] == '[' {
		n = 1
		for n < len(b) && n < 64 && (isHex(b[n]) || b[n] == ':' || b[n] == '.' || n < 6 && isAlpha(b[n]) || n < 6 && b[n] == 'v') {
			n++
		}
		if n == len(b) || b[n] != ']' {
			return nil, false
		}
		n++
	} else {
		n = run(b, aHost, 512)
		for n < len(b) && n < 512 && b[n] != '(' && b[n] != ')' && b[n] != '[' && b[n] != ']' {
			n++
		}
	}
	return cut(b[n:], ") ")
}

// afterMark reads HOSTTEXT behind a mark that stands behind text of the client. The client may write the mark too, so
// there must be only one.
func (p *exim) afterMark(b []byte, mark string, e *Event) bool {
	i := bytes.Index(b, []byte(mark))
	if i < 0 || !p.uncut || last(b, mark) != i {
		return false
	}
	_, ok := p.hostText(b[i+len(mark):], e)
	return ok
}

// afterText reads `"TEXT" H=HOSTTEXT ...`. The client wrote TEXT, where Exim does not always escape the quotes, and maybe
// more behind it.
//
// If `" H=` stands in the line several times, the last one counts, if nothing but the usual words of Exim follows to the
// end. A client that writes `" H=` into its helo has more behind that: the end of the helo and its own address. Other
// words of Exim do not count, because they may repeat what the client wrote ("malformed address: X may not follow Y").
func (p *exim) afterText(b []byte, e *Event) bool {
	const mark = `" H=`
	b, ok := cut(b, `"`) // which may not be that of the mark
	if !ok {
		return false
	}
	if p.afterMark(b, mark, e) {
		return true
	}
	i := last(b, mark)
	if i < 0 || !p.uncut {
		return false
	}
	b, ok = p.hostText(b[i+len(mark):], e)
	if c, local := cut(b, " I=["); local {
		if i = bytes.IndexByte(c, ' '); i < 0 {
			return false
		}
		b = c[i:]
	}
	if !ok || len(b) == 0 || b[0] != ' ' {
		return false
	}
	if b = b[1:]; string(b) == "unrecognized command" || string(b) == "AUTH command used when not advertised" {
		return true
	}
	n := 0
	for n < len(b) && (isAlnum(b[n]) || b[n] == '-' || b[n] == '_') {
		n++
	}
	return string(b[n:]) == " authentication mechanism not supported"
}
