package maillog

// This file parses the lines of postscreen, the Postfix daemon that tests new clients before smtpd serves them:
//
//	CONNECT from [192.0.2.7]:49152 to [198.51.100.1]:25
//	PREGREET 11 after 0.1 from [192.0.2.7]:49152: EHLO User\r\n
//	DNSBL rank 3 for [192.0.2.7]:49152
//	NOQUEUE: reject: RCPT from [192.0.2.7]:49152: 550 5.7.1 Service unavailable; client [192.0.2.7] blocked using ...
//
// A "pregreet" is input that a client sends before the server's greeting.

// postscreenLineRules match all postscreen lines except rejections. Each line has a literal prefix and then the client
// as [IP]:PORT. If the beforeClient field is set, the prefix is first followed by a number or duration and that
// separator.
var postscreenLineRules = []struct {
	prefix       string
	beforeClient string
	kind         Kind
}{
	{"CONNECT from ", "", Connect},
	{"DISCONNECT ", "", Disconnect},
	{"PASS NEW ", "", Other},
	{"PASS OLD ", "", Other},
	{"PREGREET ", " from ", Pregreet},
	{"DNSBL rank ", " for ", DNSBLReject},
	{"HANGUP after ", " from ", LostConnection},
	{postscreenNewlinePrefix, "", ProtocolError},
	{postscreenTimeLimitPrefix, "", ProtocolError},
	{postscreenCountLimitPrefix, "", ProtocolError},
	{"COMMAND LENGTH LIMIT from ", "", ProtocolError},
	{postscreenPipeliningPrefix, "", ProtocolError},
	{"NON-SMTP COMMAND from ", "", ProtocolError},
	{"DATA without valid RCPT from ", "", ProtocolError},
	{"BDAT without valid RCPT from ", "", ProtocolError},
	{"WHITELISTED ", "", Other},
	{"ALLOWLISTED ", "", Other},
	{"BLACKLISTED ", "", Other},
	{"DENYLISTED ", "", Other},
	{"WHITELIST VETO ", "", Other},
	{"ALLOWLIST VETO ", "", Other},
}

const (
	postscreenNewlinePrefix    = "BARE NEWLINE from "
	postscreenPipeliningPrefix = "COMMAND PIPELINING from "
	postscreenTimeLimitPrefix  = "COMMAND TIME LIMIT from "
	postscreenCountLimitPrefix = "COMMAND COUNT LIMIT from "
)

// parsePostscreen fills e from a message of postscreen, and reports whether the line is an event.
func (p *postfixParser) parsePostscreen(msg []byte, e *Event) bool {
	msg = trimPrefix(msg, "NOQUEUE: ")
	if text, ok := cutPrefix(msg, "reject: "); ok {
		return p.parsePostscreenReject(text, e)
	}

	for _, rule := range postscreenLineRules {
		text, ok := cutPrefix(msg, rule.prefix)
		if !ok {
			continue
		}

		// Skip the number or duration. An empty beforeClient skips nothing.
		const maxNumberLen = 24
		_, text, _ = cutWithin(text, rule.beforeClient, maxNumberLen+len(rule.beforeClient))
		addr, rest, ok := parseBracketedAddr(text)
		if !ok || !endsOrContinuesWith(rest, " ", ":") {
			return false
		}

		e.Kind = rule.kind
		e.Source = addr
		e.FromPostscreen = rule.kind == DNSBLReject
		isLimit := rule.prefix == postscreenTimeLimitPrefix || rule.prefix == postscreenCountLimitPrefix
		if isLimit && isHarmlessAtLimit(trimPrefix(rest, " after ")) {
			e.Kind = Other
		}

		client := text[:len(text)-len(rest)]
		p.recordPostscreenStep(rule.prefix, client, rest, e)
		return true
	}
	return false
}

// recordPostscreenStep records in p.step what a line with the given prefix shows about its session, so that a monitor
// that only greets and quits can be recognized; see held.go. The line's client is "[IP]:PORT", and rest is the text
// after it. If the client has quit, e becomes an Other event.
func (p *postfixParser) recordPostscreenStep(prefix string, client, rest []byte, e *Event) {
	switch {
	case e.Kind == Pregreet:
		p.applyEarlyInput(classifyEarlyInput(trimPrefix(rest, ": ")), e)
	case prefix == postscreenPipeliningPrefix:
		command, text, _ := cut(trimPrefix(rest, " after "), ": ")
		p.applyEarlyInput(classifyPipelinedInput(command, text), e)
		if startsWithCommand(text, "quit") { // the command before it has its own line if it was an offence
			e.Kind = Other
		}
	case prefix == postscreenNewlinePrefix:
		p.step.kind = stepEarlyGreeting // the line does not show the command
	case e.Kind == LostConnection:
		p.step.kind = stepEnded
	case e.Kind == Disconnect:
		p.step.kind = stepClosed
	}

	if p.step.kind != stepNone {
		p.step.session = p.queueKey(client)
	}
}

// parsePostscreenReject parses the text after "reject: " in a postscreen line: "{RCPT|CONNECT|connect|...} from
// [IP]:PORT: REPLY; from=<SENDER>, to=<RECIPIENT>, ...".
func (p *postfixParser) parsePostscreenReject(text []byte, e *Event) bool {
	stage, client := cutLeading(text, isAlpha, 24)
	client, ok := cutPrefix(client, " from ")
	if !ok || len(stage) == 0 {
		return false
	}
	addr, rest, _ := parseBracketedAddr(client)
	reply, ok := cutPrefix(rest, ": ")
	if !ok {
		return false
	}

	e.Source = addr
	setPostscreenReason(reply, e)
	e.setReply(reply)

	envelope, _ := parseEnvelope(text)
	p.setRejectedRecipient(envelope.to, e)
	if e.isRelayAttempt() {
		e.Sender = p.envelopeSenderHash(envelope.from)
		e.SameMessage = p.lastRelayDenied.matchAndRecord(e, noSession)
	}
	if p.traps.matchPostfixReply(text) {
		e.Kind = Trap
	}
	return true
}

// setPostscreenReason sets the kind and the DNSBL fields of e from the SMTP reply in a rejection.
func setPostscreenReason(reply []byte, e *Event) {
	_, text := splitReply(reply)
	switch {
	case hasPrefix(text, "Service unavailable; client ["):
		e.Kind = classifyDNSBLReply(text)
		e.DNSBLZone = postfixDNSBLZone(reply, e.Source, postscreenDNSBLTemplates)
		e.DNSBLFailed = e.Kind == Other && e.DNSBLZone != nil
		e.FromPostscreen = e.DNSBLZone != nil
	case hasPrefix(reply, "4") && hasPrefix(text, "Service currently unavailable"):
		// postscreen defers a client that has just passed its deep protocol tests, which has the same effect as
		// greylisting.
		e.Kind = Greylisted
	case hasPrefix(text, "Protocol error"):
		e.Kind = ProtocolError
	case hasPrefix(text, "too many connections"):
		e.Kind = RateLimit
		e.HoldsConnections = true
	default:
		e.Kind = Other
	}
}
