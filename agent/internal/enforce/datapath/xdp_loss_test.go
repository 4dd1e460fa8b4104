package datapath

import (
	"testing"
	"time"
)

func TestLossDetector(t *testing.T) {
	// A minute gives the growth of the counters.
	type minute struct {
		byDriver, byFilter uint64
		isNewLink          bool
	}
	loss := minute{byDriver: 40, byFilter: 25}
	idle := minute{}
	flood := minute{byDriver: 600_030_000, byFilter: 600_000_000}

	for _, tt := range []struct {
		name       string
		minutes    []minute
		wantFound  int
		wantWarned bool
	}{
		{"only the filter drops", []minute{{25, 25, false}, {25, 25, false}}, 0, false},
		{"the filter also drops elsewhere", []minute{{25, 900, false}, {25, 900, false}}, 0, false},
		{"counters read apart in a flood", []minute{flood, flood, flood}, 0, false},
		{"one loss", []minute{loss, idle, idle}, 0, false},
		{"loss at each attach", []minute{{40, 0, true}, {40, 0, true}, {40, 0, true}}, 0, false},
		{"two losses", []minute{loss, idle, idle, loss}, 1, true},
		{"lasting loss", []minute{loss, loss, loss, loss}, 1, true},
		{"two losses 11 minutes apart", append(append([]minute{loss}, make([]minute, 10)...), loss), 0, false},
		{"loss that has ended", append([]minute{loss, loss}, make([]minute, 11)...), 1, false},
	} {
		var d lossDetector
		now := time.Now()
		sample := dropSample{linkID: 1, byDriver: 5000}
		found := len(d.observe(now, map[string]dropSample{"eth0": sample}))

		for _, m := range tt.minutes {
			now = now.Add(time.Minute)
			sample.byDriver += m.byDriver
			sample.byFilter += m.byFilter
			if m.isNewLink {
				sample.linkID++
			}
			found += len(d.observe(now, map[string]dropSample{"eth0": sample}))
		}

		if found != tt.wantFound {
			t.Errorf("%s: eth0 was reported %d times, want %d", tt.name, found, tt.wantFound)
		}

		d.observe(now.Add(time.Hour), nil) // native XDP has been left
		if warned := d.warning() != ""; warned != tt.wantWarned {
			t.Errorf("%s: warning is %q, want one: %t", tt.name, d.warning(), tt.wantWarned)
		}
	}
}
