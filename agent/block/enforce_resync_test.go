package block

import (
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// largeFeed returns a feed of 198.51.100.0/24 and several batches of addresses in 198.18.0.0/16.
func largeFeed(t *testing.T) FeedList {
	t.Helper()

	feed := FeedList{Name: "drop", Since: t0, Until: t0.Add(time.Hour)}
	mustAdd(t, &feed.List, mustPrefix("198.51.100.0/24"))
	for i := range 3 * lockBatchSize {
		mustAdd(t, &feed.List, nthIPv4(i))
	}
	return feed
}

// mxRule returns a kernel rule that closes the MX ports to a prefix.
func mxRule(prefix string, until time.Time) Enforced {
	return Enforced{Prefix: mustPrefix(prefix), Scope: uint8(ScopeMX), Until: until}
}

// The table is unlocked between the steps of a resync, and the resync undoes no change that is made meanwhile.
func TestResyncKeepsConcurrentChanges(t *testing.T) {
	tab, sink := newTable(t)
	mustSetFeed(t, tab, largeFeed(t), t0)
	mustApply(t, tab, autoBlock("203.0.113.2", Dictionary, time.Minute, t0), t0)

	// The kernel lacks some rules and has some wrong ones. The wrong ones come first, so the resync has found them
	// before the changes are made.
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.51.100.0/24", "203.0.113.2"} {
		delete(sink.set, mustPrefix(p))
	}
	wrong := []Enforced{
		mxRule("198.18.0.1", t0.Add(time.Minute)),
		mxRule("203.0.113.1", t0.Add(time.Hour)),
		mxRule("203.0.113.9", t0.Add(time.Hour)),
	}
	kernel := slices.Concat(wrong, sink.all())
	for _, rule := range wrong {
		sink.set[rule.Prefix] = rule
	}

	// After the resync has read the kernel, and before it writes, an operator makes changes and a block expires.
	readAndChange := func(yield func(Enforced) bool) error {
		for _, rule := range kernel {
			if !yield(rule) {
				break
			}
		}

		for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.51.100.7"} {
			mustApply(t, tab, manualUnblock(p, noGracePeriod), t0.Add(time.Second))
		}
		mustApply(t, tab, manualBlock("203.0.113.1", forever), t0.Add(time.Second))
		tab.Expire(t0.Add(2 * time.Minute))
		return nil
	}
	if _, err := tab.ResyncEach(readAndChange, t0, removeOrphans); err != nil {
		t.Fatal(err)
	}

	for addr, want := range map[string]Scope{
		"198.18.0.1":   ScopeNone, // unblocked meanwhile
		"198.18.0.2":   ScopeNone, // unblocked meanwhile
		"198.18.0.3":   ScopeMX,   // restored
		"198.51.100.7": ScopeNone, // unblocked meanwhile
		"198.51.100.8": ScopeMX,   // restored with its network
		"203.0.113.1":  ScopeAll,  // blocked meanwhile
		"203.0.113.2":  ScopeNone, // expired meanwhile
		"203.0.113.9":  ScopeNone, // an orphan
	} {
		wantKernelScope(t, sink, addr, t0, want)
	}
}

// batchSizeSink records the largest number of rules that were written with the table locked.
type batchSizeSink struct {
	discardBatchSink
	largest int
}

func (s *batchSizeSink) SetMany(hint int, entries ruleSeq, failed func(netip.Prefix, error)) {
	before := s.written
	s.discardBatchSink.SetMany(hint, entries, failed)
	s.largest = max(s.largest, s.written-before)
}

func TestFeedIsWrittenInSmallBatches(t *testing.T) {
	sink := new(batchSizeSink)
	tab := New(Options{Origin: "mx1", Sink: sink})
	feed := largeFeed(t)

	mustSetFeed(t, tab, feed, t0)
	if _, err := resync(tab, nil, t0, keepOrphans); err != nil {
		t.Fatal(err)
	}

	wantEqual(t, "rules written by SetFeed and a resync", sink.written, 2*feed.List.Len())
	if sink.largest > lockBatchSize {
		t.Errorf("the largest batch had %d rules, want at most %d", sink.largest, lockBatchSize)
	}
}

// A restarted agent knows the names of its feeds but not yet their contents. It takes them from the rules that the
// previous process left in the kernel, so that the first resync does not remove those.
func TestAdoptedFeedsKeepKernelRules(t *testing.T) {
	large := largeFeed(t)
	mustAdd(t, &large.Known, mustPrefix("198.51.100.5"))
	small := FeedList{Name: "small", Since: t0}
	mustAdd(t, &small.List, mustPrefix("192.0.2.1"))

	for name, feeds := range map[string][]FeedList{
		"names only":    {{Name: "drop"}, {Name: "small"}},
		"with metadata": {{Name: "small", Since: t0}, {Name: "drop", Since: t0, Until: large.Until}},
		"mixed":         {{Name: "small"}, {Name: "drop", Since: t0, Until: large.Until}},
	} {
		t.Run(name, func(t *testing.T) {
			// The previous process leaves its rules in the kernel, and one that nothing explains.
			previous, sink := newTable(t)
			mustSetFeed(t, previous, large, t0)
			mustSetFeed(t, previous, small, t0)
			mustApply(t, previous, manualUnblock("198.51.100.6", noGracePeriod), t0.Add(time.Second))
			mustApply(t, previous, autoBlock("203.0.113.1", Dictionary, time.Hour, t0), t0)
			wantRules := maps.Clone(sink.set)
			orphan := Enforced{mustPrefix("203.0.113.9"), uint8(ScopeAll), large.Until}
			sink.set[orphan.Prefix] = orphan

			// The new process adopts the feeds and resyncs.
			now := t0.Add(time.Minute)
			tab := New(Options{Origin: "mx1", Sink: sink})
			mustLoad(t, tab, previous.Drain()...)
			if err := tab.AdoptFeeds(feeds, eachOf(sink.all()), now); err != nil {
				t.Fatalf("AdoptFeeds: %v", err)
			}
			mustResync(t, tab, sink, now)

			wantEqual(t, "rules in the kernel", sink.set, wantRules)
			const otherBlocks = 2 // the small feed and the automatic block
			wantEqual(t, "Counts.Blocks", tab.Count(now).Blocks, large.List.Len()+otherBlocks)

			wantFeeds := map[string]string{"192.0.2.1": "small", "198.18.0.1": "drop", "198.51.100.9": "drop"}
			for addr, feed := range wantFeeds {
				wantDecidedScope(t, tab, addr, now, ScopeMX)
				decision := tab.Decide(mustPrefix(addr), now)
				wantEqual(t, "feed that blocks "+addr, decidingEntry(t, decision).Reason, feed)
			}
		})
	}
}

func TestResyncRemovesUnknownPrefixesOnlyOnRequest(t *testing.T) {
	const blocked, unblocked, unknown, exempt = "198.51.100.1", "198.51.100.2", "198.51.100.3", "127.0.0.1"
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock(blocked, Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualUnblock(unblocked, t0.Add(time.Hour)), t0)

	rulesFor := func(addrs ...string) map[netip.Prefix]Enforced {
		rules := map[netip.Prefix]Enforced{}
		for _, addr := range addrs {
			rules[mustPrefix(addr)] = mxRule(addr, t0.Add(time.Hour))
		}
		return rules
	}
	sink.set = rulesFor(unblocked, unknown, exempt)

	if _, err := resync(tab, sink.all(), t0, keepOrphans); err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "rules after a resync that keeps orphans", sink.set, rulesFor(blocked, unknown))

	changes := mustResync(t, tab, sink, t0)
	wantEqual(t, "changes by a resync that removes orphans", changes, 1)
	wantEqual(t, "rules after a resync that removes orphans", sink.set, rulesFor(blocked))

	changes = mustResync(t, tab, sink, t0)
	wantEqual(t, "changes to an up-to-date Sink", changes, 0)
}

func TestResyncCorrectsExpiry(t *testing.T) {
	for _, wrong := range []time.Time{t0.Add(time.Hour), t0.Add(5 * time.Hour), forever} {
		tab, sink := newTable(t)
		mustApply(t, tab, autoBlock(hostAddr(1), Dictionary, 3*time.Hour, t0), t0)
		sink.set[mustPrefix(hostAddr(1))] = mxRule(hostAddr(1), wrong)

		mustResync(t, tab, sink, t0)

		wantKernelScope(t, sink, hostAddr(1), t0.Add(2*time.Hour), ScopeMX)
		wantKernelScope(t, sink, hostAddr(1), t0.Add(4*time.Hour), ScopeNone)
	}
}

func TestMayHaveOrphans(t *testing.T) {
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock(hostAddr(1), Dictionary, time.Hour, t0), t0)
	wantEqual(t, "before a resync", tab.MayHaveOrphans(), true)

	resyncKeepingOrphans := func() {
		t.Helper()
		if _, err := resync(tab, sink.all(), t0, keepOrphans); err != nil {
			t.Fatal(err)
		}
	}
	resyncKeepingOrphans()
	wantEqual(t, "after a resync that has found none", tab.MayHaveOrphans(), false)

	sink.set[mustPrefix(hostAddr(2))] = mxRule(hostAddr(2), t0.Add(time.Hour))
	resyncKeepingOrphans()
	wantEqual(t, "after a resync that has kept one", tab.MayHaveOrphans(), true)

	mustResync(t, tab, sink, t0)
	wantEqual(t, "after a resync that has removed it", tab.MayHaveOrphans(), false)

	if err := tab.LoadFeed(FeedList{Name: "drop", Since: t0}); err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "after loading a feed", tab.MayHaveOrphans(), true)

	unreadable := func(func(Enforced) bool) error { return ErrFull }
	if _, err := tab.ResyncEach(unreadable, t0, keepOrphans); err == nil {
		t.Fatal("ResyncEach has ignored an error")
	}
	wantEqual(t, "after a resync that has failed", tab.MayHaveOrphans(), true)
}
