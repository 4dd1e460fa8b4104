package dnslist

import "time"

// Status has the counters and the lists of an Engine.
type Status struct {
	Asked   uint64       `json:"asked"`   // sources
	Done    uint64       `json:"done"`    // sources for which Found has returned
	Waiting int          `json:"waiting"` // sources
	Dropped uint64       `json:"dropped"` // sources that were not asked about because too many waited
	Known   int          `json:"known"`   // sources that are remembered
	Zones   []ZoneStatus `json:"zones"`
}

// ZoneStatus is the status of one list.
type ZoneStatus struct {
	Zone     string       `json:"zone"`
	IPv4     FamilyStatus `json:"ipv4"`
	IPv6     FamilyStatus `json:"ipv6"`
	Asked    uint64       `json:"asked"` // sources
	Listed   uint64       `json:"listed"`
	Welcomed uint64       `json:"welcomed"`
	Errors   uint64       `json:"errors"`
	Skipped  uint64       `json:"skipped"` // sources it was not asked about because of its rate, its budget, or a suspension
	Left     int          `json:"left"`    // queries left of today's budget
	Millis   float64      `json:"ms"`      // moving average of the time for an answer
	Daily    int          `json:"-"`
	Silent   bool         `json:"-"` // it does not answer about IPv4 now, which says nothing against its earlier answers
}

// FamilyStatus is the state of a list for IPv4 or IPv6.
type FamilyStatus struct {
	State  State     `json:"state"`
	Reason string    `json:"reason,omitempty"`
	Hint   string    `json:"hint,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	Next   time.Time `json:"next,omitzero"` // test
}

// Status returns the present status.
func (e *Engine) Status() Status {
	e.mu.Lock()
	s := Status{Asked: e.asked, Done: e.done, Waiting: e.queue.n + int(e.offered.Load()), Dropped: e.dropped + e.refused.Load(), Known: len(e.sources.m), Zones: []ZoneStatus{}}
	e.mu.Unlock()
	for _, z := range *e.zones.Load() {
		z.mu.Lock()
		fam := func(f *family) FamilyStatus {
			return FamilyStatus{State: f.state, Reason: f.reason, Hint: f.hint, Since: f.since, Next: f.next}
		}
		left := z.Daily
		if z.day == e.o.Now().Unix()/86400 {
			left = max(0, left-z.used[0]-z.used[1])
		}
		s.Zones = append(s.Zones, ZoneStatus{
			Zone: z.Name, IPv4: fam(&z.fam[0]), IPv6: fam(&z.fam[1]), Asked: z.asked, Listed: z.listed, Welcomed: z.welcomed,
			Errors: z.errs, Skipped: z.skipped, Left: left, Daily: z.Daily, Millis: z.millis, Silent: z.silent[0],
		})
		z.mu.Unlock()
	}
	return s
}
