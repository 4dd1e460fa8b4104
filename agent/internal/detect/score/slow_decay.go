package score

import "math"

// Penalties halve every 90 minutes, so a client that pauses between attempts would never reach the block threshold. Two
// kinds of attempt are therefore remembered for weeks: a failed login under a new login name, and an AUTH command from
// an unknown client on a port that does not offer AUTH. Their points raise a floor, which is a level below which the
// score does not decay.
//
// A floor is stored as a percentage of the threshold, and never raises a score. Repeated failures under the same name
// do not raise the floor, so a device with an outdated password does not drift towards a block.

const (
	// maxDecayFloor is the highest level at which a score can stop decaying, in percent of the block threshold. It is
	// below 100, so that a block always requires a new offence.
	maxDecayFloor = 99

	// floorDecayPerDay is how much the lower bound of a score drops each day, in percent of the block threshold.
	floorDecayPerDay = 2

	// floorAfterBlock is the level below which the score of a newly blocked source does not decay, in percent of the
	// block threshold. This level drops daily and takes 15 days to reach 99% (maxDecayFloor), which covers the longest
	// block and the following week.
	floorAfterBlock = 130
)

// decayFloor returns the points below which the score of category c does not decay.
func (rs *ruleSet) decayFloor(r *sourceRecord, c Category) float32 {
	if c < CategoryProtocol {
		return 0
	}
	return float32(min(r.decayFloorPercent[c-CategoryProtocol], maxDecayFloor)) * float32(rs.cfg.Threshold) / 100
}

// moveFloor adjusts the decay floor of category c, which is the level below which its score does not decay, by the
// points that were just applied to that score. The floor is capped at the score, so a penalty that was offset by credit
// does not raise it.
func (rs *ruleSet) moveFloor(r *sourceRecord, c Category, points float32) {
	percent := func(p float32) float64 { return math.Ceil(float64(p) * 100 / rs.cfg.Threshold) }
	f := &r.decayFloorPercent[c-CategoryProtocol]
	*f = uint8(max(0, min(float64(*f)+percent(points), percent(r.scores[c]), floorAfterBlock)))
}

func (r *sourceRecord) clearFloor(c Category) { r.decayFloorPercent[c-CategoryProtocol] = 0 }

// decayFloors lowers the minimum levels to which the source's scores can decay, by floorDecayPerDay for each elapsed
// day.
func (r *sourceRecord) decayFloors(days uint32) {
	for i, f := range r.decayFloorPercent {
		r.decayFloorPercent[i] = f - uint8(min(uint32(f), days*floorDecayPerDay))
	}
}

// setFloorsAfterBlock sets the minimum levels to which the scores of a newly blocked source can decay. If no users log
// in from the source, the levels are so high that its first attempt after the block expires blocks it again. Otherwise
// they are cleared, so that one misconfigured device cannot lock the users out again before they can log in.
func (rs *ruleSet) setFloorsAfterBlock(r *sourceRecord, hasUsers bool) {
	if hasUsers {
		r.decayFloorPercent = [2]uint8{}
		return
	}
	for c := CategoryProtocol; c <= CategoryBruteForce; c++ {
		if f := &r.decayFloorPercent[c-CategoryProtocol]; rs.reachesThreshold(float64(r.scores[c])) && (c == CategoryBruteForce || *f > 0) {
			*f = floorAfterBlock
		}
	}
}
