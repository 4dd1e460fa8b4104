package api

import (
	"reflect"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

var noon = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// An increase is attributed to the minute and hour in which it was observed, and old buckets expire.
func TestHistoryAggregatesByIntervalAndExpiresOldData(t *testing.T) {
	h := NewTimeSeries()
	h.Record(noon, Totals{Drops: 1000, BlocksCreated: 5, ActiveBlocks: 5}) // these drops predate the first sample
	h.Record(noon.Add(30*time.Second), Totals{Drops: 1010, BlocksCreated: 6, ActiveBlocks: 6})
	h.Record(noon.Add(90*time.Second), Totals{Drops: 1030, BlocksCreated: 6, ActiveBlocks: 4})
	h.Record(noon.Add(2*time.Hour), Totals{Drops: 7, BlocksCreated: 6, ActiveBlocks: 3}) // the kernel's counters were reset
	at := noon.Add(2*time.Hour + time.Minute)
	got := h.Snapshot(at)
	want := control.History{
		Now:   at,
		Day:   []control.HistorySample{{Time: noon, Drops: 10, Made: 6, Blocks: 6}, {Time: noon.Add(time.Minute), Drops: 20, Blocks: 4}, {Time: noon.Add(2 * time.Hour), Blocks: 3}},
		Month: []control.HistorySample{{Time: noon, Drops: 30, Made: 6, Blocks: 4}, {Time: noon.Add(2 * time.Hour), Blocks: 3}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	if later := h.Snapshot(noon.Add(25 * time.Hour)); len(later.Day) != 1 || len(later.Month) != 2 {
		t.Errorf("a day later: %+v", later)
	}
	if later := h.Snapshot(noon.AddDate(0, 0, 32)); len(later.Day) != 0 || len(later.Month) != 0 {
		t.Errorf("a month later: %+v", later)
	}
}

// A full time series must survive encoding and decoding unchanged. Invalid input must leave it unchanged.
func TestHistoryEncodingRoundTrip(t *testing.T) {
	h := NewTimeSeries()
	end := noon.AddDate(0, 0, 40)
	for at, n := noon, uint64(0); at.Before(end); at, n = at.Add(time.Minute), n+1 {
		h.Record(at, Totals{Drops: n * n, BlocksCreated: n, ActiveBlocks: int(n % 100)})
	}
	b := h.Encode()
	t.Logf("%d bytes", len(b))
	next := NewTimeSeries()
	if err := next.Decode(b); err != nil {
		t.Fatal(err)
	}
	want := h.Snapshot(end)
	if got := next.Snapshot(end); !reflect.DeepEqual(got, want) || len(got.Day) < 24*60-1 || len(got.Month) < 31*24-1 {
		t.Errorf("round trip changed the data: got %d minutes and %d hours", len(got.Day), len(got.Month))
	}
	for _, bad := range [][]byte{nil, {2}, b[:len(b)-1], append(b, 0), {1, 255, 255, 255, 255, 255, 255, 255, 255, 1}} {
		if err := next.Decode(bad); err == nil {
			t.Errorf("invalid input %.20x was accepted", bad)
		}
	}
	if !reflect.DeepEqual(next.Snapshot(end), want) {
		t.Error("invalid input changed the time series")
	}
}
