package maillog

import "bytes"

// This file tracks the messages that OpenSMTPD 6.4 and later deliver, for Options.Outgoing. The first half of an evpid
// is the message ID:
//
//	SESSION smtp envelope evpid=X from=<S> to=<R>
//	SESSION mta delivery evpid=X from=<S> to=<R> rcpt=<-> ... result="Ok" stat="..."
//	SESSION mda delivery evpid=X from=<S> to=<R> rcpt=<R> user=U delay=0s result=Ok stat=Delivered

// cutEnvelopeID removes a leading "evpid=X" and returns the message ID that it contains.
func cutEnvelopeID(b []byte) (id, rest []byte, ok bool) {
	b, ok = cutPrefix(b, "evpid=")
	if !ok || countLeading(b, classHex, 16) < 16 {
		return nil, nil, false
	}
	return b[:8], b[16:], true
}

// trackOutgoingEnvelope records the sender of a message when its first recipient is logged.
func (p *opensmtpdParser) trackOutgoingEnvelope(session uint64, b []byte, now int64) {
	id, _, ok := cutEnvelopeID(b)
	if !ok {
		return
	}
	key := p.queueKey(id)
	if p.transit.get(key) != nil {
		return
	}
	s := p.sessions.get(session)
	if s == nil {
		s = p.transit.get(session)
		if s == nil || s.senderKind != ByProgram {
			return
		}
	}
	from := s.senderKind
	senderHash := s.senderHash
	client := s.source()
	if from == ExternalSender && p.outgoingState.isTrustedClient(client) {
		from = ByAddress
	}
	w := p.transit.add(key, client, now, true)
	w.trapExempt = true
	w.senderKind = from
	w.senderHash = senderHash
}

// parseDeliveryResult parses OpenSMTPD's line for a remote (mta) or local (mda) delivery, starting after the session
// ID.
func (p *opensmtpdParser) parseDeliveryResult(b []byte, e *Event) {
	b, ok := cutPrefix(b, " mta delivery ")
	isLocal := !ok
	if isLocal {
		if b, ok = cutPrefix(b, " mda delivery "); !ok {
			return
		}
	}
	id, b, ok := cutEnvelopeID(b)
	if !ok {
		return
	}
	w := p.transit.getUnexpired(p.queueKey(id), e.Time.Unix())
	_, to, named := bytes.Cut(b, []byte(" to=<"))
	_, result, ended := bytes.Cut(to, []byte(" result="))
	if w == nil || !named || !ended {
		return
	}
	result = bytes.TrimPrefix(result, []byte(`"`))
	r := Sent
	switch {
	case hasPrefix(result, "Ok"):
		if next := extractQueuedAsID(result); len(next) == len(id) { // a signing or filtering proxy reinjected the message
			if key := p.queueKey(next); key != w.key && p.transit.get(key) != nil {
				p.trackReinjection(key, w, e.Time.Unix())
				return
			}
		}
	case hasPrefix(result, "TempFail"):
		r = Deferred
	case hasPrefix(result, "PermFail"):
		_, remoteReply, _ := bytes.Cut(result, []byte(` stat="`))
		r = classifyRemoteRejection(remoteReply)
	default:
		return
	}
	if isLocal && r == Sent {
		p.addLocalDomain(untilClosingAngle(to))
	}
	p.recordOutgoing(w, id, untilClosingAngle(to), r, e.Time)
}
