package maillog

// This file reads the Progress of a message from the lines of OpenSMTPD. opensmtpd.go and opensmtpd_queue.go have
// examples of them. The client is known only from the events, because just the first line of a session names it.

func readOpenSMTPDProgress(msg []byte, progress *Progress) {
	if text, ok := cutPrefix(msg, "smtp-in: "); ok {
		readOpenSMTPDV5Progress(text, progress)
		return
	}
	if text, ok := cutAnyPrefix(msg, "relay: ", "delivery: "); ok {
		readOpenSMTPDQueueProgress(text, progress)
		return
	}

	session, text, ok := cutSessionID(msg)
	if !ok {
		return
	}
	if fields, ok := cutAnyPrefix(text, " mta delivery ", " mda delivery "); ok {
		readOpenSMTPDDeliveryProgress(fields, progress)
		return
	}
	if text, ok = cutPrefix(text, " smtp "); !ok {
		return
	}

	eventName, fields, _ := cutSpace(trimPrefix(text, "event="))
	switch string(eventName) {
	case "connected":
		if hasPrefix(fields, "address=local ") {
			progress.QueueID = session
			progress.IsLocal = true
		}
	case "message", "envelope":
		_, fields = cutClientFields(fields)
		if id, ok := cutPrefix(fields, "msgid="); ok {
			progress.QueueID = firstWord(id)
		} else if id, _, ok := cutEnvelopeID(fields); ok {
			progress.QueueID = id
		}
		progress.SessionID = session
		progress.IsAccepted = true
		progress.MayRepeat = string(eventName) == "envelope"
		progress.Sender = untilClosingAngle(textAfter(fields, " from=<"))
	case "failed-command":
		command, result, _ := cutLast(textAfter(fields, `command="`), `" result="`)
		readFailedCommandProgress(command, result, progress)
	}
}

// readFailedCommandProgress reads a command that OpenSMTPD or one of its filters has rejected.
func readFailedCommandProgress(command, result []byte, progress *Progress) {
	isTemporary := hasPrefix(result, "4")
	isSyntaxError := hasPrefix(result, "50")
	switch {
	case len(result) == 0:
	case len(command) == 0 && !isSyntaxError, startsWithCommand(command, "helo"), startsWithCommand(command, "ehlo"):
		progress.rejectConnection(nil, isTemporary) // a filter of the connect phase runs before any command
	case startsWithCommand(command, "mail"):
		progress.Action = ActionReject
		progress.Sender = untilClosingAngle(textAfter(command, "<"))
	case startsWithCommand(command, "rcpt"), startsWithCommand(command, "data"):
		progress.Action = ActionReject
		progress.OmitsSender = true
	}
}

// readOpenSMTPDDeliveryProgress reads "evpid=X from=<S> to=<R> rcpt=<O> ... result=RESULT stat=TEXT".
func readOpenSMTPDDeliveryProgress(fields []byte, progress *Progress) {
	id, fields, ok := cutEnvelopeID(fields)
	if !ok {
		return
	}
	progress.QueueID = id
	progress.Recipient = untilClosingAngle(textAfter(fields, " to=<"))
	progress.OrigRecipient = untilClosingAngle(textAfter(fields, "> rcpt=<"))

	fields, result, _ := cut(fields, " result=")
	result = trimPrefix(result, `"`)
	reason := textAfter(result, " stat=")
	if isEnclosed(reason, '"', '"') {
		reason = reason[1 : len(reason)-1]
	}

	switch {
	case hasPrefix(result, "Ok"):
		progress.Action = ActionDeliver
		relay, _, _ := parseAddrUntil(textAfter(fields, ` relay="`), " ")
		progress.setNextID(reason, isInternalAddr(relay))
	case hasPrefix(result, "TempFail"):
		progress.Action = ActionDefer
		progress.Reason = reason
	case hasPrefix(result, "PermFail"):
		progress.fail(Undeliverable, reason)
	}
}

// readOpenSMTPDQueueProgress reads "{Expire|Remove} for EVPID: from=<S>, to=<R>, ..., stat=TEXT".
func readOpenSMTPDQueueProgress(text []byte, progress *Progress) {
	action, text, _ := cut(text, " for ")
	id, fields, ok := cutSessionID(text)
	if !ok || !isOneOf(action, "Expire", "Remove") {
		return
	}

	progress.QueueID = id[:len(id)/2]
	progress.Recipient = untilClosingAngle(textAfter(fields, ", to=<"))
	progress.fail(Undeliverable, textAfter(fields, ", stat="))
	if string(action) == "Remove" {
		progress.Failure = Deleted
	}
}

// readOpenSMTPDV5Progress reads the text after "smtp-in: "; see opensmtpd_v5.go.
func readOpenSMTPDV5Progress(text []byte, progress *Progress) {
	if rest, ok := cutPrefix(text, "Accepted message "); ok {
		progress.QueueID = firstWord(rest)
		progress.IsAccepted = true
		progress.Sender = untilClosingAngle(textAfter(rest, " from=<"))
	} else if rest, ok := cutPrefix(text, "Failed command on session "); ok {
		command, result, _ := cutLast(textAfter(rest, `: "`), `" => `)
		readFailedCommandProgress(command, result, progress)
	}
}
