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
	// Deferral is the event for each further recipient; its Kind is None if no list is being read.
	Deferral  Event  `json:"deferral,omitzero"`
	LogID     uint32 `json:"log,omitzero"` // log that has the deferral
	LinesRead int    `json:"lines,omitzero"`
}

// begin starts to read the envelope of the deferred message in e.
func (v *eximEnvelope) begin(logID uint32, e *Event) {
	*v = eximEnvelope{LogID: logID}
	v.Deferral = Event{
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
	if envelope.Deferral.Kind == None || envelope.LogID != logID {
		return false
	}

	envelope.LinesRead++
	address, isRecipient := cutPrefix(line, "    <")
	switch {
	case envelope.LinesRead == 1 && hasPrefix(line, "Envelope-from: <"):
		return false
	case envelope.LinesRead == 2 && hasPrefix(line, "Envelope-to: <"):
		return false
	case envelope.LinesRead <= 2, !isRecipient && !hasPrefix(line, "    ..."):
		envelope.Deferral.Kind = None
		return false
	}

	// The dots stand for one more recipient, which needs a name so that a retry of the message is recognized.
	recipient := ^envelope.Deferral.OrigRecipient
	if isRecipient {
		recipient = p.relayRecipientHash(untilClosingAngle(address))
	}
	envelope.Deferral.OrigRecipient = recipient

	p.step = sessionStep{}
	*e = envelope.Deferral
	p.holder.reduceDebt(e.Source, repaidPerRecipient)
	return true
}
