package maillog

import (
	"bytes"
	"net/netip"
)

// eximParser parses the log lines of Exim 4, from its own files ("YYYY-MM-DD HH:MM:SS [+zzzz] [[pid]] message") or from
// syslog.
//
//	exim.go             line prefixes and the client
//	exim_reject.go      rejected commands, recipients, messages and logins
//	exim_delivery.go    accepted messages and their deliveries
//	exim_duplicates.go  lines that Exim logs twice
//
// Exim logs a client as HOSTTEXT: "[name ][(helo) ][IP][:PORT][ I=[LOCAL]:P][ U=ident]". Exim has verified the name,
// the client controls the HELO name, and I= is the local address. With helo_accept_junk_hosts, the HELO name may
// contain any byte and can imitate the address and the rest of the line. A line that contains a second ") [IP]"
// therefore yields no event. A client can hide its own lines this way, but cannot attribute them to another address.
//
// After a message ID, "H=" usually names the destination host, and is followed by a colon or words. For a client, it is
// followed by NAME=value fields and the verdict.
type eximParser struct {
	*commonState
	readsMultipleLogs bool // whether more than one log is read; from Options.MultipleLogs
	lineIsComplete    bool // the current line is too short to have been truncated
	// fileDuplicates holds the rejections that have appeared in only one of Exim's log files so far, so that the copy
	// in the other file is not counted again. See seenInOtherFile.
	fileDuplicates   pendingTable
	syslogDuplicates duplicateFilter
	sendmailCalls    []sendmailCall // oldest first; at most maxSendmailCalls
	pid              []byte         // process ID in the current line
}

// maxUntruncatedLen is the longest message that is assumed not to be truncated. No syslogd truncates a line before 1024
// bytes, including its header. A longer message may end in client-controlled text.
const maxUntruncatedLen = 800

func (p *eximParser) parse(h *header, e *Event) bool {
	m := h.msg
	start := h.eximStart
	part := false
	ownFile := h.mta == Exim
	if !ownFile {
		var ok bool
		if m, part, ok = h.skipEximSyslogPrefix(m); !ok {
			return false
		}
	}
	if len(m) < 12 && !hasPrefix(m, "cwd=") {
		return false
	}
	p.pid = h.pid
	// Use the length of the whole line to decide whether it may be truncated, because a long sender can push the
	// client's address past the truncation point. Exim's own log files allow lines of up to 8 KB.
	n := len(h.msg) + h.trimmedSpaces
	p.lineIsComplete = !part && n <= 7000 && (n <= maxUntruncatedLen || ownFile)
	if start.kind == eximStartUnchecked {
		start = classifyEximStart(m)
	}
	ok := p.parseMessage(start, m, e)
	if !ownFile {
		// Exim logs the working directory of a sendmail call, and a newline in its name can forge log lines. That is
		// impossible in syslog, which adds its own header to each line.
		p.untrustedBytes = 0
	}
	if !ok {
		return false
	}
	if mayBeInRejectLog(e) && (p.readsMultipleLogs || !ownFile) && p.isDuplicate(h, m, e) {
		e.Kind = Other
		e.Count = 1
		e.User = 0
		e.Fault = NoFault
		e.ForeignRecipient = false
		p.lineHasOutgoing = false
	}
	return true
}

// skipEximSyslogPrefix skips the prefixes that Exim adds only in syslog: the "[1/3] " that numbers the parts of a split
// line, and a second timestamp. It fails for every part but the first, because later parts can begin inside
// client-controlled text.
func (h *header) skipEximSyslogPrefix(m []byte) (rest []byte, part, ok bool) {
	if len(m) > 6 && m[0] == '[' && isDigit(m[1]) {
		n := 1 + countLeading(m[1:], classDigit, 4)
		if n+1 < len(m) && (m[n] == '/' || m[n] == '\\') && isDigit(m[n+1]) {
			if m[1] != '1' || n != 2 {
				return nil, true, false
			}
			n++
			m, part = cutPrefix(m[n+countLeading(m[n:], classDigit, 10-n):], "] ")
			if !part {
				return nil, true, false
			}
		}
	}
	if len(m) > 20 && isDigit(m[0]) && m[4] == '-' {
		if n := isoTimestampLen(m); n > 0 {
			m = m[n+1:]
		}
	}
	return h.cutEximPID(m), part, true
}

// An eximMessageStart describes how an Exim log message begins, which determines how the rest is parsed.
type eximMessageStart struct {
	kind      eximStartKind
	ruleIndex uint8 // index into eximLineRules; used only if the kind is eximStartKnownPrefix
	prefixLen uint8 // length of the recognized text at the start of the message
}

type eximStartKind uint8

const (
	eximStartUnchecked   eximStartKind = iota // the message has not been classified yet
	eximStartHost                             // the message starts with "H="
	eximStartMessageID                        // the message starts with a message ID and a space
	eximStartAuthFailure                      // the message starts with "DRIVER authenticator failed for "
	eximStartSMTP                             // the message starts with "SMTP " and one of eximSMTPKeywords
	eximStartKnownPrefix                      // the message starts with a prefix from eximLineRules
	eximStartOther
)

// An eximLineRule matches an Exim log message that consists of a literal prefix followed by the client's name or
// address.
type eximLineRule struct {
	prefix string
	// clientFormat selects how the client is written after the prefix. It is 'i' for a bare IP address, 'h' for a host
	// name and more text before Exim's usual client description, and 0 for that description alone.
	clientFormat byte
	kind         Kind
}

var eximLineRules = [...]eximLineRule{
	{"no MAIL in SMTP connection from ", 0, LostConnection},
	{"no host name found for IP address ", 'i', Other}, // only a warning, not a rejection
	{"no IP address found for host ", 'h', Other},
	{"unexpected disconnection while reading SMTP command from ", 0, LostConnection},
	{"unexpected EOF while reading SMTP command from ", 0, LostConnection},
	{"rejected EHLO from ", 0, HeloReject},
	{"rejected HELO from ", 0, HeloReject},
	{"rejected MAIL from ", 0, ProtocolError}, // MAIL was sent before HELO or EHLO
	{"refused connection from ", 0, Other},
	{"rejected connection from ", 0, Other},
	{"temporarily refused connection from ", 0, Other}, // caused by smtp_accept_reserve or smtp_load_reserve
	{"temporarily rejected connection from ", 0, Other},
}

// eximSMTPKeywords are the words that can follow "SMTP " at the start of a message.
var eximSMTPKeywords = [...]string{"connection ", "call ", "syntax ", "protocol ", "command ", "data "}

const authenticatorFailedText = " authenticator failed for "

// classifyEximStart determines the type of an Exim log message from its first words. A recognized prefix also
// identifies the line as Exim's, because no other program logs these prefixes after an Exim-style timestamp.
func classifyEximStart(m []byte) eximMessageStart {
	other := eximMessageStart{kind: eximStartOther}
	if len(m) < 12 {
		return other
	}
	if m[0] == 'H' && m[1] == '=' {
		return eximMessageStart{kind: eximStartHost, prefixLen: 2}
	}
	if n := eximMessageIDLen(m); n > 0 {
		return eximMessageStart{kind: eximStartMessageID, prefixLen: uint8(n)}
	}
	if len(m) < 24 { // the shortest message matched below is "rejected EHLO from [::1]"
		return other
	}
	switch m[0] {
	case 'S':
		if b, ok := cutPrefix(m, "SMTP "); ok {
			for _, s := range eximSMTPKeywords {
				if hasPrefix(b, s) {
					return eximMessageStart{kind: eximStartSMTP, prefixLen: uint8(len("SMTP "))}
				}
			}
			return other
		}
	case 'n', 'u', 'r', 't':
		for i := range eximLineRules {
			if words := eximLineRules[i].prefix; hasPrefix(m, words) {
				return eximMessageStart{eximStartKnownPrefix, uint8(i), uint8(len(words))}
			}
		}
		if hasPrefix(m, "unqualified ") {
			return other
		}
	}
	// An authentication failure starts with the authenticator's name, which can be any word that the administrator
	// chose.
	n := countLeading(m, classHost, 64)
	if n == 0 || !hasPrefix(m[n:], authenticatorFailedText) || bytes.IndexByte(m[:n], '.') >= 0 {
		return other
	}
	return eximMessageStart{kind: eximStartAuthFailure, prefixLen: uint8(n + len(authenticatorFailedText))}
}

// looksLikeEximMessage reports whether a message with an unknown prefix must be Exim's, because it starts with neither
// a Dovecot service nor a syslog host and tag.
func looksLikeEximMessage(m []byte) bool {
	n := countLeading(m, classHost, 64)
	if n == 0 || n == 64 || n == len(m) {
		return false
	}
	if c := m[n]; c != ' ' {
		return c != ':' && c != '('
	}
	m = m[n+1:]
	n = wordLen(m)
	return n > 0 && n < len(m) && m[n-1] != ':' && !isSyslogPriority(m[:n], false)
}

// eximMessageIDLen returns the length of a leading "1rgXyz-0001Ab-Cd " or, since Exim 4.97, "1rgXyz-00000000Abc-1De2 ".
// It returns 0 if m does not start with a message ID.
func eximMessageIDLen(m []byte) int {
	switch {
	case matchesLayout(m, "aaaaaa-aaaaaa-aa "):
		return 17
	case matchesLayout(m, "aaaaaa-aaaaaaaaaaa-aaaa "):
		return 24
	}
	return 0
}

func (p *eximParser) parseMessage(start eximMessageStart, m []byte, e *Event) bool {
	b := m[start.prefixLen:]
	switch start.kind {
	case eximStartHost:
		return p.parseRejection(nil, b, e)
	case eximStartMessageID:
		return p.parseAfterMessageID(m[:start.prefixLen-1], b, e)
	case eximStartAuthFailure:
		p.step.mechanism = m[:wordLen(m)]
		return p.parseAuthFailure(b, e)
	case eximStartSMTP:
		return p.parseSMTP(b, e)
	case eximStartKnownPrefix:
		return p.applyLineRule(&eximLineRules[start.ruleIndex], b, e)
	}
	return p.parseRareMessage(m, e)
}

// applyLineRule sets the event's kind from rule l, and parses the client address from b, the text after the rule's
// prefix.
func (p *eximParser) applyLineRule(l *eximLineRule, b []byte, e *Event) (ok bool) {
	e.Kind = l.kind
	switch l.clientFormat {
	case 'i':
		e.Source, ok = parseAddr(b[:wordLen(b)])
		return ok
	case 'h':
		if b, ok = cutPrefix(b[countLeading(b, classHost, 256):], " (during SMTP connection from "); !ok {
			return false
		}
	}
	_, ok = p.parseHostText(b, e)
	return ok
}

// parseAfterMessageID parses the text that follows an Exim message ID.
func (p *eximParser) parseAfterMessageID(id, m []byte, e *Event) bool {
	if len(m) < 3 {
		return false
	}
	switch m[0] {
	case '<':
		if b, ok := cutPrefix(m, "<= "); ok {
			return p.parseArrival(id, b, e)
		}
	case 'H':
		if b, ok := cutPrefix(m, "H="); ok {
			return p.parseRejection(id, b, e)
		}
	case 'F':
		if b, ok := cutPrefix(m, "F="); ok {
			return p.parseLocalScanRejection(b, e)
		}
	case 'S':
		if b, ok := cutPrefix(m, "SMTP "); ok {
			return p.parseSMTP(b, e)
		}
	case ' ':
		if b, ok := cutPrefix(m, " DSH="); ok {
			return p.parseRejection(id, b, e)
		}
	}
	return p.transit.enabled && p.parseDelivery(id, m, e)
}

// parseSMTP parses the messages that begin with "SMTP ".
func (p *eximParser) parseSMTP(b []byte, e *Event) bool {
	if c, ok := cutPrefix(b, "connection "); ok {
		return p.parseConnection(c, e)
	}
	if c, ok := cutPrefix(b, "call from "); ok {
		if c, ok = p.parseHostText(c, e); !ok {
			return false
		}
		e.Kind = Other
		if i := bytes.Index(c[:min(len(c), 256)], []byte(" dropped: too many ")); i >= 0 {
			if cmd, ok := cutPrefix(c[i:], ` dropped: too many syntax or protocol errors (last command was "`); !ok || !isTransactionCommand(cmd) {
				e.Kind = TooManyErrors
			}
		}
		return true
	}
	for _, timeout := range [...]string{"command timeout on ", "data timeout (message abandoned) on ", "data timeout on "} {
		if c, ok := cutPrefix(b, timeout); ok {
			c, _ = cutPrefix(c, "TLS ")
			if c, ok = cutPrefix(c, "connection from "); !ok {
				return false
			}
			e.Kind = LostConnection
			_, ok = p.parseHostText(c, e)
			return ok
		}
	}
	e.Kind = ProtocolError
	if c, ok := cutPrefix(b, "protocol synchronization error ("); ok {
		i := bytes.Index(c[:min(len(c), 100)], []byte("): rejected "))
		if i < 0 {
			return false
		}
		c = c[i+len("): rejected "):]
		if isEximProbe(c) {
			e.Kind = Other
		}
		if d, ok := cutPrefix(c, "connection from H="); ok {
			_, ok = p.parseHostText(d, e)
			return ok
		}
		return p.parseHostAfterQuotedText(c, e)
	}
	if c, ok := cutPrefix(b, "protocol error in "); ok {
		if bytes.HasSuffix(c, []byte(" AUTH command used when not advertised")) {
			e.Kind = AuthFailure
			e.PasswordUnchecked = true
		} else if bytes.HasSuffix(c, []byte(" authentication mechanism not supported")) {
			e.Kind = Other
			e.Fault = ClientFault
		} else if quotesTransactionCommand(c) {
			e.Kind = Other
		}
		return p.parseHostAfterQuotedText(c, e)
	}
	c, ok := cutPrefix(b, "syntax error in ")
	if quotesTransactionCommand(c) {
		e.Kind = Other
	}
	return ok && p.parseHostAfterQuotedText(c, e)
}

// quotesTransactionCommand reports whether b begins with a double quote and a mail transaction command, such as MAIL,
// RCPT or DATA.
func quotesTransactionCommand(b []byte) bool {
	cmd, ok := cutPrefix(b, `"`)
	return ok && isTransactionCommand(cmd)
}

// parseConnection parses the text that follows "SMTP connection ".
func (p *eximParser) parseConnection(b []byte, e *Event) bool {
	if c, ok := cutPrefix(b, "lost after final dot H="); ok { // the client did not wait for the reply
		e.Kind = LostConnection
		_, ok = p.parseHostText(c, e)
		return ok
	}
	b, ok := cutConnectionFrom(b)
	if !ok {
		return false
	}
	if b, ok = p.parseHostText(b, e); !ok {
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
		e.Kind = LostConnection // for example "lost" or "closed after SIGTERM"
		e.Listener = 1          // other lines may report the same session
	}
	return true
}

// isEximProbe reports whether an Exim synchronization error comes from a client that only checks that the server is up,
// such as a monitor that sends QUIT. b has the form `connection from H=... input="TEXT"` or `"EHLO X" H=... next
// input="TEXT"`.
func isEximProbe(b []byte) bool {
	i := lastIndex(b, `input="`)
	if i < 0 {
		return false
	}
	text, _, _ := bytes.Cut(b[i+len(`input="`):], []byte(`"`))
	command, quoted := cutPrefix(b, `"`)
	if !quoted {
		command = []byte("CONNECT")
	}
	kind := classifyPipelinedInput(command, text)
	return kind == stepQuit || kind == stepWizardGreeting
}

// rareEximLineRules match infrequent Exim messages that consist of a literal prefix and the client's name and address.
// A clientFormat of '"' means that the prefix is first followed by a quoted HELO name that failed verification
// (helo_verify_hosts).
var rareEximLineRules = [...]eximLineRule{
	{`rejected "EHLO `, '"', HeloReject},
	{`rejected "HELO `, '"', HeloReject},
	{`temporarily rejected "EHLO `, '"', Other},
	{`temporarily rejected "HELO `, '"', Other},
	{"no MAIL in TFO SMTP connection from ", 0, LostConnection}, // TFO is TCP Fast Open
	{"no MAIL in TFO* SMTP connection from ", 0, LostConnection},
	{"ridiculously long message header received from ", 0, ProtocolError},
	{"overlong message header line received from ", 0, ProtocolError},
}

// parseRareMessage parses the messages whose prefix classifyEximStart does not recognize.
func (p *eximParser) parseRareMessage(m []byte, e *Event) bool {
	switch m[0] {
	case 'u':
		// The line is "unqualified {verify|recipient|sender} rejected: <TEXT> H=HOSTTEXT", and the client controls
		// TEXT.
		b, ok := cutPrefix(m, "unqualified ")
		if !ok {
			return false
		}
		e.Kind = Other
		if hasPrefix(b, "verify ") { // an unqualified recipient or sender is just a typo
			e.Kind = ProtocolError
		}
		b, ok = cutPrefix(b[countLeading(b, classLetter, 16):], " rejected: <")
		return ok && p.parseHostAfterMarker(b, "> H=", e)
	case 'c':
		if b, ok := cutPrefix(m, "cwd="); ok {
			p.recordSendmailCall(b, e.Time.Unix())
		}
	case 'C':
		b, ok := cutPrefix(m, "Connection from ")
		if !ok {
			return false
		}
		b, ok = p.parseHostText(b, e)
		e.Kind = Other
		// Only the per-address limit counts against the client. Other refusals are due to the global smtp_accept_max.
		if hasPrefix(b, " refused: too many connections from that IP address") {
			e.Kind = RateLimit
		}
		return ok && hasPrefix(b, " refused: ")
	case 'T':
		b, ok := cutPrefix(m, "TLS error on connection ")
		if !ok {
			return false
		}
		if b, ok = cutConnectionFrom(b); !ok {
			return false
		}
		e.Kind = LostConnection
		_, ok = p.parseHostText(b, e)
		return ok
	case 'V':
		// Exim logs "VRFY failed for X H=HOSTTEXT" if an ACL allows VRFY. The client controls X.
		b, ok := cutPrefix(m, "VRFY failed for ")
		e.Kind = UnknownRecipient
		if !ok || !p.parseHostAfterMarker(b, " H=", e) {
			return false
		}
		r, _, _ := cutSpace(b)
		e.User = p.recipientHash(trimAngleBrackets(r))
		return true
	case ' ', 'D':
		b, _ := cutPrefix(m, " ") // the leading space is absent in syslog
		b, ok := cutPrefix(b, "DSH=")
		return ok && p.parseRejection(nil, b, e)
	}
	for i := range rareEximLineRules {
		l := &rareEximLineRules[i]
		b, ok := cutPrefix(m, l.prefix)
		if !ok {
			continue
		}
		e.Kind = l.kind
		if l.clientFormat != 0 {
			return p.parseHostAfterMarker(b, `" from `, e)
		}
		_, ok = p.parseHostText(b, e)
		return ok
	}
	return false
}

// ---- Client address

// cutConnectionFrom removes the "[Ci=ID ]from " that precedes the client in an Exim connection message. Exim logs Ci=
// with log_selector +connection_id.
func cutConnectionFrom(b []byte) ([]byte, bool) {
	if c, ok := cutPrefix(b, "Ci="); ok {
		n := countLeading(c, classAlnum, 24)
		if n == 0 || n == len(c) || c[n] != ' ' {
			return nil, false
		}
		b = c[n+1:]
	}
	return cutPrefix(b, "from ")
}

// cutHostField removes the " H=" or " DS H=" that precedes the client in an Exim line. DS means that the host name was
// resolved with DNSSEC (log_selector +dnssec). In rejections, Exim omits the space and writes " DSH=".
func cutHostField(b []byte) ([]byte, bool) {
	if c, ok := cutPrefix(b, " H="); ok {
		return c, true
	}
	return cutPrefix(b, " DS H=")
}

// parseHostText parses Exim's description of a client, "[name ][(helo) ][IP][:PORT]", and stores the address in
// e.Source. It returns the text that follows.
func (p *eximParser) parseHostText(b []byte, e *Event) (rest []byte, ok bool) {
	if n := countLeading(b, classHost, 256); n > 0 {
		if b, ok = cutPrefix(b[n:], " "); !ok {
			return nil, false
		}
	}
	c, helo := cutPrefix(b, "(")
	if helo {
		if b, ok = skipHelo(c); !ok {
			return nil, false
		}
	}
	a, rest, ok := parseBracketedAddr(b)
	if !ok || helo && !p.isHeloUnambiguous(rest, a) {
		return nil, false
	}
	e.Source = a
	return rest, true
}

// isHeloUnambiguous reports whether the parsed client address cannot have been forged in the HELO name. That requires
// that the line is not truncated and that b, the rest of the line, contains no further ") [IP]". A repetition of the
// same address is allowed, because ACL texts may include $sender_fullhost.
func (p *eximParser) isHeloUnambiguous(b []byte, client netip.Addr) bool {
	if !p.lineIsComplete {
		return false
	}
	for {
		i := bytes.IndexByte(b, ')')
		if i < 0 {
			return true
		}
		var ok bool
		if b, ok = cutPrefix(b[i+1:], " ["); !ok {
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

// skipHelo skips the HELO name and the closing ") " in Exim's description of a client. b starts after the opening
// parenthesis. The HELO name may be an address literal.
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
		n = countLeading(b, classHost, 512)
		for n < len(b) && n < 512 && b[n] != '(' && b[n] != ')' && b[n] != '[' && b[n] != ']' {
			n++
		}
	}
	return cutPrefix(b[n:], ") ")
}

// parseHostAfterMarker parses the client description that follows marker. Client-controlled text precedes the marker
// and could imitate it, so parsing fails unless the marker occurs exactly once.
func (p *eximParser) parseHostAfterMarker(b []byte, marker string, e *Event) bool {
	i := bytes.Index(b, []byte(marker))
	if i < 0 || !p.lineIsComplete || lastIndex(b, marker) != i {
		return false
	}
	_, ok := p.parseHostText(b[i+len(marker):], e)
	return ok
}

// parseHostAfterQuotedText parses `"TEXT" H=CLIENT ...`. The client controls TEXT, in which Exim does not always escape
// quotes, and possibly some of the text after it.
//
// If the marker `" H=` occurs several times, the last one is used, provided that only the client and a known Exim
// phrase follow it. A marker forged in the HELO name fails this test, because the client's real address follows it.
// Other Exim phrases are not accepted, because they may repeat client input ("malformed address: X may not follow Y").
func (p *eximParser) parseHostAfterQuotedText(b []byte, e *Event) bool {
	const marker = `" H=`
	b, ok := cutPrefix(b, `"`) // skip the opening quote, so that it cannot be mistaken for the start of the marker
	if !ok {
		return false
	}
	if p.parseHostAfterMarker(b, marker, e) {
		return true
	}
	i := lastIndex(b, marker)
	if i < 0 || !p.lineIsComplete {
		return false
	}
	b, ok = p.parseHostText(b[i+len(marker):], e)
	if c, local := cutPrefix(b, " I=["); local {
		i = bytes.IndexByte(c, ' ')
		if i < 0 {
			return false
		}
		b = c[i:]
	}
	if !ok || len(b) == 0 || b[0] != ' ' {
		return false
	}
	b = b[1:]
	if string(b) == "unrecognized command" || string(b) == "AUTH command used when not advertised" {
		return true
	}
	n := 0
	for n < len(b) && (isAlnum(b[n]) || b[n] == '-' || b[n] == '_') {
		n++
	}
	return string(b[n:]) == " authentication mechanism not supported"
}
