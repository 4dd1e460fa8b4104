package maillog

import (
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// Options are the settings of a Parser. The zero value works.
type Options struct {
	// Seed goes into the hashes of user names and queue ids. Give every host its own and keep it: hashes and the bytes of
	// Pending mean something only under the seed they were made with.
	Seed uint64
	// MTA is the mail server whose lines are read; lines of all others give no events. The zero value reads them all. It
	// tells them apart by the tag, or by the shape of the line where Exim and Dovecot write files of their own.
	MTA MTA
	// MaxPending bounds each table of messages and sessions, see Pending. Default 65536. An entry takes 56 bytes. The tables
	// of a mail server that is not there take no memory.
	MaxPending int
	// PendingAge is how long a message may take from its first accepted recipient to the queue. Default 30 minutes. Sessions
	// of OpenSMTPD may last twice as long.
	PendingAge time.Duration
	// Traps are looked for among the recipients. They are only read; nil is none.
	Traps *Traps
	// Recipients asks for an event Recipient for each delivery of an accepted message.
	Recipients bool
	// Reporter is the address from which the agent writes to abuse desks. Whoever takes that mail is no friend: an attacker can be the abuse desk
	// of his own network.
	Reporter string
	// Outgoing asks for what became of the mail that our own users, machines and programs send, see Parser.Outgoing.
	Outgoing bool
	// Networks are those of our own machines that send without a login and have public addresses. Only Outgoing asks.
	Networks []netip.Prefix
	// Domains are some of those that this host takes mail for. The parser learns others from the logs. Only Outgoing asks.
	Domains []string
	// Formats read the lines of programs that this package does not know; nil: none.
	Formats *format.Set
	// Several says that there is more than one log, see Parser.Switch. Then a refusal that Exim writes to both its main log
	// and its reject log counts once.
	Several bool
}

// A Parser reads the logs of one host. The lines of each log must come in order, because some lines mean something only
// together with earlier ones. It is for one goroutine at a time.
//
// One Parser reads all logs of a host, such as those of Postfix and Dovecot, or Exim's main and reject log. So it counts
// once what several of them tell. Switch says which log the next lines are from.
type Parser struct {
	shared
	headers headers
	streams streams

	postfix   postfix
	exim      exim
	sendmail  sendmail
	opensmtpd opensmtpd
	dovecot   dovecot
	courier   courier
	formats   formats
}

// shared is what the readers of all mail servers have in common.
type shared struct {
	names
	transit transit  // accepted messages whose recipients are to come
	logins  logins   // failed logins that have counted
	traps   *Traps   // nil if there are none
	relay   lastSeen // RelayDenied, see Event.SameMessage
	out     *outgoing
	told    bool // the line being read tells of an Outgoing, which is out.one
	helps   bool // ... or something that makes later lines clearer
	torn    int  // how many bytes behind it may be a part of it; see maxPath
}

// New returns a parser.
func New(o Options) *Parser {
	if o.MaxPending <= 0 {
		o.MaxPending = 1 << 16
	}
	if o.PendingAge <= 0 {
		o.PendingAge = 30 * time.Minute
	}
	n, age := min(o.MaxPending, 1<<20), int64(o.PendingAge/time.Second)
	p := &Parser{streams: streams{only: stream{mta: o.MTA}}}
	p.streams.now = &p.streams.only
	p.seed, p.headers.seed = o.Seed, o.Seed
	if o.Traps.Len() > 0 {
		p.traps = o.Traps
	}
	p.transit = transit{names: &p.names, traps: p.traps, reporter: strings.ToLower(o.Reporter), recipients: o.Recipients, follows: o.Recipients || o.Outgoing || p.traps != nil}
	p.out = new(outgoing)
	p.transit.out = p.out
	p.transit.init(n, age)
	p.out.wanted, p.out.networks, p.out.domains = o.Outgoing, o.Networks, map[uint64]struct{}{}
	for _, name := range o.Domains {
		p.takesFor([]byte("@" + name))
	}
	p.out.deferred.init(n, age)
	p.out.filtered.init(n, age)
	p.out.scripts.init(n, age)

	p.postfix.shared, p.exim.shared, p.sendmail.shared = &p.shared, &p.shared, &p.shared
	p.opensmtpd.shared, p.dovecot.shared, p.courier.shared = &p.shared, &p.shared, &p.shared
	p.postfix.accepted.init(n, age)
	p.sendmail.refused.init(n, age)
	p.sendmail.senders.init(n, age)
	p.opensmtpd.sessions.init(n, 2*age)
	p.exim.copies.init(n, copyAge)
	p.exim.several = o.Several
	p.formats = formats{shared: &p.shared, set: o.Formats, all: o.Formats.OfLog(""), misfits: map[string][2]int{}}
	p.formats.sessions.init(n, 2*age)
	if o.MTA == Format {
		p.streams.only.own = p.formats.all
	}
	return p
}

// Parse reads one line, with or without its newline, and fills e if the line is an event. It does not change e if it returns
// false. It does not allocate, and its time is linear in the length of the line.
//
// ref is when the line was read, or the modification time of an old file. Stamps of RFC 3164 take their zone and year
// from it: the latest year that puts the stamp not more than a day after ref. A stamp with a zone of its own gives an
// event in UTC.
func (p *Parser) Parse(line []byte, ref time.Time, e *Event) bool {
	p.told, p.helps = false, false
	if s := p.streams.now; s.doubt > 0 {
		s.doubt -= len(line) + 1
		s.last.Kind = None
		return false
	}
	h := header{ref: ref}
	own := p.streams.now.own
	if own != nil && p.headers.ownForm(line, own, &h) {
		return p.event(&h, e)
	}
	if !p.headers.read(line, &h) {
		p.streams.now.last.Kind = None
		return false
	}
	return p.event(&h, e)
}

// Stamp returns when a line was written; false for one without a stamp. It is the time that Parse would give its event.
func (p *Parser) Stamp(line []byte, ref time.Time) (time.Time, bool) {
	h := header{ref: ref}
	if (!p.headers.read(line, &h) || h.kind == stampNone) && (len(line) == 0 || p.headers.anyStamp(line, &h) == 0) {
		return time.Time{}, false
	}
	return p.headers.clock.time(&h)
}

// Helps reports whether the line that Parse read last makes others clearer, although it may tell of no client: PHP's log has only such lines.
func (p *Parser) Helps() bool { return p.told || p.helps }

// event gives the message to the reader of its mail server.
func (p *Parser) event(h *header, e *Event) bool {
	p.setHost(h.host)
	s := p.streams.now
	if h.again {
		return p.repeated(h, e)
	}
	mta := h.role.mta
	if h.mta != Auto {
		mta = h.mta
	}
	if mta == Auto && p.formats.set != nil {
		if h.lines = p.formats.set.OfProgram(h.tag); h.lines != nil {
			mta = Format
		}
	}
	ev := &s.last
	ev.Kind = None
	if mta == Auto && string(h.tag) == "php" {
		if s.mta == PHP || s.mta == Auto && h.stamp != nil {
			p.phpMail(h)
		}
		return false
	}
	if mta == Auto || s.mta != Auto && s.mta != mta || mta == Postfix && !p.postfix.reads(h.role.daemon) {
		return false
	}
	at, ok := p.headers.clock.time(h)
	if !ok {
		return false
	}
	*ev = Event{Count: h.count, MTA: mta, Time: at}
	h.log = s.id
	ok = false
	switch mta {
	case Postfix:
		ok = p.postfix.parse(h, ev)
	case Exim:
		ok = p.exim.parse(h, ev)
	case Sendmail:
		ok = p.sendmail.parse(h, ev)
	case OpenSMTPD:
		ok = p.opensmtpd.parse(h, ev)
	case Dovecot:
		ok = p.dovecot.parse(h, ev)
	case Courier:
		ok = p.courier.parse(h, ev)
	case Format:
		ok = p.formats.parse(h, s, ev)
	}
	p.out.one.MTA = mta
	if p.torn > 0 {
		s.doubt, p.torn = p.torn, 0
	}
	if !ok {
		ev.Kind = None
		return false
	}
	s.login, s.host = h.login, h.host
	if ev.Login != nil && ev.Kind != AuthFailure && ev.Kind != AuthSuccess {
		ev.Login = nil
	}
	if ev.List != nil && ev.Kind != DNSBLReject && !ev.Failed {
		ev.List = nil
	}
	*e = *ev
	if ev.Kind == AuthFailure && len(ev.Login)+len(s.name) > 0 { // it may be repeated, and then this line may be gone
		s.name = append(s.name[:0], ev.Login...)
		ev.Login = nil
	}
	if e.Kind == AuthFailure && !e.Untried {
		p.logins.count(h, e)
	}
	return true
}

// repeated reads "last message repeated N times", which is N more events like the one of the line before. It must be of the
// same host: a syslog server writes the lines of many. What is no offence is not repeated: one message is delivered once.
func (p *Parser) repeated(h *header, e *Event) bool {
	s := p.streams.now
	last := &s.last
	switch last.Kind {
	case None, Delivered, AuthSuccess, Trap, Recipient:
		last.Kind = None
		return false
	}
	if s.host != 0 && s.host != h.host {
		last.Kind = None
		return false
	}
	if h.kind != stampNone || last.Time.IsZero() { // metalog writes no stamp there
		at, ok := p.headers.clock.time(h)
		if !ok {
			last.Kind = None
			return false
		}
		last.Time = at
	}
	last.Count, last.List = h.count, nil // the line with the name of the list may be gone
	*e = *last
	if e.Kind == AuthFailure && len(s.name) > 0 {
		e.Login = s.name
	}
	if h.login = s.login; e.Kind == AuthFailure && !e.Untried {
		p.logins.count(h, e)
	}
	return true
}
