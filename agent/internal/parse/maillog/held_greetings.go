package maillog

// This file holds Postfix's reports of a client that has greeted too early; see held.go. Monitors do that, and their
// QUIT may appear only in a later line. A client that hangs up or sends another command is confirmed as an offender.

// holdGreeting holds an early greeting, unless the QUIT of its session is already in the log.
func (t *eventHolder) holdGreeting(h *header, e *Event) {
	if t.step.session != 0 && t.quitSessions.getUnexpired(t.step.session, e.Time.Unix()) != nil {
		return
	}

	reason := heldGreeting
	if t.step.kind == stepWizardGreeting {
		reason = heldWizardGreeting
	}
	t.hold(h, e, reason, holdTime)
}

// passGreetingToSMTPD ties the client's oldest held pregreet to the smtpd session that has just begun. With
// postscreen_greet_action = ignore, smtpd continues postscreen's session, but does not log its port.
func (t *eventHolder) passGreetingToSMTPD(h *header, e *Event) {
	for held := range t.queue.undecided(e.Source) {
		if held.event.Kind == Pregreet && held.smtpdSession == 0 {
			held.smtpdSession = t.sessionOf(h, e)
			return
		}
	}
}

// isHarmlessGreeting reports whether h is a greeting that does not count if its session ends with the given step.
func (h *heldEvent) isHarmlessGreeting(end stepKind) bool {
	switch h.reason {
	case heldGreeting:
		return end == stepQuit
	case heldWizardGreeting:
		return end == stepQuit || end == stepClosed
	}
	return false
}
