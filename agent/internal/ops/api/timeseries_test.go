package api

import (
	"reflect"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

var noon = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// TestHistoryBucketsAndExpiry: growth belongs to the minute and to the hour in which it was seen, and what is too old goes.
func TestHistoryBucketsAndExpiry(t *testing.T) {
	h := NewHistory()
	h.Note(noon, Totals{Drops: 1000, Made: 5, Blocks: 5}) // these were dropped before
	h.Note(noon.Add(30*time.Second), Totals{Drops: 1010, Made: 6, Blocks: 6})
	h.Note(noon.Add(90*time.Second), Totals{Drops: 1030, Made: 6, Blocks: 4})
	h.Note(noon.Add(2*time.Hour), Totals{Drops: 7, Made: 6, Blocks: 3}) // the kernel counts anew
	at := noon.Add(2*time.Hour + time.Minute)
	got := h.Get(at)
	want := control.History{
		Now:   at,
		Day:   []control.Moment{{Time: noon, Drops: 10, Made: 6, Blocks: 6}, {Time: noon.Add(time.Minute), Drops: 20, Blocks: 4}, {Time: noon.Add(2 * time.Hour), Blocks: 3}},
		Month: []control.Moment{{Time: noon, Drops: 30, Made: 6, Blocks: 4}, {Time: noon.Add(2 * time.Hour), Blocks: 3}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	if later := h.Get(noon.Add(25 * time.Hour)); len(later.Day) != 1 || len(later.Month) != 2 {
		t.Errorf("a day later: %+v", later)
	}
	if later := h.Get(noon.AddDate(0, 0, 32)); len(later.Day) != 0 || len(later.Month) != 0 {
		t.Errorf("a month later: %+v", later)
	}
}

// TestHistoryEncodingRoundTrip: a full history is the same after a restart. Bytes that are no history change nothing.
func TestHistoryEncodingRoundTrip(t *testing.T) {
	h := NewHistory()
	end := noon.AddDate(0, 0, 40)
	for at, n := noon, uint64(0); at.Before(end); at, n = at.Add(time.Minute), n+1 {
		h.Note(at, Totals{Drops: n * n, Made: n, Blocks: int(n % 100)})
	}
	b := h.Encode()
	t.Logf("%d bytes", len(b))
	next := NewHistory()
	if err := next.Decode(b); err != nil {
		t.Fatal(err)
	}
	want := h.Get(end)
	if got := next.Get(end); !reflect.DeepEqual(got, want) || len(got.Day) < 24*60-1 || len(got.Month) < 31*24-1 {
		t.Errorf("%d minutes and %d hours are left, and they may have changed", len(got.Day), len(got.Month))
	}
	for _, bad := range [][]byte{nil, {2}, b[:len(b)-1], append(b, 0), {1, 255, 255, 255, 255, 255, 255, 255, 255, 1}} {
		if err := next.Decode(bad); err == nil {
			t.Errorf("%.20x is accepted", bad)
		}
	}
	if !reflect.DeepEqual(next.Get(end), want) {
		t.Error("it was changed by bytes that are no history")
	}
}
