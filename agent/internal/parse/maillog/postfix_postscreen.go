package maillog

import "bytes"

// postscreenLineRules match all postscreen lines except rejections. Each line has a literal prefix and then the client
// as [IP]:PORT. If the beforeClient field is set, the prefix is first followed by a number or duration and that
// separator.
var postscreenLineRules = [...]struct {
	prefix       string
	beforeClient []byte
	kind         Kind
}{
	{"CONNECT from ", nil, Connect},
	{"DISCONNECT ", nil, Disconnect},
	{"PASS NEW ", nil, Other},
	{"PASS OLD ", nil, Other},
	{"PREGREET ", []byte(" from "), Pregreet},
	{"DNSBL rank ", []byte(" for "), DNSBLReject},
	{"HANGUP after ", []byte(" from "), LostConnection},
	{postscreenNewlinePrefix, nil, ProtocolError},
	{"COMMAND TIME LIMIT from ", nil, ProtocolError},
	{"COMMAND COUNT LIMIT from ", nil, ProtocolError},
	{"COMMAND LENGTH LIMIT from ", nil, ProtocolError},
	{postscreenPipeliningPrefix, nil, ProtocolError},
	{"NON-SMTP COMMAND from ", nil, ProtocolError},
	{"DATA without valid RCPT from ", nil, ProtocolError},
	{"BDAT without valid RCPT from ", nil, ProtocolError},
	{"WHITELISTED ", nil, Other},
	{"ALLOWLISTED ", nil, Other},
	{"BLACKLISTED ", nil, Other},
	{"DENYLISTED ", nil, Other},
	{"WHITELIST VETO ", nil, Other},
	{"ALLOWLIST VETO ", nil, Other},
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
		text, _ := cutPrefix(rest, ": ")
		p.applyEarlyInput(classifyEarlyInput(text), e)
	case prefix == postscreenPipeliningPrefix:
		rest, _ = cutPrefix(rest, " after ")
		command, text, _ := bytes.Cut(rest, []byte(": "))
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

func (p *postfixParser) parsePostscreen(m []byte, e *Event) bool {
	m, _ = cutPrefix(m, "NOQUEUE: ")
	if len(m) == 0 {
		return false
	}
	if b, ok := cutPrefix(m, "reject: "); ok {
		if !parsePostscreenReject(b, e) {
			return false
		}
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
	for i := range postscreenLineRules {
		l := &postscreenLineRules[i]
		if m[0] != l.prefix[0] {
			continue
		}
		b, ok := cutPrefix(m, l.prefix)
		if !ok {
			continue
		}
		if n := len(l.beforeClient); n > 0 {
			i := bytes.Index(b[:min(len(b), 24+n)], l.beforeClient)
			if i < 0 {
				return false
			}
			b = b[i+n:]
		}
		a, rest, ok := parseBracketedAddr(b)
		if !ok || len(rest) > 0 && rest[0] != ' ' && rest[0] != ':' {
			return false
		}
		e.Kind = l.kind
		e.Source = a
		e.FromPostscreen = l.kind == DNSBLReject
		p.classifyPostscreenStep(l.prefix, b[:len(b)-len(rest)], rest, e)
		return true
	}
	return false
}

// parsePostscreenReject parses the text after "reject: " in a postscreen line: "{RCPT|CONNECT|connect|...} from
// [IP]:PORT: REPLY; from=<SENDER>, to=<RECIPIENT>, ...".
func parsePostscreenReject(b []byte, e *Event) bool {
	n := countLeading(b, classLetter, 24)
	c, ok := cutPrefix(b[n:], " from ")
	if !ok || n == 0 {
		return false
	}
	a, rest, ok := parseBracketedAddr(c)
	if !ok {
		return false
	}
	r, ok := cutPrefix(rest, ": ")
	if !ok {
		return false
	}
	e.Source = a
	e.Kind = Other
	_, text := splitReply(r)
	switch {
	case hasPrefix(text, "Service unavailable; client ["):
		e.Kind, e.DNSBLZone = classifyDNSBLReply(text), postfixDNSBLZone(r, a, postscreenDNSBLTemplates)
		e.DNSBLFailed = e.Kind == Other && e.DNSBLZone != nil
		e.FromPostscreen = e.DNSBLZone != nil
	case len(r) > 0 && r[0] == '4' && hasPrefix(text, "Service currently unavailable"):
		// postscreen defers a client that has just passed its deep protocol tests, which has the same effect as
		// greylisting.
		e.Kind = Greylisted
	case hasPrefix(text, "Protocol error"):
		e.Kind = ProtocolError
	case hasPrefix(text, "too many connections"):
		e.Kind = RateLimit
	}
	e.setFault(r)
	return true
}
