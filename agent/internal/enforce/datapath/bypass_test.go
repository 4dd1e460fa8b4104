package datapath

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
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
	describePath := func() string { return "eth1 is not protected" }
	session := func(host byte, after time.Duration) bool {
		return d.ObserveSession(netip.AddrFrom4([4]byte{198, 18, 0, host}), t0.Add(after), t0, describePath)
	}

	if session(1, 9*time.Second) {
		t.Error("ObserveSession = true for a session that was already in flight, want false")
	}

	for range 5 {
		session(1, time.Minute)
	}
	session(2, 2*time.Minute)
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "")

	session(3, 3*time.Minute)
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "3 blocked clients")
	checkWarning(t, &d, t0.Add(3*time.Minute), "passed", "eth1 is not protected")
	checkWarning(t, &d, t0.Add(2*time.Hour), "passed", "")
}

// A log that has yielded at least one event raises no warning, however many unparsed lines follow.
func TestWarnsAboutLogWithoutParsedEvents(t *testing.T) {
	var d BypassDetector
	d.CountLines("file:/var/log/mail.log", 10_000, 1)
	d.CountLines("file:/var/log/mail.log", 10_000, 0)
	d.CountLines("file:/var/log/syslog", maxUnparsedLines-1, 0)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "")

	d.CountLines("file:/var/log/syslog", 1, 0)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "hundreds of lines")
	checkWarning(t, &d, t0, "unread file:/var/log/mail.log", "")

	d.CountLines("file:/var/log/syslog", 1, 1)
	checkWarning(t, &d, t0, "unread file:/var/log/syslog", "")
}

// The test simulates a driver that has lost the program without the kernel noticing.
func TestStallEscalatesFromReattachToModeSwitch(t *testing.T) {
	var d BypassDetector
	now := t0
	counted := uint64(1000)
	eth0 := uint64(1000)
	eth1 := uint64(1000)
	minute := func(seen, more0, more1 uint64) Remedy {
		now = now.Add(time.Minute)
		counted += seen
		eth0 += more0
		eth1 += more1

		counts := PacketCounts{Received: map[string]uint64{"eth0": eth0, "eth1": eth1}, Processed: counted}
		remedy, interfaces := d.ObserveCounters(now, counts)
		if remedy != NoRemedy && !slices.Equal(interfaces, []string{"eth0"}) {
			t.Errorf("got remedy %v on %s, want it on eth0", remedy, interfaces)
		}
		return remedy
	}
	want := func(what string, got, remedy Remedy) {
		t.Helper()
		if got != remedy {
			t.Errorf("%s: got remedy %v, want %v", what, got, remedy)
		}
	}

	// The first stall causes a reattach.
	want("at first", minute(0, 5000, 0), NoRemedy)
	want("few packets", minute(10, 500, 0), NoRemedy)
	want("hardly any", minute(0, minStallPackets-1, minStallPackets-1), NoRemedy)
	want("the counters stall", minute(0, minStallPackets+1, 3), Reattach)
	checkWarning(t, &d, now, "still", "eth0: the eBPF filter sees none")
	want("the counters advance", minute(100, 100, 0), NoRemedy)
	checkWarning(t, &d, now, "still", "")

	// Another one soon after it causes a switch of the mode.
	for range 7 {
		want("the counters advance", minute(100, 100, 0), NoRemedy)
	}
	want("a NIC may report its counters late", minute(0, 500, 0), NoRemedy)
	want("again within ten minutes", minute(0, 500, 0), SwitchAttachMode)
	checkWarning(t, &d, now, "still", "tcx or clsact")

	// Much later, the remedies start again. If none helps, the last is repeated at intervals.
	d.ObserveCounters(now, PacketCounts{}) // the counters were reset
	checkWarning(t, &d, now, "still", "")
	now = now.Add(time.Hour)
	want("after a counter reset", minute(0, 500, 0), NoRemedy)
	want("the minute after", minute(0, 500, 0), NoRemedy)
	want("much later", minute(0, 500, 0), Reattach)
	want("that did not help", minute(0, 500, 0), SwitchAttachMode)
	for range stallRepeatWindow / time.Minute {
		want("no remedy has helped", minute(0, 500, 0), NoRemedy)
		checkWarning(t, &d, now, "still", "`attach: auto`")
	}
	want("the remedy is retried", minute(0, 500, 0), SwitchAttachMode)
	want("it helped", minute(100, 500, 0), NoRemedy)
	want("the stall returns", minute(0, 500, 0), NoRemedy)
	want("the stall continues", minute(0, 500, 0), SwitchAttachMode)

	// The stall explains the blocked sources that got through, so they raise no separate warning.
	for i := range byte(minBypassSources) {
		source := netip.AddrFrom4([4]byte{198, 18, 0, i})
		d.ObserveSession(source, now, now.Add(-time.Hour), func() string { return "a proxy" })
	}
	checkWarning(t, &d, now, "passed", "")
	minute(100, 500, 0)
	checkWarning(t, &d, now, "passed", "")
}

// Packets on a quiet interface must not mask the stall of a busy interface with native XDP.
func TestStallIsDetectedDespiteTrafficOnOtherInterface(t *testing.T) {
	for _, native := range [][]string{{"eth0", "wg0"}, nil} {
		var d BypassDetector
		now := t0
		counts := PacketCounts{NativeInterfaces: native}
		minute := func(more0, more1, seen uint64) (Remedy, []string) {
			now = now.Add(time.Minute)
			counts.Processed += seen
			counts.Received = map[string]uint64{
				"eth0": counts.Received["eth0"] + more0,
				"wg0":  counts.Received["wg0"] + more1,
			}
			return d.ObserveCounters(now, counts)
		}

		for range 3 {
			if remedy, interfaces := minute(5000, 50, 5050); remedy != NoRemedy {
				t.Errorf("no stall: got remedy %v on %s, want none", remedy, interfaces)
			}
		}

		if remedy, interfaces := minute(5000, 50, 50); remedy != NoRemedy {
			t.Errorf("first minute of the stall: got remedy %v on %s, want none yet", remedy, interfaces)
		}

		wantRemedy := NoRemedy
		if native != nil {
			wantRemedy = Reattach
		}
		remedy, interfaces := minute(5000, 50, 50)
		if remedy != wantRemedy {
			t.Errorf("with native XDP on %s: got remedy %v, want %v", native, remedy, wantRemedy)
		}
		if native != nil && !slices.Equal(interfaces, []string{"eth0"}) {
			t.Errorf("with native XDP on %s: the stalled interfaces are %s, want eth0", native, interfaces)
		}
	}
}
