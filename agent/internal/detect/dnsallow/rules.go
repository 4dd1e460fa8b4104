package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// This file replaces and refreshes the rules while the agent runs.

// SetRules replaces the rules. Rules that remain keep their resolved ranges.
func (s *Set) SetRules(list []config.DNSAllow) {
	s.mu.Lock()
	s.setRulesLocked(list, nil)
	maps.DeleteFunc(s.verifiedAddrs, func(_ netip.Addr, m domainMatch) bool {
		return !s.hasDomainRuleLocked(m.Rule)
	})
	s.dirty = true
	s.mu.Unlock()

	s.wake.Notify()
	s.opts.OnChange()
}

// setRulesLocked replaces the rules with those in list. A new rule starts with its saved ranges or, if there are none,
// with its built-in ranges.
func (s *Set) setRulesLocked(list []config.DNSAllow, saved map[string]savedRule) {
	previous := s.rangeRules
	s.domainRules = nil
	s.rangeRules = nil

	for _, sender := range list {
		isDuplicate := s.hasDomainRuleLocked(sender.Rule) || findRule(s.rangeRules, sender.Rule) != nil
		if isDuplicate {
			continue
		}
		if _, ok := sender.DomainName(); ok {
			s.domainRules = append(s.domainRules, sender)
			continue
		}

		rule := findRule(previous, sender.Rule)
		if rule == nil {
			rule = s.newRangeRule(sender, saved)
		}
		rule.Preset = sender.Preset
		s.rangeRules = append(s.rangeRules, rule)
	}
}

// findRule returns the rule with the given text, such as "spf:example.org", or nil.
func findRule(rules []*rangeRule, text string) *rangeRule {
	for _, rule := range rules {
		if rule.Rule == text {
			return rule
		}
	}
	return nil
}

// newRangeRule returns the state of a rule before its first DNS lookup.
func (s *Set) newRangeRule(sender config.DNSAllow, saved map[string]savedRule) *rangeRule {
	rule := &rangeRule{DNSAllow: sender}

	state, ok := saved[sender.Rule]
	if !ok {
		rule.setRanges(builtinRangesFor(rule.Rule))
		return rule
	}

	rule.refreshedAt = state.RefreshedAt
	rule.shrinkCount = state.ShrinkCount
	rule.setRanges(sanitizeRanges(state.Ranges))

	// A rule is resolved at once if it is dated in the future, or if it names a host, whose address may have changed.
	if _, isHost := sender.HostName(); !isHost && !state.RefreshedAt.After(s.opts.Now()) {
		rule.nextRefresh = state.RefreshedAt.Add(refreshInterval)
	}
	return rule
}

// ExpandRule resolves a rule to its address ranges. It returns an error if an spf: or host: rule yields no address. A
// domain: rule has no ranges.
func ExpandRule(ctx context.Context, r Resolver, sender config.DNSAllow) (Expansion, error) {
	if _, ok := sender.DomainName(); ok {
		return Expansion{}, nil
	}
	if name, ok := sender.HostName(); ok {
		return expandHost(ctx, r, name)
	}

	name, _ := sender.SPFName()
	got, err := Expand(ctx, r, name)
	if err == nil && len(got.Ranges) == 0 {
		err = errEmptyRecord
		if len(got.Warnings) > 0 {
			err = fmt.Errorf("%w that can be allowlisted: %s", errEmptyRecord, got.Warnings[0])
		}
	}
	return got, err
}

var errEmptyRecord = errors.New("the SPF record contains no IP address")

// Refresh resolves one rule now. It does nothing for a domain: rule or an unknown rule.
func (s *Set) Refresh(ctx context.Context, rule string) {
	s.mu.Lock()
	found := findRule(s.rangeRules, rule)
	s.mu.Unlock()

	if found != nil {
		s.refresh(ctx, found)
	}
}
