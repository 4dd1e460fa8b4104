package block

import (
	"errors"
	"testing"
	"time"
)

// TestLocalBlockIsEnforcedButNotPersistedOrReplicated also checks that a local block can be unblocked, and that it is
// independent of a regular block of the same prefix.
func TestLocalBlockIsEnforcedButNotPersistedOrReplicated(t *testing.T) {
	sink := newFakeSink()
	x := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})
	now := t0
	listed := func(p string, d time.Duration) (Result, error) { return x.ApplyLocal(autoBlock(p, DNSBL, d, now), now) }
	must := func(r Result, err error) Result {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	drops := func(p string) Scope { return sink.scope(mustPrefix(p).Addr(), now) }

	r := must(listed("198.18.0.1", time.Hour))
	if !r.Entry.Local || r.Entry.Seq != 0 || r.Already || drops("198.18.0.1") != ScopeMX {
		t.Errorf("%+v", r)
	}
	if d := x.Drain(); len(d) != 0 {
		t.Errorf("Drain returned the local block: %v", d)
	}
	if _, seq := x.LastSeq(); seq != 0 || x.LogLen("mx1", 7) != 0 {
		t.Errorf("the local block has sequence number %d", seq)
	}
	x.Log("mx1", 7, 0, 1<<60, func(e *Entry) bool {
		t.Errorf("the local block is in the replication log: %v", e)
		return true
	})
	if m := x.Renumber(8, func(LogInfo) uint64 { return 0 }); len(m) != 0 {
		t.Errorf("Renumber moved the local block: %v", m)
	}
	if _, err := r.Entry.MarshalBinary(); !errors.Is(err, errMalformedEntry) {
		t.Errorf("MarshalBinary of a local block returned %v", err)
	}
	if _, err := x.Merge(r.Entry, now); !errors.Is(err, errMalformedEntry) {
		t.Errorf("Merge of a local block returned %v", err)
	}
	if _, err := x.Load(r.Entry); !errors.Is(err, errMalformedEntry) {
		t.Errorf("Load of a local block returned %v", err)
	}
	if d := x.Decide(mustPrefix("198.18.0.1"), now); !d.Drop || d.By == nil || !d.By.Local || !x.Contains(d.By) {
		t.Errorf("%+v", d)
	}
	if c := x.Count(now); c.Blocks != 1 {
		t.Errorf("%+v", c)
	}

	// A new DNSBL response replaces the expiry, even with an earlier one.
	now = now.Add(time.Minute)
	r = must(listed("198.18.0.1", 10*time.Minute))
	if !r.Already || !r.Entry.Until.Equal(now.Add(10*time.Minute)) || !r.Entry.Since.Equal(t0) {
		t.Errorf("%+v", r)
	}

	// A regular block coexists with the local one, and neither changes the other.
	r = must(x.Apply(autoBlock("198.18.0.1", AuthBrute, 5*time.Minute, now), now))
	if r.Entry.Local || r.Entry.Seq != 1 || !r.Entry.Until.Equal(now.Add(5*time.Minute)) || !r.Entry.Since.Equal(now) || drops("198.18.0.1") != ScopeAll {
		t.Errorf("%+v", r)
	}
	r = must(listed("198.18.0.1", 20*time.Minute))
	if !r.Entry.Local || x.LogLen("mx1", 8) != 1 {
		t.Errorf("%+v", r)
	}
	if d := x.Drain(); len(d) != 1 || d[0].Cause != AuthBrute {
		t.Errorf("%v", d)
	}
	now = now.Add(6 * time.Minute)
	x.Expire(now)
	if drops("198.18.0.1") != ScopeMX {
		t.Error("the local block expired together with the regular one")
	}
	now = now.Add(15 * time.Minute)
	x.Expire(now)
	if drops("198.18.0.1") != ScopeNone || x.Count(now).Entries != 0 || len(sink.set) != 0 {
		t.Errorf("the expired block is still present: %+v", sink.set)
	}

	// No local block is created if there is a manual block, a grace period or a never-block rule.
	must(x.Apply(manualBlock("198.18.0.2", now.Add(time.Hour)), now))
	r = must(listed("198.18.0.2", 2*time.Hour))
	if r.Entry.Cause != Manual || !r.Already {
		t.Errorf("%+v", r)
	}
	must(listed("198.18.0.3", time.Hour))
	must(x.Apply(Entry{Prefix: mustPrefix("198.18.0.3"), Kind: Clear, Until: now.Add(time.Hour)}, now))
	if drops("198.18.0.3") != ScopeNone {
		t.Error("an unblock did not cancel the local block")
	}
	var held *HeldError
	if _, err := listed("198.18.0.3", time.Hour); !errors.As(err, &held) {
		t.Errorf("ApplyLocal during the grace period returned %v", err)
	}
	var never *NeverError
	if err := x.SetNever([]Never{{Prefix: mustPrefix("198.18.1.0/24"), Rule: "spf:example.org", Sender: true}}, now); err != nil {
		t.Fatal(err)
	}
	if _, err := listed("198.18.1.9", time.Hour); !errors.As(err, &never) {
		t.Errorf("ApplyLocal of an allowlisted sender returned %v", err)
	}
	if _, err := listed("198.0.0.0/8", time.Hour); err == nil {
		t.Error("a /8 can be blocked")
	}
	if _, err := x.ApplyLocal(manualBlock("198.18.0.4", now.Add(time.Hour)), now); !errors.Is(err, errMalformedEntry) {
		t.Errorf("ApplyLocal of a manual block returned %v", err)
	}
	if r, err := x.Apply(Entry{Prefix: mustPrefix("198.18.0.4"), Kind: Block, Cause: DNSBL, Scope: ScopeMX, Until: now.Add(time.Hour), Local: true}, now); err != nil || r.Entry.Local || r.Entry.Seq == 0 {
		t.Errorf("Apply created a local block: %+v %v", r, err)
	}

	// After a restart, the table does not know the local block and removes it from the kernel.
	must(listed("2001:db8:9::/64", time.Hour))
	y := New(Options{Origin: "mx1", Sink: sink})
	for _, e := range x.Drain() {
		if _, err := y.Load(e); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := resync(y, sink.all(), now, true); err != nil {
		t.Fatal(err)
	}
	if drops("2001:db8:9::") != ScopeNone || drops("198.18.0.2") != ScopeAll {
		t.Errorf("%+v", sink.set)
	}
}
