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

// acceptedSessions returns a source with n accepted sessions.
func acceptedSessions(kind clientClass, n int, silent time.Duration) *sourceSessions {
	g := &sourceSessions{class: kind}
	for range n {
		g.sessions = append(g.sessions, sessions.Session{Client: sessions.Client{SentData: true}, Accepted: true, IdleTime: silent})
	}
	return g
}

func queuedSessions(kind clientClass, n int, waits time.Duration) *sourceSessions {
	g := acceptedSessions(kind, n, 0)
	for i := range g.sessions {
		g.sessions[i].Accepted, g.sessions[i].QueueTime = false, waits
	}
	return g
}

// With 300 processes, unknown clients have a soft limit of 150 sessions and a hard limit of 225.
func TestSelectEvictionsEnforcesSessionAndIdleLimits(t *testing.T) {
	state := State{FloodStart: time.Now(), Capacity: 300}
	unknownSources := func(n int, silent time.Duration) map[netip.Prefix]*sourceSessions {
		all := map[netip.Prefix]*sourceSessions{}
		for i := range n {
			all[netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)] = acceptedSessions(unknownClient, 1, silent)
		}
		return all
	}
	withoutHelo := func(all map[netip.Prefix]*sourceSessions) map[netip.Prefix]*sourceSessions {
		for _, g := range all {
			g.sessions[0].SentData = false
		}
		return all
	}
	one := func(g *sourceSessions) map[netip.Prefix]*sourceSessions {
		return map[netip.Prefix]*sourceSessions{{}: g}
	}
	for _, c := range []struct {
		name      string
		sources   map[netip.Prefix]*sourceSessions
		contended bool // other clients are waiting for a process
		want      int
	}{
		{"two sessions of an unknown client", one(acceptedSessions(unknownClient, 2, time.Minute)), false, 0},
		{"five", one(acceptedSessions(unknownClient, 5, time.Millisecond)), false, 3},
		{"five, all with a message under way", one(acceptedSessions(unknownClient, 5, 0)), false, 1},
		{"a known sender", one(acceptedSessions(knownSender, 30, time.Minute)), true, 0},
		{"a known sender that takes all processes", one(acceptedSessions(knownSender, 65, time.Millisecond)), false, 0},
		{"... while others wait", one(acceptedSessions(knownSender, 65, time.Millisecond)), true, 35},
		{"... all with a message under way", one(acceptedSessions(knownSender, 65, 0)), true, 5},
		{"a queued known sender", one(queuedSessions(knownSender, 100, time.Minute)), true, 0},
		{"briefly queued unknown clients", one(queuedSessions(unknownClient, 40, 200*time.Millisecond)), true, 0},
		{"queued unknown clients", one(queuedSessions(unknownClient, 40, 2*time.Second)), true, 34},
		{"a few queued clients", one(queuedSessions(unknownClient, 6, 2*time.Second)), true, 0},
		{"idle unknown clients while processes are free", unknownSources(150, time.Minute), true, 0},
		{"idle unknown clients", unknownSources(151, time.Minute), false, 151},
		{"briefly idle unknown clients", unknownSources(235, 3*time.Second), false, 0},
		{"... while others wait", unknownSources(235, 3*time.Second), true, 10},
		{"unknown clients waiting for the server", unknownSources(235, 0), true, 0},
		{"unknown clients making sender verification callouts", unknownSources(235, 8*time.Second), false, 0},
		{"unknown clients that have sent no command", withoutHelo(unknownSources(235, 4*time.Second)), false, 235},
		{"... for a moment, while others wait", withoutHelo(unknownSources(235, 1500*time.Millisecond)), true, 10},
	} {
		if got := selectEvictions(c.sources, state, c.contended); len(got) != c.want {
			t.Errorf("%s: %d sessions evicted, want %d", c.name, len(got), c.want)
		}
	}
}

// An allowlisted address has no session limit, even if unknown clients share its IPv6 network.
func TestAllowlistedAddressIsNeverEvicted(t *testing.T) {
	table := block.New(block.Options{Origin: "test"})
	var list []block.Never
	for _, p := range []string{"192.0.2.7/32", "2001:db8::7/128"} {
		list = append(list, block.Never{Prefix: netip.MustParsePrefix(p), Rule: "cluster member"})
	}
	if err := table.SetNever(list, time.Now()); err != nil {
		t.Fatal(err)
	}
	f := &controller{opts: &Options{Config: &config.Config{}, Table: table, KnownSenders: new(known.Sources), IsResponding: func(netip.Addr) bool { return false }}}
	var all []sessions.Session
	for range 30 {
		for _, a := range []string{"2001:db8::bad", "2001:db8::7", "192.0.2.7", "192.0.2.8"} {
			s := sessions.Session{Accepted: true}
			s.Peer = netip.AddrPortFrom(netip.MustParseAddr(a), 1025)
			all = append(all, s)
		}
	}
	_, bySource := f.sampleSessions(all)
	if f.stats.Served != 120 || f.stats.Strangers != 60 {
		t.Errorf("%+v", f.stats)
	}
	for _, s := range selectEvictions(bySource, State{FloodStart: time.Now(), Capacity: 100}, true) {
		if a := s.Peer.Addr().String(); a == "192.0.2.7" || a == "2001:db8::7" {
			t.Fatalf("a session of the allowlisted address %s was evicted", a)
		}
	}
}

// Sessions from a proxy or a single attacker must not count as a flood of unknown clients.
func TestHasDominantSourcesDetectsProxy(t *testing.T) {
	for _, c := range []struct {
		sources, each int
		want          bool
	}{{1, 100, true}, {10, 10, true}, {50, 4, false}, {3, 5, false}, {1, 12, true}, {12, 1, false}, {200, 1, false}} {
		all := map[netip.Prefix]*sourceSessions{}
		for i := range c.sources {
			all[netip.MustParsePrefix(fmt.Sprintf("198.18.0.%d/32", i))] = acceptedSessions(unknownClient, c.each, 0)
		}
		if got := hasDominantSources(all, c.sources*c.each); got != c.want {
			t.Errorf("%d sources with %d sessions each: %v", c.sources, c.each, got)
		}
	}
}

// While the shield is off, the status must not show stale statistics or warnings.
func TestFloodStatusIsResetWhileShieldIsOff(t *testing.T) {
	f := &controller{opts: &Options{IsOff: func() bool { return true }}, fewSourcesDominateSince: time.Now(), stats: control.Flood{Served: 100, Waiting: 20, Strangers: 110, Few: true}}
	f.poll(t.Context(), time.Now(), nil)
	warnings, status := map[string]string{}, control.Status{}
	f.addStatus(&status, warnings)
	if len(warnings) > 0 || *status.Flood != (control.Flood{}) || !f.fewSourcesDominateSince.IsZero() {
		t.Errorf("%+v, %v", *status.Flood, warnings)
	}
}

// A long flood must not accumulate evicted sessions whose end the kernel never reported.
func TestEvictedSessionSetIsBounded(t *testing.T) {
	f := &controller{evicted: map[sessions.ID]struct{}{}}
	for i := range 10 * maxTrackedSessions {
		id := sessions.ID{byte(i), byte(i >> 8), byte(i >> 16)}
		f.recordEvicted([]sessions.Session{{ID: id}})
		if i%100 == 0 && (!f.popEvicted(id) || f.popEvicted(id)) {
			t.Fatalf("session %d was not reported as evicted exactly once", i)
		}
	}
	if n := len(f.evicted); n > maxTrackedSessions+1 {
		t.Errorf("%d evicted sessions are retained", n)
	}
}

func TestIdleCPUIsParsedFromProcStat(t *testing.T) {
	was, ok := parseCPUTimes("cpu  100 0 100 700 100 0 0 0 0 0")
	now, ok2 := parseCPUTimes("cpu  150 0 125 715 110 0 0 0 9 9")
	if !ok || !ok2 || now.total-was.total != 100 || now.idle-was.idle != 25 {
		t.Errorf("%+v, %+v", was, now)
	}
	for _, line := range []string{"", "cpu0 1 2 3 4 5 6 7 8", "cpu 1 2 3", "cpu 1 2 3 4 x 6 7 8"} {
		if _, ok := parseCPUTimes(line); ok {
			t.Errorf("malformed line %q was accepted", line)
		}
	}
	p := cpuTimes{idle: 1 << 60} // the kernel's idle counter may decrease slightly
	p.idleFraction()
	if idle := p.idleFraction(); idle < 0 || idle > 1 {
		t.Errorf("idle %g", idle)
	}
}
