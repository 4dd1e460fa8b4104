package accounts

import (
	"iter"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// In a distributed brute-force attack, a botnet guesses the password of one account, and each address tries too rarely
// to be blocked on its own. This file therefore counts by login name: how many distinct sources (IPv4 addresses or IPv6
// /64s) have failed within an hour, and how many distinct networks (/24s or /48s) within a day. An attack begins when
// either count reaches its threshold in limits.go.

// An attack is a distributed brute-force attack on one account. Times are Unix times in seconds.
type attack struct {
	StartedAt   uint32 `json:"since"`
	LastFailure uint32 `json:"last"`
	ExpiresAt   uint32 `json:"until"` // end of the attack unless more failures arrive
	Failures    uint32 `json:"failures"`
	// SavedSourceCount is the number of attacking addresses counted before the agent last restarted.
	SavedSourceCount uint32 `json:"sources,omitempty"`
}

// noAttack is the start time of an attack that does not exist.
const noAttack = 0

// isActive reports whether the attack has begun and has not expired. A start more than an hour in the future comes from
// a wrong clock and is ignored.
func (a *attack) isActive(now uint32) bool {
	return a.StartedAt != noAttack && now < a.ExpiresAt && a.StartedAt <= now+hour
}

// A failureCount counts the sources and networks that fail to log in under one name. Sources and networks that also
// have successful logins are not counted.
type failureCount struct {
	sources          distinctWindow
	networks         distinctWindow
	earlyFailures    []earlyFailure // latest failures before the attack was detected
	oldestEarlyIndex int            // index of the oldest element once the ring buffer earlyFailures is full
	attack           attack
	lastRapidFailure uint32 // time of the last call of ReportRapidFailures, or 0
}

// An earlyFailure is remembered so that its source can still be blocked when the attack is detected.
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

// countUntrustedFailure counts a failed login from a source that is not trusted for the account. If enough distinct
// sources or networks have failed, it marks the account as under attack or extends the attack's expiry.
func (tr *Tracker) countUntrustedFailure(count *failureCount, name string, s source, at uint32) {
	count.sources.add(tr.seededHash(uint64(s)), at)
	count.networks.add(tr.seededHash(uint64(s.network())), at)

	// A botnet may spread its attempts over the nodes of a cluster, so add what the peers have counted.
	localSources := count.sources.len(at)
	allSources := localSources
	if localSources >= minLocalFailingSources && localSources < attackSourceThreshold {
		peerSources, _ := tr.countPeerFailures(name, at)
		allSources += peerSources
	}

	reachesThreshold := allSources >= attackSourceThreshold || count.networks.len(at) >= attackNetworkThreshold
	if !count.attack.isActive(at) {
		if !reachesThreshold {
			count.addEarlyFailure(earlyFailure{s, at})
			return
		}
		count.attack = attack{StartedAt: at}
	}

	// Fewer sources are needed to extend an attack than to begin one.
	current := &count.attack
	current.LastFailure = max(current.LastFailure, at)
	if reachesThreshold || localSources >= ongoingAttackThreshold {
		current.ExpiresAt = max(current.ExpiresAt, at+uint32(BlockDuration.Seconds()))
	}
}

// sourceCount returns the estimated number of addresses that take part in the attack.
func (c *failureCount) sourceCount(now uint32) int {
	return max(c.sources.len(now), int(c.attack.SavedSourceCount))
}

func (c *failureCount) addEarlyFailure(e earlyFailure) {
	if len(c.earlyFailures) < maxEarlyFailures {
		c.earlyFailures = append(c.earlyFailures, e)
		return
	}
	c.earlyFailures[c.oldestEarlyIndex] = e
	c.oldestEarlyIndex = (c.oldestEarlyIndex + 1) % maxEarlyFailures
}

// A failureTable tracks the login names with the most failed logins. Names that have never logged in successfully are
// stored separately, so that nonexistent names cannot evict real accounts.
type failureTable struct {
	accounts, otherNames *topNames // nil until the first failure
	lastDecayHour        uint32
}

// topNames holds a fixed number of login names. A new name replaces the one with the fewest failures.
type topNames = sketch.TopK[string, *failureCount]

func (t *failureTable) both() []*topNames { return []*topNames{t.accounts, t.otherNames} }

// add counts n more failures for name and returns its failureCount.
func (t *failureTable) add(name string, isAccount bool, n int) *failureCount {
	if t.accounts == nil {
		t.accounts = sketch.NewTopK[string, *failureCount](maxCountedAccounts)
		t.otherNames = sketch.NewTopK[string, *failureCount](maxCountedOtherNames)
	}
	top := t.otherNames
	if isAccount {
		top = t.accounts
	}

	c, fresh := top.Add(name, float64(n))
	if fresh {
		c.Value = newFailureCount()
	}
	return c.Value
}

// find returns the failureCount of name, or nil if there is none.
func (t *failureTable) find(name string) *failureCount {
	for _, top := range t.both() {
		if c := top.Get(name); c != nil {
			return c.Value
		}
	}
	return nil
}

func (t *failureTable) forget(name string) {
	for _, top := range t.both() {
		if c := top.Get(name); c != nil {
			c.Value = nil
			top.Remove(name, c.Weight)
		}
	}
}

// decay halves the failure count of each name once an hour, so that names with only old failures do not stay in the
// table forever.
func (t *failureTable) decay(now uint32) {
	if now/hour == t.lastDecayHour {
		return
	}

	t.lastDecayHour = now / hour
	for _, top := range t.both() {
		for _, c := range top.Counters() {
			c.Weight /= 2
			c.Error /= 2
		}
	}
}

// all iterates over the names with failed logins, accounts first.
func (t *failureTable) all() iter.Seq2[string, *failureCount] {
	return func(yield func(string, *failureCount) bool) {
		for _, top := range t.both() {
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

	count := c.Value
	weight := c.Weight - c.Error // Error is the part that the name inherited from the one it replaced
	c.Value = nil
	t.otherNames.Remove(name, c.Weight)

	promoted, _ := t.accounts.Add(name, max(weight, 1))
	promoted.Value = count
}
