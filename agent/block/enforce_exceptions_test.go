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

func TestBlockIsWithheldUntilItsExceptionFits(t *testing.T) {
	s := &limitedSink{newFakeSink(), 2}
	tab := New(Options{Origin: "mx1", Sink: s})
	expect := func(when string, want map[string]Scope) {
		t.Helper()
		for addr, scope := range want {
			if got := s.scope(netip.MustParseAddr(addr), t0); got != scope {
				t.Errorf("%s: the kernel has scope %v for %s, want %v", when, got, addr, scope)
			}
		}
	}
	mustApply(t, tab, manualBlock("203.0.113.0/24", time.Time{}), t0)
	mustApply(t, tab, manualBlock("198.51.100.0/24", time.Time{}), t0)
	if r := mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Clear}, t0); r.Unenforced != "" {
		t.Errorf("the unblock is reported as not enforced: %s", r.Unenforced)
	}
	for range 3 {
		expect("while full", map[string]Scope{"203.0.113.7": ScopeNone, "203.0.113.8": ScopeNone, "198.51.100.1": ScopeAll})
		exempt := tab.Decide(mustPrefix("203.0.113.7"), t0)
		neighbor := tab.Decide(mustPrefix("203.0.113.8"), t0)
		if exempt.Unenforced != "" || neighbor.Unenforced == "" {
			t.Errorf("not enforced: %q for the exempt address, and %q for its neighbor", exempt.Unenforced, neighbor.Unenforced)
		}
		tab.Expire(t0)
	}
	s.capacity = 3
	tab.Expire(t0)
	expect("with room", map[string]Scope{"203.0.113.7": ScopeNone, "203.0.113.8": ScopeAll})
	if n := tab.Count(t0).Unenforced; n != 0 {
		t.Errorf("%d entries are still not enforced", n)
	}
}
