package flood

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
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
	list := evictOverQuota(all, state, evicted, 0)
	if len(list) != 3 || list[0].ID[0] != 3 || list[1].ID[0] != 17 || list[2].ID[0] != 16 {
		t.Errorf("%d sessions evicted: %v", len(list), list)
	}
	if list := evictOverQuota(all, state, list, 0); len(list) != 3 {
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

// Clients in postscreen's greet wait are not idle. If there are too many, the newest are closed, so that the others are
// not disconnected just before they would pass.
func TestEvictionsRespectGreetWait(t *testing.T) {
	const greetWait = 6 * time.Second
	waiting := func(age time.Duration) sessions.Session {
		return sessions.Session{Accepted: true, SentSegments: 1, IdleTime: age, SinceLastReply: age, SinceReceived: age}
	}
	// Without postscreen_greet_banner, the greeting of smtpd is the first segment.
	justGreeted := sessions.Session{Accepted: true, SentSegments: 1, SinceReceived: greetWait}
	afterCommand := func(idle time.Duration) sessions.Session {
		return sessions.Session{Client: sessions.Client{SentData: true}, Accepted: true, SentSegments: 3, IdleTime: idle, SinceLastReply: idle, SinceReceived: idle}
	}
	greeted := func(idle time.Duration) sessions.Session {
		return sessions.Session{Accepted: true, SentSegments: 2, IdleTime: idle, SinceLastReply: idle, SinceReceived: greetWait + idle}
	}
	for name, c := range map[string]struct {
		special     []sessions.Session // joined by 13 clients that have waited for five seconds
		wantEvicted []byte             // indexes in special
	}{
		"within the quota":              {[]sessions.Session{waiting(greetWait), waiting(0)}, nil},
		"newest first":                  {[]sessions.Session{waiting(time.Second), waiting(greetWait), waiting(0), greeted(0)}, []byte{0, 2}},
		"idle after the greeting":       {[]sessions.Session{waiting(0), greeted(2 * time.Second), greeted(time.Millisecond)}, []byte{1}},
		"idle in postscreen's cache":    {[]sessions.Session{waiting(9 * time.Second)}, []byte{0}},
		"smtpd greets two seconds late": {[]sessions.Session{waiting(8 * time.Second)}, nil},
		"greeted without a banner":      {[]sessions.Session{justGreeted, waiting(time.Second), waiting(2 * time.Second)}, []byte{1}},
		"pause between commands":        {[]sessions.Session{afterCommand(1500 * time.Millisecond), waiting(0), waiting(time.Second)}, []byte{1}},
		"idle after a command":          {[]sessions.Session{afterCommand(2500 * time.Millisecond), waiting(0), waiting(time.Second)}, []byte{0}},
	} {
		ctl := &controller{
			opts:         &Options{Config: &config.Config{}, Table: block.New(block.Options{}), KnownSenders: new(known.Sources), IsResponding: func(netip.Addr) bool { return false }},
			processLimit: mtaconf.ProcessLimit{Limit: 20, RejectsExcess: true, GreetWait: greetWait},
			state:        State{FloodStart: time.Now(), Capacity: 20},
		}
		all := slices.Concat(c.special, slices.Repeat([]sessions.Session{waiting(5 * time.Second)}, 13))
		for i := range all {
			all[i].ID[0], all[i].Peer = byte(i), netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), 1024)
		}
		_, bySource := ctl.sampleSessions(all)
		var got []byte
		for _, s := range evictOverQuota(bySource, ctl.state, selectEvictions(bySource, ctl.state, true), greetWait) {
			got = append(got, s.ID[0])
		}
		if slices.Sort(got); !slices.Equal(got, c.wantEvicted) {
			t.Errorf("%s: evicted %v, want %v", name, got, c.wantEvicted)
		}
	}
}

// Attackers that retry could keep postscreen full, so retries are not favored for a while after they have filled it.
func TestRetriesAreNotFavoredAfterOverflow(t *testing.T) {
	start := time.Unix(1e9, 0)
	for _, c := range []struct {
		limit mtaconf.ProcessLimit
		want  []bool // 0, 2, 4, 13 and 14 seconds into a flood in which the server is full at 0 and 4
	}{
		{mtaconf.ProcessLimit{Server: "Postfix"}, []bool{true, true, true, true, true}},
		{mtaconf.ProcessLimit{Server: "Exim", RejectsExcess: true}, []bool{false, false, false, false, false}},
		{mtaconf.ProcessLimit{Server: "postscreen", RejectsExcess: true, GreetWait: time.Second}, []bool{true, true, false, false, true}},
	} {
		ctl := &controller{processLimit: c.limit}
		var got []bool
		for _, second := range []time.Duration{0, 2, 4, 13, 14} {
			now := start.Add(second * time.Second)
			ctl.recordOverflow(now, State{FloodStart: start}, second == 0 || second == 4)
			got = append(got, ctl.favorsRetries(now))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.limit.Server, got, c.want)
		}
	}
}

func TestFailedRereadKeepsProcessLimit(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	ctl := &controller{opts: &Options{}, log: slog.New(slog.DiscardHandler), group: portGroup{ports: []uint16{25}}}
	for _, c := range []struct {
		limitQuery string
		want       int
	}{{"echo 40", 40}, {"exit 1", 40}, {"echo 70", 70}} {
		script := "#!/bin/sh\ncase $1 in -M) echo smtp inet n - y - - smtpd;; *) " + c.limitQuery + ";; esac\n"
		if err := os.WriteFile(filepath.Join(dir, "postconf"), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		ctl.loadProcessLimit(t.Context())
		if ctl.applyProcessLimit(); ctl.detector.ProcessLimit != c.want {
			t.Errorf("after %q: the limit is %d, want %d", c.limitQuery, ctl.detector.ProcessLimit, c.want)
		}
	}
}
