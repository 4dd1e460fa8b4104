package replica

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// MailVolume classifies how much mail this host has recently accepted from a source.
type MailVolume uint8

// These are the possible mail volumes.
const (
	NoMail   MailVolume = iota // no mail was accepted, or the source also misbehaves on this host
	SomeMail                   // a little mail was accepted
	MuchMail                   // too much mail was accepted for it to be accidental
)

// breakers monitors the blocks and unblocks of each origin, and suspends an origin that blocks legitimate senders.
type breakers struct {
	opts          *Options
	alarms        alarmSet
	stats         *Stats
	blockCounts   map[string]*breaker
	unblockCounts map[string]*unblockCounter
	inTable       []bool // scratch buffer reused by checkBlocks
}

// breaker counts the blocks of one origin within a time window.
type breaker struct {
	windowStart     time.Time
	blocks          int       // all blocked sources
	legitimate      int       // blocked sources with SomeMail or MuchMail
	highVolume      int       // blocked sources with MuchMail
	lastSenderCount time.Time // when Options.Senders was last called
}

// A large botnet includes some hosts whose mail was once accepted here, and an origin is right to block them. Sources
// with SomeMail therefore trip the breaker only if they make up at least 1/tripBlocksDivisor of the origin's blocks, or
// 1/tripSendersDivisor of all senders that deliver here.
const (
	tripBlocksDivisor  = 20
	tripSendersDivisor = 10
)

// checkBlocks suspends an origin if it blocks too many sources whose mail this host accepted recently. It is called
// before the entries are merged, and ignores blocks that are already in the table.
func (bs *breakers) checkBlocks(origin string, list []block.Entry, now time.Time) {
	if bs.opts.Accepted == nil || origin == bs.opts.Node {
		return
	}
	b := bs.blockCounts[origin]
	bs.inTable = bs.opts.Table.ContainsAll(list, bs.inTable[:0])
	for i := range list {
		e := &list[i]
		if !e.Automatic() || bs.inTable[i] || e.List != 0 && !bs.opts.Table.RejectsByList(e.List) {
			continue
		}
		if b == nil {
			b = &breaker{windowStart: now}
			bs.blockCounts[origin] = b
		}
		if d := now.Sub(b.windowStart); d < 0 || d > bs.opts.BreakerTime {
			*b = breaker{windowStart: now}
		}
		b.blocks++
		switch bs.opts.Accepted(e.Prefix) {
		case MuchMail:
			b.highVolume++
			b.legitimate++
		case SomeMail:
			b.legitimate++
		}
	}
	if b == nil || b.legitimate < bs.opts.BreakerHosts || !bs.shouldTrip(b, now) {
		return
	}
	if bs.opts.Table.Suspend(origin, true, now) {
		bs.stats.Suspensions++
	}
	bs.alarms.raise("breaker "+origin, fmt.Sprintf("host %.64q is suspended: it blocked %d sources from which mail was accepted here lately; nothing it says is enforced", origin, b.legitimate), now)
}

func (bs *breakers) shouldTrip(b *breaker, now time.Time) bool {
	if b.highVolume >= bs.opts.BreakerHosts || b.legitimate*tripBlocksDivisor >= b.blocks {
		return true
	}
	if bs.opts.Senders == nil || now.Sub(b.lastSenderCount).Abs() < time.Second { // Senders iterates over all senders
		return false
	}
	b.lastSenderCount = now
	return b.legitimate*tripSendersDivisor >= bs.opts.Senders()
}

// unblockCounter counts the blocked sources that one origin has unblocked or allowlisted.
type unblockCounter struct {
	windowStart time.Time
	startTotal  int // cumulative count at the start of the window
	lastTotal   int // cumulative count after the origin's latest unblock
}

// An alarm is raised if an origin unblocks unblockAlarmCount sources, or at least minUnblocksForAlarm sources that make
// up 1/unblockAlarmDivisor of all blocked ones. The origin is not suspended, because an operator requested each unblock
// and a missing block harms no legitimate sender.
const (
	minUnblocksForAlarm = 100
	unblockAlarmDivisor = 4
	unblockAlarmCount   = 10_000
)

// checkUnblocks raises an alarm if an origin has recently unblocked many sources.
func (bs *breakers) checkUnblocks(origin string, now time.Time) {
	total, stillBlocked := bs.opts.Table.UnblockedBy(origin)
	o := bs.unblockCounts[origin]
	if o == nil {
		o = &unblockCounter{windowStart: now}
		bs.unblockCounts[origin] = o
	}
	if d := now.Sub(o.windowStart); d < 0 || d > bs.opts.BreakerTime {
		o.windowStart, o.startTotal = now, o.lastTotal
	}
	o.lastTotal = total
	if unblocked := total - o.startTotal; unblocked >= unblockAlarmCount || unblocked >= minUnblocksForAlarm && unblocked*unblockAlarmDivisor >= unblocked+stillBlocked {
		bs.alarms.raise("opened "+origin, fmt.Sprintf("host %.64q unblocked or allowed %d of %d blocked sources within %.0f minutes: if nobody meant that, `mxshieldctl origin suspend %.64s` blocks them again here, and `origin clear` everywhere", origin, unblocked, unblocked+stillBlocked, bs.opts.BreakerTime.Minutes(), origin), now)
	}
}

// Suspend makes this node ignore the entries of an origin until Resume is called. It returns false if the origin was
// already suspended.
func (n *Node) Suspend(origin string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.table.Suspend(origin, true, n.opts.Clock())
}

// Resume ends the suspension of an origin, whether an operator or the breaker caused it, and resets the breaker's
// counts.
func (n *Node) Resume(origin string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.breakers.blockCounts, origin)
	delete(n.alarms, "breaker "+origin)
	return n.table.Suspend(origin, false, n.opts.Clock())
}
