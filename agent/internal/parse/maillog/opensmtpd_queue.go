package maillog

import "bytes"

// The messages that OpenSMTPD 6.4 and later send, for Options.Outgoing. The first half of an evpid is the id of the message:
//
//	SESSION smtp envelope evpid=X from=<S> to=<R>
//	SESSION mta delivery evpid=X from=<S> to=<R> rcpt=<-> ... result="Ok" stat="..."
//	SESSION mda delivery evpid=X from=<S> to=<R> rcpt=<R> user=U delay=0s result=Ok stat=Delivered

// messageOf reads the id of the message at the start of b: "evpid=X ".
func messageOf(b []byte) (id, rest []byte, ok bool) {
	b, ok = cut(b, "evpid=")
	if !ok || run(b, aHex, 16) < 16 {
		return nil, nil, false
	}
	return b[:8], b[16:], true
}

// noteEnvelope remembers a message of our own side with its first recipient.
func (p *opensmtpd) noteEnvelope(session uint64, b []byte, now int64) {
	id, _, ok := messageOf(b)
	if !ok {
		return
	}
	key := p.queueKey(id)
	if p.transit.entry(key) != nil {
		return
	}
	s := p.sessions.entry(session)
	if s == nil {
		if s = p.transit.entry(session); s == nil || s.from != ByProgram {
			return
		}
	}
	from, writer, client := s.from, s.writer, s.source()
	if from == ByNobody && p.out.ours(client) {
		from = ByAddress
	}
	w := p.transit.add(key, client, now, true)
	w.noTraps, w.from, w.writer = true, from, writer
}

// delivered reads what follows the session in a line about a delivery.
func (p *opensmtpd) delivered(b []byte, e *Event) {
	b, ok := cut(b, " mta delivery ")
	here := !ok
	if here {
		if b, ok = cut(b, " mda delivery "); !ok {
			return
		}
	}
	id, b, ok := messageOf(b)
	if !ok {
		return
	}
	w := p.transit.look(p.queueKey(id), e.Time.Unix())
	_, to, named := bytes.Cut(b, []byte(" to=<"))
	_, result, ended := bytes.Cut(to, []byte(" result="))
	if w == nil || !named || !ended {
		return
	}
	result = bytes.TrimPrefix(result, []byte(`"`))
	r := Sent
	switch {
	case has(result, "Ok"):
		if next := queuedAs(result); len(next) == len(id) { // a program that signs or filters gives it back
			if key := p.queueKey(next); key != w.key && p.transit.entry(key) != nil {
				p.filteredAs(key, w, e.Time.Unix())
				return
			}
		}
	case has(result, "TempFail"):
		r = Deferred
	case has(result, "PermFail"):
		_, said, _ := bytes.Cut(result, []byte(` stat="`))
		r = refusalOf(said)
	default:
		return
	}
	if here && r == Sent {
		p.takesFor(upTo(to))
	}
	p.recipientOf(w, id, upTo(to), r, e.Time)
}
