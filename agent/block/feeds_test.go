package block

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

// discardBatchSink is a batchSink that only counts the prefixes it is given.
type discardBatchSink struct{ n int }

func (s *discardBatchSink) Set(netip.Prefix, uint8, time.Time) error {
	s.n++
	return nil
}
func (s *discardBatchSink) Remove(netip.Prefix) error { return nil }

func (s *discardBatchSink) SetMany(_ int, entries func(yield func(netip.Prefix, uint8, time.Time) bool), _ func(netip.Prefix, error)) {
	entries(func(netip.Prefix, uint8, time.Time) bool {
		s.n++
		return true
	})
}

// BenchmarkFeed resyncs a feed of a million addresses, both with a kernel that already has it, as after a restart, and
// with an empty one. It reports the time per prefix.
func BenchmarkFeed(b *testing.B) {
	const n = 1_000_000
	r := rand.New(rand.NewPCG(1, 2))
	list := make([]netip.Prefix, n)
	for i := range list {
		list[i] = netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(11 + r.IntN(180)), byte(r.Uint32()), byte(r.Uint32()), byte(r.Uint32())}), 32)
	}
	for _, full := range []bool{true, false} {
		name := "empty"
		if full {
			name = "full"
		}
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				var s Prefixes
				for _, p := range list {
					if err := s.Add(p); err != nil {
						b.Fatal(err)
					}
				}
				sink := new(discardBatchSink)
				t := New(Options{Origin: "mx1", Sink: sink})
				if err := t.LoadFeed(FeedList{Name: "drop", Since: t0, Until: t0.Add(time.Hour), List: s}); err != nil {
					b.Fatal(err)
				}
				_, err := t.ResyncEach(func(yield func(Enforced) bool) error {
					for i := 0; full && i < n; i++ {
						yield(Enforced{list[i], uint8(ScopeMX), t0.Add(time.Hour)})
					}
					return nil
				}, t0, false)
				if err != nil || full == (sink.n > 0) {
					b.Fatal(err, sink.n)
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/prefix")
		})
	}
}

// TestSlowFeedLoadDoesNotRestoreExpiredEntries covers entries that expire while a large feed is being written. The
// older start time of the load must not put them back into the Sink.
func TestSlowFeedLoadDoesNotRestoreExpiredEntries(t *testing.T) {
	s := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: s})
	for _, e := range []Entry{
		{Prefix: mustPrefix("198.51.100.1"), Kind: Block, Cause: Manual, Scope: ScopeAll},
		{Prefix: mustPrefix("198.51.100.2"), Kind: Allow, Cause: Manual},
	} {
		e.Until = t0.Add(time.Minute)
		if _, err := tab.Apply(e, t0); err != nil {
			t.Fatal(err)
		}
	}
	later := t0.Add(2 * time.Minute)
	tab.Expire(later)
	feed := FeedList{Name: "drop", Until: t0.Add(time.Hour)}
	if err := feed.List.Add(netip.MustParsePrefix("198.51.100.0/24")); err != nil {
		t.Fatal(err)
	}
	if _, err := tab.SetFeed(feed, t0); err != nil {
		t.Fatal(err)
	}
	tab.Expire(later)
	for _, a := range []string{"198.51.100.1", "198.51.100.2", "198.51.100.3"} {
		want := tab.Decide(mustPrefix(a), later).Scope
		if got := s.scope(netip.MustParseAddr(a), later); got != want || want != ScopeMX {
			t.Errorf("%s: the table blocks %q, the kernel %q", a, want, got)
		}
	}
}

// TestDelayedApplyDoesNotRestoreExpiredEntries covers a command that was issued while the agent hung and is applied
// with an old time.
func TestDelayedApplyDoesNotRestoreExpiredEntries(t *testing.T) {
	s := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: s})
	if _, err := tab.Apply(Entry{Prefix: mustPrefix("198.51.100.2"), Kind: Allow, Cause: Manual, Until: t0.Add(time.Minute)}, t0); err != nil {
		t.Fatal(err)
	}
	later := t0.Add(2 * time.Minute)
	tab.Expire(later)
	if _, err := tab.Apply(Entry{Prefix: netip.MustParsePrefix("198.51.100.0/24"), Kind: Block, Cause: Manual, Scope: ScopeAll}, t0.Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	tab.Expire(later)
	if want, got := tab.Decide(mustPrefix("198.51.100.2"), later).Scope, s.scope(netip.MustParseAddr("198.51.100.2"), later); got != want || want != ScopeAll {
		t.Errorf("the table blocks %q, the kernel %q", want, got)
	}
}
