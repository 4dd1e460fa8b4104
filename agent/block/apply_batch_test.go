package block

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// randomBulkEntry returns an entry of an import in 198.18.0.0/24, where many of them overlap.
func randomBulkEntry(random *rand.Rand) Entry {
	bits := []int{32, 32, 32, 30, 28, 24}[random.IntN(6)]
	p := netip.PrefixFrom(nthIPv4(random.IntN(256)).Addr(), bits).Masked().String()
	duration := time.Duration(1+random.IntN(5)) * time.Hour

	switch random.IntN(12) {
	case 0:
		return manualUnblock(p, noGracePeriod)
	case 1:
		return manualAllow(p, t0.Add(duration))
	case 2, 3, 4, 5:
		return autoBlock(p, Dictionary, duration, t0)
	}

	e := manualBlock(p, t0.Add(duration))
	e.Scope = []Scope{ScopeMX, ScopeAll}[random.IntN(2)]
	e.MarkImported()
	return e
}

func TestApplyBatchEqualsSingleCalls(t *testing.T) {
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		single, singleSink := newTable(t)
		batched, batchedSink := newTable(t)
		single.maxManual = 40
		batched.maxManual = 40

		var entries []Entry
		var want []Outcome
		for range 200 {
			e := randomBulkEntry(random)
			apply := single.Apply
			if e.Automatic() {
				apply = single.Restore
			}
			result, err := apply(e, t0)
			entries = append(entries, e)
			want = append(want, Outcome{result, err})
		}
		got := batched.ApplyBatch(nil, entries, 0, t0)

		options := cmp.Options{
			cmpopts.EquateComparable(netip.Prefix{}),
			cmp.Comparer(func(a, b error) bool { return fmt.Sprint(a) == fmt.Sprint(b) }),
		}
		wantSame := func(what string, got, want any) {
			if diff := cmp.Diff(want, got, options); diff != "" {
				t.Fatalf("seed %d: mismatch in the %s (-want +got):\n%s", seed, what, diff)
			}
		}
		wantSame("outcomes", got, want)
		wantSame("kernel rules", batchedSink.set, singleSink.set)
		wantSame("counts", batched.Count(t0), single.Count(t0))
	}
}

// The blocks of port 25 keep their own scope and expiry, but the networks close all ports to their addresses.
func TestNestedNetworksChangeEachInnerBlockOnce(t *testing.T) {
	const innerCount = 10
	tab, sink := newTable(t)
	var inner []Entry
	for i := range innerCount {
		e := manualBlock(fmt.Sprintf("2001:db8::%x/128", i+1), t0.Add(24*time.Hour))
		e.Scope = ScopeMX
		inner = append(inner, mustApply(t, tab, e, t0).Entry)
	}

	var networks []Entry
	for bits := 33; bits <= 64; bits++ {
		networks = append(networks, manualBlock(fmt.Sprintf("2001:db8::/%d", bits), t0.Add(time.Hour)))
	}
	sink.ops = nil
	tab.ApplyBatch(nil, networks, 0, t0)

	ops := strings.Join(sink.ops, "\n")
	for _, e := range inner {
		if n := strings.Count(ops, e.Prefix.String()); n != 1 {
			t.Errorf("the rule for %s has changed %d times, want once", e.Prefix, n)
		}
		if got := sink.scope(e.Prefix.Addr(), t0); got != ScopeAll {
			t.Errorf("the kernel closes the ports %q to %s, want all", got, e.Prefix)
		}
		if got := tab.Decide(e.Prefix, t0.Add(2*time.Hour)); got.Scope != ScopeMX || !got.Until.Equal(e.Until) {
			t.Errorf("after the networks have expired, Decide(%s) = %+v, want the block of port 25", e.Prefix, got)
		}
	}
}

func TestBatchIsDrainedOnlyOnRequest(t *testing.T) {
	tab, _ := newTable(t)
	entries := []Entry{
		autoBlock("192.0.2.1", Dictionary, time.Hour, t0),
		manualBlock("192.0.2.1", forever),
		manualAllow("192.0.2.2", forever),
		manualUnblock("192.0.2.3", noGracePeriod),
	}
	for i, outcome := range tab.ApplyBatch(nil, entries, 0, t0) {
		entries[i] = outcome.Entry
	}
	if got := tab.Drain(); len(got) != 0 {
		t.Errorf("after ApplyBatch, Drain() = %v, want nothing", got)
	}

	tab.QueueForDrain(entries)
	if diff := cmp.Diff(entries, tab.Drain(), cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
		t.Errorf("after QueueForDrain, mismatch in Drain() (-want +got):\n%s", diff)
	}
}
