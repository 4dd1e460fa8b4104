package replica

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func autoBlock(p string, life time.Duration, now time.Time) block.Entry {
	return block.Entry{
		Prefix: mustPrefix(p),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  now.Add(life),
		Hits:   3,
	}
}

func (h *simHost) applyEntry(t testing.TB, e block.Entry) block.Entry {
	t.Helper()
	r, err := h.table.Apply(e, h.clock())
	if err != nil {
		t.Fatal(err)
	}
	h.scheduleFlush()
	return r.Entry
}

func (h *simHost) drops(p string) bool { return h.table.Decide(mustPrefix(p), h.clock()).Drop }

// A node that blocks legitimate senders is suspended by the peers that accepted their mail, before the offending blocks
// are enforced. All its entries are then ignored until an operator resumes it.
func TestBreakerSuspendsNodeThatBlocksLegitimateSenders(t *testing.T) {
	w := newSimCluster(1, 3)
	for i := range 3 {
		w.legitimate[mustPrefix(fmt.Sprintf("198.51.100.%d/32", i))] = true
	}
	w.startAll()
	w.run(time.Second)
	a, b := w.hosts[0], w.hosts[1]
	a.applyEntry(t, autoBlock("203.0.113.1/32", time.Hour, a.clock()))
	b.applyEntry(t, autoBlock("203.0.113.2/32", time.Hour, b.clock()))
	a.applyEntry(t, autoBlock("198.51.100.0/32", time.Hour, a.clock()))
	w.run(time.Second)
	if !b.drops("203.0.113.1/32") || len(b.table.Suspended()) > 0 {
		t.Fatal("suspended too early")
	}
	a.applyEntry(t, autoBlock("198.51.100.0/32", 2*time.Hour, a.clock())) // blocking the same source again does not count
	a.applyEntry(t, block.Entry{Prefix: mustPrefix("203.0.113.2/32"), Kind: block.Allow, Cause: block.Manual})
	w.run(time.Second)
	if len(b.table.Suspended()) > 0 || b.drops("203.0.113.2/32") {
		t.Fatal("suspended because of a repeated block")
	}
	for i := range 3 {
		a.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), time.Hour, a.clock()))
	}
	w.run(time.Second)
	for _, h := range w.hosts[1:] {
		if got := h.table.Suspended(); !slices.Equal(got, []string{"mx1"}) {
			t.Errorf("%s suspends %q", h.name, got)
		}
		if h.drops("198.51.100.2/32") || h.drops("203.0.113.1/32") || !h.drops("203.0.113.2/32") {
			t.Errorf("%s enforces the entries of mx1", h.name)
		}
	}
	if s := b.node.Stats(); s.Suspensions != 1 || len(s.Alarms) != 1 || !strings.Contains(s.Alarms[0].Text, `node "mx1" is suspended`) {
		t.Errorf("%+v", s)
	}
	// The suspension survives a restart. Resume ends it, and ClearOrigin undoes the entries of mx1.
	b.commit()
	b.crash(false)
	b.start()
	w.run(3 * time.Second)
	if b.drops("203.0.113.1/32") || !b.node.Resume("mx1") || !b.drops("203.0.113.1/32") {
		t.Error("mx1 was not suspended after the restart, or Resume failed")
	}
	if _, err := b.table.ClearOrigin("mx1", b.clock()); err != nil {
		t.Fatal(err)
	}
	w.run(time.Second)
	for _, h := range w.hosts {
		if h.drops("198.51.100.2/32") || h.drops("203.0.113.1/32") || !h.drops("203.0.113.2/32") {
			t.Errorf("%s: wrong decisions after the origin clear", h.name)
		}
	}
}

// Blocking a botnet in which a few hosts once delivered mail does not trip the breaker. Blocking many of the local
// senders, or high-volume senders, does.
func TestBreakerWeighsShareOfLegitimateSenders(t *testing.T) {
	for _, c := range []struct {
		name                        string
		blocks, some, much, senders int
		suspended                   bool
	}{
		{"a botnet", 5000, 100, 0, 10_000, false},
		{"a flood that hits all small senders", 5000, 12, 0, 40, true},
		{"blocks of senders only", 12, 12, 0, 10_000, true},
		{"a flood that hits large senders among many", 5000, 0, 12, 10_000, true},
		{"too few", 5000, 5, 4, 10, false},
	} {
		now := simStart.Add(time.Minute)
		volume := func(p netip.Prefix) MailVolume {
			a := p.Addr().As4()
			i := int(a[2])<<8 | int(a[3])
			each := c.blocks / (c.some + c.much)
			switch {
			case i%each != 0:
			case i/each < c.some:
				return SomeMail
			case i/each < c.some+c.much:
				return MuchMail
			}
			return NoMail
		}
		n, _ := newStandaloneNode(t, "mx2", &now, Options{Accepted: volume, Senders: func() int { return c.senders }})
		var list []block.Entry
		for i := range c.blocks {
			list = append(list, block.Entry{
				Origin: "mx1",
				Epoch:  block.NewEpoch(simStart, 1),
				Seq:    uint64(i + 1),
				Stamp:  block.StampAt(simStart) + block.Stamp(i),
				Kind:   block.Block,
				Cause:  block.Dictionary,
				Scope:  block.ScopeMX,
				Since:  simStart,
				Until:  simStart.Add(time.Hour),
				Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32),
			})
		}
		for part := range slices.Chunk(list, 40) {
			n.Receive("mx1", recordsMessage(part))
			now = now.Add(time.Second)
		}
		if st := n.Stats(); int(st.Merged) != c.blocks || (len(n.table.Suspended()) > 0) != c.suspended {
			t.Errorf("%s: suspended %q after %d entries; %v", c.name, n.table.Suspended(), st.Merged, st.Alarms)
		}
	}
}

// Nodes of version 1 and of later versions stay in sync while they are upgraded one by one.
func TestRollingUpgrade(t *testing.T) {
	w := newSimCluster(1, 4)
	versionUsed := map[[2]string]byte{}
	w.onWire = func(from, to string, msg []byte, _ bool) { versionUsed[[2]string{from, to}] = msg[0] }
	for _, h := range w.hosts {
		h.wire = 1
		h.knownSenders = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	}
	w.startAll()
	w.hosts[2].crash(false)
	w.hosts[2].wire = 2
	w.hosts[2].start()
	w.hosts[3].crash(false)
	w.hosts[3].wire = WireVersion + 1
	w.hosts[3].start()
	w.run(2 * time.Second)
	for i, h := range w.hosts {
		h.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), time.Hour, h.clock()))
	}
	w.run(3 * time.Second)
	check := func() {
		t.Helper()
		for _, h := range w.hosts {
			for i := range w.hosts {
				if !h.drops(fmt.Sprintf("198.51.100.%d/32", i)) {
					t.Errorf("%s lacks the entry of mx%d", h.name, i+1)
				}
			}
			if st := h.node.Stats(); st.UnknownVersion+st.UnknownKind+st.UnknownRecords+st.Malformed > 0 {
				t.Errorf("%s: %+v", h.name, st)
			}
		}
	}
	check()
	for _, c := range []struct {
		from, to string
		version  byte
	}{{"mx1", "mx2", 1}, {"mx1", "mx4", 1}, {"mx3", "mx2", 1}, {"mx3", "mx4", 2}, {"mx4", "mx3", 2}, {"mx4", "mx1", 1}} {
		if got := versionUsed[[2]string{c.from, c.to}]; got != c.version {
			t.Errorf("%s uses version %d with %s", c.from, got, c.to)
		}
	}
	for _, h := range w.hosts {
		h.crash(false)
		h.wire = WireVersion + 1
		h.start()
		w.run(3 * time.Second)
	}
	check()
	if got := versionUsed[[2]string{"mx1", "mx2"}]; got != WireVersion+1 {
		t.Errorf("version %d is used after the upgrade", got)
	}

	// A message with an unsupported version or kind is counted and has no other effect.
	was := w.hosts[0].node.Stats()
	w.hosts[0].node.Receive("mx2", []byte{WireVersion + 2, kindHello, 0})
	w.hosts[0].node.Receive("mx2", []byte{0, kindHello, 0})
	w.hosts[0].node.Receive("mx2", []byte{WireVersion + 1, 99, 0})
	if st := w.hosts[0].node.Stats(); st.UnknownVersion != was.UnknownVersion+2 || st.UnknownKind != was.UnknownKind+1 {
		t.Errorf("%+v", st)
	}
}

// Evidence of a distributed attack adds up across nodes, one node contributes at most half the threshold, and old or
// unblocked evidence stops counting.
func TestEvidenceAddsUpAndDecays(t *testing.T) {
	w := newSimCluster(1, 12)
	w.startAll()
	w.run(time.Second)
	src := mustPrefix("198.51.100.7/32")
	other := mustPrefix("2001:db8:1:2::/64")
	for i, h := range w.hosts[:10] {
		h.node.ShareEvidence(src, 40, uint32(i%2))
		h.scheduleFlush()
	}
	w.hosts[0].node.ShareEvidence(other, 4_000_000, 0)
	if w.hosts[1].node.ShareEvidence(other, 9, 0) {
		t.Error("points below the floor were shared")
	}
	w.run(time.Second)
	if bad, ok := w.hosts[11].node.RemoteEvidence(src); bad < 395 || bad > 400 || ok != 5 {
		t.Errorf("%.1f points and %d accepted", bad, ok)
	}
	if bad, _ := w.hosts[0].node.RemoteEvidence(src); bad < 355 || bad > 360 {
		t.Errorf("%.1f points excluding the node's own", bad)
	}
	if bad, _ := w.hosts[11].node.RemoteEvidence(other); bad != 50 {
		t.Errorf("one node contributes %.1f points", bad)
	}
	// The newest record wins, and decays to half its value within an hour.
	w.hosts[0].node.ShareEvidence(other, 80, 2)
	w.hosts[0].scheduleFlush()
	w.run(time.Second)
	w.now = w.now.Add(59 * time.Minute)
	if bad, ok := w.hosts[11].node.RemoteEvidence(other); bad < 40 || bad > 41 || ok != 2 {
		t.Errorf("after an hour %.1f points and %d accepted", bad, ok)
	}
	w.run(10 * time.Second) // a message that was in flight during the jump makes its receiver distrust its clock
	// Unblocking a prefix discards the evidence for the sources in it.
	w.hosts[5].applyEntry(t, block.Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: block.Clear, Until: w.now.Add(time.Hour)})
	w.run(time.Second)
	if bad, _ := w.hosts[11].node.RemoteEvidence(src); bad != 0 {
		t.Errorf("%.1f points after the unblock", bad)
	}
	w.hosts[11].node.Suspend("mx1")
	if bad, _ := w.hosts[11].node.RemoteEvidence(other); bad != 0 {
		t.Errorf("%.1f points from a suspended node", bad)
	}
	w.hosts[11].node.Resume("mx1")
	w.now = w.now.Add(62 * time.Minute)
	if bad, _ := w.hosts[11].node.RemoteEvidence(other); bad != 0 {
		t.Errorf("after two half-lives %.1f points", bad)
	}
	w.run(2 * time.Minute)
	if s := w.hosts[11].node.Stats(); s.Evidence != 0 {
		t.Errorf("%d records are left", s.Evidence)
	}
}

// When one node penalizes a source, the peers that accepted its mail reply once with their evidence, and the replies
// trigger no further messages. Locking is as in the daemon, where Accepted acquires a lock that is held around
// ShareEvidence and RemoteEvidence.
func TestPeersReplyOnceWithEvidence(t *testing.T) {
	w := newSimCluster(1, 4)
	src := mustPrefix("198.51.100.7/32")
	good := map[string]uint32{"mx2": 500, "mx3": 20}
	received := map[string]int{}
	for _, h := range w.hosts {
		h.onEvidence = func(list []EvidenceUpdate) {
			for _, e := range list {
				received[h.name]++
				if e.Source != src {
					t.Errorf("%s received evidence for %s", h.name, e.Source)
				}
				if e.Asks && good[h.name] > 0 && h.node.ReplyWithEvidence(e.Source, 0, good[h.name]) {
					h.scheduleFlush()
				}
			}
		}
	}
	w.startAll()
	w.run(time.Second)
	share := func(bad uint32) {
		if !w.hosts[0].node.ShareEvidence(src, bad, 0) {
			t.Errorf("%d points were not shared", bad)
		}
		w.hosts[0].scheduleFlush()
		w.run(time.Second)
	}
	share(10)
	if _, ok := w.hosts[0].node.RemoteEvidence(src); ok != 520 {
		t.Errorf("peers report %d accepted messages", ok)
	}
	if received["mx1"] != 2 || received["mx4"] != 3 {
		t.Errorf("%v", received)
	}
	share(20) // too soon for the peers to repeat their replies
	if received["mx1"] != 2 {
		t.Errorf("%v", received)
	}
	w.run(10 * time.Second)
	share(40) // the peers repeat their replies in case they were lost
	if received["mx1"] != 4 {
		t.Errorf("%v", received)
	}
	good["mx3"] = 50
	share(60) // mx3 has a new value and replies at once
	if _, ok := w.hosts[0].node.RemoteEvidence(src); ok != 550 || received["mx1"] != 5 {
		t.Errorf("peers report %d accepted messages, %v", ok, received)
	}
	w.run(time.Minute)
	if n := received["mx1"]; n != 5 {
		t.Errorf("%d updates received, want 5", n)
	}
}

func TestEvidenceIsBounded(t *testing.T) {
	now := simStart
	n, c := newStandaloneNode(t, "mx2", &now, Options{Evidence: EvidenceOptions{Max: 100}})
	c.peers = nil
	for i := range 1000 {
		n.ShareEvidence(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32), 50, 0)
	}
	if s := n.Stats(); s.Evidence != 100 || s.EvidenceDropped != 900 {
		t.Errorf("%+v", s)
	}
	now = now.Add(3 * time.Hour)
	n.Tick(now)
	if !n.ShareEvidence(mustPrefix("198.18.77.1/32"), 50, 0) {
		t.Error("no capacity after the old records expired")
	}
}

// A node with a skewed clock stops publishing, raises an alarm, and catches up once the clock is fixed. Its peers are
// unaffected.
func TestNodeWithSkewedClockStopsPublishing(t *testing.T) {
	for _, skew := range []time.Duration{-10 * time.Minute, -40 * time.Second, 40 * time.Second, 10 * time.Minute} {
		t.Run(skew.String(), func(t *testing.T) {
			w := newSimCluster(1, 4)
			w.startAll()
			w.run(3 * time.Second)
			a, b := w.hosts[0], w.hosts[1]
			a.skew = skew
			w.run(5 * time.Second)
			s := a.node.Stats()
			if s.Muted == "" || len(s.Alarms) == 0 || s.Alarms[0].Key != "clock" || (s.Offset+skew).Abs() > time.Second {
				t.Fatalf("%+v", s)
			}
			want := map[time.Duration]string{-10 * time.Minute: "10m behind", -40 * time.Second: "40s behind", 40 * time.Second: "40s ahead of", 10 * time.Minute: "10m ahead of"}[skew]
			if !strings.Contains(s.Muted, "clock is "+want) {
				t.Errorf("%q does not contain %q", s.Muted, want)
			}
			a.applyEntry(t, autoBlock("198.51.100.1/32", time.Hour, a.clock()))
			b.applyEntry(t, autoBlock("198.51.100.2/32", time.Hour, b.clock()))
			w.run(5 * time.Second)
			if !a.drops("198.51.100.1/32") || b.drops("198.51.100.1/32") {
				t.Error("a node with a skewed clock must enforce its blocks locally only")
			}
			if !a.drops("198.51.100.2/32") && skew > -time.Minute { // on a slower clock, the entry is deferred as a future one
				t.Error("a node with a skewed clock ignores its peers' entries")
			}
			if m := w.hosts[2].node.Stats().Muted; m != "" {
				t.Errorf("another node is muted: %s", m)
			}
			a.skew = 0
			w.run(20 * time.Second)
			w.fastForward(11*time.Minute, 30)
			for _, h := range w.hosts {
				if !h.drops("198.51.100.1/32") || !h.drops("198.51.100.2/32") || h.node.Stats().Muted != "" {
					t.Errorf("%s after the clock was fixed: %q", h.name, h.node.Stats().Muted)
				}
			}
		})
	}
}

func TestReplayedPacketsDoNotAffectClockOffset(t *testing.T) {
	now := simStart.Add(time.Hour)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	from, c := newStandaloneNode(t, "mx1", &now, Options{})
	c.peers = []string{"mx2"}
	var old [][]byte
	for range 40 {
		old = append(old, from.Digest())
		now = now.Add(2 * time.Second)
	}
	n.Receive("mx1", from.Digest())
	for _, m := range old {
		for range 3 {
			n.Receive("mx1", m)
		}
		now = now.Add(time.Second)
		n.Tick(now)
		if s := n.Stats(); s.Muted != "" || s.Offset != 0 {
			t.Fatalf("%+v", s)
		}
	}
	// A peer clock that really was set back is accepted after clockSampleTTL.
	now = now.Add(clockSampleTTL + time.Minute)
	n.Receive("mx1", old[0])
	n.Tick(now)
	if s := n.Stats(); s.Muted == "" {
		t.Errorf("%+v", s)
	}
}

// The test covers future epochs, sequence number jumps, feed entries, forged origins and excessively wide prefixes.
func TestReceiveRejectsInvalidEntries(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	n.Receive("mx1", recordsMessage(sampleEntries()[:2]))
	e := sampleEntries()[2]
	for name, change := range map[string]func(*block.Entry){
		"epoch mx1": func(e *block.Entry) { e.Epoch = block.NewEpoch(now.Add(2*time.Minute), 1) },
		"jump mx1":  func(e *block.Entry) { e.Seq = maxSeqJump + 100 }, // large enough in any order of the cases
		"refused mx1": func(e *block.Entry) {
			e.Cause, e.Scope, e.Until = block.Feed, block.ScopeMX, now.Add(time.Hour)
		},
	} {
		bad := e
		change(&bad)
		n.Receive("mx1", recordsMessage([]block.Entry{bad}))
		s := n.Stats()
		if s.Merged != 2 || !slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Key == name }) {
			t.Errorf("%s: %+v", name, s)
		}
	}
	n.Receive("mx3", recordsMessage([]block.Entry{e}))
	if s := n.Stats(); s.Merged != 2 || !slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Key == "forged mx3" }) {
		t.Errorf("forged origin: %+v", s)
	}
	wide := e
	wide.Seq, wide.Prefix = 4, mustPrefix("198.0.0.0/8")
	n.Receive("mx1", recordsMessage([]block.Entry{wide}))
	if s := n.Stats(); s.Merged != 2 {
		t.Errorf("%+v", s)
	}
}

// If peers know sequence numbers that this node never assigned, it renumbers its entries into a new epoch.
func TestSequenceConflictStartsNewEpoch(t *testing.T) {
	w := newSimCluster(1, 3)
	w.startAll()
	w.run(time.Second)
	a := w.hosts[0]
	epoch, _ := a.table.LastSeq()
	// Another machine with the same name and epoch sends mx2 a sequence number that mx1 has not reached.
	now := a.clock()
	e := autoBlock("203.0.113.9/32", time.Hour, now)
	e.Origin, e.Epoch, e.Seq, e.Stamp, e.Since = "mx1", epoch, 5, block.StampAt(now), now
	w.hosts[1].node.Receive("mx1", recordsMessage([]block.Entry{e}))
	a.applyEntry(t, autoBlock("198.51.100.1/32", time.Hour, now))
	w.run(10 * time.Second)
	if next, n := a.table.LastSeq(); next == epoch || n != 1 {
		t.Errorf("epoch %x, %d entries", next, n)
	}
	for _, h := range w.hosts {
		if !h.drops("198.51.100.1/32") || !h.drops("203.0.113.9/32") {
			t.Errorf("%s lacks a block", h.name)
		}
	}
	if s := a.node.Stats(); s.Conflicts != 1 {
		t.Errorf("%d conflicts", s.Conflicts)
	}
}

// Node names are the only text on the wire.
func TestNoPersonalDataOnTheWire(t *testing.T) {
	w := newSimCluster(1, 3)
	secrets := []string{"alice@example.org", "mail.sender.example", "status=bounced", "ticket 4711"}
	var all strings.Builder
	w.onWire = func(_, _ string, msg []byte, _ bool) { all.Write(msg) }
	w.startAll()
	w.run(time.Second)
	a := w.hosts[0]
	for i, p := range []string{"198.51.100.1/32", "198.51.100.0/24", "2001:db8::1/128"} {
		a.applyEntry(t, block.Entry{
			Prefix: mustPrefix(p),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Reason: strings.Join(secrets, " "),
		})
		a.applyEntry(t, block.Entry{Prefix: mustPrefix(p), Kind: block.Clear, Until: w.now.Add(time.Hour), Reason: secrets[i]})
	}
	w.run(2 * time.Second)
	w.hosts[2].crash(true)
	w.hosts[2].start()
	w.run(5 * time.Second)
	if got := w.hosts[2].table.Count(w.now).Entries; got != 6 {
		t.Fatalf("%d entries", got)
	}
	for _, s := range secrets {
		for _, word := range strings.Fields(s) {
			if strings.Contains(all.String(), word) {
				t.Errorf("%q appeared on the wire", word)
			}
		}
	}
	if !strings.Contains(all.String(), "mx1") {
		t.Error("the test captured no traffic")
	}
}

func TestNodeIsSafeForConcurrentUse(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	n.opts.Net = discardNet{}
	done := make(chan bool)
	m := goldenMessages(t)
	for i := range 4 {
		go func() {
			for j := range 200 {
				switch i {
				case 0:
					n.Receive("mx1", m["records"])
					n.Receive("mx3", m["pull"])
				case 1:
					n.Tick(now.Add(time.Duration(j) * tickInterval))
				case 2:
					_, _ = n.table.Apply(autoBlock(fmt.Sprintf("198.51.100.%d/32", j), time.Hour, now), now)
					n.Flush(now)
				case 3:
					n.Stats()
					n.State()
					n.Digest()
					n.ShareEvidence(mustPrefix("198.51.100.1/32"), uint32(j), 0)
					n.RemoteEvidence(mustPrefix("198.51.100.1/32"))
				}
			}
			done <- true
		}()
	}
	for range 4 {
		<-done
	}
}

type discardNet struct{}

func (discardNet) Peers() []string            { return []string{"mx1", "mx3"} }
func (discardNet) Send(string, []byte) bool   { return true }
func (discardNet) Stream(string, []byte) bool { return false }
func (discardNet) WireVersion(string) uint32  { return WireVersion }
func (discardNet) Behind() time.Duration      { return 0 }

// A mass unblock by one member, by any method, raises an alarm on all its peers but still takes effect. An occasional
// unblock raises no alarm.
func TestMassUnblockRaisesAlarm(t *testing.T) {
	unblockOf := func(h *simHost, p string) block.Entry {
		return block.Entry{Prefix: mustPrefix(p), Kind: block.Clear, Until: h.clock().Add(time.Hour)}
	}
	alarmText := func(h *simHost, of string) string {
		for _, a := range h.node.Stats().Alarms {
			if a.Key == "opened "+of {
				return a.Text
			}
		}
		return ""
	}
	for name, open := range map[string]func(*simHost){
		"clears": func(h *simHost) {
			h.applyEntry(t, unblockOf(h, "198.18.0.0/16"))
			h.applyEntry(t, unblockOf(h, "198.19.0.0/16"))
		},
		"allows": func(h *simHost) {
			h.applyEntry(t, block.Entry{Prefix: mustPrefix("198.18.0.0/16"), Kind: block.Allow, Cause: block.Manual})
		},
		"singles": func(h *simHost) {
			for i := range 150 {
				h.applyEntry(t, unblockOf(h, fmt.Sprintf("198.18.0.%d/32", i)))
			}
		},
		"of an origin": func(h *simHost) {
			if _, err := h.table.ClearOrigin("mx1", h.clock()); err != nil {
				t.Fatal(err)
			}
			h.scheduleFlush()
		},
	} {
		w := newSimCluster(1, 3)
		w.startAll()
		w.run(time.Second)
		a := w.hosts[0]
		b := w.hosts[1]
		attacker := w.hosts[2]
		for i := range 200 {
			a.applyEntry(t, autoBlock(fmt.Sprintf("198.18.0.%d/32", i), 72*time.Hour, a.clock()))
		}
		for i := range 100 {
			b.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), 72*time.Hour, b.clock()))
		}
		w.run(time.Second)
		b.applyEntry(t, unblockOf(b, "198.18.0.192/29")) // a normal unblock by an operator
		w.run(time.Second)
		if text := alarmText(a, "mx2"); text != "" {
			t.Errorf("%s: %s", name, text)
		}
		open(attacker)
		w.run(time.Second)
		for _, h := range w.hosts[:2] {
			if text := alarmText(h, "mx3"); !strings.Contains(text, `node "mx3" unblocked or allowlisted 1`) || h.drops("198.18.0.1/32") {
				t.Errorf("%s: %s has the alarm %q", name, h.name, text)
			}
		}
		if alarmText(attacker, "mx3") != "" {
			t.Errorf("%s: the node raised an alarm about itself", name)
		}
		a.node.Suspend("mx3")
		if !a.drops("198.18.0.1/32") {
			t.Errorf("%s: the source is still unblocked after the suspension", name)
		}
		w.fastForward(11*time.Minute, 2)
		attacker.applyEntry(t, unblockOf(attacker, "198.51.100.0/32")) // a single unblock after the window has passed
		w.run(90 * time.Second)
		if text := alarmText(b, "mx3"); text != "" {
			t.Errorf("%s: the alarm is still active: %s", name, text)
		}
	}
}
