package maillog

// Sendmail logs a rejected or deferred recipient without its client. This file keeps such recipients until the from=
// line of their message names the client, and then produces an event for each of them.

// These limits apply to one message.
const (
	// maxNamedRejections is the number of unknown recipients whose names are kept. Further ones are only counted.
	maxNamedRejections = 1000
	// maxRejectionCount is the number up to which they are counted.
	maxRejectionCount = 500_000
	// maxDeferredRecipients is the number of recipients that a server must accept (RFC 5321).
	maxDeferredRecipients = 100
)

// A rejectionCount describes the rejected recipients of a Sendmail message, or one of them.
type rejectionCount struct {
	lifetime
	Count     int    `json:"count,omitzero"`
	Recipient uint64 `json:"recipient,omitzero"` // hash of the first one, or noName
	Domain    uint32 `json:"domain,omitzero"`    // HashDomain of the first one
	Trap      bool   `json:"trap,omitzero"`      // a recipient is a spamtrap
	Aborted   bool   `json:"aborted,omitzero"`   // the client disconnected while sending the message

	// These fields describe a milter's rejection, as in Event, if the message has had no other. Recipient is then the
	// value for Event.OrigRecipient.
	Unexplained   bool `json:"unexplained,omitzero"`
	MentionsDNSBL bool `json:"dnsbl,omitzero"`
}

// rejectionKey returns the key in sendmailParser.rejectedRecipients of a message's unknown recipient. That of the first
// recipient is the message's own key, whose entry also has the count. Unlike a list in that entry, the further entries
// are subject to the limit of the table.
func rejectionKey(messageKey uint64, position int) uint64 { return messageKey + uint64(position) }

// countRejectedRecipient records an unknown recipient. to is nil if the line does not name it.
func (p *sendmailParser) countRejectedRecipient(h *header, queueID, to []byte, e *Event) {
	added := rejectionCount{lifetime: startingAt(e.Time), Trap: p.traps.match(to)}
	if !added.Trap {
		added.Recipient = p.recipientHash(to)
		added.Domain = HashDomain(to)
	}

	key := p.queueKey(queueID)
	rejected := p.rejectionsOf(key, e)
	if rejected.Count == 0 {
		rejected.Recipient = added.Recipient
		rejected.Domain = added.Domain
	}

	total := min(rejected.Count+h.repeatCount, maxRejectionCount)
	for i := max(1, rejected.Count); i < min(total, maxNamedRejections); i++ {
		p.rejectedRecipients.put(rejectionKey(key, i), added)
	}
	rejected.Count = total
	rejected.Trap = rejected.Trap || added.Trap
	p.rejectedRecipients.put(key, rejected)
}

// recordTrap records that a rule has rejected a spamtrap. The from= line shows whether the sender is exempt.
func (p *sendmailParser) recordTrap(queueID []byte, e *Event) {
	key := p.queueKey(queueID)
	rejected := p.rejectionsOf(key, e)
	rejected.Trap = true
	p.rejectedRecipients.put(key, rejected)
}

// rejectionsOf removes and returns the unknown recipients and spamtraps of a message so far, with a renewed lifetime.
func (p *sendmailParser) rejectionsOf(key uint64, e *Event) rejectionCount {
	rejected, _ := p.rejectedRecipients.take(key, e.Time)
	if rejected.Unexplained {
		rejected = rejectionCount{}
	}
	rejected.lifetime = startingAt(e.Time)
	return rejected
}

// takeRejections removes the rejections of a message. It returns their summary, and each unknown recipient in the order
// of the log. Those without a name come last, as one item.
func (p *sendmailParser) takeRejections(key uint64, e *Event) (summary rejectionCount, unknown []rejectionCount) {
	summary, _ = p.rejectedRecipients.take(key, e.Time)

	for i := range min(summary.Count, maxNamedRejections) {
		r := summary
		if i > 0 {
			r, _ = p.rejectedRecipients.take(rejectionKey(key, i), e.Time)
		}
		if r.Recipient != noName {
			unknown = append(unknown, rejectionCount{Count: 1, Recipient: r.Recipient, Domain: r.Domain})
		}
	}

	if unnamed := summary.Count - len(unknown); unnamed > 0 {
		unknown = append(unknown, rejectionCount{Count: unnamed})
	}
	return summary, unknown
}

// mergeRejections returns one item that stands for all unknown recipients. It has a name only if all have the same.
func mergeRejections(unknown []rejectionCount) rejectionCount {
	merged := unknown[0]
	for _, r := range unknown[1:] {
		merged.Count += r.Count
		if r.Recipient != merged.Recipient {
			merged.Recipient = noName
		}
	}
	return merged
}

// fillEvent makes e, which has the client of the message, the UnknownRecipient event for r.
func (r rejectionCount) fillEvent(isBounce bool, e *Event) {
	e.Kind = UnknownRecipient
	e.Count = r.Count
	e.AutomatedSender = isBounce
	e.User = r.Recipient
	e.UnknownDomain = r.Domain
}

// recordDeferral records a recipient that a milter has deferred, as in Event.OrigRecipient. noName stands for the DATA
// command, and so for all accepted recipients.
func (p *sendmailParser) recordDeferral(queueID []byte, recipient uint64) {
	if !p.holder.enabled {
		return
	}

	recipients := p.deferredRecipients.Touch(p.queueKey(queueID), maxSessions)
	if len(*recipients) < maxDeferredRecipients {
		*recipients = append(*recipients, recipient)
	}
}

// emitDeferrals makes an event due for each deferred recipient of a message, and reports whether there was one. Its
// kind is Other, because a milter also defers if it fails or limits a rate. client is an event with the client of the
// message.
func (p *sendmailParser) emitDeferrals(key uint64, accepted int, client Event) bool {
	recipients := p.deferredRecipients.Get(key)
	if recipients == nil {
		return false
	}

	isDataDeferred := false
	for _, recipient := range *recipients {
		deferral := client
		deferral.Kind = Other
		deferral.Fault = ServerFault
		deferral.Temporary = true
		deferral.OrigRecipient = recipient
		if recipient == noName && !isDataDeferred { // a client can repeat the command
			deferral.DeferredRecipients = uint16(min(accepted, maxUnnamedRecipients))
			isDataDeferred = true
		}
		p.holder.addDue(&deferral, p.currentLine)
	}
	p.deferredRecipients.Delete(key)
	return true
}
