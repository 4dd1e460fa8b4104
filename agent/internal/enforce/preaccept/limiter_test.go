package preaccept

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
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

// A normal rate of new sources is always held. A flood suspends holding within a minute, each time for longer, but
// never permanently.
func TestFloodPausesSYNHoldingWithBackoff(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	now := time.Unix(1_700_000_000, 0)
	g := newHoldLimiter(50, now)
	if n := g.offer(&now, time.Minute, 24); n != 60*24 {
		t.Errorf("%d held", n)
	}
	if n := g.offer(&now, time.Minute, 1000); n < 750 || n > 2000 || !strings.Contains(g.suspendReason(now), "too many new clients") {
		t.Errorf("%d held in a minute of flood, %q", n, g.suspendReason(now))
	}
	if n := g.offer(&now, 24*time.Hour, 1000); n > 60_000 {
		t.Errorf("%d held in a day of flood", n)
	}
	now = now.Add(time.Hour)
	if why := g.suspendReason(now); why != "" {
		t.Errorf("an hour after the flood: %s", why)
	}
	now = now.Add(time.Hour)
	g.offer(&now, 40*time.Second, 1000)
	if left := g.pausedUntil.Sub(now); left <= 0 || left > time.Minute {
		t.Errorf("the first flood after a quiet period pauses holding for %s", left)
	}
	// Setting the clock back must not suspend holding for long.
	now = now.Add(-48 * time.Hour)
	if why := g.suspendReason(now); why != "" {
		t.Errorf("after the clock was set back: %s", why)
	}
}

// Even without a flood, no more SYNs are held per day than the BPF program can remember.
func TestHoldLimiterEnforcesDailyLimit(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	now := time.Unix(1_700_000_000, 0)
	g := newHoldLimiter(50, now)
	var hours []int
	for range 72 {
		hours = append(hours, g.offer(&now, time.Hour, 24))
	}
	for i := range len(hours) - 24 {
		n := 0
		for _, h := range hours[i : i+24] {
			n += h
		}
		if n > 2*bpf.DailyHolds {
			t.Errorf("%d held in the day from hour %d on", n, i)
		}
	}
	if hours[30] == 0 || hours[30] > 5000 || !strings.Contains(g.suspendReason(now), "daily limit") {
		t.Errorf("%v, %q", hours, g.suspendReason(now))
	}
	now = now.Add(10 * time.Hour)
	if why := g.suspendReason(now); why != "" {
		t.Errorf("ten hours later: %s", why)
	}
}

// A restart resets neither a flood pause nor the daily limit, and the downtime refills the daily limit.
func TestHoldLimiterSurvivesRestart(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	g := newHoldLimiter(50, now)
	g.dailyTokens = 10
	g.offer(&now, time.Minute, 24)
	restored := newHoldLimiter(50, now)
	restored.load(g.save(), now.Add(time.Minute))
	if why := restored.suspendReason(now.Add(time.Minute)); !strings.Contains(why, "daily limit") {
		t.Errorf("after a restart: %q", why)
	}
	restored.load(g.save(), now.Add(100*time.Hour))
	if why := restored.suspendReason(now.Add(100 * time.Hour)); why != "" || restored.dailyTokens != bpf.DailyHolds {
		t.Errorf("days later: %q, %v", why, restored.dailyTokens)
	}
	restored.load(g.save(), now.Add(-100*time.Hour)) // the clock was set back
	if why := restored.suspendReason(now.Add(-100*time.Hour + time.Minute)); !strings.Contains(why, "daily limit") {
		t.Errorf("with the clock set back: %q", why)
	}
	g = newHoldLimiter(50, now)
	g.offer(&now, time.Minute, 1000)
	restored = newHoldLimiter(50, now)
	restored.load(g.save(), now)
	if why := restored.suspendReason(now); !strings.Contains(why, "too many new clients") {
		t.Errorf("in a flood: %q", why)
	}
	if !g.dirty {
		g.recordHeld(now)
	}
	if !g.dirty || g.save() == nil || g.dirty {
		t.Error("the dirty flag is not set by recordHeld or not cleared by save")
	}
	// Lowering the budget must not be mistaken for a flood.
	g = newHoldLimiter(200, now)
	g.offer(&now, 20*time.Second, 99)
	g.setBudget(1, now)
	if why := g.suspendReason(now); why != "" {
		t.Errorf("with a smaller budget: %q", why)
	}
}

// FuzzHoldGate checks that no saved state makes the limiter exceed the daily limit or stay suspended forever.
func FuzzHoldGate(f *testing.F) {
	now := time.Unix(1_700_000_000, 0)
	g := newHoldLimiter(50, now)
	g.offer(&now, time.Minute, 1000)
	f.Add(g.save())
	for _, s := range []string{"", "null", "{", `{"day":-1}`, `{"day":1e300}`, `{"pause":-1,"day":5}`, `{"at":"9999-12-31T23:59:59Z","closed":"9999-12-31T23:59:59Z","day":5,"pause":3600000000000}`, `{"at":"0000-01-01T00:00:00Z","day":0}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		g := newHoldLimiter(200, now)
		now := now
		g.load(b, now)
		if n := g.offer(&now, 20*time.Minute, 90); float64(n) > bpf.DailyHolds*1.1 {
			t.Errorf("%d held in 20 minutes", n)
		}
		now = now.Add(2 * time.Hour)
		if why := g.suspendReason(now); why != "" {
			t.Errorf("two hours later: %s", why)
		}
		if g.save() == nil {
			t.Error("the limiter cannot be saved")
		}
	})
}
