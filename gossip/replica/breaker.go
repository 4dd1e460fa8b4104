package replica

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

// MailVolume classifies how much mail this host has recently accepted from a source.
type MailVolume uint8

// These are the possible mail volumes.
const (
	NoMail   MailVolume = iota // no mail was accepted, or the source also misbehaves on this host
	SomeMail                   // this host accepted a small amount of mail from the source
	MuchMail                   // this host accepted more mail from the source than can be accidental
)

// originBreakers holds a circuit breaker for each node that creates entries. It monitors the node's blocks and
// unblocks, and suspends a node that blocks legitimate senders, which means that its entries are no longer enforced
// here.
type originBreakers struct {
	opts          *Options
	alarms        alarmSet
	stats         *Stats
	blockCounts   map[string]*blockCounter
	unblockCounts map[string]*unblockCounter
	inTable       []bool // scratch buffer reused by checkBlocks
}

// blockCounter counts the blocks that one node has created within a time window.
type blockCounter struct {
	windowStart      time.Time
	blockCount       int       // number of sources that the node blocked in this window
	legitimateCount  int       // number of blocked sources whose mail this host has accepted
	highVolumeCount  int       // number of blocked sources from which this host accepted much mail
	sendersCountedAt time.Time // when the senders that deliver to this host were last counted
}

// A large botnet includes some hosts whose mail was once accepted here, and a peer is right to block them. Blocks of
// such low-volume senders therefore suspend the peer only if they make up at least 1/tripBlocksDivisor of its blocks,
// or 1/tripSendersDivisor of all senders that deliver to this host.
const (
	tripBlocksDivisor  = 20
	tripSendersDivisor = 10
)

// checkBlocks suspends the node that created the entries if that node blocks too many sources whose mail this host
// accepted recently. It is called before the entries are merged, and ignores blocks that are already in the block
// table.
func (bs *originBreakers) checkBlocks(origin string, list []block.Entry, now time.Time) {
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
			b = &blockCounter{windowStart: now}
			bs.blockCounts[origin] = b
		}
		if d := now.Sub(b.windowStart); d < 0 || d > bs.opts.BreakerTime {
			*b = blockCounter{windowStart: now}
		}
		b.blockCount++
		switch bs.opts.Accepted(e.Prefix) {
		case MuchMail:
			b.highVolumeCount++
			b.legitimateCount++
		case SomeMail:
			b.legitimateCount++
		}
	}
	if b == nil || b.legitimateCount < bs.opts.BreakerHosts || !bs.shouldTrip(b, now) {
		return
	}
	if bs.opts.Table.Suspend(origin, true, now) {
		bs.stats.Suspensions++
	}
	bs.alarms.raise("breaker "+origin, fmt.Sprintf("node %.64q is suspended because it blocked %s whose mail this node recently accepted; its entries are not enforced here", origin, hint.Count(b.legitimateCount, "client", "clients")), now)
}

func (bs *originBreakers) shouldTrip(b *blockCounter, now time.Time) bool {
	if b.highVolumeCount >= bs.opts.BreakerHosts || b.legitimateCount*tripBlocksDivisor >= b.blockCount {
		return true
	}
	// Options.Senders iterates over all senders, so it is called at most once per second.
	if bs.opts.Senders == nil || now.Sub(b.sendersCountedAt).Abs() < time.Second {
		return false
	}
	b.sendersCountedAt = now
	return b.legitimateCount*tripSendersDivisor >= bs.opts.Senders()
}

// unblockCounter counts the blocked sources that one node has unblocked or allowlisted within a time window.
type unblockCounter struct {
	windowStart time.Time
	startTotal  int // total number of the node's unblocks at the start of the window
	lastTotal   int // total number of the node's unblocks so far
}

// An alarm is raised if one node unblocks unblockAlarmCount sources, or if it unblocks at least minUnblocksForAlarm
// sources and these are at least 1/unblockAlarmDivisor of all blocked sources. The node's entries are still enforced,
// because an operator requested each unblock and a missing block harms no legitimate sender.
const (
	minUnblocksForAlarm = 100
	unblockAlarmDivisor = 4
	unblockAlarmCount   = 10_000
)

// checkUnblocks raises an alarm if the named node has recently unblocked many sources.
func (bs *originBreakers) checkUnblocks(origin string, now time.Time) {
	total, stillBlocked := bs.opts.Table.UnblockedBy(origin)
	o := bs.unblockCounts[origin]
	if o == nil {
		o = &unblockCounter{windowStart: now}
		bs.unblockCounts[origin] = o
	}
	if d := now.Sub(o.windowStart); d < 0 || d > bs.opts.BreakerTime {
		o.windowStart = now
		o.startTotal = o.lastTotal
	}
	o.lastTotal = total
	if unblocked := total - o.startTotal; unblocked >= unblockAlarmCount || unblocked >= minUnblocksForAlarm && unblocked*unblockAlarmDivisor >= unblocked+stillBlocked {
		bs.alarms.raise("opened "+origin, fmt.Sprintf("node %.64q unblocked or allowlisted %d of %d blocked clients within %s; if this was unintended, run `mxshieldctl origin suspend %.64s` to restore the blocks on this node, or `mxshieldctl origin clear %.64s` to restore them on all nodes", origin, unblocked, unblocked+stillBlocked, hint.Duration(bs.opts.BreakerTime), origin, origin), now)
	}
}

// Suspend stops enforcing the entries that the named node created, until Resume is called. It returns false if that
// node was already suspended.
func (n *Node) Suspend(origin string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.table.Suspend(origin, true, n.opts.Clock())
}

// Resume enforces the entries of a suspended node again, whether an operator or the circuit breaker suspended it. It
// also resets the breaker's counts for that node.
func (n *Node) Resume(origin string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.breakers.blockCounts, origin)
	delete(n.alarms, "breaker "+origin)
	return n.table.Suspend(origin, false, n.opts.Clock())
}
