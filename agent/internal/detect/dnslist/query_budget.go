package dnslist

import (
	"bytes"
	"encoding/json"
	"slices"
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
	PreAccept [2]int `json:"before,omitzero"` // the same for the queries of CheckBeforeAccept
}

func (z *zone) budgetUsage() savedBudget {
	z.mu.Lock()
	defer z.mu.Unlock()

	s := savedBudget{Day: z.usage.day, Used: z.usage.used}
	if z.preAcceptUsage.day == z.usage.day {
		s.PreAccept = z.preAcceptUsage.used
	}
	return s
}

func (z *zone) restoreBudget(s savedBudget) {
	z.usage = dailyUsage{s.Day, s.Used}
	z.preAcceptUsage = dailyUsage{s.Day, s.PreAccept}
}

// restoreBudgets restores today's query counts from the state file. It ignores data that is invalid or from another
// day.
func (e *Engine) restoreBudgets(saved []byte) {
	var budgets savedBudgets
	if json.Unmarshal(saved, &budgets) != nil {
		return
	}

	today := unixDay(e.opts.Now())
	for _, z := range *e.zones.Load() {
		budget, ok := budgets[z.Zone]
		if !ok || budget.Day != today {
			continue
		}

		counts := slices.Concat(budget.Used[:], budget.PreAccept[:])
		if slices.Min(counts) >= 0 && slices.Max(counts) < 1<<30 {
			z.restoreBudget(budget)
		}
	}
}

// Save returns the state to persist across restarts. It returns false if nothing has changed, or if Run is still
// running and the last save was less than saveInterval ago.
func (e *Engine) Save() ([]byte, bool) {
	now := e.opts.Now()
	e.mu.Lock()
	defer e.mu.Unlock()

	sinceSave := now.Sub(e.savedAt)
	savedRecently := sinceSave >= 0 && sinceSave < saveInterval
	if savedRecently && !e.stopped.Load() {
		return nil, false
	}

	budgets := savedBudgets{}
	allZero := true
	for _, z := range *e.zones.Load() {
		budget := z.budgetUsage()
		budgets[z.Zone] = budget
		allZero = allZero && budget.Used == [2]int{}
	}

	state, err := json.Marshal(budgets)
	neverUsed := allZero && e.lastSavedState == nil
	if err != nil || neverUsed || bytes.Equal(state, e.lastSavedState) {
		return nil, false
	}
	e.savedAt = now
	e.lastSavedState = state
	return state, true
}
