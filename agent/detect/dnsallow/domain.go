package dnsallow

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file matches the forward-confirmed reverse DNS (FCrDNS) names of clients against the domain: rules. Such a rule
// cannot be resolved in advance. Instead, the agent looks up the names of clients and passes them to ObserveNames. If
// 192.0.2.7 has the verified name mx3.example.org, the rule domain:example.org then allows 192.0.2.7 for verifiedTTL.

// A domainMatch records that the verified name of an address matched a domain: rule. It is stored as JSON.
type domainMatch struct {
	Rule      string    `json:"rule"`
	ExpiresAt time.Time `json:"until"`
}

// NeedsReverseDNS reports whether there are domain: rules, which need reverse DNS lookups.
func (s *Set) NeedsReverseDNS() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.domainRules) > 0
}

// ObserveNames matches the reverse DNS names of a source against the domain: rules. It returns the matching rule and
// reports whether the match is new.
func (s *Set) ObserveNames(a netip.Addr, names *resolve.Names) (rule string, isNew bool) {
	a = netkey.Untranslate(a)
	if names.State != resolve.StateVerified {
		return "", false // an earlier match stays valid until it expires, because DNS may fail temporarily
	}

	rule, isNew = s.recordDomainMatch(sourcePrefix(a).Addr(), names.Verified)
	if isNew {
		s.opts.OnChange()
	}
	return rule, isNew
}

// recordDomainMatch remembers a for verifiedTTL if one of its names matches a rule, and returns that rule. isNew is
// false if this only extends an unexpired match.
func (s *Set) recordDomainMatch(a netip.Addr, names []string) (rule string, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	rule = s.matchingRuleLocked(names)
	if rule == "" {
		return "", false
	}

	now := s.opts.Now()
	previous, known := s.verifiedAddrs[a]
	if !known && len(s.verifiedAddrs) >= maxVerifiedAddrs {
		s.evictVerifiedLocked(now)
	}

	s.verifiedAddrs[a] = domainMatch{rule, now.Add(verifiedTTL)}
	s.verifiedDirty = true
	isRenewal := known && previous.Rule == rule && now.Before(previous.ExpiresAt)
	return rule, !isRenewal
}

// matchingRuleLocked returns the first domain: rule that matches one of the names, or "" if there is none.
func (s *Set) matchingRuleLocked(names []string) string {
	for _, rule := range s.domainRules {
		domain, _ := rule.DomainName()
		matches := func(name string) bool { return resolve.InDomain(resolve.NormalizeName(name), domain) }
		if slices.ContainsFunc(names, matches) {
			return rule.Rule
		}
	}
	return ""
}

func (s *Set) hasDomainRuleLocked(rule string) bool {
	return slices.ContainsFunc(s.domainRules, func(r config.DNSAllow) bool { return r.Rule == rule })
}

// evictVerifiedLocked removes all expired FCrDNS matches, and at least the 1% of entries that expire first.
func (s *Set) evictVerifiedLocked(now time.Time) {
	addrs := slices.SortedFunc(maps.Keys(s.verifiedAddrs), func(a, b netip.Addr) int {
		return cmp.Or(s.verifiedAddrs[a].ExpiresAt.Compare(s.verifiedAddrs[b].ExpiresAt), a.Compare(b))
	})

	for i, a := range addrs {
		if i >= maxVerifiedAddrs/100 && s.verifiedAddrs[a].ExpiresAt.After(now) {
			break
		}
		delete(s.verifiedAddrs, a)
	}
}
