package block

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// referenceModel is a reference implementation of the precedence rules in the package comment, on plain lists.
type referenceModel struct {
	entries   []Entry
	never     []Never
	feed      *FeedList
	rejecting map[uint16]bool // the DNSBLs whose blocks apply
}

// scope returns the ports that are closed to addr. A manual block of the MX ports has no effect on the other ports.
func (m *referenceModel) scope(addr netip.Addr, now time.Time) Scope {
	entries := m.currentEntries(addr)
	mx := m.scopeFrom(entries, addr, now) & ScopeMX

	isManualMXBlock := func(e Entry) bool { return e.Kind == Block && !e.Automatic() && e.Scope == ScopeMX }
	return mx | m.scopeFrom(slices.DeleteFunc(entries, isManualMXBlock), addr, now)
}

// scopeFrom returns the scope that the entry with the highest precedence gives to addr.
func (m *referenceModel) scopeFrom(entries []Entry, addr netip.Addr, now time.Time) Scope {
	// Apply the never-block rules. Of the sender rules that are limited to some ports, the widest one counts.
	isSender := false
	var portLimited Never
	for _, rule := range m.never {
		switch {
		case !rule.Prefix.Contains(addr):
		case !rule.Sender:
			return ScopeNone
		case rule.Ports == 0:
			isSender = true
		case portLimited.Ports == 0 || rule.Prefix.Bits() < portLimited.Prefix.Bits():
			portLimited = rule
		}
	}

	// Find the manual entry that takes precedence, and the widest scope of the automatic blocks.
	var manual *Entry
	automatic := ScopeNone
	for _, e := range entries {
		isExpired := !e.Until.IsZero() && !e.Until.After(now)
		isCancelled := slices.ContainsFunc(entries, func(other Entry) bool { return referenceCancels(other, e) })
		isSingleHost := e.Prefix.IsSingleIP() || e.Prefix.Bits() >= 64

		switch {
		case isExpired, isCancelled, e.Kind == Clear, e.Kind == Disallow:
		case e.IsImported() && (isSender || portLimited.Ports&e.Scope != 0):
			automatic = max(automatic, e.Scope)
		case !e.Automatic():
			if manual == nil || referenceOverrides(e, *manual) {
				manual = &e
			}
		case isSingleHost || e.Origin == "mx1": // a peer cannot block a network automatically
			automatic = max(automatic, e.Scope)
		}
	}
	if m.feedBlocks(addr, entries, now) {
		automatic = max(automatic, ScopeMX)
	}

	// A manual entry decides. Otherwise, the automatic blocks apply to the ports that no sender rule keeps open.
	switch {
	case manual != nil && manual.Kind == Block:
		return manual.Scope
	case manual != nil, isSender:
		return ScopeNone
	}
	return automatic &^ portLimited.Ports
}

// currentEntries returns the newest version of each entry that covers addr, without blocks for unused DNSBLs.
func (m *referenceModel) currentEntries(addr netip.Addr) []Entry {
	newest := map[string]Entry{}
	for _, e := range m.entries {
		isUnused := e.List != 0 && !m.rejecting[e.List]
		if isUnused || !e.Prefix.Contains(addr) {
			continue
		}

		key := fmt.Sprint(e.Origin, e.Prefix, e.Kind, e.Automatic(), e.List)
		old := newest[key]
		isNewer := e.Stamp > old.Stamp || (e.Stamp == old.Stamp && e.Seq > old.Seq)
		if isNewer {
			newest[key] = e
		}
	}
	return slices.Collect(maps.Values(newest))
}

// feedBlocks reports whether the feed blocks addr, given the entries that cover that address.
func (m *referenceModel) feedBlocks(addr netip.Addr, entries []Entry, now time.Time) bool {
	if m.feed == nil || !m.feed.Until.After(now) {
		return false
	}

	isUnblocked := slices.ContainsFunc(entries, func(e Entry) bool {
		return e.Kind == Clear && e.Stamp >= StampAt(m.feed.Since)
	})
	return containsAddr(&m.feed.List, addr) && !containsAddr(&m.feed.Known, addr) && !isUnblocked
}

// referenceCancels reports whether a cancels b for an address that both cover.
func referenceCancels(a, b Entry) bool {
	switch {
	case a.Kind == Clear && b.Kind == Block:
		inGracePeriod := b.Automatic() && StampAt(a.Until) > b.Stamp
		return a.Stamp >= b.Stamp || inGracePeriod
	case a.Kind == Disallow && b.Kind == Allow:
		return a.Stamp >= b.Stamp && a.Prefix == b.Prefix
	}
	return false
}

// referenceOverrides reports whether the manual entry a takes precedence over the manual entry b.
func referenceOverrides(a, b Entry) bool {
	switch {
	case a.Prefix.Bits() != b.Prefix.Bits():
		return a.Prefix.Bits() > b.Prefix.Bits()
	case a.Stamp != b.Stamp:
		return a.Stamp > b.Stamp
	}
	return a.Kind == Allow
}

// containsAddr reports whether a prefix in set contains addr, using a linear search.
func containsAddr(set *Prefixes, addr netip.Addr) bool {
	for p := range set.Each {
		if p.Contains(addr) {
			return true
		}
	}
	return false
}

// drawFeed generates a random feed in the same small address range as drawEntry.
func drawFeed(t *rapid.T, now time.Time) FeedList {
	minutes := rapid.IntRange(1, 90).Draw(t, "minutes")
	feed := FeedList{Name: "drop", Until: now.Add(time.Duration(minutes) * time.Minute)}

	networks := []string{"198.48.0.0/13", "198.51.0.0/16", "198.51.100.0/24", "2001:db8::/32", "2001:db8:1:1::/64"}
	for _, p := range slices.Concat(probeAddrs, networks) {
		switch rapid.SampledFrom([]string{"listed", "listed", "known", "none", "none", "none"}).Draw(t, p) {
		case "listed":
			mustAdd(t, &feed.List, mustPrefix(p))
		case "known":
			mustAdd(t, &feed.Known, mustPrefix(p))
		}
	}

	// The table shares the sets with the model, so they must not change later.
	feed.List.sort()
	feed.Known.sort()
	return feed
}

// drawNeverRules generates random never-block rules in the same small address range as drawEntry.
func drawNeverRules(t *rapid.T) (rules []Never) {
	for _, p := range []string{"198.51.100.1/32", "198.51.100.0/28", "2001:db8:1:1::1/128", "2001:db8:1::/48"} {
		if !rapid.Bool().Draw(t, p) {
			continue
		}

		rule := Never{Prefix: mustPrefix(p), Rule: "test", Sender: rapid.Bool().Draw(t, "sender")}
		if rule.Sender {
			rule.Ports = rapid.SampledFrom([]Scope{0, ScopeMX, ScopeSubmission}).Draw(t, "ports")
		}
		rules = append(rules, rule)
	}
	return rules
}

// drawEntry generates a random entry in a small address range, so that many entries overlap.
func drawEntry(t *rapid.T, now time.Time) Entry {
	prefixes := []string{
		"198.51.0.0/16", "198.51.100.0/24", "198.51.100.0/28",
		"198.51.100.1/32", "198.51.100.2/32", "198.51.100.200/32",
		"2001:db8::/32", "2001:db8:1::/48", "2001:db8:1:1::/64", "2001:db8:1:2::/64", "2001:db8:1:1::/80",
		"2001:db8:1:1::1/128", "2001:db8:1:2::1/128",
	}
	prefix := rapid.SampledFrom(prefixes).Draw(t, "prefix")
	kind := rapid.SampledFrom([]Kind{Block, Allow, Clear, Disallow}).Draw(t, "kind")
	minutes := rapid.IntRange(1, 90).Draw(t, "minutes")
	e := Entry{Prefix: netip.MustParsePrefix(prefix), Kind: kind, Since: now, Hits: 1}
	duration := time.Duration(minutes) * time.Minute

	switch e.Kind {
	case Block:
		e.Cause = rapid.SampledFrom([]Cause{Dictionary, AuthBrute, Manual, DNSBL}).Draw(t, "cause")
		if e.Cause == Manual && !rapid.Bool().Draw(t, "imported") {
			e.Hits = 0
		}
		if e.Cause == DNSBL {
			e.List = uint16(rapid.IntRange(0, 3).Draw(t, "list"))
		}
		if e.Automatic() && e.List == 0 {
			e.Grounds = rapid.SampledFrom([]Grounds{"", "a", "b", "\x00\x01"}).Draw(t, "grounds")
		}
		e.Scope = e.Cause.Scope()
		if e.Cause == Manual && rapid.Bool().Draw(t, "only MX") {
			e.Scope = ScopeMX
		}
		e.Until = now.Add(duration)
		if e.Cause == Manual && duration > time.Hour {
			e.Until = time.Time{}
		}
	case Clear:
		e.Until = now.Add(duration)
	case Allow:
		e.Cause = Manual
	}
	return e
}

// probeAddrs lie inside and around the prefixes that drawEntry generates.
var probeAddrs = []string{
	"198.51.100.1", "198.51.100.2", "198.51.100.9", "198.51.100.200", "198.51.100.77", "198.51.7.7", "198.52.0.1",
	"2001:db8:1:1::1", "2001:db8:1:1::2", "2001:db8:1:1:8000::", "2001:db8:1:2::1", "2001:db8:1:2::2",
	"2001:db8:1:3::1", "2001:db8:9::1", "2001:db9::1",
}

// modelRun applies the same random changes to a table and to the reference model.
type modelRun struct {
	tab   *Table
	sink  *fakeSink
	model referenceModel
	now   time.Time

	peerSeq   uint64 // sequence number of the peer's last entry
	peerStamp Stamp  // timestamp of the peer's last entry
}

// modelSteps are the possible changes. The repeated ones are more likely.
var modelSteps = []string{
	"never-block rules", "restart", "peer entry", "peer entry",
	"own entry", "own entry", "own entry", "own entry", "own entry", "own entry",
	"set feed", "remove feed", "DNSBLs",
}

// step lets up to 20 minutes pass, and makes one random change.
func (r *modelRun) step(t *rapid.T) {
	seconds := rapid.IntRange(1, 20*60).Draw(t, "seconds")
	r.now = r.now.Add(time.Duration(seconds) * time.Second)

	switch rapid.SampledFrom(modelSteps).Draw(t, "step") {
	case "never-block rules":
		r.model.never = drawNeverRules(t)
		mustSetNever(t, r.tab, r.now, r.model.never...)
	case "restart":
		r.restart(t)
	case "peer entry":
		r.mergePeerEntry(t)
	case "set feed":
		feed := drawFeed(t, r.now)
		feed.Since = mustSetFeed(t, r.tab, feed, r.now).Since
		r.model.feed = &feed
	case "remove feed":
		if _, err := r.tab.RemoveFeed("drop", r.now); err != nil {
			t.Fatal(err)
		}
		r.model.feed = nil
	case "DNSBLs":
		r.model.rejecting = map[uint16]bool{}
		for _, list := range []uint16{1, 2, 3} {
			if rapid.Bool().Draw(t, "rejects") {
				r.model.rejecting[list] = true
			}
		}
		r.setRejectingLists()
	case "own entry":
		r.applyOwnEntry(t)
	}

	r.tab.Expire(r.now)
}

func (r *modelRun) setRejectingLists() {
	r.tab.SetRejectingLists(slices.Collect(maps.Keys(r.model.rejecting)), r.now)
}

// restart loads the stored entries into a new table, while the kernel keeps its state.
func (r *modelRun) restart(t *rapid.T) {
	r.tab = New(Options{Origin: "mx1", Sink: r.sink})
	mustSetNever(t, r.tab, r.now, r.model.never...)
	mustLoad(t, r.tab, r.model.entries...)
	if r.model.feed != nil {
		if err := r.tab.LoadFeed(*r.model.feed); err != nil {
			t.Fatal(err)
		}
	}

	r.setRejectingLists()
	mustResync(t, r.tab, r.sink, r.now)
}

func (r *modelRun) mergePeerEntry(t *rapid.T) {
	// Entries may arrive late, but those of one node arrive in order.
	age := time.Duration(rapid.IntRange(0, 3600).Draw(t, "age")) * time.Second
	r.peerStamp = max(r.peerStamp+1, StampAt(r.now.Add(-age)))
	r.peerSeq++

	e := drawEntry(t, r.now)
	e.Origin = "mx2"
	e.Stamp = r.peerStamp
	e.Seq = r.peerSeq
	e.setEpoch(0)
	if checkWidth(e.Prefix, e.Automatic()) != nil {
		return
	}

	mustMerge(t, r.tab, e, r.now)
	r.model.entries = append(r.model.entries, e)
}

func (r *modelRun) applyOwnEntry(t *rapid.T) {
	result, err := r.tab.Apply(drawEntry(t, r.now), r.now)
	if err == nil {
		r.model.entries = append(r.model.entries, result.Entry)
		return
	}

	_, isNever := errors.AsType[*NeverError](err)
	_, isHeld := errors.AsType[*HeldError](err)
	_, isCovered := errors.AsType[*CoveredError](err)
	if !isNever && !isHeld && !isCovered && !errors.Is(err, ErrPrefix) {
		t.Fatalf("Apply returned %v, want success, a NeverError, a HeldError, a CoveredError or ErrPrefix", err)
	}
}

// check compares the counts with a recount, and the decisions and the Sink with the model.
func (r *modelRun) check(t *rapid.T) {
	counts := r.tab.Count(r.now)
	r.tab.counter.stale = true // forces a full recount
	if recounted := r.tab.Count(r.now); !reflect.DeepEqual(counts, recounted) {
		t.Fatalf("incremental counts = %+v, want those of a full recount, %+v", counts, recounted)
	}
	checkCounts(t, r.tab, counts, r.now)

	for _, addr := range probeAddrs {
		want := r.model.scope(netip.MustParseAddr(addr), r.now)
		wantDecidedScope(t, r.tab, addr, r.now, want)
		wantKernelScope(t, r.sink, addr, r.now, want)
		if t.Failed() {
			entries := r.tab.CoveringEntries(mustPrefix(addr))
			t.Fatalf("the table differs from the model for %s\nentries: %+v\nkernel: %v", addr, entries, r.sink.set)
		}
	}
}

// TestDecisionAndSinkMatchReferenceModel runs random sequences of local entries, peer entries, expiry, rule changes and
// restarts. After each step, both the decision and the Sink must agree with the model for every probe address.
func TestDecisionAndSinkMatchReferenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sink := newFakeSink()
		run := modelRun{tab: New(Options{Origin: "mx1", Sink: sink}), sink: sink, now: t0, peerSeq: 1 << 20}

		for range rapid.IntRange(1, 25).Draw(t, "steps") {
			run.step(t)
			run.check(t)
		}
	})
}

// TestMXBlockNeverChangesOtherPorts gives two tables the same random history, except that only one of them gets the
// manual blocks of the MX ports. Both must close the other ports to the same addresses. Unlike the reference model,
// this also covers the entries that Apply omits, rejects or replaces.
func TestMXBlockNeverChangesOtherPorts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sink := newFakeSink()
		with := New(Options{Origin: "mx1", Sink: sink})
		without := New(Options{Origin: "mx1"})
		rules := drawNeverRules(t)
		mustSetNever(t, with, t0, rules...)
		mustSetNever(t, without, t0, rules...)

		now := t0
		for step := range rapid.IntRange(1, 40).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(1, 300).Draw(t, "seconds")) * time.Second)
			e := drawOverlappingEntry(t, now)
			tables := []*Table{with, without}
			if e.Kind == Block && !e.Automatic() && e.Scope == ScopeMX {
				tables = tables[:1]
			}

			// Apply omits an automatic block of the MX ports under a manual one. In the other table, that block
			// would lengthen this node's block for brute force. A peer's block does not.
			isFromPeer := e.Cause == Dictionary || !e.IsLift() && rapid.Bool().Draw(t, "from a peer")
			for _, tab := range tables {
				// The table rejects some entries. The ports are compared in any case.
				if isFromPeer {
					_, _ = tab.Merge(fromPeer(e, fmt.Sprint("peer", step), 1, now), now)
				} else {
					_, _ = tab.Apply(e, now)
				}
			}
			with.Expire(now)
			without.Expire(now)

			for _, addr := range probeAddrs {
				want := without.Decide(mustPrefix(addr), now).Scope & ScopeSubmission
				decided := with.Decide(mustPrefix(addr), now).Scope & ScopeSubmission
				enforced := sink.scope(netip.MustParseAddr(addr), now) & ScopeSubmission
				if decided != want || enforced != want {
					t.Fatalf("the closed login ports of %s are %s, and %s in the kernel; want %s\nentries: %+v",
						addr, decided, enforced, want, with.CoveringEntries(mustPrefix(addr)))
				}
			}
		}
	})
}

// drawOverlappingEntry generates a block, an allow, an unblock or a lift for one of a few nested prefixes.
func drawOverlappingEntry(t *rapid.T, now time.Time) Entry {
	prefixes := []string{"198.51.100.0/24", "198.51.100.2/32", "2001:db8:1::/48", "2001:db8:1:1::/64"}
	prefix := rapid.SampledFrom(prefixes).Draw(t, "prefix")
	duration := time.Duration(rapid.IntRange(1, 90).Draw(t, "minutes")) * time.Minute
	until := now.Add(duration)

	return rapid.SampledFrom([]Entry{
		manualMXBlock(prefix, until),
		manualMXBlock(prefix, forever),
		manualBlock(prefix, until),
		autoBlock(prefix, AuthBrute, duration, now),
		autoBlock(prefix, Dictionary, duration, now),
		manualAllow(prefix, until),
		manualUnblock(prefix, noGracePeriod),
		NewLift(mustPrefix(prefix), AuthBrute, ScopeAll, ""),
	}).Draw(t, "entry")
}
