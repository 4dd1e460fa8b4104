package replica

import (
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

const (
	// A node stops publishing entries if its clock differs from the median of its peers' clocks by more than
	// maxClockSkew.
	maxClockSkew = 30 * time.Second
	// A node stops publishing entries if its hybrid logical clock (HLC) is more than maxHLCLead ahead of its wall
	// clock. Timestamps from peers can advance the HLC by at most block.MaxAhead, so a larger lead means that the wall
	// clock was set back.
	maxHLCLead     = block.MaxAhead + 5*time.Second
	clockSampleTTL = 5 * time.Minute // how long a peer's clock sample stays valid

	// Nothing is scheduled more than maxScheduleAhead ahead, so a longer wait means that the clock was set back.
	maxScheduleAhead = time.Hour
)

// clockMonitor decides whether the local clock is right, by comparing it with the times in the peers' messages.
//
// Entries take effect in the order of their timestamps. A node whose clock is ten minutes slow would create an unblock
// that appears older than the block that it is meant to cancel. Such a node is therefore muted: it sends no new entries
// to its peers until its clock is right.
type clockMonitor struct {
	selfName string // the name of this node
	table    *block.Table
	alarms   alarmSet
	peers    map[string]peerClock

	offset     time.Duration // median of the members' clocks minus the local clock
	muteReason string        // why this node is muted, or empty if it is not
	muted      atomic.Bool   // true if muteReason is set; can be read without the node's lock
}

// peerClock is the latest reading of a peer's clock.
type peerClock struct {
	offset     time.Duration // the peer's clock minus the local clock
	receivedAt time.Time
	peerTime   time.Time // the timestamp in the peer's last accepted message
}

func (p peerClock) isRecent(now time.Time) bool {
	return now.Sub(p.receivedAt).Abs() <= clockSampleTTL
}

// recordPeerClock records a peer's clock reading. An on-path attacker can replay old packets, which must not make this
// node distrust its own clock. A reading that is not later than the stored one is therefore ignored, unless the stored
// one is older than clockSampleTTL. That exception lets a peer recover after its clock was set back.
//
// arrivedAt is when the message arrived. The time that it then waited in the inbox is no difference between the clocks.
func (c *clockMonitor) recordPeerClock(name string, peerTime, arrivedAt time.Time) {
	previous, isKnown := c.peers[name]
	isFull := !isKnown && len(c.peers) >= maxOrigins
	if isFull || name == c.selfName {
		return
	}
	if previous.isRecent(arrivedAt) && !peerTime.After(previous.peerTime) {
		return // possibly a replay
	}

	c.peers[name] = peerClock{offset: peerTime.Sub(arrivedAt), receivedAt: arrivedAt, peerTime: peerTime}
}

// medianOffset returns the median of the members' clocks minus the local clock. For an even number of members it
// returns the middle value that is closer to zero.
func (c *clockMonitor) medianOffset(now time.Time) time.Duration {
	var offsets []time.Duration
	for _, p := range c.peers {
		if p.isRecent(now) {
			offsets = append(offsets, p.offset)
		}
	}
	if len(offsets) == 0 {
		return 0
	}

	slices.Sort(offsets)
	lower, upper := offsets[(len(offsets)-1)/2], offsets[len(offsets)/2]
	if lower.Abs() < upper.Abs() {
		return lower
	}
	return upper
}

// updateMuteState mutes or unmutes this node, and raises or clears the alarm for it.
func (c *clockMonitor) updateMuteState(now time.Time) {
	c.offset = c.medianOffset(now)
	c.muteReason = ""
	if c.offset.Abs() > maxClockSkew {
		direction := "ahead of"
		if c.offset > 0 {
			direction = "behind"
		}
		c.muteReason = fmt.Sprintf("this node's clock is %s %s the median of its peers; "+
			"changes made on this node are not replicated until the clock is corrected",
			hint.Duration(c.offset.Abs().Round(time.Second)), direction)
	} else if lead := c.table.ClockLead(now); lead > maxHLCLead {
		c.muteReason = fmt.Sprintf("this node's clock was set back by %s; "+
			"changes made on this node are not replicated until the clock catches up",
			hint.Duration(lead.Round(time.Second)))
	}

	c.muted.Store(c.muteReason != "")
	if c.muteReason != "" {
		c.alarms.raise("clock", c.muteReason, now)
	} else {
		delete(c.alarms, "clock")
	}
}

// recheckMuted mutes this node if its clock has been set back since the last call of updateMuteState. It reports
// whether the node is muted. The entries that a muted node withholds are already in its block table, and peers receive
// them later.
func (c *clockMonitor) recheckMuted(now time.Time) bool {
	if c.muteReason == "" && c.table.ClockLead(now) > maxHLCLead {
		c.updateMuteState(now)
	}
	return c.muteReason != ""
}

// sweep forgets the readings that are too old.
func (c *clockMonitor) sweep(now time.Time) {
	maps.DeleteFunc(c.peers, func(_ string, p peerClock) bool { return !p.isRecent(now) })
}

// isWithin reports whether less than d has passed since start. It returns false if the clock has been set back to
// before start.
func isWithin(start time.Time, d time.Duration, now time.Time) bool {
	elapsed := now.Sub(start)
	return elapsed >= 0 && elapsed < d
}

// hasReached reports whether now has reached t. It also returns true if t is more than maxWait ahead, which means that
// the clock has been set back.
func hasReached(t time.Time, maxWait time.Duration, now time.Time) bool {
	wait := t.Sub(now)
	return wait <= 0 || wait > maxWait
}
