package maillog

import (
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// An Excerpt is what people outside may read of a log line.
//
// Its text is not the line with parts taken out, because nobody can be sure to find all of them. It has nothing but phrases of our own
// table that stand in the line, status codes of SMTP, and the address and port of the source. So no name can be in it.
type Excerpt struct {
	Time  time.Time
	Text  string
	Port  uint16 // from which the source connected; 0 if the line does not say
	Login bool   // it is about a login that failed
}

// omitted stands for what was left out.
const omitted = "[...]"

// ForOutside returns what people outside may read of a line about source. It returns false if the line does not say by itself what the
// source did: what a DNS list said, for example, is no evidence of ours. ref is as for [Parser.Parse].
func ForOutside(line string, ref time.Time, source netip.Addr) (x Excerpt, ok bool) {
	var r headers
	h := header{ref: ref}
	if !r.read([]byte(line), &h) || h.again || h.kind == stampNone {
		return x, false
	}
	if x.Time, ok = r.clock.time(&h); !ok {
		return x, false
	}
	mta := h.mta
	if mta == Auto {
		mta = h.role.mta
	}
	if mta == Auto {
		return x, false
	}
	e := excerpter{msg: string(h.msg), source: source, out: []string{mta.String() + ":"}}
	for e.at < len(e.msg) {
		e.step()
	}
	x.Text, x.Port, x.Login = strings.Join(e.out, " "), e.port, e.login
	return x, e.tells && (e.named || mta == OpenSMTPD) // which names the source only when it connects
}

// excerpter goes through the message of a line.
type excerpter struct {
	msg    string
	at     int
	source netip.Addr

	out   []string
	port  uint16
	named bool // the source stands there
	tells bool // a phrase says what it did
	login bool
}

// step takes the next phrase, code or address, or leaves out what comes next.
func (e *excerpter) step() {
	rest := e.msg[e.at:]
	if e.at > 0 && isWordByte(e.msg[e.at-1]) {
		e.omit(1)
		return
	}
	n := quotedLen(e.msg[:e.at], rest)
	if n > 0 {
		e.omit(n)
		return
	}
	if n = e.phrase(rest); n == 0 {
		n = e.address(rest)
	}
	if n == 0 {
		if n = codeLen(rest); n > 0 {
			e.out = append(e.out, rest[:n])
		}
	}
	if n == 0 {
		e.omit(1)
		return
	}
	e.at += n
}

func (e *excerpter) omit(n int) {
	if (n > 1 || isWordByte(e.msg[e.at])) && e.out[len(e.out)-1] != omitted {
		e.out = append(e.out, omitted)
	}
	e.at += n
}

// quotedLen is the length of what stands in quotes or angle brackets at the start of rest: it is the client's, unless the name of the
// field in front of it says that it is the server's answer.
func quotedLen(before, rest string) int {
	end := byte('>')
	switch rest[0] {
	case '<':
	case '"':
		if strings.HasSuffix(before, "result=") || strings.HasSuffix(before, "msg=") {
			return 0
		}
		end = '"'
	default:
		return 0
	}
	return strings.IndexByte(rest[1:], end) + 2 // 1 if it has no end
}

// phrase adds the longest phrase that rest begins with, and returns its length.
func (e *excerpter) phrase(rest string) int {
	best := -1
	for i, p := range outsideWords {
		if strings.HasPrefix(rest, p.text) && endsWord(rest, len(p.text)) && (best < 0 || len(p.text) > len(outsideWords[best].text)) {
			best = i
		}
	}
	if best < 0 {
		return 0
	}
	p := outsideWords[best]
	e.out = append(e.out, p.text)
	e.tells = e.tells || p.says != context
	e.login = e.login || p.says == failedLogin
	return len(p.text)
}

// address adds the address of the source if it comes next, with the port behind it. It returns their length.
func (e *excerpter) address(rest string) int {
	n := 0
	for n < len(rest) && (isHex(rest[n]) || rest[n] == ':' || rest[n] == '.') {
		n++
	}
	a, err := netip.ParseAddr(strings.TrimRight(rest[:n], ":."))
	if err != nil || a.Unmap() != e.source {
		return 0
	}
	e.named = true
	n = len(strings.TrimRight(rest[:n], ":."))
	port, length := portBehind(rest[n:])
	if port == 0 {
		e.out = append(e.out, e.source.String())
		return n
	}
	e.port = port
	e.out = append(e.out, netip.AddrPortFrom(e.source, port).String())
	return n + length
}

// portBehind reads the port behind an address, and returns the length of all that belongs to it; 0 if there is none.
func portBehind(s string) (port uint16, length int) {
	for _, before := range []string{"]:", ",port="} { // Postfix and Exim write [192.0.2.7]:49152, Courier 192.0.2.7,port=49152
		digits, ok := strings.CutPrefix(s, before)
		if !ok {
			continue
		}
		n := 0
		for n < len(digits) && isDigit(digits[n]) {
			n++
		}
		if x, err := strconv.ParseUint(digits[:n], 10, 16); err == nil && x > 0 {
			return uint16(x), len(before) + n
		}
	}
	return 0, 0
}

// codeLen is the length of a refusal's codes at the start of s, such as "550 5.1.1".
func codeLen(s string) int {
	const form = "550 5.1."
	if len(s) <= len(form) || s[0] != '4' && s[0] != '5' || s[4] != s[0] {
		return 0
	}
	for i := range form {
		if isDigit(form[i]) != isDigit(s[i]) || !isDigit(form[i]) && form[i] != s[i] {
			return 0
		}
	}
	n := len(form)
	for n < len(s) && n < len(form)+3 && isDigit(s[n]) {
		n++
	}
	if n == len(form) || !endsWord(s, n) {
		return 0
	}
	return n
}

// isWordByte says whether c can be in the middle of a name.
func isWordByte(c byte) bool { return isAlnum(c) || c >= 0x80 || strings.IndexByte("_-.@+%\\", c) >= 0 }

// endsWord says whether no word goes on at n.
func endsWord(s string, n int) bool {
	return !isWordByte(s[n-1]) || n == len(s) || !isWordByte(s[n]) || s[n] == '.' && (n+1 == len(s) || !isWordByte(s[n+1]))
}

type says uint8

const (
	context     says = iota // it says what the server did
	offence                 // it says what the source did
	failedLogin             // the same, of a login
)

// outsideWords are the words of the mail servers that people outside may read. None of them can be a
// mailbox, a login or a host.
var outsideWords = []struct {
	text string
	says says
}{
	// Postfix
	{"NOQUEUE: reject: RCPT from", context},
	{"reject: RCPT from", context},
	{"reject: DATA from", context},
	{"reject: VRFY from", context},
	{"milter-reject: END-OF-MESSAGE from", context},
	{"milter-reject: RCPT from", context},
	{"Recipient address rejected:", context},
	{"User unknown in local recipient table", offence},
	{"User unknown in virtual mailbox table", offence},
	{"User unknown in virtual alias table", offence},
	{"User unknown in relay recipient table", offence},
	{"User unknown", offence},
	{"undeliverable address:", offence},
	{"recipient address unknown", offence},
	{"No such user here", offence},
	{"Relay access denied", offence},
	{"SASL LOGIN authentication failed", failedLogin},
	{"SASL PLAIN authentication failed", failedLogin},
	{"SASL CRAM-MD5 authentication failed", failedLogin},
	{"SASL DIGEST-MD5 authentication failed", failedLogin},
	{"SASL NTLM authentication failed", failedLogin},
	{"SASL XOAUTH2 authentication failed", failedLogin},
	{"too many errors after", offence},
	{"Improper use of SMTP command pipelining", offence},
	{"improper command pipelining after", offence},
	{"non-SMTP command from", offence},
	{"sent non-SMTP command:", offence},
	{"Spam message rejected", offence},
	{"COMMAND PIPELINING from", offence},
	{"NON-SMTP COMMAND from", offence},
	{"BARE NEWLINE from", offence},
	{"COMMAND COUNT LIMIT from", offence},
	{"COMMAND LENGTH LIMIT from", offence},
	{"DATA without valid RCPT from", offence},
	{"PREGREET", offence}, // nobody is called so
	{"Blocked by SpamAssassin", offence},

	// Exim
	{"rejected RCPT", context},
	{"Unrouteable address", offence},
	{"Unknown user", offence},
	{"No such user", offence},
	{"No Such User Here", offence},
	{"Rejected relay attempt:", offence},
	{"too many unrecognized commands", offence},
	{"relay not permitted", offence},
	{"Relay not permitted", offence},
	{"authenticator failed for", failedLogin},
	{"Incorrect authentication data", failedLogin},
	{"SMTP protocol synchronization error", offence},
	{"too many syntax or protocol errors", offence},
	{"too many nonmail commands", offence},
	{"unrecognized command", offence},
	{"authentication mechanism not supported", offence},
	{"AUTH command used when not advertised", offence},

	// Sendmail
	{"ruleset=check_rcpt,", context},
	{"ruleset=check_relay,", context},
	{"Relaying denied", offence},
	{"AUTH failure", failedLogin},
	{"possible SMTP attack:", offence},
	{"due to pre-greeting traffic", offence},
	{"due to traffic before response", offence},
	{"probable open proxy:", offence},
	{"did not issue MAIL/EXPN/VRFY/ETRN during connection", offence},

	// OpenSMTPD
	{"smtp failed-command", context},
	{"smtp bad-input", offence},
	{"Invalid recipient", offence},
	{"user unknown", offence},
	{"relay denied", offence},
	{"result=permfail", failedLogin},
	{"Authentication failed", failedLogin},

	// Dovecot
	{"auth failed,", failedLogin},
	{"Too many invalid commands", offence},
	{"Too many bad commands", offence},
	{"authentication failure", failedLogin},
	{"Authentication failure", failedLogin},
	{"Password mismatch", failedLogin},
	{"password mismatch", failedLogin},
	{"unknown user", offence}, // Postfix may say so of a recipient
	{"invalid credentials", failedLogin},

	// Courier and Cyrus
	{"LOGIN FAILED,", failedLogin},
	{"authentication failed", failedLogin},
	{"badlogin:", failedLogin},
	{"badlogin from:", failedLogin},
	{"event=login.bad", failedLogin},
	{"535 Authentication failed", failedLogin},
}
