package score

import (
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/config/rules"
)

// Penalties halve every 90 minutes, so a client that pauses between attempts would never reach the block threshold.
// Some attempts are therefore remembered for weeks: a failed login under a new login name, and an unknown client's
// pregreet or AUTH command on a port that does not offer AUTH. Their points raise a floor, which is a level below which
// the score does not decay. The floor itself falls by only 2% of the threshold a day.
//
// For example, with the default threshold of 100, a new login name adds 15 points to the brute-force score and to its
// floor. A day later, 13 points are left, where the half-life alone would have left none.
//
// Only the protocol and the brute-force score have a floor. It is stored as a percentage of the threshold, and never
// raises a score. Repeated failures under the same name do not raise the floor, so a device with an outdated password
// does not drift towards a block.

const (
	// maxDecayFloor is the highest level at which a score can stop decaying, in percent of the block threshold. It is
	// below 100, so that a block always requires a new offence.
	maxDecayFloor = 99

	// floorDecayPerDay is how much the lower bound of a score drops each day, in percent of the block threshold.
	floorDecayPerDay = 2

	// floorAfterBlock is the highest floor that a source keeps when it is blocked, in percent of the block threshold.
	// It leaves room for one login name, because the address may have been given to a user when the block ends.
	floorAfterBlock = 80
)

// decayFloor returns the points below which the score of category c does not decay.
func (rs *ruleSet) decayFloor(r *sourceRecord, c rules.Category) float32 {
	if hasFloor := c >= rules.CategoryProtocol; !hasFloor {
		return 0
	}
	return float32(*r.floor(c)) * float32(rs.cfg.Threshold) / 100
}

// moveFloor raises or lowers the floor of category c by the points that were just applied to that score. The floor is
// capped at the score, so a penalty that was offset by credit does not raise it.
func (rs *ruleSet) moveFloor(r *sourceRecord, c rules.Category, points float32) {
	percent := func(p float32) float64 { return math.Ceil(float64(p) * 100 / rs.cfg.Threshold) }
	floor := r.floor(c)
	moved := float64(*floor) + percent(points)
	*floor = uint8(max(0, min(moved, percent(r.scores[c]), maxDecayFloor)))
}

// floor returns the decay floor of the protocol or the brute-force score.
func (r *sourceRecord) floor(c rules.Category) *uint8 {
	return &r.decayFloorPercent[c-rules.CategoryProtocol]
}

func (r *sourceRecord) clearFloor(c rules.Category) { *r.floor(c) = 0 }

// highestFloor returns the higher of the two floors, in percent of the block threshold.
func (r *sourceRecord) highestFloor() uint8 { return slices.Max(r.decayFloorPercent[:]) }

// decayFloors lowers both floors by floorDecayPerDay for each elapsed day.
func (r *sourceRecord) decayFloors(days uint32) {
	for i, f := range r.decayFloorPercent {
		r.decayFloorPercent[i] = f - uint8(min(uint32(f), days*floorDecayPerDay))
	}
}

// lowerFloorsAfterBlock limits the floors of a newly blocked source to floorAfterBlock.
func (r *sourceRecord) lowerFloorsAfterBlock() {
	for i, f := range r.decayFloorPercent {
		r.decayFloorPercent[i] = min(f, floorAfterBlock)
	}
}
