package block

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

var t0 = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

// forever is the expiry of an entry that does not expire, and noGracePeriod that of an unblock without a grace period.
var forever, noGracePeriod time.Time

// These are the values for the last argument of ResyncEach. Orphans are kernel rules that the table does not know.
const keepOrphans, removeOrphans = false, true

// builtinNeverRules returns the built-in never-block rules, including those for the private ranges.
func builtinNeverRules() []Never { return BuiltinNever(false) }

// moveAllEntries is a callback for Renumber.
func moveAllEntries(LogInfo) uint64 { return 0 }

// fakeSink is a naive Sink implementation: the longest prefix that contains an address decides.
type fakeSink struct {
	set  map[netip.Prefix]Enforced
	fail error    // if set, all calls fail
	ops  []string // successful changes, in order
}

func newFakeSink() *fakeSink { return &fakeSink{set: map[netip.Prefix]Enforced{}} }

func (s *fakeSink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if s.fail != nil {
		return s.fail
	}
	s.ops = append(s.ops, fmt.Sprintf("set %s %s", p, Scope(scope)))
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

// scope returns the ports that the rules close to addr.
func (s *fakeSink) scope(addr netip.Addr, now time.Time) Scope {
	var longest Enforced // its prefix length is -1
	for p, rule := range s.set {
		if p.Contains(addr) && p.Bits() > longest.Prefix.Bits() {
			longest = rule
		}
	}

	if !longest.Until.IsZero() && !longest.Until.After(now) {
		return ScopeNone
	}
	return Scope(longest.Scope)
}

func (s *fakeSink) all() []Enforced { return slices.Collect(maps.Values(s.set)) }

func mustPrefix(s string) netip.Prefix {
	p, err := ParsePrefix(s)
	if err != nil {
		panic(err)
	}
	return p
}

// hostPrefix returns the /32 of an IPv4 address.
func hostPrefix(a, b, c, d byte) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{a, b, c, d}), 32)
}

// autoBlockHits is the number of events behind a block from autoBlock.
const autoBlockHits = 10

// autoBlock returns a block such as the scorer creates.
func autoBlock(p string, cause Cause, d time.Duration, now time.Time) Entry {
	return Entry{
		Prefix: mustPrefix(p),
		Kind:   Block,
		Cause:  cause,
		Scope:  cause.Scope(),
		Until:  now.Add(d),
		Hits:   autoBlockHits,
	}
}

// nthIPv4 returns the address at offset i from 198.18.0.0.
func nthIPv4(i int) netip.Prefix { return hostPrefix(198, byte(18+i>>16), byte(i>>8), byte(i)) }

// blockOfNthIPv4 returns an automatic block of nthIPv4(i) for a dictionary attack.
func blockOfNthIPv4(i int, d time.Duration, now time.Time) Entry {
	return Entry{
		Prefix: nthIPv4(i),
		Kind:   Block,
		Cause:  Dictionary,
		Scope:  ScopeMX,
		Until:  now.Add(d),
		Hits:   autoBlockHits,
	}
}

func manualBlock(p string, until time.Time) Entry {
	return Entry{Prefix: mustPrefix(p), Kind: Block, Cause: Manual, Scope: ScopeAll, Until: until}
}

func manualAllow(p string, until time.Time) Entry {
	return Entry{Prefix: mustPrefix(p), Kind: Allow, Cause: Manual, Until: until}
}

// manualUnblock returns an operator's unblock with a grace period up to the given time.
func manualUnblock(p string, until time.Time) Entry {
	return Entry{Prefix: mustPrefix(p), Kind: Clear, Until: until}
}

// createdBy returns e as the given node would have stored it at the given time, without a sequence number.
func createdBy(e Entry, origin string, at time.Time) Entry {
	e.Origin = origin
	e.Stamp = StampAt(at)
	e.Since = at
	return e
}

// newTable returns a table with the built-in never-block rules and the given own addresses, and its Sink.
func newTable(t *testing.T, ownAddrs ...string) (*Table, *fakeSink) {
	t.Helper()

	rules := builtinNeverRules()
	for _, addr := range ownAddrs {
		rules = append(rules, Never{Prefix: mustPrefix(addr), Rule: "own address"})
	}

	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink})
	mustSetNever(t, tab, t0, rules...)
	return tab, sink
}

// resync calls ResyncEach with the given slice as the contents of the Sink.
func resync(tab *Table, kernel []Enforced, now time.Time, remove bool) (int, error) {
	return tab.ResyncEach(eachOf(kernel), now, remove)
}

// testingT is the part of testing.TB that rapid.T has too.
type testingT interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// mustResync makes the Sink match the table, and returns the number of changes.
func mustResync(t testingT, tab *Table, sink *fakeSink, now time.Time) int {
	t.Helper()
	changed, err := resync(tab, sink.all(), now, removeOrphans)
	if err != nil {
		t.Fatalf("ResyncEach: %v", err)
	}
	return changed
}

func mustApply(t testingT, tab *Table, e Entry, now time.Time) Result {
	t.Helper()
	result, err := tab.Apply(e, now)
	if err != nil {
		t.Fatalf("Apply(%s %s): %v", e.Kind, e.Prefix, err)
	}
	return result
}

func mustMerge(t testingT, tab *Table, e Entry, now time.Time) {
	t.Helper()
	if _, err := tab.Merge(e, now); err != nil {
		t.Fatalf("Merge(%s %s of %s): %v", e.Kind, e.Prefix, e.Origin, err)
	}
}

func mustLoad(t testingT, tab *Table, entries ...Entry) {
	t.Helper()
	for _, e := range entries {
		if _, err := tab.Load(e); err != nil {
			t.Fatalf("Load(%s %s of %s): %v", e.Kind, e.Prefix, e.Origin, err)
		}
	}
}

func mustSetNever(t testingT, tab *Table, now time.Time, rules ...Never) {
	t.Helper()
	if err := tab.SetNever(rules, now); err != nil {
		t.Fatalf("SetNever(%v): %v", rules, err)
	}
}

func mustSetFeed(t testingT, tab *Table, feed FeedList, now time.Time) FeedInfo {
	t.Helper()
	info, err := tab.SetFeed(feed, now)
	if err != nil {
		t.Fatalf("SetFeed(%s): %v", feed.Name, err)
	}
	return info
}

func mustAdd(t testingT, set *Prefixes, p netip.Prefix) {
	t.Helper()
	if err := set.Add(p); err != nil {
		t.Fatalf("Add(%s): %v", p, err)
	}
}

// wantEqual checks that got, which the parameter what describes, is equal to want.
func wantEqual[T any](t testingT, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{}), cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s mismatch (-want +got):\n%s", what, diff)
	}
}

// wantError checks that the operation that the parameter what describes has failed with the given error.
func wantError(t testingT, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s returned %v, want %v", what, err, want)
	}
}

// wantErrorAs checks that an operation has failed with an error of type E, and returns that error.
func wantErrorAs[E error](t testingT, what string, err error) E {
	t.Helper()
	typed, ok := errors.AsType[E](err)
	if !ok {
		t.Fatalf("%s returned %v, want a %T", what, err, typed)
	}
	return typed
}

// wantKernelScope checks which ports the Sink closes to an address.
func wantKernelScope(t testingT, sink *fakeSink, addr string, now time.Time, want Scope) {
	t.Helper()
	if got := sink.scope(netip.MustParseAddr(addr), now); got != want {
		t.Errorf("ports that the kernel closes to %s at %s = %s, want %s", addr, now, got, want)
	}
}

// wantDecidedScope checks which ports the table decides to close to an address.
func wantDecidedScope(t testingT, tab *Table, addr string, now time.Time, want Scope) {
	t.Helper()
	if d := tab.Decide(mustPrefix(addr), now); d.Scope != want || d.Drop != (want != ScopeNone) {
		t.Errorf("Decide(%s) at %s = %+v, want scope %s", addr, now, d, want)
	}
}

// wantRuleCount checks how many rules the Sink holds.
func wantRuleCount(t testingT, sink *fakeSink, want int) {
	t.Helper()
	if len(sink.set) != want {
		t.Errorf("the kernel holds %d rules, want %d: %v", len(sink.set), want, sink.set)
	}
}

// decidingEntry returns the entry that determined d, and ends the test if there is none.
func decidingEntry(t testingT, d Decision) Entry {
	t.Helper()
	if d.By == nil {
		t.Fatalf("decision = %+v, want one that names an entry", d)
	}
	return *d.By
}

// ruleSeq is the type of the iterator that batchSink.SetMany receives.
type ruleSeq = func(yield func(p netip.Prefix, scope uint8, until time.Time) bool)

// hostAddr returns a different IPv4 address for each i, starting at 198.51.0.1.
func hostAddr(i int) string { return fmt.Sprintf("198.51.%d.%d", i/250, 1+i%250) }

// fromPeer returns e as if the given peer had created it at the given time.
func fromPeer(e Entry, origin string, seq uint64, at time.Time) Entry {
	e = createdBy(e, origin, at)
	e.Seq = seq
	e.Stamp += Stamp(seq)
	e.setEpoch(7)
	return e
}

// fakePeer is another node of the cluster, which numbers its entries from 1.
type fakePeer struct {
	name string
	seq  uint64
}

// create returns e as the peer's next entry, created at the given time.
func (p *fakePeer) create(e Entry, at time.Time) Entry {
	p.seq++
	return fromPeer(e, p.name, p.seq, at)
}

// setEpoch sets the epoch of e, using the matching ListEpoch for a DNSBL-only block.
func (e *Entry) setEpoch(epoch uint64) {
	e.Epoch = epoch
	if e.List != 0 {
		e.Epoch = ListEpoch(epoch)
	}
}

// eachOf returns a callback for ResyncEach that yields the given rules.
func eachOf(rules []Enforced) func(func(Enforced) bool) error {
	return func(yield func(Enforced) bool) error {
		slices.Values(rules)(yield)
		return nil
	}
}
