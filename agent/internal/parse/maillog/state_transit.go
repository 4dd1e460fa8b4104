package maillog

import (
	"bytes"
	"net/netip"
)

// transitTable maps the queue IDs of accepted messages to their clients until delivery. It is needed because delivery
// lines, such as "to=<R> ... status=sent", have no client address.
//
// It is filled if Options enables spamtraps, Recipient events or Outgoing, and always for Sendmail.
type transitTable struct {
	pendingTable
	names             *nameHasher
	traps             *Traps
	enabled           bool // spamtraps, Recipient events or Outgoing need this table
	emitRecipients    bool // copy of Options.Recipients
	abuseReportSender string
	out               *outgoingTracker
}

// trackIfEnabled records the client of an accepted message if the table is enabled. If trapExempt is set, spamtraps do
// not count for the message.
func (t *transitTable) trackIfEnabled(key uint64, e *Event, trapExempt bool) {
	if t.enabled {
		t.track(key, e, trapExempt)
	}
}

func (t *transitTable) track(key uint64, e *Event, trapExempt bool) *pendingEntry {
	w := t.add(key, e.Source, e.Time.Unix(), e.Submission)
	w.trapExempt, w.loginOnMX = trapExempt, e.loginOnMX
	return w
}

// emitRecipient fills e for one recipient of message w: a Trap event, or a Recipient event if the message was sent.
// origTo is the address that the client gave, and to is the result of alias expansion. Both are needed because a
// spamtrap may be an alias and a catch-all is a single mailbox.
func (t *transitTable) emitRecipient(w *pendingEntry, to, origTo []byte, sent bool, e *Event) bool {
	w.copyClientTo(e)
	e.Count = 1
	if !w.trapExempt && t.traps.match(origTo) {
		w.trapExempt = true // count at most one spamtrap hit per message
		e.Kind = Trap
		return true
	}
	if !sent || !t.emitRecipients || len(to) == 0 {
		return false
	}
	if len(origTo) == 0 {
		origTo = to
	}
	e.Kind = Recipient
	e.User, e.OrigRecipient = t.names.deliveredHashes(to, origTo)
	return true
}

// recordSender records which local user sent a message. login is the hash of the client's login name. Without a login,
// it uses the sender address if the client has a loopback or private address, as webmail does. It ignores senders with
// a digit in the local part, because programs often number their addresses.
func (t *transitTable) recordSender(w *pendingEntry, login uint64, sender []byte, from netip.Addr) {
	if login != 0 {
		w.senderHash, w.senderKind = uint32(login>>32), ByLogin
		return
	}
	if t.out.enabled && t.out.isTrustedClient(from) {
		w.senderKind = ByAddress
	}
	if !t.emitRecipients || !from.IsLoopback() && !from.IsPrivate() {
		return
	}
	if at := lastAtSign(sender); at > 0 && !bytes.ContainsAny(sender[:at], "0123456789") && !isAutomatedSender(sender) && !equalFold(sender, t.abuseReportSender) {
		w.senderHash = uint32(t.names.recipientHashAt(sender, at) >> 32)
	}
}

// emitOutboundDelivery fills e with an OutboundDelivery event if a public host accepted a message from a local user.
func (t *transitTable) emitOutboundDelivery(w *pendingEntry, host netip.Addr, to []byte, e *Event) bool {
	at := lastAtSign(to)
	if w.senderHash == 0 || !t.emitRecipients || at < 0 || !host.IsGlobalUnicast() || host.IsPrivate() {
		return false
	}
	e.Kind, e.Source, e.Count, e.Submission = OutboundDelivery, host, 1, w.senderKind == ByLogin
	e.User, e.OrigRecipient = uint64(w.senderHash)<<32, uint64(uint32(t.names.domains.hash(t.names.seed, to[at:])))
	return true
}

// parseNextHopAddr returns the address in "NAME[IP]..." (Postfix) or "NAME [IP]..." (Exim).
func parseNextHopAddr(b []byte) (a netip.Addr) {
	if i := bytes.IndexByte(b, '['); i >= 0 && i < 256 {
		a, _, _ = parseBracketedAddr(b[i:])
	}
	return a
}
