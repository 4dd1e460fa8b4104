package dnslist

import "time"

// Status holds the counters of an Engine and the status of its lists.
type Status struct {
	Queued  uint64       `json:"asked"`   // total number of sources queued for queries, excluding those dropped later
	Done    uint64       `json:"done"`    // total number of sources whose queries are finished and handled
	Waiting int          `json:"waiting"` // sources currently in the queue
	Dropped uint64       `json:"dropped"` // sources dropped because the queue was full
	Cached  int          `json:"known"`   // sources in the cache
	Zones   []ZoneStatus `json:"zones"`
}

// ZoneStatus is the status of one list.
type ZoneStatus struct {
	Zone          string       `json:"zone"`
	IPv4          FamilyStatus `json:"ipv4"`
	IPv6          FamilyStatus `json:"ipv6"`
	Queried       uint64       `json:"asked"` // number of sources for which the list returned an answer
	Listed        uint64       `json:"listed"`
	Allowlisted   uint64       `json:"welcomed"`
	Errors        uint64       `json:"errors"`
	Skipped       uint64       `json:"skipped"` // sources skipped because of the rate limit, the budget or a suspension
	BudgetLeft    int          `json:"left"`    // queries left in today's budget
	LatencyMillis float64      `json:"ms"`      // moving average of the response time
	DailyBudget   int          `json:"-"`
	Unresponsive  bool         `json:"-"` // the last IPv4 query failed; earlier answers remain valid
}

// FamilyStatus is the state of a list for IPv4 or IPv6.
type FamilyStatus struct {
	State           State     `json:"state"`
	Reason          string    `json:"reason,omitempty"`
	Hint            string    `json:"hint,omitempty"`
	Since           time.Time `json:"since,omitzero"`
	NextHealthCheck time.Time `json:"next,omitzero"` // time of the list's next health check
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
		s.Zones = append(s.Zones, z.status())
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

// IsIPv6Only reports whether the list works for IPv6 and has no IPv4 entries.
func (s *ZoneStatus) IsIPv6Only() bool {
	return s.IPv6.State == OK && s.IPv4.State == Suspended && s.IPv4.Reason == testEntryNotListed
}
