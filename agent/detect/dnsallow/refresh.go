package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file refreshes the spf: and host: rules on schedule. A wrong DNS answer must not remove the protection of a
// large sender, so the result for an spf: rule is applied with care:
//
//	the lookup fails                       keep the ranges, and retry after a growing delay
//	over half of the addresses are gone    keep the ranges until shrinkConfirmations refreshes in a row agree
//	anything else                          replace the ranges
//
// host.go has the corresponding logic for host: rules.

// Run refreshes each rule when it is due, until ctx is done.
func (s *Set) Run(ctx context.Context) {
	for ctx.Err() == nil {
		var timer <-chan time.Time // nil while there is no rule to refresh
		if rule, dueAt := s.nextDueRule(); rule != nil {
			wait := dueAt.Sub(s.opts.Now())
			if wait <= 0 {
				s.refresh(ctx, rule)
				continue
			}

			s.logFailures()
			timer = time.After(min(wait, time.Hour)) // wake hourly in case the system clock is changed
		}

		select {
		case <-ctx.Done():
		case <-s.wake:
		case <-timer:
		}
	}
}

// nextDueRule returns the rule to refresh next and the time at which it is due.
func (s *Set) nextDueRule() (*rangeRule, time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.rangeRules) == 0 {
		return nil, time.Time{}
	}
	next := slices.MinFunc(s.rangeRules, func(a, b *rangeRule) int { return a.nextRefresh.Compare(b.nextRefresh) })
	return next, next.nextRefresh
}

// Refresh resolves one rule now. It does nothing for a domain: rule or an unknown rule.
func (s *Set) Refresh(ctx context.Context, rule string) {
	s.mu.Lock()
	found := findRule(s.rangeRules, rule)
	s.mu.Unlock()

	if found != nil {
		s.refresh(ctx, found)
	}
}

// RefreshAll resolves all spf: and host: rules once. It reports whether all lookups finished without a temporary error.
func (s *Set) RefreshAll(ctx context.Context) (complete bool) {
	s.mu.Lock()
	rules := s.rangeRules
	s.mu.Unlock()

	answered := task.Map(rules, func(rule *rangeRule) bool {
		found, err := ExpandRule(ctx, s.opts.Resolver, rule.DNSAllow)
		if resolve.Temporary(err) {
			return false
		}
		s.applyExpansion(rule, found, err)
		return true
	})
	return !slices.Contains(answered, false)
}

// refresh resolves one rule, applies the result and calls OnChange if the ranges changed.
func (s *Set) refresh(ctx context.Context, rule *rangeRule) {
	lookupCtx, cancel := context.WithTimeout(ctx, expandTimeout)
	result, err := ExpandRule(lookupCtx, s.opts.Resolver, rule.DNSAllow)
	cancel()

	if ctx.Err() != nil {
		return
	}

	changed := s.applyExpansion(rule, result, err)
	if changed {
		s.opts.OnChange()
	}
}

// applyExpansion stores the result of a refresh if it is plausible, and reports whether the ranges changed.
func (s *Set) applyExpansion(rule *rangeRule, result Expansion, err error) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.opts.Now()
	rule.warnings = result.Warnings
	rule.hasNoRecord = err != nil && !resolve.Temporary(err)
	if _, isHost := rule.HostName(); isHost {
		return s.applyHostLocked(rule, result, err)
	}

	// If a rule was resolved before, accept that its SPF record no longer authorizes any address. If the rule has only
	// its built-in ranges so far, treat an empty record as a failure, because the resolver may be faulty.
	wasResolved := !rule.refreshedAt.IsZero()
	isEmptied := errors.Is(err, errEmptyRecord) && wasResolved && len(rule.ranges) > 0
	if err != nil && !isEmptied {
		rule.retryDelay = min(max(2*rule.retryDelay, minRetryDelay), maxRetryDelay)
		rule.nextRefresh = now.Add(jitter(rule.retryDelay))
		s.recordFailureLocked(rule, err)
		return false
	}

	rule.retryDelay = 0
	rule.nextRefresh = now.Add(jitter(refreshInterval))

	// Built-in ranges may be outdated, so they are not compared.
	if wasResolved && shrankByOverHalf(rule.ranges, result.Ranges) {
		rule.shrinkCount++
		if rule.shrinkCount < shrinkConfirmations {
			rule.lastError = fmt.Sprintf("the last lookup returned less than half of the previous IP addresses "+
				"(ranges: %d before, %d now); the change is applied if it persists for %d days",
				len(rule.ranges), len(result.Ranges), shrinkConfirmations)
			s.opts.Log.Warn(rule.lastError, "rule", rule.Rule)
			s.dirty = true
			return false
		}
	}

	rule.lastError = ""
	if isEmptied {
		rule.lastError = err.Error() // the status shows why the rule has no ranges
	}
	rule.shrinkCount = 0
	rule.refreshedAt = now
	s.dirty = true

	return rule.setRanges(result.Ranges)
}

// recordFailureLocked sets the rule's error and queues it for logFailures, unless the rule failed the same way before.
func (s *Set) recordFailureLocked(rule *rangeRule, err error) {
	if text := err.Error(); rule.lastError != text {
		rule.lastError = text
		s.failures = append(s.failures, refreshFailure{rule.Rule, text})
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
		"rules", len(s.failures), "of", len(s.rangeRules), "first", first.rule, "error", first.reason,
		"hint", "run `mxshieldctl allow list` for details")
	s.failures = nil
}

// jitter returns a random duration within 10% of d.
func jitter(d time.Duration) time.Duration {
	return d - d/10 + time.Duration(rand.Int64N(int64(d/5)+1))
}

// shrankByOverHalf reports whether the new ranges contain less than half as many IPv4 addresses, or less than half as
// many IPv6 /64s, as the old ranges.
func shrankByOverHalf(before, after []netip.Prefix) bool {
	before4, before6 := countAddresses(before)
	after4, after6 := countAddresses(after)
	return after4 < before4/2 || after6 < before6/2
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
