package block

import (
	"math"
	"testing"
	"time"
)

// A local block is one that a node derives from a DNSBL response for itself. It exists only in memory and in the
// kernel.

const localClient = "198.18.0.1"

func mustApplyLocal(t *testing.T, tab *Table, prefix string, d time.Duration, now time.Time) Result {
	t.Helper()
	result, err := tab.ApplyLocal(autoBlock(prefix, DNSBL, d, now), now)
	if err != nil {
		t.Fatalf("ApplyLocal(%s): %v", prefix, err)
	}
	return result
}

func TestLocalBlockIsEnforcedButNotPersistedOrReplicated(t *testing.T) {
	const epoch = 7
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Epoch: epoch})

	result := mustApplyLocal(t, tab, localClient, time.Hour, t0)

	// The block is enforced.
	local := result.Entry
	wantEqual(t, "Entry.Local", local.Local, true)
	wantEqual(t, "Result.Already", result.Already, false)
	wantKernelScope(t, sink, localClient, t0, ScopeMX)
	wantDecidedScope(t, tab, localClient, t0, ScopeMX)
	wantEqual(t, "deciding entry", decidingEntry(t, tab.Decide(local.Prefix, t0)), local)
	wantEqual(t, "Contains", tab.Contains(&local), true)
	wantEqual(t, "Counts.Blocks", tab.Count(t0).Blocks, 1)

	// It reaches neither the state file nor a replication log.
	wantEqual(t, "Entry.Seq", local.Seq, 0)
	wantEqual(t, "entries to persist", tab.Drain(), nil)
	wantEqual(t, "replication logs", tab.Logs(), []LogInfo{{Origin: "mx1", Epoch: epoch}})
	tab.Log("mx1", epoch, 0, math.MaxUint64, func(e *Entry) bool {
		t.Errorf("the replication log contains %+v, want it empty", e)
		return true
	})
	wantEqual(t, "renumbered entries", tab.Renumber(epoch+1, moveAllEntries), nil)
}

func TestLocalBlockCannotBeEncodedMergedOrLoaded(t *testing.T) {
	tab, _ := newTable(t)
	local := mustApplyLocal(t, tab, localClient, time.Hour, t0).Entry

	_, err := local.MarshalBinary()
	wantError(t, "MarshalBinary of a local block", err, errMalformedEntry)
	_, err = tab.Merge(local, t0)
	wantError(t, "Merge of a local block", err, errMalformedEntry)
	_, err = tab.Load(local)
	wantError(t, "Load of a local block", err, errMalformedEntry)
}

// A new DNSBL response replaces the expiry, even with an earlier one.
func TestRenewalCanShortenLocalBlock(t *testing.T) {
	tab, _ := newTable(t)
	mustApplyLocal(t, tab, localClient, time.Hour, t0)

	now := t0.Add(time.Minute)
	result := mustApplyLocal(t, tab, localClient, 10*time.Minute, now)

	wantEqual(t, "Result.Already", result.Already, true)
	wantEqual(t, "Entry.Since", result.Entry.Since, t0)
	wantEqual(t, "Entry.Until", result.Entry.Until, now.Add(10*time.Minute))
}

func TestLocalAndRegularBlockOfOneClientAreIndependent(t *testing.T) {
	const epoch = 7
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Epoch: epoch})
	mustApplyLocal(t, tab, localClient, 10*time.Minute, t0)

	// The regular block takes nothing over from the local one.
	now := t0.Add(time.Minute)
	regular := mustApply(t, tab, autoBlock(localClient, AuthBrute, 5*time.Minute, now), now).Entry
	wantEqual(t, "Local of the regular block", regular.Local, false)
	wantEqual(t, "Seq of the regular block", regular.Seq, 1)
	wantEqual(t, "Since of the regular block", regular.Since, now)
	wantEqual(t, "Until of the regular block", regular.Until, now.Add(5*time.Minute))
	wantKernelScope(t, sink, localClient, now, ScopeAll)

	// Renewing the local block leaves the regular one alone.
	renewed := mustApplyLocal(t, tab, localClient, 20*time.Minute, now).Entry
	wantEqual(t, "Local of the renewed block", renewed.Local, true)
	wantEqual(t, "length of the replication log", tab.LogLen("mx1", epoch), 1)
	wantEqual(t, "entries to persist", tab.Drain(), []Entry{regular})

	// The regular block expires first, and then the local one.
	now = now.Add(6 * time.Minute)
	tab.Expire(now)
	wantKernelScope(t, sink, localClient, now, ScopeMX)

	now = now.Add(15 * time.Minute)
	tab.Expire(now)
	wantEqual(t, "Counts.Entries", tab.Count(now).Entries, 0)
	wantRuleCount(t, sink, 0)
}

func TestUnblockCancelsLocalBlock(t *testing.T) {
	tab, sink := newTable(t)
	mustApplyLocal(t, tab, localClient, time.Hour, t0)

	mustApply(t, tab, manualUnblock(localClient, t0.Add(time.Hour)), t0)

	wantKernelScope(t, sink, localClient, t0, ScopeNone)
}

func TestRestartRemovesLocalBlockFromKernel(t *testing.T) {
	tab, sink := newTable(t)
	mustApply(t, tab, manualBlock("198.18.0.2", t0.Add(time.Hour)), t0)
	mustApplyLocal(t, tab, "2001:db8:9::/64", time.Hour, t0)

	restarted := New(Options{Origin: "mx1", Sink: sink})
	mustLoad(t, restarted, tab.Drain()...)
	mustResync(t, restarted, sink, t0)

	wantKernelScope(t, sink, "2001:db8:9::", t0, ScopeNone)
	wantKernelScope(t, sink, "198.18.0.2", t0, ScopeAll)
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
