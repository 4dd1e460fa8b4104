package block

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

// discardBatchSink is a batchSink that only counts the prefixes it is given.
type discardBatchSink struct{ written int }

func (s *discardBatchSink) Set(netip.Prefix, uint8, time.Time) error {
	s.written++
	return nil
}

func (s *discardBatchSink) Remove(netip.Prefix) error { return nil }

func (s *discardBatchSink) SetMany(_ int, entries ruleSeq, _ func(netip.Prefix, error)) {
	entries(func(netip.Prefix, uint8, time.Time) bool {
		s.written++
		return true
	})
}

// randomHost returns a random IPv4 address between 11.0.0.0 and 190.255.255.255.
func randomHost(rng *rand.Rand) netip.Prefix {
	first := byte(11 + rng.IntN(180))
	return hostPrefix(first, byte(rng.Uint32()), byte(rng.Uint32()), byte(rng.Uint32()))
}

// BenchmarkFeed resyncs a feed of a million addresses, both with a kernel that already has it, as after a restart, and
// with an empty one. It reports the time per prefix.
func BenchmarkFeed(b *testing.B) {
	const size = 1_000_000
	rng := rand.New(rand.NewPCG(1, 2))
	rules := make([]Enforced, size)
	for i := range rules {
		rules[i] = Enforced{Prefix: randomHost(rng), Scope: uint8(ScopeMX), Until: t0.Add(time.Hour)}
	}

	for _, tt := range []struct {
		name       string
		kernel     []Enforced
		wantWrites bool
	}{
		{name: "full", kernel: rules, wantWrites: false},
		{name: "empty", kernel: nil, wantWrites: true},
	} {
		b.Run(tt.name, func(b *testing.B) {
			for b.Loop() {
				feed := FeedList{Name: "drop", Since: t0, Until: t0.Add(time.Hour)}
				for _, rule := range rules {
					if err := feed.List.Add(rule.Prefix); err != nil {
						b.Fatal(err)
					}
				}

				sink := new(discardBatchSink)
				tab := New(Options{Origin: "mx1", Sink: sink})
				if err := tab.LoadFeed(feed); err != nil {
					b.Fatal(err)
				}
				if _, err := resync(tab, tt.kernel, t0, keepOrphans); err != nil {
					b.Fatal(err)
				}
				wantEqual(b, "whether the resync wrote rules", sink.written > 0, tt.wantWrites)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/size, "ns/prefix")
		})
	}
}

// TestSlowFeedLoadDoesNotRestoreExpiredEntries covers entries that expire while a large feed is being written. The
// older start time of the load must not put them back into the Sink.
func TestSlowFeedLoadDoesNotRestoreExpiredEntries(t *testing.T) {
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink})
	mustApply(t, tab, manualBlock("198.51.100.1", t0.Add(time.Minute)), t0)
	mustApply(t, tab, manualAllow("198.51.100.2", t0.Add(time.Minute)), t0)
	later := t0.Add(2 * time.Minute)
	tab.Expire(later)

	// The feed is set with the time at which its load began, when both entries were still in effect.
	feed := FeedList{Name: "drop", Until: t0.Add(time.Hour)}
	mustAdd(t, &feed.List, mustPrefix("198.51.100.0/24"))
	mustSetFeed(t, tab, feed, t0)
	tab.Expire(later)

	for _, addr := range []string{"198.51.100.1", "198.51.100.2", "198.51.100.3"} {
		wantDecidedScope(t, tab, addr, later, ScopeMX)
		wantKernelScope(t, sink, addr, later, ScopeMX)
	}
}

// TestDelayedApplyDoesNotRestoreExpiredEntries covers a command that was issued while the agent hung and is applied
// with an old time.
func TestDelayedApplyDoesNotRestoreExpiredEntries(t *testing.T) {
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink})
	mustApply(t, tab, manualAllow("198.51.100.2", t0.Add(time.Minute)), t0)
	later := t0.Add(2 * time.Minute)
	tab.Expire(later)

	mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0.Add(time.Second))
	tab.Expire(later)

	wantDecidedScope(t, tab, "198.51.100.2", later, ScopeAll)
	wantKernelScope(t, sink, "198.51.100.2", later, ScopeAll)
}

func TestCountOmitsExemptPrefixesOfFeed(t *testing.T) {
	tab := New(Options{Origin: "mx1", Sink: newFakeSink()})
	feed := FeedList{Name: "drop", Until: t0.Add(24 * time.Hour)}
	for _, p := range []string{"198.51.100.1", "198.51.100.2", "203.0.113.0/24"} {
		mustAdd(t, &feed.List, mustPrefix(p))
	}
	mustSetFeed(t, tab, feed, t0)

	// The network stays blocked if only one of its addresses is exempt.
	mustApply(t, tab, manualUnblock("198.51.100.1", t0.Add(time.Hour)), t0)
	mustApply(t, tab, manualAllow("203.0.113.7", forever), t0)
	wantEqual(t, "blocks after the unblock", tab.Count(t0).Blocks, 2)

	mustApply(t, tab, manualAllow("198.51.100.0/24", t0.Add(time.Minute)), t0)
	wantEqual(t, "blocks while the network is allowlisted", tab.Count(t0).Blocks, 1)

	later := t0.Add(2 * time.Minute)
	tab.Expire(later)
	wantEqual(t, "blocks after the allowlist entry has expired", tab.Count(later).Blocks, 2)
}
