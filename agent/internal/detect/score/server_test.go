package score

import (
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var (
	t0  = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	src = netip.MustParseAddr("198.51.100.7") // whom the stories are about
)

// A server is a mail server in a test: the score, and the blocks that came of it. Its clock moves with wait.
type server struct {
	*Scorer
	now    time.Time
	blocks []Verdict
	spared []Verdict // those that would have hurt others
	next   int       // the number of the next name that nobody has used yet
}

func newServer() *server {
	x := &server{now: t0, next: 1e6}
	x.use(DefaultConfig())
	return x
}

func (x *server) use(cfg Config) {
	cfg.Blocked = x.blocked
	x.Scorer = New(cfg)
}

func (x *server) blocked(p netip.Prefix, scope block.Scope, now time.Time) bool {
	for _, v := range x.blocks {
		if v.Scope >= scope && v.Prefix.Bits() <= p.Bits() && v.Prefix.Contains(p.Addr()) && now.Before(v.Until) {
			return true
		}
	}
	return false
}

func (x *server) wait(d time.Duration) { x.now = x.now.Add(d) }

// see takes in an event of now, by default one of src, and blocks whom the score wants to be blocked, as the agent does.
func (x *server) see(e maillog.Event) {
	if !e.Source.IsValid() {
		e.Source = src
	}
	e.Time, e.Count = x.now, max(1, e.Count)
	if v, ok := x.Observe(&e, x.now); ok {
		x.judged(v)
	}
}

func (x *server) judged(v Verdict) {
	if x.Hurts(v.Prefix, v.Scope, x.now) != "" {
		x.spared = append(x.spared, v)
		return
	}
	x.blocks = append(x.blocks, v)
	x.Entered(&v)
}

// name is the hash of a login name, of a sender's domain or of a recipient, another one for each n. 0 stays what it is: no name.
func name(n int) uint64 {
	x := uint64(n) * 0x9e3779b97f4a7c15
	x = (x ^ x>>29) * 0xbf58476d1ce4e5b9
	return x ^ x>>32
}

// at is the hash of a recipient at a domain, as RelayDenied has it.
func at(domain, n int) uint64 { return name(n)&^0xffffffff | name(domain)>>32 }

// each does something n times, with a pause behind each time.
func (x *server) each(n int, pause time.Duration, do func(i int)) {
	for i := range n {
		do(i)
		x.wait(pause)
	}
}

// do lets src do the same thing n times, each time with another name.
func (x *server) do(k maillog.Kind, n int, pause time.Duration) {
	x.each(n, pause, func(int) {
		x.next++
		x.see(maillog.Event{Kind: k, User: name(x.next), Submission: k == maillog.AuthFailure})
	})
}

// guess lets src write to somebody who is not here.
func (x *server) guess(whom int) {
	x.see(maillog.Event{Kind: maillog.UnknownRecipient, User: name(whom)})
}

// relays lets src write to a recipient whose mail the server does not take.
func (x *server) relays(domain, whom int) {
	x.see(maillog.Event{Kind: maillog.RelayDenied, User: at(domain, whom)})
}

// ownDomain is the number of the domain whose mail the server takes.
const ownDomain = 999

// mail lets a message of a source reach somebody.
func (x *server) mail(from netip.Addr, reader int) {
	x.see(maillog.Event{Kind: maillog.Delivered, Source: from, User: name(77)})
	x.see(maillog.Event{Kind: maillog.Recipient, Source: from, User: name(reader), Asked: at(ownDomain, reader)})
}

// write lets somebody of ours, who logs in, write to src.
func (x *server) write(who int) {
	x.see(maillog.Event{Kind: maillog.Written, User: name(who + 1), Submission: true, Asked: at(700, 1)})
}

// login lets somebody log in from src, or try to.
func (x *server) login(who int, ok bool) {
	k := maillog.AuthFailure
	if ok {
		k = maillog.AuthSuccess
	}
	x.see(maillog.Event{Kind: k, User: name(who), Submission: true})
}

// others lets n messages come from fifty other senders, in the last minutes: who is alone with his mail is never blocked.
func (x *server) others(n int) {
	for i := range n {
		x.mail(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), 500+i%50)
	}
}

// account is what `why` says of src.
func (x *server) account() string {
	a, _ := x.Lookup(src, x.now)
	words := []string{a.Evidence.Words()}
	for _, c := range a.Evidence.Charges() {
		words = append(words, c.Words())
	}
	return strings.Join(words, "; ")
}
