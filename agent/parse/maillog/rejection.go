package maillog

// A Fault says who has caused a rejection or a failed session that has no event kind of its own.
type Fault uint8

// These are the faults. A deferral counts as the server's, because its reason is unknown.
const (
	NoFault Fault = iota
	ClientFault
	ServerFault
)

// IsRejection reports whether the server has rejected or deferred something because of the client. A content filter's
// reason, such as a DMARC failure, may be about a message that the client only forwards.
func (e *Event) IsRejection() bool {
	isAboutClient := !e.IsByContentFilter || e.MentionsDNSBL
	return e.Fault == ClientFault && isAboutClient || e.Kind.Has(RejectsCommand) || e.Kind.Info().Rejection != ""
}

// IsFruitlessSession reports whether the event ends a session in which, as far as is known, no recipient was accepted.
// A session with a valid recipient and no message may be a callout, or its message may have been deferred or held.
func (e *Event) IsFruitlessSession() bool {
	return (e.Kind == Disconnect || e.Kind == LostConnection) && !e.HadRecipient
}

// A server may log the end of one session in several lines. A parser gives each kind of line its own Event.Listener, so
// that the session does not count twice.
const (
	secondEndLine = iota + 1
	thirdEndLine
)

// setReply sets Temporary, and the fault of an Other event, from the SMTP reply that rejected the client.
func (e *Event) setReply(reply []byte) {
	e.Temporary = hasPrefix(reply, "4")
	if e.Kind != Other {
		return
	}

	code, text := splitReply(reply)
	text, _ = skipEchoedInput(text)
	text = textBefore(text, postfixFromMarker)
	isMailboxOrSystemStatus := code.subject == subjectMailbox || code.subject == subjectMailSystem
	if e.MTA == Sendmail && hasPrefix(reply, "553 5.3.0 ") {
		isMailboxOrSystemStatus = false // Sendmail gives these codes to the text of a rule that has none
	}

	e.Fault = ClientFault
	if !code.permanent || isMailboxOrSystemStatus || e.DNSBLFailed || isLocalError(text) {
		e.Fault = ServerFault
	}
}

// excuseUser clears the client's fault for a message that a local user has submitted.
func (e *Event) excuseUser() {
	if e.Submission && e.Fault == ClientFault {
		e.Fault = NoFault
	}
}

// setRejectedRecipient stores the hash of a rejected or deferred recipient in e. The kind and fault of e must be set,
// because they determine the field.
func (s *commonState) setRejectedRecipient(to []byte, e *Event) {
	if len(to) == 0 || !e.IsRejection() && !e.Temporary {
		return
	}

	switch e.Kind {
	case UnknownRecipient:
		e.User = s.recipientHash(to)
		e.UnknownDomain = HashDomain(to)
		e.IsVariant = isAddressVariant(to)
		if s.isClustered {
			e.PortableRecipient = PortableHash(to)
			e.RejectedDomain = uint32(s.hashDomainOf(to))
		}
	case RelayDenied:
		e.User = s.relayRecipientHash(to)
	default:
		e.OrigRecipient = s.relayRecipientHash(to)
		// A deferred sender may yet deliver, to a local domain that has had no mail so far.
		isDeferred := e.Temporary || e.Kind == Greylisted
		e.ForeignRecipient = !isDeferred && s.isForeignRecipient(to)
	}
}

// clearRecipient corrects e after setRejectedRecipient was given the sender of a rejected MAIL command. A deferral
// keeps that hash, by which its retries are recognized.
func (e *Event) clearRecipient() {
	e.ForeignRecipient = false
	if !e.Temporary {
		e.OrigRecipient = noName
	}
}

// isRelayAttempt reports whether the server has rejected a recipient in a foreign domain. The parser must then set
// Sender and SameMessage.
func (e *Event) isRelayAttempt() bool { return e.Kind == RelayDenied || e.ForeignRecipient }
