package maillog

import (
	"bytes"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
)

// This file attributes the deliveries behind a content filter to the client that sent the message. The filter reinjects
// a copy under a new queue ID, and is itself the client of that copy. The handoff line connects the two:
//
//	smtpd: 5E3B2C: client=localhost[127.0.0.1]
//	smtp: 4F2A1B: to=<x@example.org>, relay=127.0.0.1[127.0.0.1]:10024, ... status=sent (250 Ok: queued as 5E3B2C)
//	virtual: 5E3B2C: to=<x@example.org>, relay=virtual, ... status=bounced (unknown user: "x@example.org")
//
// The handoff stores the first client in p.transit, under the copy's queue ID and the recipient. Recipients are
// followed separately, because only their handoff lines show which of them result from an alias. A before-queue filter
// runs before aliases are expanded, and has one "proxy-accept" line for all recipients.
//
// Postfix may deliver the copy before it logs the handoff. Such early results are kept until the handoff, which can
// then cause several events. Copies are therefore followed only with Options.HoldEvents.

// filterState holds what is known about copies before their handoff. It is not saved across restarts.
type filterState struct {
	holder *eventHolder
	early  []*earlyResult             // oldest first
	copies recent.LRU[uint64, uint64] // key of the copy by that of the original, from XFORWARD; at most maxSessions
}

// An earlyResult is a delivery line of a message that may turn out to be a copy.
type earlyResult struct {
	message  pendingEntry
	delivery postfixDelivery
	line     []byte
	loggedAt time.Time
}

// These limit filterState.early. By default, Postfix accepts 1,000 recipients for a message.
const (
	maxEarlyResults   = 2048
	maxEarlyResultAge = time.Minute
)

// mayBeCopy reports whether a message, which may be nil, has a client that can be a content filter.
func (message *pendingEntry) mayBeCopy() bool {
	return message != nil && !message.submission && isInternalAddr(message.source())
}

// handoffKey returns the key of the first client in p.transit. A nil recipient stands for all recipients of the copy.
func (p *postfixParser) handoffKey(copyKey uint64, recipient []byte) uint64 {
	return mix64(copyKey ^ p.recipientHash(recipient))
}

// findFirstClient returns the entry that a handoff has stored for a recipient of a copy, or nil.
func (p *postfixParser) findFirstClient(copyKey uint64, recipient []byte, now time.Time) *pendingEntry {
	if first := p.transit.getUnexpired(p.handoffKey(copyKey, recipient), now); first != nil {
		return first
	}
	return p.transit.getUnexpired(p.handoffKey(copyKey, nil), now)
}

// emitForFirstClient is like emitResult for a copy. The source of the event is the client in first.
func (p *postfixParser) emitForFirstClient(first, copied *pendingEntry, d *postfixDelivery, e *Event) bool {
	isLastResult := !d.isAlias && !hasPrefix(d.status, "deferred ")
	if isLastResult {
		p.transit.remove(p.handoffKey(copied.key, d.origTo))
	}

	message := *first
	message.key = copied.key
	message.singleRecipient = first.singleRecipient && copied.singleRecipient
	message.trapExempt = first.trapExempt || copied.trapExempt
	isEvent := p.emitResult(&message, d, e)

	first.trapExempt = message.trapExempt // count at most one spamtrap hit
	return isEvent
}

// keepEarlyResult stores the current line, whose text after "to=<" is fields.
func (p *postfixParser) keepEarlyResult(message *pendingEntry, fields []byte, now time.Time) {
	if len(fields) > maxHeldLineLen {
		return
	}
	result := &earlyResult{
		message:  *message,
		line:     bytes.Clone(truncate(p.currentLine, maxHeldLineLen)),
		loggedAt: now,
	}
	result.delivery.parse(bytes.Clone(fields))

	early := append(p.filter.early, result)
	for len(early) > maxEarlyResults || now.Sub(early[0].loggedAt) > maxEarlyResultAge {
		early[0] = nil
		early = early[1:]
	}
	p.filter.early = early
}

// forgetCopy discards what is known about an earlier message with the same queue ID.
func (p *postfixParser) forgetCopy(key uint64) {
	p.filter.early = slices.DeleteFunc(p.filter.early, func(r *earlyResult) bool { return r.message.key == key })
	p.filter.copies.Delete(key)
	p.transit.remove(p.handoffKey(key, nil))
}

// followHandoff reports whether a successful delivery is a handoff whose copy will give the recipient's result. Aliases
// and spamtraps are not followed, because they count by the address that the client gave.
func (p *postfixParser) followHandoff(message *pendingEntry, d *postfixDelivery, now time.Time) bool {
	mayBeFilter := isInternalHost(d.relay) || isPrivateSocket(d.relay)
	if !mayBeFilter || d.isAlias || len(d.to) == 0 || p.traps.match(d.to) {
		return false
	}

	if id := extractQueuedAsID(d.status); len(id) > 0 {
		return p.followCopy(*message, p.queueKey(id), d.to, now)
	}
	copyKey := p.filter.copies.Get(message.key)
	return copyKey != nil && p.followCopy(*message, *copyKey, d.to, now)
}

// followCopy attributes a recipient of a copy to the client of the original; see handoffKey. It returns false if this
// host has no such copy, or if the original is not from an external client.
func (p *postfixParser) followCopy(original pendingEntry, copyKey uint64, recipient []byte, now time.Time) bool {
	isInbound := !original.submission && !isInternalAddr(original.source())
	if !p.filter.holder.enabled || !isInbound || copyKey == original.key {
		return false
	}

	results := p.takeEarlyResults(copyKey, recipient, now)
	isQueued := p.clientsByQueueID.get(copyKey).mayBeCopy() || p.transit.get(copyKey).mayBeCopy()
	if !isQueued && len(results) == 0 {
		return false
	}

	if isQueued {
		p.transit.put(p.handoffKey(copyKey, recipient), original)
	}
	for _, result := range results {
		p.releaseEarlyResult(&original, result, now)
	}
	return true
}

// takeEarlyResults removes and returns the early results for a recipient of a copy, or for all if recipient is nil.
func (p *postfixParser) takeEarlyResults(copyKey uint64, recipient []byte, now time.Time) (results []*earlyResult) {
	wanted := p.recipientHash(recipient)
	p.filter.early = slices.DeleteFunc(p.filter.early, func(r *earlyResult) bool {
		if r.message.key != copyKey || now.Sub(r.loggedAt) > maxEarlyResultAge {
			return false
		}
		if recipient != nil && p.recipientHash(r.delivery.origTo) != wanted {
			return false
		}
		results = append(results, r)
		return true
	})
	return results
}

// releaseEarlyResult makes the event of an early result due before the next line.
func (p *postfixParser) releaseEarlyResult(first *pendingEntry, result *earlyResult, now time.Time) {
	d := &result.delivery
	p.recordDelivery(first, d.origTo, d.state())

	e := Event{MTA: Postfix, Time: now}
	if !p.emitForFirstClient(first, &result.message, d, &e) {
		return
	}
	if e.Kind == Recipient {
		p.learnAcceptedDomain(&e)
	}

	queue := &p.filter.holder.queue
	queue.confirm(queue.add(&e, result.line, now, now), now)
}
