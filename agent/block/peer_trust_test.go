package block

import (
	"net/netip"
	"testing"
	"time"
)

func TestSuspendAndOriginClearDisablePeerEntries(t *testing.T) {
	const (
		unblockedByMX2 = "198.51.0.2"
		allowedByMX2   = "198.51.0.3"
		blockedByMX2   = "198.51.0.4"
		blockedByMX3   = "198.51.0.5"
	)
	tab, sink := newTable(t)
	now := t0.Add(time.Minute)
	wantDropped := func(want ...string) {
		t.Helper()

		var decided, enforced []string
		for _, addr := range []string{unblockedByMX2, allowedByMX2, blockedByMX2, blockedByMX3} {
			if tab.Decide(mustPrefix(addr), now).Drop {
				decided = append(decided, addr)
			}
			if sink.scope(netip.MustParseAddr(addr), now) != ScopeNone {
				enforced = append(enforced, addr)
			}
		}
		wantEqual(t, "addresses that the table blocks", decided, want)
		wantEqual(t, "addresses that the kernel blocks", enforced, want)
	}

	// mx2 overrides two manual blocks of this node, and each peer blocks one address.
	mx2 := fakePeer{name: "mx2"}
	mx3 := fakePeer{name: "mx3"}
	mustApply(t, tab, manualBlock(unblockedByMX2, forever), t0)
	mustApply(t, tab, manualBlock(allowedByMX2, forever), t0)
	mustMerge(t, tab, mx2.create(autoBlock(blockedByMX2, Dictionary, time.Hour, now), t0), now)
	mustMerge(t, tab, mx2.create(manualUnblock(unblockedByMX2, now.Add(time.Hour)), now), now)
	mustMerge(t, tab, mx2.create(manualAllow(allowedByMX2, forever), now), now)
	mustMerge(t, tab, mx3.create(autoBlock(blockedByMX3, Dictionary, time.Hour, now), t0), now)
	wantDropped(blockedByMX2, blockedByMX3)

	// A suspension disables the entries of mx2, but leaves them stored.
	logs := dumpLogs(tab)
	tab.Suspend("mx2", true, now)
	wantDropped(unblockedByMX2, allowedByMX2, blockedByMX3)
	wantEqual(t, "Suspended", tab.Suspended(), []string{"mx2"})
	wantEqual(t, "logs during the suspension", dumpLogs(tab), logs)

	tab.Suspend("mx2", false, now)
	wantDropped(blockedByMX2, blockedByMX3)

	// ClearOrigin voids the existing entries of mx2, but not its later ones.
	if _, err := tab.ClearOrigin("mx2", now); err != nil {
		t.Fatal(err)
	}
	wantDropped(unblockedByMX2, allowedByMX2, blockedByMX3)

	later := now.Add(time.Second)
	mustMerge(t, tab, mx2.create(autoBlock(blockedByMX2, Dictionary, time.Hour, now), later), later)
	wantDropped(unblockedByMX2, allowedByMX2, blockedByMX2, blockedByMX3)

	// An OriginClear entry has no effect while its node is suspended.
	mustMerge(t, tab, mx2.create(Entry{Kind: OriginClear, Target: "mx3"}, later), later)
	wantDropped(unblockedByMX2, allowedByMX2, blockedByMX2)

	tab.Suspend("mx2", true, later)
	wantDropped(unblockedByMX2, allowedByMX2, blockedByMX3)
}

// A peer blocks a client on the MX ports. Then, with a clock that is ten minutes fast, it blocks all ports.
func TestEntriesWithFutureTimestampsAreDeferred(t *testing.T) {
	client := hostAddr(1)
	tab, _ := newTable(t)
	mx2 := fakePeer{name: "mx2"}
	mustMerge(t, tab, mx2.create(autoBlock(client, Dictionary, time.Hour, t0), t0), t0)

	// Future-dated entries change neither the decision nor the hybrid clock.
	ahead := t0.Add(10 * time.Minute)
	mustMerge(t, tab, mx2.create(manualUnblock(client, ahead), ahead), t0)
	mustMerge(t, tab, mx2.create(autoBlock(client, AuthBrute, 3*time.Hour, ahead), ahead), t0)
	wantDecidedScope(t, tab, client, t0, ScopeMX)

	own := mustApply(t, tab, autoBlock(hostAddr(2), Dictionary, time.Hour, t0), t0).Entry
	if got := own.Stamp.Time(); got.After(t0.Add(time.Second)) {
		t.Errorf("timestamp of a new entry = %s, want about %s", got, t0)
	}

	// The entries remain deferred after a restart, and take effect when their time comes.
	restarted := New(Options{Origin: "mx1"})
	mustLoad(t, restarted, tab.Drain()...)
	for name, tab := range map[string]*Table{"running": tab, "restarted": restarted} {
		t.Run(name, func(t *testing.T) {
			tab.Expire(t0)
			if d := tab.Decide(mustPrefix(client), t0); d.Scope == ScopeAll {
				t.Errorf("Decide(%s) = %+v, want the future-dated block ignored", client, d)
			}

			// Advance in small steps, so that the wall clock stays trusted.
			for d := time.Duration(0); d < 20*time.Minute; d += time.Second {
				tab.Expire(t0.Add(d))
			}
			wantDecidedScope(t, tab, client, t0.Add(20*time.Minute), ScopeAll)
		})
	}
}

// The OriginClear entries come with the first batch. The batches must go on after them, even if they fill that batch or
// are all that the table holds.
func TestEntriesContinueAfterOriginClears(t *testing.T) {
	const originClears, limit = 3, 2
	for _, blocks := range []int{0, 1, 5} {
		tab, _ := newTable(t)
		for _, peer := range []string{"mx2", "mx3", "mx4"} {
			if _, err := tab.ClearOrigin(peer, t0); err != nil {
				t.Fatal(err)
			}
		}
		for i := range blocks {
			mustApply(t, tab, autoBlock(hostAddr(i+1), Dictionary, time.Hour, t0), t0)
		}

		want := originClears + blocks
		got := 0
		batch, next := tab.Entries(0, limit)
		for len(batch) > 0 && got <= want {
			got += len(batch)
			batch, next = tab.Entries(next, limit)
		}
		if got != want {
			t.Errorf("with %d blocks, the batches hold %d entries, want %d", blocks, got, want)
		}
	}
}

func TestSuspendedPeerRemovesNoAllowlistEntry(t *testing.T) {
	const client = "198.51.100.7"
	tab, _ := newTable(t)
	later := t0.Add(time.Minute)
	mustApply(t, tab, manualAllow(client, forever), t0)
	mustMerge(t, tab, fromPeer(Entry{Prefix: mustPrefix(client), Kind: Disallow}, "mx2", 1, later), later)
	wantEqual(t, "allowlisted after the peer's removal", tab.Allowed(mustPrefix(client), later), false)

	tab.Suspend("mx2", true, later)

	wantEqual(t, "allowlisted while the peer is suspended", tab.Allowed(mustPrefix(client), later), true)
}
