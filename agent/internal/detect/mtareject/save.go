package mtareject

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// saveEvery is how often Save returns something, but for the last time.
const saveEvery = time.Minute

// saved is what the state file has of the lists. It has no keys.
type saved struct {
	Budgets json.RawMessage      `json:"budgets,omitempty"` // of package dnslist
	Login   int64                `json:"login,omitzero"`
	Halved  int64                `json:"halved,omitzero"`
	Lists   map[string]savedList `json:"lists,omitempty"`
}

type savedList struct {
	Last    int64   `json:"last"`
	Refused float32 `json:"refused"`
	Passed  float32 `json:"passed"`
	OK      bool    `json:"ok"`
}

// Save returns what must be kept over a restart, and false if that is not due.
func (b *Tracker) Save() ([]byte, bool) {
	if budgets, ok := b.engine.Save(); ok {
		b.mu.Lock()
		b.budgets = budgets
		b.mu.Unlock()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.o.Now()
	blocking := strings.Join(b.enforced, " ") // at once, or a crash would let in whom these lists block
	if since := now.Sub(b.savedAt); !b.ended && since >= 0 && since < saveEvery && blocking == b.savedBlocking || len(b.lists) == 0 && b.login == 0 {
		return nil, false
	}
	s := saved{Budgets: b.budgets, Login: b.login, Halved: b.halved, Lists: map[string]savedList{}}
	for zone, l := range b.lists {
		s.Lists[zone] = savedList{Last: l.last, Refused: l.refused, Passed: l.passed, OK: l.wasOK}
	}
	out, err := json.Marshal(s)
	if err != nil || string(out) == b.saved {
		return nil, false
	}
	b.saved, b.savedAt, b.savedBlocking = string(out), now, blocking
	return out, true
}

// restore takes over what Save returned, as far as it can be read, and returns the budgets.
func (b *Tracker) restore(from []byte) []byte {
	var s saved
	if json.Unmarshal(from, &s) != nil {
		return nil
	}
	b.login, b.halved, b.budgets = s.Login, s.Halved, s.Budgets
	for zone, x := range s.Lists {
		if l, err := dnslist.Refusing(zone); err == nil && len(b.lists) < maxLists {
			l.Rate = queryRate
			b.lists[zone] = &list{List: l, last: x.Last, refused: x.Refused, passed: x.Passed, wasOK: x.OK}
		}
	}
	return s.Budgets
}
