package block

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var t0 = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

// fakeSink is a naive Sink implementation: the longest prefix that contains an address decides.
type fakeSink struct {
	set  map[netip.Prefix]Enforced
	fail error
	ops  []string
}

func newFakeSink() *fakeSink { return &fakeSink{set: map[netip.Prefix]Enforced{}} }

func (s *fakeSink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if s.fail != nil {
		return s.fail
	}
	s.ops = append(s.ops, fmt.Sprintf("set %s %d", p, scope))
	s.set[p] = Enforced{p, scope, until}
	return nil
}

func (s *fakeSink) Remove(p netip.Prefix) error {
	if s.fail != nil {
		return s.fail
	}
	if _, ok := s.set[p]; ok {
		s.ops = append(s.ops, "remove "+p.String())
	}
	delete(s.set, p)
	return nil
}

func (s *fakeSink) scope(a netip.Addr, now time.Time) Scope {
	best := Enforced{}
	for p, e := range s.set {
		if p.Contains(a) && (!best.Prefix.IsValid() || p.Bits() > best.Prefix.Bits()) {
			best = e
		}
	}
	if best.Prefix.IsValid() && (best.Until.IsZero() || best.Until.After(now)) {
		return Scope(best.Scope)
	}
	return ScopeNone
}

func (s *fakeSink) all() (list []Enforced) {
	for _, e := range s.set {
		list = append(list, e)
	}
	return list
}

func mustPrefix(s string) netip.Prefix {
	p, err := ParsePrefix(s)
	if err != nil {
		panic(err)
	}
	return p
}

func autoBlock(p string, c Cause, d time.Duration, at time.Time) Entry {
	return Entry{Prefix: mustPrefix(p), Kind: Block, Cause: c, Scope: c.Scope(), Until: at.Add(d), Hits: 10}
}

func manualBlock(p string, at time.Time) Entry {
	return Entry{Prefix: mustPrefix(p), Kind: Block, Cause: Manual, Scope: ScopeAll, Until: at}
}

func newTable(t *testing.T, never ...string) (*Table, *fakeSink) {
	t.Helper()
	s := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: s})
	list := BuiltinNever(false)
	for _, n := range never {
		list = append(list, Never{Prefix: mustPrefix(n), Rule: "own address"})
	}
	if err := tab.SetNever(list, t0); err != nil {
		t.Fatal(err)
	}
	return tab, s
}

// resync calls ResyncEach with the given slice as the contents of the Sink.
func resync(tab *Table, kernel []Enforced, now time.Time, removeOrphans bool) (int, error) {
	return tab.ResyncEach(func(yield func(Enforced) bool) error {
		slices.Values(kernel)(yield)
		return nil
	}, now, removeOrphans)
}

func mustApply(t *testing.T, tab *Table, e Entry, now time.Time) Result {
	t.Helper()
	r, err := tab.Apply(e, now)
	if err != nil {
		t.Fatalf("apply %s %s: %v", e.Kind, e.Prefix, err)
	}
	return r
}

func TestUnblockExemptsAddressInsideBlockedCIDR(t *testing.T) {
	tab, s := newTable(t)
	mustApply(t, tab, manualBlock("198.51.100.0/24", time.Time{}), t0)
	r := mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.7"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Second))
	if r.CancelledTotal != 1 {
		t.Errorf("cancelled %d blocks, want 1", r.CancelledTotal)
	}
	now := t0.Add(2 * time.Second)
	for a, want := range map[string]Scope{"198.51.100.7": ScopeNone, "198.51.100.8": ScopeAll, "198.51.101.1": ScopeNone} {
		if got := s.scope(netip.MustParseAddr(a), now); got != want {
			t.Errorf("%s: kernel drops %s, want %s", a, got, want)
		}
	}
	d := tab.Decide(mustPrefix("198.51.100.7"), now)
	if d.Drop || d.Rule != RuleCleared || d.By == nil || d.Clear == nil {
		t.Errorf("decision %+v", d)
	}
	// A block that is newer than the unblock takes effect.
	mustApply(t, tab, manualBlock("198.51.100.7", time.Time{}), now)
	if s.scope(netip.MustParseAddr("198.51.100.7"), now) != ScopeAll {
		t.Error("a block newer than the unblock is not enforced")
	}
}

func TestUnblockCIDRCancelsBlocksInsideIt(t *testing.T) {
	tab, s := newTable(t)
	for i := range 100 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, 72*time.Hour, t0), t0)
	}
	for i := range 5 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("2001:db8:1:%d::/64", i), Dictionary, 72*time.Hour, t0), t0)
	}
	r := mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Second))
	if r.CancelledTotal != 100 {
		t.Errorf("cancelled %d, want 100", r.CancelledTotal)
	}
	if n := len(s.set); n != 5 {
		t.Errorf("the kernel holds %d prefixes, want the 5 of IPv6: %v", n, s.set)
	}
	mustApply(t, tab, Entry{Prefix: mustPrefix("2001:db8::/32"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Second))
	if n := len(s.set); n != 0 {
		t.Errorf("the kernel holds %d prefixes after the second unblock", n)
	}
}

func TestAllowedAddressPassesInsideBlockedSlash64(t *testing.T) {
	tab, s := newTable(t, "2001:db8:9::25")
	now := t0
	mustApply(t, tab, autoBlock("2001:db8:5::/64", Dictionary, time.Hour, now), now)
	mustApply(t, tab, Entry{Prefix: mustPrefix("2001:db8:5::1"), Kind: Allow, Cause: Manual}, now)
	r := mustApply(t, tab, autoBlock("2001:db8:9::/64", Dictionary, time.Hour, now), now)
	if len(r.Open) != 1 {
		t.Errorf("open %v, want the own address", r.Open)
	}
	for a, want := range map[string]Scope{
		"2001:db8:5::1": ScopeNone, "2001:db8:5::2": ScopeMX, "2001:db8:9::25": ScopeNone, "2001:db8:9::26": ScopeMX,
	} {
		if got := s.scope(netip.MustParseAddr(a), now); got != want {
			t.Errorf("%s: kernel drops %s, want %s", a, got, want)
		}
	}
}

func TestGracePeriodPreventsAutomaticBlocks(t *testing.T) {
	tab, s := newTable(t)
	now := t0
	mustApply(t, tab, autoBlock("203.0.113.7", Dictionary, 72*time.Hour, now), now)
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Clear, Until: now.Add(time.Hour)}, now.Add(time.Second))
	_, err := tab.Apply(autoBlock("203.0.113.7", Dictionary, 72*time.Hour, now), now.Add(30*time.Minute))
	var held *HeldError
	if !errors.As(err, &held) {
		t.Fatalf("automatic block during the grace period: %v, want a HeldError", err)
	}
	if len(s.set) != 0 {
		t.Errorf("the kernel holds %v", s.set)
	}
	later := now.Add(61 * time.Minute)
	mustApply(t, tab, autoBlock("203.0.113.7", Dictionary, 72*time.Hour, later), later)
	if s.scope(netip.MustParseAddr("203.0.113.7"), later) != ScopeMX {
		t.Error("no block after the grace period")
	}
	// An unblock cancels a block that a peer created during the grace period, even after that period has ended.
	e := autoBlock("203.0.113.7", AuthBrute, 100*time.Hour, now)
	e.Origin, e.Stamp, e.Seq, e.Since = "mx2", StampAt(now.Add(20*time.Minute)), 1, now
	if _, err := tab.Merge(e, later); err != nil {
		t.Fatal(err)
	}
	if d := tab.Decide(mustPrefix("203.0.113.7"), later); d.By.Origin != "mx1" || d.Scope != ScopeMX {
		t.Errorf("decision by %s, scope %s", d.By.Origin, d.Scope)
	}
}

func TestNeverBlockRulesPreventAllBlocks(t *testing.T) {
	tab, s := newTable(t, "192.0.2.25")
	if err := tab.SetNever(append(BuiltinNever(false), Never{Prefix: mustPrefix("192.0.2.25"), Rule: "own address"},
		Never{Prefix: mustPrefix("203.0.113.0/24"), Rule: "allow in config line 4", Config: true}), t0); err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"192.0.2.25", "203.0.113.9", "203.0.113.0/25", "127.0.0.1", "10.1.2.3", "fe80::1", "::1", "224.0.0.1", "::ffff:10.0.0.1", "100.64.3.4", "fd00::1"} {
		for _, e := range []Entry{manualBlock(p, time.Time{}), autoBlock(p, Dictionary, time.Hour, t0)} {
			_, err := tab.Apply(e, t0)
			var never *NeverError
			if !errors.As(err, &never) && !(e.Automatic() && errors.Is(err, ErrPrefix)) {
				t.Errorf("%s %s: %v, want a NeverError", e.Cause, p, err)
			}
		}
	}
	for _, p := range []string{"192.0.0.0/15", "2001::/31", "0.0.0.0/0", "::/0", "::/32"} {
		if _, err := tab.Apply(Entry{Prefix: netip.MustParsePrefix(p), Kind: Clear, Until: t0.Add(time.Hour)}, t0); p != "::/32" && !errors.Is(err, ErrPrefix) {
			t.Errorf("clear %s: %v, want ErrPrefix", p, err)
		}
	}
	if _, err := tab.Apply(autoBlock("198.51.100.0/23", Dictionary, time.Hour, t0), t0); !errors.Is(err, ErrPrefix) {
		t.Errorf("automatic /23: %v", err)
	}
	// An entry from an edited state file cannot block an exempt address either.
	e := manualBlock("203.0.113.9", time.Time{})
	e.Origin, e.Stamp, e.Since = "mx1", StampAt(t0), t0
	if _, err := tab.Load(e); err != nil {
		t.Fatal(err)
	}
	if _, err := resync(tab, nil, t0, true); err != nil || len(s.set) != 0 {
		t.Errorf("the kernel holds %v, %v", s.set, err)
	}
	if d := tab.Decide(mustPrefix("203.0.113.9"), t0); d.Drop || d.Rule != RuleConfig {
		t.Errorf("decision %+v", d)
	}
	// A blocked CIDR gets an exception for each never-block rule inside it. Removing the rule removes the exception.
	mustApply(t, tab, manualBlock("192.0.2.0/24", time.Time{}), t0)
	own := netip.MustParseAddr("192.0.2.25")
	if s.scope(own, t0) != ScopeNone || s.scope(own.Next(), t0) != ScopeAll {
		t.Errorf("the kernel holds %v", s.set)
	}
	if err := tab.SetNever(BuiltinNever(false), t0); err != nil {
		t.Fatal(err)
	}
	if s.scope(own, t0) != ScopeAll {
		t.Errorf("the exception outlived its rule: %v", s.set)
	}
}

// TestSenderAllowlistPreventsOnlyAutomaticBlocks checks that an operator can still block one host of a large
// allowlisted sender.
func TestSenderAllowlistPreventsOnlyAutomaticBlocks(t *testing.T) {
	tab, s := newTable(t)
	host := netip.MustParseAddr("198.51.100.9")
	other := netip.MustParseAddr("198.51.100.10")
	mustApply(t, tab, autoBlock("198.51.100.9", Dictionary, time.Hour, t0), t0) // this block predates the allowlist entry
	rule := Never{Prefix: mustPrefix("198.51.100.0/25"), Rule: "spf:google.com", Sender: true}
	if err := tab.SetNever([]Never{rule}, t0); err != nil {
		t.Fatal(err)
	}
	d := tab.Decide(mustPrefix("198.51.100.9"), t0)
	if d.Drop || d.Rule != RuleSender || d.Never == nil || *d.Never != rule || d.By == nil || d.By.Cause != Dictionary {
		t.Errorf("decision %+v", d)
	}
	if len(s.set) != 0 {
		t.Errorf("the kernel holds %v", s.set)
	}
	_, err := tab.Apply(autoBlock("198.51.100.10", Dictionary, time.Hour, t0), t0)
	var never *NeverError
	if !errors.As(err, &never) || never.By != rule || !strings.Contains(err.Error(), "spf:google.com") || !strings.Contains(never.HintText(), "block 198.51.100.10") {
		t.Errorf("an automatic block: %v", err)
	}
	// An automatic block of the enclosing network leaves an exception, but a manual block does not.
	r := mustApply(t, tab, autoBlock("198.51.100.0/24", Dictionary, time.Hour, t0), t0)
	if len(r.Open) != 1 || s.scope(host, t0) != ScopeNone || s.scope(netip.MustParseAddr("198.51.100.200"), t0) != ScopeMX {
		t.Errorf("open %v, the kernel holds %v", r.Open, s.set)
	}
	mustApply(t, tab, manualBlock("198.51.100.9", time.Time{}), t0)
	if s.scope(host, t0) != ScopeAll || s.scope(other, t0) != ScopeNone {
		t.Errorf("one bad host: the kernel holds %v", s.set)
	}
	if r := mustApply(t, tab, manualBlock("198.51.100.0/24", time.Time{}), t0); len(r.Open) != 0 || s.scope(other, t0) != ScopeAll {
		t.Errorf("open %v, the kernel holds %v", r.Open, s.set)
	}
	// If the prefix is also one of this host's addresses, even manual blocks are rejected.
	if err := tab.SetNever([]Never{rule, {Prefix: rule.Prefix, Rule: "own"}}, t0); err != nil {
		t.Fatal(err)
	}
	if _, err := tab.Apply(manualBlock("198.51.100.9", time.Time{}), t0); !errors.As(err, &never) || never.By.Rule != "own" {
		t.Errorf("a manual block of an own address: %v", err)
	}
}

// TestPortLimitedAllowKeepsOnlyItsPortsOpen also checks that a manual block still closes those ports.
func TestPortLimitedAllowKeepsOnlyItsPortsOpen(t *testing.T) {
	tab, s := newTable(t)
	nat := netip.MustParseAddr("198.51.100.9")
	rule := Never{Prefix: mustPrefix("198.51.100.9"), Rule: "people log in", Sender: true, Ports: ScopeSubmission}
	if err := tab.SetNever([]Never{rule}, t0); err != nil {
		t.Fatal(err)
	}
	r := mustApply(t, tab, autoBlock("198.51.100.9", AuthBrute, time.Hour, t0), t0)
	d := tab.Decide(mustPrefix("198.51.100.9"), t0)
	if !d.Drop || d.Scope != ScopeMX || d.By == nil || d.By.Scope != ScopeAll || d.Never == nil || *d.Never != rule || r.Unenforced != "" || s.scope(nat, t0) != ScopeMX {
		t.Errorf("%+v, the kernel holds %v", d, s.set)
	}
	// The ports also stay open inside a blocked network, but only for the allowed prefix.
	net := autoBlock("198.51.100.0/24", AuthBrute, time.Hour, t0)
	r = mustApply(t, tab, net, t0)
	if len(r.Open) != 0 || s.scope(nat, t0) != ScopeMX || s.scope(nat.Next(), t0) != ScopeAll {
		t.Errorf("open %v, the kernel holds %v", r.Open, s.set)
	}
	mustApply(t, tab, manualBlock("198.51.100.9", time.Time{}), t0)
	if s.scope(nat, t0) != ScopeAll {
		t.Errorf("after a manual block, the kernel holds %v", s.set)
	}
	// Without the rule, the block closes all ports. With a rule for all ports, it closes none.
	tab, s = newTable(t)
	mustApply(t, tab, net, t0)
	for _, c := range []struct {
		ports Scope
		want  Scope
	}{{ScopeMX, ScopeSubmission}, {ScopeSubmission, ScopeMX}, {ScopeAll, ScopeNone}, {0, ScopeNone}} {
		rule.Ports = c.ports
		if err := tab.SetNever([]Never{rule}, t0); err != nil {
			t.Fatal(err)
		}
		if s.scope(nat, t0) != c.want || s.scope(nat.Next(), t0) != ScopeAll {
			t.Errorf("ports %s: the kernel holds %v", c.ports, s.set)
		}
		if d := tab.Decide(mustPrefix("198.51.100.9"), t0); d.Drop != (c.want != ScopeNone) || !d.Drop && d.Rule != RuleSender {
			t.Errorf("ports %s: %+v", c.ports, d)
		}
		if err := tab.SetNever(nil, t0); err != nil {
			t.Fatal(err)
		}
		if s.scope(nat, t0) != ScopeAll {
			t.Errorf("without the rule the kernel holds %v", s.set)
		}
	}
}

func TestIPv6UnblockDoesNotAffectIPv4(t *testing.T) {
	tab, s := newTable(t)
	mustApply(t, tab, Entry{Prefix: netip.MustParsePrefix("::/32"), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	if s.scope(netip.MustParseAddr("198.51.100.7"), t0) != ScopeMX {
		t.Error("an unblock of ::/32 cancelled an IPv4 block")
	}
}

func TestManualEntriesOverrideAutomaticBlocks(t *testing.T) {
	tab, s := newTable(t)
	a := netip.MustParseAddr("198.51.100.7")
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Allow, Cause: Manual}, t0)
	if s.scope(a, t0) != ScopeNone {
		t.Error("an allow does not override an automatic block")
	}
	mustApply(t, tab, manualBlock("198.51.100.7", t0.Add(time.Hour)), t0)
	if s.scope(a, t0) != ScopeAll {
		t.Error("a more specific manual block does not override an allow")
	}
	r := mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, 2*time.Hour, t0), t0.Add(time.Minute))
	if !r.Already || r.Entry.Cause != Manual {
		t.Errorf("an automatic block replaced a manual block: %+v", r)
	}
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Disallow}, t0.Add(time.Minute))
	tab.Expire(t0.Add(2 * time.Hour))
	if s.scope(a, t0.Add(2*time.Hour)) != ScopeNone || len(s.set) != 0 {
		t.Errorf("after expiry, the kernel holds %v", s.set)
	}
}

func sortedPrefixes(list []Entry) (out []string) {
	for _, e := range list {
		out = append(out, e.Prefix.String())
	}
	slices.Sort(out)
	return out
}

// TestAllowOverridesBlocksWithoutCancellingThem checks that overridden blocks apply again when the allow expires, and
// that more specific manual blocks stay in effect.
func TestAllowOverridesBlocksWithoutCancellingThem(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, manualBlock("203.0.113.7", time.Time{}), t0)
	mustApply(t, tab, autoBlock("203.0.113.8", Dictionary, 72*time.Hour, t0), t0)
	mustApply(t, tab, manualBlock("203.0.0.0/16", time.Time{}), t0)
	r := mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.0/24"), Kind: Allow, Cause: Manual, Until: t0.Add(time.Hour)}, t0)
	if r.CancelledTotal != 0 || len(r.Cancelled) != 0 {
		t.Errorf("an allow cancelled %v", sortedPrefixes(r.Cancelled))
	}
	if got, want := sortedPrefixes(r.Overridden), []string{"203.0.0.0/16", "203.0.113.8/32"}; !slices.Equal(got, want) || r.OverriddenTotal != 2 {
		t.Errorf("overridden %v, %d; want %v", got, r.OverriddenTotal, want)
	}
	if got, want := sortedPrefixes(r.Remaining), []string{"203.0.113.7/32"}; !slices.Equal(got, want) || r.RemainingTotal != 1 {
		t.Errorf("remaining %v, %d; want %v", got, r.RemainingTotal, want)
	}
	if !r.Held.IsZero() {
		t.Errorf("an allow has a grace period until %s", r.Held)
	}
	for _, e := range r.Overridden {
		if d := tab.Decide(mustPrefix("203.0.113.8"), t0.Add(2*time.Hour)); !d.Drop {
			t.Errorf("%s did not come back: %+v", e.Prefix, d)
		}
	}
	// A second allow of the same prefix overrides nothing more.
	r = mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.8"), Kind: Allow, Cause: Manual}, t0)
	if r.OverriddenTotal != 0 || r.RemainingTotal != 0 {
		t.Errorf("second allow: %+v", r)
	}
	r = mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.0/24"), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
	if got := sortedPrefixes(r.Cancelled); !slices.Equal(got, []string{"203.0.0.0/16", "203.0.113.7/32", "203.0.113.8/32"}) || r.RemainingTotal+r.OverriddenTotal != 0 {
		t.Errorf("clear: cancelled %v, %+v", got, r)
	}
}

// TestSecondUnblockDoesNotShortenGracePeriod follows an unblock for 30 days with one that has the default grace period.
func TestSecondUnblockDoesNotShortenGracePeriod(t *testing.T) {
	tab, _ := newTable(t)
	long := t0.Add(30 * 24 * time.Hour)
	p := mustPrefix("203.0.113.7")
	mustApply(t, tab, Entry{Prefix: p, Kind: Clear, Until: long}, t0)
	r := mustApply(t, tab, Entry{Prefix: p, Kind: Clear, Until: t0.Add(2 * time.Hour)}, t0.Add(time.Hour))
	if !r.Entry.Until.Equal(long) || !r.Held.Equal(long) {
		t.Errorf("grace period until %s, %s; want %s", r.Entry.Until, r.Held, long)
	}
	if _, err := tab.Apply(autoBlock("203.0.113.7", Dictionary, time.Hour, t0), t0.Add(24*time.Hour)); err == nil {
		t.Error("blocked automatically within the first grace period")
	}
	// An unblock with a zero Until explicitly ends the grace period.
	at := t0.Add(24 * time.Hour)
	r = mustApply(t, tab, Entry{Prefix: p, Kind: Clear}, at)
	if !r.Held.Equal(at) {
		t.Errorf("the cancelled grace period lasts until %s", r.Held)
	}
	mustApply(t, tab, autoBlock("203.0.113.7", Dictionary, time.Hour, at.Add(time.Minute)), at.Add(time.Minute))
	// Result.Held includes the grace period of a wider unblock.
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.0/24"), Kind: Clear, Until: at.Add(9 * time.Hour)}, at)
	r = mustApply(t, tab, Entry{Prefix: p, Kind: Clear, Until: at.Add(time.Hour)}, at)
	if !r.Held.Equal(at.Add(9*time.Hour)) || !r.Entry.Until.Equal(at.Add(time.Hour)) {
		t.Errorf("grace period until %s, entry %s", r.Held, r.Entry.Until)
	}
}

// TestRenewedBlockKeepsMaximumHitCount checks that hits are not summed. Each verdict counts from the first event, so
// its hits include those of earlier verdicts.
func TestRenewedBlockKeepsMaximumHitCount(t *testing.T) {
	tab, _ := newTable(t)
	e := autoBlock("203.0.113.7", Dictionary, time.Hour, t0)
	for i, hits := range []uint32{10, 50, 20} {
		e.Hits = hits
		if r := mustApply(t, tab, e, t0); r.Entry.Hits != []uint32{10, 50, 50}[i] {
			t.Errorf("%d hits after a verdict of %d", r.Entry.Hits, hits)
		}
	}
}

func TestDecisionReportsSinkErrors(t *testing.T) {
	tab, s := newTable(t)
	mustApply(t, tab, manualBlock("203.0.113.0/24", time.Time{}), t0)
	s.fail = errors.New("no room")
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Allow, Cause: Manual}, t0)
	for p, want := range map[string]string{
		"198.51.100.7": "no room", "198.51.100.8": "", "203.0.113.7": "no room", "203.0.113.8": "",
	} {
		if d := tab.Decide(mustPrefix(p), t0); d.Unenforced != want {
			t.Errorf("%s: drop %v, unenforced %q, want %q", p, d.Drop, d.Unenforced, want)
		}
	}
	// The Sink fails to remove the block, so it keeps dropping packets.
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.0/24"), Kind: Clear}, t0)
	if d := tab.Decide(mustPrefix("203.0.113.8"), t0); d.Drop || d.Unenforced == "" {
		t.Errorf("%+v", d)
	}
	s.fail = nil
	tab.Expire(t0)
	for _, p := range []string{"198.51.100.7", "203.0.113.7", "203.0.113.8"} {
		if d := tab.Decide(mustPrefix(p), t0); d.Unenforced != "" {
			t.Errorf("%s: %+v after the second try", p, d)
		}
	}
}

func TestInsideReturnsActiveBlocksWithinPrefix(t *testing.T) {
	tab, _ := newTable(t)
	for i, p := range []string{"203.0.112.9", "203.0.113.7", "203.0.113.8", "203.0.113.0/25", "203.0.114.1", "203.0.112.0/23"} {
		mustApply(t, tab, manualBlock(p, time.Time{}), t0.Add(time.Duration(i)*time.Second))
	}
	mustApply(t, tab, autoBlock("203.0.113.200", Dictionary, time.Minute, t0), t0.Add(time.Minute))
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.8"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Minute))
	at := t0.Add(2 * time.Minute)
	list, total := tab.Inside(mustPrefix("203.0.112.0/23"), 0, at)
	want := []string{"203.0.112.9/32", "203.0.113.0/25", "203.0.113.7/32"}
	if got := sortedPrefixes(list); !slices.Equal(got, want) || total != 3 {
		t.Errorf("%v, %d; want %v", got, total, want)
	}
	list, total = tab.Inside(mustPrefix("203.0.112.0/23"), 1, at)
	if len(list) != 1 || total != 3 || list[0].Prefix != mustPrefix("203.0.113.0/25") {
		t.Errorf("%v, %d", list, total)
	}
	list, total = tab.Inside(mustPrefix("203.0.113.7"), 1, at)
	if len(list) != 0 || total != 0 {
		t.Errorf("%v, %d", list, total)
	}
}

func TestListLimitReturnsNewestEntriesAndTotal(t *testing.T) {
	tab, _ := newTable(t)
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		e := autoBlock("198.51.100.1", Dictionary, time.Hour, t0)
		e.Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(r.IntN(8)), byte(r.IntN(256))}), 32)
		mustApply(t, tab, e, t0)
	}
	all, total := tab.List(Query{}, t0)
	for _, n := range []int{1, 2, 7, 100, 1000, 5000} {
		got, of := tab.List(Query{Limit: n}, t0)
		if of != total || !slices.EqualFunc(got, all[:min(n, total)], func(a, b Listed) bool { return a == b }) {
			t.Errorf("limit %d: %d of %d, want the first of %d", n, len(got), of, total)
		}
	}
}

func TestWidestScopeOfOverlappingBlocksApplies(t *testing.T) {
	tab, s := newTable(t)
	a := netip.MustParseAddr("198.51.100.7")
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, 3*time.Hour, t0), t0)
	r := mustApply(t, tab, autoBlock("198.51.100.7", AuthBrute, time.Hour, t0), t0.Add(time.Second))
	if !r.Already || s.scope(a, t0.Add(time.Second)) != ScopeAll || !r.Entry.Until.Equal(t0.Add(3*time.Hour)) || r.Entry.Hits != 10 {
		t.Errorf("%+v", r)
	}
	// Two origins block the address with different scopes. The wider scope applies until it expires, then the narrower
	// one.
	tab, s = newTable(t)
	mustApply(t, tab, autoBlock("198.51.100.7", AuthBrute, time.Hour, t0), t0)
	e := autoBlock("198.51.100.7", Dictionary, 3*time.Hour, t0)
	e.Origin, e.Stamp, e.Since = "mx2", StampAt(t0), t0
	if _, err := tab.Merge(e, t0); err != nil {
		t.Fatal(err)
	}
	if s.scope(a, t0) != ScopeAll {
		t.Error("the wider scope is not enforced")
	}
	at := t0.Add(61 * time.Minute)
	if n := tab.Expire(at); n != 1 || s.scope(a, at) != ScopeMX {
		t.Errorf("after the wider block's expiry: %d expired, scope %s", n, s.scope(a, at))
	}
}

func TestExpireWaitsWhileClockLagsTimestamps(t *testing.T) {
	tab, s := newTable(t)
	e := autoBlock("198.51.100.7", Dictionary, time.Hour, t0)
	e.Origin, e.Stamp, e.Since = "mx1", StampAt(t0), t0
	if _, err := tab.Load(e); err != nil {
		t.Fatal(err)
	}
	long := autoBlock("198.51.100.8", Dictionary, time.Second, t0.Add(-48*time.Hour))
	long.Origin, long.Stamp, long.Since = "mx1", StampAt(t0.Add(-48*time.Hour)), t0
	if _, err := tab.Load(long); err != nil {
		t.Fatal(err)
	}
	if n := tab.Expire(t0.Add(-time.Hour)); n != 0 {
		t.Errorf("%d entries expired although the clock lags the newest timestamp", n)
	}
	if n := tab.Expire(t0.Add(time.Second)); n != 1 {
		t.Errorf("%d expired, want 1", n)
	}
	_ = s
}

func TestUnblockRecordIsRetainedWhileItCancelsBlock(t *testing.T) {
	tab, _ := newTable(t)
	e := manualBlock("198.51.100.0/24", time.Time{})
	e.Origin, e.Stamp, e.Since = "mx2", StampAt(t0), t0
	if _, err := tab.Merge(e, t0); err != nil {
		t.Fatal(err)
	}
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.7"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Second))
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Clear, Until: t0.Add(time.Hour)}, t0.Add(time.Second))
	at := t0.Add(60 * 24 * time.Hour)
	if n := tab.Expire(at); n != 0 {
		t.Errorf("%d unblock records were removed below the retention limit", n)
	}
	tab.maxRetainedManual = 1 // the table has three manual entries, so this exceeds the limit
	at = at.Add(25 * time.Hour)
	tab.store.nextSweep.schedule(1) // force a sweep
	if n := tab.Expire(at); n != 1 {
		t.Errorf("%d unblock records removed, want only the one that cancels nothing", n)
	}
	if d := tab.Decide(mustPrefix("198.51.100.7"), at); d.Drop {
		t.Error("a permanent block came back after its unblock record was removed")
	}
}

func TestSinkFailureIsRetried(t *testing.T) {
	tab, s := newTable(t)
	s.fail = errors.New("no room")
	r := mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	if r.Unenforced == "" || tab.Count(t0).Unenforced != 1 {
		t.Errorf("a failed Sink update is not reported: %+v", r)
	}
	s.fail = nil
	tab.Expire(t0.Add(time.Second))
	if s.scope(netip.MustParseAddr("198.51.100.7"), t0) != ScopeMX || tab.Count(t0).Unenforced != 0 {
		t.Error("a failed Sink update is not retried")
	}
}

// fakeBatchSink is a batchSink that buffers all prefixes of a batch before it writes any of them.
type fakeBatchSink struct {
	*fakeSink
	calls      int
	failPrefix netip.Prefix
}

func (m *fakeBatchSink) SetMany(_ int, entries func(func(netip.Prefix, uint8, time.Time) bool), failed func(netip.Prefix, error)) {
	m.calls++
	var all []Enforced
	entries(func(p netip.Prefix, scope uint8, until time.Time) bool {
		all = append(all, Enforced{p, scope, until})
		return true
	})
	for _, e := range all {
		err := m.Set(e.Prefix, e.Scope, e.Until)
		if e.Prefix == m.failPrefix {
			delete(m.set, e.Prefix)
			err = errors.New("no room")
		}
		if err != nil {
			failed(e.Prefix, err)
		}
	}
}

// TestBatchResyncMatchesSingleWrites checks that a resync through SetMany installs the same prefixes in an equally safe
// order, and that failed updates are retried.
func TestBatchResyncMatchesSingleWrites(t *testing.T) {
	at := t0.Add(time.Minute)
	one := newFakeSink()
	many := &fakeBatchSink{fakeSink: newFakeSink(), failPrefix: mustPrefix("198.51.100.3")}
	for _, sink := range []Sink{one, many} {
		tab := New(Options{Origin: "mx1", Sink: sink})
		set := func() map[netip.Prefix]Enforced {
			if sink == Sink(one) {
				return one.set
			}
			return many.set
		}
		for i := range 40 {
			mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, time.Hour, t0), t0)
		}
		mustApply(t, tab, manualBlock("203.0.113.0/24", time.Time{}), t0)
		mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
		clear(set())
		one.ops = nil
		many.ops = nil
		n, err := resync(tab, nil, at, true)
		if wantErr := sink != Sink(one); n != 42 || (err != nil) != wantErr {
			t.Errorf("%T: %d changes, %v; want 42", sink, n, err)
		}
		if sink == Sink(one) {
			continue
		}
		if many.calls == 0 || tab.Count(at).Unenforced != 1 {
			t.Errorf("SetMany was called %d times, %d prefixes are unenforced, want 1", many.calls, tab.Count(at).Unenforced)
		}
		hole := slices.Index(many.ops, "set 203.0.113.7/32 0")
		drop := slices.Index(many.ops, "set 203.0.113.0/24 3")
		if hole < 0 || drop < hole {
			t.Errorf("the block was written before its exception: %q", many.ops[len(many.ops)-3:])
		}
		many.failPrefix = netip.Prefix{}
		tab.Expire(at.Add(time.Second))
		if tab.Count(at).Unenforced != 0 || len(many.set) != len(one.set) {
			t.Errorf("%d prefixes are set, want %d", len(many.set), len(one.set))
		}
		for p, e := range one.set {
			if many.set[p] != e {
				t.Errorf("%s: %v, want %v", p, many.set[p], e)
			}
		}
	}
}

func TestFullTableRejectsOnlyAutomaticBlocks(t *testing.T) {
	tab := New(Options{Origin: "mx1", MaxEntries: 3})
	for i := range 3 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, time.Hour, t0), t0)
	}
	if _, err := tab.Apply(autoBlock("198.51.100.9", Dictionary, time.Hour, t0), t0); !errors.Is(err, ErrFull) {
		t.Errorf("automatic: %v, want ErrFull", err)
	}
	mustApply(t, tab, manualBlock("198.51.100.9", time.Time{}), t0) // manual blocks are accepted even if the table is full
}

func TestResyncRemovesUnknownPrefixesOnlyOnRequest(t *testing.T) {
	tab, s := newTable(t)
	mustApply(t, tab, autoBlock("198.51.100.1", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.2"), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
	s.set = map[netip.Prefix]Enforced{}
	for _, p := range []string{"198.51.100.2", "198.51.100.3", "127.0.0.1"} {
		s.set[mustPrefix(p)] = Enforced{mustPrefix(p), 1, t0.Add(time.Hour)}
	}
	if _, err := resync(tab, s.all(), t0, false); err != nil {
		t.Fatal(err)
	}
	has := func(p string) bool {
		_, ok := s.set[mustPrefix(p)]
		return ok
	}
	if !has("198.51.100.1") || has("198.51.100.2") || !has("198.51.100.3") || has("127.0.0.1") {
		t.Errorf("first resync: %v", s.set)
	}
	n, err := resync(tab, s.all(), t0, true)
	if err != nil || n != 1 || has("198.51.100.3") {
		t.Errorf("second resync: %d changes, %v, %v", n, err, s.set)
	}
	if n, _ := resync(tab, s.all(), t0, true); n != 0 {
		t.Errorf("a resync of an up-to-date Sink made %d changes", n)
	}
}

// TestExceptionsAreWrittenBeforeEnclosingBlock checks that packets from an allowed address are never dropped while a
// wider block is added or removed.
func TestExceptionsAreWrittenBeforeEnclosingBlock(t *testing.T) {
	tab, s := newTable(t)
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.7"), Kind: Allow, Cause: Manual}, t0)
	mustApply(t, tab, manualBlock("198.51.100.0/24", time.Time{}), t0)
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
	want := []string{"set 198.51.100.7/32 0", "set 198.51.100.0/24 3", "remove 198.51.100.0/24", "remove 198.51.100.7/32"}
	if !slices.Equal(s.ops, want) {
		t.Errorf("order %q, want %q", s.ops, want)
	}
}

// referenceScope is a reference implementation of the precedence rules in the package comment. It returns the ports
// that are closed to a, given a plain list of entries.
func referenceScope(entries []Entry, never []Never, fed *FeedList, a netip.Addr, now time.Time) Scope {
	sender := false
	open := Never{}
	for _, n := range never {
		switch {
		case !n.Prefix.Contains(a):
		case !n.Sender:
			return ScopeNone
		case n.Ports == 0:
			sender = true
		case open.Ports == 0 || n.Prefix.Bits() < open.Prefix.Bits():
			open = n
		}
	}
	latest := map[string]Entry{}
	for _, e := range entries {
		k := fmt.Sprint(e.Origin, e.Prefix, e.Kind, e.Automatic(), e.List)
		if o, ok := latest[k]; !ok || e.Stamp > o.Stamp || e.Stamp == o.Stamp && e.Seq > o.Seq {
			latest[k] = e
		}
	}
	live := func(e Entry) bool { return e.Until.IsZero() || e.Until.After(now) }
	var best *Entry
	scope := ScopeNone
	for _, e := range latest {
		if !e.Prefix.Contains(a) || !live(e) {
			continue
		}
		cancelled := false
		for _, c := range latest {
			switch {
			case e.Kind == Block && c.Kind == Clear && c.Prefix.Contains(a):
				cancelled = cancelled || c.Stamp >= e.Stamp || e.Automatic() && StampAt(c.Until) > e.Stamp
			case e.Kind == Allow && c.Kind == Disallow && c.Prefix == e.Prefix:
				cancelled = cancelled || c.Stamp >= e.Stamp
			}
		}
		if cancelled || e.Kind == Clear || e.Kind == Disallow {
			continue
		}
		if e.Automatic() {
			if single := e.Prefix.Addr().Is4() && e.Prefix.Bits() == 32 || e.Prefix.Addr().Is6() && e.Prefix.Bits() >= 64; single || e.Origin == "mx1" {
				scope = max(scope, e.Scope)
			}
			continue
		}
		if best == nil || e.Prefix.Bits() > best.Prefix.Bits() || e.Prefix.Bits() == best.Prefix.Bits() && (e.Stamp > best.Stamp || e.Stamp == best.Stamp && e.Kind == Allow) {
			best = &e
		}
	}
	if fed != nil && fed.Until.After(now) && containsAddr(&fed.List, a) && !containsAddr(&fed.Known, a) {
		cancelled := false
		for _, c := range latest {
			cancelled = cancelled || c.Kind == Clear && c.Prefix.Contains(a) && c.Stamp >= StampAt(fed.Since)
		}
		if !cancelled {
			scope = max(scope, ScopeMX)
		}
	}
	if best != nil {
		if best.Kind == Allow {
			return ScopeNone
		}
		return best.Scope
	}
	if sender {
		return ScopeNone
	}
	return scope &^ open.Ports
}

// containsAddr reports whether a prefix in s contains a, using a linear search.
func containsAddr(s *Prefixes, a netip.Addr) (yes bool) {
	s.Each(func(p netip.Prefix) bool {
		yes = yes || p.Contains(a)
		return true
	})
	return yes
}

// drawFeed generates a random feed in the same small address range as drawEntry.
func drawFeed(t *rapid.T, now time.Time) FeedList {
	f := FeedList{Name: "drop", Until: now.Add(time.Duration(rapid.IntRange(1, 90).Draw(t, "minutes")) * time.Minute)}
	for _, p := range append(probeAddrs, "198.48.0.0/13", "198.51.0.0/16", "198.51.100.0/24", "2001:db8::/32", "2001:db8:1:1::/64") {
		switch rapid.IntRange(0, 5).Draw(t, p) {
		case 0, 1:
			if err := f.List.Add(mustPrefix(p)); err != nil {
				t.Fatal(err)
			}
		case 2:
			if err := f.Known.Add(mustPrefix(p)); err != nil {
				t.Fatal(err)
			}
		}
	}
	_, _ = f.List.Len(), f.Known.Len() // Len sorts the sets before the table takes ownership
	return f
}

// drawEntry generates a random entry in a small address range, so that many entries overlap.
func drawEntry(t *rapid.T, now time.Time) Entry {
	prefixes := []string{
		"198.51.0.0/16", "198.51.100.0/24", "198.51.100.0/28", "198.51.100.1/32", "198.51.100.2/32", "198.51.100.200/32",
		"2001:db8::/32", "2001:db8:1::/48", "2001:db8:1:1::/64", "2001:db8:1:2::/64", "2001:db8:1:1::/80", "2001:db8:1:1::1/128", "2001:db8:1:2::1/128",
	}
	e := Entry{
		Prefix: netip.MustParsePrefix(rapid.SampledFrom(prefixes).Draw(t, "prefix")),
		Kind:   Kind(rapid.IntRange(1, 4).Draw(t, "kind")),
		Since:  now,
		Hits:   1,
	}
	d := time.Duration(rapid.IntRange(1, 90).Draw(t, "minutes")) * time.Minute
	switch e.Kind {
	case Block:
		e.Cause = rapid.SampledFrom([]Cause{Dictionary, AuthBrute, Manual, DNSBL}).Draw(t, "cause")
		if e.Cause == DNSBL {
			e.List = uint16(rapid.IntRange(0, 3).Draw(t, "list"))
		}
		if e.Automatic() && e.List == 0 {
			e.Grounds = rapid.SampledFrom([]Grounds{"", "a", "b", "\x00\x01"}).Draw(t, "grounds")
		}
		e.Scope, e.Until = e.Cause.Scope(), now.Add(d)
		if e.Cause == Manual && d > time.Hour {
			e.Until = time.Time{}
		}
	case Clear:
		e.Until = now.Add(d)
	case Allow:
		e.Cause = Manual
	}
	return e
}

// setEpoch sets the epoch of e, using the matching ListEpoch for a DNSBL-only block.
func (e *Entry) setEpoch(epoch uint64) {
	e.Epoch = epoch
	if e.List != 0 {
		e.Epoch = ListEpoch(epoch)
	}
}

var probeAddrs = []string{
	"198.51.100.1", "198.51.100.2", "198.51.100.9", "198.51.100.200", "198.51.100.77", "198.51.7.7", "198.52.0.1",
	"2001:db8:1:1::1", "2001:db8:1:1::2", "2001:db8:1:1:8000::", "2001:db8:1:2::1", "2001:db8:1:2::2", "2001:db8:1:3::1", "2001:db8:9::1", "2001:db9::1",
}

// TestDecisionAndSinkMatchReferenceModel runs random sequences of local entries, peer entries, expiry, rule changes and
// restarts. After each step, both the decision and the Sink must agree with the model for every probe address.
func TestDecisionAndSinkMatchReferenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := newFakeSink()
		tab := New(Options{Origin: "mx1", Sink: s})
		now := t0
		never := []Never{}
		var all []Entry
		var fed *FeedList
		rejecting := map[uint16]bool{0: true} // list 0 stands for entries without a DNSBL, which always apply
		setRefusing := func() { tab.SetRejectingLists(slices.Collect(maps.Keys(rejecting)), now) }
		seq := uint64(1 << 20)
		foreign := Stamp(0)
		for range rapid.IntRange(1, 25).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(1, 1200).Draw(t, "seconds")) * time.Second)
			switch rapid.IntRange(0, 12).Draw(t, "step") {
			case 12:
				for list := range uint16(3) {
					rejecting[list+1] = rapid.Bool().Draw(t, "refuses")
				}
				maps.DeleteFunc(rejecting, func(_ uint16, yes bool) bool { return !yes })
				setRefusing()
			case 10:
				f := drawFeed(t, now)
				info, err := tab.SetFeed(f, now)
				if err != nil {
					t.Fatal(err)
				}
				f.Since, fed = info.Since, &f
			case 11:
				if _, err := tab.RemoveFeed("drop", now); err != nil {
					t.Fatal(err)
				}
				fed = nil
			case 0:
				never = nil
				for _, p := range []string{"198.51.100.1/32", "198.51.100.0/28", "2001:db8:1:1::1/128", "2001:db8:1::/48"} {
					if rapid.Bool().Draw(t, p) {
						n := Never{
							Prefix: netip.MustParsePrefix(p),
							Rule:   "test",
							Sender: rapid.Bool().Draw(t, "sender"),
						}
						if n.Sender {
							n.Ports = rapid.SampledFrom([]Scope{0, ScopeMX, ScopeSubmission}).Draw(t, "ports")
						}
						never = append(never, n)
					}
				}
				if err := tab.SetNever(never, now); err != nil {
					t.Fatal(err)
				}
			// Simulate a restart: a new table loads the stored entries, while the kernel keeps its state.
			case 1:
				isNew := New(Options{Origin: "mx1", Sink: s})
				if err := isNew.SetNever(never, now); err != nil {
					t.Fatal(err)
				}
				for _, e := range all {
					if _, err := isNew.Load(e); err != nil {
						t.Fatal(err)
					}
				}
				if fed != nil {
					if err := isNew.LoadFeed(*fed); err != nil {
						t.Fatal(err)
					}
				}
				tab = isNew
				setRefusing()
				if _, err := resync(tab, s.all(), now, true); err != nil {
					t.Fatal(err)
				}
			case 2, 3:
				e := drawEntry(t, now)
				seq++
				// Entries may arrive late, but those of one origin arrive in order.
				foreign = max(foreign+1, StampAt(now.Add(-time.Duration(rapid.IntRange(0, 3600).Draw(t, "age"))*time.Second)))
				e.Origin = "mx2"
				e.Stamp = foreign
				e.Seq = seq
				e.setEpoch(0)
				if e.Automatic() && e.Prefix.Bits() < map[bool]int{true: MinAutoBits4, false: MinAutoBits6}[e.Prefix.Addr().Is4()] {
					continue
				}
				if _, err := tab.Merge(e, now); err != nil {
					t.Fatal(err)
				}
				all = append(all, e)
			default:
				r, err := tab.Apply(drawEntry(t, now), now)
				var n *NeverError
				var h *HeldError
				if err != nil && !errors.As(err, &n) && !errors.As(err, &h) && !errors.Is(err, ErrPrefix) {
					t.Fatal(err)
				}
				if err == nil {
					all = append(all, r.Entry)
				}
			}
			tab.Expire(now)
			got := tab.Count(now)
			tab.counter.stale = true
			if want := tab.Count(now); !reflect.DeepEqual(got, want) {
				t.Fatalf("incremental counts are %+v, a full recount gives %+v", got, want)
			}
			checkCounts(t, tab, got, now)
			for _, p := range probeAddrs {
				a := netip.MustParseAddr(p)
				want := referenceScope(slices.DeleteFunc(slices.Clone(all), func(e Entry) bool { return !rejecting[e.List] }), never, fed, a, now)
				d := tab.Decide(netip.PrefixFrom(a, a.BitLen()), now)
				if got := d.Scope; got != want || d.Drop != (want != ScopeNone) {
					for _, e := range all {
						if e.Prefix.Contains(a) {
							t.Logf("%+v", e)
						}
					}
					t.Fatalf("%s at %s: decision %s (%+v), model %s", a, now, got, d, want)
				}
				if got := s.scope(a, now); got != want {
					t.Fatalf("%s at %s: kernel %s, model %s; %v", a, now, got, want, s.set)
				}
			}
		}
	})
}

func TestMergeIsCommutativeAndIdempotent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var list []Entry
		for i := range rapid.IntRange(1, 20).Draw(t, "n") {
			e := drawEntry(t, t0)
			if e.Automatic() {
				e.Prefix = netip.MustParsePrefix("198.51.100.1/32")
			}
			e.Origin = rapid.SampledFrom([]string{"mx1", "mx2", "mx3"}).Draw(t, "origin")
			e.Stamp = StampAt(t0.Add(time.Duration(rapid.IntRange(0, 5).Draw(t, "stamp")) * time.Minute))
			e.Seq = uint64(i)
			e.setEpoch(0)
			list = append(list, e)
		}
		a := New(Options{Origin: "me"})
		b := New(Options{Origin: "me"})
		a.SetRejectingLists([]uint16{1, 2}, t0)
		for _, e := range list {
			if _, err := a.Merge(e, t0.Add(10*time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		other := slices.Concat(list, list)
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1))
		r.Shuffle(len(other), func(i, j int) { other[i], other[j] = other[j], other[i] })
		for _, e := range other {
			if _, err := b.Merge(e, t0.Add(10*time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		b.SetRejectingLists([]uint16{1, 2}, t0)
		for _, p := range probeAddrs {
			x := a.Decide(mustPrefix(p), t0)
			y := b.Decide(mustPrefix(p), t0)
			if x.Drop != y.Drop || x.Scope != y.Scope || x.Rule != y.Rule || !x.Until.Equal(y.Until) {
				t.Fatalf("%s: decisions differ: %+v and %+v", p, x, y)
			}
		}
	})
}

func TestEntryBinaryEncodingRoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := drawEntry(t, t0)
		if e.Automatic() {
			e.Prefix = netip.MustParsePrefix("2001:db8:1:2::/64")
		}
		e.Origin, e.Stamp, e.Seq, e.Reason = rapid.StringN(1, 20, 60).Draw(t, "origin"), 7<<16, 9, rapid.StringMatching(`[ -~ä]{0,40}`).Draw(t, "reason")
		if e.Grounds != "" {
			e.Reason = ""
		}
		e.setEpoch(uint64(rapid.IntRange(0, 1).Draw(t, "epoch")))
		b, err := e.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		var got Entry
		if err := got.UnmarshalBinary(b); err != nil {
			t.Fatal(err)
		}
		if got != e {
			t.Fatalf("%+v became %+v", e, got)
		}
	})
}

func FuzzEntry(f *testing.F) {
	grounded := autoBlock("198.51.100.7", Dictionary, time.Hour, t0)
	grounded.Grounds = "\x00\x01"
	for _, e := range []Entry{autoBlock("198.51.100.7", Dictionary, time.Hour, t0), manualBlock("2001:db8::/32", time.Time{}), dnsblBlock("198.51.100.7", 9, time.Hour, t0), grounded} {
		e.Origin = "mx1"
		e.setEpoch(0)
		b, err := e.MarshalBinary()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var e Entry
		if e.UnmarshalBinary(b) != nil {
			return
		}
		if err := checkWidth(e.Prefix, e.Automatic()); err != nil {
			t.Fatalf("decoded %v: %v", e, err)
		}
		again, err := e.MarshalBinary()
		if err != nil || string(again) != string(b) {
			t.Fatalf("%x became %x, %v", b, again, err)
		}
	})
}

func TestParsePrefixAndDuration(t *testing.T) {
	good := map[string]string{
		"192.0.2.7": "192.0.2.7/32", "192.0.2.0/24": "192.0.2.0/24", "2001:DB8::": "2001:db8::/128",
		"::ffff:192.0.2.7": "192.0.2.7/32", "::ffff:192.0.2.0/120": "192.0.2.0/24",
	}
	for in, want := range good {
		if p, err := ParsePrefix(in); err != nil || p.String() != want {
			t.Errorf("%s: %v, %v; want %s", in, p, err, want)
		}
	}
	for _, in := range []string{"", "x", "192.0.2.7/24", "192.0.2.256", "192.0.02.1", "fe80::1%eth0", "::ffff:0:0/90", "1.2.3.4/33", " 192.0.2.7"} {
		if p, err := ParsePrefix(in); !errors.Is(err, ErrPrefix) {
			t.Errorf("%q: %v, %v; want ErrPrefix", in, p, err)
		}
	}
	for in, want := range map[string]time.Duration{"90s": 90 * time.Second, "3d": 72 * time.Hour, "1w": 168 * time.Hour, "0s": 0, "1h30m": 90 * time.Minute} {
		if d, err := ParseDuration(in); err != nil || d != want {
			t.Errorf("%s: %s, %v", in, d, err)
		}
	}
	for _, in := range []string{"", "3", "d", "-3d", "-1h", "x", "3dd", "999999999d", "3d "} {
		if d, err := ParseDuration(in); err == nil {
			t.Errorf("%q: %s, want an error", in, d)
		}
	}
}

func BenchmarkApply(b *testing.B) {
	tab := New(Options{Origin: "mx1", MaxEntries: 1 << 30})
	_ = tab.SetNever(BuiltinNever(false), t0)
	r := rand.New(rand.NewPCG(1, 2))
	e := autoBlock("198.51.100.7", Dictionary, time.Hour, t0)
	for b.Loop() {
		v := r.Uint32()
		e.Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(v>>24)&0x3f | 0x80, byte(v >> 16), byte(v >> 8), byte(v)}), 32)
		_, _ = tab.Apply(e, t0) // a few of these addresses are private and are rejected
		if tab.store.unsaved.len > 1000 {
			tab.Drain()
		}
	}
}

// TestNAT64PrefixesAreNeverBlocked protects the /64 into which NAT64 maps all IPv4 addresses. Adjacent networks can be
// blocked normally.
func TestNAT64PrefixesAreNeverBlocked(t *testing.T) {
	tab, s := newTable(t)
	for a, want := range map[string]Scope{
		"64:ff9b::c633:6407": ScopeNone, "64:ff9b:1:7::c633:6407": ScopeNone, // NAT64 forms of 198.51.100.7
		"64:ff9b:0:1::1": ScopeMX, "64:ff9b:2::1": ScopeMX,
	} {
		p := netip.PrefixFrom(netip.MustParseAddr(a), 64).Masked()
		_, err := tab.Apply(autoBlock(p.String(), Dictionary, time.Hour, t0), t0)
		if never := new(NeverError); errors.As(err, &never) != (want == ScopeNone) {
			t.Errorf("block %s: %v", p, err)
		}
		if got := s.scope(netip.MustParseAddr(a), t0); got != want {
			t.Errorf("%s: kernel drops %s, want %s", a, got, want)
		}
	}
}

// TestExpireUpdatesSinkEvenIfCountRanFirst lets Count or a merged unblock notice an expired block before Expire does.
// The Sink must still receive the narrower blocks that now take effect.
func TestExpireUpdatesSinkEvenIfCountRanFirst(t *testing.T) {
	for name, ask := range map[string]func(*Table, time.Time) error{
		"count": func(tab *Table, now time.Time) error { tab.Count(now); return nil },
		"merge": func(tab *Table, now time.Time) error {
			_, err := tab.Merge(Entry{Prefix: mustPrefix("203.0.113.1/32"), Kind: Clear, Since: now, Until: now.Add(time.Hour), Origin: "mx2", Stamp: StampAt(now), Seq: 1}, now)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeSink()
			tab := New(Options{Origin: "mx1", Sink: s})
			for _, e := range []Entry{
				{Prefix: mustPrefix("198.51.100.0/24"), Kind: Block, Cause: Dictionary, Scope: ScopeMX, Since: t0, Until: t0.Add(time.Hour)},
				{Prefix: mustPrefix("198.51.0.0/16"), Kind: Block, Cause: Manual, Scope: ScopeAll, Since: t0, Until: t0.Add(time.Minute)},
			} {
				if _, err := tab.Apply(e, t0); err != nil {
					t.Fatal(err)
				}
			}
			tab.Expire(t0)
			tab.Count(t0)
			now := t0.Add(80 * time.Second)
			if err := ask(tab, now); err != nil {
				t.Fatal(err)
			}
			tab.Expire(now)
			if got := s.scope(netip.MustParseAddr("198.51.100.7"), now); got != ScopeMX {
				t.Errorf("the kernel blocks %s, want %s", got, ScopeMX)
			}
		})
	}
}
