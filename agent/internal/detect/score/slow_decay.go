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

	// floorForNewUser is the level to which allowForNewUser lowers a score, in percent of the block threshold. It
	// leaves room for one login name and a few retries.
	floorForNewUser = 80

	// slowRetrySeconds is the time in which a score near the threshold loses the points for a repeated failed login.
	slowRetrySeconds = 55
)

// decayFloor returns the points below which the score of category c does not decay.
func (rs *ruleSet) decayFloor(r *sourceRecord, c Category) float32 {
	if c < CategoryProtocol {
		return 0
	}
	return float32(min(*r.floor(c), maxDecayFloor)) * float32(rs.cfg.Threshold) / 100
}

// moveFloor adjusts the decay floor of category c, which is the level below which its score does not decay, by the
// points that were just applied to that score. The floor is capped at the score, so a penalty that was offset by credit
// does not raise it.
func (rs *ruleSet) moveFloor(r *sourceRecord, c Category, points float32) {
	percent := func(p float32) float64 { return math.Ceil(float64(p) * 100 / rs.cfg.Threshold) }
	f := r.floor(c)
	*f = uint8(max(0, min(float64(*f)+percent(points), percent(r.scores[c]), floorAfterBlock)))
}

// floor returns the decay floor of the protocol or the brute-force score.
func (r *sourceRecord) floor(c Category) *uint8 { return &r.decayFloorPercent[c-CategoryProtocol] }

func (r *sourceRecord) clearFloor(c Category) { *r.floor(c) = 0 }

// decayFloors lowers the minimum levels to which the source's scores can decay, by floorDecayPerDay for each elapsed
// day.
func (r *sourceRecord) decayFloors(days uint32) {
	for i, f := range r.decayFloorPercent {
		r.decayFloorPercent[i] = f - uint8(min(uint32(f), days*floorDecayPerDay))
	}
}

// setFloorsAfterBlock sets the minimum levels to which the scores of a newly blocked source can decay. If no users log
// in from the source, the levels are so high that its first attempt after the block expires blocks it again. Otherwise
// they are cleared, so that one misconfigured device cannot lock the users out again before they can log in. A block
// for the retry of a device does not renew the level, or the device would stay blocked forever.
func (rs *ruleSet) setFloorsAfterBlock(r *sourceRecord, hasUsers, isRetry bool) {
	if hasUsers {
		r.decayFloorPercent = [2]uint8{}
		return
	}
	protocol, bruteForce := r.floor(CategoryProtocol), r.floor(CategoryBruteForce)
	if rs.reachesThreshold(float64(r.scores[CategoryProtocol])) && *protocol > 0 {
		*protocol = floorAfterBlock
	}
	if rs.reachesThreshold(float64(r.scores[CategoryBruteForce])) && !(isRetry && *bruteForce >= maxDecayFloor) {
		*bruteForce = floorAfterBlock
	}
}

// isOnlyHeldByFloor reports whether a source owes its brute-force points to login names that it tried in the past, and
// not to the rate of its retries.
func (r offenderState) isOnlyHeldByFloor() bool {
	wasRapid := r.history.ruleCounts[ruleRapidLoginRetry] > 0
	return *r.floor(CategoryBruteForce) >= maxDecayFloor && r.secondsSinceOffence >= slowRetrySeconds && !wasRapid
}

// mayBeReassigned reports whether a user may have been given the address of an attacker. That is assumed once for each
// block, when the source has been silent for a day.
func (r offenderState) mayBeReassigned() bool {
	return r.priorBlocks > 0 && !r.history.wasReassigned && r.secondsSinceOffence >= periodGapSeconds
}

// allowForNewUser lowers the brute-force score of a source whose address may have been reassigned, so that one typo
// does not block it. An attacker gains one login name.
func (rs *ruleSet) allowForNewUser(r offenderState) {
	floor := r.floor(CategoryBruteForce)
	if !r.mayBeReassigned() || *floor <= floorForNewUser {
		return
	}
	r.history.wasReassigned = true
	*floor = floorForNewUser
	r.scores[CategoryBruteForce] = min(r.scores[CategoryBruteForce], rs.decayFloor(r.sourceRecord, CategoryBruteForce))
}
