package block

import (
	"errors"
	"sync"
	"time"
)

// Options of a Table.
type Options struct {
	Origin string // this node's name, 1 to 255 bytes
	Sink   Sink   // nil: nothing is enforced (dry run)
	// Epoch is the number of the present epoch of this node. It must be a new one if the state file may lack numbers that this
	// node has given (NewEpoch makes one). 0: the node was never in a cluster.
	Epoch uint64
	// MaxEntries is how many entries the table can have. If it is full, automatic blocks are refused. 0: 2,097,152.
	MaxEntries int
	// Budget is how many automatic blocks of each other origin are enforced. Zero: DefaultBudget.
	Budget Budget
	// Uptime is a monotonic clock, with which the table notices that the wall clock was set. nil: the table uses the monotonic
	// readings of the times that Expire gets. The times of time.Now and of tickers have one.
	Uptime func() time.Duration
	// Deprecated: it has no effect.
	Fault Fault
}

// Fault broke a rule of the table in release 0.1.0, for its simulator.
//
// Deprecated: it has no effect.
type Fault uint8

// Deprecated: they have no effect.
const (
	NoFault Fault = iota
	FaultForgetClears
	FaultNoHold
	FaultLastWriter
	FaultArrivalBudget
)

// ErrFull refuses an automatic block because the table has MaxEntries entries.
var ErrFull = errors.New("the block table is full")

// Table is safe for concurrent use. Its parts have no locks of their own, because mu guards them all.
type Table struct {
	mu       sync.Mutex
	origins  origins
	records  records
	ledger   ledger
	trust    trust
	decider  decider
	tally    tally
	allows   allowList
	enforcer enforcer
	watched  watched

	watchPaused chan struct{} // not nil while Watch reports an empty set; closed when that ends
	wall        wallClock

	keep    int    // how many entries of people are kept after their end
	merged  []pkey // memory that mergeSome uses again
	expired uint32 // the last time for which Expire has told the Sink what ended
}

// New returns an empty table.
func New(o Options) *Table {
	if o.MaxEntries == 0 {
		o.MaxEntries = 2 << 20
	}
	if o.Budget == (Budget{}) {
		o.Budget = DefaultBudget
	}
	t := &Table{keep: MaxManual / 2, wall: wallClock{uptime: o.Uptime}}
	t.origins = newOrigins(o.Origin, o.Epoch, o.Budget)
	t.records = newRecords(&t.origins)
	t.decider = decider{records: &t.records, never: newNeverSet(nil)}
	t.watched = watched{decider: &t.decider}
	t.tally = tally{decider: &t.decider, wake: &t.ledger.wake, watched: &t.watched}
	t.allows = newAllowList(&t.decider, o.Sink)
	t.enforcer = enforcer{decider: &t.decider, tally: &t.tally, allows: &t.allows, watched: &t.watched, out: writer{o.Sink, map[pkey]error{}}}
	t.ledger = ledger{
		records: &t.records, origins: &t.origins, tally: &t.tally, allows: &t.allows,
		clears: originClears{origins: &t.origins}, max: o.MaxEntries, linger: map[uint32]uint32{},
	}
	t.trust = trust{ledger: &t.ledger, enforcer: &t.enforcer}
	return t
}

// Load adds an entry of the state file. The Sink gets it at the next ResyncEach.
func (t *Table) Load(e Entry) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i, err := t.ledger.merge(&e, 0)
	if err == nil {
		t.wall.load(e.Stamp.Time())
	}
	t.tally.stale = true
	return i != 0, err
}

// Drain returns the entries that were made or merged since the last call, for the state file.
func (t *Table) Drain() []Entry {
	t.mu.Lock()
	unsaved, origins := t.ledger.unsaved, t.origins.list
	t.ledger.unsaved = journal{}
	t.mu.Unlock()
	return unsaved.entries(origins) // names never change, and others are only added behind them
}

// Holds reports whether the table has an entry with e's key: e itself, a newer or an older one. If it has none, the entry has
// ended, and the state file can forget it.
func (t *Table) Holds(e *Entry) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ledger.holds(e)
}

// Entries returns the entries for a new state file, in parts. from is 0 for the first part, and then the last value of next. A
// part has about most entries. Entries that are made or removed in the meantime may be missing or come twice. Drain returns
// them later, and what Drain returns is right.
func (t *Table) Entries(from uint32, most int) (list []Entry, next uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if from == 0 {
		list = t.ledger.clears.entries()
	}
	for next = from; next < t.records.used && len(list) < most; {
		next++
		if n := t.records.at(next); n.kind != 0 && n.marks&local == 0 {
			list = append(list, t.records.entry(next))
		}
	}
	return list, next
}

// Lead returns how far the newest stamp is ahead of now. It is more than a moment if the wall clock was set back, or is behind
// the clocks of other nodes.
func (t *Table) Lead(now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(0, t.ledger.clock.last.Time().Sub(now))
}

// Newest returns the time of the newest stamp. It is zero if there is none.
func (t *Table) Newest() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := max(t.ledger.clock.last, t.ledger.ahead); n != 0 {
		return n.Time()
	}
	return time.Time{}
}
