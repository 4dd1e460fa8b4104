package maillog

import "bytes"

// noteSender notes whose message it is, if it is ours: "ID, auth=USER: dns; ..." or "ID: local; USER".
func (p *courier) noteSender(b []byte, e *Event) {
	n := bytes.IndexAny(b[:min(len(b), 80)], ":,")
	if n < 0 {
		return
	}
	key := p.queueKey(b[:n])
	if user, ok := cut(b[n:], ": local; "); ok {
		p.fromProgram(key, user[:blank(user)], nil, e.Time.Unix())
		return
	}
	w := p.transit.entry(key)
	if w == nil {
		return
	}
	user, ok := cut(b[n:], ", auth=")
	if !ok {
		if p.out.ours(w.source()) {
			w.from = ByAddress
		}
		return
	}
	if n = bytes.IndexByte(user, ':'); n >= 0 {
		w.from, w.writer = ByLogin, uint32(p.userHash(user[:n])>>32)
		p.out.writers.note(w.writer, user[:n])
	}
}

// delivered reads "id=ID,from=<S>,addr=<R>[,size=N],WHAT". WHAT is "success: TEXT" of courierlocal, and "status: success",
// "status: deferred" or "status: failure" of both. courieresmtp has other lines in front of that.
func (p *courier) delivered(m []byte, e *Event) {
	b, ok := cut(m, "id=")
	id, b, named := bytes.Cut(b, []byte(",from=<"))
	_, to, asked := bytes.Cut(b, []byte(">,addr=<"))
	if !ok || !named || !asked {
		return
	}
	to, b, ok = bytes.Cut(to, []byte(">,"))
	w := p.transit.look(p.queueKey(id), e.Time.Unix())
	if !ok || w == nil {
		return
	}
	if c, sized := cut(b, "size="); sized {
		_, b, _ = bytes.Cut(c, []byte(","))
	}
	r := Sent
	switch {
	case has(b, "success: Message delivered"), string(b) == "status: success":
	case string(b) == "status: deferred":
		r = Deferred
	case string(b) == "status: failure":
		r = Bounced
	default:
		return
	}
	p.recipientOf(w, id, to, r, e.Time)
}
