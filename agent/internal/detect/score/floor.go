package score

import "math"

// Penalties halve every 90 minutes, so a client that pauses between attempts would never reach the threshold. Two kinds
// of attempt are therefore remembered for weeks: a failed login under a new name, and AUTH where it is not offered from
// an unknown client. Their points raise a floor below which the balance does not decay.
//
// A floor is stored in percent of the threshold, and never raises a balance. Repeated failures do not raise the floor,
// so a device with an old password is no closer to a block than without it.

const (
	// maxFloor is just below the threshold, so that it always takes a new offence to make a block.
	maxFloor = 99

	floorDecay = 2 // per day

	// floorAfterBlock stays above maxFloor for 15 days: the longest block, and a week after it.
	floorAfterBlock = 130

	// floorAfterShortBlock follows a block by a new installation, which may not know the source's users yet. A new login
	// name blocks again, and a repeated one does not.
	floorAfterShortBlock = 90
)

// floor returns the points below which the balance of c does not decay.
func (b *rulebook) floor(r *record, c Charge) float32 {
	if c < NoServer {
		return 0
	}
	return float32(min(r.floors[c-NoServer], maxFloor)) * float32(b.cfg.Threshold) / 100
}

// moveFloor moves the floor of c by points that were just added to its balance, or subtracted from it. The part of an
// offence that was offset by credit is not remembered.
func (b *rulebook) moveFloor(r *record, c Charge, points float32) {
	percent := func(p float32) float64 { return math.Ceil(float64(p) * 100 / b.cfg.Threshold) }
	f := &r.floors[c-NoServer]
	*f = uint8(max(0, min(float64(*f)+percent(points), percent(r.balance[c]), floorAfterBlock)))
}

func (r *record) clearFloor(c Charge) { r.floors[c-NoServer] = 0 }

// ageFloors lowers the floors for a number of days.
func (r *record) ageFloors(days uint32) {
	for i, f := range r.floors {
		r.floors[i] = f - uint8(min(uint32(f), days*floorDecay))
	}
}

// floorsAfterBlock sets the floors of a source that was just blocked. One without users is blocked again at its first
// attempt after the block. One with users starts from zero, because a misconfigured device would otherwise lock them
// out again before they can log in.
func (b *rulebook) floorsAfterBlock(r *record, hasUsers, shortened bool) {
	if hasUsers {
		r.floors = [2]uint8{}
		return
	}
	for c := NoServer; c <= Passwords; c++ {
		if f := &r.floors[c-NoServer]; b.enough(float64(r.balance[c])) && (c == Passwords || *f > 0) {
			if *f = floorAfterBlock; shortened {
				*f = floorAfterShortBlock
			}
		}
	}
}
