package maillog

import "bytes"

// cleanup reads refusals of content.
func (p *postfix) cleanup(m []byte, e *Event) bool {
	id, b, ok := queueID(m)
	if !ok {
		return false
	}
	if b, ok := cut(b, "message-id="); ok {
		p.writtenWith(id, b)
		return false
	}
	if b, ok := cut(b, "info: "); ok {
		p.originScript(id, b, e.Time.Unix())
		return false
	}
	milter, byMilter := cut(b, "milter-reject: ")
	rule, byRule := cut(b, "reject: ")
	discarded := has(b, "milter-discard: ") || has(b, "discard: ")
	if !byMilter && !byRule && !discarded {
		return false
	}
	key := p.queueKey(id)
	w, known := p.accepted.take(key, e.Time.Unix()) // there will be no message
	reply := rule
	switch {
	case byMilter: // "CMD from C: REPLY; ..."
		n := command(milter)
		c, ok := cut(milter[n:], " from ")
		if !ok || n == 0 {
			return false
		}
		if c, ok = anyClient(Other, c, e); !ok {
			return false
		}
		if reply, ok = cut(c, ": "); !ok {
			return false
		}
		e.Kind = classify(reply, true)
	case !byRule || !contentReject(rule, e):
		return false
	}
	if known && w.source() == e.Source {
		w.fill(e)
	}
	if known && p.out.wanted {
		_, to, _, _ := envelope(reply)
		result := Refused
		if byMilter && len(reply) > 0 && reply[0] == '4' {
			result = Deferred
		}
		if p.transit.noteWriter(&w, uint64(w.writer)<<32, nil, w.source()); w.from != ByNobody {
			p.recipientOf(&w, id, to, result, e.Time)
		}
	}
	if !(known && w.noTraps) && p.traps.hits(reply) {
		e.Kind = Trap
	}
	return true
}

// contentReject reads "{header|body|...} TEXT from C; from=<S> to=<R> proto=P helo=<H>[: reason]". The client wrote TEXT,
// S, R and H, so in front of C and behind it. Postfix always writes "; from=<" behind C. So C stands in front of that if
// the line has it once. If the client has written another one, there is no telling, and no event.
func contentReject(b []byte, e *Event) bool {
	kind := b
	if i := bytes.IndexByte(b, ' '); i > 0 {
		kind = b[:i]
	}
	switch string(kind) {
	case "header", "body", "mime-header", "nested-header":
	default:
		return false
	}
	mark := []byte("; from=<")
	i := bytes.Index(b, mark)
	if i < 0 || i > 560 || bytes.LastIndex(b, mark) != i { // TEXT has 200 bytes at most, so one farther behind is not Postfix's
		return false
	}
	head, after := b[:i], b[i+len(mark):]
	j := last(head, " from ")
	if j < 0 {
		return false
	}
	rest, ok := anyClient(Other, head[j+6:], e)
	if !ok || len(rest) != 0 {
		return false
	}
	// The administrator wrote the reason. It ends the line.
	if r := last(after, ">: "); r >= 0 && aboutSpam(after[r+3:]) {
		e.Kind = SpamReject
	}
	return true
}

// qmgr reads "Q: from=<S>, size=N, nrcpt=N (queue active)": the message is ours now. A deferred message has this line
// again and again, but counts the first time only. "Q: removed" is the end of a message.
func (p *postfix) qmgr(m []byte, e *Event) bool {
	id, b, ok := queueID(m)
	if !ok {
		return false
	}
	if s, ok := cut(b, "from=<"); ok && bytes.HasSuffix(b, []byte("(queue active)")) {
		key := p.queueKey(id)
		w, ok := p.deliver(key, e)
		if !ok {
			return false
		}
		sender := upTo(s)
		e.User = p.senderHash(sender)
		if p.transit.follows {
			on := p.transit.remember(key, e, w.noTraps || automatic(sender))
			p.transit.noteWriter(on, uint64(w.writer)<<32, sender, e.Source)
			on.tool = w.tool
			on.unlessAnswer(sender)
			on.single = bytes.HasSuffix(b, []byte(", nrcpt=1 (queue active)"))
		}
		return true
	}
	if string(b) == "removed" {
		p.forget(id)
	}
	return false
}

// pickup takes local mail in: "Q: uid=N from=<S>". It may use a short queue id again that an abandoned session has left behind.
func (p *postfix) pickup(m []byte, now int64) {
	id, b, ok := queueID(m)
	if !ok {
		return
	}
	uid, ok := cut(b, "uid=")
	if !ok {
		return
	}
	p.forget(id)
	if _, sender, _ := bytes.Cut(uid, []byte(" from=")); p.out.wanted && string(sender) != "<>" {
		p.fromProgram(p.queueKey(id), uid[:run(uid, aDigit, 10)], nil, now)
	}
}

func (p *postfix) forget(id []byte) {
	key := p.queueKey(id)
	p.accepted.remove(key)
	p.transit.remove(key)
	if p.out.wanted {
		p.out.filtered.remove(key)
	}
}

// delivery reads "Q: to=<R>[, orig_to=<O>], relay=.., .., status=S (TEXT)". R and O are the client's or the
// administrator's, TEXT is the destination's. The source is the client that brought the message.
func (p *postfix) delivery(m []byte, e *Event) bool {
	id, b, ok := queueID(m)
	if !ok {
		return false
	}
	if b, ok = cut(b, "to=<"); !ok {
		return false
	}
	key := p.queueKey(id)
	w := p.transit.look(key, e.Time.Unix())
	if w == nil {
		return false // sent or forwarded by one of us
	}
	to, b, ok := bytes.Cut(b, []byte(">, "))
	if !ok {
		return false
	}
	asked, aliased := to, false
	if c, ok := cut(b, "orig_to=<"); ok {
		if asked, b, aliased = bytes.Cut(c, []byte(">, ")); !aliased {
			return false
		}
	}
	relay, status, _ := bytes.Cut(b, []byte(", status="))
	sent := has(status, "sent (")
	reason, thrown := thrownAway(relay, status)
	if p.out.wanted {
		if sent && deliversHere(relay) {
			p.takesFor(asked)
		}
		if thrown || sent && has(relay, "relay=none,") {
			p.recipientOf(w, id, asked, Refused, e.Time)
		} else if r, ok := postfixResult(status); ok && (r != Sent || !p.toFilter(w, relay, status, e.Time.Unix())) {
			p.recipientOf(w, id, asked, r, e.Time)
		}
		if w.from == ByProgram {
			return false // there is no source
		}
	}
	if thrown {
		return p.undone(key, w, asked, reason, e)
	}
	if sent && has(relay, "relay=none,") { // the discard service throws away what goes to this recipient
		if w.single {
			return p.undone(key, w, asked, nil, e)
		}
		return p.transit.recipient(w, nil, asked, false, e) // others may have got the message
	}
	if c, ok := cut(relay, "relay="); ok && w.writer != 0 && sent && p.transit.writtenEvent(w, relayAddress(c), to, e) {
		return true
	}
	if p.transit.recipient(w, to, asked, has(status, "sent "), e) {
		return true
	}
	text, bounced := cut(status, "bounced (")
	if !bounced || w.noTraps || aliased || len(to) == 0 || !noSuchRecipientHere(relay, text) {
		return false // an alias may lead to somebody who has left: the client did not ask for him
	}
	if e.Kind, e.User, e.Undone = UnknownRecipient, p.recipientHash(to), w.single; w.single {
		p.transit.remove(key)
	}
	return true
}

// toFilter says that a message went to a content filter of ours and has come back. Then the lines of its new id tell what
// became of it.
func (p *postfix) toFilter(w *waiting, relay, status []byte, now int64) bool {
	i := bytes.IndexByte(relay, '[')
	if i < 0 || !ourHost(relay[i:]) {
		return false
	}
	id := queuedAs(status)
	if len(id) == 0 {
		return false
	}
	key := p.queueKey(id)
	if key == w.key || p.accepted.entry(key) == nil && p.transit.entry(key) == nil {
		return false // a host behind this one took it
	}
	p.filteredAs(key, w, now)
	return true
}

// postfixResult reads "S (TEXT)". It is false for the addresses that Postfix only verifies.
func postfixResult(status []byte) (r Result, ok bool) {
	switch word := status[:blank(status)]; string(word) {
	case "sent":
		return Sent, true
	case "deferred":
		return Deferred, true
	case "bounced":
		if _, said, ok := bytes.Cut(status, []byte("] said: ")); ok {
			return refusalOf(said), true
		}
		if bytes.Contains(status, []byte("] refused to talk to me: ")) {
			return Unwelcome, true
		}
		return Bounced, true
	}
	return 0, false
}

// deliversHere says that a message went into a mailbox: "relay=virtual", "relay=mx[private/dovecot-lmtp]", or port 24 of a host behind this one,
// where the manuals of Dovecot and Cyrus have LMTP.
func deliversHere(relay []byte) bool {
	relay, ok := cut(relay, "relay=")
	if !ok || has(relay, "none,") {
		return false
	}
	relay, _, _ = bytes.Cut(relay, []byte(","))
	i := bytes.IndexByte(relay, '[')
	return i < 0 || has(relay[i:], "[private/") || bytes.HasSuffix(relay, []byte("]:24")) && ourHost(relay[i:])
}

// noSuchRecipientHere says that the recipient of an accepted message does not exist, and that we know it ourselves. TEXT is
// "unknown user: "X"" (local, virtual), "user unknown" (pipe), or "host H[A] said: 550 ... (in reply to RCPT TO command)"
// of a host or socket behind this one. What other hosts say does not count.
func noSuchRecipientHere(relay, text []byte) bool {
	relay, ok := cut(relay, "relay=")
	if !ok {
		return false
	}
	i := bytes.IndexByte(relay, '[')
	if end := bytes.IndexByte(relay, ','); i < 0 || end >= 0 && end < i {
		return has(text, "unknown user: \"") || has(text, "user unknown")
	}
	if !has(relay[i:], "[private/") && !ourHost(relay[i:]) {
		return false
	}
	_, said, ok := bytes.Cut(text, []byte("] said: "))
	return ok && bytes.HasSuffix(said, []byte("(in reply to RCPT TO command))")) && saysNoSuchRecipient(said)
}

// ourHost says that "[A]..." is on this host or in its private network.
func ourHost(b []byte) bool {
	a, _, ok := bracketed(b)
	return ok && (a.IsLoopback() || a.IsPrivate())
}

// thrownAway says that a content filter behind the queue did not pass a message on. It must be one of ours. The filters write
//
//	sent (250 2.7.0 Ok, discarded, id=19-9 - spam)                   amavis
//	bounced (host H[A] said: 554 5.7.0 Reject, id=19-9 - spam ...    amavis
//	sent (250 2.7.0 BLOCKED (1A2B))                                  Proxmox Mail Gateway
func thrownAway(relay, status []byte) (reason []byte, ok bool) {
	c, ok := cut(status, "sent (250 2.7.")
	if !ok {
		if c, ok = cut(status, "bounced (host "); !ok {
			return nil, false
		}
		if _, c, ok = bytes.Cut(c, []byte("] said: 554 5.7.")); !ok {
			return nil, false
		}
	}
	if len(c) == 0 || !isDigit(c[0]) {
		return nil, false
	}
	for _, words := range [...]string{" Ok, discarded, ", " Reject, id=", " BLOCKED ("} {
		if reason, ok = cut(c[1:], words); ok {
			i := bytes.IndexByte(relay, '[')
			return reason, i >= 0 && has(relay, "relay=") && ourHost(relay[i:])
		}
	}
	return nil, false
}

// undone takes a Delivered back, because a filter threw the message away. The first of its recipients speaks for all.
func (p *postfix) undone(key uint64, w *waiting, asked, reason []byte, e *Event) bool {
	p.transit.recipient(w, nil, asked, false, e)
	switch {
	case e.Kind == Trap:
	case !w.noTraps && (aboutSpam(reason) || has(reason, "UBE,") || containsFold(reason, "infected")):
		e.Kind = SpamReject
	default: // a bounce, mail of our own users, an attachment that is not allowed
		e.Kind = Other
	}
	e.Undone = true
	p.transit.remove(key)
	return true
}
