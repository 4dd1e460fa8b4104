package maillog

import "bytes"

// smtpdWarnings are the warnings that consist of fixed words and a client, with next or nothing behind it.
var smtpdWarnings = [...]struct {
	words string
	next  byte
	kind  Kind
}{
	{"non-SMTP command from ", ':', ProtocolError},
	{"Illegal address syntax from ", ' ', Other}, // a mistyped address, which reveals nothing
	{"Wrapper-mode request dropped from ", ' ', LostConnection},
	{"Refusing STARTTLS request from ", ' ', Other}, // our TLS does not work
	{"Refusing TLS service request from ", ' ', Other},
}

// warning reads what follows "warning: ".
func (p *postfix) warning(h *header, b []byte, e *Event) bool {
	for i := range smtpdWarnings {
		w := &smtpdWarnings[i]
		if b[0] != w.words[0] {
			continue
		}
		if c, ok := cut(b, w.words); ok {
			return onlyClient(w.kind, c, w.next, e)
		}
	}
	if c, ok := cut(b, "hostname "); ok {
		return unverifiedName(c, e)
	}
	for _, etrn := range [...]string{"bad ETRN ", "reject: ETRN "} {
		if c, ok := cut(b, etrn); ok {
			return lastClient(Other, c, e)
		}
	}
	if c, ok := limitExceeded(b); ok {
		if ok = onlyClient(RateLimit, c, ' ', e); ok && has(b, "AUTH ") {
			p.logins.of(e.Source.As16()).report(e.Count, e.Time.Unix())
		}
		return ok
	}
	if _, c, ok := queueID(b); ok {
		return bdatWarning(c, e)
	}
	if (isDigit(b[0]) || b[0] == ':') && unverifiedNameOld(b, e) {
		return true
	}
	rest, ok := anyClient(AuthFailure, b, e)
	if !ok {
		return false
	}
	if c, ok := cut(rest, " sent "); ok { // before 2.9
		e.Kind = ProtocolError
		return has(c, "non-SMTP command: ") || has(c, "message header instead of SMTP command: ")
	}
	if rest, ok = cut(rest, ": SASL "); !ok || !p.sasl(rest, e) {
		return false
	}
	if e.Kind != AuthFailure { // of an AuthFailure logins.count notes it
		p.logins.of(e.Source.As16()).report(e.Count, e.Time.Unix())
	} else if name := p.asked.failed(h.logAndHost(), e.Time.Unix(), e.Count); e.User == 0 && name != nil {
		p.setLogin(name, e)
	}
	return true
}

// sasl reads "MECH authentication failed: REASON[, sasl_username=U]". The client wrote MECH, which may hold anything.
// What follows is known to be Postfix's only if MECH is a single word. Else the failure counts without a name.
func (p *postfix) sasl(b []byte, e *Event) bool {
	i := bytes.IndexByte(b, ' ')
	if i < 0 {
		return false
	}
	b = b[i:]
	if has(b, " authentication aborted") {
		e.Kind = Other
		return true
	}
	r, ok := cut(b, " authentication failed:")
	if !ok {
		// Some versions end the line here.
		return bytes.Contains(b, []byte(" authentication failed")) || bytes.Contains(b, []byte(" authentication aborted"))
	}
	r = bytes.TrimPrefix(r, []byte(" "))
	// REASON is the authentication server's. U stands behind it and may hold anything.
	if u := bytes.Index(r, []byte("sasl_username=")); u >= 0 {
		if u >= 2 && r[u-2] == ',' {
			p.setLogin(r[u+len("sasl_username="):], e)
		}
		r = r[:u]
	}
	if ourAuthFault(r) || passwordUnchecked(r) {
		e.Kind, e.User = Other, 0
	}
	return true
}

// anvilLimits are what the anvil daemon counts.
var anvilLimits = [...]string{"Connection concurrency", "Connection rate", "Message delivery request rate",
	"Recipient address rate", "New TLS session rate", "AUTH command rate"}

// limitExceeded reads "WHAT limit exceeded: N from ".
func limitExceeded(b []byte) ([]byte, bool) {
	for _, what := range &anvilLimits {
		if b[0] != what[0] {
			continue
		}
		c, ok := cut(b, what)
		if !ok {
			continue
		}
		if c, ok = cut(c, " limit exceeded: "); !ok {
			return nil, false
		}
		n := run(c, aDigit, len(c))
		return cut(c[n:], " from ")
	}
	return nil, false
}

// bdatWarning reads "WHAT from C" of the warnings about BDAT. WHAT holds only Postfix's words and numbers.
func bdatWarning(b []byte, e *Event) bool {
	for _, what := range [...]string{"malformed BDAT command syntax", "null BDAT request", "too much BDAT content"} {
		if c, ok := cut(b, what); ok {
			i := bytes.Index(c, []byte("from "))
			return i > 0 && i < 80 && onlyClient(ProtocolError, c[i+5:], ':', e)
		}
	}
	return false
}

// unverifiedName reads "NAME does not resolve to address IP[: why]". The client controls NAME, but it has only the
// characters of a host name. The warning rejects nothing, so the event is Other.
func unverifiedName(b []byte, e *Event) bool {
	n := run(b, aHost, 256)
	c, ok := cut(b[n:], " does not resolve to address ")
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
	e.Kind, e.Source = Other, a
	return ok
}

// unverifiedNameOld reads the same warning of Postfix before 2.8: "IP: hostname NAME verification failed: why" or
// "IP: address not listed for hostname NAME".
func unverifiedNameOld(b []byte, e *Event) bool {
	i := bytes.Index(b[:min(len(b), 64)], []byte(": "))
	if i < 0 {
		return false
	}
	a, ok := parseAddr(b[:i])
	b = b[i+2:]
	e.Kind, e.Source = Other, a
	return ok && (has(b, "hostname ") || has(b, "address not listed for hostname "))
}
