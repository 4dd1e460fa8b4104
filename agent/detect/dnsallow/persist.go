package dnsallow

import (
	"encoding/json"
	"log/slog"
	"net/netip"
	"time"

	"go4.org/netipx"
)

// A Set is saved so that its senders are protected immediately after a restart, even if DNS is down. The saved state
// holds the ranges of each spf: and host: rule, and the addresses whose verified reverse DNS name (FCrDNS) matched a
// domain: rule. Changed ranges are saved at once. New matches are frequent, so they are saved at most every
// saveInterval.

const stateFormatVersion = 1

// savedState is the format of a Set in the state file.
type savedState struct {
	Version  int                        `json:"version"`
	Senders  map[string]savedRule       `json:"senders"`
	Verified map[netip.Addr]domainMatch `json:"proved,omitempty"`
}

type savedRule struct {
	RefreshedAt time.Time      `json:"at"`
	ShrinkCount int            `json:"fewer,omitempty"`
	Ranges      []netip.Prefix `json:"ranges"`
}

// ForceSave makes the next call of Save return all pending changes, even if saveInterval has not passed since the last
// save. Call it at shutdown.
func (s *Set) ForceSave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dirty = s.dirty || s.verifiedDirty
}

// Save returns the state to persist across restarts. It returns false if nothing needs to be saved yet.
func (s *Set) Save() ([]byte, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.opts.Now()
	sinceSave := now.Sub(s.savedAt)
	savedRecently := sinceSave >= 0 && sinceSave < saveInterval
	matchesAreDue := s.verifiedDirty && !savedRecently
	if !s.dirty && !matchesAreDue {
		return nil, false
	}

	state := savedState{
		Version:  stateFormatVersion,
		Senders:  map[string]savedRule{},
		Verified: map[netip.Addr]domainMatch{},
	}
	for _, rule := range s.rangeRules {
		if !rule.refreshedAt.IsZero() {
			state.Senders[rule.Rule] = savedRule{rule.refreshedAt, rule.shrinkCount, rule.ranges}
		}
	}
	for a, match := range s.verifiedAddrs {
		if now.Before(match.ExpiresAt) {
			state.Verified[a] = match
		}
	}

	data, err := json.Marshal(state)
	if err != nil {
		return nil, false
	}

	s.dirty = false
	s.verifiedDirty = false
	s.savedAt = now
	return data, true
}

// load returns the saved state, or an empty one if it cannot be read.
func load(data []byte, log *slog.Logger) (state savedState) {
	if len(data) == 0 {
		return savedState{}
	}

	err := json.Unmarshal(data, &state)
	if err != nil || state.Version != stateFormatVersion {
		log.Warn("cannot read the resolved DNS-based allowlist entries from the state file; looking them up again",
			"error", err)
		return savedState{}
	}
	return state
}

// restoreMatch restores a saved FCrDNS match, if a configured rule could have produced it and it has not expired.
func (s *Set) restoreMatch(a netip.Addr, saved domainMatch) {
	isConfigured := s.hasDomainRuleLocked(saved.Rule)
	isSource := a == sourcePrefix(a).Addr() && !a.Is4In6()

	remaining := saved.ExpiresAt.Sub(s.opts.Now()) // slightly more than verifiedTTL if the clock was set back a little
	isCurrent := remaining > 0 && remaining <= verifiedTTL+time.Hour

	if isConfigured && isSource && isCurrent && len(s.verifiedAddrs) < maxVerifiedAddrs {
		s.verifiedAddrs[a] = saved
	}
}

// sanitizeRanges drops saved ranges that no SPF expansion could have produced, because the state file may have been
// edited. It limits the number of addresses rather than the prefix length, because merging adjacent ranges can yield a
// prefix that is wider than any single SPF term may be.
func sanitizeRanges(list []netip.Prefix) []netip.Prefix {
	var b netipx.IPSetBuilder
	for _, p := range list[:min(len(list), maxRanges)] {
		isCanonical := p.IsValid() && p == p.Masked() && !p.Addr().Is4In6()
		if isCanonical && !hasTooManyAddresses(p) {
			b.AddPrefix(p)
		}
	}

	set, _ := b.IPSet() // fails only for an invalid prefix
	list = usableRanges(set)
	if hasTooManyAddresses(list...) || len(list) > maxRanges {
		return nil
	}
	return list
}

// hasTooManyAddresses reports whether the ranges exceed what one SPF record may authorize.
func hasTooManyAddresses(ranges ...netip.Prefix) bool {
	v4, v6 := countAddresses(ranges)
	return v4 > maxTotalIPv4 || v6 > maxTotalIPv6
}
