package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// This file replaces and refreshes the rules while the agent runs.

// SetRules replaces the rules. Rules that remain keep their resolved ranges.
func (s *Set) SetRules(list []config.DNSAllow) {
	s.mu.Lock()
	s.setRulesLocked(list, nil)
	maps.DeleteFunc(s.verifiedAddrs, func(_ netip.Addr, m domainMatch) bool {
		return !slices.Contains(s.domains, strings.TrimPrefix(m.rule, "domain:"))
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
	s.senders = nil
	s.domains = nil
	s.rangeRules = nil

	for _, sender := range list {
		if slices.ContainsFunc(s.senders, func(o config.DNSAllow) bool { return o.Rule == sender.Rule }) {
			continue
		}
		s.senders = append(s.senders, sender)

		if domain, ok := sender.DomainName(); ok {
			s.domains = append(s.domains, domain)
			continue
		}

		if i := slices.IndexFunc(previous, func(r *rangeRule) bool { return r.Rule == sender.Rule }); i >= 0 {
			previous[i].Preset = sender.Preset
			s.rangeRules = append(s.rangeRules, previous[i])
			continue
		}
		s.rangeRules = append(s.rangeRules, s.newRangeRule(sender, saved))
	}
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
	i := slices.IndexFunc(s.rangeRules, func(found *rangeRule) bool { return found.Rule == rule })
	var found *rangeRule
	if i >= 0 {
		found = s.rangeRules[i]
	}
	s.mu.Unlock()

	if found != nil {
		s.refresh(ctx, found)
	}
}
