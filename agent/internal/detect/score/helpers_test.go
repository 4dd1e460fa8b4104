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
	src = netip.MustParseAddr("198.51.100.7") // default source of test events
)

// A server simulates a mail server: it holds a scorer, the resulting blocks, and a clock that wait advances.
type server struct {
	*Scorer
	now      time.Time
	blocks   []Verdict
	exempted []Verdict // verdicts dropped because of collateral damage
	nextName int       // counter for generating unused names
}

func newServer() *server {
	x := &server{now: t0, nextName: 1e6}
	x.configure(DefaultConfig())
	return x
}

func (x *server) configure(cfg Config) {
	cfg.Blocked = x.isBlocked
	x.Scorer = New(cfg)
}

func (x *server) isBlocked(p netip.Prefix, scope block.Scope, now time.Time) bool {
	for _, v := range x.blocks {
		if v.Scope >= scope && v.Prefix.Bits() <= p.Bits() && v.Prefix.Contains(p.Addr()) && now.Before(v.Until) {
			return true
		}
	}
	return false
}

// Reset calls ResetMany for one prefix.
func (s *Scorer) Reset(p netip.Prefix) int { return s.ResetMany([]netip.Prefix{p}) }

func (x *server) wait(d time.Duration) { x.now = x.now.Add(d) }

// observe scores an event at the current time and enforces any verdict, as the agent does. The source defaults to src.
func (x *server) observe(e maillog.Event) {
	if !e.Source.IsValid() {
		e.Source = src
	}
	e.Time = x.now
	e.Count = max(1, e.Count)
	if v, ok := x.Observe(&e, x.now); ok {
		x.enforce(v)
	}
}

func (x *server) enforce(v Verdict) {
	if x.CheckCollateral(v.Prefix, v.Scope, x.now) != "" {
		x.exempted = append(x.exempted, v)
		return
	}
	x.blocks = append(x.blocks, v)
	x.RecordBlock(&v)
}

// nameHash returns a distinct hash for each n, for use as a login name, sender domain or recipient. nameHash(0) is 0,
// which means that the name is not logged.
func nameHash(n int) uint64 {
	x := uint64(n) * 0x9e3779b97f4a7c15
	x = (x ^ x>>29) * 0xbf58476d1ce4e5b9
	return x ^ x>>32
}

// addressAt returns the hash of recipient n at a domain, in the format of RelayDenied events.
func addressAt(domain, n int) uint64 { return nameHash(n)&^0xffffffff | nameHash(domain)>>32 }

// repeat calls do n times, and advances the clock by pause after each call.
func (x *server) repeat(n int, pause time.Duration, do func(i int)) {
	for i := range n {
		do(i)
		x.wait(pause)
	}
}

// emit generates n events of kind k from src, each with a new name.
func (x *server) emit(k maillog.Kind, n int, pause time.Duration) {
	x.repeat(n, pause, func(int) {
		x.nextName++
		x.observe(maillog.Event{Kind: k, User: nameHash(x.nextName), Submission: k == maillog.AuthFailure})
	})
}

// tryRecipient makes src send mail to an unknown recipient.
func (x *server) tryRecipient(recipient int) {
	x.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(recipient)})
}

// tryRelay makes src attempt to relay to a recipient at an external domain.
func (x *server) tryRelay(domain, recipient int) {
	x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(domain, recipient)})
}

// ownDomain is the number of the test server's local domain.
const ownDomain = 999

// deliver simulates the delivery of a message from a source to a local recipient.
func (x *server) deliver(from netip.Addr, recipient int) {
	x.observe(maillog.Event{Kind: maillog.Delivered, Source: from, User: nameHash(77)})
	x.observe(maillog.Event{
		Kind:          maillog.Recipient,
		Source:        from,
		User:          nameHash(recipient),
		OrigRecipient: addressAt(ownDomain, recipient),
	})
}

// sendOutbound makes an authenticated local user send mail to src.
func (x *server) sendOutbound(user int) {
	x.observe(maillog.Event{Kind: maillog.OutboundDelivery, User: nameHash(user + 1), Submission: true, OrigRecipient: addressAt(700, 1)})
}

// login simulates a successful or failed login from src.
func (x *server) login(user int, ok bool) {
	k := maillog.AuthFailure
	if ok {
		k = maillog.AuthSuccess
	}
	x.observe(maillog.Event{Kind: k, User: nameHash(user), Submission: true})
}

// addBackgroundMail delivers n messages from fifty other senders. Tests need this because the only sender of a host is
// exempt from blocks.
func (x *server) addBackgroundMail(n int) {
	for i := range n {
		x.deliver(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 50)}), 500+i%50)
	}
}

// explain returns the evidence for src as the `why` command would show it.
func (x *server) explain() string {
	a, _ := x.Lookup(src, x.now)
	words := []string{a.Evidence.Describe()}
	for _, c := range a.Evidence.Breakdowns() {
		words = append(words, c.Describe())
	}
	return strings.Join(words, "; ")
}
