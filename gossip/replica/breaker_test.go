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
