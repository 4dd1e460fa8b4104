package score

// A historyCache holds the histories of the offenders in a sourceTable. It grows up to its capacity, and only then does
// a new history replace another.
type historyCache struct {
	capacity  int
	used      int // number of histories that were ever handed out
	chunks    []*[historiesPerChunk]offenceHistory
	free      []historyID
	clockHand int // position at which the next search for a history to replace starts
}

// A historyID is the position of a history in the historyCache, plus one. Zero means none.
type historyID uint16

const (
	historiesPerChunk = 64
	minHistories      = 256
	sourcesPerHistory = 32 // ratio of the capacities of the sourceTable and the historyCache
	// activeSeconds is how long after its last offence a history is preferred to those of slow attackers.
	activeSeconds = secondsPerHour
)

// get returns the history with the given ID, or nil for zero.
func (c *historyCache) get(id historyID) *offenceHistory {
	if id == 0 {
		return nil
	}
	return &c.chunks[(id-1)/historiesPerChunk][(id-1)%historiesPerChunk]
}

// allocate returns an unused history, or zero if there is none.
func (c *historyCache) allocate() historyID {
	if last := len(c.free) - 1; last >= 0 {
		id := c.free[last]
		c.free = c.free[:last]
		return id
	}

	if c.used == c.capacity {
		return 0
	}
	if c.used%historiesPerChunk == 0 {
		c.chunks = append(c.chunks, new([historiesPerChunk]offenceHistory))
	}
	c.used++
	return historyID(c.used)
}

// leastNeeded returns the history with the lowest priority among the next few of a full cache.
func (c *historyCache) leastNeeded(now uint32) (victim *offenceHistory) {
	for range evictionSampleSize {
		c.clockHand = c.clockHand%c.used + 1
		hist := c.get(historyID(c.clockHand))
		if victim == nil || hist.evictionPriority(now) < victim.evictionPriority(now) {
			victim = hist
		}
	}
	return victim
}

// evictionPriority ranks a history; higher values are kept longer. Active offenders come first. The others are ranked
// by the time at which their points will be gone.
func (h *offenceHistory) evictionPriority(now uint32) uint64 {
	const activePriority = 1 << 33 // exceeds any time
	if !hasAge(h.lastOffence, activeSeconds, now) {
		return activePriority + uint64(h.lastOffence)
	}
	return uint64(h.lastOffence) + uint64(h.decayFloor)*secondsPerDay/floorDecayPerDay
}

// history returns the offenceHistory of a source, or nil if it has none.
func (t *sourceTable) history(r *sourceRecord) *offenceHistory { return t.histories.get(r.historyID) }

// addHistory gives the source in a slot, which must have no history, one that starts at the given time.
func (t *sourceTable) addHistory(slot int, at uint32) *offenceHistory {
	id := t.histories.allocate()
	if id == 0 {
		victim := int(t.histories.leastNeeded(at).slot)
		t.removeHistory(t.recordAt(victim))
		if t.recordAt(victim).hasStoredDetails {
			t.dirty.add(victim) // or the hashes of its names would never expire in the state file
		}
		id = t.histories.allocate()
	}

	r := t.recordAt(slot)
	hist := t.histories.get(id)
	*hist = offenceHistory{slot: uint32(slot), names: newNameList(r, at)}
	hist.restart(r, at)

	r.historyID = id
	r.flags |= flagHadHistory
	return hist
}

func (t *sourceTable) removeHistory(r *sourceRecord) {
	if r.historyID != 0 {
		t.histories.free = append(t.histories.free, r.historyID)
		r.historyID = 0
	}
}
