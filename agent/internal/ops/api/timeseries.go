package api

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file stores the numbers of drops and blocks in fixed-size ring buffers: per minute for a day, and per hour for a
// month.
//
// Record takes cumulative totals, and attributes their increase since the previous call to the current minute and hour.

// Totals holds the counter values that a TimeSeries samples.
type Totals struct {
	Drops         uint64 // dropped packets, cumulative from an unknown start
	BlocksCreated uint64 // blocks created since this process started
	ActiveBlocks  int    // blocks currently active
}

// TimeSeries stores the numbers of drops and blocks per minute and per hour. It is safe for concurrent use.
type TimeSeries struct {
	mu         sync.Mutex
	rings      [2]bucketRing
	lastTotals *Totals // nil before the first call of Record
}

// NewTimeSeries returns an empty TimeSeries.
func NewTimeSeries() *TimeSeries {
	return &TimeSeries{rings: [2]bucketRing{newBucketRing(time.Minute, 24*60), newBucketRing(time.Hour, 31*24)}}
}

// Record adds the increase of the totals since the previous call.
func (ts *TimeSeries) Record(now time.Time, totals Totals) {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	if ts.lastTotals == nil {
		ts.lastTotals = &Totals{Drops: totals.Drops}
	}
	made := totals.BlocksCreated - ts.lastTotals.BlocksCreated
	drops := uint64(0)
	if totals.Drops > ts.lastTotals.Drops { // a smaller value means that the kernel's counters were reset
		drops = totals.Drops - ts.lastTotals.Drops
	}
	ts.lastTotals = &totals

	for i := range ts.rings {
		ts.rings[i].add(now, drops, made, uint64(totals.ActiveBlocks))
	}
}

// Snapshot returns the data for the day and the month that end at now.
func (ts *TimeSeries) Snapshot(now time.Time) control.History {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	return control.History{Now: now.UTC(), Day: ts.rings[0].dataPoints(now), Month: ts.rings[1].dataPoints(now)}
}

// A timeBucket holds the counts for one minute or hour. intervalNumber is the number of that minute or hour since 1970.
type timeBucket struct{ intervalNumber, drops, blocksCreated, activeBlocks uint64 }

// A bucketRing is a ring buffer of time buckets. A bucket is overwritten only when another interval maps to its
// position, so a clock jump does not erase the history.
type bucketRing struct {
	bucketDuration time.Duration
	buckets        []timeBucket
}

func newBucketRing(step time.Duration, n int) bucketRing {
	return bucketRing{step, make([]timeBucket, n)}
}

func (r *bucketRing) bucketNumber(t time.Time) uint64 {
	return uint64(max(t.Unix(), 0)) / uint64(r.bucketDuration/time.Second)
}

func (r *bucketRing) bucketFor(number uint64) *timeBucket {
	return &r.buckets[number%uint64(len(r.buckets))]
}

func (r *bucketRing) add(now time.Time, drops, made, blocks uint64) {
	n := r.bucketNumber(now)
	bucket := r.bucketFor(n)
	if bucket.intervalNumber != n {
		*bucket = timeBucket{intervalNumber: n}
	}

	bucket.drops += drops
	bucket.blocksCreated += made
	bucket.activeBlocks = blocks
}

func (r *bucketRing) dataPoints(now time.Time) []control.HistorySample {
	last := r.bucketNumber(now)
	first := last - min(last, uint64(len(r.buckets)-1))

	list := []control.HistorySample{}
	for n := max(first, 1); n <= last; n++ { // the number 0 marks an unused bucket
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
func (ts *TimeSeries) Decode(b []byte) error {
	decoded := NewTimeSeries()
	if len(b) == 0 || b[0] != encodingVersion {
		return errUnknownEncoding
	}
	b = b[1:]

	ok := true
	next := func() uint64 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			ok = false
			return 0
		}
		b = b[n:]
		return v
	}

	for i := range decoded.rings {
		for left := next(); left > 0 && ok; left-- {
			bucket := timeBucket{next(), next(), next(), next()}
			*decoded.rings[i].bucketFor(bucket.intervalNumber) = bucket
		}
	}
	if !ok || len(b) > 0 {
		return errUnknownEncoding
	}

	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.rings = decoded.rings
	return nil
}
