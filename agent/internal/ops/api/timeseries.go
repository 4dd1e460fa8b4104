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
func (h *TimeSeries) Record(now time.Time, t Totals) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastTotals == nil {
		h.lastTotals = &Totals{Drops: t.Drops}
	}
	made := t.BlocksCreated - h.lastTotals.BlocksCreated
	drops := uint64(0)
	if t.Drops > h.lastTotals.Drops { // a smaller value means that the kernel's counters were reset
		drops = t.Drops - h.lastTotals.Drops
	}
	h.lastTotals = &t
	for i := range h.rings {
		h.rings[i].add(now, drops, made, uint64(t.ActiveBlocks))
	}
}

// Snapshot returns the data for the day and the month that end at now.
func (h *TimeSeries) Snapshot(now time.Time) control.History {
	h.mu.Lock()
	defer h.mu.Unlock()
	return control.History{Now: now.UTC(), Day: h.rings[0].dataPoints(now), Month: h.rings[1].dataPoints(now)}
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
	s := r.bucketFor(n)
	if s.intervalNumber != n {
		*s = timeBucket{intervalNumber: n}
	}
	s.drops = s.drops + drops
	s.blocksCreated = s.blocksCreated + made
	s.activeBlocks = blocks
}

func (r *bucketRing) dataPoints(now time.Time) []control.HistorySample {
	list := []control.HistorySample{}
	last := r.bucketNumber(now)
	for n := last - min(last, uint64(len(r.buckets)-1)); n <= last; n++ {
		if s := r.bucketFor(n); s.intervalNumber == n && n > 0 {
			startTime := time.Unix(int64(n)*int64(r.bucketDuration/time.Second), 0).UTC()
			list = append(list, control.HistorySample{
				Time:   startTime,
				Drops:  s.drops,
				Made:   s.blocksCreated,
				Blocks: int(s.activeBlocks),
			})
		}
	}
	return list
}

// encodingVersion is the first byte of an encoded TimeSeries. For each ring, it is followed by the number of buckets
// and then the buckets, all as varints.
const encodingVersion = 1

var errUnknownEncoding = errors.New("unknown history encoding")

// Encode serializes the time series in the format that Decode reads.
func (h *TimeSeries) Encode() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	b := []byte{encodingVersion}
	for _, r := range h.rings {
		used := slices.DeleteFunc(slices.Clone(r.buckets), func(s timeBucket) bool { return s.intervalNumber == 0 })
		b = binary.AppendUvarint(b, uint64(len(used)))
		for _, s := range used {
			for _, v := range []uint64{s.intervalNumber, s.drops, s.blocksCreated, s.activeBlocks} {
				b = binary.AppendUvarint(b, v)
			}
		}
	}
	return b
}

// Decode replaces the contents of the time series with data from Encode. On error, the contents are unchanged.
func (h *TimeSeries) Decode(b []byte) error {
	read := NewTimeSeries()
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
	for i := range read.rings {
		for left := next(); left > 0 && ok; left-- {
			s := timeBucket{next(), next(), next(), next()}
			*read.rings[i].bucketFor(s.intervalNumber) = s
		}
	}
	if !ok || len(b) > 0 {
		return errUnknownEncoding
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rings = read.rings
	return nil
}
