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

// wantAllowed checks the last allowlist that the kernel has accepted.
func (a *fakeAllower) wantAllowed(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for _, p := range a.allowed {
		got = append(got, p.String())
	}
	wantEqual(t, "allowlist in the kernel", got, want)
}

func newTableWithAllower() (*Table, *fakeAllower) {
	sink := &fakeAllower{}
	return New(Options{Origin: "mx1", Sink: sink}), sink
}

func TestAllowerReceivesAllowlistChanges(t *testing.T) {
	now := t0
	tab, sink := newTableWithAllower()

	// Never-block rules and allows are added.
	loopback := Never{Prefix: mustPrefix("127.0.0.0/8")}
	configured := Never{Prefix: mustPrefix("2001:db8:1::/48"), Config: true}
	mustSetNever(t, tab, now, loopback, configured)
	sink.wantAllowed(t, "127.0.0.0/8", "2001:db8:1::/48")

	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), now)
	mustApply(t, tab, manualAllow("198.51.100.7", now.Add(time.Hour)), now)
	mustApply(t, tab, manualAllow("2001:db8:2::7", now.Add(time.Minute)), now)
	sink.wantAllowed(t, "127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48", "2001:db8:2::7/128")

	// One allow expires. Another is revoked and added again.
	now = now.Add(2 * time.Minute)
	tab.Expire(now)
	sink.wantAllowed(t, "127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")

	mustApply(t, tab, Entry{Prefix: mustPrefix("192.0.2.0/24"), Kind: Disallow, Cause: Manual}, now)
	sink.wantAllowed(t, "127.0.0.0/8", "198.51.100.7/32", "2001:db8:1::/48")

	now = now.Add(time.Second)
	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), now)
	sink.wantAllowed(t, "127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")

	// An allow arrives from a peer.
	mx2 := fakePeer{name: "mx2"}
	mustMerge(t, tab, mx2.create(manualAllow("198.51.100.9", forever), now), now)
	sink.wantAllowed(t, "127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "198.51.100.9/32", "2001:db8:1::/48")
}

// Not even a manual block inside an allowed network changes the list.
func TestBlocksAndUnblocksDoNotChangeAllowlist(t *testing.T) {
	tab, sink := newTableWithAllower()
	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), t0)
	sink.calls = 0

	mustApply(t, tab, manualBlock("203.0.113.7", t0.Add(time.Hour)), t0)
	mustApply(t, tab, manualBlock("192.0.2.9", t0.Add(time.Hour)), t0)
	mustApply(t, tab, manualUnblock("203.0.113.7", t0.Add(time.Hour)), t0)
	tab.Expire(t0.Add(time.Second))

	wantEqual(t, "calls of SetAllowed", sink.calls, 0)
}

func TestRejectedAllowlistIsSentAgain(t *testing.T) {
	tab, sink := newTableWithAllower()
	loopback := Never{Prefix: mustPrefix("127.0.0.0/8")}
	configured := Never{Prefix: mustPrefix("2001:db8:1::/48"), Config: true}
	mustSetNever(t, tab, t0, loopback, configured)
	mustApply(t, tab, manualAllow("192.0.2.0/24", forever), t0)

	sink.err = errors.New("full")
	result := mustApply(t, tab, Entry{Prefix: mustPrefix("192.0.2.77"), Kind: Disallow}, t0)
	wantEqual(t, "Result.Unenforced", result.Unenforced, "full")

	sink.err = nil
	mustSetNever(t, tab, t0, configured)
	tab.Expire(t0.Add(time.Second))
	sink.wantAllowed(t, "192.0.2.0/24", "2001:db8:1::/48")
}

func TestFirstResyncSendsLoadedAllowlist(t *testing.T) {
	tab, sink := newTableWithAllower()
	mx2 := fakePeer{name: "mx2"}

	mustLoad(t, tab, mx2.create(manualAllow("198.51.100.9", forever), t0))
	wantEqual(t, "calls of SetAllowed during Load", sink.calls, 0)

	if _, err := resync(tab, nil, t0, keepOrphans); err != nil {
		t.Fatal(err)
	}
	sink.wantAllowed(t, "198.51.100.9/32")
}

// TestAllowlistIncludesOnlyActivePeerAllows checks that a peer's allow is left out of the list while it is future-dated
// or the peer is suspended.
func TestAllowlistIncludesOnlyActivePeerAllows(t *testing.T) {
	tab, sink := newTableWithAllower()

	// The clock of the peer is three minutes fast when it creates its second allow.
	peer := New(Options{Origin: "mx2"})
	ahead := t0.Add(3 * time.Minute)
	current := mustApply(t, peer, manualAllow("192.0.2.7", forever), t0).Entry
	futureDated := mustApply(t, peer, manualAllow("192.0.2.8", forever), ahead).Entry
	mustMerge(t, tab, current, t0)
	mustMerge(t, tab, futureDated, t0)
	tab.Expire(t0.Add(time.Second))
	sink.wantAllowed(t, "192.0.2.7/32")

	// The peer is suspended and resumed.
	tab.Suspend("mx2", true, t0.Add(2*time.Second))
	tab.Expire(t0.Add(3 * time.Second))
	sink.wantAllowed(t)

	tab.Suspend("mx2", false, t0.Add(4*time.Second))
	tab.Expire(t0.Add(5 * time.Second))
	sink.wantAllowed(t, "192.0.2.7/32")

	// The local clock catches up.
	tab.Expire(ahead.Add(time.Minute))
	sink.wantAllowed(t, "192.0.2.7/32", "192.0.2.8/32")
}

func TestAllowlistIsSentAgainWithoutFurtherChange(t *testing.T) {
	tab, sink := newTableWithAllower()
	sink.err = errors.New("out of memory")
	_, _ = tab.Apply(manualAllow("192.0.2.7", forever), t0) // the entry is stored despite the error
	sink.wantAllowed(t)

	sink.err = nil
	tab.Expire(t0)
	sink.wantAllowed(t, "192.0.2.7/32")
}
