package maillog

import (
	"bytes"
	"net/netip"
)

// transit knows the accepted messages that are on their way to their recipients. The lines that name a recipient, such as
// "to=<R> ... status=sent", have no client address. So this table remembers the client by the queue id.
//
// It is filled if traps or recipients are asked for (see Options). Sendmail needs it in any case.
type transit struct {
	pending
	names      *names
	traps      *Traps
	follows    bool // traps or recipients are asked for
	recipients bool // Options.Recipients
	reporter   string
	out        *outgoing
}

// follow remembers the client of an accepted message. With noTraps, no trap counts for it.
func (t *transit) follow(key uint64, e *Event, noTraps bool) {
	if t.follows {
		t.remember(key, e, noTraps)
	}
}

func (t *transit) remember(key uint64, e *Event, noTraps bool) *waiting {
	w := t.add(key, e.Source, e.Time.Unix(), e.Submission)
	w.noTraps, w.loginOnMX = noTraps, e.loginOnMX
	return w
}

// recipient makes an event of one recipient of message w: Trap, or Recipient if the message was sent. asked is the address
// that the client gave, to is the one behind the aliases. A trap may be an alias, and a catch-all is one mailbox.
func (t *transit) recipient(w *waiting, to, asked []byte, sent bool, e *Event) bool {
	w.fill(e)
	e.Count = 1
	if !w.noTraps && t.traps.match(asked) {
		w.noTraps = true // one hit a message
		e.Kind = Trap
		return true
	}
	if !sent || !t.recipients || len(to) == 0 {
		return false
	}
	if len(asked) == 0 {
		asked = to
	}
	e.Kind = Recipient
	e.User, e.Asked = t.names.deliveredHashes(to, asked)
	return true
}

// noteWriter notes which of our own users wrote a message: login is the hash of the name that the client logged in with. Without
// a login, a sender on this host or in its private network counts, such as webmail. A sender with a digit in its name does
// not, because programs often number theirs.
func (t *transit) noteWriter(w *waiting, login uint64, sender []byte, from netip.Addr) {
	if login != 0 {
		w.writer, w.from = uint32(login>>32), ByLogin
		return
	}
	if t.out.wanted && t.out.ours(from) {
		w.from = ByAddress
	}
	if !t.recipients || !from.IsLoopback() && !from.IsPrivate() {
		return
	}
	if at := lastAt(sender); at > 0 && !bytes.ContainsAny(sender[:at], "0123456789") && !automatic(sender) && !foldEqual(sender, t.reporter) {
		w.writer = uint32(t.names.recipientHashAt(sender, at) >> 32)
	}
}

// writtenEvent makes an event of a message that another host took, if one of our own users wrote it.
func (t *transit) writtenEvent(w *waiting, host netip.Addr, to []byte, e *Event) bool {
	at := lastAt(to)
	if w.writer == 0 || !t.recipients || at < 0 || !host.IsGlobalUnicast() || host.IsPrivate() {
		return false
	}
	e.Kind, e.Source, e.Count, e.Submission = Written, host, 1, w.from == ByLogin
	e.User, e.Asked = uint64(w.writer)<<32, uint64(uint32(t.names.domains.hash(t.names.seed, to[at:])))
	return true
}

// relayAddress reads the address in "NAME[A]..." (Postfix) or "NAME [A]..." (Exim).
func relayAddress(b []byte) (a netip.Addr) {
	if i := bytes.IndexByte(b, '['); i >= 0 && i < 256 {
		a, _, _ = bracketed(b[i:])
	}
	return a
}
