package maillog

import (
	"bytes"
	"iter"
	"strings"
	"sync"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
)

// This file tells a search which lines it can skip. Most lines of Postfix and Exim depend only on the lines with which
// they share an ID, so a Parser that gets only those reports the same about a message. The exceptions are listed here.

// SenderForms returns the texts of which a sender contains one if it is the given address, possibly with a BATV tag or
// rewritten by SRS.
func SenderForms(address string) []string {
	localPart, domain, _ := strings.Cut(address, "@")
	forms := []string{address, domain + "=" + localPart} // see UndoSRS

	// In an SRS address, a BATV tag separates the domain from the local part.
	for _, prefix := range batvPrefixes {
		forms = append(forms, domain+"="+prefix)
	}
	return forms
}

// EndsInOtherField reports whether text ends within a field that has an email address, but not Progress.Sender. It
// knows only the most frequent fields: those of deliveries and logins. A client can imitate one within a quoted sender,
// which hides only its own message.
func EndsInOtherField(text []byte) bool {
	const maxFieldLen = 100
	tail := text[max(0, len(text)-maxFieldLen):]
	head, field, ok := cutLast(tail, " ")
	if !ok || contains(field, "\n") {
		return false
	}
	if hasAnyPrefix(field, "to=<", "user=<", "orig_to=<", "sasl_username=", "imap(", "pop3(", "lmtp(") {
		return true
	}
	if hasAnyPrefix(field, `to=\u003c`, `user=\u003c`, `orig_to=\u003c`) { // in Docker's records
		return true
	}

	// Exim logs a delivery as "=> ADDRESS" or "=> NAME <ADDRESS>".
	if hasPrefix(field, "<") {
		head, _, _ = cutLast(head, " ")
	}
	return hasSuffix(head, " =>")
}

// IDs returns the queue IDs and the Message-ID that connect a line with others. Some may be empty.
func (p *Progress) IDs() [4][]byte {
	return [...][]byte{p.QueueID, p.PreviousID, p.NextID, p.MessageID}
}

// BulkDeletionMarker is part of every line that has MayBeLast, but no queue ID.
const BulkDeletionMarker = ": Deleted: "

// EndsInDeletionByID reports whether text ends with the tag of a postsuper process that has just named a deleted
// message. A BulkDeletionMarker after that text says nothing about other messages.
func EndsInDeletionByID(text []byte) bool {
	const maxDistance = 16 << 10 // for the lines of other processes
	if !hasSuffix(text, "]") {
		return false
	}

	earlier, tag, _ := cutLast(text[max(0, len(text)-maxDistance):], " ")
	at := bytes.LastIndex(earlier, tag)
	if at < 0 || !contains(tag, "/postsuper[") {
		return false
	}
	previousLine := textBefore(earlier[at:], "\n")
	return hasSuffix(bytes.TrimRight(previousLine, "\r"), ": removed")
}

// MayFollowOpenAddress reports whether a line of Exim may continue an address in an earlier line; see exim_forgery.go.
// earlier yields the lines before it, from the nearest one.
func MayFollowOpenAddress(earlier iter.Seq[[]byte]) bool {
	distance := 0
	for line := range earlier {
		if endsInOpenAddress(line) {
			return true
		}
		if distance += len(line) + 1; distance >= maxEximEntryLen {
			break
		}
	}
	return false
}

// endsInOpenAddress is like endsInQuotedText, but much faster for an ordinary line.
func endsInOpenAddress(line []byte) bool {
	mayBeOpen := bytes.Count(line, []byte(`"`))%2 == 1 || bytes.IndexByte(line, '\\') >= 0
	return mayBeOpen && endsInQuotedText(line)
}

// DependsOnUnrelatedLines reports whether the event of a line can depend on lines that have none of its IDs.
func (p *Progress) DependsOnUnrelatedLines(line []byte) bool {
	if p.Server == Exim || mayBeEximEnvelope(line) { // the lines that follow it in the log decide where an address ends
		return endsInOpenAddress(line)
	}

	switch p.Server {
	case Postfix: // see isDeniedLocalRecipient
		return p.Action == ActionReject && contains(line, "Recipient address rejected: Access denied; ")
	case Sendmail, OpenSMTPD, Courier:
		return true
	}
	return false
}

// influentialLines finds the lines that can change the meaning of lines with which they share no ID.
var influentialLines = sync.OnceValue(func() *wordscan.Set {
	return wordscan.New(
		"NOQUEUE: hold: ",       // applies to the client's next message
		"NOQUEUE: client=",      // see postfix_proxy.go
		"MailScanner",           // see postfix_scanner.go
		"pmg-smtp-filter",       // the same
		"last message repeated", // see repeatLastEvent
	)
})

// AffectsUnrelatedLines reports whether text may have a line that changes the meaning of lines with which it shares no
// ID. It is much faster than parsing the text.
func AffectsUnrelatedLines(text []byte) bool {
	return influentialLines().Matches(text) || hasUnfinishedSendmailCall(text)
}

// hasUnfinishedSendmailCall reports whether text may have a line after which Exim's log is not trusted; see
// exim_forgery.go.
func hasUnfinishedSendmailCall(text []byte) bool {
	const marker = "wd=" // the search for "cwd=" would be slow, because its first letter is common
	for {
		_, rest, found := cut(text, marker)
		if !found {
			return false
		}

		call, laterLines, _ := bytes.Cut(rest, []byte("\n"))
		isCall := hasSuffix(text[:len(text)-len(rest)], "cwd=")
		switch {
		case !isCall:
			text = rest
		case contains(call, " args: "):
			text = laterLines
		default:
			return true
		}
	}
}
