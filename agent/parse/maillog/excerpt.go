package maillog

import (
	"bytes"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// An Excerpt is the part of a log line that may be shown to third parties.
//
// Its text is built from an allowlist rather than by redaction, which could miss private data. It contains only phrases
// from publicPhrases, SMTP status codes, and the address and port of the source, so it cannot contain a user or host
// name.
//
// For example, the first message becomes the second:
//
//	warning: host.example.net[192.0.2.7]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=anna
//	postfix: [...] 192.0.2.7 SASL LOGIN authentication failed [...]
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
func PublicExcerpt(line string, ref time.Time, source netip.Addr) (excerpt Excerpt, ok bool) {
	var headers headerParser
	h := header{readTime: ref}
	if !headers.parse([]byte(line), &h) || h.isRepeatNotice || h.timestampKind == timestampNone {
		return excerpt, false
	}

	excerpt.Time, ok = headers.timestamps.parse(&h)
	mta := h.server()
	if !ok || mta == Auto {
		return excerpt, false
	}

	builder := excerptBuilder{msg: h.msg, source: source, outputWords: []string{mta.String() + ":"}}
	for builder.pos < len(builder.msg) {
		builder.scanNext()
	}
	excerpt.Text = strings.Join(builder.outputWords, " ")
	excerpt.Port = builder.port
	excerpt.Login = builder.sawFailedLogin

	isAboutSource := builder.sawSource || mta == OpenSMTPD // OpenSMTPD logs the address only on connect
	return excerpt, builder.sawOffence && isAboutSource
}

// An excerptBuilder scans the message of a log line and builds its Excerpt.
type excerptBuilder struct {
	msg    []byte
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
func (builder *excerptBuilder) scanNext() {
	rest := builder.msg[builder.pos:]
	if builder.pos > 0 && isWordByte(builder.msg[builder.pos-1]) { // nothing is copied from the middle of a word
		builder.omit(1)
		return
	}
	if length := quotedClientTextLen(builder.msg[:builder.pos], rest); length > 0 {
		builder.omit(length)
		return
	}

	// Each copy function returns the number of bytes that it has copied, which is 0 if rest does not match.
	length := builder.copyPhrase(rest)
	if length == 0 {
		length = builder.copySourceAddr(rest)
	}
	if length == 0 {
		length = builder.copyReplyCode(rest)
	}
	if length == 0 {
		builder.omit(1)
		return
	}
	builder.pos += length
}

// omit skips n bytes, and marks the omission unless it is only a punctuation mark or a space.
func (builder *excerptBuilder) omit(n int) {
	isText := n > 1 || isWordByte(builder.msg[builder.pos])
	if isText && builder.outputWords[len(builder.outputWords)-1] != omissionMarker {
		builder.outputWords = append(builder.outputWords, omissionMarker)
	}
	builder.pos += n
}

// quotedClientTextLen returns the length of the quoted or angle-bracketed client input at the start of rest. It returns
// 0 if there is none, or if the preceding field name shows that the quoted text is the server's own reply.
func quotedClientTextLen(before, rest []byte) int {
	var end string
	switch {
	case rest[0] == '<':
		end = ">"
	case rest[0] == '"' && !hasAnySuffix(before, "result=", "msg="):
		end = `"`
	default:
		return 0
	}

	// A missing closing delimiter yields 1, which skips only the opening one.
	return index(rest[1:], end) + 2
}

// copyPhrase appends the longest entry of publicPhrases that rest starts with to the excerpt, and returns its length.
func (builder *excerptBuilder) copyPhrase(rest []byte) int {
	longest := ""
	for _, phrase := range publicPhrases {
		if len(phrase) > len(longest) && hasPrefix(rest, phrase) && endsWord(rest, len(phrase)) {
			longest = phrase
		}
	}
	if longest == "" {
		return 0
	}

	builder.outputWords = append(builder.outputWords, longest)
	builder.sawOffence = builder.sawOffence || !slices.Contains(serverActionPhrases, longest)
	builder.sawFailedLogin = builder.sawFailedLogin || slices.Contains(failedLoginPhrases, longest)
	return len(longest)
}

// copySourceAddr outputs the source address and its port if rest begins with them, and returns their length.
func (builder *excerptBuilder) copySourceAddr(rest []byte) int {
	text, _ := cutLeading(rest, isAddrByte, len(rest))
	text = bytes.TrimRight(text, ":.")
	addr, err := netip.ParseAddr(string(text))
	if err != nil || addr.Unmap() != builder.source {
		return 0
	}
	builder.sawSource = true

	// Postfix and Exim write [192.0.2.7]:49152, and Courier writes 192.0.2.7,port=49152.
	suffix, hasPort := cutAnyPrefix(rest[len(text):], "]:", ",port=")
	digits, suffix := cutLeading(suffix, isDigit, len(suffix))
	port, err := strconv.ParseUint(string(digits), 10, 16)
	if !hasPort || err != nil || port == 0 {
		builder.outputWords = append(builder.outputWords, builder.source.String())
		return len(text)
	}

	builder.port = uint16(port)
	builder.outputWords = append(builder.outputWords, netip.AddrPortFrom(builder.source, builder.port).String())
	return len(rest) - len(suffix)
}

// copyReplyCode outputs the rejection codes at the start of rest, such as "550 5.1.1", and returns their length.
func (builder *excerptBuilder) copyReplyCode(rest []byte) int {
	if !matchesLayout(rest, "400 4.0.0") && !matchesLayout(rest, "500 5.0.0") {
		return 0
	}

	const detailOffset = len("550 5.1.")
	n := detailOffset + countLeading(rest[detailOffset:], isDigit, 3)
	if !endsWord(rest, n) {
		return 0
	}

	builder.outputWords = append(builder.outputWords, string(rest[:n]))
	return n
}

// isWordByte reports whether c can occur inside a user, mailbox or host name.
func isWordByte(c byte) bool { return isAlnum(c) || c >= 0x80 || strings.IndexByte("_-.@+%\\", c) >= 0 }

// endsWord reports whether offset n in b is a word boundary. A period that ends a sentence is not part of the word.
func endsWord(b []byte, n int) bool {
	rest := trimPrefix(b[n:], ".")
	return !isWordByte(b[n-1]) || len(rest) == 0 || !isWordByte(rest[0])
}

// publicPhrases are the log phrases that may be shown to third parties. None of them can be a mailbox, login or host
// name.
var publicPhrases = slices.Concat(serverActionPhrases, failedLoginPhrases, otherOffencePhrases)

// serverActionPhrases describe what the server did. They alone do not show an offence.
var serverActionPhrases = []string{
	// Postfix
	"NOQUEUE: reject: RCPT from",
	"reject: RCPT from",
	"reject: DATA from",
	"reject: VRFY from",
	"milter-reject: END-OF-MESSAGE from",
	"milter-reject: RCPT from",
	"Recipient address rejected:",

	// Exim
	"rejected RCPT",

	// Sendmail
	"ruleset=check_rcpt,",
	"ruleset=check_relay,",

	// OpenSMTPD
	"smtp failed-command",
}

// failedLoginPhrases describe a failed login by the source.
var failedLoginPhrases = []string{
	// Postfix
	"SASL LOGIN authentication failed",
	"SASL PLAIN authentication failed",
	"SASL CRAM-MD5 authentication failed",
	"SASL DIGEST-MD5 authentication failed",
	"SASL NTLM authentication failed",
	"SASL XOAUTH2 authentication failed",

	// Exim
	"authenticator failed for",
	"Incorrect authentication data",

	// Sendmail
	"AUTH failure",

	// OpenSMTPD
	"result=permfail",
	"Authentication failed",

	// Dovecot
	"auth failed,",
	"authentication failure",
	"Authentication failure",
	"Password mismatch",
	"password mismatch",
	"invalid credentials",

	// Courier and Cyrus
	"LOGIN FAILED,",
	"authentication failed",
	"badlogin:",
	"badlogin from:",
	"event=login.bad",
	"535 Authentication failed",
}

// otherOffencePhrases describe any other offence by the source.
var otherOffencePhrases = []string{
	// Postfix
	"User unknown in local recipient table",
	"User unknown in virtual mailbox table",
	"User unknown in virtual alias table",
	"User unknown in relay recipient table",
	"User unknown",
	"undeliverable address:",
	"recipient address unknown",
	"No such user here",
	"Relay access denied",
	"too many errors after",
	"Improper use of SMTP command pipelining",
	"improper command pipelining after",
	"non-SMTP command from",
	"sent non-SMTP command:",
	"Spam message rejected",
	"COMMAND PIPELINING from",
	"NON-SMTP COMMAND from",
	"BARE NEWLINE from",
	"COMMAND COUNT LIMIT from",
	"COMMAND LENGTH LIMIT from",
	"DATA without valid RCPT from",
	"PREGREET", // allowed as a single word because it is not a plausible user name
	"Blocked by SpamAssassin",

	// Exim
	"Unrouteable address",
	"Unknown user",
	"No such user",
	"No Such User Here",
	"Rejected relay attempt:",
	"too many unrecognized commands",
	"relay not permitted",
	"Relay not permitted",
	"SMTP protocol synchronization error",
	"too many syntax or protocol errors",
	"too many nonmail commands",
	"unrecognized command",
	"authentication mechanism not supported",
	"AUTH command used when not advertised",

	// Sendmail
	"Relaying denied",
	"possible SMTP attack:",
	"due to pre-greeting traffic",
	"due to traffic before response",
	"probable open proxy:",
	"did not issue MAIL/EXPN/VRFY/ETRN during connection",

	// OpenSMTPD
	"smtp bad-input",
	"Invalid recipient",
	"user unknown",
	"relay denied",

	// Dovecot
	"Too many invalid commands",
	"Too many bad commands",
	"unknown user", // not a failed login, because Postfix also logs it for recipients
}
