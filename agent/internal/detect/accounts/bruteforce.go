package accounts

import (
	"iter"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// An attack is a distributed brute-force attack on one account. Times are Unix times in seconds.
type attack struct {
	StartedAt        uint32 `json:"since"`
	LastFailure      uint32 `json:"last"`
	ExpiresAt        uint32 `json:"until"` // end of the attack unless more failures arrive
	Failures         uint32 `json:"failures"`
	SavedSourceCount uint32 `json:"sources,omitempty"` // number of attacking addresses counted before the agent last restarted
}

// startTimeIfActive returns the start time of the attack, or 0 if it is not active.
func (a *attack) startTimeIfActive(now uint32) uint32 {
	if a.isActive(now) {
		return a.StartedAt
	}
	return 0
}

func (a *attack) isActive(now uint32) bool {
	return a.StartedAt != 0 && now < a.ExpiresAt && a.StartedAt <= now+hour
}

// A failureCount counts the sources and networks that fail to log in under one name. Sources and networks that also
// have successful logins are not counted.
type failureCount struct {
	sources          distinctWindow
	networks         distinctWindow
	earlyFailures    []earlyFailure // latest failures before the attack was detected
	oldestEarlyIndex int            // index of the oldest element once the ring buffer earlyFailures is full
	attack           attack
}

type earlyFailure struct {
	source   source
	unixTime uint32
}

func newFailureCount() *failureCount {
	return &failureCount{
		sources:  distinctWindow{periodSeconds: hour / 2},
		networks: distinctWindow{periodSeconds: day / 2},
	}
}

// A distinctWindow estimates the number of distinct values in a sliding time window, which consists of the current and
// the previous fixed-length period. Its exported fields can be stored as JSON.
type distinctWindow struct {
	Period   uint32                 `json:"number"` // number of the current period since the Unix epoch
	Current  sketch.DistinctCounter `json:"now"`
	Previous sketch.DistinctCounter `json:"old"`

	periodSeconds uint32 // length of a period in seconds
	count         int    // cached number of distinct values; valid only if countValid is set
	countValid    bool
}

func (w *distinctWindow) rotate(at uint32) {
	n := at / w.periodSeconds
	if n == w.Period {
		return
	}
	w.countValid = false
	switch {
	case n == w.Period+1:
		w.Previous = w.Current
		w.Current = sketch.DistinctCounter{}
		w.Period = n
	case n > w.Period || n+2 < w.Period: // time jumped forward, or the clock was set back
		w.Previous = sketch.DistinctCounter{}
		w.Current = sketch.DistinctCounter{}
		w.Period = n
	}
}

func (w *distinctWindow) add(hash uint64, at uint32) {
	w.rotate(at)
	in := &w.Current
	if at/w.periodSeconds != w.Period {
		in = &w.Previous
	}
	if !in.Has(hash) {
		in.Add(hash)
		w.countValid = false
	}
}

func (w *distinctWindow) has(hash uint64, at uint32) bool {
	w.rotate(at)
	return w.Current.Has(hash) || w.Previous.Has(hash)
}

func (w *distinctWindow) len(at uint32) int {
	w.rotate(at)
	if !w.countValid {
		both := w.Current.Union(&w.Previous)
		w.count = both.Len()
		w.countValid = true
	}
	return w.count
}

// A failureTable tracks the login names with the most failed logins. Names that have never logged in successfully are
// stored separately, so that nonexistent names cannot evict real accounts.
type failureTable struct {
	accounts, otherNames *sketch.TopK[string, *failureCount]
	lastDecayHour        uint32
}

// add counts n more failures for name and returns its failureCount.
func (t *failureTable) add(name string, isAccount bool, n int) *failureCount {
	if t.accounts == nil {
		t.accounts, t.otherNames = sketch.NewTopK[string, *failureCount](maxCountedAccounts), sketch.NewTopK[string, *failureCount](maxCountedOtherNames)
	}
	top := t.otherNames
	if isAccount {
		top = t.accounts
	}
	c, fresh := top.Add(name, float64(n))
	if fresh || c.Value == nil {
		c.Value = newFailureCount()
	}
	return c.Value
}

// find returns the failureCount of name, or nil if there is none.
func (t *failureTable) find(name string) *failureCount {
	for _, top := range []*sketch.TopK[string, *failureCount]{t.accounts, t.otherNames} {
		if c := top.Get(name); c != nil {
			return c.Value
		}
	}
	return nil
}

func (t *failureTable) forget(name string) (any bool) {
	for _, top := range []*sketch.TopK[string, *failureCount]{t.accounts, t.otherNames} {
		if c := top.Get(name); c != nil {
			c.Value = nil
			any = true
			top.Remove(name, c.Weight)
		}
	}
	return any
}

// decay halves the failure count of each name once an hour, so that names with only old failures do not stay in the
// table forever.
func (t *failureTable) decay(now uint32) {
	if now/hour == t.lastDecayHour {
		return
	}
	t.lastDecayHour = now / hour
	for _, top := range []*sketch.TopK[string, *failureCount]{t.accounts, t.otherNames} {
		for _, c := range top.Counters() {
			c.Weight = c.Weight / 2
			c.Error = c.Error / 2
		}
	}
}

// countUntrustedFailure counts a failed login from a source that is not trusted for the account. If enough distinct
// sources or networks have failed, it marks the account as under attack or extends the attack's expiry.
func (tr *Tracker) countUntrustedFailure(t *failureCount, name string, s source, at uint32) {
	t.sources.add(tr.seededHash(uint64(s)), at)
	t.networks.add(tr.seededHash(uint64(s.network())), at)
	n := t.sources.len(at)
	g := &t.attack
	all := n
	if n >= minLocalFailingSources && n < attackSourceThreshold {
		others, _ := tr.peerFailures.countFailingSources(tr.hashLogin, name, at)
		all += others
	}
	networks := t.networks.len(at)
	switch {
	case g.isActive(at) && (n >= ongoingAttackThreshold || networks >= attackNetworkThreshold), all >= attackSourceThreshold, networks >= attackNetworkThreshold:
		if !g.isActive(at) {
			*g = attack{StartedAt: at}
		}
		g.ExpiresAt = max(g.ExpiresAt, at+uint32(BlockDuration.Seconds()))
	case !g.isActive(at):
		t.addEarlyFailure(earlyFailure{s, at})
	}
	if g.isActive(at) {
		g.LastFailure = max(g.LastFailure, at)
	}
}

// sourceCount returns the estimated number of addresses that take part in the attack.
func (t *failureCount) sourceCount(now uint32) int {
	return max(t.sources.len(now), int(t.attack.SavedSourceCount))
}

func (t *failureCount) addEarlyFailure(e earlyFailure) {
	if len(t.earlyFailures) < maxEarlyFailures {
		t.earlyFailures = append(t.earlyFailures, e)
		return
	}
	t.earlyFailures[t.oldestEarlyIndex] = e
	t.oldestEarlyIndex = (t.oldestEarlyIndex + 1) % maxEarlyFailures
}

// all iterates over the names with failed logins, accounts first.
func (t *failureTable) all() iter.Seq2[string, *failureCount] {
	return func(yield func(string, *failureCount) bool) {
		for _, top := range []*sketch.TopK[string, *failureCount]{t.accounts, t.otherNames} {
			for _, c := range top.Counters() {
				if !yield(c.Key, c.Value) {
					return
				}
			}
		}
	}
}

// promoteToAccount moves a login name's failure counts from otherNames to accounts, after its first successful login.
func (t *failureTable) promoteToAccount(name string) {
	c := t.otherNames.Get(name)
	if c == nil {
		return
	}
	was := c.Value
	weight := c.Weight - c.Error
	c.Value = nil
	t.otherNames.Remove(name, c.Weight)
	a, _ := t.accounts.Add(name, max(weight, 1))
	a.Value = was
}
