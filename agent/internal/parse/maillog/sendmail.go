package maillog

import "bytes"

// sendmail reads the lines of Sendmail 8. They begin with a queue id, and name the client as RELAY: "[ident@]NAME [IP][
// (may be forged)]" or "[IP]", with IPv6 as [IPv6:...]. Lines that print NAME and IP apart say "[IP] [IP]" if there is no
// name.
//
// The client wrote the recipient, the sender, the user and the reply that repeats them. They stand in front of RELAY and
// behind it. If both sides are the client's, the words around RELAY must stand in the line once. If nothing follows
// RELAY, it is the last one and must reach to the end. Lines so long that syslogd may have cut them are no events then.
//
// "Q: <R>... User unknown" has no address. These lines are counted in refused until "Q: from=<S>, ... nrcpts=N, ...
// relay=RELAY" comes, which Sendmail writes for every MAIL command, see from.
//
// "Q: to=<R>, ... relay=MX [IP], ..., stat=..." is about our destinations.
type sendmail struct {
	*shared
	refused pending // queue id -> number of refused recipients, and brokenOff
	senders pending // process -> who has logged in, if Outgoing is asked for

	pregreet lastSeen
}

// brokenOff is added to the number of refused recipients if the client hung up in the middle of the message.
const brokenOff = 1 << 19

func (p *sendmail) parse(h *header, e *Event) bool {
	if c, ok := cut(h.msg, "AUTH=server, relay="); ok { // has no queue id
		return p.login(h, c, e)
	}
	if c, ok := cut(h.msg, "ruleset="); ok { // has none if no message has begun
		return ruleset(c, e)
	}
	id, b, ok := queueID(h.msg)
	if !ok || len(b) < 8 {
		return false
	}
	switch b[0] {
	case 't':
		if c, ok := cut(b, "to="); ok { // the most common one
			return p.transit.follows && p.delivery(id, c, e)
		}
	case 'f':
		if c, ok := cut(b, "from="); ok {
			return p.from(h, id, c, e)
		}
	case '<':
		return p.unknown(h, id, b[1:], e)
	case 'r':
		if c, ok := cut(b, "ruleset="); ok {
			return p.messageRuleset(id, c, e)
		}
		if c, ok := cut(b, "rejecting "); ok {
			return p.early(c, e)
		}
	case 'A':
		if c, ok := cut(b, "AUTH failure ("); ok {
			return p.authFailed(c, e)
		}
		if c, ok := cut(b, "AUTH=server, relay="); ok {
			return p.login(h, c, e)
		}
		if has(b, "AUTH decode64 error [") {
			_, ok := lastRelay(b, e)
			e.Kind = ProtocolError
			return ok
		}
	case 'S':
		if has(b, "STARTTLS=") {
			return false
		}
	case 'c':
		if c, ok := cut(b, "collect: "); ok {
			return p.collect(id, c, e)
		}
	case 'M':
		if c, ok := cut(b, "Milter: "); ok {
			return p.milter(h, id, c, e)
		}
	}
	return hungUp(b, e) || relayFirst(b, e)
}

// hungUp reads "{lost input channel|timeout waiting for input} from RELAY ...".
func hungUp(b []byte, e *Event) bool {
	for _, lost := range [...]string{"lost input channel from ", "timeout waiting for input from "} {
		if c, ok := cut(b, lost); ok {
			_, ok = firstRelay(c, e)
			e.Kind = LostConnection
			return ok
		}
	}
	return false
}

// relayFirst reads the lines that begin with RELAY.
func relayFirst(b []byte, e *Event) bool {
	c, ok := firstRelay(b, e)
	if !ok {
		return false
	}
	switch {
	case has(c, ": possible SMTP attack: command="):
		e.Kind = TooManyErrors
	case has(c, " did not issue MAIL/EXPN/VRFY/ETRN during connection to "):
		e.Kind = LostConnection
	case has(c, ": probable open proxy: command="):
		e.Kind = ProtocolError
	case has(c, ": ") && bytes.HasSuffix(c, []byte(" [rejected]")) && verb(c[2:]):
		if e.Kind = ProtocolError; inTransaction(c[2:]) {
			e.Kind = Other
		}
	default:
		return false
	}
	return true
}

// verb says whether b begins with EXPN, VRFY or ETRN and a blank, as the client wrote it.
func verb(b []byte) bool {
	b = b[:min(len(b), 5)]
	return indexFold(b, "expn ") == 0 || indexFold(b, "vrfy ") == 0 || indexFold(b, "etrn ") == 0
}

// early reads "commands from NAME [IP] ... due to pre-greeting traffic" and "server CMD from NAME [IP] due to traffic
// before response".
//
// Sendmail does not log what the client sent, so isProbe cannot recognize Thunderbird's account wizard, which opens two
// connections at once. The lines of one client within a second therefore count once.
func (p *sendmail) early(b []byte, e *Event) bool {
	if c, ok := cut(b, "commands from "); ok {
		c, ok = nameAndAddress(c, e)
		if e.Kind = Pregreet; p.pregreet.repeats(e, 0) {
			e.Kind = Other
		}
		return ok && has(c, " due to pre-greeting traffic")
	}
	c, ok := cut(b, "server ")
	if !ok {
		return false
	}
	n := command(c)
	if c, ok = cut(c[n:], " from "); !ok || n == 0 {
		return false
	}
	c, ok = nameAndAddress(c, e)
	if e.Kind = ProtocolError; p.pregreet == (lastSeen{e.Source, 0, e.Time.Unix()}) {
		e.Kind = Other
	}
	return ok && has(c, " due to traffic before response")
}

// ---- the client

// relay reads RELAY at the start of b. NAME and ident have no blank and no bracket.
func relay(b []byte, e *Event) (rest []byte, ok bool) {
	n := 0
	for n < len(b) && n < 400 && b[n] > ' ' && b[n] != '[' && b[n] != ']' && b[n] != ',' && b[n] != '(' && b[n] != ')' {
		n++
	}
	c := b[n:]
	if n > 0 && b[n-1] != '@' { // "ident@[IP]" has no blank
		if c, ok = cut(c, " "); !ok {
			return nil, false
		}
	}
	if c, ok = cut(c, "["); !ok {
		return nil, false
	}
	c, _ = cut(c, "IPv6:")
	n = bytes.IndexByte(c[:min(len(c), 100)], ']')
	if n < 0 {
		return nil, false
	}
	if e.Source, ok = parseAddr(c[:n]); !ok {
		return nil, false
	}
	c, _ = cut(c[n+1:], " (may be forged)")
	return c, true
}

// firstRelay reads RELAY in front of text of the client. An ident that got blanks and brackets past Sendmail could
// imitate the address and what follows. But then "@NAME [IP]" comes later.
//
// "ADDRESS... TEXT" is what Sendmail says of an address that it cannot take. The address should stand in angle brackets.
// A line that may be one without them is no event.
func firstRelay(b []byte, e *Event) (rest []byte, ok bool) {
	rest, ok = relay(b, e)
	if !ok || len(rest) > whole || bytes.Contains(rest, []byte("... ")) {
		return nil, false
	}
	if i := bytes.IndexByte(rest, '@'); i >= 0 {
		for c := rest[i:]; ; {
			n := bytes.IndexByte(c, '[')
			if n < 0 {
				break
			}
			c, _ = cut(c[n+1:], "IPv6:")
			if n = bytes.IndexByte(c[:min(len(c), 100)], ']'); n < 0 {
				continue
			}
			if _, ok := parseAddr(c[:n]); ok {
				return nil, false
			}
		}
	}
	return rest, true
}

// lastRelay reads the last ", relay=RELAY", which must end the line. head is what stands in front.
func lastRelay(b []byte, e *Event) (head []byte, ok bool) {
	i := last(b, ", relay=")
	if i < 0 || len(b) > whole {
		return nil, false
	}
	c, ok := relay(b[i+len(", relay="):], e)
	return b[:i], ok && len(c) == 0
}

// nameAndAddress reads "NAME [IP]", where NAME may be "[IP]" too.
func nameAndAddress(b []byte, e *Event) (rest []byte, ok bool) {
	if has(b, " [") { // no name
		b = b[1:]
	}
	if rest, ok = firstRelay(b, e); !ok || !has(b, "[") || !has(rest, " [") {
		return rest, ok
	}
	first := e.Source
	rest, ok = relay(rest[1:], e)
	return rest, ok && e.Source == first
}

// ---- logins

// login reads "RELAY, authid=U, mech=M, bits=N".
func (p *sendmail) login(h *header, b []byte, e *Event) bool {
	b, ok := firstRelay(b, e)
	if !ok {
		return false
	}
	if b, ok = cut(b, ", authid="); !ok {
		return false
	}
	e.Kind = AuthSuccess
	if i := last(b, ", mech="); i >= 0 {
		p.setLogin(b[:i], e)
	}
	if p.out.wanted && len(h.pid) > 0 {
		w := p.senders.add(p.processKey(h), e.Source, e.Time.Unix(), true)
		w.writer = uint32(e.User >> 32)
		p.out.writers.note(w.writer, e.Login)
	}
	return true
}

// authFailed reads "MECH): REASON (-N) SASL(-N): ...[, user=U], relay=RELAY".
func (p *sendmail) authFailed(b []byte, e *Event) bool {
	head, ok := lastRelay(b, e)
	if !ok {
		return false
	}
	e.Kind = AuthFailure
	if _, why, ok := bytes.Cut(head, []byte("): ")); ok {
		if ourAuthFault(why) || passwordUnchecked(why) || has(why, "no connection") || has(why, "can't connect") || has(why, "remote authentication server unavailable") {
			e.Kind = Other
			return true
		}
	}
	if _, user, ok := bytes.Cut(head, []byte(", user=")); ok {
		p.setLogin(user, e)
	}
	return true
}

// ---- refused recipients and senders

// ruleset reads "NAME, arg1=X[, arg2=Y], relay=RELAY, reject=NNN ...". The client wrote X, and the reply repeats it.
func ruleset(b []byte, e *Event) bool {
	mark := []byte(", relay=")
	i := bytes.Index(b, mark)
	if i < 0 || len(b) > whole || bytes.LastIndex(b, mark) != i {
		return false
	}
	c := b[i+len(mark):]
	mark = []byte(", reject=")
	if i = bytes.Index(c, mark); i < 0 || bytes.Count(b, mark) != 1 {
		return false
	}
	if rest, ok := relay(c[:i], e); !ok || len(rest) != 0 {
		return false
	}
	rc, text := splitReply(c[i+len(mark):])
	if has(text, "<") { // <R>... TEXT
		if _, c, ok := bytes.Cut(text, []byte(">... ")); ok {
			text = c
		}
	}
	e.Temporary = !rc.hard
	if e.Kind = sendmailText(rc, text); e.Kind == DNSBLReject {
		e.List = sendmailZone(text, e.Source)
	}
	if e.Kind == Other && rc.hard && has(b, "check_mail, ") {
		e.Kind = SenderReject
	}
	return true
}

// messageRuleset reads the same behind a queue id.
func (p *sendmail) messageRuleset(id, b []byte, e *Event) bool {
	if !ruleset(b, e) {
		return false
	}
	_, r, _ := bytes.Cut(b, []byte("arg1=<"))
	switch to := upTo(r); {
	case len(to) == 0:
	case e.Kind == UnknownRecipient:
		e.User = p.recipientHash(to)
	case e.Kind == RelayDenied:
		e.User, e.SameMessage = p.relayedHash(to, lastAt(to)), p.relay.repeats(e, p.queueKey(id))
	}
	if r, ok := cut(b, "check_rcpt, arg1=<"); ok && p.traps.match(upTo(r)) {
		p.refuse(id, 0, 0, true, e) // only the line with the sender tells whether it is a hit
	}
	return true
}

// sendmailText says what a reply is about.
func sendmailText(rc replyCode, text []byte) Kind {
	switch {
	case has(text, "Connection rate limit exceeded"), has(text, "Too many open connections"), has(text, "Too many errors"):
		return RateLimit
	case has(text, "User unknown"), has(text, "No such user"):
		if rc.hard {
			return UnknownRecipient
		}
		return Other
	case has(text, "Fix reverse DNS"), has(text, "Relaying temporarily denied. Cannot resolve PTR record"):
		return NoRDNS
	case !rc.hard:
		if containsFold(text, "greylist") {
			return Greylisted
		}
		return Other // "Domain of sender address X does not resolve", and the like
	case has(text, "Relaying denied"):
		return RelayDenied
	case ourFault(text):
		return Other
	case containsFold(text, "sender address"):
		return SenderReject
	case namesList(text), containsFold(text, "listed at", "refused by blackhole site"), containsFold(text, "see http"):
		return listing(text)
	case noSuchRecipient(text, true):
		return UnknownRecipient
	case containsFold(text, "reverse dns"):
		return NoRDNS
	case containsFold(text, "helo"):
		return HeloReject
	case aboutSpam(text):
		return SpamReject
	}
	return Other
}

// unknown reads "R>... User unknown". It gives no event, but counts.
func (p *sendmail) unknown(h *header, id, b []byte, e *Event) bool {
	if bytes.HasSuffix(b, []byte(">... User unknown")) || bytes.HasSuffix(b, []byte(">... No such user here")) || bytes.HasSuffix(b, []byte(">... No such user")) {
		p.refuseRecipient(h, id, upTo(b), e)
	}
	return false
}

func (p *sendmail) refuseRecipient(h *header, id, to []byte, e *Event) {
	if p.traps.match(to) {
		p.refuse(id, h.count, 0, true, e)
	} else {
		p.refuse(id, h.count, p.recipientHash(to), false, e)
	}
}

// refuse adds n refused recipients to those of a message. who is the hash of the recipient, and is kept while all are the
// same. trap: one of them is a trap.
func (p *sendmail) refuse(id []byte, n int, who uint64, trap bool, e *Event) {
	key, now := p.queueKey(id), e.Time.Unix()
	if w := p.refused.look(key, now); w != nil {
		n = min(n+w.number()%brokenOff, brokenOff-1)
		trap = trap || w.submission
		if w.who() != who {
			who = 0
		}
	}
	p.refused.addNumber(key, n, who, trap, now)
}

// ---- messages

// from reads "<S>, size=N, class=N, nrcpts=N, [msgid=<M>, ...]relay=RELAY", which sums up a MAIL command. S and M are the
// client's.
//
// There is a message if recipients were accepted and a msgid stands there: after RSET or QUIT without DATA there is none,
// and after a DATA that broke off "Q: collect: ..." stands in front. If more recipients were refused than accepted, the
// event is UnknownRecipient with their number.
func (p *sendmail) from(h *header, id, b []byte, e *Event) bool {
	key, refused, trap, who := p.queueKey(id), 0, false, uint64(0)
	if w := p.refused.look(key, e.Time.Unix()); w != nil {
		refused, trap, who = w.number(), w.submission, w.who()
		p.refused.remove(key)
	}
	head, ok := lastRelay(b, e)
	if !ok {
		if p.out.wanted {
			p.fromLocal(key, b, e)
		}
		return false
	}
	mark := []byte(", nrcpts=")
	i := bytes.Index(head, mark)
	if i < 0 {
		return false
	}
	accepted, tail := 0, head[i+len(mark):]
	if bytes.LastIndex(head, mark) == i { // else the sender has one too, which nobody honest does, and nothing counts as accepted
		accepted, tail = repetitions(tail)
	}
	// Only Sendmail writes what stands right behind the count.
	taken := accepted > 0 && refused < brokenOff && has(tail, ", msgid=")
	refused %= brokenOff
	sender, _, ok := bytes.Cut(b, []byte(","))
	if ok {
		sender = bare(sender)
	}
	bounce := automatic(sender)
	login, msa := submittedBy(head)
	if login {
		e.Submission, e.loginOnMX, refused = true, !msa, 0 // an unknown recipient is a mistake of one of our users
	}
	quiet := bounce || login || msa
	switch {
	case trap && !quiet:
		e.Kind, e.Count, quiet = Trap, 1, true
	case refused > accepted || refused > 0 && !taken:
		e.Kind, e.Count, e.Automatic, e.User = UnknownRecipient, refused, bounce, who
	case taken:
		e.Kind, e.Count, e.User = Delivered, 1, p.senderHash(sender)
	default:
		e.Kind, e.Count = Other, 1
	}
	if taken {
		w := p.transit.remember(key, e, quiet) // also if nobody asks for recipients: a milter may refuse it yet
		if p.out.wanted {
			p.noteSender(h, w, head, e)
			w.unlessAnswer(sender)
		}
	}
	return true
}

// noteSender notes whose message it is, if it is ours. The login stands in an earlier line of the same process.
func (p *sendmail) noteSender(h *header, w *waiting, head []byte, e *Event) {
	if p.out.ours(e.Source) {
		w.from = ByAddress
	}
	if !e.Submission {
		return
	}
	w.from = ByLogin
	if s := p.senders.entry(p.processKey(h)); s != nil && s.source() == e.Source {
		w.writer = s.writer
	}
}

// fromLocal reads "<S>, size=N, ..., relay=USER@localhost", a message of a program on this host.
func (p *sendmail) fromLocal(key uint64, b []byte, e *Event) {
	const mark = ", relay="
	i := last(b, mark)
	if i < 0 || len(b) > whole {
		return
	}
	user, ok := bytes.CutSuffix(b[i+len(mark):], []byte("@localhost"))
	if ok && !has(b, "<>,") && run(user, aHost, 64) == len(user) {
		p.fromProgram(key, user, nil, e.Time.Unix())
	}
}

// submittedBy reports whether a message came from a client that logged in, and whether it came to the submission
// daemon, which is named MSA by default and MSP on Debian. All text that the client controls is before the last proto=.
func submittedBy(head []byte) (login, msa bool) {
	i := last(head, ", proto=")
	if i < 0 {
		return false, false
	}
	b := head[i:]
	login = has(b, ", proto=ESMTPA,") || has(b, ", proto=ESMTPSA,")
	return login, bytes.Contains(b, []byte(", daemon=MSA")) || bytes.Contains(b, []byte(", daemon=MSP"))
}

// collect reads "premature EOM: WHY", and "relay=RELAY, from=<S>, info=WHY", which follows it.
func (p *sendmail) collect(id, b []byte, e *Event) bool {
	c, ok := cut(b, "relay=")
	if !ok && !has(b, "premature EOM") {
		return false
	}
	key, n, trap := p.queueKey(id), 0, false
	if w := p.refused.look(key, e.Time.Unix()); w != nil {
		n, trap = w.number()%brokenOff, w.submission
	}
	p.refused.addNumber(key, n+brokenOff, 0, trap, e.Time.Unix())
	if !ok {
		return false
	}
	c, ok = firstRelay(c, e)
	e.Kind = LostConnection
	return ok && has(c, ", from=")
}

// milter reads what a filter has refused. None of these lines has an address:
//
//	to=<R>, reject=REPLY                   a recipient; it counts as one that Sendmail refused
//	data, reject=REPLY  or  data, discard  a message, after the line with the sender has told of it
func (p *sendmail) milter(h *header, id, b []byte, e *Event) bool {
	if c, ok := cut(b, "to=<"); ok {
		mark := []byte(", reject=")
		if i := bytes.LastIndex(c, mark); i >= 0 {
			if rc, text := splitReply(c[i+len(mark):]); rc.hard && noSuchRecipient(text, true) {
				p.refuseRecipient(h, id, upTo(c), e)
			}
		}
		return false
	}
	c, ok := cut(b, "data, ")
	if !ok {
		return false
	}
	reply, refused := cut(c, "reject=")
	if !refused && string(c) != "discard" {
		return false
	}
	w, ok := p.transit.take(p.queueKey(id), e.Time.Unix())
	if !ok {
		return false
	}
	if w.from != ByNobody {
		p.recipientOf(&w, id, nil, Refused, e.Time)
	}
	w.fill(e)
	e.Kind, e.Undone = Other, true
	if refused {
		e.Temporary = len(reply) > 0 && reply[0] == '4'
		// The message is refused, not a recipient.
		if k := classify(reply, true); k != UnknownRecipient && k != RelayDenied {
			e.Kind = k
		}
	}
	return true
}

// delivery reads "R[,R...], [ctladdr=.., ]delay=.., ..., stat=S". One event a line is enough: the first trap, or else the
// first recipient.
func (p *sendmail) delivery(id, b []byte, e *Event) bool {
	w := p.transit.look(p.queueKey(id), e.Time.Unix())
	if w == nil {
		return false
	}
	list, b, ok := bytes.Cut(b, []byte(", "))
	if !ok {
		return false
	}
	first, _, _ := bytes.Cut(list, []byte(","))
	first = bare(first)
	if p.out.wanted {
		p.outgoing(w, id, first, bytes.Count(list, []byte(","))+1, b, e)
		if w.from == ByProgram {
			return false // there is no source
		}
	}
	asked := first
	for rest := list; len(rest) > 0 && p.traps != nil; {
		var r []byte
		r, rest, _ = bytes.Cut(rest, []byte(","))
		if r = bare(r); p.traps.match(r) {
			asked = r
			break
		}
	}
	return p.transit.recipient(w, first, asked, bytes.Contains(b, []byte(", stat=Sent")), e)
}

// outgoing notes what became of n recipients, of whom to is the first.
func (p *sendmail) outgoing(w *waiting, id, to []byte, n int, b []byte, e *Event) {
	_, stat, ok := bytes.Cut(b, []byte(", stat="))
	if !ok || has(stat, "queued") {
		return
	}
	result := Bounced
	switch {
	case has(stat, "Sent"):
		result = Sent
		if next := queuedAs(stat); len(next) > 0 { // the program that takes local mail gives it to the server
			if key := p.queueKey(next); key != w.key && p.transit.entry(key) != nil {
				p.filteredAs(key, w, e.Time.Unix())
				return
			}
		}
	case has(stat, "Deferred"), bytes.Contains(b[:len(b)-len(stat)], []byte(", dsn=4.")):
		result = Deferred
	}
	if p.recipientOf(w, id, to, result, e.Time); p.told {
		p.out.one.Count = n
	}
}
