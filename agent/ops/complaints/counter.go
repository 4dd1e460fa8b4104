package complaints

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// A Counter records for one day which users (reporters) complained about spam from which sources. A source is the IP
// address of a client, or its IPv6 network. A reporter is identified only by a hash of its name.
//
// A user who marks everything as spam must not get many sources blocked. Each user therefore counts once per source,
// and has less weight with each further source: the first three complaints of a day weigh 1, the fourth 3/4, and the
// tenth 3/10.
//
// A Counter is safe for concurrent use.
type Counter struct {
	mu         sync.Mutex
	sources    map[netip.Prefix][]complaintRecord // oldest complaint first
	reporters  map[uint64]reporterActivity
	entryCount int // number of complaints about all sources

	history map[netip.Prefix][]pastComplaint // see history.go
	unsaved map[netip.Prefix]bool            // sources whose complaints or history have changed; see save.go
}

// A Reporter identifies a complaining user by two keyed hashes of its name.
type Reporter struct {
	// NodeHash has the key of the node on which the user complained. It outlasts a change of the cluster key.
	NodeHash uint64 `json:"r"`
	// ClusterHash is the same on all nodes. It is zero without a cluster, and a stored complaint may lack it.
	//
	// It changes with the cluster key. A user who complains on one node before such a change, and on another node after
	// it, can therefore count twice.
	ClusterHash uint64 `json:"c,omitempty"`
}

// made reports whether r made the complaint.
func (r Reporter) made(c complaintRecord) bool {
	return r.NodeHash == c.NodeHash || r.ClusterHash != 0 && r.ClusterHash == c.ClusterHash
}

// A complaintRecord is one user's spam complaint about a source.
type complaintRecord struct {
	Reporter
	At     time.Time `json:"t"`
	Weight float64   `json:"w"`
	// SubmittedAt is by the clock of the node on which the user complained. A stored complaint may lack it.
	SubmittedAt time.Time `json:"s,omitzero"`
}

// reporterActivity is the number of sources that one user has complained about since windowStart.
type reporterActivity struct {
	windowStart time.Time
	sourceCount int
	withdrawn   map[netip.Prefix]float64 // weights of withdrawn complaints, which they regain if they are made again
}

// Totals summarizes the complaints about a source.
type Totals struct {
	Reporters       int     // number of users who complained in the last day
	Weight          float64 // weighted number of complaints; a user who complains often counts for less than 1
	LastComplaintAt time.Time
}

const (
	day                     = 24 * time.Hour
	maxFullWeightComplaints = 3   // complaints per user and day that count fully; further ones count less
	maxComplaintsPerDay     = 100 // maximum number of sources that one user can complain about in a day
	maxReportersPerSource   = 200
	maxEntries              = 50_000 // complaints about all sources
	entriesAfterEviction    = maxEntries * 9 / 10
)

// NewCounter returns an empty Counter.
func NewCounter() *Counter {
	return &Counter{
		sources:   map[netip.Prefix][]complaintRecord{},
		reporters: map[uint64]reporterActivity{},
		history:   map[netip.Prefix][]pastComplaint{},
		unsaved:   map[netip.Prefix]bool{},
	}
}

// Check returns the reason why a complaint would be rejected, or nil if it would count.
func (c *Counter) Check(source netip.Prefix, reporter Reporter, now time.Time) *RejectError {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.checkLocked(source, reporter, now)
}

func (c *Counter) checkLocked(source netip.Prefix, reporter Reporter, now time.Time) *RejectError {
	for _, complaint := range c.sources[source] {
		if reporter.made(complaint) && isRecent(complaint.At, now) {
			return rejectf(CauseDuplicate, "", "this user already complained about %s in the last 24 hours", source)
		}
	}
	if c.recentActivity(reporter, now).sourceCount >= maxComplaintsPerDay {
		return rejectf(CauseTooMany, "",
			"this user has reached the limit of %d reported clients in 24 hours", maxComplaintsPerDay)
	}
	return nil
}

// isRecent reports whether the given time is within a day of now. Times further in the future come from a wrong clock
// and are not considered recent.
func isRecent(at, now time.Time) bool { return now.Sub(at) < day && at.Sub(now) < day }

// recentActivity returns the activity of a reporter in its current 24-hour window, which starts now if the last one has
// ended.
func (c *Counter) recentActivity(reporter Reporter, now time.Time) reporterActivity {
	if a := c.reporters[reporter.NodeHash]; isRecent(a.windowStart, now) {
		return a
	}
	return reporterActivity{windowStart: now}
}

// Add records a complaint and returns the source's new totals. If Check would reject the complaint, Add returns the
// reason with the unchanged totals. It succeeds without a change if it has recorded this very submission before, which
// is verified again after a crash.
func (c *Counter) Add(source netip.Prefix, reporter Reporter, submittedAt, now time.Time) (Totals, *RejectError) {
	c.mu.Lock()
	defer c.mu.Unlock()

	isSame := func(r complaintRecord) bool { return reporter.made(r) && r.SubmittedAt.Equal(submittedAt) }
	if slices.ContainsFunc(c.recentLocked(source, now), isSame) {
		return c.totalsLocked(source, now), nil
	}
	if rejection := c.checkLocked(source, reporter, now); rejection != nil {
		return c.totalsLocked(source, now), rejection
	}

	if c.entryCount >= maxEntries {
		c.evict(now)
	}

	activity := c.recentActivity(reporter, now)
	weight, wasWithdrawn := activity.withdrawn[source]
	if !wasWithdrawn {
		activity.sourceCount++
		weight = min(1, maxFullWeightComplaints/float64(activity.sourceCount))
	}
	c.reporters[reporter.NodeHash] = activity
	c.unsaved[source] = true

	if len(c.sources[source]) < maxReportersPerSource {
		record := complaintRecord{Reporter: reporter, At: now, Weight: weight, SubmittedAt: submittedAt}
		c.sources[source] = append(c.sources[source], record)
		c.entryCount++
	}
	return c.totalsLocked(source, now), nil
}

// Withdraw removes those complaints about a source that a user has retracted. It returns false if there was no such
// complaint in the last day.
func (c *Counter) Withdraw(source netip.Prefix, isRetracted func(complaintRecord) bool, now time.Time) (Totals, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, complaint := range c.recentLocked(source, now) {
		if !isRetracted(complaint) {
			continue
		}
		activity := c.recentActivity(complaint.Reporter, now)
		if activity.withdrawn == nil {
			activity.withdrawn = map[netip.Prefix]float64{}
		}
		activity.withdrawn[source] = complaint.Weight
		c.reporters[complaint.NodeHash] = activity
	}

	countBefore := c.entryCount
	c.deleteFunc(source, isRetracted)
	return c.totalsLocked(source, now), c.entryCount < countBefore
}

// Forget removes all complaints about sources inside the given prefixes. It is called on an unblock.
func (c *Counter) Forget(prefixes []netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.sources)+len(c.history) == 0 {
		return
	}

	var unblocked netkey.PrefixSet
	for _, p := range prefixes {
		unblocked.Add(p)
	}
	for source := range c.sources {
		if _, ok := unblocked.Covering(source); ok {
			c.deleteSource(source)
		}
	}
	for source := range c.history {
		if _, ok := unblocked.Covering(source); ok {
			delete(c.history, source)
			c.unsaved[source] = true
		}
	}
}

// Totals returns the totals of the last day's complaints about a source.
func (c *Counter) Totals(source netip.Prefix, now time.Time) Totals {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.totalsLocked(source, now)
}

func (c *Counter) totalsLocked(source netip.Prefix, now time.Time) Totals {
	return totalsOf(c.recentLocked(source, now))
}

// recent returns a copy of the last day's complaints about a source.
func (c *Counter) recent(source netip.Prefix, now time.Time) []complaintRecord {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.recentLocked(source, now)
}

func (c *Counter) recentLocked(source netip.Prefix, now time.Time) []complaintRecord {
	isOld := func(complaint complaintRecord) bool { return !isRecent(complaint.At, now) }
	return slices.DeleteFunc(slices.Clone(c.sources[source]), isOld)
}

func totalsOf(complaints []complaintRecord) (totals Totals) {
	for _, complaint := range complaints {
		totals.Reporters++
		totals.Weight += complaint.Weight
		totals.LastComplaintAt = complaint.At
	}
	return totals
}

// Len returns the number of sources with complaints in the last day.
func (c *Counter) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.sources)
}

// Sources returns all sources with complaints.
func (c *Counter) Sources() []netip.Prefix {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.sources))
}

// Expire removes complaints that are older than a day.
func (c *Counter) Expire(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked(now)
}

func (c *Counter) expireLocked(now time.Time) {
	for source := range c.sources {
		c.deleteFunc(source, func(complaint complaintRecord) bool { return !isRecent(complaint.At, now) })
	}
	maps.DeleteFunc(c.reporters, func(_ uint64, a reporterActivity) bool { return !isRecent(a.windowStart, now) })
}

func (c *Counter) deleteSource(source netip.Prefix) {
	c.deleteFunc(source, func(complaintRecord) bool { return true })
}

// deleteFunc removes those complaints about a source for which del returns true.
func (c *Counter) deleteFunc(source netip.Prefix, del func(complaintRecord) bool) {
	before := c.sources[source]
	remaining := slices.DeleteFunc(before, del)
	if len(remaining) == len(before) {
		return
	}

	c.entryCount -= len(before) - len(remaining)
	c.unsaved[source] = true
	c.sources[source] = remaining
	if len(remaining) == 0 {
		delete(c.sources, source)
	}
}

// evict removes expired complaints. If that frees too little space, it removes arbitrary sources, starting with those
// that have a single complaint.
func (c *Counter) evict(now time.Time) {
	c.expireLocked(now)
	if len(c.reporters) > 2*maxEntries {
		clear(c.reporters)
	}

	for source, list := range c.sources {
		if c.entryCount < entriesAfterEviction {
			return
		}
		if len(list) == 1 {
			c.deleteSource(source)
		}
	}

	for source := range c.sources {
		if c.entryCount < entriesAfterEviction {
			return
		}
		c.deleteSource(source)
	}
}
