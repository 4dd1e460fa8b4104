package flood

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// A server that rejects excess clients counts as flooded shortly before it is full, but not while it has spare capacity
// or while most clients are known senders.
func TestServerWithoutAcceptQueueIsFloodedWhenNearlyFull(t *testing.T) {
	for _, c := range []struct {
		served, unknown int
		refuses, want   bool
	}{{20, 18, true, true}, {18, 18, true, true}, {17, 17, true, false}, {20, 8, true, false}, {20, 18, false, false}} {
		f := &controller{processLimit: mtaconf.ProcessLimit{Limit: 20, RejectsExcess: c.refuses}, detector: Detector{ProcessLimit: 20}}
		now := time.Now()
		for i := range 5 {
			f.detector.Observe(now.Add(time.Duration(i)*FloodInterval), Sample{Accepted: c.served, UnknownClientSessions: c.unknown, Full: f.isFull(c.served)})
		}
		if f.detector.Active() != c.want {
			t.Errorf("%+v: flood %v", c, f.detector.Active())
		}
	}
}

// Unknown clients beyond three quarters of the process limit are evicted, the longest idle ones first.
func TestEvictOverQuotaClosesLongestIdleFirst(t *testing.T) {
	all := map[netip.Prefix]*sourceSessions{}
	for i := range 20 {
		g := &sourceSessions{class: unknownClient}
		if i >= 18 {
			g.class = knownSender
		}
		g.sessions = []sessions.Session{{ID: sessions.ID{byte(i)}, Accepted: true, IdleTime: time.Duration(i) * time.Millisecond}}
		all[netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), 32)] = g
	}
	state := State{FloodStart: time.Now(), Capacity: 20}
	evicted := []sessions.Session{{ID: sessions.ID{3}}}
	list := evictOverQuota(all, state, evicted)
	if len(list) != 3 || list[0].ID[0] != 3 || list[1].ID[0] != 17 || list[2].ID[0] != 16 {
		t.Errorf("%d sessions evicted: %v", len(list), list)
	}
	if list := evictOverQuota(all, state, list); len(list) != 3 {
		t.Errorf("%d sessions evicted, want 3", len(list))
	}
}

// Sessions are not listed if too few connections were opened since the last sample to fill the mail server.
func TestMayBeFullRequiresEnoughNewConnections(t *testing.T) {
	opened, err := new(sessions.Set).PassiveOpens()
	if err != nil {
		t.Fatal(err)
	}
	const plenty = 1 << 40 // exceeds what other processes can open during the test
	for _, c := range []struct {
		processLimit mtaconf.ProcessLimit
		seen         sessionSnapshot
		want         bool
	}{
		{mtaconf.ProcessLimit{Limit: plenty, RejectsExcess: true}, sessionSnapshot{0, opened}, false},
		{mtaconf.ProcessLimit{Limit: plenty, RejectsExcess: true}, sessionSnapshot{plenty, opened}, true},
		{mtaconf.ProcessLimit{Limit: plenty}, sessionSnapshot{plenty, opened}, false},
	} {
		if f := (&controller{opts: &Options{}, processLimit: c.processLimit, lastSnapshot: c.seen}); f.mayBeFull() != c.want {
			t.Errorf("%+v: %v", c, !c.want)
		}
	}
}
