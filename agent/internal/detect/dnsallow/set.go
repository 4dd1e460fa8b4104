// Package dnsallow maintains the DNS-based allowlist: senders, identified by name, that must never be blocked
// automatically. There are three kinds of rules:
//
//   - spf:google.com allows the networks in an SPF record (RFC 7208).
//   - domain:yahoo.com allows every address with forward-confirmed reverse DNS (FCrDNS) under yahoo.com (RFC 8601
//     section 2.7.3).
//   - host:home.example.net allows the addresses of that host (host.go).
//
// SPF records are refreshed once a day. If a refresh fails, or a record has lost more than half of its addresses, the
// previous networks are kept. A smaller record is accepted on the third consecutive day. An FCrDNS match is valid for a
// day. An IPv6 address stands for its /64. All of this state is persisted across restarts.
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

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

const (
	refreshInterval = 24 * time.Hour  // time between refreshes of an SPF record, with 10% jitter
	minRetryDelay   = 5 * time.Minute // delay after a failure; doubles up to maxRetryDelay
	maxRetryDelay   = 6 * time.Hour
	// A refresh result that lacks over half of a rule's addresses is accepted only after shrinkConfirmations such
	// results in a row.
	shrinkConfirmations = 3
	expandTimeout       = time.Minute // time limit for expanding one SPF record

	verifiedTTL      = 24 * time.Hour
	maxVerifiedAddrs = 10_000           // maximum number of remembered FCrDNS matches for domain: rules
	saveInterval     = 10 * time.Second // minimum time between saves if only FCrDNS matches were added
)

// Range is a prefix that must not be blocked automatically, with the rule that allows it.
type Range struct {
	Prefix netip.Prefix
	Rule   string
}

// Options configure a Set.
type Options struct {
	Senders  []config.DNSAllow
	Resolver Resolver
	Saved    []byte // state that Save returned before the restart
	// OnChange is called when the result of Ranges has changed.
	OnChange func()
	Now      func() time.Time
	Log      *slog.Logger
}

// Set holds the allowlist rules and the networks that they resolve to. It is safe for concurrent use.
type Set struct {
	opts Options
	wake chan struct{} // wakes Run when the rules change

	mu            sync.Mutex // guards the fields below
	senders       []config.DNSAllow
	domains       []string // domain names of the domain: rules
	rangeRules    []*rangeRule
	verifiedAddrs map[netip.Addr]domainMatch
	dirty         bool
	verifiedDirty bool             // whether an address was verified since the last Save
	failures      []refreshFailure // refresh failures since the last call of logFailures
	savedAt       time.Time
}

// rangeRule is an spf: or host: rule with the ranges that it last resolved to.
type rangeRule struct {
	config.DNSAllow
	name        string
	ranges      []netip.Prefix
	refreshedAt time.Time // time of the last successful expansion
	nextRefresh time.Time
	retryDelay  time.Duration // current retry delay after a failure
	shrinkCount int           // consecutive refreshes that returned less than half of the known addresses
	lastError   string
	warnings    []string
}

type domainMatch struct {
	rule      string
	expiresAt time.Time
}

// sourcePrefix returns the prefix under which a is stored: a /32 for IPv4 or a /64 for IPv6.
func sourcePrefix(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

// New returns a Set. Call Run to keep it up to date.
func New(o Options) *Set {
	if o.Now == nil {
		o.Now = time.Now
	}
	s := &Set{opts: o, wake: make(chan struct{}, 1), verifiedAddrs: map[netip.Addr]domainMatch{}}
	var saved savedState
	if err := json.Unmarshal(o.Saved, &saved); len(o.Saved) > 0 && (err != nil || saved.Version != stateFormatVersion) {
		o.Log.Warn("cannot read the resolved DNS-based allowlist entries from the state file; looking them up again", "error", err)
		saved = savedState{}
	}
	s.setRulesLocked(o.Senders, saved.Senders)
	for a, was := range saved.Verified {
		left := was.ExpiresAt.Sub(o.Now()) // slightly more than verifiedTTL if the clock was set back a little
		d, ok := strings.CutPrefix(was.Rule, "domain:")
		if ok && slices.Contains(s.domains, d) && left > 0 && left <= verifiedTTL+time.Hour && a == sourcePrefix(a).Addr() && !a.Is4In6() && len(s.verifiedAddrs) < maxVerifiedAddrs {
			s.verifiedAddrs[a] = domainMatch{was.Rule, was.ExpiresAt}
		}
	}
	return s
}

// Ranges returns the ranges of all spf: and host: rules, followed by the addresses verified for domain: rules.
func (s *Set) Ranges() []Range {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Range
	for _, e := range s.rangeRules {
		for _, p := range slices.Concat(e.ranges, forwardingRanges[e.Rule]) {
			list = append(list, Range{p, e.Rule})
		}
	}
	n := len(list)
	now := s.opts.Now()
	for a, p := range s.verifiedAddrs {
		if now.Before(p.expiresAt) {
			list = append(list, Range{sourcePrefix(a), p.rule})
		}
	}
	slices.SortFunc(list[n:], func(a, b Range) int { return a.Prefix.Compare(b.Prefix) })
	return list
}

// Covers returns the rule that allows a, if there is one. It makes no DNS query.
func (s *Set) Covers(a netip.Addr) (rule string, ok bool) {
	if netkey.IsTranslated(a) {
		a = netkey.Untranslate(a)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if p, ok := s.verifiedAddrs[sourcePrefix(a).Addr()]; ok && s.opts.Now().Before(p.expiresAt) {
		return p.rule, true
	}
	for _, e := range s.rangeRules {
		i, found := slices.BinarySearchFunc(e.ranges, a, func(p netip.Prefix, a netip.Addr) int { return p.Addr().Compare(a) })
		if found || i > 0 && e.ranges[i-1].Contains(a) {
			return e.Rule, true
		}
		if slices.ContainsFunc(forwardingRanges[e.Rule], func(p netip.Prefix) bool { return p.Contains(a) }) {
			return e.Rule, true
		}
	}
	return "", false
}

// NeedsReverseDNS reports whether there are domain: rules, which need reverse DNS lookups.
func (s *Set) NeedsReverseDNS() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.domains) > 0
}

// HasRangeRules reports whether there are spf: or host: rules.
func (s *Set) HasRangeRules() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.rangeRules) > 0
}

// ObserveNames matches the reverse DNS names of a source against the domain: rules. It returns the matching rule and
// reports whether the match is new.
func (s *Set) ObserveNames(a netip.Addr, n *resolve.Names) (rule string, isNew bool) {
	a = netkey.Untranslate(a)
	if n.State != resolve.StateVerified {
		return "", false // an earlier match stays valid until it expires, because DNS may fail temporarily
	}
	rule, isNew = s.recordDomainMatch(sourcePrefix(a).Addr(), n.Verified)
	if isNew && s.opts.OnChange != nil {
		s.opts.OnChange()
	}
	return rule, isNew
}

func (s *Set) recordDomainMatch(a netip.Addr, names []string) (rule string, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.domains {
		if slices.ContainsFunc(names, func(name string) bool { return inDomain(name, d) }) {
			rule = "domain:" + d
			break
		}
	}
	if rule == "" {
		return "", false
	}
	now := s.opts.Now()
	was, known := s.verifiedAddrs[a]
	if !known && len(s.verifiedAddrs) >= maxVerifiedAddrs {
		s.evictVerifiedLocked(now)
	}
	s.verifiedAddrs[a] = domainMatch{rule, now.Add(verifiedTTL)}
	s.verifiedDirty = true
	return rule, !known || was.rule != rule || !now.Before(was.expiresAt)
}

// evictVerifiedLocked removes all expired FCrDNS matches, and at least the 1% of entries that expire first.
func (s *Set) evictVerifiedLocked(now time.Time) {
	type aged struct {
		a     netip.Addr
		until time.Time
	}
	all := make([]aged, 0, len(s.verifiedAddrs))
	for a, p := range s.verifiedAddrs {
		all = append(all, aged{a, p.expiresAt})
	}
	slices.SortFunc(all, func(x, y aged) int { return cmp.Or(x.until.Compare(y.until), x.a.Compare(y.a)) })
	for i, x := range all {
		if i >= maxVerifiedAddrs/100 && x.until.After(now) {
			break
		}
		delete(s.verifiedAddrs, x.a)
	}
}

// inDomain reports whether name is domain or one of its subdomains.
func inDomain(name, domain string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	front, ok := strings.CutSuffix(name, domain)
	return ok && (front == "" || front[len(front)-1] == '.')
}

// Run refreshes each rule when it is due, until ctx is done.
func (s *Set) Run(ctx context.Context) {
	for {
		e, at := s.nextDueRule()
		if e == nil {
			select {
			case <-ctx.Done():
				return
			case <-s.wake:
			}
			continue
		}
		if wait := at.Sub(s.opts.Now()); wait > 0 {
			s.logFailures()
			t := time.NewTimer(min(wait, time.Hour)) // wake hourly in case the system clock is changed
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

// nextDueRule returns the rule to refresh next and the time at which it is due.
func (s *Set) nextDueRule() (*rangeRule, time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var next *rangeRule
	for _, e := range s.rangeRules {
		if next == nil || e.nextRefresh.Before(next.nextRefresh) {
			next = e
		}
	}
	if next == nil {
		return nil, time.Time{}
	}
	return next, next.nextRefresh
}

func (s *Set) refresh(ctx context.Context, e *rangeRule) {
	one, cancel := context.WithTimeout(ctx, expandTimeout)
	got, err := ExpandRule(one, s.opts.Resolver, e.DNSAllow)
	cancel()
	if ctx.Err() != nil {
		return
	}
	if s.applyExpansion(e, got, err) && s.opts.OnChange != nil {
		s.opts.OnChange()
	}
}

// applyExpansion stores the result of a refresh if it is plausible, and reports whether the ranges changed.
func (s *Set) applyExpansion(e *rangeRule, got Expansion, err error) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.opts.Now()
	e.warnings = got.Warnings
	if _, host := e.HostName(); host {
		return s.applyHostLocked(e, got, err)
	}
	// If a rule was resolved before, accept that its SPF record no longer authorizes any address. If the rule has only
	// its built-in ranges so far, treat an empty record as a failure, because the resolver may be faulty.
	none := errors.Is(err, errEmptyRecord) && !e.refreshedAt.IsZero() && len(e.ranges) > 0
	if err != nil && !none {
		e.retryDelay = min(max(2*e.retryDelay, minRetryDelay), maxRetryDelay)
		e.nextRefresh = now.Add(jitter(e.retryDelay))
		s.recordFailureLocked(e, err)
		return false
	}
	e.retryDelay, e.nextRefresh = 0, now.Add(jitter(refreshInterval))
	if !e.refreshedAt.IsZero() && shrankByOverHalf(e.ranges, got.Ranges) { // built-in ranges may be outdated and are not compared
		e.shrinkCount++
		if e.shrinkCount < shrinkConfirmations {
			e.lastError = fmt.Sprintf("the last lookup returned less than half of the previous IP addresses (ranges: %d before, %d now); the change is applied if it persists for %d days", len(e.ranges), len(got.Ranges), shrinkConfirmations)
			s.opts.Log.Warn(e.lastError, "rule", e.Rule)
			s.dirty = true
			return false
		}
	}
	e.lastError = ""
	e.shrinkCount = 0
	e.refreshedAt = now
	s.dirty = true
	if none {
		e.lastError = err.Error()
	}
	changed = !slices.Equal(e.ranges, got.Ranges)
	e.ranges = got.Ranges
	return changed
}

func (s *Set) recordFailureLocked(e *rangeRule, err error) {
	if text := err.Error(); e.lastError != text {
		e.lastError = text
		s.failures = append(s.failures, refreshFailure{e.Rule, text})
	}
}

// refreshFailure records a rule that could not be refreshed and the reason.
type refreshFailure struct{ rule, reason string }

// logFailures logs the rules that could not be refreshed. It writes a single line, because all rules fail when DNS is
// down.
func (s *Set) logFailures() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.failures) == 0 {
		return
	}
	first := s.failures[0]
	s.opts.Log.Info("cannot refresh some DNS-based allowlist entries; keeping their previous ranges",
		"rules", len(s.failures), "of", len(s.rangeRules), "first", first.rule, "error", first.reason, "hint", "run `mxshieldctl allow list` for details")
	s.failures = nil
}

func jitter(d time.Duration) time.Duration {
	return d - d/10 + time.Duration(rand.Int64N(int64(d/5)+1))
}

// shrankByOverHalf reports whether the new ranges contain less than half as many IPv4 addresses, or less than half as
// many IPv6 /64s, as the old ranges.
func shrankByOverHalf(old, now []netip.Prefix) bool {
	a4, a6 := countAddresses(old)
	b4, b6 := countAddresses(now)
	return b4 < a4/2 || b6 < a6/2
}

// countAddresses counts the IPv4 addresses and IPv6 /64s in list.
func countAddresses(list []netip.Prefix) (v4, v6 float64) {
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
	Rule        string
	Preset      bool
	Ranges      int // number of ranges or, for a domain: rule, of verified addresses
	Refreshed   time.Time
	NextRefresh time.Time
	Error       string
	Warnings    []string // ignored terms of the SPF record, with the reasons
}

// Status returns the status of each rule in configured order, with domain: rules last.
func (s *Set) Status() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Status
	for _, e := range s.rangeRules {
		list = append(list, Status{
			Rule:        e.Rule,
			Preset:      e.Preset,
			Ranges:      len(e.ranges),
			Refreshed:   e.refreshedAt,
			NextRefresh: e.nextRefresh,
			Error:       e.lastError,
			Warnings:    e.warnings,
		})
	}
	n := map[string]int{}
	now := s.opts.Now()
	for _, p := range s.verifiedAddrs {
		if now.Before(p.expiresAt) {
			n[p.rule]++
		}
	}
	for _, sender := range s.senders {
		if _, ok := sender.DomainName(); ok {
			list = append(list, Status{Rule: sender.Rule, Preset: sender.Preset, Ranges: n[sender.Rule]})
		}
	}
	return list
}
