package flood

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// TestIsFull: a mail server that refuses clients is full of strangers before it is full, and no flood begins while there is room, or while
// most clients are known.
func TestIsFull(t *testing.T) {
	for _, c := range []struct {
		served, strangers int
		refuses, want     bool
	}{{20, 18, true, true}, {18, 18, true, true}, {17, 17, true, false}, {20, 8, true, false}, {20, 18, false, false}} {
		f := &floods{room: mtaconf.Room{Limit: 20, Refuses: c.refuses}, watch: Detector{Limit: 20}}
		now := time.Now()
		for i := range 5 {
			f.watch.Look(now.Add(time.Duration(i)*Every), Count{Served: c.served, Strangers: c.strangers, Full: f.isFull(c.served)})
		}
		if f.watch.On() != c.want {
			t.Errorf("%+v: flood %v", c, f.watch.On())
		}
	}
}

// TestCrowdedOut: strangers above three quarters of the places go, and those first who have been silent for the longest time.
func TestCrowdedOut(t *testing.T) {
	all := map[netip.Prefix]*guests{}
	for i := range 20 {
		g := &guests{kind: stranger}
		if i >= 18 {
			g.kind = regular
		}
		g.sessions = []sessions.Session{{ID: sessions.ID{byte(i)}, Accepted: true, Silent: time.Duration(i) * time.Millisecond}}
		all[netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), 32)] = g
	}
	state := State{Since: time.Now(), Room: 20}
	gone := []sessions.Session{{ID: sessions.ID{3}}}
	list := crowdedOut(all, state, gone)
	if len(list) != 3 || list[0].ID[0] != 3 || list[1].ID[0] != 17 || list[2].ID[0] != 16 {
		t.Errorf("%d sessions go: %v", len(list), list)
	}
	if list := crowdedOut(all, state, list); len(list) != 3 {
		t.Errorf("%d sessions go, and three are enough", len(list))
	}
}

// TestMayBeFull: sessions are not counted while too few connections were opened since the last look to fill the mail server.
func TestMayBeFull(t *testing.T) {
	opened, err := sessions.Opened()
	if err != nil {
		t.Fatal(err)
	}
	const plenty = 1 << 40 // whatever others open on this machine meanwhile
	for _, c := range []struct {
		room mtaconf.Room
		seen lastSeen
		want bool
	}{
		{mtaconf.Room{Limit: plenty, Refuses: true}, lastSeen{0, opened}, false},
		{mtaconf.Room{Limit: plenty, Refuses: true}, lastSeen{plenty, opened}, true},
		{mtaconf.Room{Limit: plenty}, lastSeen{plenty, opened}, false},
	} {
		if f := (&floods{room: c.room, seen: c.seen}); f.mayBeFull() != c.want {
			t.Errorf("%+v: %v", c, !c.want)
		}
	}
}
