package block

import (
	"testing"
	"time"
)

// TestOlderManualBlocksLeaveMailboxPortsOpen checks that only manual blocks created before ShieldMailboxes leave the
// mailbox ports open. Later manual blocks and all brute force blocks close them.
func TestOlderManualBlocksLeaveMailboxPortsOpen(t *testing.T) {
	sink := newFakeSink()
	x := New(Options{Origin: "mx1", Sink: sink})
	old := t0
	upgrade := t0.Add(time.Hour)
	later := t0.Add(2 * time.Hour)
	by := func(p string, c Cause, at time.Time) {
		t.Helper()
		if _, err := x.Apply(Entry{Prefix: mustPrefix(p), Kind: Block, Cause: c, Scope: c.Scope(), Until: at.Add(24 * time.Hour)}, at); err != nil {
			t.Fatal(err)
		}
	}
	by("198.18.0.1", Manual, old)
	by("198.18.0.2", AuthBrute, old)
	by("198.18.0.3", Dictionary, old)
	by("198.18.0.4", Manual, later)

	x.ShieldMailboxes(upgrade)
	if _, err := resync(x, sink.all(), later, true); err != nil {
		t.Fatal(err)
	}
	for p, want := range map[string]Scope{"198.18.0.1": ScopeSubmission, "198.18.0.2": ScopeAll, "198.18.0.3": ScopeMX, "198.18.0.4": ScopeAll} {
		if got := sink.scope(mustPrefix(p).Addr(), later); got != want {
			t.Errorf("%s closes %v, want %v", p, got, want)
		}
	}
	if d := x.Decide(mustPrefix("198.18.0.1"), later); d.Scope != ScopeAll {
		t.Errorf("Decide reports scope %v, want all", d.Scope)
	}
}
