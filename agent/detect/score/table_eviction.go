package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file selects the source (an IPv4 address or an IPv6 network) that a full sourceTable evicts. It uses the clock
// algorithm: a hand circles over the slots, and evicts the first source that was not used since the hand last passed.
//
// A source with accepted mail, a login or a greylisted valid recipient is protected. Only unprotected sources are
// evicted, so offenders cannot displace the history of a legitimate client, however many there are.
//
// An attacker can earn protection too, with one message from each of many addresses. Protected sources may therefore
// take only three quarters of the table, and the rest stays available for offenders. Above that limit, some sources
// lose their protection: first those in crowded networks, which have over a 64th of the protected sources, and among
// them those with the least credit for mail and logins.

// These constants are the values of the useMask bits in sourceRecord.flags.
const (
	useIdle      = iota // not used since the clock hand last passed the record
	useRecent           // survives the next pass of the clock hand
	useProtected        // skipped by the clock hand
)

func (r *sourceRecord) use() uint8 { return r.flags & useMask }

// setUse changes the use of a record, and keeps t.protected up to date.
func (t *sourceTable) setUse(r *sourceRecord, use uint8) {
	if r.use() == useProtected {
		t.protected--
	}
	if use == useProtected {
		t.protected++
	}
	r.flags = r.flags&^useMask | use
}

// touch marks a source as recently used, unless it is protected.
func (t *sourceTable) touch(r *sourceRecord) {
	if r.use() != useProtected {
		t.setUse(r, useRecent)
	}
}

// evict removes an unprotected source that was not recently used, as chosen by the clock algorithm, and returns its
// slot.
func (t *sourceTable) evict(now uint32) int {
	if t.protected > t.capacity*3/4 {
		// unprotect scans the whole table, so go well below the limit, to five eighths.
		t.unprotect(t.protected-t.capacity*5/8, now)
	}

	for {
		slot := t.clockHand
		t.clockHand++
		if t.clockHand == t.capacity {
			t.clockHand = 0
		}

		r := t.recordAt(slot)
		switch r.use() {
		case useRecent:
			t.setUse(r, useIdle)
		case useIdle:
			t.vacate(slot)
			return slot
		}
	}
}

// creditRanks is the number of different results of sourceRecord.creditRank.
const creditRanks = 64

// creditRank rates the credit that a source has left at the time now. The rank rises by four when the credit doubles.
func (r *sourceRecord) creditRank(now uint32) int {
	var credit float64
	for _, points := range r.scores {
		credit -= min(0, float64(points))
	}

	// The stored credit is that of the last update, and has halved this many times since.
	halvings := float64(now-min(now, r.updatedAt)) / creditHalfLife.Seconds()
	rank := 4 * (math.Log2(1+credit) - halvings)
	return int(min(max(rank, 0), creditRanks-1))
}

// unprotect takes the protection from the n protected sources with the lowest rank. There are few different ranks, so
// it counts the sources of each instead of sorting them.
func (t *sourceTable) unprotect(n int, now uint32) {
	slots := make([]int32, 0, t.protected)
	var networks sketch.NetworkCounter
	for slot := range t.usedSlots {
		if r := t.recordAt(slot); r.use() == useProtected {
			slots = append(slots, int32(slot))
			networks.Add(r.key)
		}
	}

	// Rank the sources by their credit. Those in crowded networks rank below all others.
	ranks := make([]uint8, len(slots))
	var perRank [2 * creditRanks]int // number of sources with each rank
	for i, slot := range slots {
		r := t.recordAt(int(slot))
		ranks[i] = uint8(r.creditRank(now))
		if !networks.IsCrowded(r.key) {
			ranks[i] += creditRanks
		}
		perRank[ranks[i]]++
	}

	// Turn perRank into the number of sources of each rank that lose their protection, starting at the lowest rank.
	for rank, count := range perRank {
		perRank[rank] = min(count, n)
		n -= perRank[rank]
	}

	for i, slot := range slots {
		if perRank[ranks[i]] > 0 {
			perRank[ranks[i]]--
			t.setUse(t.recordAt(int(slot)), useIdle)
		}
	}
}
