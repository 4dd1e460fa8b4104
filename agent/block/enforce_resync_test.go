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
	f := FeedList{Name: "drop", Since: t0, Until: t0.Add(time.Hour)}
	f.List.add(newPrefixKey(mustPrefix("198.51.100.0/24")))
	for i := range 3 * lockBatchSize {
		f.List.add(newPrefixKey(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)))
	}
	return f
}

func eachOf(rules []Enforced) func(func(Enforced) bool) error {
	return func(yield func(Enforced) bool) error {
		slices.Values(rules)(yield)
		return nil
	}
}

// The table is unlocked between the steps of a resync, and the resync undoes no change that is made meanwhile.
func TestResyncKeepsConcurrentChanges(t *testing.T) {
	tab, s := newTable(t)
	if _, err := tab.SetFeed(largeFeed(t), t0); err != nil {
		t.Fatal(err)
	}
	mustApply(t, tab, autoBlock("203.0.113.2", Dictionary, time.Minute, t0), t0)
	// These rules come first, so the resync has found them to be wrong before the changes are made.
	kernel := []Enforced{
		{mustPrefix("198.18.0.1"), 1, t0.Add(time.Minute)}, {mustPrefix("203.0.113.1"), 1, t0.Add(time.Hour)}, {mustPrefix("203.0.113.9"), 1, t0.Add(time.Hour)},
	}
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.51.100.0/24", "203.0.113.2"} {
		delete(s.set, mustPrefix(p))
	}
	kernel = append(kernel, s.all()...)
	for _, e := range kernel[:3] {
		s.set[e.Prefix] = e
	}
	later := t0.Add(2 * time.Minute)
	_, err := tab.ResyncEach(func(yield func(Enforced) bool) error {
		slices.Values(kernel)(yield)
		for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.51.100.7"} {
			mustApply(t, tab, Entry{Prefix: mustPrefix(p), Kind: Clear}, t0.Add(time.Second))
		}
		mustApply(t, tab, manualBlock("203.0.113.1", time.Time{}), t0.Add(time.Second))
		tab.Expire(later)
		return nil
	}, t0, true)
	if err != nil {
		t.Fatal(err)
	}
	for a, want := range map[string]Scope{
		"198.18.0.1": ScopeNone, "198.18.0.2": ScopeNone, "198.51.100.7": ScopeNone, "203.0.113.2": ScopeNone, "203.0.113.9": ScopeNone,
		"198.18.0.3": ScopeMX, "198.51.100.8": ScopeMX, "203.0.113.1": ScopeAll,
	} {
		if got := s.scope(netip.MustParseAddr(a), t0); got != want {
			t.Errorf("%s: the kernel blocks %q, want %q", a, got, want)
		}
	}
}

// batchSizeSink records the largest number of rules that were written with the table locked.
type batchSizeSink struct {
	discardBatchSink
	largest int
}

func (s *batchSizeSink) SetMany(hint int, entries func(yield func(netip.Prefix, uint8, time.Time) bool), failed func(netip.Prefix, error)) {
	before := s.n
	s.discardBatchSink.SetMany(hint, entries, failed)
	s.largest = max(s.largest, s.n-before)
}

func TestFeedIsWrittenInSmallBatches(t *testing.T) {
	s := new(batchSizeSink)
	feed := largeFeed(t)
	tab := New(Options{Origin: "mx1", Sink: s})
	if _, err := tab.SetFeed(feed, t0); err != nil {
		t.Fatal(err)
	}
	if _, err := resync(tab, nil, t0, false); err != nil || s.n != 2*feed.List.Len() || s.largest > lockBatchSize {
		t.Errorf("%d rules were written, up to %d at a time; %v", s.n, s.largest, err)
	}
}

func TestAdoptedFeedsKeepKernelRules(t *testing.T) {
	large := largeFeed(t)
	small := FeedList{Name: "small", Since: t0}
	large.Known.add(newPrefixKey(mustPrefix("198.51.100.5")))
	small.List.add(newPrefixKey(mustPrefix("192.0.2.1")))
	for name, feeds := range map[string][]FeedList{
		"names only":    {{Name: "drop"}, {Name: "small"}},
		"with metadata": {{Name: "small", Since: t0}, {Name: "drop", Since: t0, Until: large.Until}},
		"mixed":         {{Name: "small"}, {Name: "drop", Since: t0, Until: large.Until}},
	} {
		t.Run(name, func(t *testing.T) {
			old, s := newTable(t)
			for _, f := range []FeedList{large, small} {
				if _, err := old.SetFeed(f, t0); err != nil {
					t.Fatal(err)
				}
			}
			mustApply(t, old, Entry{Prefix: mustPrefix("198.51.100.6"), Kind: Clear}, t0.Add(time.Second))
			mustApply(t, old, autoBlock("203.0.113.1", Dictionary, time.Hour, t0), t0)
			want := maps.Clone(s.set)
			now := t0.Add(time.Minute)
			s.set[mustPrefix("203.0.113.9")] = Enforced{mustPrefix("203.0.113.9"), 3, large.Until} // stale

			tab := New(Options{Origin: "mx1", Sink: s})
			for _, e := range old.Drain() {
				if _, err := tab.Load(e); err != nil {
					t.Fatal(err)
				}
			}
			if err := tab.AdoptFeeds(feeds, eachOf(s.all()), now); err != nil {
				t.Fatal(err)
			}
			if _, err := resync(tab, s.all(), now, true); err != nil || !maps.Equal(s.set, want) {
				t.Errorf("the kernel has %d rules, want %d; %v", len(s.set), len(want), err)
			}
			for a, feed := range map[string]string{"192.0.2.1": "small", "198.18.0.1": "drop", "198.51.100.9": "drop"} {
				if d := tab.Decide(mustPrefix(a), now); !d.Drop || d.By.Reason != feed {
					t.Errorf("%s: %+v", a, d)
				}
			}
			if n := tab.Count(now).Blocks; n != large.List.Len()+2 {
				t.Errorf("%d blocks", n)
			}
		})
	}
}

// If nothing drains the journal, as while the disk hangs, it stays bounded and no entry is lost.
func TestJournalIsBounded(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	mustApply(t, tab, manualBlock("192.0.2.1", time.Time{}), t0)
	e := autoBlock("192.0.2.2", Dictionary, time.Hour, t0)
	for range maxJournalExcess + 10 {
		e.Hits++
		mustApply(t, tab, e, t0)
	}
	if list := tab.Drain(); len(list) != 2 || list[0].Cause != Manual || list[1].Hits != e.Hits {
		t.Errorf("Drain returned %d entries", len(list))
	}
	mustApply(t, tab, e, t0)
	if n := len(tab.Drain()); n != 1 {
		t.Errorf("the next Drain returned %d entries", n)
	}
}
