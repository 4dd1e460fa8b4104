package dnslist

import (
	"bytes"
	"encoding/json"
	"slices"
	"time"
)

// Most lists limit how many queries a free user may send. This file keeps each list within two limits: a daily budget,
// and a rate that a token bucket enforces. The daily counts are saved in the state file, so that frequent restarts do
// not exceed the budget. A parameter named fam is the address family, ipv4 or ipv6.

// ipv6BudgetDivisor limits queries about IPv6 addresses to half of a list's daily budget, because an attacker with an
// IPv6 /32 could otherwise use up the budget with its many /64s.
const ipv6BudgetDivisor = 2

// A dailyUsage counts the queries that were sent to one list on one day. It is guarded by zone.mu.
type dailyUsage struct {
	day  int64  // UTC day of the counts, in days since 1970
	used [2]int // number of queries about IPv4 and about IPv6 addresses
}

// advanceDay resets the counts if now is on another day.
func (u *dailyUsage) advanceDay(now time.Time) {
	if day := unixDay(now); day != u.day {
		*u = dailyUsage{day: day}
	}
}

// unixDay returns the UTC day of t, in days since 1970.
func unixDay(t time.Time) int64 { return t.Unix() / (24 * 60 * 60) }

// isExhausted reports whether a daily budget allows no more queries about an address family.
func (u *dailyUsage) isExhausted(fam, budget int) bool {
	if fam == ipv6 && u.used[ipv6] >= budget/ipv6BudgetDivisor {
		return true
	}
	return u.used[ipv4]+u.used[ipv6] >= budget
}

// budgetLeftLocked returns the number of queries that remain of today's budget.
func (z *zone) budgetLeftLocked(now time.Time) int {
	if z.usage.day != unixDay(now) {
		return z.DailyBudget
	}
	return max(0, z.DailyBudget-z.usage.used[ipv4]-z.usage.used[ipv6])
}

// burst returns the size of the rate limiter's token bucket: two seconds' worth of queries.
func (z *zone) burst() float64 { return max(1, 2*z.Rate) }

// tokensLocked returns the content of the token bucket at the given time. It is negative while queries wait.
func (z *zone) tokensLocked(now time.Time) float64 {
	if z.refilledAt.IsZero() {
		return z.burst()
	}
	elapsed := max(0, now.Sub(z.refilledAt).Seconds())
	return min(z.burst(), z.tokens+elapsed*z.Rate)
}

// budgetOwner returns the same list in Options.Scoring, or z if there is none.
func (z *zone) budgetOwner() *zone {
	if scoring := z.engine.opts.Scoring; scoring != nil {
		for _, other := range *scoring.zones.Load() {
			if other.QuerySuffix() == z.QuerySuffix() {
				return other
			}
		}
	}
	return z
}

// reserveQuery takes one query from the daily budget and returns how long to wait for the rate limiter. Health check
// queries are counted but never denied, because a list is not trusted without them.
func (z *zone) reserveQuery(fam int, kind queryKind) (wait time.Duration, ok bool) {
	z = z.budgetOwner()
	z.mu.Lock()
	defer z.mu.Unlock()

	now := z.engine.opts.Now()
	z.usage.advanceDay(now)

	if kind == healthCheckQuery {
		z.usage.used[fam]++
		return 0, true
	}
	if z.usage.isExhausted(fam, z.DailyBudget) {
		z.skippedCount++
		return 0, false
	}

	// Take a token in advance, and wait until the bucket has been refilled to zero.
	z.tokens = z.tokensLocked(now) - 1
	z.refilledAt = now
	if z.tokens < 0 {
		wait = time.Duration(-z.tokens / z.Rate * float64(time.Second))
		if wait > z.engine.opts.Timeout {
			z.tokens++
			z.skippedCount++
			return 0, false
		}
	}

	z.usage.used[fam]++
	return wait, true
}

// releaseQuery gives an unused query back to the daily budget and the rate limiter.
func (z *zone) releaseQuery(fam int) {
	z = z.budgetOwner()
	z.mu.Lock()
	defer z.mu.Unlock()
	z.tokens++
	z.usage.used[fam] = max(0, z.usage.used[fam]-1)
}

// saveInterval is the minimum time between two saves of the query counts while the engine runs.
const saveInterval = 10 * time.Second

// maxSavedCount is a query count that only a damaged state file can contain.
const maxSavedCount = 1 << 30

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
		if slices.Min(counts) >= 0 && slices.Max(counts) < maxSavedCount {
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
