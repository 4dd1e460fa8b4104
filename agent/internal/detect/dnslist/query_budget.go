package dnslist

import (
	"bytes"
	"encoding/json"
	"time"
)

// This file persists the daily query counts, so that frequent restarts do not exceed a list's budget.

// saveInterval is the minimum time between two saves of the query counts while the engine runs.
const saveInterval = 10 * time.Second

// savedBudgets holds the day's query counts in the state file, indexed by zone name without the access key.
type savedBudgets map[string]savedBudget

type savedBudget struct {
	Day       int64  `json:"day"`             // UTC day of the counts, in days since 1970
	Used      [2]int `json:"used"`            // number of queries about IPv4 and about IPv6 addresses
	PreAccept [2]int `json:"before,omitzero"` // number of queries by CheckBeforeAccept about IPv4 and about IPv6 addresses
}

func (z *zone) budgetUsage() savedBudget {
	z.mu.Lock()
	defer z.mu.Unlock()
	s := savedBudget{Day: z.budgetDay, Used: z.budgetUsed}
	if z.preAcceptUsage.day == z.budgetDay {
		s.PreAccept = z.preAcceptUsage.used
	}
	return s
}

func (z *zone) restoreBudget(s savedBudget) {
	z.budgetDay = s.Day
	z.budgetUsed = s.Used
	z.preAcceptUsage = preAcceptUsage{s.Day, s.PreAccept}
}

// restoreBudgets restores today's query counts from the state file. It ignores data that is invalid or from another
// day.
func (e *Engine) restoreBudgets(saved []byte) {
	var f savedBudgets
	if json.Unmarshal(saved, &f) != nil {
		return
	}
	today := e.opts.Now().Unix() / 86400
	for _, z := range *e.zones.Load() {
		s, ok := f[z.Zone]
		if !ok || s.Day != today {
			continue
		}
		sane := true
		for _, n := range [...]int{s.Used[0], s.Used[1], s.PreAccept[0], s.PreAccept[1]} {
			sane = sane && n >= 0 && n < 1<<30
		}
		if sane {
			z.restoreBudget(s)
		}
	}
}

// Save returns the state to persist across restarts. It returns false if nothing has changed, or if Run is still
// running and the last save was less than saveInterval ago.
func (e *Engine) Save() ([]byte, bool) {
	now := e.opts.Now()
	e.mu.Lock()
	since := now.Sub(e.savedAt)
	ended := e.stopped
	e.mu.Unlock()
	if !ended && since >= 0 && since < saveInterval {
		return nil, false
	}
	f := savedBudgets{}
	none := true
	for _, z := range *e.zones.Load() {
		s := z.budgetUsage()
		f[z.Zone] = s
		none = none && s.Used == [2]int{}
	}
	b, err := json.Marshal(f)
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil || none && e.lastSavedState == nil || bytes.Equal(b, e.lastSavedState) {
		return nil, false
	}
	e.savedAt = now
	e.lastSavedState = b
	return b, true
}
