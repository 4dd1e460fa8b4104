package block

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file limits the size of the table. Automatic and manual blocks have separate limits, so that neither takes room
// from the other. An operator's unblocks and allows count towards neither, nor do manual blocks that have ended.

// MaxManual is the maximum number of manual blocks that are in force in a cluster. Further ones are rejected.
const MaxManual = 100_000

// maxStoredManual limits the memory that a faulty peer can fill with operators' entries, in force or not.
const maxStoredManual = 4 << 20

// HasRoomFor reports whether a table with the default limits accepts the given numbers of manual blocks and of entries.
func HasRoomFor(manualBlocks, entries int) bool {
	return manualBlocks <= MaxManual && entries <= defaultMaxEntries
}

// checkRoomLocked returns an error if this node cannot create another block with the given cause.
func (t *Table) checkRoomLocked(cause Cause, now time.Time) error {
	if cause != Manual {
		if count := t.store.automaticCount(); count >= t.store.maxEntries {
			return hint.New("use shorter block durations", "%w: %d entries", ErrFull, count)
		}
		return nil
	}

	if t.store.manualCount < t.maxManual { // avoids a recount
		return nil
	}
	t.counter.recountIfStale(ceilUnix32(now))
	if count := t.counter.causes[Manual].Sum(); count >= t.maxManual {
		return hint.New("remove old blocks, or load large lists of IP addresses as a feed on each node",
			"too many manual blocks (%d, the limit is %d)", count, t.maxManual)
	}
	return nil
}

// CapacityError returns an error if the table has rejected a block for lack of room, and still has no room for it.
func (t *Table) CapacityError(now time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.rejectedCause == NoCause {
		return nil
	}
	return t.checkRoomLocked(t.rejectedCause, now)
}

// automaticCount returns the number of stored automatic blocks and lifts.
func (s *entryStore) automaticCount() int { return s.records.usedCount - s.manualCount }

// checkRoomToMerge returns an error if there is no room for a new record from a peer or the state file.
func (s *entryStore) checkRoomToMerge(rec *record, origin uint16) error {
	count, limit := s.automaticCount(), s.maxEntries
	switch {
	case rec.isAutomatic():
	case origin == selfID: // Apply has accepted it
		return nil
	case rec.isLift():
		limit *= 2 // each block of a full table can be lifted
	default:
		count, limit = s.manualCount, maxStoredManual
	}

	if count >= limit {
		return fmt.Errorf("%w: %d entries", ErrFull, count)
	}
	return nil
}
