package maillog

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
	return e.Fault == ClientFault || e.Kind.Has(RejectsCommand) || e.Kind.Info().Rejection != ""
}

// IsFruitlessSession reports whether the event ends a session in which, as far as is known, no mail was accepted.
func (e *Event) IsFruitlessSession() bool {
	disconnectedWithoutMail := e.Kind == Disconnect && !e.hadMessage
	return e.Kind == LostConnection || disconnectedWithoutMail
}

// setFault sets the fault of an Other event from the SMTP reply that rejected the client.
func (e *Event) setFault(reply []byte) {
	if e.Kind != Other {
		return
	}

	code, text := splitReply(reply)
	text, _ = skipEchoedInput(text)
	text = textBefore(text, postfixFromMarker)
	isMailboxOrSystemStatus := code.subject == subjectMailbox || code.subject == subjectMailSystem

	e.Fault = ClientFault
	if !code.permanent || isMailboxOrSystemStatus || e.DNSBLFailed || isLocalError(text) {
		e.Fault = ServerFault
	}
}

// setRejectedRecipient stores the hash of a rejected recipient in e. The kind and fault of e must be set, because they
// determine the field.
func (s *commonState) setRejectedRecipient(to []byte, e *Event) {
	if len(to) == 0 || !e.IsRejection() {
		return
	}

	switch e.Kind {
	case UnknownRecipient:
		e.User = s.recipientHash(to)
	case RelayDenied:
		e.User = s.relayRecipientHash(to)
	default:
		e.OrigRecipient = s.relayRecipientHash(to)
		// A greylisted sender may yet deliver, to a local domain that has had no mail so far.
		e.ForeignRecipient = e.Kind != Greylisted && s.isForeignRecipient(to)
	}
}

// isRelayAttempt reports whether the server has rejected a recipient in a foreign domain. The parser must then set
// Sender and SameMessage.
func (e *Event) isRelayAttempt() bool { return e.Kind == RelayDenied || e.ForeignRecipient }
