package maillog

import (
	"bytes"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// This file relates the lines of one SMTP transaction in the log of a format, so that they yield the same events as on
// a server with a built-in parser: one for each recipient.
//
// An accepted recipient is stored until its message is accepted or greylisted. Without a message it earns nothing,
// because a bot can name known mailboxes at no cost. The state in this file is not saved across restarts.

const (
	// maxFormatRecipients limits the recipients of one message that yield events.
	maxFormatRecipients = maxHeldPerClient

	// maxFormatIdle is the pause after which a transaction or connection is forgotten. Its ID may be a client's port,
	// which a later connection can have too.
	maxFormatIdle = pendingSeconds * time.Second

	// sampledRejections is the number of logged rejections from which the unlogged ones of a connection are
	// inferred. maddy logs that many rejections by default.
	sampledRejections = 5
)

// A formatTransaction is what the log has shown since a MAIL command.
type formatTransaction struct {
	lastSeen     time.Time
	connection   uint64 // key of its formatConnection, or noSession if the log does not show the client's port
	isAutomated  bool   // the sender is that of a bounce or a callout
	hasAccepted  bool   // a recipient was accepted
	hasRejection bool   // a rejected recipient was logged
	hasTrap      bool   // a recipient is a spamtrap
	recipients   []validRecipient
}

// A validRecipient has the fields that distinguish the events of a message's recipients.
type validRecipient struct {
	kind        Kind // Recipient or Trap
	mailbox     uint64
	fullMailbox uint64
	address     uint64
	domain      uint32
}

// A formatConnection has the logged rejections of a connection, for a server that logs only the first few.
type formatConnection struct {
	lastSeen    time.Time
	logged      []loggedRejection // at most sampledRejections
	hasRetry    bool              // an unknown recipient was tried twice
	mayDefer    bool              // a recipient was deferred, or no pattern has matched its rejection
	isOverLimit bool              // further rejections are not logged
	inferred    int               // number of transactions with such rejections
}

// A loggedRejection has the Kind, User and UnknownDomain of the event for a permanently rejected recipient.
type loggedRejection struct {
	kind   Kind
	user   uint64
	domain uint32
}

// transactionOf returns the transaction of the current line, which may be a new one. A line without a session gets one
// that is not stored. So does a line that a client may have forged with a line break.
func (p *formatParser) transactionOf(match *format.Match, e *Event) *formatTransaction {
	if match.Session == nil || match.MayContinue() {
		return &formatTransaction{}
	}

	tx := p.transactions.Touch(p.transactionKey(match, e), maxSessions)
	isMailCommand := match.From != nil && match.To == nil && match.Recipients == nil &&
		(match.Step == format.SessionLink || e.Kind == Other)
	if isMailCommand || e.Time.Sub(tx.lastSeen) > maxFormatIdle {
		*tx = formatTransaction{}
	}
	tx.lastSeen = e.Time

	if isMailCommand {
		tx.isAutomated = isAutomatedSender(trimAngleBrackets(match.From))
	}
	if match.Port != nil {
		tx.connection = p.addrKey(e.Source, p.queueKey(match.Port))
	}
	return tx
}

// transactionKey includes the client, so that the client's port can serve as the session ID.
func (p *formatParser) transactionKey(match *format.Match, e *Event) uint64 {
	return p.addrKey(e.Source, p.queueKey(match.Session))
}

// updateTransaction applies the current line to its transaction. It may change e, and may queue further events.
func (p *formatParser) updateTransaction(tx *formatTransaction, match *format.Match, e *Event) {
	switch {
	case match.Step == format.AcceptedRecipient:
		p.addRecipient(tx, match.To, match, e)
	case match.Step == format.LogLimit:
		p.connectionOf(tx, e.Time).isOverLimit = true
	case match.Step == format.Aborted:
		p.inferRejection(tx, e)
		p.endTransaction(match, e)
	case e.Kind == Delivered, e.Kind == Greylisted && match.To == nil:
		p.emitValidRecipients(tx, match, e)
		p.endTransaction(match, e)
	case e.Kind != None && match.To != nil:
		p.recordRejection(tx, e)
	}
}

func (p *formatParser) endTransaction(match *format.Match, e *Event) {
	if match.Session != nil {
		p.transactions.Delete(p.transactionKey(match, e))
	}
}

// addRecipient stores a recipient that the server has accepted. Those of a user who has logged in are ignored, because
// they need not be local.
func (p *formatParser) addRecipient(tx *formatTransaction, to []byte, match *format.Match, e *Event) {
	tx.hasAccepted = true
	if len(tx.recipients) >= maxFormatRecipients || p.isAuthenticated(match.Session, e) {
		return
	}

	to = trimAngleBrackets(to)
	message := pendingEntry{trapExempt: tx.hasTrap || tx.isAutomatedWith(match)}
	var result Event
	if !p.emitRecipient(&message, to, to, &result) {
		return
	}

	tx.hasTrap = tx.hasTrap || result.Kind == Trap
	recipient := validRecipient{
		kind:        result.Kind,
		mailbox:     result.User,
		fullMailbox: result.FullMailbox,
		address:     result.OrigRecipient,
		domain:      result.DeliveredDomain,
	}
	if !slices.Contains(tx.recipients, recipient) {
		tx.recipients = append(tx.recipients, recipient)
	}
}

// isAutomatedWith reports whether the sender is that of a bounce or a callout. The current line may name the sender.
func (tx *formatTransaction) isAutomatedWith(match *format.Match) bool {
	if match.From != nil {
		return isAutomatedSender(trimAngleBrackets(match.From))
	}
	return tx.isAutomated
}

// emitValidRecipients queues an event for each accepted recipient of the message that e accepts or greylists.
func (p *formatParser) emitValidRecipients(tx *formatTransaction, match *format.Match, e *Event) {
	if !p.holder.enabled || match.MayContinue() {
		return
	}
	for _, to := range splitRecipients(match.Recipients) {
		p.addRecipient(tx, to, match, e)
	}

	for i, recipient := range tx.recipients {
		next := Event{
			Kind:          recipient.kind,
			Source:        e.Source,
			Time:          e.Time,
			Count:         1,
			MTA:           e.MTA,
			OrigRecipient: recipient.address,
		}
		if e.Kind == Delivered {
			next.User = recipient.mailbox
			next.FullMailbox = recipient.fullMailbox
			next.DeliveredDomain = recipient.domain
		} else if recipient.kind == Recipient {
			next.Kind = Greylisted
			next.Temporary = true
		}

		if i == 0 && next.Kind == Greylisted {
			*e = next // the line's own event stands for the first recipient
		} else {
			p.holder.addDue(&next, p.currentLine)
		}
	}
}

// splitRecipients returns the addresses in the value of {recipients}. mox separates them with ";addr=".
func splitRecipients(list []byte) [][]byte {
	return bytes.Fields(bytes.ReplaceAll(list, []byte(";addr="), []byte(" ")))
}

// splitUnknownRecipients makes the first of a line's unknown recipients that of e, and queues events for the others.
func (p *formatParser) splitUnknownRecipients(tx *formatTransaction, match *format.Match, e *Event) {
	recipients := splitRecipients(match.Recipients)
	if len(recipients) == 0 {
		return
	}

	if p.holder.enabled && !match.MayContinue() {
		for _, to := range recipients[1:min(len(recipients), maxFormatRecipients)] {
			next := *e
			match.To = to
			p.describeEvent(tx, match, &next)
			p.holder.addDue(&next, p.currentLine)
		}
	}
	match.To = recipients[0]
}

// connectionOf returns the connection of a transaction. If that is unknown, it returns one that is not stored.
func (p *formatParser) connectionOf(tx *formatTransaction, now time.Time) *formatConnection {
	if tx.connection == noSession {
		return &formatConnection{}
	}

	conn := p.connections.Touch(tx.connection, maxSessions)
	if now.Sub(conn.lastSeen) > maxFormatIdle {
		*conn = formatConnection{}
	}
	conn.lastSeen = now
	return conn
}

// recordRejection records the event of a rejected or deferred recipient.
func (p *formatParser) recordRejection(tx *formatTransaction, e *Event) {
	tx.hasRejection = true
	conn := p.connectionOf(tx, e.Time)
	if conn.isOverLimit { // the rejection is logged, so a new connection has the same port
		*conn = formatConnection{lastSeen: e.Time}
	}

	if e.Temporary {
		conn.mayDefer = true
		return
	}

	rejection := loggedRejection{kind: e.Kind, user: e.User, domain: e.UnknownDomain}
	if e.Kind == UnknownRecipient {
		e.AfterAcceptedRecipient = tx.hasAccepted
		conn.hasRetry = conn.hasRetry || slices.Contains(conn.logged, rejection)
	}
	if len(conn.logged) < sampledRejections {
		conn.logged = append(conn.logged, rejection)
	}
}

// inferRejection makes e an UnknownRecipient event if an aborted transaction has evidently had such a recipient that
// the server has not logged.
//
// That is assumed only if all logged rejections of the connection were permanent, and most were for unknown recipients.
// Otherwise the client may be a queue whose recipients are deferred or refused. The transactions repeat the logged
// rejections in turn. So they have the same share of unknown recipients, and are excused if those are, as when the user
// table is broken.
func (p *formatParser) inferRejection(tx *formatTransaction, e *Event) {
	if tx.hasAccepted || tx.hasRejection || tx.isAutomated {
		return
	}

	conn := p.connectionOf(tx, e.Time)
	if !conn.isOverLimit {
		conn.mayDefer = true // no pattern has matched the rejection
	}
	if conn.mayDefer || !conn.hasMostlyUnknown() {
		return
	}

	rejection := conn.logged[conn.inferred%len(conn.logged)]
	conn.inferred++
	if rejection.kind != UnknownRecipient {
		return
	}

	e.Kind = UnknownRecipient
	e.User = rejection.user
	e.UnknownDomain = rejection.domain
	e.UnloggedRecipient = !conn.hasRetry // a client that has retried a recipient probably goes on doing so
}

// hasMostlyUnknown reports whether the sample of rejections is complete, and most of them are for unknown recipients.
func (conn *formatConnection) hasMostlyUnknown() bool {
	unknown := 0
	for _, rejection := range conn.logged {
		if rejection.kind == UnknownRecipient {
			unknown++
		}
	}
	return len(conn.logged) == sampledRejections && unknown > sampledRejections/2
}
