package maillog

import (
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// An Excerpt is the part of a log line that may be shown to third parties.
//
// Its text is built from an allowlist rather than by redaction, which could miss private data. It contains only phrases
// from publicPhrases, SMTP status codes, and the address and port of the source, so it cannot contain a user or host
// name.
type Excerpt struct {
	Time  time.Time
	Text  string
	Port  uint16 // source port; 0 if it was not logged
	Login bool   // the line records a failed login
}

// omissionMarker replaces text that is left out of an excerpt.
const omissionMarker = "[...]"

// PublicExcerpt returns the part of a log line about source that may be shown to third parties. It returns false if the
// line is not direct evidence of an offence by the source, as is the case for a DNSBL rejection. The ref time completes
// timestamps that lack a year or zone; see [Parser.Parse].
func PublicExcerpt(line string, ref time.Time, source netip.Addr) (x Excerpt, ok bool) {
	var r headerParser
	h := header{readTime: ref}
	if !r.parse([]byte(line), &h) || h.isRepeatNotice || h.timestampKind == timestampNone {
		return x, false
	}
	if x.Time, ok = r.timestamps.parse(&h); !ok {
		return x, false
	}
	mta := h.mta
	if mta == Auto {
		mta = h.role.mta
	}
	if mta == Auto {
		return x, false
	}
	e := excerptBuilder{msg: string(h.msg), source: source, outputWords: []string{mta.String() + ":"}}
	for e.pos < len(e.msg) {
		e.scanNext()
	}
	x.Text = strings.Join(e.outputWords, " ")
	x.Port = e.port
	x.Login = e.sawFailedLogin
	return x, e.sawOffence && (e.sawSource || mta == OpenSMTPD) // OpenSMTPD logs the address only on connect
}

// An excerptBuilder scans the message of a log line and builds its Excerpt.
type excerptBuilder struct {
	msg    string
	pos    int
	source netip.Addr

	outputWords    []string
	port           uint16
	sawSource      bool // the message contains the source address
	sawOffence     bool // the message contains a phrase that describes an offence
	sawFailedLogin bool
}

// scanNext consumes the next piece of the log message. It copies the piece to the excerpt if it is an allowlisted
// phrase, an SMTP reply code or the source address, and omits it otherwise.
func (e *excerptBuilder) scanNext() {
	rest := e.msg[e.pos:]
	if e.pos > 0 && isWordByte(e.msg[e.pos-1]) {
		e.omit(1)
		return
	}
	n := quotedClientTextLen(e.msg[:e.pos], rest)
	if n > 0 {
		e.omit(n)
		return
	}
	n = e.copyPhrase(rest)
	if n == 0 {
		n = e.copySourceAddr(rest)
	}
	if n == 0 {
		n = replyCodeLen(rest)
		if n > 0 {
			e.outputWords = append(e.outputWords, rest[:n])
		}
	}
	if n == 0 {
		e.omit(1)
		return
	}
	e.pos += n
}

func (e *excerptBuilder) omit(n int) {
	if (n > 1 || isWordByte(e.msg[e.pos])) && e.outputWords[len(e.outputWords)-1] != omissionMarker {
		e.outputWords = append(e.outputWords, omissionMarker)
	}
	e.pos += n
}

// quotedClientTextLen returns the length of the quoted or angle-bracketed client input at the start of rest. It returns
// 0 if there is none, or if the preceding field name shows that the quoted text is the server's own reply.
func quotedClientTextLen(before, rest string) int {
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
	return strings.IndexByte(rest[1:], end) + 2 // a missing closing delimiter yields 1, which skips only the opening one
}

// copyPhrase appends the longest entry of publicPhrases that rest starts with to the excerpt, and returns its length.
func (e *excerptBuilder) copyPhrase(rest string) int {
	best := -1
	for i, p := range publicPhrases {
		if strings.HasPrefix(rest, p.text) && endsWord(rest, len(p.text)) && (best < 0 || len(p.text) > len(publicPhrases[best].text)) {
			best = i
		}
	}
	if best < 0 {
		return 0
	}
	p := publicPhrases[best]
	e.outputWords = append(e.outputWords, p.text)
	e.sawOffence = e.sawOffence || p.kind != phraseKindServerAction
	e.sawFailedLogin = e.sawFailedLogin || p.kind == phraseFailedLogin
	return len(p.text)
}

// copySourceAddr outputs the source address and its port if rest begins with them, and returns their length.
func (e *excerptBuilder) copySourceAddr(rest string) int {
	n := 0
	for n < len(rest) && (isHex(rest[n]) || rest[n] == ':' || rest[n] == '.') {
		n++
	}
	a, err := netip.ParseAddr(strings.TrimRight(rest[:n], ":."))
	if err != nil || a.Unmap() != e.source {
		return 0
	}
	e.sawSource = true
	n = len(strings.TrimRight(rest[:n], ":."))
	port, length := parsePortSuffix(rest[n:])
	if port == 0 {
		e.outputWords = append(e.outputWords, e.source.String())
		return n
	}
	e.port = port
	e.outputWords = append(e.outputWords, netip.AddrPortFrom(e.source, port).String())
	return n + length
}

// parsePortSuffix parses the port that follows an address. length includes the separator and is 0 if there is no port.
func parsePortSuffix(s string) (port uint16, length int) {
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

// replyCodeLen returns the length of the rejection codes at the start of s, such as "550 5.1.1".
func replyCodeLen(s string) int {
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

// isWordByte reports whether c can occur inside a user, mailbox or host name.
func isWordByte(c byte) bool { return isAlnum(c) || c >= 0x80 || strings.IndexByte("_-.@+%\\", c) >= 0 }

// endsWord reports whether offset n in s is a word boundary.
func endsWord(s string, n int) bool {
	return !isWordByte(s[n-1]) || n == len(s) || !isWordByte(s[n]) || s[n] == '.' && (n+1 == len(s) || !isWordByte(s[n+1]))
}

type phraseKind uint8

const (
	phraseKindServerAction phraseKind = iota // the phrase describes the server's action
	phraseOffence                            // the phrase describes an offence by the source
	phraseFailedLogin                        // the phrase describes a failed login by the source
)

// publicPhrases are the log phrases that may be shown to third parties. None of them can be a mailbox, login or host
// name.
var publicPhrases = []struct {
	text string
	kind phraseKind
}{
	// Phrases logged by Postfix.
	{"NOQUEUE: reject: RCPT from", phraseKindServerAction},
	{"reject: RCPT from", phraseKindServerAction},
	{"reject: DATA from", phraseKindServerAction},
	{"reject: VRFY from", phraseKindServerAction},
	{"milter-reject: END-OF-MESSAGE from", phraseKindServerAction},
	{"milter-reject: RCPT from", phraseKindServerAction},
	{"Recipient address rejected:", phraseKindServerAction},
	{"User unknown in local recipient table", phraseOffence},
	{"User unknown in virtual mailbox table", phraseOffence},
	{"User unknown in virtual alias table", phraseOffence},
	{"User unknown in relay recipient table", phraseOffence},
	{"User unknown", phraseOffence},
	{"undeliverable address:", phraseOffence},
	{"recipient address unknown", phraseOffence},
	{"No such user here", phraseOffence},
	{"Relay access denied", phraseOffence},
	{"SASL LOGIN authentication failed", phraseFailedLogin},
	{"SASL PLAIN authentication failed", phraseFailedLogin},
	{"SASL CRAM-MD5 authentication failed", phraseFailedLogin},
	{"SASL DIGEST-MD5 authentication failed", phraseFailedLogin},
	{"SASL NTLM authentication failed", phraseFailedLogin},
	{"SASL XOAUTH2 authentication failed", phraseFailedLogin},
	{"too many errors after", phraseOffence},
	{"Improper use of SMTP command pipelining", phraseOffence},
	{"improper command pipelining after", phraseOffence},
	{"non-SMTP command from", phraseOffence},
	{"sent non-SMTP command:", phraseOffence},
	{"Spam message rejected", phraseOffence},
	{"COMMAND PIPELINING from", phraseOffence},
	{"NON-SMTP COMMAND from", phraseOffence},
	{"BARE NEWLINE from", phraseOffence},
	{"COMMAND COUNT LIMIT from", phraseOffence},
	{"COMMAND LENGTH LIMIT from", phraseOffence},
	{"DATA without valid RCPT from", phraseOffence},
	{"PREGREET", phraseOffence}, // allowed as a single word because it is not a plausible user name
	{"Blocked by SpamAssassin", phraseOffence},

	// Phrases logged by Exim.
	{"rejected RCPT", phraseKindServerAction},
	{"Unrouteable address", phraseOffence},
	{"Unknown user", phraseOffence},
	{"No such user", phraseOffence},
	{"No Such User Here", phraseOffence},
	{"Rejected relay attempt:", phraseOffence},
	{"too many unrecognized commands", phraseOffence},
	{"relay not permitted", phraseOffence},
	{"Relay not permitted", phraseOffence},
	{"authenticator failed for", phraseFailedLogin},
	{"Incorrect authentication data", phraseFailedLogin},
	{"SMTP protocol synchronization error", phraseOffence},
	{"too many syntax or protocol errors", phraseOffence},
	{"too many nonmail commands", phraseOffence},
	{"unrecognized command", phraseOffence},
	{"authentication mechanism not supported", phraseOffence},
	{"AUTH command used when not advertised", phraseOffence},

	// Phrases logged by Sendmail.
	{"ruleset=check_rcpt,", phraseKindServerAction},
	{"ruleset=check_relay,", phraseKindServerAction},
	{"Relaying denied", phraseOffence},
	{"AUTH failure", phraseFailedLogin},
	{"possible SMTP attack:", phraseOffence},
	{"due to pre-greeting traffic", phraseOffence},
	{"due to traffic before response", phraseOffence},
	{"probable open proxy:", phraseOffence},
	{"did not issue MAIL/EXPN/VRFY/ETRN during connection", phraseOffence},

	// Phrases logged by OpenSMTPD.
	{"smtp failed-command", phraseKindServerAction},
	{"smtp bad-input", phraseOffence},
	{"Invalid recipient", phraseOffence},
	{"user unknown", phraseOffence},
	{"relay denied", phraseOffence},
	{"result=permfail", phraseFailedLogin},
	{"Authentication failed", phraseFailedLogin},

	// Phrases logged by Dovecot.
	{"auth failed,", phraseFailedLogin},
	{"Too many invalid commands", phraseOffence},
	{"Too many bad commands", phraseOffence},
	{"authentication failure", phraseFailedLogin},
	{"Authentication failure", phraseFailedLogin},
	{"Password mismatch", phraseFailedLogin},
	{"password mismatch", phraseFailedLogin},
	// "unknown user" is not classed as a failed login, because Postfix also logs it for recipients.
	{"unknown user", phraseOffence},
	{"invalid credentials", phraseFailedLogin},

	// Phrases logged by Courier and Cyrus.
	{"LOGIN FAILED,", phraseFailedLogin},
	{"authentication failed", phraseFailedLogin},
	{"badlogin:", phraseFailedLogin},
	{"badlogin from:", phraseFailedLogin},
	{"event=login.bad", phraseFailedLogin},
	{"535 Authentication failed", phraseFailedLogin},
}
