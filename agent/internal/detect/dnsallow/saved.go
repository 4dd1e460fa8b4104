package dnsallow

import (
	"encoding/json"
	"net/netip"
	"time"

	"go4.org/netipx"
)

const fileVersion = 1

// file is the format in the state file.
type file struct {
	Version int                       `json:"version"`
	Senders map[string]saved          `json:"senders"`
	Proved  map[netip.Addr]savedProof `json:"proved,omitempty"`
}

type savedProof struct {
	Rule  string    `json:"rule"`
	Until time.Time `json:"until"`
}

type saved struct {
	At     time.Time      `json:"at"`
	Fewer  int            `json:"fewer,omitempty"`
	Ranges []netip.Prefix `json:"ranges"`
}

// Stop makes the next Save return all that has changed, because it is the last one.
func (s *Set) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dirty = s.dirty || s.newly
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (s *Set) Save() ([]byte, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.o.Now()
	if since := now.Sub(s.saved); !s.dirty && (!s.newly || since >= 0 && since < saveEvery) {
		return nil, false
	}
	f := file{Version: fileVersion, Senders: map[string]saved{}, Proved: map[netip.Addr]savedProof{}}
	for _, e := range s.asked {
		if !e.at.IsZero() {
			f.Senders[e.Rule] = saved{e.at, e.fewer, e.ranges}
		}
	}
	for a, p := range s.proved {
		if now.Before(p.until) {
			f.Proved[a] = savedProof{p.rule, p.until}
		}
	}
	b, err := json.Marshal(f)
	if err != nil {
		return nil, false
	}
	s.dirty, s.newly, s.saved = false, false, now
	return b, true
}

// believable returns those of saved ranges that Expand could have returned, because the file may have been edited. Neighbouring
// ranges are saved as one, so a single one may be wider than Expand accepts. Therefore the number of addresses is checked.
func believable(list []netip.Prefix) []netip.Prefix {
	var b netipx.IPSetBuilder
	for _, p := range list[:min(len(list), maxRanges)] {
		if v4, v6 := size([]netip.Prefix{p}); p.IsValid() && p == p.Masked() && !p.Addr().Is4In6() && v4 <= most4 && v6 <= most6 {
			b.AddPrefix(p)
		}
	}
	set, err := b.IPSet()
	if err != nil {
		return nil
	}
	list = set.Prefixes()
	if v4, v6 := size(list); v4 > most4 || v6 > most6 || len(list) > maxRanges {
		return nil
	}
	return list
}
