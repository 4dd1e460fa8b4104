package block

import (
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
