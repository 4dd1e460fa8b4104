package block

import (
	"math"
	"testing"
	"time"
)

// TestLocalBlockIsEnforcedButNotPersistedOrReplicated also checks that a local block can be unblocked, and that it is
// independent of a regular block of the same prefix.
func TestLocalBlockIsEnforcedButNotPersistedOrReplicated(t *testing.T) {
	const client = "198.18.0.1"
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})
	now := t0
	mustApplyLocal := func(p string, d time.Duration) Result {
		t.Helper()
		result, err := tab.ApplyLocal(autoBlock(p, DNSBL, d, now), now)
		if err != nil {
			t.Fatalf("ApplyLocal(%s): %v", p, err)
		}
		return result
	}

	// The block is enforced.
	result := mustApplyLocal(client, time.Hour)
	local := result.Entry
	wantEqual(t, "Entry.Local", local.Local, true)
	wantEqual(t, "Result.Already", result.Already, false)
	wantScope(t, sink, client, now, ScopeMX)
	wantDecidedScope(t, tab, client, now, ScopeMX)
	wantEqual(t, "deciding entry", decidingEntry(t, tab.Decide(local.Prefix, now)), local)
	wantEqual(t, "Contains", tab.Contains(&local), true)
	wantEqual(t, "Counts.Blocks", tab.Count(now).Blocks, 1)

	// It reaches neither the state file nor a replication log.
	wantEqual(t, "Entry.Seq", local.Seq, 0)
	wantEqual(t, "entries to persist", tab.Drain(), nil)
	wantEqual(t, "replication logs", tab.Logs(), []LogInfo{{Origin: "mx1", Epoch: 7}})
	tab.Log("mx1", 7, 0, math.MaxUint64, func(e *Entry) bool {
		t.Errorf("the replication log contains %+v, want it empty", e)
		return true
	})
	wantEqual(t, "renumbered entries", tab.Renumber(8, func(LogInfo) uint64 { return 0 }), nil)

	_, err := local.MarshalBinary()
	wantError(t, "MarshalBinary of a local block", err, errMalformedEntry)
	_, err = tab.Merge(local, now)
	wantError(t, "Merge of a local block", err, errMalformedEntry)
	_, err = tab.Load(local)
	wantError(t, "Load of a local block", err, errMalformedEntry)

	// A new DNSBL response replaces the expiry, even with an earlier one.
	now = now.Add(time.Minute)
	result = mustApplyLocal(client, 10*time.Minute)
	wantEqual(t, "Already of the renewed block", result.Already, true)
	wantEqual(t, "Since of the renewed block", result.Entry.Since, t0)
	wantEqual(t, "Until of the renewed block", result.Entry.Until, now.Add(10*time.Minute))

	// A regular block coexists with the local one, and neither changes the other.
	regular := mustApply(t, tab, autoBlock(client, AuthBrute, 5*time.Minute, now), now).Entry
	wantEqual(t, "Local of the regular block", regular.Local, false)
	wantEqual(t, "Seq of the regular block", regular.Seq, 1)
	wantEqual(t, "Since of the regular block", regular.Since, now)
	wantEqual(t, "Until of the regular block", regular.Until, now.Add(5*time.Minute))
	wantScope(t, sink, client, now, ScopeAll)

	result = mustApplyLocal(client, 20*time.Minute)
	wantEqual(t, "Local of the renewed block", result.Entry.Local, true)
	wantEqual(t, "length of the replication log", tab.LogLen("mx1", 8), 1)
	wantEqual(t, "entries to persist", tab.Drain(), []Entry{regular})

	// The regular block expires first, and then the local one.
	now = now.Add(6 * time.Minute)
	tab.Expire(now)
	wantScope(t, sink, client, now, ScopeMX)

	now = now.Add(15 * time.Minute)
	tab.Expire(now)
	wantEqual(t, "Counts.Entries", tab.Count(now).Entries, 0)
	wantRuleCount(t, sink, 0)

	// An unblock cancels a local block.
	mustApplyLocal("198.18.0.3", time.Hour)
	mustApply(t, tab, manualUnblock("198.18.0.3", now.Add(time.Hour)), now)
	wantScope(t, sink, "198.18.0.3", now, ScopeNone)

	// After a restart, the table does not know a local block and removes it from the kernel.
	mustApply(t, tab, manualBlock("198.18.0.2", now.Add(time.Hour)), now)
	mustApplyLocal("2001:db8:9::/64", time.Hour)

	restarted := New(Options{Origin: "mx1", Sink: sink})
	mustLoad(t, restarted, tab.Drain()...)
	mustResync(t, restarted, sink, now)
	wantScope(t, sink, "2001:db8:9::", now, ScopeNone)
	wantScope(t, sink, "198.18.0.2", now, ScopeAll)
}

func TestLocalBlockIsSubjectToSameChecks(t *testing.T) {
	tab, _ := newTable(t)
	manual := mustApply(t, tab, manualBlock("198.18.0.2", t0.Add(time.Hour)), t0).Entry
	mustApply(t, tab, manualUnblock("198.18.0.3", t0.Add(time.Hour)), t0)
	mustSetNever(t, tab, t0, Never{Prefix: mustPrefix("198.18.1.0/24"), Rule: "spf:example.org", Sender: true})
	applyLocal := func(p string) (Result, error) { return tab.ApplyLocal(autoBlock(p, DNSBL, 2*time.Hour, t0), t0) }

	result, err := applyLocal("198.18.0.2")
	wantError(t, "ApplyLocal of a manually blocked address", err, nil)
	wantEqual(t, "result for a manually blocked address", result, Result{Entry: manual, Already: true})

	_, err = applyLocal("198.18.0.3")
	_ = wantErrorAs[*HeldError](t, "ApplyLocal during a grace period", err)

	_, err = applyLocal("198.18.1.9")
	_ = wantErrorAs[*NeverError](t, "ApplyLocal of an allowlisted sender", err)

	_, err = applyLocal("198.0.0.0/8")
	wantError(t, "ApplyLocal of a /8", err, ErrPrefix)

	_, err = tab.ApplyLocal(manualBlock("198.18.0.4", t0.Add(time.Hour)), t0)
	wantError(t, "ApplyLocal of a manual block", err, errMalformedEntry)
}

func TestApplyIgnoresLocalField(t *testing.T) {
	tab, _ := newTable(t)
	e := autoBlock("198.18.0.4", DNSBL, time.Hour, t0)
	e.Local = true

	stored := mustApply(t, tab, e, t0).Entry

	wantEqual(t, "Entry.Local", stored.Local, false)
	wantEqual(t, "Entry.Seq", stored.Seq, 1)
}
