package score

import (
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

var (
	t0  = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	src = netip.MustParseAddr("198.51.100.7") // default source of test events
)

const (
	day     = 24 * time.Hour
	noPause = time.Duration(0)
)

// Tests identify mailboxes, login names and domains by numbers, which nameHash converts to the hashes of an event.
const (
	unloggedName = 0   // a name that the log line does not contain
	senderDomain = 77  // sender domain of the mail that a test delivers
	remoteDomain = 700 // domain to which local users send mail
	ownDomain    = 999 // local domain of the test server

	firstUnusedName = 1_000_000 // above all numbers that tests choose themselves
)

// nthAddr returns address number i of 198.18.0.0/16.
func nthAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }

// wantEqual checks one value, which the argument what describes.
func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}

// blockDuration returns the duration of the block that a verdict asks for.
func blockDuration(v Verdict) time.Duration { return v.Until.Sub(v.Since).Round(time.Second) }

// A server simulates a mail server: it holds a scorer, the resulting blocks, and a clock that wait advances.
type server struct {
	*Scorer
	now      time.Time
	blocks   []Verdict
	exempted []Verdict // verdicts dropped because of collateral damage
	nextName int       // counter for generating unused names

	last Observation // result of the last call of observe
}

func newServer() *server {
	srv := &server{now: t0, nextName: firstUnusedName}
	srv.configure(DefaultConfig())
	return srv
}

// scoreRateLimits resets the server with a config that gives points for rate limit hits, which have none by default.
func (srv *server) scoreRateLimits() {
	cfg := DefaultConfig()
	cfg.Weights[maillog.RateLimit] = maillog.RateLimit.Info().Weight
	srv.configure(cfg)
}

// newServerWithOtherSenders returns a server that has so much mail from other sources that src is not exempt from
// blocks as a major sender.
func newServerWithOtherSenders() *server {
	srv := newServer()
	srv.addBackgroundMail(300)
	return srv
}

// configure replaces the scorer with an empty one that has the given configuration.
func (srv *server) configure(cfg Config) {
	cfg.Blocked = srv.isBlocked
	srv.Scorer = New(cfg)
}

// isBlocked reports whether one of the server's blocks covers p and the ports of scope.
func (srv *server) isBlocked(p netip.Prefix, scope block.Scope, now time.Time) bool {
	for _, v := range srv.blocks {
		covers := v.Prefix.Bits() <= p.Bits() && v.Prefix.Contains(p.Addr())
		if covers && v.Scope >= scope && now.Before(v.Until) {
			return true
		}
	}
	return false
}

// Observe calls ObserveInto and returns the verdict, if there is one.
func (s *Scorer) Observe(e *maillog.Event, now time.Time) (v Verdict, ok bool) {
	result := s.ObserveInto(e, now, &v)
	return v, result.HasVerdict
}

// Reset calls ResetMany for one prefix.
func (s *Scorer) Reset(p netip.Prefix) { s.ResetMany([]netip.Prefix{p}) }

// countOffenders returns the number of sources with penalty points or earlier blocks.
func (s *Scorer) countOffenders() (n int) {
	for slot := range s.sources.usedSlots {
		if r := s.sources.recordAt(slot); r.highestScore() > 0 || r.priorBlocks > 0 {
			n++
		}
	}
	return n
}

func (srv *server) wait(d time.Duration) { srv.now = srv.now.Add(d) }

// observe scores an event at the current time and enforces any verdict, as the agent does. The source defaults to src.
func (srv *server) observe(e maillog.Event) {
	if !e.Source.IsValid() {
		e.Source = src
	}
	e.Time = srv.now
	e.Count = max(1, e.Count)

	var v Verdict
	srv.last = srv.ObserveInto(&e, srv.now, &v)
	srv.enforceIf(v, srv.last.HasVerdict)
}

// enforce turns a verdict into a block, unless its source is exempt.
func (srv *server) enforce(v Verdict) {
	if srv.CheckCollateral(v.Prefix, v.Scope, srv.now) != "" {
		srv.exempted = append(srv.exempted, v)
		return
	}
	srv.blocks = append(srv.blocks, v)
	srv.RecordBlock(&v)
}

// enforceIf enforces the verdict v if ok is true.
func (srv *server) enforceIf(v Verdict, ok bool) {
	if ok {
		srv.enforce(v)
	}
}

// verdicts returns the number of verdicts so far, including those on exempt sources.
func (srv *server) verdicts() int { return len(srv.blocks) + len(srv.exempted) }

// wantBlocks ends the test unless there have been n blocks.
func (srv *server) wantBlocks(t *testing.T, when string, n int) {
	t.Helper()
	if len(srv.blocks) != n {
		t.Fatalf("%s: got %d blocks %v, want %d; evidence: %s",
			when, len(srv.blocks), srv.blockedPrefixes(), n, srv.explain())
	}
}

func (srv *server) blockedPrefixes() (list []netip.Prefix) {
	for _, v := range srv.blocks {
		list = append(list, v.Prefix)
	}
	return list
}

// status returns the current status of src.
func (srv *server) status() SourceStatus {
	status, _ := srv.Lookup(src, srv.now)
	return status
}

// newName returns the hash of a name that has not been used before.
func (srv *server) newName() uint64 {
	srv.nextName++
	return nameHash(srv.nextName)
}

// offend generates an event of kind k from the given address, with a new name.
func (srv *server) offend(k maillog.Kind, from netip.Addr) {
	srv.observe(maillog.Event{Kind: k, Source: from, User: srv.newName(), Submission: k == maillog.AuthFailure})
}

// attemptsUntilBlocked calls try once per simulated second, and returns the number of calls until a block is made.
// It gives up at 5,000.
func (srv *server) attemptsUntilBlocked(try func()) (n int) {
	for n = 1; n < 5000; n++ {
		try()
		if len(srv.blocks) > 0 {
			break
		}
		srv.wait(time.Second)
	}
	return n
}

// logRecipient logs that a message from src, which was addressed to the local recipient alias, has reached a mailbox.
func (srv *server) logRecipient(mailbox, alias int) {
	srv.observe(maillog.Event{
		Kind:          maillog.Recipient,
		User:          nameHash(mailbox),
		OrigRecipient: addressAt(ownDomain, alias),
	})
}

// nameHash returns a distinct hash for each n, for use as a login name, sender domain or recipient.
// nameHash(unloggedName) is 0.
func nameHash(n int) uint64 {
	// The multiplications and shifts spread consecutive numbers over all 64 bits.
	h := uint64(n) * 0x9e3779b97f4a7c15
	h = (h ^ h>>29) * 0xbf58476d1ce4e5b9
	return h ^ h>>32
}

// domainHash returns the 32-bit hash of a domain.
func domainHash(domain int) uint64 { return nameHash(domain) >> 32 }

// addressAt returns the hash of recipient n at a domain. The upper 32 bits identify the recipient, and the lower 32
// bits the domain.
func addressAt(domain, n int) uint64 {
	upperBits := nameHash(n) &^ math.MaxUint32
	return upperBits | domainHash(domain)
}

// repeat calls do n times, and advances the clock by pause after each call.
func (srv *server) repeat(n int, pause time.Duration, do func(i int)) {
	for i := range n {
		do(i)
		srv.wait(pause)
	}
}

// emit generates n events of kind k from src, each with a new name.
func (srv *server) emit(k maillog.Kind, n int, pause time.Duration) {
	srv.repeat(n, pause, func(int) { srv.offend(k, src) })
}

// tryRecipient makes src send mail to an unknown recipient.
func (srv *server) tryRecipient(recipient int) {
	srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(recipient)})
}

// tryRelay makes src attempt to relay to a recipient at an external domain.
func (srv *server) tryRelay(domain, recipient int) {
	srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(domain, recipient)})
}

// deliverToMailbox simulates the delivery of a message from a source to a local recipient.
func (srv *server) deliverToMailbox(from netip.Addr, recipient int) {
	srv.observe(maillog.Event{Kind: maillog.Delivered, Source: from, User: nameHash(senderDomain)})
	srv.observe(maillog.Event{
		Kind:          maillog.Recipient,
		Source:        from,
		User:          nameHash(recipient),
		OrigRecipient: addressAt(ownDomain, recipient),
	})
}

// sendOutbound makes an authenticated local user send mail to src.
func (srv *server) sendOutbound(user int) {
	srv.observe(maillog.Event{
		Kind:          maillog.OutboundDelivery,
		User:          nameHash(user + 1),
		Submission:    true,
		OrigRecipient: addressAt(remoteDomain, 1),
	})
}

// logInAs simulates a successful login from src.
func (srv *server) logInAs(user int) { srv.logInFrom(src, user) }

// logInFrom simulates a successful login from the given address.
func (srv *server) logInFrom(a netip.Addr, user int) {
	srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: a, User: nameHash(user), Submission: true})
}

// failLoginAs simulates a failed login from src.
func (srv *server) failLoginAs(user int) {
	srv.observe(maillog.Event{Kind: maillog.AuthFailure, User: nameHash(user), Submission: true})
}

// addBackgroundMail delivers n messages from fifty other senders. Tests need this because the only sender of a host is
// exempt from blocks.
func (srv *server) addBackgroundMail(n int) {
	const senders, firstMailbox = 50, 500
	for i := range n {
		sender := netip.AddrFrom4([4]byte{203, 0, 113, byte(i % senders)})
		srv.deliverToMailbox(sender, firstMailbox+i%senders)
	}
}

// explain returns the evidence for src as the `why` command would show it.
func (srv *server) explain() string {
	evidence := srv.status().Evidence
	words := []string{evidence.Describe()}
	for _, breakdown := range evidence.Breakdowns() {
		words = append(words, breakdown.Describe())
	}
	return strings.Join(words, "; ")
}
