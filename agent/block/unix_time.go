package block

import (
	"math"
	"time"
)

// The table stores times as 32-bit Unix seconds, in which 0 stands for the zero time. A parameter named nowUnix is the
// current time in this form.

// noExpiry is the expiry of an entry that lasts forever.
const noExpiry = 0

// ceilUnix32 returns t in Unix seconds, rounded up. It returns 0 for the zero time, which means no expiry.
func ceilUnix32(t time.Time) uint32 {
	if t.IsZero() {
		return 0
	}
	return floorUnix32(t.Add(time.Second - time.Nanosecond))
}

// floorUnix32 is like ceilUnix32, but rounds down. It is used for the start time of an entry, which must not move
// later.
func floorUnix32(t time.Time) uint32 {
	if t.IsZero() {
		return 0
	}
	return uint32(max(1, min(t.Unix(), math.MaxUint32)))
}

// fromUnix32 converts Unix seconds to a UTC time. It returns the zero time for 0.
func fromUnix32(seconds uint32) time.Time {
	if seconds == 0 {
		return time.Time{}
	}
	return time.Unix(int64(seconds), 0).UTC()
}

func earlierTime(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func laterTime(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// wakeTime is the next time at which some work is due, in Unix seconds.
type wakeTime uint32

const notScheduled wakeTime = 0

// schedule sets the wake time to due, unless due is noExpiry or an earlier time is already set.
func (w *wakeTime) schedule(due uint32) {
	if due == noExpiry {
		return
	}
	if *w == notScheduled || due < uint32(*w) {
		*w = wakeTime(due)
	}
}

// isDue reports whether the wake time has been reached.
func (w wakeTime) isDue(nowUnix uint32) bool { return w != notScheduled && nowUnix >= uint32(w) }
