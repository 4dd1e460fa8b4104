package api

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/binread"
)

// This file stores the numbers of drops and blocks in fixed-size ring buffers: per minute for a day, and per hour for a
// month.
//
// Record takes cumulative totals, and attributes their increase since the previous call to the current minute and hour.
// For example, totals of 1000 drops at 12:00:50 and 1030 at 12:01:00 add 30 drops to the minute 12:01 and the hour
// 12:00.

// Totals holds the counter values that a TimeSeries samples.
type Totals struct {
	Drops         uint64 // dropped packets, cumulative from an unknown start
	BlocksCreated uint64 // blocks created since this process started
	ActiveBlocks  int    // blocks currently active
}

// TimeSeries stores the numbers of drops and blocks per minute and per hour. It is safe for concurrent use.
type TimeSeries struct {
	mu         sync.Mutex
	rings      [2]bucketRing // indexed by minuteRing and hourRing
	lastTotals *Totals       // nil before the first call of Record
}

const (
	minuteRing = iota
	hourRing
)

// NewTimeSeries returns an empty TimeSeries.
func NewTimeSeries() *TimeSeries {
	return &TimeSeries{rings: [2]bucketRing{
		minuteRing: {time.Minute, make([]timeBucket, 24*60)},
		hourRing:   {time.Hour, make([]timeBucket, 31*24)},
	}}
}

// Record adds the increase of the totals since the previous call.
func (ts *TimeSeries) Record(now time.Time, totals Totals) {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	// The kernel's counters outlive the agent, so the drops before the first call are not new. Created blocks are.
	if ts.lastTotals == nil {
		ts.lastTotals = &Totals{Drops: totals.Drops}
	}
	created := totals.BlocksCreated - ts.lastTotals.BlocksCreated
	drops := uint64(0)
	if totals.Drops > ts.lastTotals.Drops { // a smaller value means that the kernel's counters were reset
		drops = totals.Drops - ts.lastTotals.Drops
	}
	ts.lastTotals = &totals

	for i := range ts.rings {
		ts.rings[i].add(now, drops, created, uint64(totals.ActiveBlocks))
	}
}

// Snapshot returns the data for the day and the month that end at now.
func (ts *TimeSeries) Snapshot(now time.Time) control.History {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	return control.History{
		Now:   now.UTC(),
		Day:   ts.rings[minuteRing].samples(now),
		Month: ts.rings[hourRing].samples(now),
	}
}

// A timeBucket holds the counts for one minute or hour.
type timeBucket struct {
	intervalNumber uint64 // number of that minute or hour since 1970; 0 in an unused bucket

	drops, blocksCreated, activeBlocks uint64
}

// A bucketRing is a ring buffer of time buckets. A bucket is overwritten only when another interval maps to its
// position, so a clock jump does not erase the history.
type bucketRing struct {
	bucketDuration time.Duration
	buckets        []timeBucket
}

// intervalNumber returns the number of the minute or hour that contains t.
func (r *bucketRing) intervalNumber(t time.Time) uint64 {
	return uint64(max(t.Unix(), 0)) / uint64(r.bucketDuration/time.Second)
}

// bucketFor returns the position of an interval in the ring. The bucket there may still belong to another interval.
func (r *bucketRing) bucketFor(number uint64) *timeBucket {
	return &r.buckets[number%uint64(len(r.buckets))]
}

func (r *bucketRing) add(now time.Time, drops, created, active uint64) {
	n := r.intervalNumber(now)
	bucket := r.bucketFor(n)
	if bucket.intervalNumber != n {
		*bucket = timeBucket{intervalNumber: n}
	}

	bucket.drops += drops
	bucket.blocksCreated += created
	bucket.activeBlocks = active
}

// samples returns the intervals that the ring covers up to now, oldest first. It omits those without data.
func (r *bucketRing) samples(now time.Time) []control.HistorySample {
	// The ring covers the last size intervals. The number 0 is never among them, because it marks an unused bucket.
	size := uint64(len(r.buckets))
	last := r.intervalNumber(now)
	first := max(last, size) - size + 1

	list := []control.HistorySample{}
	for n := first; n <= last; n++ {
		bucket := r.bucketFor(n)
		if bucket.intervalNumber != n {
			continue
		}
		list = append(list, control.HistorySample{
			Time:   time.Unix(int64(n)*int64(r.bucketDuration/time.Second), 0).UTC(),
			Drops:  bucket.drops,
			Made:   bucket.blocksCreated,
			Blocks: int(bucket.activeBlocks),
		})
	}
	return list
}

// encodingVersion is the first byte of an encoded TimeSeries. For each ring, it is followed by the number of buckets
// and then the buckets, all as varints.
const encodingVersion = 1

var errUnknownEncoding = errors.New("unknown history encoding")

// Encode serializes the time series in the format that Decode reads.
func (ts *TimeSeries) Encode() []byte {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	b := []byte{encodingVersion}
	for _, ring := range ts.rings {
		isUnused := func(bucket timeBucket) bool { return bucket.intervalNumber == 0 }
		used := slices.DeleteFunc(slices.Clone(ring.buckets), isUnused)
		b = binary.AppendUvarint(b, uint64(len(used)))
		for _, bucket := range used {
			for _, v := range []uint64{bucket.intervalNumber, bucket.drops, bucket.blocksCreated, bucket.activeBlocks} {
				b = binary.AppendUvarint(b, v)
			}
		}
	}
	return b
}

// Decode replaces the contents of the time series with data from Encode. On error, the contents are unchanged.
func (ts *TimeSeries) Decode(data []byte) error {
	in := binread.New(data)
	in.Require(in.Uint8() == encodingVersion)

	decoded := NewTimeSeries()
	for _, ring := range decoded.rings {
		for left := in.Uvarint(); left > 0 && !in.Failed; left-- {
			bucket := timeBucket{
				intervalNumber: in.Uvarint(),
				drops:          in.Uvarint(),
				blocksCreated:  in.Uvarint(),
				activeBlocks:   in.Uvarint(),
			}
			*ring.bucketFor(bucket.intervalNumber) = bucket
		}
	}
	if !in.Done() {
		return errUnknownEncoding
	}

	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.rings = decoded.rings
	return nil
}
