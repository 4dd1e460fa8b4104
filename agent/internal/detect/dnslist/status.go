package dnslist

import "time"

// Status holds the counters of an Engine and the status of its lists.
type Status struct {
	Asked   uint64       `json:"asked"`   // sources queued and not dropped
	Done    uint64       `json:"done"`    // sources for which OnFinding has returned
	Waiting int          `json:"waiting"` // sources currently in the queue
	Dropped uint64       `json:"dropped"` // sources dropped because the queue was full
	Known   int          `json:"known"`   // sources in the cache
	Zones   []ZoneStatus `json:"zones"`
}

// ZoneStatus is the status of one list.
type ZoneStatus struct {
	Zone     string       `json:"zone"`
	IPv4     FamilyStatus `json:"ipv4"`
	IPv6     FamilyStatus `json:"ipv6"`
	Asked    uint64       `json:"asked"` // sources that the list answered for
	Listed   uint64       `json:"listed"`
	Welcomed uint64       `json:"welcomed"`
	Errors   uint64       `json:"errors"`
	Skipped  uint64       `json:"skipped"` // sources skipped because of the rate limit, the budget or a suspension
	Left     int          `json:"left"`    // queries left in today's budget
	Millis   float64      `json:"ms"`      // moving average of the response time
	Daily    int          `json:"-"`
	Silent   bool         `json:"-"` // the last IPv4 query failed; earlier answers remain valid
}

// FamilyStatus is the state of a list for IPv4 or IPv6.
type FamilyStatus struct {
	State  State     `json:"state"`
	Reason string    `json:"reason,omitempty"`
	Hint   string    `json:"hint,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	Next   time.Time `json:"next,omitzero"` // time of the next test
}

// Status returns the current status.
func (e *Engine) Status() Status {
	e.mu.Lock()
	s := Status{Asked: e.queuedCount, Done: e.doneCount, Waiting: e.queue.n + int(e.batchedCount.Load()), Dropped: e.droppedCount + e.batchDropCount.Load(), Known: len(e.sources.slots), Zones: []ZoneStatus{}}
	e.mu.Unlock()
	for _, z := range *e.zones.Load() {
		z.mu.Lock()
		fam := func(f *familyState) FamilyStatus {
			return FamilyStatus{State: f.state, Reason: f.reason, Hint: f.hint, Since: f.stateSince, Next: f.nextProbe}
		}
		left := z.Daily
		if z.budgetDay == e.opts.Now().Unix()/86400 {
			left = max(0, left-z.budgetUsed[0]-z.budgetUsed[1])
		}
		s.Zones = append(s.Zones, ZoneStatus{
			Zone: z.Name, IPv4: fam(&z.families[0]), IPv6: fam(&z.families[1]), Asked: z.queriedCount, Listed: z.listedCount, Welcomed: z.allowlistedCount,
			Errors: z.errorCount, Skipped: z.skippedCount, Left: left, Daily: z.Daily, Millis: z.latencyMillis, Silent: z.lastQueryFailed[0],
		})
		z.mu.Unlock()
	}
	return s
}
