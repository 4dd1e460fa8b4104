package score

// A historyCache holds the offence histories of the sources in a sourceTable. A history is several times larger than a
// source's record and only offenders need one, so the cache has room for a fraction of the sources.
//
// The cache grows up to its capacity. After that, a new history replaces the least needed of a few sampled ones. The
// source that loses its history keeps its scores.
type historyCache struct {
	capacity  int
	used      int // number of histories that were ever handed out
	chunks    []*[historiesPerChunk]offenceHistory
	free      []historyID // histories that were handed out and returned
	clockHand int         // position at which the next search for a history to replace starts
}

// A historyID is the position of a history in the historyCache, plus one.
type historyID uint16

const noHistory historyID = 0

const (
	historiesPerChunk = 64
	minHistories      = 256
	sourcesPerHistory = 32 // ratio of the capacities of the sourceTable and the historyCache
	// activeSeconds is how long after its last offence a history is preferred to those of slow attackers.
	activeSeconds = secondsPerHour
)

// get returns the history with the given ID, or nil for noHistory.
func (c *historyCache) get(id historyID) *offenceHistory {
	if id == noHistory {
		return nil
	}
	return &c.chunks[(id-1)/historiesPerChunk][(id-1)%historiesPerChunk]
}

// allocate returns an unused history, or noHistory if the cache is full.
func (c *historyCache) allocate() historyID {
	if last := len(c.free) - 1; last >= 0 {
		id := c.free[last]
		c.free = c.free[:last]
		return id
	}

	if c.used == c.capacity {
		return noHistory
	}
	if c.used%historiesPerChunk == 0 {
		c.chunks = append(c.chunks, new([historiesPerChunk]offenceHistory))
	}
	c.used++
	return historyID(c.used)
}

// leastNeeded returns the history with the lowest priority among the next few of a full cache. It searches further if
// all of these await a retry, because such histories collect over time.
func (c *historyCache) leastNeeded(now uint32) (victim *offenceHistory) {
	const maxSampleSize = 64
	for i := 0; i < evictionSampleSize || (i < maxSampleSize && victim.awaitsRetry(now)); i++ {
		c.clockHand = c.clockHand%c.used + 1
		hist := c.get(historyID(c.clockHand))
		if victim == nil || hist.evictionPriority(now) < victim.evictionPriority(now) {
			victim = hist
		}
	}
	return victim
}

// rankBy copies what evictionPriority needs from the source's record.
func (h *offenceHistory) rankBy(r *sourceRecord) {
	h.decayFloor = r.highestFloor()
	h.isProtected = r.use() == useProtected
}

// awaitsRetry reports whether the source may be a legitimate queue or device, whose retries would count again without
// the history.
func (h *offenceHistory) awaitsRetry(now uint32) bool {
	return h.isProtected && !hasAge(h.lastOffence, nameRetentionDays*secondsPerDay, now)
}

// evictionPriority ranks a history; higher values are kept longer. Those that await a retry come first, and then those
// of active offenders. The others are ranked by the time at which their points will be gone. That is days later if they
// have a decay floor; see slow_decay.go.
func (h *offenceHistory) evictionPriority(now uint32) uint64 {
	const activePriority = 1 << 33 // exceeds any time
	switch {
	case h.awaitsRetry(now):
		return 2*activePriority + uint64(h.lastOffence)
	case !hasAge(h.lastOffence, activeSeconds, now):
		return activePriority + uint64(h.lastOffence)
	}
	return uint64(h.lastOffence) + uint64(h.decayFloor)*secondsPerDay/floorDecayPerDay
}

// history returns the offenceHistory of a source, or nil if it has none.
func (t *sourceTable) history(r *sourceRecord) *offenceHistory { return t.histories.get(r.historyID) }

// addHistory gives the source in a slot, which must have no history, one that starts at the given time.
func (t *sourceTable) addHistory(slot int, at uint32) *offenceHistory {
	id := t.histories.allocate()
	if id == noHistory {
		victimSlot := int(t.histories.leastNeeded(at).slot)
		victim := t.recordAt(victimSlot)
		t.removeHistory(victim)
		if victim.flags&flagHasStoredDetails != 0 {
			t.dirty.add(victimSlot) // otherwise, the hashes of its names would never expire in the state file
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
	if r.historyID != noHistory {
		t.histories.free = append(t.histories.free, r.historyID)
		r.historyID = noHistory
	}
}
