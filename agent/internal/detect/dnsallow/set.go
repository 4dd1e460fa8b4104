// Package dnsallow knows the large senders that must never be blocked automatically, by name. spf:google.com stands for the
// networks in an SPF record (RFC 7208), and domain:yahoo.com for every address with a forward-confirmed reverse name under
// yahoo.com (RFC 8601 section 2.7.3), and host:home.example.net for the addresses of that host (host.go).
//
// SPF records are read once a day. If that fails, or a record has lost more than half of its addresses, the known networks stay;
// after three such days the smaller record is believed. An address stays proved to be in a domain for a day. An IPv6 address
// stands for its /64. All this is kept over restarts.
package dnsallow

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

const (
	refreshEvery = 24 * time.Hour  // give or take a tenth
	retryFirst   = 5 * time.Minute // after a failure, doubling up to retryMost
	retryMost    = 6 * time.Hour
	believeAfter = 3           // so many refreshes in a row must have less than half
	onePatience  = time.Minute // for one SPF record

	provedFor = 24 * time.Hour
	maxProved = 10_000           // addresses that were proved to be in a domain
	saveEvery = 10 * time.Second // if only such addresses are new
)

// Sender is an SPF record, a domain or a host.
type Sender struct {
	Rule   string // as written: spf:google.com, domain:yahoo.com, host:home.example.net
	Preset bool   // from the shipped list
}

// Named says whether s is meant as an allow by name, be it right or wrong.
func Named(s string) bool {
	kind, _, ok := strings.Cut(s, ":")
	return ok && (kind == "spf" || kind == "domain" || kind == "host")
}

// Parse reads "spf:NAME", "domain:NAME" or "host:NAME".
func Parse(s string) (Sender, error) {
	if !Named(s) {
		return Sender{}, fmt.Errorf("%.80q is neither spf:NAME, domain:NAME nor host:NAME", s)
	}
	kind, name, _ := strings.Cut(s, ":")
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	switch labels, ok := dns.IsDomainName(name); {
	case !ok || name == "" || strings.HasSuffix(name, ".") || strings.ContainsFunc(name, func(r rune) bool {
		return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '-' || r == '_' || r == '.')
	}):
		return Sender{}, fmt.Errorf("%.80q is no DNS name", name)
	case labels < 2:
		return Sender{}, fmt.Errorf("%q is a top-level domain", name)
	}
	return Sender{Rule: kind + ":" + name}, nil
}

func (s Sender) spf() (string, bool)    { return strings.CutPrefix(s.Rule, "spf:") }
func (s Sender) host() (string, bool)   { return strings.CutPrefix(s.Rule, "host:") }
func (s Sender) domain() (string, bool) { return strings.CutPrefix(s.Rule, "domain:") }

// Range is a prefix that must not be blocked automatically, and the rule that says so.
type Range struct {
	Prefix netip.Prefix
	Rule   string
}

// Options configure a Set.
type Options struct {
	Senders  []Sender
	Resolver Resolver
	Saved    []byte // what Save returned before the restart
	// Changed is called when the result of Ranges has changed.
	Changed func()
	Now     func() time.Time
	Log     *slog.Logger
}

// Set has the senders and their networks. Its methods may be called at the same time.
type Set struct {
	o    Options
	wake chan struct{} // Run has other rules to look after

	mu      sync.Mutex // guards what follows
	list    []Sender
	domains []string // domain: rules, without the prefix
	asked   []*expanded
	proved  map[netip.Addr]proof
	dirty   bool
	newly   bool      // an address was proved since the last Save
	failed  []failure // since the last logFailures
	saved   time.Time
}

// expanded is an spf: or host: rule, with the ranges that the DNS named last.
type expanded struct {
	Sender
	name   string
	ranges []netip.Prefix
	at     time.Time // of the last good expansion
	next   time.Time
	wait   time.Duration // after a failure
	fewer  int           // refreshes in a row with less than half of the addresses
	err    string
	notes  []string
}

type proof struct {
	rule  string
	until time.Time
}

// network is what an address is remembered as.
func network(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

// New returns a Set. Run refreshes it.
func New(o Options) *Set {
	if o.Now == nil {
		o.Now = time.Now
	}
	s := &Set{o: o, wake: make(chan struct{}, 1), proved: map[netip.Addr]proof{}}
	var saved file
	if err := json.Unmarshal(o.Saved, &saved); len(o.Saved) > 0 && (err != nil || saved.Version != fileVersion) {
		o.Log.Warn("the ranges of allowed senders in the state file cannot be read; they are asked for anew", "error", err)
		saved = file{}
	}
	s.useLocked(o.Senders, saved.Senders)
	for a, was := range saved.Proved {
		left := was.Until.Sub(o.Now())
		d, ok := strings.CutPrefix(was.Rule, "domain:")
		if ok && slices.Contains(s.domains, d) && left > 0 && left <= provedFor && a == network(a).Addr() && !a.Is4In6() && len(s.proved) < maxProved {
			s.proved[a] = proof{was.Rule, was.Until}
		}
	}
	return s
}

// Ranges returns all known ranges, and behind them the addresses that were proved to be in a domain.
func (s *Set) Ranges() []Range {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Range
	for _, e := range s.asked {
		for _, p := range e.ranges {
			list = append(list, Range{p, e.Rule})
		}
	}
	n, now := len(list), s.o.Now()
	for a, p := range s.proved {
		if now.Before(p.until) {
			list = append(list, Range{network(a), p.rule})
		}
	}
	slices.SortFunc(list[n:], func(a, b Range) int { return a.Prefix.Compare(b.Prefix) })
	return list
}

// Covers returns the rule for an address, if one is known.
func (s *Set) Covers(a netip.Addr) (rule string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p, ok := s.proved[network(a).Addr()]; ok && s.o.Now().Before(p.until) {
		return p.rule, true
	}
	for _, e := range s.asked {
		i, found := slices.BinarySearchFunc(e.ranges, a, func(p netip.Prefix, a netip.Addr) int { return p.Addr().Compare(a) })
		if found || i > 0 && e.ranges[i-1].Contains(a) {
			return e.Rule, true
		}
	}
	return "", false
}

// ByName says whether there are domain: rules, which need reverse names.
func (s *Set) ByName() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.domains) > 0
}

// ByNetwork says whether there are spf: or host: rules.
func (s *Set) ByNetwork() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.asked) > 0
}

// Learn takes in the reverse names of a source. It returns the rule that holds for them, and whether that is new.
func (s *Set) Learn(a netip.Addr, n *resolve.Names) (rule string, news bool) {
	a = a.Unmap()
	if n.State != resolve.StateVerified {
		return "", false // an earlier proof stays valid until it ends, because the DNS may fail
	}
	if rule, news = s.prove(network(a).Addr(), n.Verified); news && s.o.Changed != nil {
		s.o.Changed()
	}
	return rule, news
}

func (s *Set) prove(a netip.Addr, names []string) (rule string, news bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.domains {
		if slices.ContainsFunc(names, func(name string) bool { return under(name, d) }) {
			rule = "domain:" + d
			break
		}
	}
	if rule == "" {
		return "", false
	}
	now := s.o.Now()
	was, known := s.proved[a]
	if !known && len(s.proved) >= maxProved {
		s.forgetLocked(now)
	}
	s.proved[a], s.newly = proof{rule, now.Add(provedFor)}, true
	return rule, !known || was.rule != rule || !now.Before(was.until)
}

// forgetLocked makes room. It drops the proofs that have ended, or at least the hundredth of all that ends first.
func (s *Set) forgetLocked(now time.Time) {
	type aged struct {
		a     netip.Addr
		until time.Time
	}
	all := make([]aged, 0, len(s.proved))
	for a, p := range s.proved {
		all = append(all, aged{a, p.until})
	}
	slices.SortFunc(all, func(x, y aged) int { return cmp.Or(x.until.Compare(y.until), x.a.Compare(y.a)) })
	for i, x := range all {
		if i >= maxProved/100 && x.until.After(now) {
			break
		}
		delete(s.proved, x.a)
	}
}

// under says whether a name is a domain or a name under it.
func under(name, domain string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	front, ok := strings.CutSuffix(name, domain)
	return ok && (front == "" || front[len(front)-1] == '.')
}

// Run refreshes what is due until ctx ends.
func (s *Set) Run(ctx context.Context) {
	for {
		e, at := s.due()
		if e == nil {
			select {
			case <-ctx.Done():
				return
			case <-s.wake:
			}
			continue
		}
		if wait := at.Sub(s.o.Now()); wait > 0 {
			s.logFailures()
			t := time.NewTimer(min(wait, time.Hour)) // the clock may be set meanwhile
			select {
			case <-ctx.Done():
				t.Stop()
				return
			case <-s.wake:
				t.Stop()
			case <-t.C:
			}
			continue
		}
		s.refresh(ctx, e)
		if ctx.Err() != nil {
			return
		}
	}
}

// due returns the rule to refresh next, and when.
func (s *Set) due() (*expanded, time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var next *expanded
	for _, e := range s.asked {
		if next == nil || e.next.Before(next.next) {
			next = e
		}
	}
	if next == nil {
		return nil, time.Time{}
	}
	return next, next.next
}

func (s *Set) refresh(ctx context.Context, e *expanded) {
	one, cancel := context.WithTimeout(ctx, onePatience)
	got, err := Look(one, s.o.Resolver, e.Sender)
	cancel()
	if ctx.Err() != nil {
		return
	}
	if s.take(e, got, err) && s.o.Changed != nil {
		s.o.Changed()
	}
}

// take decides whether to believe the result of Expand. It says whether the ranges have changed.
func (s *Set) take(e *expanded, got Expansion, err error) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.o.Now()
	e.notes = got.Notes
	if _, host := e.host(); host {
		return s.takeHostLocked(e, got, err)
	}
	// A domain that allows nobody any more has told so. The shipped ranges stay, because the answer may be a wrong resolver's.
	none := errors.Is(err, errNobody) && !e.at.IsZero() && len(e.ranges) > 0
	if err != nil && !none {
		e.wait = min(max(2*e.wait, retryFirst), retryMost)
		e.next = now.Add(jitter(e.wait))
		s.failLocked(e, err)
		return false
	}
	e.wait, e.next = 0, now.Add(jitter(refreshEvery))
	if !e.at.IsZero() && half(e.ranges, got.Ranges) { // the shipped ranges may be old, and do not count here
		if e.fewer++; e.fewer < believeAfter {
			e.err = fmt.Sprintf("the last answer names less than half of what was known (%d ranges, now %d): believed if it stays so for %d days", len(e.ranges), len(got.Ranges), believeAfter)
			s.o.Log.Warn(e.err, "rule", e.Rule)
			s.dirty = true
			return false
		}
	}
	e.err, e.fewer, e.at, s.dirty = "", 0, now, true
	if none {
		e.err = err.Error()
	}
	changed = !slices.Equal(e.ranges, got.Ranges)
	e.ranges = got.Ranges
	return changed
}

func (s *Set) failLocked(e *expanded, err error) {
	if text := err.Error(); e.err != text {
		e.err = text
		s.failed = append(s.failed, failure{e.Rule, text})
	}
}

// failure is a rule that could not be refreshed, and why.
type failure struct{ rule, why string }

// logFailures logs the rules that could not be refreshed, in one line, because without the DNS it is all of them.
func (s *Set) logFailures() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.failed) == 0 {
		return
	}
	first := s.failed[0]
	s.o.Log.Info("allowed senders whose ranges could not be refreshed; what was known of them stays",
		"rules", len(s.failed), "of", len(s.asked), "first", first.rule, "error", first.why, "hint", "mxshieldctl allow list shows all")
	s.failed = nil
}

func jitter(d time.Duration) time.Duration {
	return d - d/10 + time.Duration(rand.Int64N(int64(d/5)+1))
}

// half says whether now has less than half of the addresses of old, in either address family.
func half(old, now []netip.Prefix) bool {
	a4, a6 := size(old)
	b4, b6 := size(now)
	return b4 < a4/2 || b6 < a6/2
}

// size counts IPv4 addresses and IPv6 /64s.
func size(list []netip.Prefix) (v4, v6 float64) {
	for _, p := range list {
		if p.Addr().Is4() {
			v4 += math.Exp2(float64(32 - p.Bits()))
		} else {
			v6 += math.Exp2(float64(max(64-p.Bits(), 0)))
		}
	}
	return v4, v6
}

// Status describes one rule.
type Status struct {
	Rule      string
	Preset    bool
	Ranges    int // for a domain: the addresses that were proved to be in it
	Refreshed time.Time
	Next      time.Time
	Error     string
	Notes     []string // parts of an SPF record that are ignored, and why
}

// Status returns the rules in their order in Options, spf: rules first.
func (s *Set) Status() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Status
	for _, e := range s.asked {
		list = append(list, Status{Rule: e.Rule, Preset: e.Preset, Ranges: len(e.ranges), Refreshed: e.at, Next: e.next, Error: e.err, Notes: e.notes})
	}
	n, now := map[string]int{}, s.o.Now()
	for _, p := range s.proved {
		if now.Before(p.until) {
			n[p.rule]++
		}
	}
	for _, snd := range s.list {
		if _, ok := snd.domain(); ok {
			list = append(list, Status{Rule: snd.Rule, Preset: snd.Preset, Ranges: n[snd.Rule]})
		}
	}
	return list
}
