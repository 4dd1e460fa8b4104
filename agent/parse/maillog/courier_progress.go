package maillog

import "bytes"

// This file reads the Progress of a message from the lines of Courier. courier.go and courier_queue.go have examples of
// them.

func readCourierProgress(msg []byte, progress *Progress) {
	if fields, ok := cutPrefix(msg, "error,relay="); ok {
		if _, sender, ok := cut(fields, ",from=<"); ok {
			progress.Action = ActionReject
			progress.Sender = untilClosingAngle(sender)
		}
		return
	}
	if id, ok := cutPrefix(msg, "completed,id="); ok {
		// Courier logs this after every attempt, and does not log that a message has expired.
		progress.QueueID = id
		progress.MayBeLast = true
		return
	}

	text, ok := cutAnyPrefix(msg, "newmsg,id=", "started,id=", "id=")
	idLen := bytes.IndexAny(text, ":,")
	if !ok || idLen < 0 {
		return
	}
	progress.QueueID = text[:idLen]
	fields := text[idLen:]

	if hasPrefix(msg, "newmsg,") {
		progress.IsAccepted = true
		progress.IsLocal = hasPrefix(fields, ": local; ")
		return
	}

	progress.Sender = untilClosingAngle(textAfter(fields, ",from=<"))
	recipient, result, _ := cut(textAfter(fields, ",addr=<"), ">")
	progress.Recipient = recipient
	switch {
	case hasSuffix(result, ",status: deferred"):
		progress.Action = ActionDefer
	case hasSuffix(result, ",status: failure"):
		progress.fail(Undeliverable, nil)
	case hasSuffix(result, ",status: success"), contains(result, ",success: "):
		progress.Action = ActionDeliver
	}
}
