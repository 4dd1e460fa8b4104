package maillog

import (
	"bytes"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
)

// sendmailParser parses the log lines of Sendmail 8. They begin with a queue ID and identify the client as RELAY, which
// is "[ident@]NAME [IP][ (may be forged)]" or "[IP]", with IPv6 as [IPv6:...]. Lines that print NAME and IP separately
// have "[IP] [IP]" if there is no name.
//
// The client controls the recipient, sender and user name, and the reply that repeats them. If such text appears on
// both sides of RELAY, the markers around RELAY must occur only once. If RELAY is the final field, the last occurrence
// is used and must end the line. In both cases, a line that syslogd may have truncated yields no event.
//
// "QUEUEID: <R>... User unknown" has no client address. Such lines are counted in rejectedRecipients until the summary
// "QUEUEID: from=<S>, ... nrcpts=N, ... relay=RELAY", which Sendmail logs for every MAIL command; see parseFromLine.
//
// In "QUEUEID: to=<R>, ... relay=MX [IP], ..., stat=...", the relay is the destination.
type sendmailParser struct {
	*commonState
	rejectedRecipients pendingTable // rejected recipients per queue ID; the count may include dataAbortedFlag
	processLogins      pendingTable // maps a process to its authenticated user, if Options.Outgoing is set

	lastPregreet repeatDetector
	// lastSenders holds the sender of each client's last message that had no accepted recipient. Sendmail logs a sender
	// only after the rejections, so a RelayDenied event gets the sender of the client's previous attempt. The limit is
	// maxSessions clients.
	lastSenders recent.LRU[netip.Addr, uint32]
}

// dataAbortedFlag is a bit in the stored count of rejected recipients. It is set if the client disconnected while
// sending the message.
const dataAbortedFlag = 1 << 19

func (p *sendmailParser) parse(h *header, e *Event) bool {
	if c, ok := cutPrefix(h.msg, "AUTH=server, relay="); ok { // this line has no queue ID
		return p.parseLogin(h, c, e)
	}
	if c, ok := cutPrefix(h.msg, "ruleset="); ok { // the queue ID is absent if no message has begun
		return parseRuleset(c, e)
	}
	id, b, ok := cutQueueID(h.msg)
	if !ok || len(b) < 8 {
		return false
	}
	switch b[0] {
	case 't':
		if c, ok := cutPrefix(b, "to="); ok { // delivery lines are the most common kind in a Sendmail log
			return p.transit.enabled && p.parseDelivery(id, c, e)
		}
	case 'f':
		if c, ok := cutPrefix(b, "from="); ok {
			return p.parseFromLine(h, id, c, e)
		}
	case '<':
		return p.parseUnknownUser(h, id, b[1:], e)
	case 'r':
		if c, ok := cutPrefix(b, "ruleset="); ok {
			return p.parseMessageRuleset(id, c, e)
		}
		if c, ok := cutPrefix(b, "rejecting "); ok {
			return p.parsePregreet(c, e)
		}
	case 'A':
		if c, ok := cutPrefix(b, "AUTH failure ("); ok {
			return p.parseAuthFailure(c, e)
		}
		if c, ok := cutPrefix(b, "AUTH=server, relay="); ok {
			return p.parseLogin(h, c, e)
		}
		if hasPrefix(b, "AUTH decode64 error [") {
			_, ok := parseTrailingRelay(b, e)
			e.Kind = ProtocolError
			return ok
		}
	case 'S':
		if hasPrefix(b, "STARTTLS=") {
			return false
		}
	case 'c':
		if c, ok := cutPrefix(b, "collect: "); ok {
			return p.parseCollect(id, c, e)
		}
	case 'M':
		if c, ok := cutPrefix(b, "Milter: "); ok {
			return p.parseMilter(h, id, c, e)
		}
	}
	return parseLostInput(b, e) || parseRelayPrefixedLine(b, e)
}

// parseLostInput parses "{lost input channel|timeout waiting for input} from RELAY ...".
func parseLostInput(b []byte, e *Event) bool {
	for _, lost := range [...]string{"lost input channel from ", "timeout waiting for input from "} {
		if c, ok := cutPrefix(b, lost); ok {
			_, ok = parseLeadingRelay(c, e)
			e.Kind = LostConnection
			return ok
		}
	}
	return false
}

// parseRelayPrefixedLine parses the Sendmail messages that begin with the client's name and address, such as "NAME
// [IP]: possible SMTP attack: ...".
func parseRelayPrefixedLine(b []byte, e *Event) bool {
	c, ok := parseLeadingRelay(b, e)
	if !ok {
		return false
	}
	switch {
	case hasPrefix(c, ": possible SMTP attack: command="):
		e.Kind = TooManyErrors
	case hasPrefix(c, " did not issue MAIL/EXPN/VRFY/ETRN during connection to "):
		e.Kind = LostConnection
	case hasPrefix(c, ": probable open proxy: command="):
		e.Kind = ProtocolError
	case hasPrefix(c, ": ") && bytes.HasSuffix(c, []byte(" [rejected]")) && isAddressQueryCommand(c[2:]):
		e.Kind = ProtocolError
		if isTransactionCommand(c[2:]) {
			e.Kind = Other
		}
	default:
		return false
	}
	return true
}

// isAddressQueryCommand reports whether b begins with EXPN, VRFY or ETRN in any letter case, followed by a space.
func isAddressQueryCommand(b []byte) bool {
	b = b[:min(len(b), 5)]
	return indexFold(b, "expn ") == 0 || indexFold(b, "vrfy ") == 0 || indexFold(b, "etrn ") == 0
}

// parsePregreet parses "commands from NAME [IP] ... due to pre-greeting traffic" and "server CMD from NAME [IP] due to
// traffic before response".
//
// Several such lines for one client within a second count as one. This protects Thunderbird's account wizard, which
// opens two connections at once and cannot be recognized, because Sendmail does not log what the client sent.
func (p *sendmailParser) parsePregreet(b []byte, e *Event) bool {
	if c, ok := cutPrefix(b, "commands from "); ok {
		c, ok = parseNameAndAddr(c, e)
		if !ok || !hasPrefix(c, " due to pre-greeting traffic") {
			return false
		}
		e.Kind = Pregreet
		if p.lastPregreet.isRepeat(e, 0) {
			e.Kind = Other
		}
		return true
	}
	c, ok := cutPrefix(b, "server ")
	if !ok {
		return false
	}
	n := commandLen(c)
	if c, ok = cutPrefix(c[n:], " from "); !ok || n == 0 {
		return false
	}
	c, ok = parseNameAndAddr(c, e)
	e.Kind = ProtocolError
	if p.lastPregreet.matchesLatest(e, 0) {
		e.Kind = Other
	}
	return ok && hasPrefix(c, " due to traffic before response")
}

// ---- Client address

// parseRelay parses Sendmail's description of a client, "[ident@]NAME [IP]", at the start of b, and stores the address
// in e.Source. The host name and ident must contain no spaces or brackets.
func parseRelay(b []byte, e *Event) (rest []byte, ok bool) {
	n := 0
	for n < len(b) && n < 400 && b[n] > ' ' && b[n] != '[' && b[n] != ']' && b[n] != ',' && b[n] != '(' && b[n] != ')' {
		n++
	}
	c := b[n:]
	if n > 0 && b[n-1] != '@' { // "ident@[IP]" has no space
		if c, ok = cutPrefix(c, " "); !ok {
			return nil, false
		}
	}
	if c, ok = cutPrefix(c, "["); !ok {
		return nil, false
	}
	c, _ = cutPrefix(c, "IPv6:")
	n = bytes.IndexByte(c[:min(len(c), 100)], ']')
	if n < 0 {
		return nil, false
	}
	if e.Source, ok = parseAddr(c[:n]); !ok {
		return nil, false
	}
	c, _ = cutPrefix(c[n+1:], " (may be forged)")
	return c, true
}

// parseLeadingRelay parses a Sendmail client description that is followed by client-controlled text. A crafted ident
// reply could imitate the address, so the line is ignored if another "@NAME [IP]" follows.
//
// A line that contains "... " is also ignored. Sendmail logs a rejected email address as "ADDRESS... TEXT", and an
// address without angle brackets could imitate a client description.
func parseLeadingRelay(b []byte, e *Event) (rest []byte, ok bool) {
	rest, ok = parseRelay(b, e)
	if !ok || len(rest) > maxUntruncatedLen || bytes.Contains(rest, []byte("... ")) {
		return nil, false
	}
	if i := bytes.IndexByte(rest, '@'); i >= 0 {
		for c := rest[i:]; ; {
			n := bytes.IndexByte(c, '[')
			if n < 0 {
				break
			}
			c, _ = cutPrefix(c[n+1:], "IPv6:")
			n = bytes.IndexByte(c[:min(len(c), 100)], ']')
			if n < 0 {
				continue
			}
			if _, ok := parseAddr(c[:n]); ok {
				return nil, false
			}
		}
	}
	return rest, true
}

// parseTrailingRelay parses the client in the last ", relay=" field of a Sendmail line, which must end the line. The
// head result is the text before that field.
func parseTrailingRelay(b []byte, e *Event) (head []byte, ok bool) {
	i := lastIndex(b, ", relay=")
	if i < 0 || len(b) > maxUntruncatedLen {
		return nil, false
	}
	c, ok := parseRelay(b[i+len(", relay="):], e)
	return b[:i], ok && len(c) == 0
}

// parseNameAndAddr parses a Sendmail client, "NAME [IP]", and stores the address in e.Source. A client without a host
// name appears as "[IP] [IP]".
func parseNameAndAddr(b []byte, e *Event) (rest []byte, ok bool) {
	if hasPrefix(b, " [") { // the host name is empty
		b = b[1:]
	}
	if rest, ok = parseLeadingRelay(b, e); !ok || !hasPrefix(b, "[") || !hasPrefix(rest, " [") {
		return rest, ok
	}
	first := e.Source
	rest, ok = parseRelay(rest[1:], e)
	return rest, ok && e.Source == first
}

// ---- Logins

// parseLogin parses the rest of Sendmail's line for a successful login, "CLIENT, authid=USER, mech=MECHANISM, bits=N".
func (p *sendmailParser) parseLogin(h *header, b []byte, e *Event) bool {
	b, ok := parseLeadingRelay(b, e)
	if !ok {
		return false
	}
	if b, ok = cutPrefix(b, ", authid="); !ok {
		return false
	}
	e.Kind = AuthSuccess
	if i := lastIndex(b, ", mech="); i >= 0 {
		p.setLogin(b[:i], e)
		p.step.mechanism, _, _ = bytes.Cut(b[i+len(", mech="):], []byte(","))
	}
	if p.outgoingState.enabled && len(h.pid) > 0 {
		w := p.processLogins.add(p.processKey(h), e.Source, e.Time.Unix(), true)
		w.senderHash = uint32(e.User >> 32)
		p.outgoingState.senderNames.put(w.senderHash, e.Login)
	}
	return true
}

// parseAuthFailure parses the text after "AUTH failure (" in a Sendmail line: "MECHANISM): REASON (-N) SASL(-N): ...[,
// user=USER], relay=CLIENT".
func (p *sendmailParser) parseAuthFailure(b []byte, e *Event) bool {
	head, ok := parseTrailingRelay(b, e)
	if !ok {
		return false
	}
	e.Kind = AuthFailure
	if mechanism, reason, ok := bytes.Cut(head, []byte("): ")); ok {
		p.step.mechanism = mechanism
		if isAuthBackendError(reason) || failedBeforePasswordCheck(reason) || hasPrefix(reason, "no connection") || hasPrefix(reason, "can't connect") || hasPrefix(reason, "remote authentication server unavailable") {
			e.Kind = Other
			return true
		}
	}
	if _, user, ok := bytes.Cut(head, []byte(", user=")); ok {
		p.setLogin(user, e)
	}
	return true
}

// ---- Rejected recipients and senders

// parseRuleset parses the text after "ruleset=" in a Sendmail rejection: "NAME, arg1=X[, arg2=Y], relay=CLIENT,
// reject=NNN ...". The client controls X, and the SMTP reply repeats X.
func parseRuleset(b []byte, e *Event) bool {
	marker := []byte(", relay=")
	i := bytes.Index(b, marker)
	if i < 0 || len(b) > maxUntruncatedLen || bytes.LastIndex(b, marker) != i {
		return false
	}
	c := b[i+len(marker):]
	marker = []byte(", reject=")
	i = bytes.Index(c, marker)
	if i < 0 || bytes.Count(b, marker) != 1 {
		return false
	}
	if rest, ok := parseRelay(c[:i], e); !ok || len(rest) != 0 {
		return false
	}
	rc, text := splitReply(c[i+len(marker):])
	if hasPrefix(text, "<") { // the reply is "<R>... TEXT"
		if _, c, ok := bytes.Cut(text, []byte(">... ")); ok {
			text = c
		}
	}
	e.Temporary = !rc.permanent
	e.Kind = classifySendmailReply(rc, text)
	if e.Kind == DNSBLReject {
		e.DNSBLZone = sendmailDNSBLZone(text, e.Source)
	}
	if e.Kind == Other && rc.permanent && hasPrefix(b, "check_mail, ") {
		e.Kind = SenderReject
	}
	e.setFault(c[i+len(marker):])
	return true
}

// parseMessageRuleset parses a Sendmail "ruleset=" rejection that has a queue ID. In addition to what parseRuleset
// does, it extracts the recipient.
func (p *sendmailParser) parseMessageRuleset(id, b []byte, e *Event) bool {
	if !parseRuleset(b, e) {
		return false
	}
	_, r, _ := bytes.Cut(b, []byte("arg1=<"))
	to := untilClosingAngle(r)
	p.setRejectedRecipient(to, e)
	e.ForeignRecipient = e.ForeignRecipient && hasPrefix(b, "check_rcpt, ") // the argument of check_mail is the sender
	if len(to) > 0 && e.isRelayAttempt() {
		e.SameMessage = p.lastRelayDenied.isRepeat(e, p.queueKey(id))
		if sender := p.lastSenders.Get(e.Source); sender != nil {
			e.Sender = *sender
		}
	}
	if r, ok := cutPrefix(b, "check_rcpt, arg1=<"); ok && p.traps.match(untilClosingAngle(r)) {
		// Only note the spamtrap hit here, without an event. The message's later from= line shows whether the sender is
		// exempt from spamtraps.
		p.addRejections(id, 0, 0, true, e)
	}
	return true
}

// classifySendmailReply returns the event kind for a Sendmail rejection.
func classifySendmailReply(rc replyCode, text []byte) Kind {
	switch {
	case hasPrefix(text, "Connection rate limit exceeded"), hasPrefix(text, "Too many open connections"), hasPrefix(text, "Too many errors"):
		return RateLimit
	case hasPrefix(text, "User unknown"), hasPrefix(text, "No such user"), hasPrefix(text, "Mailbox disabled for this recipient"):
		if rc.permanent {
			return UnknownRecipient
		}
		return Other
	case hasPrefix(text, "Fix reverse DNS"), hasPrefix(text, "Relaying temporarily denied. Cannot resolve PTR record"):
		return NoRDNS
	case !rc.permanent:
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
	case mentionsDNSBL(text), containsFold(text, "listed at", "refused by blackhole site"), containsFold(text, "see http"):
		return classifyDNSBLReply(text)
	case mentionsUnknownRecipient(text, true):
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

// parseUnknownUser parses Sendmail's "<RECIPIENT>... User unknown", starting after the "<". It counts the rejection but
// yields no event, because the line has no client address.
func (p *sendmailParser) parseUnknownUser(h *header, id, b []byte, e *Event) bool {
	if bytes.HasSuffix(b, []byte(">... User unknown")) || bytes.HasSuffix(b, []byte(">... No such user here")) || bytes.HasSuffix(b, []byte(">... No such user")) {
		p.countRejectedRecipient(h, id, untilClosingAngle(b), e)
	}
	return false
}

func (p *sendmailParser) countRejectedRecipient(h *header, id, to []byte, e *Event) {
	if p.traps.match(to) {
		p.addRejections(id, h.repeatCount, 0, true, e)
	} else {
		p.addRejections(id, h.repeatCount, p.recipientHash(to), false, e)
	}
}

// addRejections adds n to the number of rejected recipients of a message. Set trap if the recipient is a spamtrap.
func (p *sendmailParser) addRejections(id []byte, n int, rcptHash uint64, trap bool, e *Event) {
	key := p.queueKey(id)
	now := e.Time.Unix()
	if w := p.rejectedRecipients.getUnexpired(key, now); w != nil {
		n = min(n+w.storedCount()%dataAbortedFlag, dataAbortedFlag-1)
		trap = trap || w.submission
		rcptHash = combineRecipients(w.recipientHash(), rcptHash)
	}
	p.rejectedRecipients.addRejectionCount(key, n, rcptHash, trap, now)
}

// combineRecipients adds a recipient's hash to that of the earlier recipients of a message. The result is 0 if either
// is unknown. The hash of several recipients does not depend on their order, and its low 32 bits are 0.
func combineRecipients(earlier, next uint64) uint64 {
	switch {
	case earlier == 0 || next == 0:
		return 0
	case earlier == next:
		return next
	}
	return (earlier>>32 + next>>32) << 32
}

// isRecipientList reports whether a result of combineRecipients stands for several recipients.
func isRecipientList(hash uint64) bool { return hash != 0 && uint32(hash) == 0 }

// ---- Messages

// parseFromLine parses the text after "from=" in Sendmail's summary of a MAIL command: "<SENDER>, size=N, class=N,
// nrcpts=N, [msgid=<ID>, ...]relay=CLIENT". The client controls SENDER and ID.
//
// A message was received if recipients were accepted and the line has a msgid. There is no msgid after RSET or QUIT
// without DATA, and an aborted DATA is preceded by a "collect:" line. If more recipients were rejected than accepted,
// the event is UnknownRecipient with the number of rejected ones.
func (p *sendmailParser) parseFromLine(h *header, id, b []byte, e *Event) bool {
	key := p.queueKey(id)
	rejected := 0
	trap := false
	rcptHash := uint64(0)
	if w := p.rejectedRecipients.getUnexpired(key, e.Time.Unix()); w != nil {
		rejected, trap, rcptHash = w.storedCount(), w.submission, w.recipientHash()
		p.rejectedRecipients.remove(key)
	}
	head, ok := parseTrailingRelay(b, e)
	if !ok {
		if p.outgoingState.enabled {
			p.parseLocalSubmission(key, b, e)
		}
		return false
	}
	marker := []byte(", nrcpts=")
	i := bytes.Index(head, marker)
	if i < 0 {
		return false
	}
	accepted := 0
	tail := head[i+len(marker):]
	// If nrcpts= occurs twice, the client has forged one of them, so no recipient counts as accepted.
	if bytes.LastIndex(head, marker) == i {
		accepted, tail = parseCount(tail)
	}
	// Sendmail itself writes the text directly after nrcpts=N, so a msgid field in that position cannot be forged.
	hasMessage := accepted > 0 && rejected < dataAbortedFlag && hasPrefix(tail, ", msgid=")
	rejected %= dataAbortedFlag
	sender, _, ok := bytes.Cut(b, []byte(","))
	if ok {
		sender = trimAngleBrackets(sender)
	}
	if accepted == 0 && rejected == 0 {
		*p.lastSenders.Touch(e.Source, maxSessions) = p.envelopeSenderHash(sender)
	}
	bounce := isAutomatedSender(sender)
	login, msa := parseSubmissionInfo(head)
	if login {
		e.Submission, e.loginOnMX, rejected = true, !msa, 0 // a mistake by an authenticated user is not an offence
	}
	trapExempt := bounce || login || msa
	switch {
	case trap && !trapExempt:
		e.Kind = Trap
		e.Count = 1
		trapExempt = true
	case rejected > accepted || rejected > 0 && !hasMessage:
		e.Kind = UnknownRecipient
		e.Count = rejected
		e.AutomatedSender = bounce
		e.User = rcptHash
		e.SameMessage = isRecipientList(rcptHash)
	case hasMessage:
		e.Kind, e.Count, e.User = Delivered, 1, p.senderDomainHash(sender)
	default:
		e.Kind = Other
		e.Count = 1
	}
	if hasMessage {
		w := p.transit.track(key, e, trapExempt) // always track the message, since a milter may still reject it
		if p.outgoingState.enabled {
			p.recordSender(h, w, head, e)
			w.excludeAutoReply(sender)
		}
	}
	return true
}

// recordSender records the sender of a locally originated message. The login comes from an earlier line of the same
// process.
func (p *sendmailParser) recordSender(h *header, w *pendingEntry, head []byte, e *Event) {
	if p.outgoingState.isTrustedClient(e.Source) {
		w.senderKind = ByAddress
	}
	if !e.Submission {
		return
	}
	w.senderKind = ByLogin
	if s := p.processLogins.get(p.processKey(h)); s != nil && s.source() == e.Source {
		w.senderHash = s.senderHash
	}
}

// parseLocalSubmission parses "<S>, size=N, ..., relay=USER@localhost", a message from a local program.
func (p *sendmailParser) parseLocalSubmission(key uint64, b []byte, e *Event) {
	const marker = ", relay="
	i := lastIndex(b, marker)
	if i < 0 || len(b) > maxUntruncatedLen {
		return
	}
	user, ok := bytes.CutSuffix(b[i+len(marker):], []byte("@localhost"))
	if ok && !hasPrefix(b, "<>,") && countLeading(user, classHost, 64) == len(user) {
		p.trackProgramMessage(key, user, nil, e.Time.Unix())
	}
}

// parseSubmissionInfo reports whether a message came from an authenticated client, and whether it came to the
// submission daemon, which is named MSA by default and MSP on Debian. All client-controlled text precedes the last
// proto=.
func parseSubmissionInfo(head []byte) (login, msa bool) {
	i := lastIndex(head, ", proto=")
	if i < 0 {
		return false, false
	}
	b := head[i:]
	login = hasPrefix(b, ", proto=ESMTPA,") || hasPrefix(b, ", proto=ESMTPSA,")
	return login, bytes.Contains(b, []byte(", daemon=MSA")) || bytes.Contains(b, []byte(", daemon=MSP"))
}

// parseCollect parses the two "collect:" lines that Sendmail logs if a client disconnects while sending a message:
// "premature EOM: REASON", and then "relay=CLIENT, from=<SENDER>, info=REASON".
func (p *sendmailParser) parseCollect(id, b []byte, e *Event) bool {
	c, ok := cutPrefix(b, "relay=")
	if !ok && !hasPrefix(b, "premature EOM") {
		return false
	}
	key := p.queueKey(id)
	n := 0
	trap := false
	if w := p.rejectedRecipients.getUnexpired(key, e.Time.Unix()); w != nil {
		n = w.storedCount() % dataAbortedFlag
		trap = w.submission
	}
	p.rejectedRecipients.addRejectionCount(key, n+dataAbortedFlag, 0, trap, e.Time.Unix())
	if !ok {
		return false
	}
	c, ok = parseLeadingRelay(c, e)
	e.Kind = LostConnection
	return ok && hasPrefix(c, ", from=")
}

// parseMilter parses milter rejections, none of which includes the client address:
//
//	to=<R>, reject=REPLY                   a recipient, counted as if Sendmail had rejected it
//	data, reject=REPLY  or  data, discard  a message, after its from= line was logged
func (p *sendmailParser) parseMilter(h *header, id, b []byte, e *Event) bool {
	if c, ok := cutPrefix(b, "to=<"); ok {
		marker := []byte(", reject=")
		if i := bytes.LastIndex(c, marker); i >= 0 {
			if rc, text := splitReply(c[i+len(marker):]); rc.permanent && mentionsUnknownRecipient(text, true) {
				p.countRejectedRecipient(h, id, untilClosingAngle(c), e)
			}
		}
		return false
	}
	c, ok := cutPrefix(b, "data, ")
	if !ok {
		return false
	}
	reply, rejected := cutPrefix(c, "reject=")
	if !rejected && string(c) != "discard" {
		return false
	}
	w, ok := p.transit.take(p.queueKey(id), e.Time.Unix())
	if !ok {
		return false
	}
	if w.senderKind != ExternalSender {
		p.recordOutgoing(&w, id, nil, Rejected, e.Time)
	}
	w.copyClientTo(e)
	e.Kind = Other
	e.RevokesDelivery = true
	if rejected {
		e.Temporary = len(reply) > 0 && reply[0] == '4'
		// The whole message was rejected, so recipient-specific kinds do not apply.
		if k := classifyPostfixReply(reply, true); k != UnknownRecipient && k != RelayDenied {
			e.Kind = k
		}
	}
	return true
}

// parseDelivery parses the text after "to=" in a Sendmail delivery line: "RECIPIENT[,RECIPIENT...], [ctladdr=..,
// ]delay=.., ..., stat=STATUS". It yields one event per line, for the first spamtrap or else the first recipient.
func (p *sendmailParser) parseDelivery(id, b []byte, e *Event) bool {
	w := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	if w == nil {
		return false
	}
	list, b, ok := bytes.Cut(b, []byte(", "))
	if !ok {
		return false
	}
	first, _, _ := bytes.Cut(list, []byte(","))
	first = trimAngleBrackets(first)
	if p.outgoingState.enabled {
		p.recordDeliveryResult(w, id, first, bytes.Count(list, []byte(","))+1, b, e)
		if w.senderKind == ByProgram {
			return false // locally submitted mail has no client address
		}
	}
	origTo := first
	for rest := list; len(rest) > 0 && p.traps != nil; {
		var r []byte
		r, rest, _ = bytes.Cut(rest, []byte(","))
		r = trimAngleBrackets(r)
		if p.traps.match(r) {
			origTo = r
			break
		}
	}
	return p.transit.emitRecipient(w, first, origTo, bytes.Contains(b, []byte(", stat=Sent")), e)
}

// recordDeliveryResult records the result of a Sendmail delivery line that lists n recipients. The to argument is the
// first of them.
func (p *sendmailParser) recordDeliveryResult(w *pendingEntry, id, to []byte, n int, b []byte, e *Event) {
	_, stat, ok := bytes.Cut(b, []byte(", stat="))
	if !ok || hasPrefix(stat, "queued") {
		return
	}
	result := Bounced
	switch {
	case hasPrefix(stat, "Sent"):
		result = Sent
		if next := extractQueuedAsID(stat); len(next) > 0 { // the local submission program passed the message to the daemon
			if key := p.queueKey(next); key != w.key && p.transit.get(key) != nil {
				p.trackReinjection(key, w, e.Time.Unix())
				return
			}
		}
	case hasPrefix(stat, "Deferred"), bytes.Contains(b[:len(b)-len(stat)], []byte(", dsn=4.")):
		result = Deferred
	}
	p.recordOutgoing(w, id, to, result, e.Time)
	if p.lineHasOutgoing {
		p.outgoingState.currentResult.Count = n
	}
}
