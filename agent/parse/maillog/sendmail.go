package maillog

import (
	"bytes"
	"net/netip"
	"strings"
)

// sendmailParser parses the log lines of Sendmail 8. They begin with a queue ID and identify the client as RELAY, which
// is "[ident@]NAME [IP][ (may be forged)]" or "[IP]", with IPv6 as [IPv6:...]. Lines that print NAME and IP separately
// have "[IP] [IP]" if there is no name. For example:
//
//	622A1abC012345: ruleset=check_rcpt, arg1=<x@example.com>, relay=[192.0.2.7], reject=550 5.7.1 ... Relaying denied
//
// The parse functions that return a bool fill an Event and report whether the line is an event.
//
// The client controls the recipient, sender and user name, and the reply that repeats them. If such text appears on
// both sides of RELAY, the markers around RELAY must occur only once. If RELAY is the final field, the last occurrence
// is used and must end the line. In both cases, a line that syslogd may have truncated yields no event.
//
// "QUEUEID: <R>... User unknown" has no client address. Such lines are kept in rejectedRecipients until the summary
// "QUEUEID: from=<S>, ... nrcpts=N, ... relay=RELAY", which Sendmail logs for every MAIL command; see parseFromLine.
//
// In "QUEUEID: to=<R>, ... relay=MX [IP], ..., stat=...", the relay is the destination.
type sendmailParser struct {
	*commonState
	rejectedRecipients pendingTable[rejectionCount] // by queue ID; see rejectionKey
	processLogins      pendingTable[processLogin]   // by processKey, if Options.Outgoing is set

	lastPregreet repeatDetector // see parsePregreet
	// lastSenders holds the sender of each client's last message that had no accepted recipient. Sendmail logs a sender
	// only after the rejections, so a RelayDenied event gets the sender of the client's previous attempt. The limit is
	// maxSessions clients.
	lastSenders table[netip.Addr, uint32]
	// deferredRecipients holds the recipients that a milter has deferred, as in Event.OrigRecipient, for each of up to
	// maxSessions queue IDs.
	deferredRecipients table[uint64, []uint64]
}

// A processLogin is the user who has logged in to a process of Sendmail.
type processLogin struct {
	lifetime
	Client     netip.Addr `json:"client"`
	SenderHash uint32     `json:"sender"`
}

// parse selects the parser for a message by the text after its queue ID.
func (p *sendmailParser) parse(h *header, e *Event) bool {
	// The queue ID is absent in these lines if no message has begun.
	queueID, text, hasID := cutQueueID(h.msg)
	if rest, ok := cutPrefix(text, "AUTH=server, relay="); ok {
		return p.parseLogin(h, rest, e)
	}
	if rest, ok := cutPrefix(text, "ruleset="); ok {
		if !hasID {
			return parseRuleset(rest, e)
		}
		return p.parseMessageRuleset(queueID, rest, e)
	}
	if !hasID || hasPrefix(text, "STARTTLS=") {
		return false
	}

	// These lines are about a message.
	if rest, ok := cutPrefix(text, "to="); ok {
		return p.transit.enabled && p.parseDelivery(queueID, rest, e)
	}
	if rest, ok := cutPrefix(text, "from="); ok {
		return p.parseFromLine(h, queueID, rest, e)
	}
	if rest, ok := cutPrefix(text, "<"); ok {
		p.parseRecipientError(h, queueID, rest, e)
		return false
	}
	if rest, ok := cutPrefix(text, "collect: "); ok {
		return p.parseCollect(queueID, rest, e)
	}
	if rest, ok := cutPrefix(text, "Milter: "); ok {
		return p.parseMilter(h, queueID, rest, e)
	}
	if p.parseSessionLine(text, e) {
		return true
	}

	p.parseBareError(h, queueID, text, e)
	return false
}

// parseSessionLine parses the text after the queue ID in a line that is about a session rather than a message.
func (p *sendmailParser) parseSessionLine(text []byte, e *Event) bool {
	if rest, ok := cutPrefix(text, "rejecting "); ok {
		return p.parsePregreet(rest, e)
	}
	if rest, ok := cutPrefix(text, "AUTH failure ("); ok {
		return p.parseAuthFailure(rest, e)
	}
	if hasPrefix(text, "AUTH decode64 error [") {
		e.Kind = ProtocolError
		_, ok := parseTrailingRelay(text, e)
		return ok
	}
	if relay, ok := cutAnyPrefix(text, "lost input channel from ", "timeout waiting for input from "); ok {
		e.Kind = LostConnection
		_, ok = parseLeadingRelay(relay, e)
		return ok
	}
	return parseRelayPrefixedLine(text, e)
}

// parseRelayPrefixedLine parses the Sendmail messages that begin with the client's name and address, such as "NAME
// [IP]: possible SMTP attack: ...".
func parseRelayPrefixedLine(text []byte, e *Event) bool {
	rest, ok := parseLeadingRelay(text, e)
	if !ok {
		return false
	}

	command, hasColon := cutPrefix(rest, ": ")
	switch {
	case hasPrefix(rest, ": possible SMTP attack: command="):
		e.Kind = TooManyErrors
	case hasPrefix(rest, " did not issue MAIL/EXPN/VRFY/ETRN during connection to "):
		e.Kind = LostConnection
	case hasPrefix(rest, ": probable open proxy: command="):
		e.Kind = ProtocolError
	case hasColon && hasSuffix(rest, " [rejected]") && isAddressQueryCommand(command):
		e.Kind = ProtocolError
		if isTransactionCommand(command) {
			e.Kind = Other // ETRN
		}
	default:
		return false
	}
	return true
}

// isAddressQueryCommand reports whether b begins with EXPN, VRFY or ETRN in any letter case, followed by a space.
func isAddressQueryCommand(b []byte) bool {
	return hasPrefixFold(b, "expn ") || hasPrefixFold(b, "vrfy ") || hasPrefixFold(b, "etrn ")
}

// parsePregreet parses "commands from NAME [IP] ... due to pre-greeting traffic" and "server CMD from NAME [IP] due to
// traffic before response".
//
// Several such lines for one client within a second count as one. This protects Thunderbird's account wizard, which
// opens two connections at once and cannot be recognized, because Sendmail does not log what the client sent.
func (p *sendmailParser) parsePregreet(text []byte, e *Event) bool {
	if client, ok := cutPrefix(text, "commands from "); ok {
		rest, ok := parseNameAndAddr(client, e)
		if !ok || !hasPrefix(rest, " due to pre-greeting traffic") {
			return false
		}

		e.Kind = Pregreet
		if p.lastPregreet.matchAndRecord(e, noSession) {
			e.Kind = Other
		}
		return true
	}

	text, isServer := cutPrefix(text, "server ")
	_, client, ok := cutCommandFrom(text)
	if !isServer || !ok {
		return false
	}
	rest, ok := parseNameAndAddr(client, e)
	if !ok || !hasPrefix(rest, " due to traffic before response") {
		return false
	}

	// This error belongs to a pregreet in the same second, if there was one.
	e.Kind = ProtocolError
	if p.lastPregreet.matchesLatest(e, noSession) {
		e.Kind = Other
	}
	return true
}

// ---- Client address

// parseRelay parses Sendmail's description of a client, "[ident@]NAME [IP]", at the start of text, and stores the
// address in e.Source. The host name and ident must contain no spaces or brackets.
func parseRelay(text []byte, e *Event) (rest []byte, ok bool) {
	isRelayNameByte := func(c byte) bool { return c > ' ' && strings.IndexByte("[],()", c) < 0 }
	name, text := cutLeading(text, isRelayNameByte, 400)

	opening := " ["
	if len(name) == 0 || hasSuffix(name, "@") { // "ident@[IP]" has no space
		opening = "["
	}
	if text, ok = cutPrefix(text, opening); !ok {
		return nil, false
	}

	if e.Source, rest, ok = parseAddrUntil(trimPrefix(text, "IPv6:"), "]"); !ok {
		return nil, false
	}
	rest, mayBeForged := cutPrefix(rest, " (may be forged)")
	e.HasVerifiedName = opening == " [" && !mayBeForged
	return rest, true
}

// parseLeadingRelay parses a Sendmail client description that is followed by client-controlled text. A crafted ident
// reply could imitate the address, so the line is ignored if another "@NAME [IP]" follows.
//
// A line that contains "... " is also ignored. Sendmail logs a rejected email address as "ADDRESS... TEXT", and an
// address without angle brackets could imitate a client description.
func parseLeadingRelay(text []byte, e *Event) (rest []byte, ok bool) {
	rest, ok = parseRelay(text, e)
	if !ok || len(rest) > maxUntruncatedLen || contains(rest, "... ") {
		return nil, false
	}

	// Look for an address in brackets anywhere after an @.
	for tail := textAfter(rest, "@"); len(tail) > 0; {
		tail = textAfter(tail, "[")
		if _, _, isAddr := parseAddrUntil(trimPrefix(tail, "IPv6:"), "]"); isAddr {
			return nil, false
		}
	}
	return rest, true
}

// parseTrailingRelay parses the client in the last ", relay=" field of a Sendmail line, which must end the line. The
// head result is the text before that field.
func parseTrailingRelay(b []byte, e *Event) (head []byte, ok bool) {
	head, relay, ok := cutLast(b, ", relay=")
	if !ok || len(b) > maxUntruncatedLen {
		return nil, false
	}

	rest, ok := parseRelay(relay, e)
	return head, ok && len(rest) == 0
}

// parseNameAndAddr parses a Sendmail client, "NAME [IP]", and stores the address in e.Source. A client without a host
// name appears as "[IP] [IP]". NAME is the result of the PTR lookup, and is never marked with "(may be forged)".
func parseNameAndAddr(text []byte, e *Event) (rest []byte, ok bool) {
	if hasPrefix(text, " [") { // the host name is empty
		text = text[1:]
	}

	rest, ok = parseLeadingRelay(text, e)
	e.HasVerifiedName = false

	isRepeated := hasPrefix(text, "[") && hasPrefix(rest, " [")
	if !ok || !isRepeated {
		return rest, ok
	}

	first := e.Source
	rest, ok = parseRelay(rest[1:], e)
	return rest, ok && e.Source == first
}

// ---- Logins

// parseLogin parses the rest of Sendmail's line for a successful login, "CLIENT, authid=USER, mech=MECHANISM, bits=N".
func (p *sendmailParser) parseLogin(h *header, text []byte, e *Event) bool {
	text, ok := parseLeadingRelay(text, e)
	if !ok {
		return false
	}
	if text, ok = cutPrefix(text, ", authid="); !ok {
		return false
	}

	e.Kind = AuthSuccess
	if login, mechanism, ok := cutLast(text, ", mech="); ok {
		p.setLogin(login, e)
		p.step.mechanism = textBefore(mechanism, ",")
	}

	// Remember the user for the from= line, which the same process will log without the name.
	if p.outgoing.enabled && len(h.pid) > 0 {
		login := processLogin{startingAt(e.Time), e.Source, p.storeLogin(e.Login, e.User)}
		p.processLogins.put(p.processKey(h), login)
	}
	return true
}

// parseAuthFailure parses the text after "AUTH failure (" in a Sendmail line: "MECHANISM): REASON (-N) SASL(-N): ...[,
// user=USER], relay=CLIENT".
func (p *sendmailParser) parseAuthFailure(text []byte, e *Event) bool {
	head, ok := parseTrailingRelay(text, e)
	if !ok {
		return false
	}

	e.Kind = AuthFailure
	if mechanism, reason, ok := cut(head, "): "); ok {
		p.step.mechanism = mechanism
		if isAuthBackendError(textBefore(reason, ", user=")) || failedBeforePasswordCheck(reason) {
			e.Kind = Other
			return true
		}
	}

	if _, user, ok := cut(head, ", user="); ok {
		p.setLogin(user, e)
	}
	return true
}

// ---- Rejected recipients and senders

// parseRuleset parses the text after "ruleset=" in a Sendmail rejection: "NAME, arg1=X[, arg2=Y], relay=CLIENT,
// reject=NNN ...". The client controls X, and the SMTP reply repeats X.
func parseRuleset(input []byte, e *Event) bool {
	rule, tail, hasRelay := cutUnique(input, ", relay=")
	relay, reply, hasReply := cut(tail, ", reject=")
	isUnambiguous := len(input) <= maxUntruncatedLen && bytes.Count(input, []byte(", reject=")) == 1
	if !hasRelay || !hasReply || !isUnambiguous {
		return false
	}
	if rest, ok := parseRelay(relay, e); !ok || len(rest) != 0 {
		return false
	}

	// Classify the reply without the recipient that it repeats.
	code, text := splitReply(reply)
	if reason, ok := cutPrefix(text, string(textAfter(rule, ", arg1="))+"... "); ok {
		text = reason
	} else if _, reason, ok := cutLast(text, ">... "); ok && hasPrefix(text, "<") {
		text = reason
	}

	e.Kind = classifySendmailReply(code, text)
	e.HoldsConnections = hasPrefix(text, "Too many open connections")
	isAboutClient := hasAnyPrefix(rule, "check_relay, ", "check_rcpt, ") // the latter with FEATURE(delay_checks)
	isAboutSender := hasPrefix(rule, "check_mail, ")
	if e.Kind == SpamReject && isAboutClient {
		e.Kind = Other // the server has seen no content yet
	}
	if e.Kind == Other && code.permanent && isAboutSender {
		e.Kind = SenderReject
	}
	e.setReply(reply)

	if isAboutClient || isAboutSender {
		isBounce := isAboutSender && isAutomatedSender(trimAngleBrackets(textAfter(rule, ", arg1=")))
		e.setCause(wordedRejection{code: code, text: text, byOwnRule: true, isBounce: isBounce})
		e.AutomatedSender = isBounce && e.Kind == DNSBLReject
	}
	if e.DNSBLUnnamed && !contains(text, "... ") { // otherwise the text may start with the client's input
		e.DNSBLZone, e.DNSBLGuessed = customDNSBLZone(text, nil, e.Source)
	}
	return true
}

// parseMessageRuleset parses a Sendmail "ruleset=" rejection that has a queue ID. In addition to what parseRuleset
// does, it extracts the recipient.
func (p *sendmailParser) parseMessageRuleset(queueID, text []byte, e *Event) bool {
	if !parseRuleset(text, e) {
		return false
	}

	to := untilClosingAngle(textAfter(text, "arg1=<"))
	p.setRejectedRecipient(to, e)
	if !hasPrefix(text, "check_rcpt, ") {
		e.clearRecipient()
	}
	if len(to) > 0 && e.isRelayAttempt() {
		e.SameMessage = p.lastRelayDenied.matchAndRecord(e, p.queueKey(queueID))
		if sender := p.lastSenders.Get(e.Source); sender != nil {
			e.Sender = *sender
		}
	}

	if hasPrefix(text, "check_rcpt, arg1=<") && p.traps.match(to) {
		p.recordTrap(queueID, e)
	}
	return true
}

// classifySendmailReply returns the event kind for a Sendmail rejection.
func classifySendmailReply(code replyCode, text []byte) Kind {
	switch {
	case hasAnyPrefix(text, "Connection rate limit exceeded", "Too many open connections", "Too many errors"):
		return RateLimit
	case hasAnyPrefix(text, "User unknown", "No such user", "Mailbox disabled for this recipient"):
		if code.permanent {
			return UnknownRecipient
		}
		return Other
	case hasAnyPrefix(text, "Fix reverse DNS", "Relaying temporarily denied. Cannot resolve PTR record"):
		return NoRDNS
	case !code.permanent:
		if containsFold(text, "greylist") {
			return Greylisted
		}
		return Other // for example "Domain of sender address X does not resolve"
	case hasPrefix(text, "Relaying denied"):
		return RelayDenied
	case isLocalError(text):
		return Other
	case containsFold(text, "sender address"):
		return SenderReject
	case mentionsDNSBL(text), containsFold(text, "listed at", "refused by blackhole site", "see http"):
		return classifyDNSBLReply(text)
	case mentionsUnknownRecipient(text, permanentReply):
		return UnknownRecipient
	case containsFold(text, "reverse dns"):
		return NoRDNS
	case containsFold(text, "helo"):
		return HeloReject
	case mentionsSpam(text):
		return SpamReject
	}
	return Other
}
