package oldlogs

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestStepFilterCorrectsOnlyBriefJumps(t *testing.T) {
	const start, day = 1_800_000_000, 86400
	for name, tt := range map[string]struct{ in, want []int64 }{
		"ahead":             {[]int64{0, 90 * day, 90*day + 5, 9}, []int64{0, 0, 5, 9}},
		"behind":            {[]int64{0, -90 * day, -90*day + 5, 9}, []int64{0, 0, 5, 9}},
		"gap":               {[]int64{0, 9 * day, 9*day + 5}, []int64{0, 9 * day, 9*day + 5}},
		"ahead after a gap": {[]int64{0, 9 * day, 99 * day, 9*day + 5}, []int64{0, 9 * day, 9 * day, 9*day + 5}},
		"older log appended": {
			[]int64{0, -7 * day, -4 * day, -day}, []int64{0, -7 * day, -4 * day, -day},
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
