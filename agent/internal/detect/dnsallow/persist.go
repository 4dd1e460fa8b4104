package dnsallow

import (
	"encoding/json"
	"net/netip"
	"time"

	"go4.org/netipx"
)

const stateFormatVersion = 1

// savedState is the format of a Set in the state file.
type savedState struct {
	Version  int                       `json:"version"`
	Senders  map[string]savedRule      `json:"senders"`
	Verified map[netip.Addr]savedMatch `json:"proved,omitempty"`
}

type savedMatch struct {
	Rule      string    `json:"rule"`
	ExpiresAt time.Time `json:"until"`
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
	if since := now.Sub(s.savedAt); !s.dirty && (!s.verifiedDirty || since >= 0 && since < saveInterval) {
		return nil, false
	}
	f := savedState{Version: stateFormatVersion, Senders: map[string]savedRule{}, Verified: map[netip.Addr]savedMatch{}}
	for _, e := range s.rangeRules {
		if !e.refreshedAt.IsZero() {
			f.Senders[e.Rule] = savedRule{e.refreshedAt, e.shrinkCount, e.ranges}
		}
	}
	for a, p := range s.verifiedAddrs {
		if now.Before(p.expiresAt) {
			f.Verified[a] = savedMatch{p.rule, p.expiresAt}
		}
	}
	b, err := json.Marshal(f)
	if err != nil {
		return nil, false
	}
	s.dirty = false
	s.verifiedDirty = false
	s.savedAt = now
	return b, true
}

// sanitizeRanges drops saved ranges that no SPF expansion could have produced, because the state file may have been
// edited. It limits the number of addresses rather than the prefix length, because merging adjacent ranges can yield a
// prefix that is wider than any single SPF term may be.
func sanitizeRanges(list []netip.Prefix) []netip.Prefix {
	var b netipx.IPSetBuilder
	for _, p := range list[:min(len(list), maxRanges)] {
		if v4, v6 := countAddresses([]netip.Prefix{p}); p.IsValid() && p == p.Masked() && !p.Addr().Is4In6() && v4 <= maxTotalIPv4 && v6 <= maxTotalIPv6 {
			b.AddPrefix(p)
		}
	}
	set, err := b.IPSet()
	if err != nil {
		return nil
	}
	list = set.Prefixes()
	if v4, v6 := countAddresses(list); v4 > maxTotalIPv4 || v6 > maxTotalIPv6 || len(list) > maxRanges {
		return nil
	}
	return list
}
