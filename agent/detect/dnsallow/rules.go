package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"

	"github.com/mxshield/mxshield/agent/config"
)

// This file replaces the rules while the agent runs, and resolves a single rule. A range rule (spf: or host:) is
// resolved in advance to address ranges. A domain: rule has no ranges; it collects the addresses whose reverse DNS name
// has matched it.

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
	previous := map[string]*rangeRule{}
	for _, rule := range s.rangeRules {
		previous[rule.Rule] = rule
	}
	s.domainRules = nil
	s.rangeRules = nil

	seen := map[string]bool{}
	for _, sender := range list {
		if seen[sender.Rule] {
			continue
		}
		seen[sender.Rule] = true

		if _, ok := sender.DomainName(); ok {
			s.domainRules = append(s.domainRules, sender)
			continue
		}

		rule := previous[sender.Rule]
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

	// The zero nextRefresh makes a rule due at once. It stays for a rule that is dated in the future, and for a host,
	// whose address may have changed.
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
	result, err := Expand(ctx, r, name)
	if err == nil && len(result.Ranges) == 0 {
		err = errEmptyRecord
		if len(result.Warnings) > 0 {
			err = fmt.Errorf("%w that can be allowlisted: %s", errEmptyRecord, result.Warnings[0])
		}
	}
	return result, err
}

var errEmptyRecord = errors.New("the SPF record contains no IP address")
