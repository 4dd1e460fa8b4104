package oldlogs

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// If the log's time jumps by days and then returns, the events in between are moved back to the time before the jump.
// If it does not return, they keep their times.
func TestStepFilterCorrectsOnlyBriefJumps(t *testing.T) {
	const (
		start = 1_800_000_000 // any Unix time; the table has seconds since then
		day   = 24 * 60 * 60
	)
	for name, tt := range map[string]struct{ in, want []int64 }{
		"ahead": {
			in:   []int64{0, 90 * day, 90*day + 5, 9},
			want: []int64{0, 0, 5, 9},
		},
		"behind": {
			in:   []int64{0, -90 * day, -90*day + 5, 9},
			want: []int64{0, 0, 5, 9},
		},
		"gap": {
			in:   []int64{0, 9 * day, 9*day + 5},
			want: []int64{0, 9 * day, 9*day + 5},
		},
		"ahead after a gap": {
			in:   []int64{0, 9 * day, 99 * day, 9*day + 5},
			want: []int64{0, 9 * day, 9 * day, 9*day + 5},
		},
		"older log appended": {
			in:   []int64{0, -7 * day, -4 * day, -day},
			want: []int64{0, -7 * day, -4 * day, -day},
		},
	} {
		var got []int64
		f := stepFilter{next: func(e *maillog.Event) { got = append(got, e.Time.Unix()-start) }}
		for _, at := range tt.in {
			f.add(&maillog.Event{Time: time.Unix(start+at, 0)})
		}
		f.flush()

		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: times %v became %v, want %v", name, tt.in, got, tt.want)
		}
	}
}
