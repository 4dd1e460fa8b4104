package dnslist

import "time"

// Status holds the counters of an Engine and the status of its lists.
type Status struct {
	Queued  uint64 // total number of sources queued for queries, excluding those dropped later
	Done    uint64 // total number of sources whose queries are finished and handled
	Waiting int    // sources currently in the queue
	Dropped uint64 // sources dropped because the queue was full
	Cached  int    // sources in the cache
	Zones   []ZoneStatus
}

// ZoneStatus is the status of one list.
type ZoneStatus struct {
	Zone          string
	IPv4          FamilyStatus
	IPv6          FamilyStatus
	Queried       uint64 // number of sources for which the list returned an answer
	Listed        uint64
	Allowlisted   uint64
	Errors        uint64
	Skipped       uint64  // sources skipped because of the rate limit, the budget or a suspension
	BudgetLeft    int     // queries left in today's budget
	LatencyMillis float64 // moving average of the response time
	DailyBudget   int
	Unresponsive  bool // the last IPv4 query failed; earlier answers remain valid
	ConfirmOnly   bool // see dnsbl.List
}

// FamilyStatus is the state of a list for IPv4 or IPv6.
type FamilyStatus struct {
	State           State
	Reason          string
	Hint            string
	Since           time.Time
	NextHealthCheck time.Time // time of the list's next health check
}

// Status returns the current status.
func (e *Engine) Status() Status {
	e.mu.Lock()
	s := Status{
		Queued:  e.queuedCount,
		Done:    e.doneCount.Load(),
		Waiting: e.queue.length + int(e.batchedCount.Load()),
		Dropped: e.droppedCount.Load(),
		Cached:  e.sources.Len(),
		Zones:   []ZoneStatus{},
	}
	e.mu.Unlock()

	for _, z := range *e.zones.Load() {
		status := z.status()
		scoring := z.budgetOwner().status()
		status.BudgetLeft = scoring.BudgetLeft
		status.DailyBudget = scoring.DailyBudget
		if scoring.IPv4.State == Suspended && scoring.IPv4.Hint != mayBeBotnetHint {
			status.IPv4 = scoring.IPv4
			status.Unresponsive = scoring.Unresponsive
		}
		s.Zones = append(s.Zones, status)
	}
	return s
}

func (z *zone) status() ZoneStatus {
	z.mu.Lock()
	defer z.mu.Unlock()
	return ZoneStatus{
		Zone:          z.Name,
		IPv4:          z.families[ipv4].FamilyStatus,
		IPv6:          z.families[ipv6].FamilyStatus,
		Queried:       z.queriedCount,
		Listed:        z.listedCount,
		Allowlisted:   z.allowlistedCount,
		Errors:        z.errorCount,
		Skipped:       z.skippedCount,
		BudgetLeft:    z.budgetLeftLocked(z.engine.opts.Now()),
		DailyBudget:   z.DailyBudget,
		LatencyMillis: z.latencyMillis,
		Unresponsive:  z.lastQueryFailed[ipv4],
		ConfirmOnly:   z.ConfirmOnly,
	}
}

// countAnswer counts a list's answer about a source.
func (z *zone) countAnswer(sample breakerSample) {
	z.mu.Lock()
	defer z.mu.Unlock()

	z.queriedCount++
	if sample.listed {
		z.listedCount++
	}
	if sample.allowlisted {
		z.allowlistedCount++
	}
}

// LacksTestEntry reports whether the list is suspended because it answers that its IPv4 test entry is not listed.
func (s *ZoneStatus) LacksTestEntry() bool {
	return s.IPv4.State == Suspended && s.IPv4.Reason == testEntryNotListed
}

// IsIPv6Only reports whether the list works for IPv6 and has no IPv4 entries.
func (s *ZoneStatus) IsIPv6Only() bool {
	return s.IPv6.State == OK && s.LacksTestEntry()
}
