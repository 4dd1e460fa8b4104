package maillog

// This file reads the Progress of a message from the lines of Sendmail. sendmail.go and sendmail_queue.go have examples
// of them. Sendmail logs the sender at the end of the transaction, and so after most rejections.

func readSendmailProgress(msg []byte, progress *Progress) {
	id, text, _ := cutQueueID(msg)
	if string(id) != "NOQUEUE" {
		progress.QueueID = id
	}

	switch {
	case hasPrefix(text, "from="):
		readSendmailSenderProgress(text[len("from="):], progress)
	case hasPrefix(text, "to="):
		readSendmailDeliveryProgress(text[len("to="):], progress)
	case hasPrefix(text, "ruleset="):
		readRulesetProgress(text[len("ruleset="):], progress)
	case hasPrefix(text, "Milter: "):
		readMilterProgress(text[len("Milter: "):], progress)
	case hasPrefix(text, "rejecting commands from ") && contains(text, " due to pre-greeting traffic"):
		progress.rejectConnection(textAfter(text, " due to "), false)
	case hasPrefix(text, "message size (") && contains(text, ") exceeds maximum ("):
		progress.fail(RejectedData, text)
	case hasPrefix(text, "Message size exceeds "): // the size in the MAIL command
		progress.Action = ActionReject
		progress.SenderFollows = true
		progress.Reason = text
	case hasPrefix(text, "<") && contains(text, ">... "):
		progress.Action = ActionReject
		progress.SenderFollows = true
		_, progress.Reason, _ = cutLast(text, ">... ")
	case hasAnyPrefix(text, "collect: premature EOM", "collect: relay="):
		progress.Action = ActionAbort
	case hasPrefix(text, "done; "):
		progress.IsLast = true
	default:
		readSendmailNoticeProgress(text, progress)
	}
}

// readSendmailSenderProgress reads the text after "from="; see sendmailParser.parseFromLine.
func readSendmailSenderProgress(text []byte, progress *Progress) {
	progress.Sender = trimAngleBrackets(textBefore(text, ", size="))
	accepted, hasMessageID := parseRecipientCount(text)
	progress.IsAccepted = accepted > 0 && hasMessageID
	if hasMessageID {
		progress.MessageID = trimAngleBrackets(textBefore(textAfter(text, ", msgid="), ", "))
	}

	var e Event
	if head, ok := parseTrailingRelay(text, &e); ok {
		progress.Client = e.Source
		progress.IsSubmission, _ = parseSubmissionInfo(head)
		return
	}
	_, relay, _ := cutLast(text, ", relay=")
	progress.IsLocal = hasSuffix(relay, "@localhost")
}

// readSendmailDeliveryProgress reads the text after "to="; see sendmailParser.parseDelivery.
func readSendmailDeliveryProgress(text []byte, progress *Progress) {
	recipients, _, _ := cut(text, ", ")
	fields, status, _ := cut(text[len(recipients):], ", stat=")
	progress.Recipient = recipients
	progress.OrigRecipient = untilClosingAngle(textAfter(fields, ", ctladdr=<"))

	switch {
	case hasPrefix(status, "Sent") && string(recipients) == "/dev/null":
		progress.fail(Discarded, recipients)
	case hasPrefix(status, "Sent"):
		progress.Action = ActionDeliver
		_, relay, _ := cutLast(fields, ", relay=")
		progress.setNextID(status, isInternalHost(relay))
	case hasAnyPrefix(status, "queued", "quarantined"):
		progress.hold(status)
	case hasPrefix(status, "Deferred"), contains(fields, ", dsn=4."):
		progress.Action = ActionDefer
		progress.Reason = trimPrefix(status, "Deferred: ")
	case contains(fields, ", dsn=5."):
		progress.fail(Undeliverable, status)
	}
}

// readRulesetProgress reads the text after "ruleset="; see parseRuleset.
func readRulesetProgress(text []byte, progress *Progress) {
	_, reply, isRejection := cutLast(text, ", reject=")
	if !isRejection {
		if hasSuffix(text, ", discard") && !hasPrefix(text, "check_rcpt, ") { // the other recipients get the message
			progress.fail(Discarded, []byte("discard"))
		}
		return
	}

	progress.IsTemporary = hasPrefix(reply, "4")
	switch {
	case hasPrefix(text, "check_relay, "):
		progress.rejectConnection(nil, progress.IsTemporary)
	case hasPrefix(text, "check_mail, "):
		progress.Action = ActionReject
		progress.Sender = untilClosingAngle(textAfter(text, ", arg1=<"))
	case hasAnyPrefix(text, "check_eoh, ", "check_eom, ", "Check"): // the names of header checks start with Check
		progress.fail(RejectedData, reply)
	case hasAnyPrefix(text, "check_rcpt, ", "check_data, ", "tls_client, "):
		progress.Action = ActionReject
		progress.SenderFollows = true
	}
}

// readMilterProgress reads the text after "Milter: "; see sendmailParser.parseMilter.
func readMilterProgress(text []byte, progress *Progress) {
	_, reply, isRejection := cutLast(text, ", reject=")
	progress.IsTemporary = hasPrefix(reply, "4")

	switch {
	case hasPrefix(text, "connect: host="):
		var e Event
		parseMilterConnect(text[len("connect: host="):], &e)
		progress.Client = e.Source
		if isRejection {
			progress.rejectConnection(nil, progress.IsTemporary)
		} else if hasAnySuffix(text, ", rejecting commands", ", temp failing commands", ", shutdown") {
			progress.rejectConnection([]byte("rejected by a milter"), !hasSuffix(text, ", rejecting commands"))
		}
	case isOneOf(text, "data, discard", "cmd=data, discard"),
		hasPrefix(text, "from=<") && hasSuffix(text, ">, discard"):
		progress.fail(Discarded, []byte("Milter: discard"))
	case hasPrefix(text, "data, reject="):
		progress.fail(RejectedData, text[len("data, reject="):])
	case isRejection:
		progress.Action = ActionReject
		progress.SenderFollows = true
	}
}

// readSendmailNoticeProgress reads "ID: TYPE: TEXT", in which ID is that of a notice to the sender.
func readSendmailNoticeProgress(text []byte, progress *Progress) {
	_, notice, hasID := cutQueueID(text)
	reason, isToSender := cutAnyPrefix(notice, "DSN: ", "sender notify: ", "return to sender: ")
	if hasID && isToSender && hasPrefix(reason, "Cannot send message for ") {
		progress.fail(Undeliverable, reason)
		progress.IsLast = true
	}
}
