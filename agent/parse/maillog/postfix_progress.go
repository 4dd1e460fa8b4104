package maillog

// This file reads the Progress of a message from the lines of Postfix. postfix.go has examples of them.

func (p *postfixParser) readProgress(h *header, progress *Progress) {
	if h.role.daemon == daemonMailScanner {
		readMailScannerProgress(h.msg, progress)
		return
	}

	// `postsuper -d ALL` logs only "Deleted: N messages".
	isPostsuper := hasSuffix(h.tag, "/postsuper")
	if isPostsuper && hasPrefix(h.msg, "Deleted: ") {
		progress.MayBeLast = true
		return
	}

	id, text, hasID := cutQueueID(h.msg)
	if hasID && !isOneOf(id, "NOQUEUE", "warning", "reject") {
		progress.QueueID = id
	} else if string(id) != "NOQUEUE" {
		text = h.msg
	}

	switch {
	case h.role.daemon == daemonSMTPD || h.role.daemon == daemonPostscreen:
		readSMTPDProgress(h, text, progress)
	case progress.QueueID == nil:
	case h.role.daemon == daemonPickup:
		readPickupProgress(text, progress)
	case h.role.daemon == daemonCleanup:
		p.readCleanupProgress(text, progress)
	case hasPrefix(text, "to=<"):
		p.readDeliveryProgress(h, text[len("to=<"):], progress)
	case h.role.daemon == daemonQmgr:
		readQmgrProgress(text, progress)
	case isPostsuper:
		readPostsuperProgress(text, progress)
	}
}

// readSMTPDProgress reads a line of smtpd or postscreen, without its queue ID.
func readSMTPDProgress(h *header, text []byte, progress *Progress) {
	var e Event
	if client, ok := cutPrefix(text, "client="); ok {
		rest, _ := parseClient(Other, client, &e)
		progress.IsFirst = true
		progress.Client = e.Source
		progress.IsSubmission = h.role.submission || contains(rest, ", sasl_username=")
		return
	}
	limit, isWarning := cutPrefix(text, "warning: Connection ")
	if isWarning && hasAnyPrefix(limit, "rate limit exceeded: ", "concurrency limit exceeded: ") {
		progress.rejectConnection(nil, true)
		return
	}

	action, details, _ := cutWithin(text, ": ", len("milter-discard: "))
	switch string(action) {
	case "reject", "milter-reject", "proxy-reject":
		progress.Action = ActionReject
		progress.IsAtConnect = hasAnyPrefix(details, "CONNECT from ", "connect from ", "HELO from ", "EHLO from ")
		// postscreen rejects a connection only at one of its limits. It replies with 421, but does not log that.
		progress.IsTemporary = progress.IsAtConnect && h.role.daemon == daemonPostscreen
	case "discard", "milter-discard":
		progress.Action = ActionReject
		progress.Failure = Discarded
	case "hold":
		_, client, _ := cutCommandFrom(details)
		parseClient(Other, client, &e)
		progress.Client = e.Source
		progress.hold(action)
	case "proxy-accept":
		// The filter has passed the message to another smtpd, whose lines show what has become of it.
		progress.QueueID = extractQueuedAsID(textBefore(details, postfixFromMarker))
	default:
		return
	}

	envelope, _ := parseEnvelope(details)
	progress.Sender = envelope.from
}

// readPickupProgress reads "uid=N from=<S>[ orig_id=ID]". The last field follows `postsuper -r`.
func readPickupProgress(text []byte, progress *Progress) {
	if !hasPrefix(text, "uid=") {
		return
	}

	progress.IsFirst = true
	progress.IsLocal = true
	if _, id, ok := cutLast(text, "> orig_id="); ok && consistsOf(id, isAlnum) {
		progress.PreviousID = id
	}
}

func (p *postfixParser) readCleanupProgress(text []byte, progress *Progress) {
	if id, ok := cutPrefix(text, "message-id="); ok {
		progress.MessageID = trimAngleBrackets(id)
		return
	}

	// The details can quote the message, so only the action serves as the reason.
	action, details, _ := cut(text, ": ")
	switch string(action) {
	case "reject", "milter-reject":
		progress.Action = ActionReject
		progress.IsLast = true
	case "discard", "milter-discard":
		progress.IsAccepted = true
		progress.MayRepeat = true
		progress.fail(Discarded, action)
	case "hold", "milter-hold":
		progress.IsAccepted = true
		progress.MayRepeat = true
		if !p.scanner.IsSeen { // MailScanner takes every message from the hold queue, and may delete it
			progress.hold(action)
		}
	default:
		return
	}

	envelope, _ := parseEnvelope(details)
	progress.Sender = envelope.from
}

func readQmgrProgress(text []byte, progress *Progress) {
	sender, hasSender := cutPrefix(text, "from=<")
	switch {
	case !hasSender:
		progress.IsLast = string(text) == "removed"
	case hasSuffix(text, "(queue active)"):
		progress.IsAccepted = true
		progress.MayRepeat = true
		progress.Sender = untilClosingAngle(sender)
		progress.Action = ActionRelease
	case hasAnySuffix(text, ">, status=expired, returned to sender", ">, status=force-expired, returned to sender"):
		progress.fail(Undeliverable, []byte("expired"))
		progress.IsLast = true
	}
}

// readDeliveryProgress reads the fields after "to=<" in a delivery line.
func (p *postfixParser) readDeliveryProgress(h *header, fields []byte, progress *Progress) {
	d := postfixDelivery{isLMTP: h.role.daemon == daemonLMTP}
	if !d.parse(fields) {
		return
	}
	progress.Recipient = d.to
	progress.OrigRecipient = d.origTo
	reason := trimSuffix(textAfter(d.status, " ("), ")")

	_, isDiscarded := p.discardedByFilter(&d)
	switch {
	case hasPrefix(d.status, "bounced "), isDiscarded && contains(d.status, ", BOUNCE"): // the latter is from amavis
		progress.fail(Undeliverable, reason)
	case isDiscarded || d.isDropped():
		progress.fail(Discarded, reason)
	case d.isSent():
		progress.Action = ActionDeliver
		progress.setNextID(d.status, d.isInternal())
	case hasAnyPrefix(d.status, "deferred ", "SOFTBOUNCE "):
		progress.Action = ActionDefer
		progress.Reason = reason
	}
}

// readPostsuperProgress reads what an administrator has done with a queued message.
func readPostsuperProgress(text []byte, progress *Progress) {
	switch string(text) {
	case "removed":
		progress.fail(Deleted, text)
		progress.IsLast = true
	case "placed on hold":
		progress.hold(text)
	case "released from hold":
		progress.Action = ActionRelease
	}
}

// readMailScannerProgress reads "Requeue: OLD to NEW"; see postfix_scanner.go.
func readMailScannerProgress(msg []byte, progress *Progress) {
	ids, isRequeue := cutPrefix(msg, "Requeue: ")
	oldID, newID, ok := cut(ids, " to ")
	oldID = textBefore(oldID, ".")
	newID = textBefore(newID, ".")

	if isRequeue && ok && string(oldID) != string(newID) {
		progress.QueueID = newID
		progress.PreviousID = oldID
	}
}
