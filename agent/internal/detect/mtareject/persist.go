package mtareject

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
)

// saveInterval is the minimum time between two saves of the Tracker's state, except at shutdown.
const saveInterval = time.Minute

// savedState is the format of a Tracker in the state file. It contains no access keys.
type savedState struct {
	Budgets   json.RawMessage      `json:"budgets,omitempty"` // daily query counts, as returned by dnslist.Engine.Save
	LastLogin int64                `json:"login,omitzero"`
	HalvedAt  int64                `json:"halved,omitzero"`
	Lists     map[string]savedList `json:"lists,omitempty"`
}

type savedList struct {
	LastRejected int64   `json:"last"`
	Rejected     float32 `json:"refused"`
	Accepted     float32 `json:"passed"`
	OK           bool    `json:"ok"`
}

// Save returns the state to persist across restarts. It returns false if no save is due.
func (t *Tracker) Save() ([]byte, bool) {
	if budgets, ok := t.engine.Save(); ok {
		t.mu.Lock()
		t.budgets = budgets
		t.mu.Unlock()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.opts.Now()
	// If the set of lists that may cause blocks has changed, save it at once. Otherwise, a crash could lift their
	// blocks.
	blocking := strings.Join(t.enforcedZones, " ")
	if since := now.Sub(t.savedAt); !t.stopped && since >= 0 && since < saveInterval && blocking == t.savedEnforcedZones || len(t.lists) == 0 && t.lastPort25Login == 0 {
		return nil, false
	}
	s := savedState{
		Budgets:   t.budgets,
		LastLogin: t.lastPort25Login,
		HalvedAt:  t.countersHalvedAt,
		Lists:     map[string]savedList{},
	}
	for zone, l := range t.lists {
		s.Lists[zone] = savedList{
			LastRejected: l.lastRejected,
			Rejected:     l.rejectedCount,
			Accepted:     l.acceptedCount,
			OK:           l.healthy,
		}
	}
	out, err := json.Marshal(s)
	if err != nil || string(out) == t.lastSavedState {
		return nil, false
	}
	t.lastSavedState = string(out)
	t.savedAt = now
	t.savedEnforcedZones = blocking
	return out, true
}

// restore loads the valid parts of a state that Save returned, and returns the saved query budgets.
func (t *Tracker) restore(from []byte) []byte {
	var s savedState
	if json.Unmarshal(from, &s) != nil {
		return nil
	}
	t.lastPort25Login = s.LastLogin
	t.countersHalvedAt = s.HalvedAt
	t.budgets = s.Budgets
	for zone, x := range s.Lists {
		if l, err := dnsbl.NewMTAList(zone); err == nil && len(t.lists) < maxLists {
			l.Rate = queryRate
			t.lists[zone] = &trackedList{
				List:          l,
				lastRejected:  x.LastRejected,
				rejectedCount: x.Rejected,
				acceptedCount: x.Accepted,
				healthy:       x.OK,
			}
		}
	}
	return s.Budgets
}
