package datapath

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var t0 = time.Date(2026, 12, 18, 12, 0, 0, 0, time.UTC)

func says(t *testing.T, w *BypassDetector, now time.Time, key, text string) {
	t.Helper()
	all := w.Warnings(now)
	if text == "" && all[key] != "" || !strings.Contains(all[key], text) {
		t.Errorf("%s: %q, want %q", key, all[key], text)
	}
}

// TestPassedBy: one source that comes through may be an old session or a clock; three are a hole.
func TestPassedBy(t *testing.T) {
	var w BypassDetector
	way := func() string { return "eth1 is not shielded" }
	session := func(host byte, after time.Duration) bool {
		return w.Session(netip.AddrFrom4([4]byte{198, 18, 0, host}), t0.Add(after), t0, way)
	}
	if session(1, 9*time.Second) {
		t.Error("a session that was on its way counts")
	}
	for range 5 {
		session(1, time.Minute)
	}
	session(2, 2*time.Minute)
	says(t, &w, t0.Add(3*time.Minute), "passed", "")
	session(3, 3*time.Minute)
	says(t, &w, t0.Add(3*time.Minute), "passed", "3 blocked sources")
	says(t, &w, t0.Add(3*time.Minute), "passed", "eth1 is not shielded")
	says(t, &w, t0.Add(2*time.Hour), "passed", "")
}

// TestUnread: a log whose lines are understood may be as quiet or as odd as it likes.
func TestUnread(t *testing.T) {
	var w BypassDetector
	w.Line("file:/var/log/mail.log", 10_000, 1)
	w.Line("file:/var/log/mail.log", 10_000, 0)
	w.Line("file:/var/log/syslog", unreadLines-1, 0)
	says(t, &w, t0, "unread file:/var/log/syslog", "")
	w.Line("file:/var/log/syslog", 1, 0)
	says(t, &w, t0, "unread file:/var/log/syslog", "hundreds of lines")
	says(t, &w, t0, "unread file:/var/log/mail.log", "")
	w.Line("file:/var/log/syslog", 1, 1)
	says(t, &w, t0, "unread file:/var/log/syslog", "")
}

// silentHost is a mail host as the agent looks at it, every ten seconds.
type silentHost struct {
	BypassDetector
	now    time.Time
	events uint64
	here   []Client
	asked  int
}

func (h *silentHost) pass(d time.Duration) {
	for end := h.now.Add(d); h.now.Before(end); h.now = h.now.Add(10 * time.Second) {
		if h.Quiet(h.events) {
			h.asked++
			h.Clients(h.now, h.here)
		}
	}
}

// comes is a client that says something.
func (h *silentHost) comes(source byte) {
	h.here = append(h.here, Client{25, netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, 0, source}), uint16(1000+len(h.here))), true})
}

func TestSilentLog(t *testing.T) {
	const warning = "no log has told of any"
	for _, c := range []struct {
		name string
		do   func(h *silentHost)
		want string
	}{
		{"nobody comes", func(h *silentHost) { h.pass(time.Hour) }, ""},
		{"an attack", func(h *silentHost) {
			for i := range 30 {
				h.comes(byte(i))
				h.pass(10 * time.Second)
			}
			says(t, &h.BypassDetector, h.now, "silent", "")
			h.pass(time.Minute)
		}, warning},
		{"an attack at night is still told of in the morning", func(h *silentHost) {
			for i := range 40 {
				h.comes(byte(i))
				h.pass(10 * time.Second)
			}
			h.here = nil
			h.pass(8 * time.Hour)
		}, warning},
		{"until a line comes", func(h *silentHost) {
			for i := range 40 {
				h.comes(byte(i))
				h.pass(10 * time.Second)
			}
			h.events++
			h.pass(time.Hour) // with all of them still there
		}, ""},
		{"one who comes again and again, as monitors do", func(h *silentHost) {
			for range 60 {
				h.comes(1)
				h.pass(time.Minute)
			}
		}, ""},
		{"scanners who only greet, of whom Exim writes nothing", func(h *silentHost) {
			for i := range 100 {
				h.comes(byte(i))
				h.pass(10 * time.Minute)
			}
		}, ""},
		{"mailboxes that stay open, each after its line", func(h *silentHost) {
			for i := range 20 {
				h.comes(byte(i))
				h.events++
				h.pass(10 * time.Second)
			}
			h.pass(8 * time.Hour)
		}, ""},
		{"who says nothing", func(h *silentHost) {
			for i := range 30 {
				h.comes(byte(i))
				h.here[i].Spoke = false
				h.pass(time.Minute)
			}
		}, ""},
	} {
		h := &silentHost{now: t0}
		h.pass(time.Minute)
		c.do(h)
		if says(t, &h.BypassDetector, h.now, "silent", c.want); t.Failed() {
			t.Fatal(c.name)
		}
	}
	h := &silentHost{now: t0}
	for range 100 {
		h.events++
		h.pass(10 * time.Second)
	}
	if h.asked > 0 {
		t.Errorf("a busy host was asked %d times for its connections", h.asked)
	}
}

// TestStandsStill: a driver forgot the program, and the kernel does not know.
func TestStandsStill(t *testing.T) {
	var w BypassDetector
	now, counted, eth0, eth1 := t0, uint64(1000), uint64(1000), uint64(1000)
	minute := func(seen, more0, more1 uint64) Cure {
		now, counted, eth0, eth1 = now.Add(time.Minute), counted+seen, eth0+more0, eth1+more1
		cure, where := w.Minute(now, Counts{Arrived: map[string]uint64{"eth0": eth0, "eth1": eth1}, Counted: counted})
		if cure != None && !slices.Equal(where, []string{"eth0"}) {
			t.Errorf("%v on %v", cure, where)
		}
		return cure
	}
	want := func(what string, got, cure Cure) {
		t.Helper()
		if got != cure {
			t.Errorf("%s: %v, want %v", what, got, cure)
		}
	}
	want("at first", minute(0, 5000, 0), None)
	want("few packets", minute(10, 500, 0), None)
	want("hardly any", minute(0, stillLeast-1, stillLeast-1), None)
	want("it stands still", minute(0, stillLeast+1, 3), AttachAnew)
	says(t, &w, now, "still", "eth0: packets arrive")
	want("it runs", minute(100, 100, 0), None)
	says(t, &w, now, "still", "")
	for range 7 {
		want("it runs", minute(100, 100, 0), None)
	}
	want("a card may tell late of what was counted", minute(0, 500, 0), None)
	want("again within ten minutes", minute(0, 500, 0), AttachElse)
	says(t, &w, now, "still", "tcx or clsact")
	w.Minute(now, Counts{}) // totals that begin anew
	says(t, &w, now, "still", "")
	now = now.Add(time.Hour)
	want("after a restart of what counts", minute(0, 500, 0), None)
	want("the minute after", minute(0, 500, 0), None)
	want("much later", minute(0, 500, 0), AttachAnew)
	want("that did not help", minute(0, 500, 0), AttachElse)
	for range soonAgain / time.Minute {
		want("nothing has helped", minute(0, 500, 0), None)
		says(t, &w, now, "still", "`attach: auto`")
	}
	want("it may help by now", minute(0, 500, 0), AttachElse)
	want("it helped", minute(100, 500, 0), None)
	want("for a moment", minute(0, 500, 0), None)
	want("and not for long", minute(0, 500, 0), AttachElse)

	// Whom the block did not keep out came this way, and no other.
	for i := range byte(manyPassed) {
		w.Session(netip.AddrFrom4([4]byte{198, 18, 0, i}), now, now.Add(-time.Hour), func() string { return "a proxy" })
	}
	says(t, &w, now, "passed", "")
	minute(100, 500, 0)
	says(t, &w, now, "passed", "")
}

// TestStandsStillBesideAnother: what arrives on a quiet interface does not hide that a busy one with native XDP is not looked at.
func TestStandsStillBesideAnother(t *testing.T) {
	for _, native := range [][]string{{"eth0", "wg0"}, nil} {
		var w BypassDetector
		now, c := t0, Counts{Native: native}
		minute := func(more0, more1, seen uint64) (Cure, []string) {
			now, c.Counted = now.Add(time.Minute), c.Counted+seen
			c.Arrived = map[string]uint64{"eth0": c.Arrived["eth0"] + more0, "wg0": c.Arrived["wg0"] + more1}
			return w.Minute(now, c)
		}
		for range 3 {
			if cure, where := minute(5000, 50, 5050); cure != None {
				t.Errorf("it runs: %v on %s", cure, where)
			}
		}
		if cure, where := minute(5000, 50, 50); cure != None {
			t.Errorf("a card may tell late of what was counted: %v on %s", cure, where)
		}
		cure, where := minute(5000, 50, 50)
		if native != nil && (cure != AttachAnew || !slices.Equal(where, []string{"eth0"})) || native == nil && cure != None {
			t.Errorf("native %s: %v on %s", native, cure, where)
		}
	}
}
