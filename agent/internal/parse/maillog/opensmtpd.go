package maillog

import (
	"bytes"
	"net/netip"
)

// opensmtpdParser parses the log lines of OpenSMTPD 5 and later. Since 6.4, the client address is logged only on
// connect:
//
//	ID smtp connected address=IP host=NAME
//	ID smtp failed-command command="TEXT" result="550 Invalid recipient: <R>"
//	ID smtp disconnected reason=quit
//
// The parser therefore tracks sessions by their ID of 16 hex digits, and ignores sessions whose start it did not see.
// Versions 6.0 to 6.3 log the address on every line ("ID smtp event=failed-command address=IP host=NAME ..."). For 5.x,
// see opensmtpd_v5.go.
//
// The address precedes all client-controlled text. Quotes in TEXT are escaped, except in 6.8 and 7. The last result= is
// therefore used, since a client cannot put a space into the text after it.
type opensmtpdParser struct {
	*commonState
	sessions pendingTable // maps a session ID to the client
}

func (p *opensmtpdParser) parse(h *header, e *Event) bool {
	if b, ok := cutPrefix(h.msg, "smtp-in: "); ok {
		return p.parseV5(b, e)
	}
	id, b, ok := cutSessionID(h.msg)
	if !ok {
		return false
	}
	if b, ok = cutPrefix(b, " smtp "); !ok { // mta and mda lines describe deliveries
		if p.outgoingState.enabled {
			p.parseDeliveryResult(b, e)
		}
		return false
	}
	if c, ok := cutPrefix(b, "event="); ok {
		return p.parseV6(h, c, e)
	}
	what := b[:wordLen(b)]
	b = bytes.TrimPrefix(b[len(what):], []byte(" "))
	switch string(what) {
	case "connected":
		return p.parseConnected(p.queueKey(id), b, e)
	case "failed-command", "bad-input", "authentication", "message", "disconnected":
	case "envelope":
		return p.transit.enabled && p.parseEnvelope(p.queueKey(id), b, e)
	default:
		return false // ignore other OpenSMTPD events, such as tls and cert-check
	}
	key := p.queueKey(id)
	a, b := cutClientFields(b)
	if !p.setSessionSource(key, e) {
		if !a.IsValid() {
			return false
		}
		e.Source = a
	}
	if string(what) == "disconnected" {
		p.sessions.remove(key)
	}
	if !p.parseSessionEvent(h, what, b, e) {
		return false
	}
	switch e.Kind {
	case AuthSuccess:
		p.recordLogin(key, e)
	case UnknownRecipient, RelayDenied, SenderReject, SpamReject:
		if w := p.sessions.get(key); w != nil && w.trapExempt { // a mistake by an authenticated user is not an offence
			e.Kind = Other
			e.User = 0
		}
	case Delivered:
		if w := p.sessions.get(key); w != nil {
			w.copyClientTo(e)
		}
	}
	return true
}

// parseConnected parses "address=IP host=NAME" and records the client of a new OpenSMTPD session. For a local client,
// which has no IP address, it only removes any older session with the same ID.
func (p *opensmtpdParser) parseConnected(key uint64, b []byte, e *Event) bool {
	c, ok := cutPrefix(b, "address=")
	if !ok {
		return false
	}
	c = c[:wordLen(c)]
	a, ok := parseMaybeBracketedAddr(c)
	if p.outgoingState.enabled && string(c) == "local" {
		p.trackProgramMessage(key, nil, nil, e.Time.Unix())
	}
	return p.beginSession(key, a, ok, e)
}

// beginSession records the client of a new OpenSMTPD session. If ok is false, the client address could not be parsed,
// and any older session with the same ID is removed instead.
func (p *opensmtpdParser) beginSession(key uint64, client netip.Addr, ok bool, e *Event) bool {
	if !ok {
		p.sessions.remove(key)
		return false
	}
	e.Kind = Connect
	e.Source = client
	p.sessions.add(key, client, e.Time.Unix(), false)
	return true
}

// parseV6 parses "EVENT address=IP[ host=NAME] ...", the format of OpenSMTPD 6.0 to 6.3.
func (p *opensmtpdParser) parseV6(h *header, b []byte, e *Event) bool {
	what := b[:wordLen(b)]
	c, ok := cutPrefix(b[len(what):], " address=")
	if !ok {
		return false
	}
	n := wordLen(c)
	if e.Source, ok = parseMaybeBracketedAddr(c[:n]); !ok {
		return false
	}
	c = c[n:]
	if d, ok := cutPrefix(c, " host="); ok {
		c = d[wordLen(d):]
	}
	return p.parseSessionEvent(h, what, bytes.TrimPrefix(c, []byte(" ")), e)
}

// cutClientFields removes leading fields such as "addr=IP " and returns the address in them. It allows for OpenSMTPD
// versions that may log the client on every line.
func cutClientFields(b []byte) (a netip.Addr, rest []byte) {
	for len(b) > 0 && (b[0] == 'a' || b[0] == 'i' || b[0] == 's' || b[0] == 'h' || b[0] == 'p') {
		word, c, ok := cutSpace(b)
		if !ok {
			return a, b
		}
		name, value, _ := bytes.Cut(word, []byte("="))
		switch string(name) {
		case "addr", "address", "ip", "src":
			a, _ = parseMaybeBracketedAddr(value)
		case "host", "port":
		default:
			return a, b
		}
		b = c
	}
	return a, b
}

// setSessionSource sets e.Source to the client of a session and reports whether the session is known.
func (p *opensmtpdParser) setSessionSource(key uint64, e *Event) bool {
	w := p.sessions.getUnexpired(key, e.Time.Unix())
	if w == nil {
		return false
	}
	e.Source = w.source()
	return true
}

// cutSessionID removes the session ID of 16 hex digits from the start of b.
func cutSessionID(b []byte) (id, rest []byte, ok bool) {
	if len(b) < 16 || countLeading(b, classHex, 16) < 16 {
		return nil, nil, false
	}
	return b[:16], b[16:], true
}

// parseMaybeBracketedAddr parses IP, [IP] or [IPv6:IP].
func parseMaybeBracketedAddr(b []byte) (netip.Addr, bool) {
	if len(b) > 2 && b[0] == '[' && b[len(b)-1] == ']' {
		b = bytes.TrimPrefix(b[1:len(b)-1], []byte("IPv6:"))
	}
	return parseAddr(b)
}

// parseEnvelope parses the "evpid=ID from=<SENDER> to=<RECIPIENT>" that OpenSMTPD logs for an accepted recipient.
func (p *opensmtpdParser) parseEnvelope(key uint64, b []byte, e *Event) bool {
	if p.outgoingState.enabled {
		p.trackOutgoingEnvelope(key, b, e.Time.Unix())
	}
	_, s, ok := bytes.Cut(b, []byte(" from=<"))
	if !ok || !p.setSessionSource(key, e) {
		return false
	}
	j := lastIndex(s, string(recipientMarker))
	if j < 0 {
		return false
	}
	w := *p.sessions.get(key) // copy the entry, because the session may send more messages
	w.trapExempt = w.trapExempt || isAutomatedSender(untilClosingAngle(s))
	to := untilClosingAngle(s[j+len(recipientMarker):])
	return p.transit.emitRecipient(&w, to, to, true, e)
}

// parseSessionEvent classifies a session's log line. The caller has already set e.Source.
func (p *opensmtpdParser) parseSessionEvent(h *header, what, b []byte, e *Event) bool {
	switch string(what) {
	case "connected":
		e.Kind = Connect
	case "disconnected", "closed":
		e.Kind = LostConnection
		if hasPrefix(b, "reason=quit") {
			e.Kind = Disconnect
		}
	case "message":
		e.Kind = Delivered
		e.Count = 1
		if p.traps.matchOpenSMTPDMessage(b) {
			e.Kind = Trap
		}
	case "bad-input":
		e.Kind = ProtocolError
		// OpenSMTPD closes the session without running the pipelined commands, and does not log them. They may be a
		// monitor's EHLO and QUIT.
		if bytes.HasSuffix(b, []byte(`: Pipelining not supported"`)) {
			e.Kind = Other
		}
	case "authentication":
		return p.parseAuthentication(h, b, e)
	case "failed-command":
		b, ok := cutPrefix(b, `command="`)
		i := lastIndex(b, `" result="`)
		switch {
		case ok && i >= 0:
			p.parseFailedCommand(b[:i], bytes.TrimSuffix(b[i+len(`" result="`):], []byte(`"`)), e)
		case ok && len(b) > 512:
			e.Kind = ProtocolError // an overlong command has made syslogd cut off the result
		default:
			return false
		}
	default:
		return false
	}
	return true
}

// parseAuthentication parses "user=USER result=RESULT" in OpenSMTPD's authentication line. The client controls USER,
// and RESULT ends the line. OpenSMTPD also logs a failed AUTH as a failed command.
func (p *opensmtpdParser) parseAuthentication(h *header, b []byte, e *Event) bool {
	i := lastIndex(b, " result=")
	if i < 0 || len(b) > maxUntruncatedLen {
		return false
	}
	u, ok := cutPrefix(b[:i], "user=")
	if !ok {
		return false
	}
	switch string(b[i+len(" result="):]) {
	case "ok":
		e.Kind = AuthSuccess
		p.setLogin(u, e)
	case "permfail":
		e.Kind = AuthFailure
		h.loginReport.reporter = reporterAuth
		p.setLogin(u, e)
	default:
		e.Kind = Other
	}
	return true
}

// recordLogin marks a session as authenticated and stores its user.
func (p *opensmtpdParser) recordLogin(key uint64, e *Event) {
	w := p.sessions.get(key)
	if w == nil {
		return
	}
	w.trapExempt = true
	w.senderKind = ByLogin
	w.senderHash = uint32(e.User >> 32)
	w.submission, w.loginOnMX = true, true // OpenSMTPD does not log the server port, so assume port 25
	if p.outgoingState.enabled {
		p.outgoingState.senderNames.put(w.senderHash, e.Login)
	}
}

// matchOpenSMTPDMessage reports whether an accepted message is addressed to a spamtrap. Versions before 6.4 log
// "from=<S>[,] to=<R>" in that line.
func (t *Traps) matchOpenSMTPDMessage(b []byte) bool {
	i := bytes.Index(b, []byte("from=<"))
	return t != nil && i >= 0 && !isAutomatedSender(untilClosingAngle(b[i+len("from=<"):])) && t.matchAfterMarker(b, recipientMarker)
}

// parseFailedCommand classifies a rejected command. For "RCPT TO:<R>", it also hashes the recipient.
func (p *opensmtpdParser) parseFailedCommand(command, result []byte, e *Event) {
	if hasPrefix(command, "AUTH") && hasPrefix(result, "503 5.5.1 Invalid command: Command not supported") {
		e.Kind = AuthFailure
		e.PasswordUnchecked = true
		return
	}
	e.Kind = classifyFailedCommand(command, result)
	_, r, _ := bytes.Cut(command, []byte(":<"))
	to := untilClosingAngle(r)
	if e.Kind == UnknownRecipient && p.isDeniedRelaying(to, result) {
		e.Kind = RelayDenied
	}
	e.setFault(result)
	p.setRejectedRecipient(to, e)
	e.ForeignRecipient = e.ForeignRecipient && startsWithCommand(command, "rcpt")
	if len(to) > 0 && e.isRelayAttempt() {
		e.SameMessage = p.lastRelayDenied.isRepeat(e, 0)
	}
}

// isDeniedRelaying reports whether a reply rejects a recipient in a foreign domain. OpenSMTPD replies "Invalid
// recipient" both to an unknown user and if no match rule applies. Until a local domain is known, all count as local.
func (p *opensmtpdParser) isDeniedRelaying(to, result []byte) bool {
	_, text := splitReply(result)
	isForeign := lastAtSign(to) >= 0 && !p.acceptedDomains.isEmpty() && !p.isAcceptedDomain(to)
	return isForeign && hasPrefix(text, "Invalid recipient")
}

// classifyFailedCommand returns the event kind for a command that OpenSMTPD rejected with result.
func classifyFailedCommand(command, result []byte) Kind {
	rc, text := splitReply(result)
	if len(result) < 4 || result[0] == '4' { // 4xx is a local error, unless a filter greylists or rate-limits
		switch {
		case containsFold(text, "greylist"):
			return Greylisted
		case containsFold(text, "too many connections", "rate limit"):
			return RateLimit
		}
		return Other
	}
	if hasPrefix(text, "Invalid recipient") || hasPrefix(result, "524 5.2.4 Mailing list expansion problem") {
		// OpenSMTPD replies 524 for an address that is missing from a virtual user table. See also isDeniedRelaying.
		return UnknownRecipient
	}
	switch string(result[:3]) {
	case "535":
		if isAuthBackendError(text) {
			return Other
		}
		return AuthFailure
	case "500", "501", "502", "503", "504", "555":
		if hasPrefix(command, "EHLO") || hasPrefix(command, "HELO") {
			return HeloReject
		}
		// These codes in reply to AUTH mean that the mechanism is unavailable or requires TLS.
		if isTransactionCommand(command) || hasPrefix(command, "AUTH ") {
			return Other
		}
		return ProtocolError
	}
	switch {
	case isLocalError(text):
		return Other
	case containsFold(text, "rdns", "reverse dns"):
		return NoRDNS
	case mentionsDNSBL(text):
		return classifyDNSBLReply(text)
	case containsFold(text, "relay"):
		return RelayDenied
	case mentionsUnknownRecipient(text, true):
		return UnknownRecipient
	case rc.permanent && mentionsSpam(text):
		return SpamReject
	case containsFold(text, "sender"):
		return SenderReject
	}
	return Other
}
