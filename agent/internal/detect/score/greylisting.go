package score

import "github.com/mxshield/mxshield/agent/internal/lib/recent"

// A new sender earns no credit while its valid recipients are greylisted, but its unknown recipients are rejected at once.
// A greylisted recipient that is known to exist therefore offsets about as many of them as its credit would. The offset is
// no credit, so it does not make the sender known.

const (
	offsetsPerRecipient = 2
	offsetSeconds       = 86400   // how long a recipient counts only once, and how long unused offsets last
	maxGreylisted       = 1 << 14 // number of other entries that must be stored before one can be lost
)

// greylistOffsets holds the unused offsets of each source.
type greylistOffsets struct {
	recipients recent.Map[uint64, uint32] // time of the first attempt, by the hash of source and recipient
	unused     recent.Map[uint64, offsets]
}

type offsets struct {
	count    int
	earnedAt uint32
}

// add records that an existing recipient was greylisted for the source with the given hash.
func (g *greylistOffsets) add(source uint64, recipient, now uint32) {
	key := source ^ uint64(recipient)
	if first, ok := g.recipients.Get(key); ok && now < first+offsetSeconds {
		return
	}

	g.recipients.Put(key, now, maxGreylisted)
	g.unused.Put(source, offsets{g.get(source, now).count + offsetsPerRecipient, now}, maxGreylisted)
}

// take uses n offsets of a source, and reports whether it had that many.
func (g *greylistOffsets) take(source uint64, n int, now uint32) bool {
	left := g.get(source, now)
	if left.count -= n; left.count < 0 {
		return false
	}

	g.unused.Put(source, left, maxGreylisted)
	return true
}

func (g *greylistOffsets) get(source uint64, now uint32) offsets {
	if o, _ := g.unused.Get(source); now < o.earnedAt+offsetSeconds {
		return o
	}
	return offsets{}
}
