package block

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

// A limitedSink has room for a number of rules.
type limitedSink struct {
	*fakeSink
	capacity int
}

func (s *limitedSink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if _, exists := s.set[p]; !exists && len(s.set) >= s.capacity {
		return errors.New("no room")
	}
	return s.fakeSink.Set(p, scope, until)
}

// Unblocking one address of a blocked network takes an additional kernel rule, the exception. If the kernel is full,
// the network must pass, so that the unblocked address is never dropped.
func TestBlockIsWithheldUntilItsExceptionFits(t *testing.T) {
	const exempt, neighbor = "203.0.113.7", "203.0.113.8"
	sink := &limitedSink{fakeSink: newFakeSink(), capacity: 2}
	tab := New(Options{Origin: "mx1", Sink: sink})
	mustApply(t, tab, manualBlock("203.0.113.0/24", forever), t0)
	mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0)

	// The exception does not fit, so the block around it is removed. Retries do not change that.
	result := mustApply(t, tab, manualUnblock(exempt, noGracePeriod), t0)
	wantEqual(t, "Unenforced of the unblock", result.Unenforced, "")
	for range 3 {
		wantKernelScope(t, sink.fakeSink, exempt, t0, ScopeNone)
		wantKernelScope(t, sink.fakeSink, neighbor, t0, ScopeNone)
		wantKernelScope(t, sink.fakeSink, "198.51.100.1", t0, ScopeAll)
		wantEqual(t, "Unenforced of the exempt address", tab.Decide(mustPrefix(exempt), t0).Unenforced, "")
		if d := tab.Decide(mustPrefix(neighbor), t0); d.Unenforced == "" {
			t.Errorf("Decide(%s) = %+v, want it reported as not enforced", neighbor, d)
		}
		tab.Expire(t0)
	}

	// With room for both rules, the block returns.
	sink.capacity = 3
	tab.Expire(t0)
	wantKernelScope(t, sink.fakeSink, exempt, t0, ScopeNone)
	wantKernelScope(t, sink.fakeSink, neighbor, t0, ScopeAll)
	wantEqual(t, "Counts.Unenforced", tab.Count(t0).Unenforced, 0)
}

// A selectiveSink cannot write the rules of some prefixes.
type selectiveSink struct {
	*fakeSink
	failing map[netip.Prefix]bool
}

func (s *selectiveSink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	if s.failing[p] {
		return errors.New("no room")
	}
	return s.fakeSink.Set(p, scope, until)
}

func TestBlockIsWithheldUntilAllItsExceptionsFit(t *testing.T) {
	const first, second, neighbor = "203.0.113.7", "203.0.113.8", "203.0.113.9"
	sink := &selectiveSink{newFakeSink(), map[netip.Prefix]bool{mustPrefix(first): true, mustPrefix(second): true}}
	tab := New(Options{Origin: "mx1", Sink: sink})
	mustApply(t, tab, manualBlock("203.0.113.0/24", forever), t0)
	mustApply(t, tab, manualAllow(first, forever), t0)
	mustApply(t, tab, manualAllow(second, forever), t0)

	for _, fits := range []string{first, second} {
		delete(sink.failing, mustPrefix(fits))
		for range 2 { // the retries have no fixed order
			tab.Expire(t0)
			wantKernelScope(t, sink.fakeSink, first, t0, ScopeNone)
			wantKernelScope(t, sink.fakeSink, second, t0, ScopeNone)
		}
	}
	wantKernelScope(t, sink.fakeSink, neighbor, t0, ScopeAll)
}

// A watchedSink calls a function after each removal.
type watchedSink struct {
	Sink
	afterRemove func()
}

func (s watchedSink) Remove(p netip.Prefix) error {
	defer s.afterRemove()
	return s.Sink.Remove(p)
}

// Blocked and allowed networks alternate around an address whose exception does not fit at first.
func TestWithheldBlocksLeaveWiderExceptionInPlace(t *testing.T) {
	const innermost = "198.18.1.7"
	sink := &selectiveSink{newFakeSink(), map[netip.Prefix]bool{mustPrefix(innermost): true}}
	wantAllowedNetworkOpen := func() { wantKernelScope(t, sink.fakeSink, "198.18.2.1", t0, ScopeNone) }
	tab := New(Options{Origin: "mx1", Sink: watchedSink{sink, wantAllowedNetworkOpen}})
	mustApply(t, tab, manualBlock("198.18.0.0/16", forever), t0)
	mustApply(t, tab, manualAllow("198.18.0.0/20", forever), t0)
	mustApply(t, tab, manualBlock("198.18.1.0/24", forever), t0)
	mustApply(t, tab, manualAllow(innermost, forever), t0)

	clear(sink.failing)
	for range 2 { // the retries have no fixed order
		tab.Expire(t0)
	}

	wantKernelScope(t, sink.fakeSink, "198.18.200.1", t0, ScopeAll)
	wantAllowedNetworkOpen()
	wantKernelScope(t, sink.fakeSink, "198.18.1.1", t0, ScopeAll)
	wantKernelScope(t, sink.fakeSink, innermost, t0, ScopeNone)
}
