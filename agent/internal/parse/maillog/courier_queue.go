package maillog

import "bytes"

// recordSender records the sender of a locally originated message from "ID, auth=USER: dns; ..." or "ID: local; USER".
func (p *courierParser) recordSender(b []byte, e *Event) {
	n := bytes.IndexAny(b[:min(len(b), 80)], ":,")
	if n < 0 {
		return
	}
	key := p.queueKey(b[:n])
	if user, ok := cutPrefix(b[n:], ": local; "); ok {
		p.trackProgramMessage(key, user[:wordLen(user)], nil, e.Time.Unix())
		return
	}
	w := p.transit.get(key)
	if w == nil {
		return
	}
	user, ok := cutPrefix(b[n:], ", auth=")
	if !ok {
		if p.outgoingState.isTrustedClient(w.source()) {
			w.senderKind = ByAddress
		}
		return
	}
	n = bytes.IndexByte(user, ':')
	if n >= 0 {
		w.senderKind, w.senderHash = ByLogin, uint32(p.userHash(user[:n])>>32)
		p.outgoingState.senderNames.put(w.senderHash, user[:n])
	}
}

// parseDeliveryResult parses "id=ID,from=<S>,addr=<R>[,size=N],RESULT". RESULT is "success: TEXT" from courierlocal, or
// "status: success", "status: deferred" or "status: failure" from either delivery module. Earlier lines that
// courieresmtp logs for the delivery are ignored.
func (p *courierParser) parseDeliveryResult(m []byte, e *Event) {
	b, ok := cutPrefix(m, "id=")
	id, b, named := bytes.Cut(b, []byte(",from=<"))
	_, to, origTo := bytes.Cut(b, []byte(">,addr=<"))
	if !ok || !named || !origTo {
		return
	}
	to, b, ok = bytes.Cut(to, []byte(">,"))
	w := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	if !ok || w == nil {
		return
	}
	if c, sized := cutPrefix(b, "size="); sized {
		_, b, _ = bytes.Cut(c, []byte(","))
	}
	r := Sent
	switch {
	case hasPrefix(b, "success: Message delivered"), string(b) == "status: success":
	case string(b) == "status: deferred":
		r = Deferred
	case string(b) == "status: failure":
		r = Bounced
	default:
		return
	}
	p.recordOutgoing(w, id, to, r, e.Time)
}
