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
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/wake"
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
	wake wake.Signal // wakes Run when the rules change

	mu            sync.Mutex                 // guards the fields below
	domainRules   []config.DNSAllow          // the domain: rules
	rangeRules    []*rangeRule               // the spf: and host: rules
	verifiedAddrs map[netip.Addr]domainMatch // addresses that have matched a domain: rule
	dirty         bool                       // whether the rules or their ranges changed since the last Save
	verifiedDirty bool                       // whether an address was verified since the last Save
	failures      []refreshFailure           // refresh failures since the last call of logFailures
	savedAt       time.Time
}

// rangeRule is an spf: or host: rule with the ranges that it last resolved to.
type rangeRule struct {
	config.DNSAllow
	ranges []netip.Prefix    // set by setRanges
	index  *netkey.PrefixSet // holds ranges and the forwardingRanges of the rule

	refreshedAt time.Time // time of the last successful expansion
	nextRefresh time.Time
	retryDelay  time.Duration // current retry delay after a failure
	shrinkCount int           // consecutive refreshes that lost over half of the addresses (all, for a host: rule)
	lastError   string
	hasNoRecord bool // the last lookup got an answer, but no usable record
	warnings    []string
}

// setRanges replaces the ranges of the rule, and reports whether they changed.
func (r *rangeRule) setRanges(ranges []netip.Prefix) (changed bool) {
	changed = !slices.Equal(r.ranges, ranges)
	r.ranges = ranges

	r.index = new(netkey.PrefixSet)
	for _, p := range slices.Concat(ranges, forwardingRanges[r.Rule]) {
		r.index.Add(p)
	}
	return changed
}

// sourcePrefix returns the prefix under which a is stored: a /32 for IPv4 or a /64 for IPv6.
func sourcePrefix(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

// New returns a Set. Call Run to keep it up to date.
func New(o Options) *Set {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.OnChange == nil {
		o.OnChange = func() {}
	}
	s := &Set{opts: o, wake: wake.New(), verifiedAddrs: map[netip.Addr]domainMatch{}}

	saved := load(o.Saved, o.Log)
	s.setRulesLocked(o.Senders, saved.Senders)
	for a, match := range saved.Verified {
		s.restoreMatch(a, match)
	}
	return s
}

// Ranges returns the ranges of all spf: and host: rules, followed by the addresses verified for domain: rules.
func (s *Set) Ranges() []Range {
	s.mu.Lock()
	defer s.mu.Unlock()

	var list []Range
	for _, rule := range s.rangeRules {
		for _, prefix := range slices.Concat(rule.ranges, forwardingRanges[rule.Rule]) {
			list = append(list, Range{prefix, rule.Rule})
		}
	}

	firstVerified := len(list)
	now := s.opts.Now()
	for a, match := range s.verifiedAddrs {
		if now.Before(match.ExpiresAt) {
			list = append(list, Range{sourcePrefix(a), match.Rule})
		}
	}
	slices.SortFunc(list[firstVerified:], func(a, b Range) int { return a.Prefix.Compare(b.Prefix) })
	return list
}

// Covers returns the rule that allows a, if there is one. It makes no DNS query.
func (s *Set) Covers(a netip.Addr) (rule string, ok bool) {
	if netkey.IsTranslated(a) {
		a = netkey.Untranslate(a)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if match, ok := s.verifiedAddrs[sourcePrefix(a).Addr()]; ok && s.opts.Now().Before(match.ExpiresAt) {
		return match.Rule, true
	}

	for _, r := range s.rangeRules {
		if _, ok := r.index.Covering(netip.PrefixFrom(a, a.BitLen())); ok {
			return r.Rule, true
		}
	}
	return "", false
}

// HasRangeRules reports whether there are spf: or host: rules.
func (s *Set) HasRangeRules() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.rangeRules) > 0
}

// PresetsHaveNoRecords reports whether the resolver denies the SPF records of all large providers, and none has ever
// been resolved. Such a resolver filters its answers, or does not resolve public names.
func (s *Set) PresetsHaveNoRecords() (all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, rule := range s.rangeRules {
		if !rule.Preset {
			continue
		}
		if !rule.hasNoRecord || !rule.refreshedAt.IsZero() {
			return false
		}
		all = true
	}
	return all
}

// Status returns the status of each rule in configured order, with domain: rules last. It leaves the author and
// the usage count of a rule empty.
func (s *Set) Status() []control.Sender {
	s.mu.Lock()
	defer s.mu.Unlock()

	var list []control.Sender
	for _, rule := range s.rangeRules {
		list = append(list, control.Sender{
			Rule:      rule.Rule,
			Preset:    rule.Preset,
			Ranges:    len(rule.ranges),
			Refreshed: rule.refreshedAt,
			Next:      rule.nextRefresh,
			Error:     rule.lastError,
			Notes:     rule.warnings,
		})
	}

	matchCounts := map[string]int{}
	now := s.opts.Now()
	for _, match := range s.verifiedAddrs {
		if now.Before(match.ExpiresAt) {
			matchCounts[match.Rule]++
		}
	}
	for _, rule := range s.domainRules {
		list = append(list, control.Sender{Rule: rule.Rule, Preset: rule.Preset, Ranges: matchCounts[rule.Rule]})
	}
	return list
}
