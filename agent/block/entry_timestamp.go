package block

import (
	"math"
	"time"
)

// A Stamp is a hybrid logical clock (HLC) timestamp (Kulkarni et al. 2014) that orders the entries of all nodes. It
// consists of 48 bits of Unix milliseconds and a 16-bit counter. A new timestamp is later than every timestamp seen
// before, and close to the wall clock.
type Stamp uint64

const (
	stampCounterBits = 16
	stampCounterMask = 1<<stampCounterBits - 1
)

// StampAt returns the first HLC timestamp in the millisecond of t.
func StampAt(t time.Time) Stamp { return Stamp(max(t.UnixMilli(), 0)) << stampCounterBits }

// Time returns the wall-clock part of the timestamp, in UTC.
func (s Stamp) Time() time.Time { return time.UnixMilli(int64(s >> stampCounterBits)).UTC() }

// addUnix32 returns s plus d in Unix seconds, rounded up.
func (s Stamp) addUnix32(d time.Duration) uint32 {
	ms := uint64(s>>stampCounterBits) + uint64(d/time.Millisecond)
	return uint32(min((ms+999)/1000, math.MaxUint32))
}

// stampAtUnix32 returns the first HLC timestamp in the Unix second s.
func stampAtUnix32(s uint32) Stamp { return Stamp(s) * 1000 << stampCounterBits }

// MaxAhead is how far a peer's timestamp may be ahead of the local clock. An entry that is further in the future is
// deferred, and its timestamp does not advance the clock.
const MaxAhead = time.Minute

// hybridClock issues HLC timestamps. They never decrease, even if the wall clock is set back.
type hybridClock struct{ last Stamp }

// next returns a timestamp that is later than all that c has issued or observed.
func (c *hybridClock) next(now time.Time) Stamp {
	c.last = max(StampAt(now), c.last+1) // a counter overflow carries into the milliseconds, which preserves the order
	return c.last
}

// observe records the timestamp of an existing entry, so that new entries are ordered after it.
func (c *hybridClock) observe(s Stamp) { c.last = max(c.last, s) }

// NewEpoch returns the ID of a replication epoch, which is one run of a node's sequence numbers, that starts now. The
// ID is a hybrid logical clock timestamp whose counter is taken from r, which should be random.
//
// Each node numbers its entries 1, 2, 3 and so on, so that peers can request those that they have missed. A node that
// may have lost its last entries, as in a crash, starts a new epoch, so that it never uses a number twice.
func NewEpoch(now time.Time, r uint64) uint64 { return uint64(StampAt(now)) | r&stampCounterMask }

// EpochTime returns the time at which a replication epoch started, which is encoded in its ID.
func EpochTime(epoch uint64) time.Time { return Stamp(epoch &^ listEpochBit).Time() }

// listEpochBit is set in the epoch ID of a replication log that holds blocks based only on a DNSBL. Other epoch IDs are
// timestamps, in which this bit is 0 for any realistic time.
const listEpochBit = 1 << 63

// ListEpoch returns the epoch of a node's replication log for DNSBL-only blocks, given the epoch of its main log. The
// protocol requires separate sequence numbers for these blocks: a peer rejects one that is in the main log.
func ListEpoch(epoch uint64) uint64 { return epoch | listEpochBit }

// isStandaloneEpoch reports whether the entries of an epoch were made outside a cluster. No peer has received them.
func isStandaloneEpoch(epoch uint64) bool { return epoch&^listEpochBit == 0 }

// isListEpoch reports whether epoch is a result of ListEpoch.
func isListEpoch(epoch uint64) bool { return epoch&listEpochBit != 0 }
