package flood

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

// guestsOf are n sessions of a source, which are served.
func guestsOf(kind guestKind, n int, silent time.Duration) *guests {
	g := &guests{kind: kind}
	for range n {
		g.sessions = append(g.sessions, sessions.Session{Client: sessions.Client{Spoke: true}, Accepted: true, Silent: silent})
	}
	return g
}

func queueOf(kind guestKind, n int, waits time.Duration) *guests {
	g := guestsOf(kind, n, 0)
	for i := range g.sessions {
		g.sessions[i].Accepted, g.sessions[i].Queued = false, waits
	}
	return g
}

// TestMustGo: who must go in a flood. Of 300 processes strangers may have 225, and above 150 fewer are let in.
func TestMustGo(t *testing.T) {
	state := State{Since: time.Now(), Room: 300}
	crowd := func(n int, silent time.Duration) map[netip.Prefix]*guests {
		all := map[netip.Prefix]*guests{}
		for i := range n {
			all[netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)] = guestsOf(stranger, 1, silent)
		}
		return all
	}
	mute := func(all map[netip.Prefix]*guests) map[netip.Prefix]*guests {
		for _, g := range all {
			g.sessions[0].Spoke = false
		}
		return all
	}
	one := func(g *guests) map[netip.Prefix]*guests { return map[netip.Prefix]*guests{{}: g} }
	for _, c := range []struct {
		name   string
		guests map[netip.Prefix]*guests
		wanted bool // somebody waits
		want   int
	}{
		{"two sessions of a stranger", one(guestsOf(stranger, 2, time.Minute)), false, 0},
		{"five", one(guestsOf(stranger, 5, time.Millisecond)), false, 3},
		{"five, all with a message under way", one(guestsOf(stranger, 5, 0)), false, 1},
		{"a known sender", one(guestsOf(regular, 30, time.Minute)), true, 0},
		{"a known sender who wants all", one(guestsOf(regular, 65, time.Millisecond)), false, 0},
		{"... while others wait", one(guestsOf(regular, 65, time.Millisecond)), true, 35},
		{"... all with a message under way", one(guestsOf(regular, 65, 0)), true, 5},
		{"a known sender who waits", one(queueOf(regular, 100, time.Minute)), true, 0},
		{"strangers who wait for a moment", one(queueOf(stranger, 40, 200*time.Millisecond)), true, 0},
		{"strangers who wait", one(queueOf(stranger, 40, 2*time.Second)), true, 34},
		{"a handful who wait", one(queueOf(stranger, 6, 2*time.Second)), true, 0},
		{"silent strangers while there is room", crowd(150, time.Minute), true, 0},
		{"silent strangers", crowd(151, time.Minute), false, 151},
		{"strangers who were silent for a moment", crowd(235, 3*time.Second), false, 0},
		{"... while others wait", crowd(235, 3*time.Second), true, 10},
		{"strangers who wait for us", crowd(235, 0), true, 0},
		{"strangers who verify a sender", crowd(235, 8*time.Second), false, 0},
		{"strangers without a word", mute(crowd(235, 4*time.Second)), false, 235},
		{"... for a moment, while others wait", mute(crowd(235, 1500*time.Millisecond)), true, 10},
	} {
		if got := mustGo(c.guests, state, c.wanted); len(got) != c.want {
			t.Errorf("%s: %d sessions end, want %d", c.name, len(got), c.want)
		}
	}
}

// TestAllowedGuests: an allowed address may have as many sessions as it wants, also if strangers are in the same IPv6 network.
func TestAllowedGuests(t *testing.T) {
	table := block.New(block.Options{Origin: "test"})
	var list []block.Never
	for _, p := range []string{"192.0.2.7/32", "2001:db8::7/128"} {
		list = append(list, block.Never{Prefix: netip.MustParsePrefix(p), Rule: "cluster member"})
	}
	if err := table.SetNever(list, time.Now()); err != nil {
		t.Fatal(err)
	}
	f := &floods{o: &Options{Config: &config.Config{}, Table: table, Known: new(known.Sources), Talks: func(netip.Addr) bool { return false }}}
	var all []sessions.Session
	for range 30 {
		for _, a := range []string{"2001:db8::bad", "2001:db8::7", "192.0.2.7", "192.0.2.8"} {
			s := sessions.Session{Accepted: true}
			s.Peer = netip.AddrPortFrom(netip.MustParseAddr(a), 1025)
			all = append(all, s)
		}
	}
	_, bySource := f.count(all)
	if f.stats.Served != 120 || f.stats.Strangers != 60 {
		t.Errorf("%+v", f.stats)
	}
	for _, s := range mustGo(bySource, State{Since: time.Now(), Room: 100}, true) {
		if a := s.Peer.Addr().String(); a == "192.0.2.7" || a == "2001:db8::7" {
			t.Fatalf("a session of %s ends", a)
		}
	}
}

// TestFromFew: a proxy, or one attacker, is no flood of strangers.
func TestFromFew(t *testing.T) {
	for _, c := range []struct {
		sources, each int
		want          bool
	}{{1, 100, true}, {10, 10, true}, {50, 4, false}, {3, 5, false}, {1, 12, true}, {12, 1, false}, {200, 1, false}} {
		all := map[netip.Prefix]*guests{}
		for i := range c.sources {
			all[netip.MustParsePrefix(fmt.Sprintf("198.18.0.%d/32", i))] = guestsOf(stranger, c.each, 0)
		}
		if got := fromFew(all, c.sources*c.each); got != c.want {
			t.Errorf("%d sources with %d sessions each: %v", c.sources, c.each, got)
		}
	}
}

// TestFloodWhileOff: while the shield is off, status has no old figures and no old warning.
func TestFloodWhileOff(t *testing.T) {
	f := &floods{o: &Options{Off: func() bool { return true }}, few: time.Now(), stats: control.Flood{Served: 100, Waiting: 20, Strangers: 110, Few: true}}
	f.look(t.Context(), time.Now())
	warnings, status := map[string]string{}, control.Status{}
	f.status(&status, warnings)
	if len(warnings) > 0 || *status.Flood != (control.Flood{}) || !f.few.IsZero() {
		t.Errorf("%+v, %v", *status.Flood, warnings)
	}
}

// TestNoteEnded: a long flood does not fill the memory with sessions whose end the kernel never told.
func TestNoteEnded(t *testing.T) {
	f := &floods{ended: map[sessions.ID]struct{}{}}
	for i := range 10 * mostEnded {
		id := sessions.ID{byte(i), byte(i >> 8), byte(i >> 16)}
		f.noteEnded([]sessions.Session{{ID: id}})
		if i%100 == 0 && (!f.wasEnded(id) || f.wasEnded(id)) {
			t.Fatalf("session %d is not remembered once", i)
		}
	}
	if n := len(f.ended); n > mostEnded+1 {
		t.Errorf("%d are remembered", n)
	}
}

func TestIdle(t *testing.T) {
	was, ok := parseProcessors("cpu  100 0 100 700 100 0 0 0 0 0")
	now, ok2 := parseProcessors("cpu  150 0 125 715 110 0 0 0 9 9")
	if !ok || !ok2 || now.all-was.all != 100 || now.rest-was.rest != 25 {
		t.Errorf("%+v, %+v", was, now)
	}
	for _, line := range []string{"", "cpu0 1 2 3 4 5 6 7 8", "cpu 1 2 3", "cpu 1 2 3 4 x 6 7 8"} {
		if _, ok := parseProcessors(line); ok {
			t.Errorf("%q is understood", line)
		}
	}
	p := processors{rest: 1 << 60} // the kernel's figure may go back a little
	p.idle()
	if idle := p.idle(); idle < 0 || idle > 1 {
		t.Errorf("idle %g", idle)
	}
}
