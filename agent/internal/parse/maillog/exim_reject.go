package maillog

import "bytes"

// parseRejection parses the text after "H=" in an Exim rejection line, and checks the recipient against the spamtraps.
// A rejection without a sender is never a spamtrap hit.
func (p *eximParser) parseRejection(id, b []byte, e *Event) bool {
	c, ok := p.parseHostText(b, e)
	if !ok || len(c) == 0 || c[0] != ' ' {
		return false // a colon after the host marks a remote server's reply, not a client
	}
	if !parseEximVerdict(c, e) {
		return false
	}
	from, to, text, hasSender, hasRcpt := findEximEnvelope(c)
	remoteReply, plain := rcptACLText(c, text)
	if (e.Kind == DNSBLReject || e.Kind == Other) && p.lineIsComplete && !bytes.Contains(c, []byte(" temporarily rejected ")) {
		host := b[:len(b)-len(c)]
		if !plain {
			remoteReply = connectACLText(host, c)
			if remoteReply == nil {
				remoteReply = mailACLText(c)
			}
		}
		if failed := e.Kind == Other; !failed || classifyDNSBLReply(remoteReply) == Other {
			e.DNSBLZone = eximDNSBLZone(remoteReply, host, e.Source)
			e.DNSBLFailed = failed && e.DNSBLZone != nil
		}
	}
	if e.DNSBLFailed {
		e.Fault = ServerFault
	}
	if p.outgoingState.enabled {
		p.recordOutgoingRejection(id, to, c, e)
	}
	bounce := hasSender && isAutomatedSender(from)
	at := lastAtSign(to)
	e.AutomatedSender = bounce && (e.Kind == DNSBLReject || e.Kind == UnknownRecipient)
	p.setRejectedRecipient(to, e)
	if e.isRelayAttempt() {
		if hasSender {
			e.Sender = p.envelopeSenderHash(from)
		}
		e.SameMessage = p.lastRelayDenied.isRepeat(e, 0)
	}
	if hasSender && hasRcpt && !bounce && !e.Submission && p.traps != nil && (p.traps.matchAt(to, at) || p.traps.matchAfterMarker(text, eximRejectedRcptMarker)) {
		e.Kind = Trap
	}
	return true
}

// rcptACLText returns the reason TEXT in the Exim line "... F=<SENDER> rejected RCPT <RECIPIENT>: TEXT". The rest
// argument is the part of b after "RCPT <". It returns false if client input makes the start of TEXT ambiguous.
func rcptACLText(b, rest []byte) (text []byte, ok bool) {
	_, text, ok = bytes.Cut(rest, []byte(">: "))
	head := b[:len(b)-len(text)]
	if !ok || bytes.Count(head, []byte("<")) != 2 || bytes.Count(head, []byte(">")) != 2 || bytes.ContainsAny(head, `"\`) {
		return nil, false
	}
	return text, true
}

// connectACLText returns the text of a rejection by Exim's connect ACL, or nil for other lines. The client has sent
// nothing at that stage, so a line with a HELO name is ignored.
func connectACLText(host, b []byte) []byte {
	if bytes.IndexByte(host, '(') >= 0 {
		return nil
	}
	if c, ok := cutPrefix(b, " I=["); ok {
		b = c[wordLen(c):]
	}
	text, _ := cutPrefix(b, ` rejected connection in "connect" ACL: `)
	if len(text) == len(b) {
		return nil
	}
	return text
}

// recordOutgoingRejection records the rejection of mail from a local user or trusted host. fields is the text after the
// host.
func (p *eximParser) recordOutgoingRejection(id, to, fields []byte, e *Event) {
	kind := e.Kind
	submission := e.Submission
	login := parseEximLogin(fields, e)
	e.Kind = kind
	e.Submission = submission
	if len(login) == 0 && !p.outgoingState.isTrustedClient(e.Source) || !bytes.Contains(fields, []byte(" rejected ")) {
		return
	}
	if len(login) > 0 && containsHeloEnd(fields) {
		return
	}
	p.recordLocalRejection(login, id, to, e)
	if bytes.Contains(fields, []byte(" temporarily rejected ")) {
		p.outgoingState.currentResult.Result = Deferred
	}
}

// findEximEnvelope finds the sender after " F=<" and the recipient after "RCPT <" in an Exim rejection line. The text
// result is everything after "RCPT <".
func findEximEnvelope(b []byte) (from, to, text []byte, hasSender, hasRcpt bool) {
	s, hasSender := cutAfter(b, eximSenderMarker)
	text, hasRcpt = cutAfter(b, eximRejectedRcptMarker)
	if !hasRcpt {
		text, hasRcpt = cutAfter(b, eximAcceptedRcptMarker)
	}
	return untilClosingAngle(s), untilClosingAngle(text), text, hasSender, hasRcpt
}

// parseEximVerdict parses the part of an Exim line that follows the client, such as "F=<S> rejected RCPT <R>: TEXT",
// and sets the event's kind.
func parseEximVerdict(b []byte, e *Event) bool {
	b, sender, login := skipEximFields(b, e)
	c, permanent, rejected := cutEximRejected(b)
	if login && rejected {
		e.Kind = Other // a mistake by an authenticated user is not an offence
		return true
	}
	if sender && !rejected {
		// Field parsing stopped early, probably at an angle bracket inside the sender address, so search for "rejected"
		// instead.
		if i := bytes.Index(b, []byte("> rejected ")); i >= 0 {
			c = b[i+len("> rejected "):]
			permanent = true
			rejected = true
		}
	}
	if rejected {
		e.Kind = classifyEximRejection(c, permanent)
		if e.Kind == Other {
			e.Fault = eximFault(c, permanent)
		}
		return true
	}
	e.Kind = Other
	if c, ok := cutPrefix(b, "dropped by "); ok {
		if i := bytes.Index(c, []byte(" ACL")); i >= 0 {
			if k := classifyEximACLText(c[i+4:], true); k == RateLimit || k == DNSBLReject {
				e.Kind = k
			}
		}
		return true
	}
	if c, ok := cutPrefix(b, "RCPT "); ok {
		// "RCPT <R>: discarded by RCPT ACL" is not an offence, because the client was told that the recipient was
		// accepted.
		return bytes.Contains(c, []byte(": discarded by "))
	}
	// These lines are not offences. A sender verification line only explains a rejection that Exim logs separately, and
	// "incomplete transaction" is also logged for legitimate verification callouts.
	return hasPrefix(b, "sender verify fail for ") || hasPrefix(b, "sender verify defer for ") || hasPrefix(b, "incomplete transaction ")
}

// eximFault returns who has caused a rejection of an unknown kind. b is the text after "rejected ".
func eximFault(b []byte, permanent bool) Fault {
	b, _ = cutPrefix(b, "RCPT ")
	if !permanent || classifyEximACLText(textAfterEchoedInput(b), true) == Other {
		return ServerFault
	}
	return ClientFault
}

// cutEximRejected removes a leading "rejected " or "temporarily rejected " from an Exim message, and reports whether
// the rejection is permanent.
func cutEximRejected(b []byte) (rest []byte, permanent, ok bool) {
	if c, ok := cutPrefix(b, "rejected "); ok {
		return c, true, true
	}
	c, ok := cutPrefix(b, "temporarily rejected ")
	return c, false, ok
}

// skipEximFields skips the " NAME=value" fields of an Exim line, up to the first word without "=". A crafted value can
// hide the rejection that follows, but cannot change the client's address, which has already been parsed. The results
// report whether there was a sender in angle brackets, and whether the client authenticated (A=).
func skipEximFields(b []byte, e *Event) (rest []byte, sender, login bool) {
	ident := false
	for len(b) > 0 && b[0] == ' ' {
		c := b[1:]
		n := countLeading(c, classLetter, 8)
		if string(c[:n]) == "L" && hasPrefix(c[n:], " ") {
			b = c[n:]
			continue
		}
		if n == 0 || n == len(c) || c[n] != '=' {
			return c, sender, login
		}
		name := c[:n]
		value := c[n+1:]
		sender = sender || hasPrefix(value, "<")
		n = eximValueLen(value)
		if n < 0 {
			return nil, sender, login
		}
		b = value[n:]
		if value[0] == '<' || value[0] == '"' {
			continue
		}
		switch string(name) {
		case "I":
			e.Submission = isSubmissionPort(value[:n])
		case "U":
			ident = true // the client's host controls the ident reply, which could imitate A=
		case "A":
			login = !ident
		}
	}
	return b, sender, login
}

// eximValueLen returns the length of a field value, which is a bare word, "quoted" or <bracketed>. It returns -1 if the
// value is unterminated.
func eximValueLen(b []byte) int {
	if len(b) == 0 || b[0] != '<' && b[0] != '"' {
		return bytes.IndexByte(b, ' ')
	}
	end := byte('>')
	quoted := false
	i := 1
	if b[0] == '"' {
		end = '"'
	}
	for ; i < len(b) && (quoted || b[i] != end); i++ {
		if b[i] == '"' {
			quoted = !quoted
		} else if b[i] == '\\' && (quoted || end == '"') {
			i++
		}
	}
	if i >= len(b) {
		return -1
	}
	return i + 1
}

// isSubmissionPort reports whether "[IP]:PORT" has port 465 or 587.
func isSubmissionPort(b []byte) bool {
	b = bytes.TrimSuffix(b, []byte(":"))
	return bytes.HasSuffix(b, []byte("]:587")) || bytes.HasSuffix(b, []byte("]:465"))
}

// classifyEximRejection returns the event kind for the text after "rejected " in an Exim line, which is an SMTP stage
// and a reason: "STAGE ...: TEXT". The administrator chooses TEXT, so only common texts and those of the default
// configuration are recognized.
func classifyEximRejection(b []byte, permanent bool) Kind {
	stage := b[:wordLen(b)]
	if i := bytes.IndexByte(stage, ':'); i >= 0 {
		stage = stage[:i]
	}
	text := textAfterEchoedInput(b)
	if hasPrefix(b, "RCPT ") {
		text = textAfterEchoedInput(b[len("RCPT "):])
	}
	k := classifyEximACLText(text, permanent)
	switch string(stage) {
	case "DATA", "after", "by", "during":
		if k == UnknownRecipient || k == RelayDenied {
			return Other
		}
		if permanent && mentionsSpam(text) {
			return SpamReject
		}
	}
	if k != None {
		return k
	}
	if permanent {
		switch string(stage) {
		case "EHLO", "HELO":
			return HeloReject
		case "MAIL":
			return SenderReject
		case "VRFY", "EXPN":
			return ProtocolError
		}
	}
	return Other
}

// textAfterEchoedInput returns the reason in a rejection that begins by quoting client input, as in "<input>: reason".
// Without such a quote, it returns the text after the first ": ".
func textAfterEchoedInput(b []byte) []byte {
	if i := bytes.IndexByte(b[:min(len(b), 32)], '<'); i >= 0 && (i == 0 || b[i-1] == ' ') {
		if t, ok := skipEchoedInput(b[i:]); ok {
			return t
		}
		return nil
	}
	if i := bytes.Index(b, []byte(": ")); i >= 0 {
		return b[i+2:]
	}
	return nil
}

// These are the phrases that administrators commonly use in ACL rejection texts, by category.
var (
	rateLimitPhrases    = []string{"ratelimit", "rate limit", "too many connections"}
	greylistPhrases     = []string{"greylist", "graylist", "grey-list"}
	calloutReplyPhrases = []string{"smtp error from remote mail server after rcpt to:<", "response to \"rcpt to:<"}
	// localErrorPhrases mark rejections that are not the client's fault. cPanel writes "may be blacklisted" about the
	// recipient's domain, not about the client.
	localErrorPhrases  = []string{"callout", "may be blacklisted"}
	unrouteablePhrases = []string{"unrouteable address", "unrouteable mail"}
	relayDeniedPhrases = []string{"relay not permitted", "not permitted to relay", "relaying denied", "relay access denied", "relaying not permitted",
		"relay attempt", "smtp auth is required"}
	dnsblListedPhrases = []string{"listed at ", "listed in ", "listed by ", "listed on ", "black list", "blacklist", "blocklist", "in an rbl", "dnsbl",
		"email blocked by ", "blocked using ", "spamhaus", "spamcop.net"}
	rdnsPhrases = []string{"reverse dns", "host lookup failed", "reverse lookup", "no ptr", "rdns"}
)

// classifyEximACLText returns the event kind for an ACL's rejection text, or None if it is not recognized. A temporary
// rejection is treated as greylisting, a rate limit or a local error.
func classifyEximACLText(text []byte, permanent bool) Kind {
	text = text[:min(len(text), 512)]
	switch {
	// Check the most common texts first.
	case hasPrefix(text, "Unrouteable address"), hasPrefix(text, "Unknown user"), hasPrefix(text, "No Such User Here"):
		if permanent {
			return UnknownRecipient
		}
		return Other
	case containsFold(text, rateLimitPhrases...):
		return RateLimit
	case !permanent:
		if containsFold(text, greylistPhrases...) {
			return Greylisted
		}
		return Other
	case hasPrefix(text, "Previous (cached) callout verification failure"): // the client retried a recipient that was already rejected
		return UnknownRecipient
	case containsFold(text, calloutReplyPhrases...):
		if calloutFoundNoMailbox(text) {
			return UnknownRecipient
		}
		return Other
	case containsFold(text, localErrorPhrases...), isLocalError(text) && len(text) > 0:
		return Other
	case containsFold(text, unrouteablePhrases...), mentionsUnknownRecipient(text, true):
		return UnknownRecipient
	case containsFold(text, relayDeniedPhrases...):
		return RelayDenied
	case containsFold(text, dnsblListedPhrases...):
		return classifyDNSBLReply(text)
	case containsFold(text, "sender verif"):
		return SenderReject
	case containsFold(text, rdnsPhrases...):
		return NoRDNS
	case containsFold(text, "greylist"):
		return Greylisted
	}
	return None
}

// calloutFoundNoMailbox reports whether a backend server's reply to a recipient callout means that the recipient does
// not exist. The text is "... after RCPT TO:<R>: 550 5.1.1 ..." or `response to "RCPT TO:<R>" from H [A] was: 550 5.1.1
// ...`. The client controls R, but a crafted R can only prevent its own attempt from being counted.
func calloutFoundNoMailbox(text []byte) bool {
	_, remoteReply, ok := bytes.Cut(text, []byte(" was: "))
	if !ok {
		_, remoteReply, ok = bytes.Cut(text, []byte(">: "))
	}
	return ok && isUnknownRecipientReply(remoteReply)
}

// parseAuthFailure parses the rest of Exim's "authenticator failed for" line: "[H=]CLIENT: 535 Incorrect authentication
// data[ (set_id=USER)]".
func (p *eximParser) parseAuthFailure(b []byte, e *Event) bool {
	b, _ = cutPrefix(b, "H=")
	b, ok := p.parseHostText(b, e)
	if !ok {
		return false
	}
	// The host may be followed by " I=[LOCAL]:PORT U=ident: ", where ident is client-controlled.
	if c, ok := cutPrefix(b, " I="); ok {
		if i := bytes.IndexByte(c, ' '); i > 0 {
			e.Submission = isSubmissionPort(c[:i])
		}
	}
	if b, ok = cutPrefix(b, ": "); !ok {
		if _, b, ok = bytes.Cut(b, []byte(": ")); !ok {
			return false
		}
	}
	e.Kind = Other
	c, standard := cutPrefix(b, "535 Incorrect authentication data")
	switch {
	case standard:
		if containsFold(c, "temporary", "internal error") { // the authentication backend failed, so the client is not at fault
			p.step.kind = stepNotRejected
			return true
		}
	case !hasPrefix(b, "5") || isAuthBackendError(b[min(4, len(b)):]):
		p.step.kind = stepNotRejected
		return true // for example "435 Unable to authenticate at present"
	case hasPrefix(b, "501 "):
		// No password was checked for "501 Authentication cancelled" or "501 Invalid base64 data".
		if hasPrefix(b, "501 Invalid base64") {
			e.Kind = ProtocolError
		}
		return true
	}
	e.Kind = AuthFailure
	i := bytes.IndexByte(c, '(')
	if i >= 0 && !hasPrefix(c[i:], "(set_id=") {
		i = bytes.Index(c, []byte("(set_id="))
	}
	if i >= 0 && c[len(c)-1] == ')' {
		p.setLogin(c[i+len("(set_id="):len(c)-1], e)
	}
	return true
}

// parseLocalScanRejection parses the line that Exim logs when its local_scan function rejects a message: "SENDER
// H=CLIENT P=proto [temporarily ]rejected by local_scan(): TEXT".
func (p *eximParser) parseLocalScanRejection(b []byte, e *Event) bool {
	b, ok := cutHostField(b[eximSenderLen(b):])
	if !ok {
		return false
	}
	if b, ok = p.parseHostText(b, e); !ok {
		return false
	}
	b, _, login := skipEximFields(b, e)
	e.Kind = Other
	c, permanent, ok := cutEximRejected(b)
	if permanent && !login {
		e.Kind = classifyEximRejection(c, true)
	}
	return ok && hasPrefix(c, "by local_scan()")
}
