package maillog

// This file handles Postfix's reports of a client that has sent EHLO without waiting for the server. That is
// typical of spam bots, but monitors do it too, and their QUIT may appear only in a later line. The event is therefore
// held back; see held.go. It is dropped if the client only quits, and counts if the client hangs up or sends another
// command.

// holdGreeting holds an early greeting, unless the QUIT of its session is already in the log.
func (holder *eventHolder) holdGreeting(h *header, e *Event) {
	session := holder.step.session
	alreadyQuit := session != noSession && holder.quitSessions.getUnexpired(session, e.Time) != nil
	if alreadyQuit {
		return
	}

	reason := heldGreeting
	if holder.step.kind == stepWizardGreeting {
		reason = heldWizardGreeting
	}
	holder.hold(h, e, reason, holdTime)
}

// passGreetingToSMTPD ties the client's oldest held pregreet to the smtpd session that has just begun. With
// postscreen_greet_action = ignore, smtpd continues postscreen's session, but does not log its port.
func (holder *eventHolder) passGreetingToSMTPD(h *header, e *Event) {
	for held := range holder.queue.undecided(e.Source) {
		if held.Event.Kind == Pregreet && held.SMTPDSession == noSession {
			held.SMTPDSession = holder.sessionOf(h, e)
			return
		}
	}
}

// isHarmlessGreeting reports whether held is a greeting that does not count if its session ends with the given step.
func (held *heldEvent) isHarmlessGreeting(end stepKind) bool {
	switch held.Reason {
	case heldGreeting:
		return end == stepQuit
	case heldWizardGreeting:
		return end == stepQuit || end == stepClosed
	}
	return false
}
