package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// This file selects the source that a full sourceTable evicts.
//
// A source with accepted mail or a login is protected. Only unprotected sources are evicted, so offenders cannot
// displace the history of a legitimate client, however many there are.
//
// An attacker can earn protection too, with one message from each of many addresses. Protected sources may therefore
// take only three quarters of the table, and the rest stays available for offenders. Above that limit, some sources
// lose their protection: first those in crowded networks, and among them those with the least credit.

// These constants are the values of the useMask bits in sourceRecord.flags.
const (
	useIdle      = iota // not used since the clock hand last passed the record
	useRecent           // survives the next pass of the clock hand
	useProtected        // skipped by the clock hand
)

func (r *sourceRecord) use() uint8 { return r.flags & useMask }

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
		t.unprotect(t.protected-t.capacity*5/8, now) // more than necessary, because it scans the whole table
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

	halvings := float64(now-min(now, r.updatedAt)) / creditHalfLife.Seconds()
	rank := 4 * (math.Log2(1+credit) - halvings)
	return int(min(max(rank, 0), creditRanks-1))
}

// unprotect takes the protection from the n protected sources with the lowest rank.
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

	// Reduce perRank to the numbers of sources that lose their protection.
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
