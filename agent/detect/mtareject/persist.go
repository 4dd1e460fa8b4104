package mtareject

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// saveInterval is the minimum time between two saves of the Tracker's state, except at shutdown.
const saveInterval = time.Minute

// savedState is the format of a Tracker in the state file. It contains no access keys.
type savedState struct {
	Budgets   json.RawMessage        `json:"budgets,omitempty"` // daily query counts, from dnslist.Engine.Save
	LastLogin int64                  `json:"login,omitzero"`
	HalvedAt  int64                  `json:"halved,omitzero"`
	Lists     map[string]listHistory `json:"lists,omitempty"`
}

// Save returns the state to persist across restarts. It returns false if no save is due.
func (t *Tracker) Save() ([]byte, bool) {
	budgets, budgetsChanged := t.engine.Save()

	t.mu.Lock()
	defer t.mu.Unlock()
	if budgetsChanged {
		t.budgets = budgets
	}

	// If the set of lists that may cause blocks has changed, save it at once. Otherwise, a crash could lift their
	// blocks.
	now := t.opts.Now()
	sinceSave := now.Sub(t.savedAt)
	savedRecently := sinceSave >= 0 && sinceSave < saveInterval
	isUrgent := t.stopped.Load() || !slices.Equal(t.enforcedZones, t.savedEnforcedZones)
	canWait := savedRecently && !isUrgent
	isEmpty := len(t.lists) == 0 && t.lastPort25Login == 0
	if canWait || isEmpty {
		return nil, false
	}

	state := savedState{
		Budgets:   t.budgets,
		LastLogin: t.lastPort25Login,
		HalvedAt:  t.countersHalvedAt,
		Lists:     map[string]listHistory{},
	}
	for zone, list := range t.lists {
		saved := list.listHistory
		if list.isNamed && list.HasKey() {
			saved.LastRejected = 0 // the MTA may use the public zone, and dns.lists may be removed
		}
		state.Lists[zone] = saved
	}

	data, err := json.Marshal(state)
	if err != nil || string(data) == t.lastSavedState {
		return nil, false
	}

	t.lastSavedState = string(data)
	t.savedAt = now
	t.savedEnforcedZones = t.enforcedZones
	return data, true
}

// restore loads the valid parts of a state that Save returned.
func (t *Tracker) restore(from []byte) {
	var state savedState
	if json.Unmarshal(from, &state) != nil {
		return
	}

	t.lastPort25Login = state.LastLogin
	t.countersHalvedAt = state.HalvedAt
	t.budgets = state.Budgets

	for zone, saved := range state.Lists {
		list, err := dnsbl.NewMTAList(zone)
		if err != nil || len(t.lists) >= maxLists {
			continue
		}
		list.Rate = queryRate
		t.lists[zone] = &trackedList{List: list, listHistory: saved}
	}
}
