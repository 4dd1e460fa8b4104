package maillog

import (
	"net/netip"
	"strings"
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

// minEximMessageLen is the length below which a message cannot name a client.
const minEximMessageLen = 12

func (p *eximParser) parse(h *header, e *Event) bool {
	msg := h.msg
	isPart := false
	ownFile := h.mta == Exim
	if !ownFile {
		var ok bool
		if msg, isPart, ok = h.skipEximSyslogPrefix(msg); !ok {
			return false
		}
	}
	if len(msg) < minEximMessageLen && !hasPrefix(msg, "cwd=") {
		return false
	}

	// Use the length of the whole line to decide whether it may be truncated, because a long sender can push the
	// client's address past the truncation point. Exim's own log files allow lines of up to 8 KB.
	maxLen := maxUntruncatedLen
	if ownFile {
		maxLen = 7000
	}
	p.lineIsComplete = !isPart && len(h.msg)+h.trimmedSpaces <= maxLen
	p.pid = h.pid

	ok := p.parseMessage(msg, e)
	if !ownFile {
		// Exim logs the working directory of a sendmail call, and a newline in its name can forge log lines. That is
		// impossible in syslog, which adds its own header to each line.
		p.untrustedBytes = 0
	}
	if !ok {
		return false
	}

	mayBeReadTwice := mayBeInRejectLog(e) && (p.readsMultipleLogs || !ownFile)
	if mayBeReadTwice && p.isDuplicate(h, msg, e) {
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
func (h *header) skipEximSyslogPrefix(msg []byte) (rest []byte, isPart, ok bool) {
	if matchesLayout(msg, "[0") {
		number, rest := cutLeading(msg[1:], isDigit, 4)
		isPart = matchesLayout(rest, "/0") || matchesLayout(rest, `\0`)
		if isPart {
			msg, ok = cutPrefix(skipLeading(rest[1:], isDigit, 7), "] ")
			if !ok || string(number) != "1" {
				return nil, true, false
			}
		}
	}

	if n := isoTimestampLen(msg); n > 0 {
		msg = msg[n+1:]
	}
	return h.cutEximPID(msg), isPart, true
}

// An eximMessageStart describes how an Exim log message begins, which determines how the rest is parsed.
type eximMessageStart uint8

const (
	eximStartOther       eximMessageStart = iota
	eximStartHost                         // "H="
	eximStartMessageID                    // a message ID and a space
	eximStartAuthFailure                  // "DRIVER authenticator failed for "
	eximStartSMTP                         // "SMTP " and one of eximSMTPKeywords
	eximStartKnownPrefix                  // a prefix from eximLineRules
)

// An eximLineRule matches an Exim log message that consists of a literal prefix followed by the client's name or
// address.
type eximLineRule struct {
	prefix string
	client eximClientFormat
	kind   Kind
}

// An eximClientFormat describes how the client is written after the prefix of an eximLineRule.
type eximClientFormat uint8

const (
	asHostText      eximClientFormat = iota // Exim's usual description of a client
	asBareAddr                              // only the IP address
	afterHostName                           // a host name and more text precede the usual description
	afterQuotedHelo                         // a HELO name that failed verification (helo_verify_hosts) precedes it
)

// eximLineRules match the messages whose prefix no other program logs.
var eximLineRules = []eximLineRule{
	{"no MAIL in SMTP connection from ", asHostText, LostConnection},
	{"no host name found for IP address ", asBareAddr, Other}, // only a warning, not a rejection
	{"no IP address found for host ", afterHostName, Other},
	{"unexpected disconnection while reading SMTP command from ", asHostText, LostConnection},
	{"unexpected EOF while reading SMTP command from ", asHostText, LostConnection},
	{"rejected EHLO from ", asHostText, HeloReject},
	{"rejected HELO from ", asHostText, HeloReject},
	{"rejected MAIL from ", asHostText, ProtocolError}, // MAIL was sent before HELO or EHLO
	{"refused connection from ", asHostText, Other},
	{"rejected connection from ", asHostText, Other},
	{"temporarily refused connection from ", asHostText, Other}, // caused by smtp_accept_reserve or smtp_load_reserve
	{"temporarily rejected connection from ", asHostText, Other},
}

// rareEximLineRules match infrequent messages, which are not used to identify a line as Exim's.
var rareEximLineRules = []eximLineRule{
	{`rejected "EHLO `, afterQuotedHelo, HeloReject},
	{`rejected "HELO `, afterQuotedHelo, HeloReject},
	{`temporarily rejected "EHLO `, afterQuotedHelo, Other},
	{`temporarily rejected "HELO `, afterQuotedHelo, Other},
	{"no MAIL in TFO SMTP connection from ", asHostText, LostConnection}, // TFO is TCP Fast Open
	{"no MAIL in TFO* SMTP connection from ", asHostText, LostConnection},
	{"ridiculously long message header received from ", asHostText, ProtocolError},
	{"overlong message header line received from ", asHostText, ProtocolError},
}

// findEximLineRule returns the rule whose prefix begins msg, or nil.
func findEximLineRule(rules []eximLineRule, msg []byte) *eximLineRule {
	for i := range rules {
		if hasPrefix(msg, rules[i].prefix) {
			return &rules[i]
		}
	}
	return nil
}

// eximSMTPKeywords are the words that can follow "SMTP " at the start of a message.
var eximSMTPKeywords = []string{"connection ", "call ", "syntax ", "protocol ", "command ", "data "}

const authenticatorFailedText = " authenticator failed for "

// classifyEximStart determines the type of an Exim log message from its first words. A recognized prefix also
// identifies the line as Exim's, because no other program logs these prefixes after an Exim-style timestamp.
func classifyEximStart(msg []byte) eximMessageStart {
	switch {
	case len(msg) < minEximMessageLen:
		return eximStartOther
	case hasPrefix(msg, "H="):
		return eximStartHost
	case hasEximMessageID(msg):
		return eximStartMessageID
	case len(msg) < len("rejected EHLO from [::1]"): // the shortest message that is matched below
		return eximStartOther
	case hasPrefix(msg, "SMTP ") && hasAnyPrefix(msg[len("SMTP "):], eximSMTPKeywords...):
		return eximStartSMTP
	case hasAnyPrefix(msg, "SMTP ", "unqualified "):
		return eximStartOther
	case findEximLineRule(eximLineRules, msg) != nil:
		return eximStartKnownPrefix
	}

	// An authentication failure starts with the authenticator's name, which can be any word that the administrator
	// chose.
	name, rest := cutLeading(msg, isNameByte, 64)
	if len(name) > 0 && hasPrefix(rest, authenticatorFailedText) {
		return eximStartAuthFailure
	}
	return eximStartOther
}

// looksLikeEximMessage reports whether a message with an unknown prefix must be Exim's, because it starts with neither
// a Dovecot service nor a syslog host and tag.
func looksLikeEximMessage(msg []byte) bool {
	const maxNameLen = 64
	name, rest := cutLeading(msg, isHostByte, maxNameLen)
	if len(name) == 0 || len(name) == maxNameLen || len(rest) == 0 {
		return false
	}
	if rest[0] != ' ' {
		return !hasAnyPrefix(rest, ":", "(")
	}

	word, _, ok := cutSpace(rest[1:])
	return ok && !hasSuffix(word, ":") && !isSyslogPriority(word)
}

// hasEximMessageID reports whether msg begins like "1rgXyz-0001Ab-Cd " or, since Exim 4.97, like
// "1rgXyz-00000000Abc-1De2 ".
func hasEximMessageID(msg []byte) bool {
	return matchesLayout(msg, "aaaaaa-aaaaaa-aa ") || matchesLayout(msg, "aaaaaa-aaaaaaaaaaa-aaaa ")
}

func (p *eximParser) parseMessage(msg []byte, e *Event) bool {
	word, rest, _ := cutSpace(msg)
	switch classifyEximStart(msg) {
	case eximStartHost:
		return p.parseRejection(nil, msg[len("H="):], e)
	case eximStartMessageID:
		return p.parseAfterMessageID(word, rest, e)
	case eximStartAuthFailure:
		p.step.mechanism = word
		return p.parseAuthFailure(textAfter(msg, authenticatorFailedText), e)
	case eximStartSMTP:
		return p.parseSMTP(rest, e)
	case eximStartKnownPrefix:
		return p.applyLineRules(eximLineRules, msg, e)
	}
	return p.parseRareMessage(msg, e)
}

// applyLineRules sets the kind and source of e according to the rule that matches msg, if there is one.
func (p *eximParser) applyLineRules(rules []eximLineRule, msg []byte, e *Event) (ok bool) {
	rule := findEximLineRule(rules, msg)
	if rule == nil {
		return false
	}

	e.Kind = rule.kind
	b := msg[len(rule.prefix):]
	switch rule.client {
	case asBareAddr:
		e.Source, ok = parseAddr(firstWord(b))
		return ok
	case afterHostName:
		b, ok = cutPrefix(skipHostName(b), " (during SMTP connection from ")
		return ok && p.parseHost(b, e)
	case afterQuotedHelo:
		return p.parseHostAfterMarker(b, `" from `, e)
	}
	return p.parseHost(b, e)
}

// parseAfterMessageID parses the text that follows an Exim message ID.
func (p *eximParser) parseAfterMessageID(id, msg []byte, e *Event) bool {
	if b, ok := cutPrefix(msg, "<= "); ok {
		return p.parseArrival(id, b, e)
	}
	if b, ok := cutAnyPrefix(msg, "H=", " DSH="); ok {
		return p.parseRejection(id, b, e)
	}
	if b, ok := cutPrefix(msg, "F="); ok {
		return p.parseLocalScanRejection(b, e)
	}
	if b, ok := cutPrefix(msg, "SMTP "); ok {
		return p.parseSMTP(b, e)
	}
	return p.transit.enabled && p.parseDelivery(id, msg, e)
}

// eximTimeouts are the texts between "SMTP " and the connection in the messages about a timeout.
var eximTimeouts = []string{"command timeout on ", "data timeout (message abandoned) on ", "data timeout on "}

// parseSMTP parses the messages that begin with "SMTP ".
func (p *eximParser) parseSMTP(b []byte, e *Event) bool {
	if rest, ok := cutPrefix(b, "connection "); ok {
		return p.parseConnection(rest, e)
	}
	if rest, ok := cutPrefix(b, "call from "); ok {
		return p.parseDroppedCall(rest, e)
	}
	if rest, ok := cutPrefix(b, "protocol synchronization error ("); ok {
		return p.parseSynchronizationError(rest, e)
	}

	if rest, ok := cutAnyPrefix(b, eximTimeouts...); ok {
		e.Kind = LostConnection
		rest, ok = cutAnyPrefix(rest, "connection from ", "TLS connection from ")
		return ok && p.parseHost(rest, e)
	}

	rest, ok := cutAnyPrefix(b, "protocol error in ", "syntax error in ")
	isProtocolError := hasPrefix(b, "protocol ")
	switch {
	case isProtocolError && hasSuffix(rest, " AUTH command used when not advertised"):
		e.Kind = AuthFailure
		e.PasswordUnchecked = true
	case isProtocolError && hasSuffix(rest, " authentication mechanism not supported"):
		e.Kind = Other
		e.Fault = ClientFault
	case quotesTransactionCommand(rest):
		e.Kind = Other
	default:
		e.Kind = ProtocolError
	}
	return ok && p.parseHostAfterQuotedText(rest, e)
}

// parseDroppedCall parses the text that follows "SMTP call from ".
func (p *eximParser) parseDroppedCall(b []byte, e *Event) bool {
	b, ok := p.parseHostText(b, e)
	if !ok {
		return false
	}

	_, reason, isTooMany := cutWithin(b, " dropped: too many ", 256)
	command, namesCommand := cutPrefix(reason, `syntax or protocol errors (last command was "`)
	isHarmless := namesCommand && isTransactionCommand(command)

	e.Kind = Other
	if isTooMany && !isHarmless {
		e.Kind = TooManyErrors
	}
	return true
}

// parseSynchronizationError parses the text that follows "SMTP protocol synchronization error (".
func (p *eximParser) parseSynchronizationError(b []byte, e *Event) bool {
	_, b, ok := cutWithin(b, "): rejected ", 100)
	if !ok {
		return false
	}

	e.Kind = ProtocolError
	if isEximProbe(b) {
		e.Kind = Other
	}

	if host, ok := cutPrefix(b, "connection from H="); ok {
		return p.parseHost(host, e)
	}
	return p.parseHostAfterQuotedText(b, e)
}

// quotesTransactionCommand reports whether b begins with a double quote and a mail transaction command, such as MAIL,
// RCPT or DATA.
func quotesTransactionCommand(b []byte) bool {
	cmd, ok := cutPrefix(b, `"`)
	return ok && isTransactionCommand(cmd)
}

// parseConnection parses the text that follows "SMTP connection ".
func (p *eximParser) parseConnection(b []byte, e *Event) bool {
	if host, ok := cutPrefix(b, "lost after final dot H="); ok { // the client did not wait for the reply
		e.Kind = LostConnection
		return p.parseHost(host, e)
	}

	b, ok := cutConnectionFrom(b)
	if !ok {
		return false
	}
	if b, ok = p.parseHostText(b, e); !ok {
		return false
	}

	b = truncate(b, 256)
	switch {
	case contains(b, " (TCP/IP connection count = "):
		e.Kind = Connect
	case contains(b, " closed by QUIT"):
		e.Kind = Disconnect
	case contains(b, " closed by DROP in ACL"):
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
	_, input, ok := cutLast(b, `input="`)
	if !ok {
		return false
	}

	command, quoted := cutPrefix(b, `"`)
	if !quoted {
		command = []byte("CONNECT")
	}

	kind := classifyPipelinedInput(command, textBefore(input, `"`))
	return kind == stepQuit || kind == stepWizardGreeting
}

// parseRareMessage parses the messages whose prefix classifyEximStart does not recognize.
func (p *eximParser) parseRareMessage(msg []byte, e *Event) bool {
	if b, ok := cutPrefix(msg, "cwd="); ok {
		p.recordSendmailCall(b, e.Time.Unix())
		return false
	}

	// The line is "unqualified {verify|recipient|sender} rejected: <TEXT> H=HOSTTEXT", and the client controls TEXT.
	if b, ok := cutPrefix(msg, "unqualified "); ok {
		e.Kind = Other
		if hasPrefix(b, "verify ") { // an unqualified recipient or sender is just a typo
			e.Kind = ProtocolError
		}
		b, ok = cutPrefix(skipLeading(b, isAlpha, 16), " rejected: <")
		return ok && p.parseHostAfterMarker(b, "> H=", e)
	}

	// Only the per-address limit counts against the client. Other rejections are due to the global smtp_accept_max.
	if b, ok := cutPrefix(msg, "Connection from "); ok {
		b, ok = p.parseHostText(b, e)
		e.Kind = Other
		if hasPrefix(b, " refused: too many connections from that IP address") {
			e.Kind = RateLimit
		}
		return ok && hasPrefix(b, " refused: ")
	}

	if b, ok := cutPrefix(msg, "TLS error on connection "); ok {
		e.Kind = LostConnection
		b, ok = cutConnectionFrom(b)
		return ok && p.parseHost(b, e)
	}

	// Exim logs "VRFY failed for X H=HOSTTEXT" if an ACL allows VRFY. The client controls X.
	if b, ok := cutPrefix(msg, "VRFY failed for "); ok {
		e.Kind = UnknownRecipient
		e.User = p.recipientHash(trimAngleBrackets(firstWord(b)))
		return p.parseHostAfterMarker(b, " H=", e)
	}

	if b, ok := cutAnyPrefix(msg, " DSH=", "DSH="); ok { // the leading space is absent in syslog
		return p.parseRejection(nil, b, e)
	}
	return p.applyLineRules(rareEximLineRules, msg, e)
}

// ---- Client address

// cutConnectionFrom removes the "[Ci=ID ]from " that precedes the client in an Exim connection message. Exim logs Ci=
// with log_selector +connection_id.
func cutConnectionFrom(b []byte) ([]byte, bool) {
	if field, ok := cutPrefix(b, "Ci="); ok {
		id, rest := cutLeading(field, isAlnum, 24)
		rest, ok = cutPrefix(rest, " from ")
		return rest, ok && len(id) > 0
	}
	return cutPrefix(b, "from ")
}

// cutHostField removes the " H=" or " DS H=" that precedes the client in an Exim line. DS means that the host name was
// resolved with DNSSEC (log_selector +dnssec). In rejections, Exim omits the space and writes " DSH=".
func cutHostField(b []byte) ([]byte, bool) {
	return cutAnyPrefix(b, " H=", " DS H=")
}

// parseHost is like parseHostText for callers that do not need the text that follows.
func (p *eximParser) parseHost(b []byte, e *Event) bool {
	_, ok := p.parseHostText(b, e)
	return ok
}

// parseHostText parses Exim's description of a client, "[name ][(helo) ][IP][:PORT]", and stores the address in
// e.Source. It returns the text that follows.
func (p *eximParser) parseHostText(b []byte, e *Event) (rest []byte, ok bool) {
	if name, rest := cutHostName(b); len(name) > 0 {
		if b, ok = cutPrefix(rest, " "); !ok {
			return nil, false
		}
	}

	b, hasHelo := cutPrefix(b, "(")
	if hasHelo {
		if b, ok = skipHelo(b); !ok {
			return nil, false
		}
	}

	addr, rest, ok := parseBracketedAddr(b)
	if !ok {
		return nil, false
	}
	if hasHelo && !p.isHeloUnambiguous(rest, addr) {
		return nil, false
	}

	e.Source = addr
	return rest, true
}

// isHeloUnambiguous reports whether the parsed client address cannot have been forged in the HELO name. That requires
// that the line is not truncated and that b, the rest of the line, contains no further ") [IP]". A repetition of the
// same address is allowed, because ACL texts may include $sender_fullhost.
func (p *eximParser) isHeloUnambiguous(b []byte, client netip.Addr) bool {
	if !p.lineIsComplete {
		return false
	}

	for len(b) > 0 {
		b = textAfter(b, ") [")
		if addr, _, ok := parseAddrUntil(b, "]"); ok && addr != client {
			return false
		}
	}
	return true
}

// skipHelo skips the HELO name and the closing ") " in Exim's description of a client. b starts after the opening
// parenthesis. The HELO name may be an address literal.
func skipHelo(b []byte) ([]byte, bool) {
	literal, isLiteral := cutPrefix(b, "[")
	if !isLiteral {
		isPlainByte := func(c byte) bool { return strings.IndexByte("()[]", c) < 0 }
		return cutPrefix(skipLeading(b, isPlainByte, 512), ") ")
	}

	// Letters may occur only at the start, as in "IPv6:".
	const maxLiteralLen = 63
	start, rest := cutLeading(literal, func(c byte) bool { return isAlpha(c) || isAddrByte(c) }, len("IPv6:"))
	return cutPrefix(skipLeading(rest, isAddrByte, maxLiteralLen-len(start)), "]) ")
}

// parseHostAfterMarker parses the client description that follows marker. Client-controlled text precedes the marker
// and could imitate it, so parsing fails unless the marker occurs exactly once.
func (p *eximParser) parseHostAfterMarker(b []byte, marker string, e *Event) bool {
	_, host, ok := cutUnique(b, marker)
	return ok && p.lineIsComplete && p.parseHost(host, e)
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

	_, host, ok := cutLast(b, marker)
	if !ok || !p.lineIsComplete {
		return false
	}
	phrase, ok := p.parseHostText(host, e)
	if !ok {
		return false
	}

	phrase, ok = cutPrefix(skipLocalAddr(phrase), " ")
	isKnownPhrase := isOneOf(phrase, "unrecognized command", "AUTH command used when not advertised") ||
		string(skipLeading(phrase, isNameByte, len(phrase))) == " authentication mechanism not supported"
	return ok && isKnownPhrase
}

// skipLocalAddr skips the " I=[LOCAL]:PORT" that may follow the client.
func skipLocalAddr(b []byte) []byte {
	if local, ok := cutPrefix(b, " I=["); ok {
		return skipWord(local)
	}
	return b
}
