package maillog

import "bytes"

// This file parses the lines in which Exim rejects a client's recipient, message or login:
//
//	H=(helo.example.net) [192.0.2.7] F=<a@example.net> rejected RCPT <x@example.org>: Unrouteable address
//	login authenticator failed for (helo.example.net) [192.0.2.7]: 535 Incorrect authentication data (set_id=anna)
//
// The "verdict" is everything after the client's address. Its final reason comes from an ACL, one of Exim's access
// control lists, which the administrator writes. The client controls the HELO name, the sender and the recipient.
//
// The parse functions fill e and report whether the line is an event.

// parseRejection parses the text after "H=" in an Exim rejection line, and checks the recipient against the spamtraps.
// A rejection without a sender, and the mail of an authenticated user, are never spamtrap hits.
func (p *eximParser) parseRejection(id, line []byte, e *Event) bool {
	verdict, ok := p.parseHostText(line, e)
	if !ok || !hasPrefix(verdict, " ") {
		return false // a colon after the host marks a remote server's reply, not a client
	}
	host := line[:len(line)-len(verdict)]
	if !parseEximVerdict(host, verdict, e) {
		return false
	}

	// Find the sender and the recipient.
	_, sender, hasSender := cut(verdict, " F=<")
	_, afterRcpt, hasRcpt := cut(verdict, eximRejectedRcptMarker)
	if !hasRcpt {
		afterRcpt = textAfter(verdict, "> RCPT <")
	}
	from := untilClosingAngle(sender)
	to := untilClosingAngle(afterRcpt)

	if p.lineIsComplete && !contains(verdict, " temporarily rejected ") {
		setEximDNSBL(eximACLText(host, verdict, afterRcpt), host, e)
	}
	if p.outgoing.enabled {
		p.recordOutgoingRejection(id, to, verdict, e)
	}

	// Describe the sender and the recipient in the event.
	isBounce := hasSender && isAutomatedSender(from)
	if isBounce {
		setEximBounce(e)
	}
	p.setRejectedRecipient(to, e)
	if hasRcpt && e.Fault == ClientFault {
		p.unclearReason = textAfter(afterRcpt, ">: ")
	}
	if e.isRelayAttempt() {
		if hasSender {
			e.Sender = p.envelopeSenderHash(from)
		}
		e.SameMessage = p.lastRelayDenied.matchAndRecord(e, noSession)
	}

	isExemptSender := !hasSender || isBounce || e.Submission
	isTrap := !isExemptSender && p.traps.matchAnyRecipient(to, afterRcpt, eximRejectedRcptMarker)
	if isTrap && !hasEximLogin(verdict) {
		e.Kind = Trap
	}
	return true
}

// hasEximLogin reports whether the fields after the host show that the client has authenticated.
func hasEximLogin(fields []byte) bool {
	_, _, hasLogin := parseEximFields(fields, new(Event))
	return hasLogin
}

// setEximDNSBL sets the DNSBL fields of a permanent rejection from the text of the ACL. If the text shows that the
// DNSBL returned an error, the rejection is the server's fault.
func setEximDNSBL(text, host []byte, e *Event) {
	if e.Kind == DNSBLReject && !e.DNSBLUnnamed && containsAny(outlineOf(text), contentPhrases...) {
		return // a text about the content may quote any zone
	}

	switch {
	case e.Kind == DNSBLReject:
		e.DNSBLZone, e.DNSBLGuessed = customDNSBLZone(text, host, e.Source)
	case e.Kind == Other && classifyDNSBLReply(text) == Other:
		e.DNSBLZone, e.DNSBLGuessed = customDNSBLZone(text, host, e.Source)
		if e.DNSBLZone != nil {
			e.DNSBLFailed = true
			e.Fault = ServerFault
		}
	}
}

// eximACLText returns the reason that the RCPT, DATA, connect or MAIL ACL gave for a rejection, or nil if client input
// makes its start ambiguous. verdict is the part of the line after the host, and afterRcpt the part after "RCPT <".
func eximACLText(host, verdict, afterRcpt []byte) []byte {
	// The line is "... F=<SENDER> rejected RCPT <RECIPIENT>: TEXT".
	_, text, ok := cut(afterRcpt, ">: ")
	head := verdict[:len(verdict)-len(text)]
	hasTwoAddresses := bytes.Count(head, []byte("<")) == 2 && bytes.Count(head, []byte(">")) == 2
	if ok && hasTwoAddresses && !bytes.ContainsAny(head, `"\`) {
		return text
	}

	// The line is "... F=<SENDER> rejected after DATA: TEXT".
	head, text, ok = cut(verdict, "> rejected after DATA: ")
	if ok && bytes.Count(head, []byte("<")) == 1 && !bytes.ContainsAny(head, `>"\`) {
		return text
	}

	// The client has sent nothing before the connect ACL runs, so a line with a HELO name is not from that ACL.
	text, ok = cutPrefix(skipEximFields(verdict), ` rejected connection in "connect" ACL: `)
	if ok && !contains(host, "(") {
		return text
	}
	return mailACLText(verdict)
}

// recordOutgoingRejection records the rejection of mail from a local user or trusted host. fields is the text after the
// host.
func (p *eximParser) recordOutgoingRejection(id, to, fields []byte, e *Event) {
	session, _ := parseEximSession(fields)
	mayBeForged := len(session.login) > 0 && containsHeloEnd(fields)
	if mayBeForged || !contains(fields, " rejected ") {
		return
	}

	p.recordLocalRejection(session.login, id, to, e)
}

// parseEximVerdict parses the part of an Exim line that follows the client, such as "F=<S> rejected RCPT <R>: TEXT",
// and sets the event's kind.
func parseEximVerdict(host, verdict []byte, e *Event) bool {
	verdict, hasSender, hasLogin := parseEximFields(verdict, e)
	reason, permanent, rejected := cutEximRejected(verdict)

	e.Kind = Other
	e.Temporary = rejected && !permanent
	if hasLogin && rejected {
		return true // a mistake by an authenticated user is not an offence
	}
	if hasSender && !rejected {
		reason, rejected = searchEximRejected(verdict)
	}
	if rejected {
		setEximReason(host, reason, e)
		return true
	}

	if hasPrefix(verdict, "dropped by ") {
		text := textAfter(verdict[len("dropped by "):], " ACL")
		if kind := classifyEximACLText(text, permanentReply); kind == RateLimit || kind == DNSBLReject {
			e.Kind = kind
		}
		if !hasLogin {
			e.setCause(wordedRejection{text: text, byOwnRule: true})
		}
		return true
	}

	// "RCPT <R>: discarded by RCPT ACL" is not an offence, because the client was told that the recipient was accepted.
	if hasPrefix(verdict, "RCPT ") {
		return contains(verdict, ": discarded by ")
	}

	// These lines are not offences. A sender verification line only explains a rejection that Exim logs separately, and
	// "incomplete transaction" is also logged for legitimate verification callouts.
	return hasAnyPrefix(verdict, "sender verify fail for ", "sender verify defer for ", "incomplete transaction ")
}

// setEximReason sets the kind, the fault and the cause of a rejection from the text after "rejected ". e.Temporary must
// be set. host is the client as Exim logs it.
func setEximReason(host, reason []byte, e *Event) {
	// An ACL text may contain $sender_fullhost, and thus the HELO name.
	if contains(reason, string(host)) {
		reason = bytes.ReplaceAll(reason, host, e.Source.AppendTo(nil))
	}

	e.Kind = classifyEximRejection(reason, !e.Temporary)
	if e.Kind == Other {
		e.Fault = eximFault(reason, !e.Temporary)
	}

	if e.Temporary && isEximMessageStage(reason) {
		e.DeferredRecipients = 1 // Exim does not log their number
	}

	code, text := splitReply(eximReasonText(reason))
	isAboutMail := !hasAnyPrefix(reason, "AUTH", "ETRN", "EXPN", "STARTTLS", "VRFY")
	if isAboutMail {
		e.setCause(wordedRejection{code: code, text: text, byOwnRule: true})
	}
	if sender, ok := cutPrefix(reason, "MAIL <"); ok && isAutomatedSender(untilClosingAngle(sender)) {
		setEximBounce(e)
	}
}

// setEximBounce records that a classified rejection concerns a bounce or a callout.
func setEximBounce(e *Event) {
	e.AutomatedSender = e.Kind == DNSBLReject || e.Kind == UnknownRecipient
	e.Unexplained = false
}

// searchEximRejected returns the text after "rejected " in a line whose fields could not be parsed to their end,
// because the client has put quotes or angle brackets into one of them. The rejection must be permanent, and follow the
// sender of a client that has not authenticated.
func searchEximRejected(text []byte) (reason []byte, ok bool) {
	head, reason, isRejection := cut(text, " rejected ")
	_, fields, hasSender := cutLast(head, ">")
	return reason, isRejection && hasSender && len(skipEximFields(fields)) == 0 && !contains(fields, " A=")
}

// eximFault returns who has caused a rejection of an unknown kind. b is the text after "rejected ".
func eximFault(b []byte, permanent bool) Fault {
	if !permanent || classifyEximACLText(eximReasonText(b), permanentReply) == Other {
		return ServerFault
	}
	return ClientFault
}

// cutEximRejected removes a leading "rejected " or "temporarily rejected " from an Exim message, and reports whether
// the rejection is permanent.
func cutEximRejected(b []byte) (rest []byte, permanent, ok bool) {
	rest, ok = cutAnyPrefix(b, "rejected ", "temporarily rejected ")
	return rest, hasPrefix(b, "rejected "), ok
}

// classifyEximRejection returns the event kind for the text after "rejected " in an Exim line, which is an SMTP stage
// and a reason: "STAGE ...: TEXT". The administrator chooses TEXT, so only common texts and those of the default
// configuration are recognized.
func classifyEximRejection(input []byte, permanent bool) Kind {
	stage := textBefore(firstWord(input), ":")
	text := eximReasonText(input)
	kind := classifyEximACLText(text, permanent)

	isAboutMessage := isEximMessageStage(input)
	switch {
	case isAboutMessage && (kind == UnknownRecipient || kind == RelayDenied):
		return Other
	case isAboutMessage && permanent && mentionsSpam(text):
		return SpamReject
	case kind != None: // always true for a temporary rejection
		return kind
	case string(stage) == "RCPT" && len(text) == 0 && hasAnySuffix(input, ">:", ">: "):
		return UnknownRecipient // a router has failed the address without a text; an ACL without one logs no colon
	}

	switch string(stage) {
	case "EHLO", "HELO":
		return HeloReject
	case "MAIL":
		return SenderReject
	case "VRFY", "EXPN":
		return ProtocolError
	}
	return Other
}

// isEximMessageStage reports whether the text after "rejected " is about a whole message, as in "after DATA" or "by
// local_scan()".
func isEximMessageStage(input []byte) bool {
	return isOneOf(textBefore(firstWord(input), ":"), "DATA", "after", "by", "during")
}

// eximReasonText returns the reason in a rejection that quotes client input near its start, as in "RCPT <input>:
// reason". Without such a quote, it returns the text after the first ": ".
func eximReasonText(input []byte) []byte {
	input = trimPrefix(input, "RCPT ")
	before, _, found := cutWithin(input, "<", 32)
	startsWord := len(before) == 0 || hasSuffix(before, " ")
	if !found || !startsWord || contains(before, ": ") {
		return textAfter(input, ": ")
	}

	if text, ok := skipEchoedInput(input[len(before):]); ok {
		return text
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
	localErrorPhrases = []string{"callout", "may be blacklisted"}

	relayDeniedPhrases = []string{
		"relay not permitted", "not permitted to relay", "relaying denied", "relay access denied",
		"relaying not permitted", "relay attempt", "smtp auth is required",
	}
	dnsblListedPhrases = []string{
		"listed at ", "listed in ", "listed by ", "listed on ", "black list", "blacklist", "blocklist", "in an rbl",
		"dnsbl", "email blocked by ", "blocked using ", "spamhaus", "spamcop.net",
	}
	rdnsPhrases = []string{"reverse dns", "host lookup failed", "reverse lookup", "no ptr", "rdns"}
)

// classifyEximACLText returns the event kind for an ACL's rejection text, or None if it is not recognized. A temporary
// rejection is treated as greylisting, a rate limit or a local error.
func classifyEximACLText(text []byte, permanent bool) Kind {
	text = truncate(text, maxReasonLen)
	code, _ := splitReply(text)

	switch {
	// Check the most common texts first.
	case hasAnyPrefix(text, "Unrouteable address", "Unknown user", "No Such User Here"):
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
	case hasPrefix(text, "Previous (cached) callout verification failure"):
		return UnknownRecipient // the client retried a recipient that was already rejected
	case containsFold(text, calloutReplyPhrases...):
		if calloutFoundNoMailbox(text) {
			return UnknownRecipient
		}
		return Other
	case containsFold(text, localErrorPhrases...), isLocalError(text) && len(text) > 0:
		return Other
	case code.isBadMailbox(), mentionsUnknownRecipient(text, permanentReply):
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
	_, remoteReply, ok := cut(text, " was: ")
	if !ok {
		_, remoteReply, ok = cut(text, ">: ")
	}
	return ok && isUnknownRecipientReply(remoteReply)
}

// parseAuthFailure parses the rest of Exim's "authenticator failed for" line: "[H=]CLIENT: 535 Incorrect authentication
// data[ (set_id=USER)]".
func (p *eximParser) parseAuthFailure(text []byte, e *Event) bool {
	text, ok := p.parseHostText(trimPrefix(text, "H="), e)
	if !ok {
		return false
	}

	// The host may be followed by " I=[LOCAL]:PORT U=ident: ", where ident is client-controlled.
	if local, ok := cutPrefix(text, " I="); ok {
		e.Submission = isSubmissionPort(firstWord(local))
	}
	_, reply, ok := cut(text, ": ")
	if !ok {
		return false
	}

	switch {
	case isEximBackendError(reply):
		e.Kind = Other
		p.step.kind = stepNotRejected
	case hasPrefix(reply, "501 Invalid base64"):
		e.Kind = ProtocolError
	case hasPrefix(reply, "501 "): // no password was checked, as in "501 Authentication cancelled"
		e.Kind = Other
	default:
		e.Kind = AuthFailure
		if login, ok := cutSuffix(textAfter(reply, "(set_id="), ")"); ok {
			p.setLogin(login, e)
		}
	}
	return true
}

// isEximBackendError reports whether the reply to a login shows that the server could not check the password, as in
// "435 Unable to authenticate at present". The client is then not at fault.
func isEximBackendError(reply []byte) bool {
	reason := textBefore(textAfter(reply, " "), "(set_id=")
	return !hasPrefix(reply, "5") || isAuthBackendError(reason)
}

// parseLocalScanRejection parses the line that Exim logs when its local_scan function rejects a message: "SENDER
// H=CLIENT P=proto [temporarily ]rejected by local_scan(): TEXT".
func (p *eximParser) parseLocalScanRejection(text []byte, e *Event) bool {
	sender := text[:eximSenderLen(text)]
	client, ok := cutHostField(text[len(sender):])
	if !ok {
		return false
	}
	if text, ok = p.parseHostText(client, e); !ok {
		return false
	}
	host := client[:len(client)-len(text)]

	text, _, hasLogin := parseEximFields(text, e)
	reason, permanent, ok := cutEximRejected(text)
	if !ok || !hasPrefix(reason, "by local_scan()") {
		return false
	}

	e.Kind = Other
	e.Temporary = !permanent
	if permanent && !hasLogin {
		setEximReason(host, reason, e)
	} else if !hasLogin {
		e.DeferredRecipients = 1
	}
	if isAutomatedSender(trimAngleBrackets(sender)) {
		setEximBounce(e)
	}
	return true
}
