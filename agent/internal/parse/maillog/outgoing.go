package maillog

import (
	"bytes"
	"net/netip"
	"time"
)

// Outgoing is what became of one recipient of a message that one of our own users, machines or programs sent. See
// Options.Outgoing and Parser.Outgoing.
type Outgoing struct {
	Time   time.Time
	MTA    MTA // whose line it is
	Writer WriterKind
	// Name is the login of a ByLogin, and the user id or the local user's name of a ByProgram. It is nil for a ByAddress, and
	// if the log does not say. It lies in the line or in the parser's memory, and is valid until the next Parse.
	Name    []byte
	Place   []byte     // the folder or the file of a ByProgram, if the log says so; as valid as Name
	Client  netip.Addr // who brought the message; not valid for a ByProgram
	Queue   []byte     // the mail server's id of the message, nil if it was refused before it had one; it lies in the line
	Message uint64     // hash of the host and Queue: the same for all recipients of a message; 0 without a Queue
	To      uint64     // hash of the recipient as the sender wrote it, without its +tag; 0 if the whole message was refused
	Domain  uint64     // hash of its domain
	Tool    uint16     // of a ByLogin or ByProgram: hash of what tells the program that wrote the message from others; 0: the log does not say
	Count   int        // how many recipients the line tells of, at least 1; To is the first. Only Sendmail writes several
	Result  Result
	Again   bool // an earlier line has told that this recipient was deferred
	Here    bool // this host takes mail for that domain, so the message does not go out
}

// WriterKind says how a message of our own came in.
type WriterKind uint8

// The kinds of writers.
const (
	ByNobody  WriterKind = iota // not ours
	ByLogin                     // somebody who had logged in
	ByAddress                   // a machine in our networks that sends without a login, such as a web server or a container
	ByProgram                   // a program on this host: a web application, cron
)

// Result says what became of a recipient.
type Result uint8

// The results. A recipient that was deferred may have a line for each attempt, for as long as Options.PendingAge.
const (
	Sent      Result = iota
	Deferred         // the mail server tries again, or the client if our own server refused it with a 4xx
	Bounced          // the next host refused it, or there is no such recipient
	Refused          // our own server or its filter refused it for good while it came in, or threw it away
	Unwelcome        // the next host refused it because of this host, whoever had sent it
)

// outgoing is what the parser knows of the messages of our own side beside transit.
type outgoing struct {
	wanted   bool // Options.Outgoing
	one      Outgoing
	writers  writers
	deferred pending // hashes of a message and a recipient
	// filtered are the messages that a content filter has given back, by their new id, with their first client and writer.
	filtered pending
	scripts  pending             // of PHP, by the recipient of their mail
	program  []byte              // for the name that exim_programs.go makes
	networks []netip.Prefix      // Options.Networks
	domains  map[uint64]struct{} // that this host takes mail for, as in Outgoing.Domain
}

const maxDomains = 1 << 16

// takesFor notes that this host takes mail for the domain of an address. The logs show it where the config does not: a mail server in a
// container does not tell its domains.
func (s *shared) takesFor(a []byte) {
	at := lastAt(a)
	if !s.out.wanted || at < 0 || len(s.out.domains) >= maxDomains {
		return
	}
	s.out.domains[s.names.domains.hash(s.names.seed, a[at:])] = struct{}{}
}

func (o *outgoing) isHere(domain uint64) bool {
	_, ok := o.domains[domain]
	return ok
}

// Outgoing fills o if the line that Parse read last tells what became of a recipient of a message of our own. Lines for
// which Parse returned false may do so too. Without Options.Outgoing it returns false.
func (p *Parser) Outgoing(o *Outgoing) bool {
	if !p.told {
		return false
	}
	*o = p.out.one
	return true
}

// ours says that a host may send through this one without a login.
func (o *outgoing) ours(a netip.Addr) bool {
	if a.IsLoopback() || a.IsPrivate() {
		return true
	}
	for _, n := range o.networks {
		if n.Contains(a) {
			return true
		}
	}
	return false
}

// recipientOf notes what became of recipient to of message w, whose id is id.
func (s *shared) recipientOf(w *waiting, id, to []byte, r Result, at time.Time) {
	if !s.out.wanted {
		return
	}
	key := w.key
	if s.out.filtered.live > 0 {
		if first := s.out.filtered.entry(key); first != nil {
			w = first
		}
	}
	if w.from == ByNobody {
		return
	}
	s.told = true
	o := &s.out.one
	*o = Outgoing{Time: at, Writer: w.from, Queue: id, Message: key, Tool: w.tool, Result: r, Count: 1}
	if w.from != ByProgram {
		o.Client = w.source()
	}
	if w.from != ByAddress {
		o.Name = s.out.writers.name(w.writer)
	}
	if w.from == ByProgram {
		o.Name, o.Place, _ = bytes.Cut(o.Name, []byte{0})
	}
	if len(to) > 0 {
		o.To, o.Domain = s.names.mailedHashes(to)
		o.Here = s.out.isHere(o.Domain)
		if w.from == ByProgram && s.out.scripts.live > 0 {
			if script := s.out.placeOf(o.To, at.Unix()); script != nil {
				o.Place = script
			}
		}
		o.Again = s.out.wasDeferred(max(1, stir(key^o.To)), r, at.Unix())
	}
}

// wasDeferred says whether a recipient has been deferred before, and remembers it if it is now.
func (o *outgoing) wasDeferred(key uint64, r Result, now int64) bool {
	if o.deferred.live == 0 && r != Deferred {
		return false
	}
	_, again := o.deferred.take(key, now)
	if r == Deferred {
		o.deferred.add(key, netip.Addr{}, now, false)
	}
	return again
}

// refusedFor notes that our own server refused a recipient, or a whole message, of somebody who has logged in as login, or
// of a machine of ours. id is nil if there is no message yet.
func (s *shared) refusedFor(login, id, to []byte, e *Event) {
	from := ByLogin
	if len(login) == 0 {
		if from = ByAddress; !s.out.ours(e.Source) {
			return
		}
	}
	s.told = true
	s.out.one = Outgoing{Time: e.Time, Writer: from, Name: login, Client: e.Source, Queue: id, Count: 1, Result: Refused}
	o := &s.out.one
	if e.Temporary {
		o.Result = Deferred
	}
	if len(id) > 0 {
		o.Message = s.names.queueKey(id)
	}
	if len(to) > 0 {
		o.To, o.Domain = s.names.mailedHashes(to)
	}
	// Strangers come from such an address too, if a proxy or a container network hides theirs. Who may send through this host is not refused so.
	o.Here = s.out.isHere(o.Domain) || from == ByAddress && (e.Kind == UnknownRecipient || e.Kind == RelayDenied)
}

// unlessAnswer says that a message without a sender is nobody's, unless somebody has logged in. Programs send bounces, vacation answers and
// receipts so (RFC 3834, section 3.3), and strangers decide to whom.
func (w *waiting) unlessAnswer(sender []byte) {
	if len(sender) == 0 && w.from != ByLogin {
		w.from = ByNobody
	}
}

// filteredAs remembers whose message w is under the id that it got when a content filter gave it back.
func (s *shared) filteredAs(key uint64, w *waiting, now int64) {
	if first := s.out.filtered.entry(w.key); first != nil {
		w = first // a second filter
	}
	from, writer, tool := w.from, w.writer, w.tool
	f := s.out.filtered.add(key, w.source(), now, false)
	f.from, f.writer, f.tool = from, writer, tool
}

// queuedAs finds the id in the answer of the host that took a message: "250 2.0.0 Ok: queued as Q" and "(Q Message accepted
// for delivery". It is nil if there is none.
func queuedAs(text []byte) []byte {
	const postfix, sendmail = "queued as ", " Message accepted for delivery"
	if i := bytes.Index(text, []byte(postfix)); i >= 0 {
		text = text[i+len(postfix):]
		return text[:run(text, anAlnum, 24)]
	}
	if i := bytes.Index(text, []byte(sendmail)); i >= 0 {
		n := i
		for n > 0 && isAlnum(text[n-1]) {
			n--
		}
		return text[n:i]
	}
	return nil
}

// mailedHashes are those of a recipient and of its domain.
func (n *names) mailedHashes(to []byte) (address, domain uint64) {
	at := lastAt(to)
	address = n.recipientHashAt(to, at)
	if at >= 0 {
		domain = n.domains.hash(n.seed, to[at:])
	}
	return address, domain
}
