package dnsallow

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file matches the forward-confirmed reverse DNS names of clients against the domain: rules.

type domainMatch struct {
	rule      string
	expiresAt time.Time
}

// NeedsReverseDNS reports whether there are domain: rules, which need reverse DNS lookups.
func (s *Set) NeedsReverseDNS() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.domains) > 0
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

func (s *Set) recordDomainMatch(a netip.Addr, names []string) (rule string, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, domain := range s.domains {
		if slices.ContainsFunc(names, func(name string) bool { return inDomain(name, domain) }) {
			rule = "domain:" + domain
			break
		}
	}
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
	return rule, !known || previous.rule != rule || !now.Before(previous.expiresAt)
}

// evictVerifiedLocked removes all expired FCrDNS matches, and at least the 1% of entries that expire first.
func (s *Set) evictVerifiedLocked(now time.Time) {
	addrs := slices.SortedFunc(maps.Keys(s.verifiedAddrs), func(a, b netip.Addr) int {
		return cmp.Or(s.verifiedAddrs[a].expiresAt.Compare(s.verifiedAddrs[b].expiresAt), a.Compare(b))
	})

	for i, a := range addrs {
		if i >= maxVerifiedAddrs/100 && s.verifiedAddrs[a].expiresAt.After(now) {
			break
		}
		delete(s.verifiedAddrs, a)
	}

}

// inDomain reports whether name is domain or one of its subdomains.
func inDomain(name, domain string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	return name == domain || strings.HasSuffix(name, "."+domain)
}
