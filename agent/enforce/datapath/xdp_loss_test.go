package datapath

import (
	"slices"
	"testing"
	"time"
)

// A driver that drops at least ten packets more than the filter, twice within ten minutes, is reported once. The
// warning ends after ten minutes without loss.
func TestLossDetector(t *testing.T) {
	// A minute gives the growth of the counters.
	type minute struct {
		byDriver, byFilter uint64
		packets, invalid   uint64
		isNewLink          bool
	}
	loss := minute{byDriver: 40, byFilter: 25}
	idle := minute{}
	flood := minute{byDriver: 600_030_000, byFilter: 600_000_000} // within the tolerance of 1%
	filtered := minute{byDriver: 25, byFilter: 25}
	filteredElsewhere := minute{byDriver: 25, byFilter: 900}
	attach := minute{byDriver: 40, isNewLink: true}
	broken := minute{packets: 90, invalid: 30}
	noise := minute{packets: 9000, invalid: 30}
	invalidFlood := minute{packets: 6_000_000, invalid: 5_000_000}
	idleFor := func(minutes int) []minute { return make([]minute, minutes) }

	for _, tt := range []struct {
		name       string
		minutes    []minute
		wantFound  int  // times that the interface is reported
		wantWarned bool // at the end
	}{
		{"only the filter drops", []minute{filtered, filtered}, 0, false},
		{"the filter also drops elsewhere", []minute{filteredElsewhere, filteredElsewhere}, 0, false},
		{"counters read apart in a flood", []minute{flood, flood, flood}, 0, false},
		{"broken checksums", []minute{broken, broken}, 1, true},
		{"a few invalid packets", []minute{noise, noise}, 0, false},
		{"a flood of invalid packets", []minute{invalidFlood, invalidFlood}, 0, false},
		{"one loss", []minute{loss, idle, idle}, 0, false},
		{"loss at each attach", []minute{attach, attach, attach}, 0, false},
		{"two losses", []minute{loss, idle, idle, loss}, 1, true},
		{"lasting loss", []minute{loss, loss, loss, loss}, 1, true},
		{"two losses 11 minutes apart", slices.Concat([]minute{loss}, idleFor(10), []minute{loss}), 0, false},
		{"loss that has ended", slices.Concat([]minute{loss, loss}, idleFor(11)), 1, false},
	} {
		var d lossDetector
		now := time.Now()
		sample := dropSample{linkID: 1, byDriver: 5000}
		found := len(d.observe(now, map[string]dropSample{"eth0": sample}))

		for _, m := range tt.minutes {
			now = now.Add(time.Minute)
			sample.byDriver += m.byDriver
			sample.byFilter += m.byFilter
			sample.packets += m.packets
			sample.checksumErrors += m.invalid
			if m.isNewLink {
				sample.linkID++
			}
			found += len(d.observe(now, map[string]dropSample{"eth0": sample}))

			if got, want := slices.Contains(d.losing, "eth0"), m == loss || m == broken; got != want {
				t.Errorf("%s: eth0 is losing packets after %+v: %t, want %t", tt.name, m, got, want)
			}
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
