package block

import "time"

// A Stamp orders the entries of all nodes. It is the time of a hybrid logical clock (Kulkarni et al. 2014): 48 bits of
// milliseconds since 1970 and a 16-bit counter. A new stamp is later than every stamp seen before, and close to the wall
// clock.
type Stamp uint64

// StampAt returns the first stamp of the millisecond of t.
func StampAt(t time.Time) Stamp {
	ms := t.UnixMilli()
	if ms < 0 {
		ms = 0
	}
	return Stamp(ms) << 16
}

// Time returns the wall-clock part of the stamp, in UTC.
func (s Stamp) Time() time.Time { return time.UnixMilli(int64(s >> 16)).UTC() }

// after returns the time d after the stamp, in seconds since 1970, rounded up.
func (s Stamp) after(d time.Duration) uint32 {
	ms := uint64(s>>16) + uint64(d/time.Millisecond)
	return uint32(min((ms+999)/1000, 1<<32-1))
}

// stamp32 returns the first stamp of second s since 1970.
func stamp32(s uint32) Stamp { return Stamp(s) * 1000 << 16 }

// MaxAhead is how far ahead of this node's clock the stamp of another node may be. If it is further ahead, the entry must wait,
// and the stamp does not advance the clock.
const MaxAhead = time.Minute

// clock makes stamps. They never go back, even if the wall clock does.
type clock struct{ last Stamp }

func (c *clock) next(now time.Time) Stamp {
	if s := StampAt(now); s > c.last {
		c.last = s
	} else {
		c.last++ // an overflow of the counter increases the milliseconds, which keeps the order
	}
	return c.last
}

func (c *clock) observe(s Stamp) {
	if s > c.last {
		c.last = s
	}
}

// NewEpoch returns the number of an epoch that begins now. It is a stamp with r as its counter, which should be random.
func NewEpoch(now time.Time, r uint64) uint64 { return uint64(StampAt(now)) | r&0xffff }

// EpochTime returns when an epoch began.
func EpochTime(epoch uint64) time.Time { return Stamp(epoch &^ listEpoch).Time() }

// listEpoch marks an epoch for blocks that stand on a DNS list alone. No stamp of a real time has this bit.
const listEpoch = 1 << 63

// ListEpoch returns the epoch in which a node numbers its blocks that stand on a DNS list alone, while it numbers the others in epoch.
// Releases 0.1.0 and 0.2.0 do not understand these blocks and are not told of them. If both had the same numbers, these releases would
// miss many, and would ask for them for ever.
func ListEpoch(epoch uint64) uint64 { return epoch | listEpoch }

func isListEpoch(epoch uint64) bool { return epoch&listEpoch != 0 }
