package score

import "math"

// Penalties halve every 90 minutes, so a client that pauses between attempts would never reach the threshold. Two kinds
// of attempt are therefore remembered for weeks: a failed login under a new name, and AUTH from an unknown client where
// it is not offered. Their points raise a floor below which the score does not decay.
//
// A floor is stored as a percentage of the threshold, and never raises a score. Repeated failures do not raise the
// floor, so it brings a device with an outdated password no closer to a block.

const (
	// maxFloor is just below the threshold, so that a block always requires a new offence.
	maxFloor = 99

	floorDecayPerDay = 2 // percentage points by which a floor drops each day

	// floorAfterBlock keeps the floor above maxFloor for 15 days, which covers the longest block and a week after it.
	floorAfterBlock = 130

	// floorAfterShortBlock is the floor after a block by a new installation, which may not know the source's users yet.
	// A failure under a new login name causes another block, but a repeated name does not.
	floorAfterShortBlock = 90
)

// floor returns the points below which the score of category c does not decay.
func (rs *ruleSet) floor(r *record, c Category) float32 {
	if c < CategoryProtocol {
		return 0
	}
	return float32(min(r.floors[c-CategoryProtocol], maxFloor)) * float32(rs.cfg.Threshold) / 100
}

// moveFloor moves the floor of category c by the points that were just added to its score or subtracted from it. The
// part of a penalty that was offset by credit does not raise the floor.
func (rs *ruleSet) moveFloor(r *record, c Category, points float32) {
	percent := func(p float32) float64 { return math.Ceil(float64(p) * 100 / rs.cfg.Threshold) }
	f := &r.floors[c-CategoryProtocol]
	*f = uint8(max(0, min(float64(*f)+percent(points), percent(r.scores[c]), floorAfterBlock)))
}

func (r *record) clearFloor(c Category) { r.floors[c-CategoryProtocol] = 0 }

// decayFloors lowers the floors by the decay for the given number of days.
func (r *record) decayFloors(days uint32) {
	for i, f := range r.floors {
		r.floors[i] = f - uint8(min(uint32(f), days*floorDecayPerDay))
	}
}

// setFloorsAfterBlock sets the floors of a source that was just blocked. A source without users is blocked again at its
// first attempt after the block expires. A source with users starts from zero, because a misconfigured device would
// otherwise lock them out again before they can log in.
func (rs *ruleSet) setFloorsAfterBlock(r *record, hasUsers, shortened bool) {
	if hasUsers {
		r.floors = [2]uint8{}
		return
	}
	for c := CategoryProtocol; c <= CategoryBruteForce; c++ {
		if f := &r.floors[c-CategoryProtocol]; rs.reachesThreshold(float64(r.scores[c])) && (c == CategoryBruteForce || *f > 0) {
			if *f = floorAfterBlock; shortened {
				*f = floorAfterShortBlock
			}
		}
	}
}
