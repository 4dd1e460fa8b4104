package datapath

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var t0 = time.Date(2026, 12, 18, 12, 0, 0, 0, time.UTC)

// checkWarning checks that the warning with the given key contains text. An empty text stands for no warning.
func checkWarning(t *testing.T, d *BypassDetector, now time.Time, key, text string) {
	t.Helper()
	got := d.Warnings(now)[key]
	if text == "" && got != "" {
		t.Errorf("the warning %q is %q, want none", key, got)
	}
	if !strings.Contains(got, text) {
		t.Errorf("the warning %q is %q, want %q in it", key, got, text)
	}
}

// One blocked source that gets through may be an old session or clock skew. Three indicate a real bypass.
func TestWarnsWhenThreeBlockedSourcesGetThrough(t *testing.T) {
	var d BypassDetector
	observeSession := func(source string, sinceBlock time.Duration) {
		describePath := func() string { return "eth1 is not protected" }
		d.ObserveSession(netip.MustParseAddr(source), t0.Add(sinceBlock), describePath)
	}

	// Two sources raise no warning, however many sessions they have.
	for range 5 {
		observeSession("198.18.0.1", time.Minute)
	}
	observeSession("198.18.0.2", 2*time.Minute)
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "")

	// The third raises one, which ends after an hour.
	observeSession("198.18.0.3", 3*time.Minute)
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "3 blocked clients")
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "eth1 is not protected")
	checkWarning(t, &d, t0.Add(2*time.Hour), "passed", "")
}

// A log that has yielded an event raises no warning for a day, however many unparsed lines follow.
func TestWarnsAboutLogWithoutParsedEvents(t *testing.T) {
	var d BypassDetector
	d.CountLines("file:/var/log/mail.log", 10_000, true, t0)
	d.CountLines("file:/var/log/mail.log", 10_000, false, t0)
	d.CountLines("file:/var/log/syslog", maxUnparsedLines-1, false, t0)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "")

	d.CountLines("file:/var/log/syslog", 1, false, t0)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "hundreds of lines")
	checkWarning(t, &d, t0, "unread file:/var/log/mail.log", "")

	d.CountLines("file:/var/log/syslog", 1, true, t0)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "")

	nextDay := t0.Add(inputMemory)
	d.CountLines("file:/var/log/mail.log", 1, false, nextDay)
	checkWarning(t, &d, nextDay, "unread file:/var/log/mail.log", "hundreds of lines")
	checkWarning(t, &d, nextDay.Add(inputMemory), "unread file:/var/log/mail.log", "")
}

// traffic holds the packets of one minute: those that the interfaces received, and those that the BPF program saw.
type traffic struct{ eth0, wg0, seen uint64 }

// A simulatedHost passes the packet counters of eth0 and wg0 to a BypassDetector once a minute.
type simulatedHost struct {
	BypassDetector
	now    time.Time
	total  traffic
	native []string // interfaces with native XDP
}

// passMinute adds a minute of traffic, and checks the detector's remedy. A remedy must apply only to eth0.
func (h *simulatedHost) passMinute(t *testing.T, when string, added traffic, want Remedy) {
	t.Helper()
	h.now = h.now.Add(time.Minute)
	h.total.eth0 += added.eth0
	h.total.wg0 += added.wg0
	h.total.seen += added.seen

	got, interfaces := h.ObserveCounters(h.now, PacketCounts{
		Received:         map[string]uint64{"eth0": h.total.eth0, "wg0": h.total.wg0},
		Processed:        h.total.seen,
		NativeInterfaces: h.native,
	})
	if got != want {
		t.Errorf("%s: got remedy %v, want %v", when, got, want)
	}
	if got != NoRemedy && !slices.Equal(interfaces, []string{"eth0"}) {
		t.Errorf("%s: got remedy %v on %s, want it on eth0", when, got, interfaces)
	}
}

// The test simulates a driver that has lost the program without the kernel noticing.
func TestStallEscalatesFromReattachToModeSwitch(t *testing.T) {
	h := &simulatedHost{now: t0, total: traffic{eth0: 1000, wg0: 1000, seen: 1000}}
	d := &h.BypassDetector
	working := traffic{eth0: 100, seen: 100}
	stalled := traffic{eth0: 500, seen: 0}
	recovering := traffic{eth0: 500, seen: 100}

	// The first stall causes a reattach.
	h.passMinute(t, "at first", traffic{eth0: 5000}, NoRemedy)
	h.passMinute(t, "the program sees few packets", traffic{eth0: 500, seen: 10}, NoRemedy)
	h.passMinute(t, "hardly any traffic", traffic{eth0: minStallPackets - 1, wg0: minStallPackets - 1}, NoRemedy)
	h.passMinute(t, "the counters stall", traffic{eth0: minStallPackets + 1, wg0: 3}, Reattach)
	checkWarning(t, d, h.now, "still", "eth0: the eBPF filter sees none")
	h.passMinute(t, "the counters advance", working, NoRemedy)
	checkWarning(t, d, h.now, "still", "")

	// Another one within ten minutes of the reattach causes a switch of the mode.
	for range 7 {
		h.passMinute(t, "the counters advance", working, NoRemedy)
	}
	h.passMinute(t, "a NIC may report its counters late", stalled, NoRemedy)
	h.passMinute(t, "again within ten minutes", stalled, SwitchAttachMode)
	checkWarning(t, d, h.now, "still", "tcx or clsact")

	// Much later, the remedies start again.
	h.ObserveCounters(h.now, PacketCounts{}) // the counters were reset
	checkWarning(t, d, h.now, "still", "")
	h.now = h.now.Add(time.Hour)
	h.passMinute(t, "after a counter reset", stalled, NoRemedy)
	h.passMinute(t, "the minute after", stalled, NoRemedy)
	h.passMinute(t, "much later", stalled, Reattach)
	h.passMinute(t, "that did not help", stalled, SwitchAttachMode)

	// If none helps, the last is repeated at intervals.
	for range stallRepeatWindow / time.Minute {
		h.passMinute(t, "no remedy has helped", stalled, NoRemedy)
		checkWarning(t, d, h.now, "still", "`attach: auto`")
	}
	h.passMinute(t, "the remedy is retried", stalled, SwitchAttachMode)
	h.passMinute(t, "it helped", recovering, NoRemedy)
	h.passMinute(t, "the stall returns", stalled, NoRemedy)
	h.passMinute(t, "the stall continues", stalled, SwitchAttachMode)

	// The stall explains the blocked sources that got through, so they raise no separate warning.
	for i := range byte(minBypassSources) {
		source := netip.AddrFrom4([4]byte{198, 18, 0, i})
		h.ObserveSession(source, h.now, func() string { return "a proxy" })
	}
	checkWarning(t, d, h.now, "passed", "")
	h.passMinute(t, "the stall ends", recovering, NoRemedy)
	checkWarning(t, d, h.now, "passed", "")
}

// Packets on a quiet interface must not mask the stall of a busy interface with native XDP.
func TestStallIsDetectedDespiteTrafficOnOtherInterface(t *testing.T) {
	working := traffic{eth0: 5000, wg0: 50, seen: 5050}
	onlyWG0IsSeen := traffic{eth0: 5000, wg0: 50, seen: 50}

	for _, tt := range []struct {
		name   string
		native []string
		want   Remedy
	}{
		{"native XDP", []string{"eth0", "wg0"}, Reattach},
		{"no native XDP", nil, NoRemedy},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := &simulatedHost{now: t0, native: tt.native}
			for range 3 {
				h.passMinute(t, "no stall", working, NoRemedy)
			}
			h.passMinute(t, "first minute of the stall", onlyWG0IsSeen, NoRemedy)
			h.passMinute(t, "second minute of the stall", onlyWG0IsSeen, tt.want)
		})
	}
}
