package api

import (
	"encoding/binary"
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/control"
)

var noon = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// An increase is attributed to the minute and hour in which it was observed, and old buckets expire.
func TestHistoryAggregatesByIntervalAndExpiresOldData(t *testing.T) {
	series := NewTimeSeries()
	series.Record(noon, Totals{Drops: 1000, BlocksCreated: 5, ActiveBlocks: 5}) // these drops predate the first sample
	series.Record(noon.Add(30*time.Second), Totals{Drops: 1010, BlocksCreated: 6, ActiveBlocks: 6})
	series.Record(noon.Add(90*time.Second), Totals{Drops: 1030, BlocksCreated: 6, ActiveBlocks: 4})
	series.Record(noon.Add(2*time.Hour), Totals{Drops: 7, BlocksCreated: 6, ActiveBlocks: 3}) // the drops were reset

	now := noon.Add(2*time.Hour + time.Minute)
	want := control.History{
		Now: now,
		Day: []control.HistorySample{
			{Time: noon, Drops: 10, Made: 6, Blocks: 6},
			{Time: noon.Add(time.Minute), Drops: 20, Blocks: 4},
			{Time: noon.Add(2 * time.Hour), Blocks: 3},
		},
		Month: []control.HistorySample{
			{Time: noon, Drops: 30, Made: 6, Blocks: 4},
			{Time: noon.Add(2 * time.Hour), Blocks: 3},
		},
	}
	if diff := cmp.Diff(want, series.Snapshot(now)); diff != "" {
		t.Errorf("Snapshot mismatch (-want +got):\n%s", diff)
	}

	if got := series.Snapshot(noon.Add(25 * time.Hour)); len(got.Day) != 1 || len(got.Month) != 2 {
		t.Errorf("Snapshot a day later = %+v, want one minute and two hours", got)
	}
	if got := series.Snapshot(noon.AddDate(0, 0, 32)); len(got.Day) != 0 || len(got.Month) != 0 {
		t.Errorf("Snapshot a month later = %+v, want no samples", got)
	}
}

// A full time series must survive encoding and decoding unchanged. Invalid input must leave it unchanged.
func TestHistoryEncodingRoundTrip(t *testing.T) {
	// Record every minute for 40 days, which is longer than the series keeps. The values only need to differ.
	const minutes = 40 * 24 * 60
	series := NewTimeSeries()
	for n := range uint64(minutes) {
		at := noon.Add(time.Duration(n) * time.Minute)
		series.Record(at, Totals{Drops: n * n, BlocksCreated: n, ActiveBlocks: int(n % 100)})
	}
	end := noon.Add(minutes * time.Minute)
	want := series.Snapshot(end)
	if len(want.Day) < 24*60-1 || len(want.Month) < 31*24-1 {
		t.Fatalf("the series has %d minutes and %d hours, want a full day and month", len(want.Day), len(want.Month))
	}

	data := series.Encode()
	decoded := NewTimeSeries()
	if err := decoded.Decode(data); err != nil {
		t.Fatalf("Decode: %v", err)
	}
	if diff := cmp.Diff(want, decoded.Snapshot(end)); diff != "" {
		t.Errorf("Snapshot after Decode mismatch (-want +got):\n%s", diff)
	}

	for name, invalid := range map[string][]byte{
		"empty":           nil,
		"unknown version": {encodingVersion + 1},
		"truncated":       data[:len(data)-1],
		"trailing byte":   append(data, 0),
		"huge count":      binary.AppendUvarint([]byte{encodingVersion}, math.MaxInt64),
	} {
		if err := decoded.Decode(invalid); err == nil {
			t.Errorf("%s: Decode succeeded, want an error", name)
		}
	}
	if diff := cmp.Diff(want, decoded.Snapshot(end)); diff != "" {
		t.Errorf("invalid input changed the series (-want +got):\n%s", diff)
	}
}
