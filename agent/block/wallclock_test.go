package block

import (
	"fmt"
	"testing"
	"time"
)

// newHourlyTable returns a table with 48 loaded blocks that expire at hourly intervals, and a function that advances
// its monotonic clock.
func newHourlyTable(t *testing.T) (tab *Table, sleep func(time.Duration)) {
	t.Helper()

	var up time.Duration
	tab = New(Options{Origin: "mx1", Uptime: func() time.Duration { return up }})
	for i := range 48 {
		e := autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, time.Duration(i+1)*time.Hour, t0)
		mustLoad(t, tab, createdBy(e, "mx1", t0))
	}
	return tab, func(d time.Duration) { up += d }
}

func TestExpiryPausesAfterClockStep(t *testing.T) {
	type step struct {
		run         time.Duration // monotonic time elapsed since the previous step
		wall        time.Duration // wall clock reading, relative to t0
		wantExpired int
	}
	const s, m, h, year = time.Second, time.Minute, time.Hour, 365 * 24 * time.Hour

	for name, steps := range map[string][]step{
		"correct":                 {{0, m, 0}, {59 * m, h, 1}, {h, 2 * h, 1}},
		"slewed, and small steps": {{0, m, 0}, {h, h + 30*m, 1}, {h, 3 * h, 2}, {h, 4*h + 30*m, 1}},
		"briefly suspended":       {{0, m, 0}, {m, h, 1}},

		// The clock does not match the state file at startup.
		"behind, then correct":   {{0, -30 * h, 0}, {m, -30*h + m, 0}, {m, h / 2, 0}, {h, h + h/2, 1}},
		"behind, then far ahead": {{0, -30 * h, 0}, {m, year, 0}, {3 * s, 5 * m, 0}, {h, h + 5*m, 1}},
		"permanently behind":     {{0, -30 * h, 0}, {59 * m, -29*h - m, 0}, {m, -29 * h, 0}, {31 * h, 2 * h, 2}},
		"ahead, then correct":    {{0, 47 * h, 0}, {m, 47*h + m, 0}, {m, h / 2, 0}, {h, h + h/2, 1}},
		"off for a day":          {{0, 24 * h, 0}, {59 * m, 25*h - m, 0}, {m, 25 * h, 25}},

		// The clock steps while the agent runs.
		"briefly ahead":           {{0, m, 0}, {m, 40 * h, 0}, {m, 40*h + m, 0}, {m, 4 * m, 0}, {h, h + 4*m, 1}},
		"briefly a year ahead":    {{0, m, 0}, {m, year, 0}, {3 * s, 2*m + 3*s, 0}, {h, h + 2*m, 1}},
		"briefly behind":          {{0, 30 * m, 0}, {m, -40 * h, 0}, {m, 32 * m, 0}, {h, h + 32*m, 1}},
		"set forward permanently": {{0, m, 0}, {m, 10 * h, 0}, {59 * m, 11*h - m, 0}, {m, 11 * h, 11}},
		"set forward repeatedly": {
			{0, m, 0}, {10 * m, 10 * h, 0}, {10 * m, 20 * h, 0}, {10 * m, 30 * h, 0}, {h, 31 * h, 31},
		},
	} {
		t.Run(name, func(t *testing.T) {
			tab, sleep := newHourlyTable(t)

			for i, step := range steps {
				sleep(step.run)
				if got := tab.Expire(t0.Add(step.wall)); got != step.wantExpired {
					t.Fatalf("step %d: Expire at t0%+v removed %d entries, want %d; clock problem %q",
						i, step.wall, got, step.wantExpired, tab.ClockProblem())
				}
			}

			wantEqual(t, "ClockProblem at the end", tab.ClockProblem(), "")

		})
	}
}

// TestFutureDatedBlockDoesNotStopExpiry creates a block while the clock is ten years fast. Other entries must still
// expire, both in this run and after a restart.
func TestFutureDatedBlockDoesNotStopExpiry(t *testing.T) {
	far := t0.Add(10 * 365 * 24 * time.Hour)
	tab := New(Options{Origin: "mx1"})
	futureDated := mustApply(t, tab, autoBlock("198.51.100.1", Dictionary, time.Hour, far), far).Entry
	mustApply(t, tab, autoBlock("198.51.100.2", Dictionary, time.Hour, t0), t0)
	wantEqual(t, "entries that Expire removed", tab.Expire(t0.Add(2*time.Hour)), 1)

	// After a restart, only the future-dated block remains.
	restarted := New(Options{Origin: "mx1"})
	mustLoad(t, restarted, futureDated)
	mustApply(t, restarted, autoBlock("198.51.100.2", Dictionary, time.Minute, t0), t0)
	for d := time.Duration(0); d < 70*time.Minute; d += time.Second {
		restarted.Expire(t0.Add(d))
	}
	wantEqual(t, "entries that are left", restarted.Count(t0.Add(70*time.Minute)).Entries, 1)

	// New evidence against the address resets its block to a normal expiry.
	renewed := mustApply(t, restarted, autoBlock("198.51.100.1", Dictionary, time.Hour, t0), t0).Entry
	if limit := t0.Add(MaxAutomatic + time.Second); renewed.Until.After(limit) {
		t.Errorf("the renewed block lasts until %s, want at most %s", renewed.Until, limit)
	}

}

// TestExpiredBlocksPassWhileClockIsUntrusted checks that expired blocks neither drop packets nor are counted while
// their removal is postponed, and that they come back if the clock is set back.
func TestExpiredBlocksPassWhileClockIsUntrusted(t *testing.T) {
	tab, sink := newTable(t)
	var up time.Duration
	tab.wallClock.uptime = func() time.Duration { return up }
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow("203.0.113.7", t0.Add(time.Hour)), t0)
	mustApply(t, tab, manualBlock("203.0.113.0/24", forever), t0)
	tab.Expire(t0)

	// The clock jumps past the expiry of the block and the allow.
	wrong := t0.Add(100 * time.Hour)
	up += time.Second
	wantEqual(t, "entries that Expire removed", tab.Expire(wrong), 0)
	counts := tab.Count(wrong)
	wantEqual(t, "Counts.Blocks", counts.Blocks, 1)
	wantEqual(t, "Counts.Allows", counts.Allows, 0)
	wantEqual(t, "Counts.Entries", counts.Entries, 3)
	wantScope(t, sink, "203.0.113.7", wrong, ScopeAll)

	// The clock is corrected.
	now := t0.Add(2 * time.Second)
	mustResync(t, tab, sink, now)
	wantScope(t, sink, "198.51.100.7", now, ScopeMX)
	wantScope(t, sink, "203.0.113.7", now, ScopeNone)
	wantScope(t, sink, "203.0.113.8", now, ScopeAll)

}

// TestTrustedNowIgnoresBriefClockErrors checks that age-based expiry is shielded from clock errors shorter than an
// hour.
func TestTrustedNowIgnoresBriefClockErrors(t *testing.T) {
	const h, day = time.Hour, 24 * time.Hour
	type step struct{ up, wall, want time.Duration } // wall and want are relative to t0

	for name, tt := range map[string]struct {
		last  time.Duration // time saved in the state file; 0 for a first run
		entry time.Duration // newest entry timestamp in the state file
		steps []step
	}{
		"a year ahead, and back":           {h, h, []step{{0, h, h}, {1, 365 * day, h + 1}, {4, h + 4, h + 4}}},
		"a year behind, and back":          {h, h, []step{{0, h, h}, {1, -365 * day, h + 1}, {4, h + 4, h + 4}}},
		"wrong at the start":               {h, h, []step{{0, 365 * day, h}, {5, h + 9, h + 9}}},
		"entry written with a wrong clock": {h, 365 * day, []step{{0, h, h}, {5, h + 5, h + 5}}},
		"an older release ran meanwhile":   {h, 9 * day, []step{{0, 30 * day, 9 * day}, {h, 30*day + h, 30*day + h}}},
		"ahead soon after the first start": {0, 0, []step{{0, h, h}, {5, 365 * day, h + 5}, {9, h + 9, h + 9}}},
		"set permanently": {h, h, []step{
			{0, h, h}, {1, day, h + 1}, {h, day + h, 2 * h}, {h + 1, day + h, day + h},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var up time.Duration
			tab := New(Options{Origin: "mx1", Uptime: func() time.Duration { return up }})
			if tt.last != 0 {
				tab.wallClock.observePersisted(t0.Add(tt.entry))
				tab.RestoreClock(t0.Add(tt.last), t0.Add(tt.steps[0].wall))
			}

			for i, s := range tt.steps {
				up = s.up
				if got := tab.TrustedNow(t0.Add(s.wall)).Sub(t0); got != s.want {
					t.Errorf("step %d: TrustedNow(t0 + %s) = t0 + %s, want t0 + %s", i, s.wall, got, s.want)
				}
			}
		})
	}
}

func TestClockStepIsDescribedWithDirection(t *testing.T) {
	for step, want := range map[time.Duration]string{
		-2 * time.Hour:     "the system clock jumped back by 2h",
		7 * 24 * time.Hour: "the system clock jumped forward by 7d",
	} {
		if got := describeClockStep(step); got != want {
			t.Errorf("describeClockStep(%s) = %q, want %q", step, got, want)
		}
	}
}

// Components pass trusted times to each other, so TrustedNow may receive its own result.
func TestTrustedNowAcceptsItsOwnResult(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	now := time.Now()
	tab.RestoreClock(now.Round(0).Add(90*24*time.Hour), now)

	trusted := tab.TrustedNow(now)
	if again := tab.TrustedNow(trusted); !again.Equal(trusted) {
		t.Errorf("TrustedNow(%v) = %v, want its argument", trusted, again)
	}

	wantEqual(t, "TrustedNow of the clock afterwards", tab.TrustedNow(now), trusted)
	if tab.ClockProblem() == "" {
		t.Error("ClockProblem is empty, want the clock still untrusted")
	}
}
