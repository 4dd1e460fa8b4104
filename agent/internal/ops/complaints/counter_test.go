package complaints

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

var now = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)

func source(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
}

// A reporter counts once against a source however often it complains, and weighs little if it complains about thousands
// of sources.
func TestCounterLimitsSingleReporter(t *testing.T) {
	b := NewCounter()
	for i := range 10_000 {
		if _, err := b.Add(source(0), 7, now); (err == nil) != (i == 0) || err != nil && err.Cause != CauseDuplicate {
			t.Fatalf("complaint %d: %v", i, err)
		}
	}
	if s := b.Totals(source(0), now); s.Reporters != 1 || s.Weight != 1 {
		t.Errorf("%+v", s)
	}
	counted := 0
	for i := range 10_000 {
		if _, err := b.Add(source(i+1), 7, now); err == nil {
			counted++
		} else if err.Cause != CauseTooMany {
			t.Fatal(err)
		}
	}
	if s := b.Totals(source(50), now); counted != maxComplaintsPerDay-1 || s.Weight > 0.1 {
		t.Errorf("%d counted, the fiftieth has %+v", counted, s)
	}
	if _, err := b.Add(source(0), 7, now.Add(day)); err != nil {
		t.Errorf("a day later: %v", err)
	}
}

func TestCounterWithdrawAndForgetRemoveComplaints(t *testing.T) {
	b := NewCounter()
	for r := range uint64(5) {
		b.Add(source(1), r, now)
	}
	if s, ok := b.Withdraw(source(1), 3, now); !ok || s.Reporters != 4 {
		t.Errorf("%+v, %v", s, ok)
	}
	if _, ok := b.Withdraw(source(1), 99, now); ok {
		t.Error("a reporter without a complaint withdrew one")
	}
	b.Forget([]netip.Prefix{netip.MustParsePrefix("198.18.0.0/24")})
	if s := b.Totals(source(1), now); s.Reporters != 0 || b.Len() != 0 {
		t.Errorf("after an unblock: %+v", s)
	}
}

// Fabricated reporters cannot make the Counter grow without bound.
func TestCounterSizeIsBounded(t *testing.T) {
	b := NewCounter()
	for r := range uint64(maxEntries + 20_000) {
		if _, err := b.Add(source(int(r)), r, now); err != nil {
			t.Fatal(err)
		}
	}
	if b.entryCount > maxEntries {
		t.Errorf("%d entries", b.entryCount)
	}
	b.Expire(now.Add(day))
	if b.entryCount != 0 || len(b.reporters) != 0 || len(b.sources) != 0 {
		t.Errorf("a day later: %d entries, %d reporters", b.entryCount, len(b.reporters))
	}
}

func TestCounterSurvivesSaveAndLoad(t *testing.T) {
	b := NewCounter()
	for r := range uint64(9) {
		b.Add(source(1), r, now.Add(-time.Duration(r)*4*time.Hour))
	}
	text, ok := b.Save()
	if _, again := b.Save(); !ok || again {
		t.Errorf("first Save reported a change: %v, second Save: %v", ok, again)
	}
	c := NewCounter()
	if err := c.Load(text, now); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprint(c.Totals(source(1), now)), fmt.Sprint(b.Totals(source(1), now)); got != want || c.entryCount != 6 {
		t.Errorf("%s with %d entries, want %s", got, c.entryCount, want)
	}
	if err := c.Check(source(1), 2, now); err == nil || err.Cause != CauseDuplicate {
		t.Errorf("Check after a restart = %v, want a duplicate error", err)
	}
}
