package block

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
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
	now := time.Unix(1_700_000_000, 0)
	g := &fakeAllower{}
	x := New(Options{Origin: "mx1", Sink: g})
	want := func(list ...string) {
		t.Helper()
		var got []string
		for _, p := range g.allowed {
			got = append(got, p.String())
		}
		if !slices.Equal(got, list) {
			t.Errorf("allowlist is %s, want %s", strings.Join(got, " "), strings.Join(list, " "))
		}
	}
	apply := func(kind Kind, p string, until time.Time) {
		t.Helper()
		e := Entry{Prefix: netip.MustParsePrefix(p), Kind: kind, Cause: Manual, Until: until}
		if kind == Block {
			e.Scope = ScopeAll
		}
		if _, err := x.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}
	rules := []Never{{Prefix: netip.MustParsePrefix("127.0.0.0/8")}, {Prefix: netip.MustParsePrefix("2001:db8:1::/48"), Config: true}}
	if err := x.SetNever(rules, now); err != nil {
		t.Fatal(err)
	}
	want("127.0.0.0/8", "2001:db8:1::/48")
	apply(Allow, "192.0.2.0/24", time.Time{})
	apply(Allow, "198.51.100.7/32", now.Add(time.Hour))
	apply(Allow, "2001:db8:2::7/128", now.Add(time.Minute))
	want("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48", "2001:db8:2::7/128")
	calls := g.calls
	apply(Block, "203.0.113.7/32", now.Add(time.Hour))
	apply(Block, "192.0.2.9/32", now.Add(time.Hour)) // a manual block inside an allow does not change the list either
	apply(Clear, "203.0.113.7/32", now.Add(time.Hour))
	x.Expire(now.Add(time.Second))
	if g.calls != calls {
		t.Errorf("SetAllowed was called %d times without a change", g.calls-calls)
	}
	now = now.Add(2 * time.Minute)
	x.Expire(now)
	want("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")
	apply(Disallow, "192.0.2.0/24", time.Time{})
	want("127.0.0.0/8", "198.51.100.7/32", "2001:db8:1::/48")
	now = now.Add(time.Second)
	apply(Allow, "192.0.2.0/24", time.Time{})
	want("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "2001:db8:1::/48")
	// This allow comes from a peer, as it would through gossip or the state file.
	other := Entry{
		Origin: "mx2",
		Prefix: netip.MustParsePrefix("198.51.100.9/32"),
		Kind:   Allow,
		Cause:  Manual,
		Stamp:  StampAt(now),
		Seq:    1,
		Since:  now,
	}
	if _, err := x.Merge(other, now); err != nil {
		t.Fatal(err)
	}
	want("127.0.0.0/8", "192.0.2.0/24", "198.51.100.7/32", "198.51.100.9/32", "2001:db8:1::/48")
	// If the kernel rejects the list, the table sends it again.
	g.err = errors.New("full")
	if r, err := x.Apply(Entry{Prefix: netip.MustParsePrefix("192.0.2.77/32"), Kind: Disallow}, now); err != nil || r.Unenforced == "" {
		t.Errorf("%+v, %v", r, err)
	}
	g.err = nil
	if err := x.SetNever(rules[1:], now); err != nil {
		t.Fatal(err)
	}
	x.Expire(now.Add(time.Second))
	want("192.0.2.0/24", "198.51.100.7/32", "198.51.100.9/32", "2001:db8:1::/48")

	// After a restart, the first resync pushes the allowlist.
	g2 := &fakeAllower{}
	y := New(Options{Origin: "mx1", Sink: g2})
	if _, err := y.Load(other); err != nil {
		t.Fatal(err)
	}
	if g2.calls != 0 {
		t.Error("SetAllowed was called during Load")
	}
	if _, err := resync(y, nil, now, false); err != nil {
		t.Fatal(err)
	}
	if len(g2.allowed) != 1 || g2.allowed[0] != other.Prefix {
		t.Errorf("after a resync: %v", g2.allowed)
	}
}

// TestAllowlistIncludesOnlyActivePeerAllows checks that a peer's allow is left out of the list while it is future-dated
// or the peer is suspended.
func TestAllowlistIncludesOnlyActivePeerAllows(t *testing.T) {
	g := &fakeAllower{}
	x := New(Options{Origin: "mx1", Sink: g})
	other := New(Options{Origin: "mx2"})
	now := time.Unix(1_700_000_000, 0)
	ahead := now.Add(3 * time.Minute) // the clock of mx2 is three minutes fast
	check := func(what string, at time.Time, want int) {
		t.Helper()
		x.Expire(at)
		if len(g.allowed) != want {
			t.Errorf("%s: %v, want %d", what, g.allowed, want)
		}
	}
	for _, a := range []struct {
		prefix string
		at     time.Time
	}{{"192.0.2.7/32", now}, {"192.0.2.8/32", ahead}} {
		r, err := other.Apply(Entry{Prefix: netip.MustParsePrefix(a.prefix), Kind: Allow, Cause: Manual}, a.at)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := x.Merge(r.Entry, now); err != nil {
			t.Fatal(err)
		}
	}
	check("one is ahead of the clock", now.Add(time.Second), 1)
	x.Suspend("mx2", true, now.Add(2*time.Second))
	check("mx2 is suspended", now.Add(3*time.Second), 0)
	x.Suspend("mx2", false, now.Add(4*time.Second))
	check("mx2 is trusted again", now.Add(5*time.Second), 1)
	check("its time has come", ahead.Add(time.Minute), 2)
}
