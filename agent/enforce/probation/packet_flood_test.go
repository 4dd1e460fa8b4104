package probation

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// floodStatus returns what a meter adds to the status. The level is "none", "note" or "warning".
func floodStatus(m *DropMeter) (level, text string) {
	var status control.Status
	warnings := map[string]string{}
	m.Status(&status, warnings)

	switch {
	case len(status.Notes) > 0:
		return "note", status.Notes[0]
	case len(warnings) > 0:
		return "warning", warnings["packet flood"]
	}
	return "none", ""
}

func TestStatusFollowsPacketFlood(t *testing.T) {
	type change struct {
		minute int
		level  string
	}
	for _, tt := range []struct {
		name        string
		high, pause int      // seconds just above the limit and at the limit, which alternate for 40 minutes
		want        []change // of the status
	}{
		{"at the limit", 0, 1, nil},
		{"one burst", 1, 3600, []change{{0, "note"}, {1, "none"}}},
		{"ends before the warning", 890, 3600, []change{{0, "note"}, {15, "none"}}},
		{"ends after the warning", 1200, 3600, []change{{0, "note"}, {15, "warning"}, {21, "none"}}},
		{"around the limit", 1, 1, []change{{0, "note"}, {15, "warning"}}},
		{"short pauses", 10, 50, []change{{0, "note"}, {15, "warning"}}},
		{"long pauses", 600, 600, []change{{0, "note"}, {11, "none"}, {20, "note"}, {25, "warning"}, {31, "none"}}},
		{"separate floods", 600, 960, []change{{0, "note"}, {11, "none"}, {26, "note"}, {37, "none"}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture()
			meter := f.opts.Drops
			meter.measure(time.Now())

			var got []change
			previous := "none"
			for second := range 40 * 60 {
				time.Sleep(time.Second)
				f.counters[bpf.DropExact] += maxDropRate
				if second%(tt.high+tt.pause) < tt.high {
					f.counters[bpf.DropCIDR]++
				}
				meter.measure(time.Now())

				if level, _ := floodStatus(meter); level != previous {
					got = append(got, change{second / 60, level})
					previous = level
				}
			}

			if !slices.Equal(got, tt.want) {
				t.Errorf("%s: the status changes at the minutes %v, want %v", tt.name, got, tt.want)
			}
		})
	}
}

func TestPacketFloodText(t *testing.T) {
	for _, givesTrials := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture()
			f.attachments = []bpf.Attachment{
				{Interface: "eth0", Mode: bpf.TCX, Note: "the option and its cost"},
				{Interface: "eth1", Mode: bpf.Native, Note: "the cost"},
			}
			meter := &DropMeter{Kernel: f, GivesTrials: givesTrials}
			meter.measure(time.Now())
			f.counters[bpf.DropExact] = 50_000

			go meter.Run(t.Context())
			time.Sleep(30 * time.Second)

			_, text := floodStatus(meter)
			for part, want := range map[string]bool{
				" 50000 packets per second":              true,
				"trials of blocked clients wait":         givesTrials,
				"eth0 uses tcx: the option and its cost": true,
				"eth1":                                   false,
			} {
				if got := strings.Contains(text, part); got != want {
					t.Errorf("%q contains %q = %t, want %t", text, part, got, want)
				}
			}
		})
	}
}

func TestStartAndCounterResetAreNoPacketFlood(t *testing.T) {
	f := newFixture()
	now := time.Now()
	for _, total := range []uint64{1e12, 1e12 + 100, 5} {
		now = now.Add(time.Millisecond)
		f.counters[bpf.DropExact] = total
		if f.opts.Drops.measure(now) {
			t.Errorf("a total of %d drops is a packet flood, want none", total)
		}
	}
}

func TestDryRunShowsNoPacketFlood(t *testing.T) {
	if level, text := floodStatus(new(DropMeter)); level != "none" {
		t.Errorf("without a filter, the status has the %s %q, want none", level, text)
	}
}
