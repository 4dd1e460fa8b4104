package maillog

// This file reads the Progress of a message from the lines of Exim. exim.go has examples of them.

func (p *eximParser) readProgress(h *header, progress *Progress) {
	msg := h.msg
	isPart := false
	maxLen := maxEximFileLineLen
	if h.ownLogOf != Exim {
		var ok bool
		if msg, isPart, ok = h.skipEximSyslogPrefix(msg); !ok {
			return
		}
		maxLen = maxUntruncatedLen
	}
	p.lineIsComplete = !isPart && len(h.msg)+h.trimmedSpaces <= maxLen

	if !hasEximMessageID(msg) {
		p.readRejectionProgress(msg, progress)
		return
	}

	id, text, _ := cutSpace(msg)
	progress.QueueID = id
	switch {
	case hasPrefix(text, "<= "):
		readEximArrivalProgress(text[len("<= "):], progress)
	case hasAnyPrefix(text, "=> ", "-> ", ">> ", "== ", "** "):
		readEximDeliveryProgress(text, progress)
	case hasPrefix(text, "Completed"):
		progress.IsLast = true
	case hasPrefix(text, "removed by "):
		progress.fail(Deleted, text)
	case hasPrefix(text, "cancelled by "): // by an administrator, a filter or timeout_frozen_after
		progress.fail(Undeliverable, text)
	case hasAnyPrefix(text, "Frozen", "frozen by ", "Message is frozen", "no immediate delivery: "):
		progress.hold(text)
	case hasAnyPrefix(text, "Unfrozen by ", "unfrozen by "):
		progress.Action = ActionRelease
	default:
		p.readRejectionProgress(text, progress)
	}
}

// readEximArrivalProgress reads the text after "<= ".
func readEximArrivalProgress(text []byte, progress *Progress) {
	senderLen := eximSenderLen(text)
	if senderLen == 0 {
		return
	}
	fields := text[senderLen:]

	progress.IsAccepted = true
	progress.Sender = trimAngleBrackets(text[:senderLen])
	progress.IsLocal = hasPrefix(fields, " U=") // a filter can replace the P=local that follows

	// The subject, T=, comes after the Message-ID.
	afterSize := textBefore(textAfter(fields, " S="), ` T="`)
	progress.MessageID = firstWord(textAfter(afterSize, " id="))
}

// readEximDeliveryProgress reads "MARK RECIPIENT[ <ORIGINAL>] ..."; see eximParser.parseDelivery.
func readEximDeliveryProgress(text []byte, progress *Progress) {
	mark, details, _ := cutSpace(text)
	_, origTo, fields := cutEximRecipient(details)
	progress.Recipient = trimSuffix(firstWord(details), ":")
	progress.OrigRecipient = origTo

	switch {
	case string(mark) == "**":
		progress.fail(Undeliverable, textAfter(details, ": "))
	case string(mark) == "==":
		progress.Action = ActionDefer
		if !contains(fields, ": retry time ") { // such a line does not repeat the reason
			progress.Reason = textAfter(details, ": ")
		}
	case hasAnyPrefix(details, "blackhole (", "discarded ("): // the whole message
		progress.Recipient = nil
		progress.fail(Discarded, details)
	case hasAnyPrefix(details, ":blackhole: ", "/dev/null "):
		progress.fail(Discarded, details)
	default:
		progress.Action = ActionDeliver
		if _, reply, ok := cut(fields, ` C="`); ok {
			progress.setNextID(reply, isInternalHost(textAfter(fields, " H=")))
		}
	}
}

// readRejectionProgress reads a line that may reject a client or a message, without its message ID.
func (p *eximParser) readRejectionProgress(text []byte, progress *Progress) {
	var e Event
	if host, ok := cutAnyPrefix(text, "H=", " DSH=", "DSH="); ok {
		if verdict, ok := p.parseHostText(host, &e); ok && hasPrefix(verdict, " ") {
			readEximVerdictProgress(verdict, progress)
		}
		return
	}

	// local_scan and the non-SMTP ACL log the sender first.
	if fields, ok := cutPrefix(text, "F="); ok {
		sender := fields[:eximSenderLen(fields)]
		progress.Sender = trimAngleBrackets(sender)
		progress.IsLocal = !contains(fields, " H=")
		if contains(fields, " rejected by ") {
			progress.Action = ActionReject
		}
		return
	}

	// This is the limit smtp_accept_max or smtp_accept_max_per_host.
	if host, ok := cutPrefix(text, "Connection from "); ok {
		if _, reason, ok := cut(host, " refused: "); ok {
			progress.rejectConnection(reason, true)
		}
		return
	}

	if problem, ok := cutPrefix(text, "SMTP protocol synchronization error ("); ok {
		reason, rest, _ := cut(problem, "): rejected ")
		if hasPrefix(rest, "connection from ") && !isEximProbe(rest) {
			progress.rejectConnection(reason, false)
		}
		return
	}

	text, isTemporary := cutPrefix(text, "temporarily ")
	switch {
	case hasAnyPrefix(text, "refused connection from ", "rejected connection from "):
		progress.rejectConnection(eximConnectionReason(text), isTemporary)
	case hasAnyPrefix(text, "rejected EHLO from ", "rejected HELO from ", `rejected "EHLO `, `rejected "HELO `):
		progress.rejectConnection(nil, isTemporary)
	case hasPrefix(text, "rejected MAIL from "): // the client has not greeted
		progress.Action = ActionReject
		progress.OmitsSender = true
	case hasAnyPrefix(text, "rejected MAIL FROM:<", "rejected from <"): // the message is too big or malformed
		progress.Action = ActionReject
		progress.Sender = untilClosingAngle(textAfter(text, "<"))
		if at := lastIndex(text, "message too big: "); at >= 0 {
			progress.Reason = text[at:]
		}
		progress.IsLocal = !contains(text, " H=")
		if p.parseHostAfterMarker(text, "> H=", &e) {
			progress.Client = e.Source
		}
	}
}

// eximConnectionReason returns the REASON in "refused connection from CLIENT (REASON)" or "... CLIENT: REASON".
func eximConnectionReason(text []byte) []byte {
	_, afterClient, _ := cutLast(text, "]")
	if _, reason, ok := cut(afterClient, " ("); ok {
		return trimSuffix(reason, ")")
	}
	return textAfter(afterClient, ": ")
}

// readEximVerdictProgress reads the text after the client in "H=CLIENT [F=<S> ][temporarily ]rejected STAGE ...".
func readEximVerdictProgress(verdict []byte, progress *Progress) {
	rest, hasSender, _ := parseEximFields(verdict, new(Event))
	stage, _, isRejected := cutEximRejected(rest)
	if hasSender && !isRejected {
		stage, isRejected = searchEximRejected(rest)
	}
	if !isRejected || hasAnyPrefix(stage, "AUTH", "ETRN", "EXPN", "STARTTLS", "VRFY") {
		return
	}

	progress.Action = ActionReject
	progress.IsAtConnect = hasAnyPrefix(stage, "connection in ", "EHLO", "HELO")
	sender, ok := cutPrefix(stage, "MAIL <")
	if !ok {
		sender = textAfter(verdict, " F=<")
	}
	progress.Sender = untilClosingAngle(sender)
}
