package maillog

import "bytes"

// A Fault says who has caused a rejection or a failed session that has no event kind of its own.
type Fault uint8

// These are the faults. A deferral counts as the server's, because its reason is unknown.
const (
	NoFault Fault = iota
	ClientFault
	ServerFault
)

// IsRejection reports whether the server has rejected or deferred something because of the client.
func (e *Event) IsRejection() bool {
	return e.Fault == ClientFault || e.Kind.Has(RejectsCommand) || e.Kind < NumKinds && kinds[e.Kind].Rejection != ""
}

// IsFruitlessSession reports whether the event ends a session, which is not known to have brought mail.
func (e *Event) IsFruitlessSession() bool {
	return e.Kind == LostConnection || e.Kind == Disconnect && !e.hadMessage
}

// setFault sets the fault of an Other event from the SMTP reply that rejected the client.
func (e *Event) setFault(reply []byte) {
	if e.Kind != Other {
		return
	}

	rc, text := splitReply(reply)
	text, _ = skipEchoedInput(text)
	text, _, _ = bytes.Cut(text, postfixFromMarker)
	isMailboxOrSystemStatus := rc.subject == '2' || rc.subject == '3' // see RFC 3463

	e.Fault = ClientFault
	if !rc.permanent || isMailboxOrSystemStatus || e.DNSBLFailed || isLocalError(text) {
		e.Fault = ServerFault
	}
}

// setRejectedRecipient describes the recipient of a rejection. Until a local domain is known, all domains count as local.
func (s *commonState) setRejectedRecipient(to []byte, e *Event) {
	at := lastAtSign(to)
	switch {
	case len(to) == 0 || !e.IsRejection():
	case e.Kind == UnknownRecipient:
		e.User = s.recipientHashAt(to, at)
	case e.Kind == RelayDenied:
		e.User = s.relayRecipientHash(to, at)
	default:
		e.OrigRecipient = s.relayRecipientHash(to, at)
		isForeign := at >= 0 && !s.acceptedDomains.isEmpty() && !s.acceptedDomains.has(uint32(e.OrigRecipient))
		// A greylisted sender may yet deliver, to a local domain that has had no mail so far.
		e.ForeignRecipient = isForeign && e.Kind != Greylisted
	}
}

// isRelayAttempt reports whether the event has a SameMessage and a Sender.
func (e *Event) isRelayAttempt() bool { return e.Kind == RelayDenied || e.ForeignRecipient }
