package replica

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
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

// createdBy returns e as the named node would number it.
func createdBy(origin string, epoch, seq uint64, now time.Time, e block.Entry) block.Entry {
	e.Origin = origin
	e.Epoch = epoch
	e.Seq = seq
	e.Stamp = block.StampAt(now)
	e.Since = now
	return e
}

func (h *simHost) applyEntry(t testing.TB, e block.Entry) block.Entry {
	t.Helper()
	result, err := h.table.Apply(e, h.clock())
	if err != nil {
		t.Fatalf("%s: Apply(%v): %v", h.name, e, err)
	}
	h.scheduleFlush()
	return result.Entry
}

func (h *simHost) drops(p string) bool { return h.table.Decide(mustPrefix(p), h.clock()).Drop }

// wantDrops checks whether the host blocks each of the prefixes.
func (h *simHost) wantDrops(t *testing.T, when string, want bool, prefixes ...string) {
	t.Helper()
	for _, p := range prefixes {
		if got := h.drops(p); got != want {
			t.Errorf("%s: %s drops %s = %v, want %v", when, h.name, p, got, want)
		}
	}
}

func (h *simHost) wantSuspended(t *testing.T, when string, want ...string) {
	t.Helper()
	if got := h.table.Suspended(); !slices.Equal(got, want) {
		t.Fatalf("%s: %s suspends %q, want %q", when, h.name, got, want)
	}
}

// alarmText returns the text of the node's alarm with the given key, or "" if there is none.
func alarmText(n *Node, key string) string {
	for _, a := range n.Stats().Alarms {
		if a.Key == key {
			return a.Text
		}
	}
	return ""
}

func wantAlarm(t *testing.T, n *Node, key string) {
	t.Helper()
	if alarmText(n, key) == "" {
		t.Errorf("the alarms are %v, want one with the key %q", n.Stats().Alarms, key)
	}
}

// A node that blocks legitimate senders is suspended by the peers that accepted their mail, before the offending blocks
// are enforced. All its entries are then ignored until an operator resumes it.
func TestBreakerSuspendsNodeThatBlocksLegitimateSenders(t *testing.T) {
	sim := newSimCluster(1, 3)
	for i := range 3 {
		sim.legitimate[mustPrefix(fmt.Sprintf("198.51.100.%d/32", i))] = true
	}
	sim.startAll()
	sim.run(time.Second)
	a, b := sim.hosts[0], sim.hosts[1]

	// One legitimate sender is not enough.
	a.applyEntry(t, autoBlock("203.0.113.1/32", time.Hour, a.clock()))
	b.applyEntry(t, autoBlock("203.0.113.2/32", time.Hour, b.clock()))
	a.applyEntry(t, autoBlock("198.51.100.0/32", time.Hour, a.clock()))
	sim.run(time.Second)
	b.wantSuspended(t, "after one legitimate sender")
	b.wantDrops(t, "after one legitimate sender", true, "203.0.113.1/32")

	// Blocking the same source again does not count.
	a.applyEntry(t, autoBlock("198.51.100.0/32", 2*time.Hour, a.clock()))
	a.applyEntry(t, block.Entry{Prefix: mustPrefix("203.0.113.2/32"), Kind: block.Allow, Cause: block.Manual})
	sim.run(time.Second)
	b.wantSuspended(t, "after a repeated block")
	b.wantDrops(t, "after a repeated block", false, "203.0.113.2/32")

	// Three legitimate senders trip the breaker.
	for i := range 3 {
		a.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), time.Hour, a.clock()))
	}
	sim.run(time.Second)
	for _, h := range sim.hosts[1:] {
		h.wantSuspended(t, "after three legitimate senders", "mx1")
		h.wantDrops(t, "after the suspension", false, "198.51.100.2/32", "203.0.113.1/32")
		h.wantDrops(t, "after the suspension", true, "203.0.113.2/32")
	}
	stats := b.node.Stats()
	if stats.Suspensions != 1 {
		t.Errorf("Suspensions = %d, want 1", stats.Suspensions)
	}
	const wantText = `node "mx1" is suspended`
	if len(stats.Alarms) != 1 || !strings.Contains(stats.Alarms[0].Text, wantText) {
		t.Errorf("Alarms = %v, want one that contains %q", stats.Alarms, wantText)
	}

	// The suspension survives a restart, and Resume ends it.
	b.commit()
	b.crash(false)
	b.start()
	sim.run(3 * time.Second)
	b.wantDrops(t, "after the restart", false, "203.0.113.1/32")
	if resumed := b.node.Resume("mx1"); !resumed {
		t.Error("Resume(mx1) = false, want true")
	}
	b.wantDrops(t, "after Resume", true, "203.0.113.1/32")

	// ClearOrigin undoes the entries of mx1.
	if _, err := b.table.ClearOrigin("mx1", b.clock()); err != nil {
		t.Fatal(err)
	}
	sim.run(time.Second)
	for _, h := range sim.hosts {
		h.wantDrops(t, "after the origin clear", false, "198.51.100.2/32", "203.0.113.1/32")
		h.wantDrops(t, "after the origin clear", true, "203.0.113.2/32")
	}
}

// Blocking a botnet in which a few hosts once delivered mail does not trip the breaker. Blocking many of the local
// senders, or high-volume senders, does.
func TestBreakerWeighsShareOfLegitimateSenders(t *testing.T) {
	for _, tt := range []struct {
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
			each := tt.blocks / (tt.some + tt.much)
			switch {
			case i%each != 0:
			case i/each < tt.some:
				return SomeMail
			case i/each < tt.some+tt.much:
				return MuchMail
			}
			return NoMail
		}
		n, _ := newStandaloneNode(t, "mx2", &now, Options{Accepted: volume, Senders: func() int { return tt.senders }})

		var list []block.Entry
		for i := range tt.blocks {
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

		stats := n.Stats()
		if int(stats.Merged) != tt.blocks {
			t.Errorf("%s: %d entries merged, want %d", tt.name, stats.Merged, tt.blocks)
		}
		if got := len(n.table.Suspended()) > 0; got != tt.suspended {
			t.Errorf("%s: suspended = %v, want %v; alarms: %v", tt.name, got, tt.suspended, stats.Alarms)
		}
	}
}

// Nodes of version 1 and of later versions stay in sync while they are upgraded one by one.
func TestRollingUpgrade(t *testing.T) {
	sim := newSimCluster(1, 4)
	versionUsed := map[[2]string]byte{}
	sim.onWire = func(from, to string, msg []byte, _ bool) { versionUsed[[2]string{from, to}] = msg[0] }
	for _, h := range sim.hosts {
		h.wire = 1
		h.knownSenders = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	}

	// Two hosts are upgraded, to different versions.
	sim.startAll()
	sim.hosts[2].crash(false)
	sim.hosts[2].wire = 2
	sim.hosts[2].start()
	sim.hosts[3].crash(false)
	sim.hosts[3].wire = WireVersion + 1
	sim.hosts[3].start()
	sim.run(2 * time.Second)
	for i, h := range sim.hosts {
		h.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), time.Hour, h.clock()))
	}
	sim.run(3 * time.Second)

	check := func() {
		t.Helper()
		for _, h := range sim.hosts {
			for i := range sim.hosts {
				if !h.drops(fmt.Sprintf("198.51.100.%d/32", i)) {
					t.Errorf("%s lacks the entry of mx%d", h.name, i+1)
				}
			}
			if st := h.node.Stats(); st.UnknownVersion+st.UnknownKind+st.UnknownRecords+st.Malformed > 0 {
				t.Errorf("%s: Stats() = %+v, want no unknown or malformed input", h.name, st)
			}
		}
	}

	check()
	for _, tt := range []struct {
		from, to string
		version  byte
	}{
		{"mx1", "mx2", 1},
		{"mx1", "mx4", 1},
		{"mx3", "mx2", 1},
		{"mx3", "mx4", 2},
		{"mx4", "mx3", 2},
		{"mx4", "mx1", 1},
	} {
		if got := versionUsed[[2]string{tt.from, tt.to}]; got != tt.version {
			t.Errorf("%s uses version %d with %s, want %d", tt.from, got, tt.to, tt.version)
		}
	}

	// All hosts are upgraded, one by one.
	for _, h := range sim.hosts {
		h.crash(false)
		h.wire = WireVersion + 1
		h.start()
		sim.run(3 * time.Second)
	}
	check()
	if got := versionUsed[[2]string{"mx1", "mx2"}]; got != WireVersion+1 {
		t.Errorf("version %d is used after the upgrade, want %d", got, WireVersion+1)
	}

	// A message with an unsupported version or kind is counted and has no other effect.
	node := sim.hosts[0].node
	before := node.Stats()
	node.Receive("mx2", []byte{WireVersion + 2, kindHello, 0})
	node.Receive("mx2", []byte{0, kindHello, 0})
	node.Receive("mx2", []byte{WireVersion + 1, 99, 0})
	after := node.Stats()
	if got := after.UnknownVersion - before.UnknownVersion; got != 2 {
		t.Errorf("UnknownVersion grew by %d, want 2", got)
	}
	if got := after.UnknownKind - before.UnknownKind; got != 1 {
		t.Errorf("UnknownKind grew by %d, want 1", got)
	}
}

// Evidence of a distributed attack adds up across nodes, one node contributes at most half the threshold, and old or
// unblocked evidence stops counting.
func TestEvidenceAddsUpAndDecays(t *testing.T) {
	sim := newSimCluster(1, 12)
	sim.startAll()
	sim.run(time.Second)

	src := mustPrefix("198.51.100.7/32")
	other := mustPrefix("2001:db8:1:2::/64")
	for i, h := range sim.hosts[:10] {
		h.node.ShareEvidence(src, 40, uint32(i%2))
		h.scheduleFlush()
	}
	sim.hosts[0].node.ShareEvidence(other, 4_000_000, 0)
	if sim.hosts[1].node.ShareEvidence(other, 9, 0) {
		t.Error("points below the floor were shared")
	}

	sim.run(time.Second)
	if points, accepted := sim.hosts[11].node.RemoteEvidence(src); points < 395 || points > 400 || accepted != 5 {
		t.Errorf("RemoteEvidence from ten peers = %.1f, %d, want 395 to 400 and 5", points, accepted)
	}
	if points, _ := sim.hosts[0].node.RemoteEvidence(src); points < 355 || points > 360 {
		t.Errorf("RemoteEvidence without the node's own points = %.1f, want 355 to 360", points)
	}
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 50 {
		t.Errorf("one node contributes %.1f points, want 50", points)
	}

	// The newest record wins, and decays to half its value within an hour.
	sim.hosts[0].node.ShareEvidence(other, 80, 2)
	sim.hosts[0].scheduleFlush()
	sim.run(time.Second)
	sim.now = sim.now.Add(59 * time.Minute)
	if points, accepted := sim.hosts[11].node.RemoteEvidence(other); points < 40 || points > 41 || accepted != 2 {
		t.Errorf("RemoteEvidence after an hour = %.1f, %d, want 40 to 41 and 2", points, accepted)
	}

	sim.run(10 * time.Second) // a message that was in flight during the jump makes its receiver distrust its clock

	// Unblocking a prefix discards the evidence for the sources in it.
	unblock := block.Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: block.Clear, Until: sim.now.Add(time.Hour)}
	sim.hosts[5].applyEntry(t, unblock)
	sim.run(time.Second)
	if points, _ := sim.hosts[11].node.RemoteEvidence(src); points != 0 {
		t.Errorf("%.1f points after the unblock, want 0", points)
	}

	sim.hosts[11].node.Suspend("mx1")
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 0 {
		t.Errorf("%.1f points from a suspended node, want 0", points)
	}

	sim.hosts[11].node.Resume("mx1")
	sim.now = sim.now.Add(62 * time.Minute)
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 0 {
		t.Errorf("%.1f points after two half-lives, want 0", points)
	}
	sim.run(2 * time.Minute)
	if s := sim.hosts[11].node.Stats(); s.Evidence != 0 {
		t.Errorf("%d records are left, want 0", s.Evidence)
	}
}

// When one node penalizes a source, the peers that accepted its mail reply once with their evidence, and the replies
// trigger no further messages. Locking is as in the daemon, where Accepted acquires a lock that is held around
// ShareEvidence and RemoteEvidence.
func TestPeersReplyOnceWithEvidence(t *testing.T) {
	sim := newSimCluster(1, 4)
	src := mustPrefix("198.51.100.7/32")
	acceptedBy := map[string]uint32{"mx2": 500, "mx3": 20}
	received := map[string]int{}
	for _, h := range sim.hosts {
		h.onEvidence = func(list []EvidenceUpdate) {
			for _, e := range list {
				received[h.name]++
				if e.Source != src {
					t.Errorf("%s received evidence for %s, want %s", h.name, e.Source, src)
				}
				if !e.Asks || acceptedBy[h.name] == 0 {
					continue
				}
				if queued := h.node.ReplyWithEvidence(e.Source, 0, acceptedBy[h.name]); queued {
					h.scheduleFlush()
				}
			}
		}
	}

	sim.startAll()
	sim.run(time.Second)
	share := func(points uint32) {
		if !sim.hosts[0].node.ShareEvidence(src, points, 0) {
			t.Errorf("%d points were not shared", points)
		}
		sim.hosts[0].scheduleFlush()
		sim.run(time.Second)
	}

	wantUpdates := func(when, host string, want int) {
		t.Helper()
		if got := received[host]; got != want {
			t.Errorf("%s: %s has received %d updates, want %d", when, host, got, want)
		}
	}
	wantAccepted := func(when string, want uint64) {
		t.Helper()
		if _, accepted := sim.hosts[0].node.RemoteEvidence(src); accepted != want {
			t.Errorf("%s: the peers report %d accepted messages, want %d", when, accepted, want)
		}
	}

	share(10)
	wantAccepted("first report", 520)
	wantUpdates("first report", "mx1", 2)
	wantUpdates("first report", "mx4", 3)

	// It is too soon for the peers to repeat their replies.
	share(20)
	wantUpdates("second report", "mx1", 2)

	// The peers repeat their replies in case they were lost.
	sim.run(10 * time.Second)
	share(40)
	wantUpdates("third report", "mx1", 4)

	// mx3 has a new value and replies at once.
	acceptedBy["mx3"] = 50
	share(60)
	wantAccepted("fourth report", 550)
	wantUpdates("fourth report", "mx1", 5)

	sim.run(time.Minute)
	wantUpdates("a minute later", "mx1", 5)

}

func TestEvidenceIsBounded(t *testing.T) {
	now := simStart
	n, net := newStandaloneNode(t, "mx2", &now, Options{Evidence: EvidenceOptions{Max: 100}})
	net.peers = nil

	for i := range 1000 {
		n.ShareEvidence(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32), 50, 0)
	}
	if s := n.Stats(); s.Evidence != 100 || s.EvidenceDropped != 900 {
		t.Errorf("%d records are stored and %d dropped, want 100 and 900", s.Evidence, s.EvidenceDropped)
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
	for _, tt := range []struct {
		skew      time.Duration
		wantMuted string
	}{
		{-10 * time.Minute, "clock is 10m behind"},
		{-40 * time.Second, "clock is 40s behind"},
		{40 * time.Second, "clock is 40s ahead of"},
		{10 * time.Minute, "clock is 10m ahead of"},
	} {
		t.Run(tt.skew.String(), func(t *testing.T) {
			sim := newSimCluster(1, 4)
			sim.startAll()
			sim.run(3 * time.Second)

			a, b := sim.hosts[0], sim.hosts[1]
			a.skew = tt.skew
			sim.run(5 * time.Second)
			stats := a.node.Stats()
			if !strings.Contains(stats.Muted, tt.wantMuted) {
				t.Fatalf("Muted = %q, want it to contain %q", stats.Muted, tt.wantMuted)
			}
			if len(stats.Alarms) == 0 || stats.Alarms[0].Key != "clock" {
				t.Errorf("Alarms = %v, want the clock alarm first", stats.Alarms)
			}
			if (stats.Offset + tt.skew).Abs() > time.Second {
				t.Errorf("Offset = %s, want about %s", stats.Offset, -tt.skew)
			}

			// The node enforces its blocks only locally, and still enforces those of its peers.
			a.applyEntry(t, autoBlock("198.51.100.1/32", time.Hour, a.clock()))
			b.applyEntry(t, autoBlock("198.51.100.2/32", time.Hour, b.clock()))
			sim.run(5 * time.Second)
			a.wantDrops(t, "while muted", true, "198.51.100.1/32")
			b.wantDrops(t, "while muted", false, "198.51.100.1/32")
			if tt.skew > -time.Minute { // on a slower clock, the entry is deferred as a future one
				a.wantDrops(t, "while muted", true, "198.51.100.2/32")
			}
			if reason := sim.hosts[2].node.Stats().Muted; reason != "" {
				t.Errorf("another node has Muted = %q, want it empty", reason)
			}

			a.skew = 0
			sim.run(20 * time.Second)
			sim.fastForward(11*time.Minute, 30)
			for _, h := range sim.hosts {
				h.wantDrops(t, "after the clock was fixed", true, "198.51.100.1/32", "198.51.100.2/32")
				if reason := h.node.Stats().Muted; reason != "" {
					t.Errorf("after the clock was fixed, %s has Muted = %q, want it empty", h.name, reason)
				}

			}
		})
	}
}

func TestReplayedPacketsDoNotAffectClockOffset(t *testing.T) {
	now := simStart.Add(time.Hour)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer, net := newStandaloneNode(t, "mx1", &now, Options{})
	net.peers = []string{"mx2"}

	var old [][]byte
	for range 40 {
		old = append(old, peer.Digest())
		now = now.Add(2 * time.Second)
	}

	n.Receive("mx1", peer.Digest())
	for _, msg := range old {
		for range 3 {
			n.Receive("mx1", msg)
		}
		now = now.Add(time.Second)
		n.Tick(now)
		if s := n.Stats(); s.Muted != "" || s.Offset != 0 {
			t.Fatalf("after a replay, Muted = %q and Offset = %s, want neither", s.Muted, s.Offset)
		}
	}

	// A peer clock that really was set back is accepted after clockSampleTTL.
	now = now.Add(clockSampleTTL + time.Minute)
	n.Receive("mx1", old[0])
	n.Tick(now)
	if s := n.Stats(); s.Muted == "" {
		t.Errorf("after the peer's clock was set back, the node has the offset %s, want it muted", s.Offset)
	}
}

// The test covers future epochs, sequence number jumps, feed entries, forged origins and excessively wide prefixes.
func TestReceiveRejectsInvalidEntries(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	n.Receive("mx1", recordsMessage(sampleEntries()[:2]))

	wantNoneMerged := func(what string) {
		t.Helper()
		if got := n.Stats().Merged; got != 2 {
			t.Errorf("%s: %d entries merged, want only the 2 valid ones", what, got)
		}
	}

	e := sampleEntries()[2]
	for alarm, change := range map[string]func(*block.Entry){
		"epoch mx1": func(e *block.Entry) { e.Epoch = block.NewEpoch(now.Add(2*time.Minute), 1) },
		"jump mx1":  func(e *block.Entry) { e.Seq = maxSeqJump + 100 }, // large enough in any order of the cases
		"refused mx1": func(e *block.Entry) {
			e.Cause = block.Feed
			e.Scope = block.ScopeMX
			e.Until = now.Add(time.Hour)
		},
	} {
		invalid := e
		change(&invalid)
		n.Receive("mx1", recordsMessage([]block.Entry{invalid}))
		wantNoneMerged(alarm)
		wantAlarm(t, n, alarm)
	}

	n.Receive("mx3", recordsMessage([]block.Entry{e}))
	wantNoneMerged("forged origin")
	wantAlarm(t, n, "forged mx3")

	wide := e
	wide.Seq = 4
	wide.Prefix = mustPrefix("198.0.0.0/8")
	n.Receive("mx1", recordsMessage([]block.Entry{wide}))
	wantNoneMerged("wide prefix")

}

// If peers know sequence numbers that this node never assigned, it renumbers its entries into a new epoch.
func TestSequenceConflictStartsNewEpoch(t *testing.T) {
	sim := newSimCluster(1, 3)
	sim.startAll()
	sim.run(time.Second)
	a := sim.hosts[0]
	epoch, _ := a.table.LastSeq()

	// Another machine with the same name and epoch sends mx2 a sequence number that mx1 has not reached.
	now := a.clock()
	e := createdBy("mx1", epoch, 5, now, autoBlock("203.0.113.9/32", time.Hour, now))
	sim.hosts[1].node.Receive("mx1", recordsMessage([]block.Entry{e}))
	a.applyEntry(t, autoBlock("198.51.100.1/32", time.Hour, now))
	sim.run(10 * time.Second)

	if next, n := a.table.LastSeq(); next == epoch || n != 1 {
		t.Errorf("LastSeq() = %x, %d, want an epoch other than %x and 1", next, n, epoch)
	}
	for _, h := range sim.hosts {
		h.wantDrops(t, "after the conflict", true, "198.51.100.1/32", "203.0.113.9/32")
	}
	if s := a.node.Stats(); s.Conflicts != 1 {
		t.Errorf("Conflicts = %d, want 1", s.Conflicts)
	}
}

// Node names are the only text on the wire.
func TestNoPersonalDataOnTheWire(t *testing.T) {
	sim := newSimCluster(1, 3)
	secrets := []string{"alice@example.org", "mail.sender.example", "status=bounced", "ticket 4711"}
	var all strings.Builder
	sim.onWire = func(_, _ string, msg []byte, _ bool) { all.Write(msg) }
	sim.startAll()
	sim.run(time.Second)

	a := sim.hosts[0]
	for i, p := range []string{"198.51.100.1/32", "198.51.100.0/24", "2001:db8::1/128"} {
		a.applyEntry(t, block.Entry{
			Prefix: mustPrefix(p),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Reason: strings.Join(secrets, " "),
		})
		a.applyEntry(t, block.Entry{
			Prefix: mustPrefix(p),
			Kind:   block.Clear,
			Until:  sim.now.Add(time.Hour),
			Reason: secrets[i],
		})
	}

	// Transfer the entries by push, and again by pull.
	sim.run(2 * time.Second)
	sim.hosts[2].crash(true)
	sim.hosts[2].start()
	sim.run(5 * time.Second)

	if got := sim.hosts[2].table.Count(sim.now).Entries; got != 6 {
		t.Fatalf("the restarted host has %d entries, want 6", got)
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
	messages := goldenMessages(t)

	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {

			for j := range 200 {
				switch i {
				case 0:
					n.Receive("mx1", messages["records"])
					n.Receive("mx3", messages["pull"])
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
		})
	}
	wg.Wait()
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
	for name, massUnblock := range map[string]func(*simHost){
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
		"origin clear": func(h *simHost) {
			if _, err := h.table.ClearOrigin("mx1", h.clock()); err != nil {
				t.Fatal(err)
			}
			h.scheduleFlush()
		},
	} {
		sim := newSimCluster(1, 3)
		sim.startAll()
		sim.run(time.Second)
		a, b, attacker := sim.hosts[0], sim.hosts[1], sim.hosts[2]

		for i := range 200 {
			a.applyEntry(t, autoBlock(fmt.Sprintf("198.18.0.%d/32", i), 72*time.Hour, a.clock()))
		}
		for i := range 100 {
			b.applyEntry(t, autoBlock(fmt.Sprintf("198.51.100.%d/32", i), 72*time.Hour, b.clock()))
		}
		sim.run(time.Second)

		// This is a normal unblock by an operator.
		b.applyEntry(t, unblockOf(b, "198.18.0.192/29"))
		sim.run(time.Second)
		if text := alarmText(a.node, "opened mx2"); text != "" {
			t.Errorf("%s: a small unblock raised the alarm %q, want none", name, text)
		}

		massUnblock(attacker)
		sim.run(time.Second)
		for _, h := range sim.hosts[:2] {
			const want = `node "mx3" unblocked or allowlisted 1`
			if text := alarmText(h.node, "opened mx3"); !strings.Contains(text, want) {
				t.Errorf("%s: %s has the alarm %q, want it to contain %q", name, h.name, text, want)
			}
			h.wantDrops(t, name, false, "198.18.0.1/32")
		}
		if alarmText(attacker.node, "opened mx3") != "" {
			t.Errorf("%s: the node raised an alarm about itself", name)
		}

		a.node.Suspend("mx3")
		if !a.drops("198.18.0.1/32") {
			t.Errorf("%s: the source is still unblocked after the suspension", name)
		}

		sim.fastForward(11*time.Minute, 2)
		attacker.applyEntry(t, unblockOf(attacker, "198.51.100.0/32")) // a single unblock after the window has passed
		sim.run(90 * time.Second)
		if text := alarmText(b.node, "opened mx3"); text != "" {
			t.Errorf("%s: after the window, the alarm is %q, want none", name, text)
		}
	}
}
