package dnsallow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A host:NAME rule allows the current addresses of NAME, for hosts with a dynamic address. The name is resolved again
// when its TTL expires. The owner of the name controls which addresses are allowed, so a rule is limited to
// maxHostAddrs addresses for each of IPv4 and IPv6.
//
// The last known addresses are kept while lookups fail. If the name no longer exists, its old address may have been
// reassigned. The addresses are then dropped after an hour, provided that at least three consecutive lookups found
// none.

// Limits for host: rules.
const (
	maxHostAddrs          = 16          // maximum number of addresses for each of IPv4 and IPv6
	minHostLookupInterval = time.Minute // minimum time between lookups, however short the TTL
	maxHostLookupInterval = time.Hour
	// deletedHostGracePeriod is how long a host name that no longer exists keeps its addresses, counted from the last
	// successful lookup.
	deletedHostGracePeriod = time.Hour
)

var errNoAddress = errors.New("the host has no IP address")

// expandHost resolves the addresses of a host. If the lookup for one address family fails, it returns the addresses of
// the other.
func expandHost(ctx context.Context, r Resolver, name string) (result Expansion, err error) {
	var addrs netipx.IPSetBuilder
	var lookupErr error
	result.ttl = maxHostLookupInterval

	for _, qtype := range addressQueryTypes {
		ans, err := r.Lookup(ctx, dns.Fqdn(name), qtype)
		if err != nil {
			lookupErr = err
			result.failedQueryType = qtype
			continue
		}
		result.ttl = min(result.ttl, ans.TTL)

		count := 0
		for _, a := range ans.Addrs() {
			if resolve.RecordType(a) != qtype || !a.IsGlobalUnicast() {
				continue
			}

			count++
			if count > maxHostAddrs {
				return result, fmt.Errorf("the host has more than %d IP addresses", maxHostAddrs)
			}
			addrs.AddPrefix(sourcePrefix(a))
		}
	}

	set, _ := addrs.IPSet() // fails only for an invalid prefix
	result.ttl = max(result.ttl, minHostLookupInterval)
	result.Ranges = set.Prefixes()

	if len(result.Ranges) == 0 {
		return result, cmp.Or(lookupErr, errNoAddress)
	}
	return result, nil
}

// applyHostLocked applies the lookup result of a host: rule and reports whether its ranges changed.
func (s *Set) applyHostLocked(rule *rangeRule, result Expansion, err error) (changed bool) {
	now := s.opts.Now()
	if err != nil {
		rule.retryDelay = min(max(2*rule.retryDelay, minHostLookupInterval), maxHostLookupInterval)
		rule.nextRefresh = now.Add(rule.retryDelay)
		s.recordFailureLocked(rule, err)
		if !errors.Is(err, errNoAddress) {
			return false
		}

		// The host has lost all of its addresses. Drop them once that is certain.
		rule.shrinkCount++
		isDeleted := rule.shrinkCount >= shrinkConfirmations && now.Sub(rule.refreshedAt) >= deletedHostGracePeriod
		if !isDeleted {
			return false
		}
		s.dirty = true
		return rule.setRanges(nil)
	}

	// An address family whose lookup failed keeps its previous addresses.
	for _, p := range rule.ranges {
		if resolve.RecordType(p.Addr()) == result.failedQueryType {
			result.Ranges = append(result.Ranges, p)
		}
	}
	slices.SortFunc(result.Ranges, netip.Prefix.Compare)

	rule.lastError = ""
	rule.shrinkCount = 0
	rule.retryDelay = 0
	rule.refreshedAt = now
	rule.nextRefresh = now.Add(result.ttl)
	s.dirty = true

	return rule.setRanges(result.Ranges)
}
