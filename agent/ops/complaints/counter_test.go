package complaints

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

var now = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

// source returns the i-th address of 198.18.0.0/16.
func source(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
}

// A reporter counts once against a source however often it complains, and weighs little if it complains about thousands
// of sources.
func TestCounterLimitsSingleReporter(t *testing.T) {
	const reporter = 7
	counter := NewCounter()
	if _, err := counter.Add(source(0), Reporter{NodeHash: reporter}, now, now); err != nil {
		t.Fatalf("first Add: %v", err)
	}

	// It repeats its complaint.
	for i := range 10_000 {
		later := now.Add(time.Duration(i+1) * time.Millisecond)
		_, err := counter.Add(source(0), Reporter{NodeHash: reporter}, later, later)
		if err == nil || err.Cause != CauseDuplicate {
			t.Fatalf("repetition %d of Add = %v, want a duplicate error", i+1, err)
		}
	}
	if s := counter.Totals(source(0), now); s.Reporters != 1 || s.Weight != 1 {
		t.Errorf("Totals = %+v, want 1 reporter with the weight 1", s)
	}

	// It complains about other sources.
	counted := 0
	for i := range 10_000 {
		if _, err := counter.Add(source(i+1), Reporter{NodeHash: reporter}, now, now); err == nil {
			counted++
		} else if err.Cause != CauseTooMany {
			t.Fatalf("Add = %v, want no error but the daily limit", err)
		}
	}
	if want := maxComplaintsPerDay - 1; counted != want {
		t.Errorf("%d further complaints counted, want %d", counted, want)
	}
	if weight := counter.Totals(source(50), now).Weight; weight > 0.1 {
		t.Errorf("weight of the fiftieth complaint = %v, want at most 0.1", weight)
	}

	if _, err := counter.Add(source(0), Reporter{NodeHash: reporter}, now, now.Add(day)); err != nil {
		t.Errorf("Add a day later = %v, want nil", err)
	}
}

func TestCounterWithdrawAndForgetRemoveComplaints(t *testing.T) {
	counter := NewCounter()
	for r := range uint64(5) {
		counter.Add(source(1), Reporter{NodeHash: r}, now, now)
	}

	if s, ok := counter.Withdraw(source(1), Reporter{NodeHash: 3}.made, now); !ok || s.Reporters != 4 {
		t.Errorf("Withdraw = %+v, %t, want 4 remaining reporters", s, ok)
	}
	if _, ok := counter.Withdraw(source(1), Reporter{NodeHash: 99}.made, now); ok {
		t.Error("Withdraw for a reporter without a complaint = true, want false")
	}

	counter.Forget([]netip.Prefix{netip.MustParsePrefix("198.18.0.0/24")})
	if s := counter.Totals(source(1), now); s.Reporters != 0 || counter.Len() != 0 {
		t.Errorf("after Forget: %+v and %d sources, want no reporter and no source", s, counter.Len())
	}
}

// Fabricated reporters cannot make the Counter grow without bound.
func TestCounterSizeIsBounded(t *testing.T) {
	counter := NewCounter()
	for r := range uint64(maxEntries + 20_000) {
		if _, err := counter.Add(source(int(r)), Reporter{NodeHash: r}, now, now); err != nil {
			t.Fatal(err)
		}
	}
	if counter.entryCount > maxEntries {
		t.Errorf("the counter has %d entries, want at most %d", counter.entryCount, maxEntries)
	}

	counter.Expire(now.Add(day))
	if counter.entryCount != 0 || len(counter.reporters) != 0 || len(counter.sources) != 0 {
		t.Errorf("a day later: %d entries, %d reporters and %d sources, want none",
			counter.entryCount, len(counter.reporters), len(counter.sources))
	}
}

// A user moves spam from ten sources to the inbox and back to Junk, in any order and any number of times.
func TestRepeatedComplaintRegainsItsWeight(t *testing.T) {
	now := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	user := Reporter{NodeHash: 1}
	counter := NewCounter()
	nthSource := func(n int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf("198.18.%d.1/32", n)) }
	complain := func(n int) {
		t.Helper()
		totals, rejection := counter.Add(nthSource(n), user, now, now)
		if want := min(1, 3/float64(n)); rejection != nil || totals.Weight != want {
			t.Fatalf("complaint %d weighs %v with the rejection %v, want %v", n, totals.Weight, rejection, want)
		}
	}
	for n := 1; n <= 10; n++ {
		complain(n)
	}

	random := rand.New(rand.NewPCG(1, 1))
	for range 50 {
		moved := random.Perm(10)[:1+random.IntN(10)]
		for _, i := range moved {
			counter.Withdraw(nthSource(i+1), user.made, now)
		}
		for _, i := range moved {
			complain(i + 1)
		}
	}
	complain(11)
}
