package preaccept

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// These are rates in SYNs per second. A rate that stays above half of the budget counts as a flood.
const (
	budget     = 50
	normalRate = budget/2 - 1
	floodRate  = 1000
)

// offer simulates n first SYNs per second for the duration d and returns how many of them were held.
func (l *holdLimiter) offer(now *time.Time, d time.Duration, n int) (held int) {
	const step = time.Second
	for end := now.Add(d); now.Before(end); *now = now.Add(step) {
		for range min(n, int(l.holdsPerSecond)) {
			if l.suspendReason(*now) == "" {
				l.recordHeld(*now)
				held++
			}
		}
	}
	return held
}

// checkSuspended checks that the limiter is suspended for a reason that contains want.
func checkSuspended(t *testing.T, when string, l *holdLimiter, now time.Time, want string) {
	t.Helper()
	if got := l.suspendReason(now); !strings.Contains(got, want) {
		t.Errorf("%s: suspendReason = %q, want %q in it", when, got, want)
	}
}

// checkHolding checks that the limiter is not suspended.
func checkHolding(t *testing.T, when string, l *holdLimiter, now time.Time) {
	t.Helper()
	if got := l.suspendReason(now); got != "" {
		t.Errorf("%s: suspendReason = %q, want none", when, got)
	}
}

// A normal rate of new sources is always held. A flood suspends holding within a minute, each time for longer, but
// never permanently.
func TestFloodPausesSYNHoldingWithBackoff(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(budget, now)
	held := limiter.offer(&now, time.Minute, normalRate)
	if held != 60*normalRate {
		t.Errorf("%d SYNs were held in a normal minute, want %d", held, 60*normalRate)
	}

	// A flood is detected after about 30 seconds at the full budget, which is 1,500 SYNs.
	held = limiter.offer(&now, time.Minute, floodRate)
	if held < 750 || held > 2000 {
		t.Errorf("%d SYNs were held in a minute of flood, want 750 to 2000", held)
	}
	checkSuspended(t, "after a minute of flood", &limiter, now, "too many new clients")

	// The pauses grow to an hour, so a day has about 30 such periods.
	held = limiter.offer(&now, 24*time.Hour, floodRate)
	if held > 60_000 {
		t.Errorf("%d SYNs were held in a day of flood, want at most 60,000", held)
	}

	now = now.Add(time.Hour)
	checkHolding(t, "an hour after the flood", &limiter, now)

	// A quiet period resets the backoff.
	now = now.Add(time.Hour)
	limiter.offer(&now, 40*time.Second, floodRate)
	if left := limiter.PausedUntil.Sub(now); left <= 0 || left > time.Minute {
		t.Errorf("the first flood after a quiet period pauses holding for %s, want up to a minute", left)
	}

	// Setting the clock back must not suspend holding for long.
	checkHolding(t, "after the clock was set back", &limiter, now.Add(-48*time.Hour))
}

// Even without a flood, no more SYNs are held per day than the BPF program can remember.
func TestHoldLimiterEnforcesDailyLimit(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(budget, now)

	var hours []int
	for range 72 {
		hours = append(hours, limiter.offer(&now, time.Hour, normalRate))
	}

	// A day can use the initial burst and the refill of a day, each of which is DailyHolds.
	for i := range len(hours) - 24 {
		n := 0
		for _, h := range hours[i : i+24] {
			n += h
		}
		if n > 2*bpf.DailyHolds {
			t.Errorf("%d SYNs were held in the day from hour %d on, want at most %d", n, i, 2*bpf.DailyHolds)
		}
	}
	// Long after the burst, only the refill is available.
	if hours[30] == 0 || hours[30] > 5000 {
		t.Errorf("%d SYNs were held in hour 30, want 1 to 5000; by hour: %v", hours[30], hours)
	}

	checkSuspended(t, "after three days", &limiter, now, "daily limit")
	checkHolding(t, "ten hours later", &limiter, now.Add(10*time.Hour))
}

// A restart does not reset the daily limit, but the downtime refills it.
func TestHoldLimiterSurvivesRestart(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)

	// Use up the daily limit.
	limiter := newHoldLimiter(budget, now)
	limiter.DailyTokens = 10
	limiter.offer(&now, time.Minute, normalRate)

	restored := newHoldLimiter(budget, now)
	restored.load(limiter.save(), now.Add(time.Minute))
	checkSuspended(t, "after a restart", &restored, now.Add(time.Minute), "daily limit")

	later := now.Add(100 * time.Hour)
	restored.load(limiter.save(), later)
	checkHolding(t, "days later", &restored, later)
	if restored.DailyTokens != bpf.DailyHolds {
		t.Errorf("days later, %g daily tokens are left, want %d", restored.DailyTokens, bpf.DailyHolds)
	}

	earlier := now.Add(-100 * time.Hour)
	restored.load(limiter.save(), earlier)
	checkSuspended(t, "with the clock set back", &restored, earlier.Add(time.Minute), "daily limit")
}

func TestFloodPauseSurvivesRestart(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(budget, now)
	limiter.offer(&now, time.Minute, floodRate)

	restored := newHoldLimiter(budget, now)
	restored.load(limiter.save(), now)
	checkSuspended(t, "after a restart in a flood", &restored, now, "too many new clients")
}

func TestHoldLimiterIsDirtyUntilSaved(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(budget, now)

	limiter.recordHeld(now)
	if !limiter.dirty {
		t.Error("after recordHeld, dirty = false, want true")
	}

	if limiter.save() == nil {
		t.Error("save = nil, want the state")
	}
	if limiter.dirty {
		t.Error("after save, dirty = true, want false")
	}
}

func TestLoweringTheBudgetIsNotMistakenForAFlood(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(200, now)
	limiter.offer(&now, 20*time.Second, 99) // just below half of the budget

	limiter.setBudget(1, now)
	checkHolding(t, "with a smaller budget", &limiter, now)
}

// FuzzHoldGate checks that no saved state makes the limiter exceed the daily limit or stay suspended forever.
func FuzzHoldGate(f *testing.F) {
	now := time.Unix(1_700_000_000, 0)
	limiter := newHoldLimiter(budget, now)
	limiter.offer(&now, time.Minute, floodRate)
	f.Add(limiter.save())
	for _, s := range []string{
		"",
		"null",
		"{",
		`{"day":-1}`,
		`{"day":1e300}`,
		`{"pause":-1,"day":5}`,
		`{"at":"9999-12-31T23:59:59Z","closed":"9999-12-31T23:59:59Z","day":5,"pause":3600000000000}`,
		`{"at":"0000-01-01T00:00:00Z","day":0}`,
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		limiter := newHoldLimiter(200, now)
		now := now
		limiter.load(b, now)

		held := limiter.offer(&now, 20*time.Minute, 90)
		if float64(held) > bpf.DailyHolds*1.1 {
			t.Errorf("%d SYNs were held in 20 minutes, want at most about the daily limit", held)
		}
		checkHolding(t, "two hours later", &limiter, now.Add(2*time.Hour))
		if limiter.save() == nil {
			t.Error("save = nil, want the state")
		}
	})
}
