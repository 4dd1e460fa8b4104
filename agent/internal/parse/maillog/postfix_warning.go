package maillog

import "bytes"

// smtpdWarnings are the Postfix smtpd warnings that consist of a literal prefix and a client. Unless the client ends
// the line, it must be followed by the delimiter byte that each entry's "next" field holds.
var smtpdWarnings = [...]struct {
	prefix string
	next   byte
	kind   Kind
}{
	{"non-SMTP command from ", ':', ProtocolError},
	{"Illegal address syntax from ", ' ', Other}, // probably a mistyped address, so not an offence
	{"Wrapper-mode request dropped from ", ' ', LostConnection},
	{"Refusing STARTTLS request from ", ' ', Other}, // TLS is broken on the local server
	{"Refusing TLS service request from ", ' ', Other},
}

// parseWarning parses the text that follows "warning: " in an smtpd line.
func (p *postfixParser) parseWarning(h *header, b []byte, e *Event) bool {
	for i := range smtpdWarnings {
		w := &smtpdWarnings[i]
		if b[0] != w.prefix[0] {
			continue
		}
		if c, ok := cutPrefix(b, w.prefix); ok {
			return parseDelimitedClient(w.kind, c, w.next, e)
		}
	}
	if c, ok := cutPrefix(b, "hostname "); ok {
		return parseUnverifiedHostname(c, e)
	}
	for _, etrn := range [...]string{"bad ETRN ", "reject: ETRN "} {
		if c, ok := cutPrefix(b, etrn); ok {
			return parseTrailingClient(Other, c, e)
		}
	}
	if c, ok := cutLimitExceeded(b); ok {
		if ok = parseDelimitedClient(RateLimit, c, ' ', e); ok && hasPrefix(b, "AUTH ") {
			p.logins.recordReported(e)
		}
		return ok
	}
	if _, c, ok := cutQueueID(b); ok {
		return parseBDATWarning(c, e)
	}
	if (isDigit(b[0]) || b[0] == ':') && parseLegacyUnverifiedHostname(b, e) {
		return true
	}
	rest, ok := parseClient(AuthFailure, b, e)
	if !ok {
		return false
	}
	if c, ok := cutPrefix(rest, " sent "); ok { // format used before Postfix 2.9
		e.Kind = ProtocolError
		return hasPrefix(c, "non-SMTP command: ") || hasPrefix(c, "message header instead of SMTP command: ")
	}
	if rest, ok = cutPrefix(rest, ": SASL "); !ok || !p.parseSASLFailure(rest, e) {
		return false
	}
	// Record that this failure had its own log line, so that it is not counted again from the totals in the session's
	// disconnect line. For an AuthFailure event, Parser.finishEvent records this instead.
	if e.Kind != AuthFailure {
		p.logins.recordReported(e)
	} else if name := p.saslNamesOfHost().takeName(h.logID, e.Time.Unix(), e.Count); e.User == 0 && name != nil {
		p.setLogin(name, e)
	}
	return true
}

// parseSASLFailure parses Postfix's "MECHANISM authentication failed: REASON[, sasl_username=USER]". The client
// controls MECHANISM, so the text after it is trusted only if MECHANISM is a single word. Otherwise the failure counts
// without a login name.
func (p *postfixParser) parseSASLFailure(b []byte, e *Event) bool {
	i := bytes.IndexByte(b, ' ')
	if i < 0 {
		return false
	}
	p.step.mechanism = b[:i]
	b = b[i:]
	if hasPrefix(b, " authentication aborted") {
		e.Kind = Other
		return true
	}
	r, ok := cutPrefix(b, " authentication failed:")
	if !ok {
		// Some Postfix versions log no colon and no reason.
		return bytes.Contains(b, []byte(" authentication failed")) || bytes.Contains(b, []byte(" authentication aborted"))
	}
	r = bytes.TrimPrefix(r, []byte(" "))
	// The failure reason comes from the authentication server, but the user name after it is client-controlled. Cut off
	// the name before classifying the reason.
	if u := bytes.Index(r, []byte("sasl_username=")); u >= 0 {
		if u >= 2 && r[u-2] == ',' {
			p.setLogin(r[u+len("sasl_username="):], e)
		}
		r = r[:u]
	}
	switch {
	case isAuthBackendError(r):
		p.step.kind, p.step.login = stepNotRejected, e.Login
		e.Kind = Other
		e.User = 0
	case failedBeforePasswordCheck(r):
		e.Kind = Other
		e.User = 0
		e.Fault = ClientFault
	}
	return true
}

// anvilLimits are the names of the limits that Postfix's anvil daemon tracks.
var anvilLimits = [...]string{"Connection concurrency", "Connection rate", "Message delivery request rate",
	"Recipient address rate", "New TLS session rate", "AUTH command rate"}

// cutLimitExceeded removes the start of a Postfix rate limit warning, such as "Connection rate limit exceeded: 51 from
// ", and returns the text that names the client.
func cutLimitExceeded(b []byte) ([]byte, bool) {
	for _, what := range &anvilLimits {
		if b[0] != what[0] {
			continue
		}
		c, ok := cutPrefix(b, what)
		if !ok {
			continue
		}
		if c, ok = cutPrefix(c, " limit exceeded: "); !ok {
			return nil, false
		}
		n := countLeading(c, classDigit, len(c))
		return cutPrefix(c[n:], " from ")
	}
	return nil, false
}

// parseBDATWarning parses the BDAT warnings, "TEXT from CLIENT". TEXT is generated entirely by Postfix.
func parseBDATWarning(b []byte, e *Event) bool {
	for _, what := range [...]string{"malformed BDAT command syntax", "null BDAT request", "too much BDAT content"} {
		if c, ok := cutPrefix(b, what); ok {
			i := bytes.Index(c, []byte("from "))
			return i > 0 && i < 80 && parseDelimitedClient(ProtocolError, c[i+5:], ':', e)
		}
	}
	return false
}

// parseUnverifiedHostname parses "NAME does not resolve to address IP[: reason]". The client controls NAME, but it
// contains only host name characters. The warning is not a rejection, so the event is Other.
func parseUnverifiedHostname(b []byte, e *Event) bool {
	n := countLeading(b, classHost, 256)
	c, ok := cutPrefix(b[n:], " does not resolve to address ")
	if !ok || n == 0 {
		return false
	}
	if i := bytes.IndexByte(c, ' '); i >= 0 {
		c = c[:i]
	}
	a, ok := parseAddr(c)
	if !ok && len(c) > 0 && c[len(c)-1] == ':' {
		a, ok = parseAddr(c[:len(c)-1])
	}
	e.Kind = Other
	e.Source = a
	return ok
}

// parseLegacyUnverifiedHostname parses the host name warnings of Postfix before 2.8: "IP: hostname NAME verification
// failed: reason" and "IP: address not listed for hostname NAME".
func parseLegacyUnverifiedHostname(b []byte, e *Event) bool {
	i := bytes.Index(b[:min(len(b), 64)], []byte(": "))
	if i < 0 {
		return false
	}
	a, ok := parseAddr(b[:i])
	b = b[i+2:]
	e.Kind = Other
	e.Source = a
	return ok && (hasPrefix(b, "hostname ") || hasPrefix(b, "address not listed for hostname "))
}
