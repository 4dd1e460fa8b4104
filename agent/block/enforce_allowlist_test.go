package block

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// fakeAllower is a Sink that also implements Allower and records the last allowlist.
type fakeAllower struct {
	allowed []netip.Prefix
	calls   int
	err     error
}

func (a *fakeAllower) Set(netip.Prefix, uint8, time.Time) error { return nil }
func (a *fakeAllower) Remove(netip.Prefix) error                { return nil }

func (a *fakeAllower) SetAllowed(list []netip.Prefix) error {
	a.calls++
	if a.err == nil {
		a.allowed = slices.Clone(list)
	}
	return a.err
}

// TestAllowerReceivesAllowlistChanges checks that the Allower receives the list when never-block rules and allows are
// added, expire or are revoked, but not when a block is added.
func TestAllowerReceivesAllowlistChanges(t *testing.T) {
	now := t0
	sink := &fakeAllower{}
	tab := New(Options{Origin: "mx1", Sink: sink})
	wantAllowed := func(want ...string) {
		t.Helper()
		var got []string
		for _, p := range sink.allowed {
			got = append(got, p.String())
		}
		wantEqual(t, "allowlist in the kernel", got, want)
	}

	// Never-block rules and allows are added.
	loopback := Never{Prefix: mustPrefix("127.0.0.0/8")}
	configured := Never{Prefix: mustPrefix("2001:db8:1::/48"), Config: true}
	mustSetNever(t, tab, now, loopback, configured)
	wantAllowed("127.0.0.0/8", "2001:db8:1::/48")

	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), now)
	mustApply(t, tab, manualAllow("198.51.100.7", now.Add(time.Hour)), now)
	mustApply(t, tab, manualAllow("2001:db8:2::7", now.Add(time.Minute)), now)
	wantAllowed("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48", "2001:db8:2::7/128")

	// Blocks and unblocks do not change the list, not even a manual block inside an allow.
	sink.calls = 0
	mustApply(t, tab, manualBlock("203.0.113.7", now.Add(time.Hour)), now)
	mustApply(t, tab, manualBlock("192.0.2.9", now.Add(time.Hour)), now)
	mustApply(t, tab, manualUnblock("203.0.113.7", now.Add(time.Hour)), now)
	tab.Expire(now.Add(time.Second))
	wantEqual(t, "calls of SetAllowed without a change", sink.calls, 0)

	// One allow expires. Another is revoked and added again.
	now = now.Add(2 * time.Minute)
	tab.Expire(now)
	wantAllowed("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")

	mustApply(t, tab, Entry{Prefix: mustPrefix("192.0.2.0/24"), Kind: Disallow, Cause: Manual}, now)
	wantAllowed("127.0.0.0/8", "198.51.100.7/32", "2001:db8:1::/48")

	now = now.Add(time.Second)
	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), now)
	wantAllowed("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")

	// An allow arrives from a peer.
	peerAllow := fromPeer(manualAllow("198.51.100.9", forever), "mx2", 1, now)
	mustMerge(t, tab, peerAllow, now)
	wantAllowed("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "198.51.100.9/32", "2001:db8:1::/48")

	// If the kernel rejects the list, the table sends it again.
	sink.err = errors.New("full")
	result := mustApply(t, tab, Entry{Prefix: mustPrefix("192.0.2.77"), Kind: Disallow}, now)
	wantEqual(t, "Result.Unenforced", result.Unenforced, "full")

	sink.err = nil
	mustSetNever(t, tab, now, configured)
	tab.Expire(now.Add(time.Second))
	wantAllowed("192.0.2.0/24", "198.51.100.7/32", "198.51.100.9/32", "2001:db8:1::/48")

	// After a restart, the first resync pushes the allowlist.
	sink = &fakeAllower{}
	tab = New(Options{Origin: "mx1", Sink: sink})
	mustLoad(t, tab, peerAllow)
	wantEqual(t, "calls of SetAllowed during Load", sink.calls, 0)

	if _, err := resync(tab, nil, now, false); err != nil {
		t.Fatal(err)
	}
	wantAllowed("198.51.100.9/32")
}

// TestAllowlistIncludesOnlyActivePeerAllows checks that a peer's allow is left out of the list while it is future-dated
// or the peer is suspended.
func TestAllowlistIncludesOnlyActivePeerAllows(t *testing.T) {
	sink := &fakeAllower{}
	tab := New(Options{Origin: "mx1", Sink: sink})
	wantAllowedCount := func(when string, now time.Time, want int) {
		t.Helper()
		tab.Expire(now)
		if len(sink.allowed) != want {
			t.Errorf("allowlist %s = %v, want %d prefixes", when, sink.allowed, want)
		}
	}

	// The clock of the peer is three minutes fast when it creates its second allow.
	peer := New(Options{Origin: "mx2"})
	ahead := t0.Add(3 * time.Minute)
	current := mustApply(t, peer, manualAllow("192.0.2.7", forever), t0).Entry
	futureDated := mustApply(t, peer, manualAllow("192.0.2.8", forever), ahead).Entry
	mustMerge(t, tab, current, t0)
	mustMerge(t, tab, futureDated, t0)
	wantAllowedCount("while one allow is future-dated", t0.Add(time.Second), 1)

	tab.Suspend("mx2", true, t0.Add(2*time.Second))
	wantAllowedCount("while the peer is suspended", t0.Add(3*time.Second), 0)

	tab.Suspend("mx2", false, t0.Add(4*time.Second))
	wantAllowedCount("after the suspension", t0.Add(5*time.Second), 1)
	wantAllowedCount("after the clock has caught up", ahead.Add(time.Minute), 2)
}
