package maillog

// This file parses the text after "warning: " in the lines of Postfix's smtpd, such as:
//
//	unknown[192.0.2.7]: SASL LOGIN authentication failed: authentication failure, sasl_username=anna
//	non-SMTP command from unknown[192.0.2.7]: GET / HTTP/1.1
//	Connection rate limit exceeded: 51 from unknown[192.0.2.7] for service smtp
//
// The parse functions fill e and report whether the line is an event. An event of the kind Other does not count against
// the client.

// smtpdWarnings are the Postfix smtpd warnings that consist of a literal prefix and a client. Unless the client ends
// the line, it must be followed by the delimiter.
var smtpdWarnings = []struct {
	prefix    string
	delimiter string
	kind      Kind
}{
	{"non-SMTP command from ", ":", ProtocolError},
	{"Illegal address syntax from ", " ", Other},    // probably a mistyped address, so not an offence
	{"Refusing STARTTLS request from ", " ", Other}, // the rate limit has its own line
	{"Refusing TLS service request from ", " ", Other},
}

// parseWarning parses the text that follows "warning: " in an smtpd line.
func (p *postfixParser) parseWarning(h *header, text []byte, e *Event) bool {
	for _, warning := range smtpdWarnings {
		if client, ok := cutPrefix(text, warning.prefix); ok {
			return parseDelimitedClient(warning.kind, client, warning.delimiter, e)
		}
	}

	if isTLSSetupError(text) {
		*p.tlsDisabledAt.Touch(p.serviceKey(h), maxSessions) = e.Time.Unix()
		return false
	}
	if client, ok := cutPrefix(text, "Wrapper-mode request dropped from "); ok { // smtpd could not set up TLS
		e.Fault = ServerFault
		return parseDelimitedClient(Other, client, " ", e)
	}

	if rest, ok := cutPrefix(text, "hostname "); ok {
		return parseUnverifiedHostname(rest, e)
	}
	if rest, ok := cutAnyPrefix(text, "bad ETRN ", "reject: ETRN "); ok {
		const maxTextLen = 512 // Postfix logs at most 100 bytes of the argument
		return parseTrailingClient(rest, maxTextLen, e)
	}
	if client, ok := cutLimitExceeded(text); ok {
		ok = parseDelimitedClient(RateLimit, client, " ", e)
		e.HoldsConnections = hasPrefix(text, "Connection concurrency ")
		if ok && hasPrefix(text, "AUTH ") {
			p.logins.recordReported(e) // so that the disconnect line does not count this AUTH command
		}
		return ok
	}
	if _, rest, ok := cutQueueID(text); ok {
		return parseBDATWarning(rest, e)
	}

	if parseLegacyUnverifiedHostname(text, e) {
		return true
	}
	return p.parseClientWarning(h, text, e)
}

// parseClientWarning parses the warnings that begin with the client.
func (p *postfixParser) parseClientWarning(h *header, text []byte, e *Event) bool {
	rest, ok := parseClient(AuthFailure, text, e)
	if !ok {
		return false
	}
	if input, ok := cutPrefix(rest, " sent "); ok { // format used before Postfix 2.9
		e.Kind = ProtocolError
		return hasAnyPrefix(input, "non-SMTP command: ", "message header instead of SMTP command: ")
	}

	failure, isSASL := cutPrefix(rest, ": SASL ")
	if !isSASL {
		return false
	}
	isEvent := p.parseSASLFailure(failure, e)
	if !isEvent {
		return false
	}

	// Record that this failure had its own log line, so that it is not counted again from the totals in the session's
	// disconnect line. For an AuthFailure event, Parser.holdOrDeduplicate records this instead.
	if e.Kind != AuthFailure {
		p.logins.recordReported(e)
		return true
	}

	// If Postfix has logged no login name, the preceding line of saslauthd may have one.
	name := p.saslNamesOfHost().takeName(h.logID, e.Time.Unix(), e.Count)
	if e.User == noName && name != nil {
		p.setLogin(name, e)
	}
	return true
}

// parseSASLFailure parses Postfix's "MECHANISM authentication failed: REASON[, sasl_username=USER]". The client
// controls MECHANISM, so the text after it is trusted only if MECHANISM is a single word. Otherwise the failure counts
// without a login name. The kind of e must be AuthFailure, and becomes Other if no password was found wrong.
func (p *postfixParser) parseSASLFailure(text []byte, e *Event) bool {
	p.step.mechanism = firstWord(text)
	text = skipWord(text)
	if hasPrefix(text, " authentication aborted") {
		e.Kind = Other
		return true
	}

	reason, ok := cutPrefix(text, " authentication failed:")
	if !ok {
		// Some Postfix versions log no colon and no reason.
		return containsAny(text, " authentication failed", " authentication aborted")
	}

	// The failure reason comes from the authentication server, but the user name after it is client-controlled. Cut off
	// the name before classifying the reason.
	reason, login, hasLogin := cut(trimPrefix(reason, " "), "sasl_username=")
	followsComma := len(reason) >= len(", ") && reason[len(reason)-len(", ")] == ','
	if hasLogin && followsComma {
		p.setLogin(login, e)
	}

	switch {
	case isAuthBackendError(reason):
		p.step.kind = stepNotRejected
		p.step.login = e.Login
		e.Kind = Other
		e.User = noName
	case failedBeforePasswordCheck(reason):
		e.Kind = Other
		e.User = noName
		e.Fault = ClientFault
	}
	return true
}

// anvilLimits are the names of the limits that Postfix's anvil daemon tracks.
var anvilLimits = []string{
	"Connection concurrency", "Connection rate", "Message delivery request rate", "Recipient address rate",
	"New TLS session rate", "AUTH command rate",
}

// cutLimitExceeded removes the start of a Postfix rate limit warning, such as "Connection rate limit exceeded: 51 from
// ", and returns the text that names the client.
func cutLimitExceeded(b []byte) ([]byte, bool) {
	b, isLimit := cutAnyPrefix(b, anvilLimits...)
	b, isExceeded := cutPrefix(b, " limit exceeded: ")
	client, ok := cutPrefix(skipLeading(b, isDigit, len(b)), " from ")
	return client, isLimit && isExceeded && ok
}

// parseBDATWarning parses the BDAT warnings, "TEXT from CLIENT". TEXT is generated entirely by Postfix.
func parseBDATWarning(b []byte, e *Event) bool {
	b, ok := cutAnyPrefix(b, "malformed BDAT command syntax", "null BDAT request", "too much BDAT content")
	if !ok {
		return false
	}

	text, client, _ := cut(b, "from ")
	return len(text) > 0 && len(text) < 80 && parseDelimitedClient(ProtocolError, client, ":", e)
}

// parseUnverifiedHostname parses "NAME does not resolve to address IP[: reason]". The client controls NAME, but it
// contains only host name characters. The warning is not a rejection, so the event is Other.
func parseUnverifiedHostname(text []byte, e *Event) bool {
	name, text := cutHostName(text)
	text, ok := cutPrefix(text, " does not resolve to address ")
	if !ok || len(name) == 0 {
		return false
	}

	// A final colon may belong to an IPv6 address.
	addr := firstWord(text)
	if !isAddress(addr) {
		addr = trimSuffix(addr, ":")
	}

	e.Kind = Other
	e.Source, ok = parseAddr(addr)
	return ok
}

// parseLegacyUnverifiedHostname parses the host name warnings of Postfix before 2.8: "IP: hostname NAME verification
// failed: reason" and "IP: address not listed for hostname NAME".
func parseLegacyUnverifiedHostname(b []byte, e *Event) bool {
	addr, rest, _ := cutWithin(b, ": ", 64)
	isWarning := hasAnyPrefix(rest, "hostname ", "address not listed for hostname ")
	if !isWarning || isAlpha(b[0]) { // a word is the name of a client or the start of another warning
		return false
	}

	var ok bool
	e.Kind = Other
	e.Source, ok = parseAddr(addr)
	return ok
}
