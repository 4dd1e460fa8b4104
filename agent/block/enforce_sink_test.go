package block

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestDecisionReportsSinkErrors(t *testing.T) {
	tab, sink := newTable(t)
	wantUnenforced := func(addr, want string) {
		t.Helper()
		if got := tab.Decide(mustPrefix(addr), t0).Unenforced; got != want {
			t.Errorf("Decide(%s).Unenforced = %q, want %q", addr, got, want)
		}
	}
	mustApply(t, tab, manualBlock("203.0.113.0/24", forever), t0)

	// The Sink rejects a block and an exception.
	sink.fail = errors.New("no room")
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow("203.0.113.7", forever), t0)
	wantUnenforced("198.51.100.7", "no room")
	wantUnenforced("198.51.100.8", "")
	wantUnenforced("203.0.113.7", "no room")
	wantUnenforced("203.0.113.8", "")

	// The Sink fails to remove the block, so it keeps dropping packets.
	mustApply(t, tab, manualUnblock("203.0.113.0/24", noGracePeriod), t0)
	wantDecidedScope(t, tab, "203.0.113.8", t0, ScopeNone)
	wantUnenforced("203.0.113.8", "no room")

	// The retry succeeds.
	sink.fail = nil
	tab.Expire(t0)
	for _, addr := range []string{"198.51.100.7", "203.0.113.7", "203.0.113.8"} {
		wantUnenforced(addr, "")
	}
}

func TestSinkFailureIsRetried(t *testing.T) {
	tab, sink := newTable(t)

	sink.fail = errors.New("no room")
	result := mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	wantEqual(t, "Result.Unenforced", result.Unenforced, "no room")
	wantEqual(t, "Counts.Unenforced", tab.Count(t0).Unenforced, 1)

	sink.fail = nil
	tab.Expire(t0.Add(time.Second))
	wantKernelScope(t, sink, "198.51.100.7", t0, ScopeMX)
	wantEqual(t, "Counts.Unenforced after the retry", tab.Count(t0).Unenforced, 0)
}

// fakeBatchSink is a batchSink that buffers all prefixes of a batch before it writes any of them.
type fakeBatchSink struct {
	*fakeSink
	calls      int
	failPrefix netip.Prefix
}

func (s *fakeBatchSink) SetMany(_ int, entries ruleSeq, failed func(netip.Prefix, error)) {
	s.calls++

	var batch []Enforced
	entries(func(p netip.Prefix, scope uint8, until time.Time) bool {
		batch = append(batch, Enforced{p, scope, until})
		return true
	})

	for _, rule := range batch {
		err := s.Set(rule.Prefix, rule.Scope, rule.Until)
		if rule.Prefix == s.failPrefix {
			delete(s.set, rule.Prefix)
			err = errors.New("no room")
		}
		if err != nil {
			failed(rule.Prefix, err)
		}
	}
}

// newTableWithRules returns a table whose entries take tableRuleCount kernel rules: 40 blocked addresses, a blocked
// network, and an exception for 203.0.113.7 inside it.
func newTableWithRules(t *testing.T, sink Sink) *Table {
	tab := New(Options{Origin: "mx1", Sink: sink})
	for i := range 40 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, time.Hour, t0), t0)
	}
	mustApply(t, tab, manualBlock("203.0.113.0/24", forever), t0)
	mustApply(t, tab, manualUnblock("203.0.113.7", t0.Add(time.Hour)), t0)
	return tab
}

const tableRuleCount = 40 + 1 + 1

// loseAllRules simulates a reboot.
func (s *fakeSink) loseAllRules() {
	clear(s.set)
	s.ops = nil
}

// TestBatchResyncMatchesSingleWrites checks that a resync through SetMany installs the same prefixes in an equally safe
// order, and that failed updates are retried.
func TestBatchResyncMatchesSingleWrites(t *testing.T) {
	now := t0.Add(time.Minute)

	// Refill an empty kernel with single writes.
	single := newFakeSink()
	tab := newTableWithRules(t, single)
	single.loseAllRules()
	changes := mustResync(t, tab, single, now)
	wantEqual(t, "changes with single writes", changes, tableRuleCount)

	// Refill it in batches, while it rejects one prefix.
	batch := &fakeBatchSink{fakeSink: newFakeSink(), failPrefix: mustPrefix("198.51.100.3")}
	tab = newTableWithRules(t, batch)
	batch.loseAllRules()
	changes, err := resync(tab, nil, now, removeOrphans)
	wantEqual(t, "changes with batches", changes, tableRuleCount)
	if err == nil {
		t.Error("ResyncEach with a rejected prefix succeeded, want an error")
	}
	if batch.calls == 0 {
		t.Error("SetMany was not called, want the rules written in batches")
	}
	wantEqual(t, "Counts.Unenforced", tab.Count(now).Unenforced, 1)

	exception := slices.Index(batch.ops, "set 203.0.113.7/32 none")
	block := slices.Index(batch.ops, "set 203.0.113.0/24 all")
	if exception < 0 || block < exception {
		t.Errorf("changes = %q, want the exception for 203.0.113.7 before the block of its network", batch.ops)
	}

	// The rejected prefix is retried.
	batch.failPrefix = netip.Prefix{}
	tab.Expire(now.Add(time.Second))
	wantEqual(t, "Counts.Unenforced after the retry", tab.Count(now).Unenforced, 0)
	wantEqual(t, "rules written in batches", batch.set, single.set)
}

// TestExceptionsAreWrittenBeforeEnclosingBlock checks that packets from an allowed address are never dropped while a
// wider block is added or removed.
func TestExceptionsAreWrittenBeforeEnclosingBlock(t *testing.T) {
	tab, sink := newTable(t)

	mustApply(t, tab, manualAllow("198.51.100.7", forever), t0)
	mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0)
	mustApply(t, tab, manualUnblock("198.51.100.0/24", t0.Add(time.Hour)), t0)

	wantEqual(t, "changes to the Sink", sink.ops, []string{
		"set 198.51.100.7/32 none",
		"set 198.51.100.0/24 all",
		"remove 198.51.100.0/24",
		"remove 198.51.100.7/32",
	})
}
