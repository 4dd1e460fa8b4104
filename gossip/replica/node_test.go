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
