package maillog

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
	{"COMMAND TIME LIMIT from ", "", ProtocolError},
	{"COMMAND COUNT LIMIT from ", "", ProtocolError},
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
)

// classifyPostscreenStep records what a line with the given prefix shows about its session. The line's client is
// "[IP]:PORT", and rest is the text after it.
func (p *postfixParser) classifyPostscreenStep(prefix string, client, rest []byte, e *Event) {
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

func (p *postfixParser) parsePostscreen(msg []byte, e *Event) bool {
	msg = trimPrefix(msg, "NOQUEUE: ")
	if b, ok := cutPrefix(msg, "reject: "); ok {
		return p.parsePostscreenReject(b, e)
	}

	for _, rule := range postscreenLineRules {
		b, ok := cutPrefix(msg, rule.prefix)
		if !ok {
			continue
		}

		const maxNumberLen = 24
		_, b, _ = cutWithin(b, rule.beforeClient, maxNumberLen+len(rule.beforeClient))
		addr, rest, ok := parseBracketedAddr(b)
		if !ok || !endsOrContinuesWith(rest, " ", ":") {
			return false
		}

		e.Kind = rule.kind
		e.Source = addr
		e.FromPostscreen = rule.kind == DNSBLReject
		p.classifyPostscreenStep(rule.prefix, b[:len(b)-len(rest)], rest, e)
		return true
	}
	return false
}

// parsePostscreenReject parses the text after "reject: " in a postscreen line: "{RCPT|CONNECT|connect|...} from
// [IP]:PORT: REPLY; from=<SENDER>, to=<RECIPIENT>, ...".
func (p *postfixParser) parsePostscreenReject(b []byte, e *Event) bool {
	stage, client := cutLeading(b, isAlpha, 24)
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
	classifyPostscreenReply(reply, e)
	e.setFault(reply)

	from, to, _, _ := parseEnvelope(b)
	p.setRejectedRecipient(to, e)
	if e.isRelayAttempt() {
		e.Sender = p.envelopeSenderHash(from)
		e.SameMessage = p.lastRelayDenied.isRepeat(e, 0)
	}
	if p.traps.matchPostfixReply(b) {
		e.Kind = Trap
	}
	return true
}

// classifyPostscreenReply sets the kind and the DNSBL fields of e from the SMTP reply in a rejection.
func classifyPostscreenReply(reply []byte, e *Event) {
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
	default:
		e.Kind = Other
	}
}
