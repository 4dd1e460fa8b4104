package complaints

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

var now = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

func source(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
}

// A reporter counts once against a source however often it complains, and weighs little if it complains about thousands
// of sources.
func TestCounterLimitsSingleReporter(t *testing.T) {
	counter := NewCounter()
	for i := range 10_000 {
		_, err := counter.Add(source(0), 7, now)
		if i == 0 && err != nil {
			t.Fatalf("first Add: %v", err)
		}
		if i > 0 && (err == nil || err.Cause != CauseDuplicate) {
			t.Fatalf("Add number %d = %v, want a duplicate error", i+1, err)
		}
	}
	if s := counter.Totals(source(0), now); s.Reporters != 1 || s.Weight != 1 {
		t.Errorf("Totals = %+v, want 1 reporter with the weight 1", s)
	}

	counted := 0
	for i := range 10_000 {
		if _, err := counter.Add(source(i+1), 7, now); err == nil {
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

	if _, err := counter.Add(source(0), 7, now.Add(day)); err != nil {
		t.Errorf("Add a day later = %v, want nil", err)
	}
}

func TestCounterWithdrawAndForgetRemoveComplaints(t *testing.T) {
	counter := NewCounter()
	for r := range uint64(5) {
		counter.Add(source(1), r, now)
	}

	if s, ok := counter.Withdraw(source(1), 3, now); !ok || s.Reporters != 4 {
		t.Errorf("Withdraw = %+v, %t, want 4 remaining reporters", s, ok)
	}
	if _, ok := counter.Withdraw(source(1), 99, now); ok {
		t.Error("a reporter without a complaint withdrew one")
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
		if _, err := counter.Add(source(int(r)), r, now); err != nil {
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

func TestCounterSurvivesSaveAndLoad(t *testing.T) {
	counter := NewCounter()
	for r := range uint64(9) {
		counter.Add(source(1), r, now.Add(-time.Duration(r)*4*time.Hour))
	}

	text, ok := counter.Save()
	if _, again := counter.Save(); !ok || again {
		t.Errorf("two calls of Save reported a change: %t and %t, want true and false", ok, again)
	}

	restored := NewCounter()
	if err := restored.Load(text, now); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(counter.Totals(source(1), now), restored.Totals(source(1), now)); diff != "" {
		t.Errorf("Totals after Load mismatch (-want +got):\n%s", diff)
	}
	if restored.entryCount != 6 {
		t.Errorf("Load restored %d entries, want the 6 of the last day", restored.entryCount)
	}
	if err := restored.Check(source(1), 2, now); err == nil || err.Cause != CauseDuplicate {
		t.Errorf("Check after a restart = %v, want a duplicate error", err)
	}
}
