package maillog

import "bytes"

// postscreenLines are all lines of postscreen but refusals: fixed words, for some a number or a duration and the word
// until, and then the client as [IP]:PORT.
var postscreenLines = [...]struct {
	words string
	until []byte
	kind  Kind
}{
	{"CONNECT from ", nil, Connect},
	{"DISCONNECT ", nil, Disconnect},
	{"PASS NEW ", nil, Other},
	{"PASS OLD ", nil, Other},
	{"PREGREET ", []byte(" from "), Pregreet},
	{"DNSBL rank ", []byte(" for "), DNSBLReject},
	{"HANGUP after ", []byte(" from "), LostConnection},
	{"BARE NEWLINE from ", nil, ProtocolError},
	{"COMMAND TIME LIMIT from ", nil, ProtocolError},
	{"COMMAND COUNT LIMIT from ", nil, ProtocolError},
	{"COMMAND LENGTH LIMIT from ", nil, ProtocolError},
	{postscreenPipelining, nil, ProtocolError},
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

const postscreenPipelining = "COMMAND PIPELINING from "

// pipelinedProbe reports whether " after CMD: TEXT" is from a client that sent nothing but QUIT too early.
func pipelinedProbe(b []byte) bool {
	b, ok := cut(b, " after ")
	text, hasText := cut(b[command(b):], ": ")
	return ok && hasText && isProbe(text)
}

func (p *postfix) postscreen(m []byte, e *Event) bool {
	m, _ = cut(m, "NOQUEUE: ")
	if len(m) == 0 {
		return false
	}
	if b, ok := cut(m, "reject: "); ok {
		if !postscreenReject(b, e) {
			return false
		}
		if p.traps.hits(b) {
			e.Kind = Trap
		}
		return true
	}
	for i := range postscreenLines {
		l := &postscreenLines[i]
		if m[0] != l.words[0] {
			continue
		}
		b, ok := cut(m, l.words)
		if !ok {
			continue
		}
		if n := len(l.until); n > 0 {
			i := bytes.Index(b[:min(len(b), 24+n)], l.until)
			if i < 0 {
				return false
			}
			b = b[i+n:]
		}
		a, rest, ok := bracketed(b)
		if !ok || len(rest) > 0 && rest[0] != ' ' && rest[0] != ':' {
			return false
		}
		e.Kind, e.Source, e.Rank = l.kind, a, l.kind == DNSBLReject
		if l.kind == Pregreet && has(rest, ": ") && isProbe(rest[2:]) {
			e.Kind = Other
		} else if l.words == postscreenPipelining && pipelinedProbe(rest) {
			e.Kind = Other
		}
		return true
	}
	return false
}

// postscreenReject reads "{RCPT|CONNECT|connect|...} from [IP]:P: REPLY; from=<S>, to=<R>, ...".
func postscreenReject(b []byte, e *Event) bool {
	n := run(b, aLetter, 24)
	c, ok := cut(b[n:], " from ")
	if !ok || n == 0 {
		return false
	}
	a, rest, ok := bracketed(c)
	if !ok {
		return false
	}
	r, ok := cut(rest, ": ")
	if !ok {
		return false
	}
	e.Source, e.Kind = a, Other
	_, text := splitReply(r)
	switch {
	case has(text, "Service unavailable; client ["):
		e.Kind, e.List = listing(text), postfixZone(r, a, postscreenListed)
		e.Failed = e.Kind == Other && e.List != nil
	case len(r) > 0 && r[0] == '4' && has(text, "Service currently unavailable"):
		e.Kind = Greylisted // the client is to come back after its first deep test
	case has(text, "Protocol error"):
		e.Kind = ProtocolError
	case has(text, "too many connections"):
		e.Kind = RateLimit
	}
	return true
}
