package maillog

// Exim's line about a message that is deferred after DATA stands for one recipient. The reject log names up to five in
// the lines that follow it, which have no timestamp:
//
//	Envelope-from: <a@example.net>
//	Envelope-to: <anna@example.org>
//	    <bob@example.org>
//	    ...
//
// The headers of the message come next. The client controls them, so the first line of another form ends the list.

// eximEnvelope follows the lines after the latest deferred message.
type eximEnvelope struct {
	deferral  Event  // event for each further recipient; its Kind is None if no list is being read
	logID     uint32 // log that has the deferral
	linesRead int
}

// begin starts to read the envelope of the deferred message in e.
func (v *eximEnvelope) begin(logID uint32, e *Event) {
	*v = eximEnvelope{logID: logID}
	v.deferral = Event{
		Kind:               Other,
		Source:             e.Source,
		Time:               e.Time,
		Count:              1,
		MTA:                Exim,
		Submission:         e.Submission,
		HasVerifiedName:    e.HasVerifiedName,
		DeferredRecipients: 1,
	}
}

// parseEnvelopeLine parses a line without a header. It fills e for each recipient of a deferred message but the first.
func (p *eximParser) parseEnvelopeLine(line []byte, logID uint32, e *Event) bool {
	envelope := &p.envelope
	if envelope.deferral.Kind == None || envelope.logID != logID {
		return false
	}

	envelope.linesRead++
	address, isRecipient := cutPrefix(line, "    <")
	switch {
	case envelope.linesRead == 1 && hasPrefix(line, "Envelope-from: <"):
		return false
	case envelope.linesRead == 2 && hasPrefix(line, "Envelope-to: <"):
		return false
	case envelope.linesRead <= 2, !isRecipient && !hasPrefix(line, "    ..."):
		envelope.deferral.Kind = None
		return false
	}

	// The dots stand for one more recipient, which needs a name so that a retry of the message is recognized.
	recipient := ^envelope.deferral.OrigRecipient
	if isRecipient {
		recipient = p.relayRecipientHash(untilClosingAngle(address))
	}
	envelope.deferral.OrigRecipient = recipient

	p.step = sessionStep{}
	*e = envelope.deferral
	p.holder.reduceDebt(e.Source, repaidPerRecipient)
	return true
}
