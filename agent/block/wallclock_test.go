package block

import (
	"fmt"
	"testing"
	"time"
)

// The wall clock is untrusted at startup if it is earlier than the newest stored entry or more than an hour later, and
// afterwards if it steps by more than an hour. It is trusted again when it steps back, or has run steadily for an hour.

// newHourlyTable returns a table with 48 blocks from t0, of which one expires at each full hour, and a function that
// advances its monotonic clock.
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
		sleep       time.Duration // monotonic time since the previous step
		clock       time.Duration // wall clock reading, relative to t0
		wantExpired int
	}
	const second, minute, hour, year = time.Second, time.Minute, time.Hour, 365 * 24 * time.Hour

	for name, steps := range map[string][]step{
		"correct": {
			{clock: minute},
			{sleep: 59 * minute, clock: hour, wantExpired: 1},
			{sleep: hour, clock: 2 * hour, wantExpired: 1},
		},
		"slewed, and small steps": {
			{clock: minute},
			{sleep: hour, clock: 90 * minute, wantExpired: 1},
			{sleep: hour, clock: 3 * hour, wantExpired: 2},
			{sleep: hour, clock: 4*hour + 30*minute, wantExpired: 1},
		},
		"briefly suspended": {
			{clock: minute},
			{sleep: minute, clock: hour, wantExpired: 1},
		},

		// The clock does not match the state file at startup.
		"behind, then correct": {
			{clock: -30 * hour},
			{sleep: minute, clock: -30*hour + minute},
			{sleep: minute, clock: 30 * minute},
			{sleep: hour, clock: 90 * minute, wantExpired: 1},
		},
		"behind, then far ahead": {
			{clock: -30 * hour},
			{sleep: minute, clock: year},
			{sleep: 3 * second, clock: 5 * minute},
			{sleep: hour, clock: 65 * minute, wantExpired: 1},
		},
		"permanently behind": {
			{clock: -30 * hour},
			{sleep: 59 * minute, clock: -29*hour - minute},
			{sleep: minute, clock: -29 * hour},
			{sleep: 31 * hour, clock: 2 * hour, wantExpired: 2},
		},
		"ahead, then correct": {
			{clock: 47 * hour},
			{sleep: minute, clock: 47*hour + minute},
			{sleep: minute, clock: 30 * minute},
			{sleep: hour, clock: 90 * minute, wantExpired: 1},
		},
		"off for a day": {
			{clock: 24 * hour},
			{sleep: 59 * minute, clock: 25*hour - minute},
			{sleep: minute, clock: 25 * hour, wantExpired: 25},
		},

		// The clock steps while the agent runs.
		"briefly ahead": {
			{clock: minute},
			{sleep: minute, clock: 40 * hour},
			{sleep: minute, clock: 40*hour + minute},
			{sleep: minute, clock: 4 * minute},
			{sleep: hour, clock: 64 * minute, wantExpired: 1},
		},
		"briefly a year ahead": {
			{clock: minute},
			{sleep: minute, clock: year},
			{sleep: 3 * second, clock: 2*minute + 3*second},
			{sleep: hour, clock: 62 * minute, wantExpired: 1},
		},
		"briefly behind": {
			{clock: 30 * minute},
			{sleep: minute, clock: -40 * hour},
			{sleep: minute, clock: 32 * minute},
			{sleep: hour, clock: 92 * minute, wantExpired: 1},
		},
		"set forward permanently": {
			{clock: minute},
			{sleep: minute, clock: 10 * hour},
			{sleep: 59 * minute, clock: 11*hour - minute},
			{sleep: minute, clock: 11 * hour, wantExpired: 11},
		},
		"set forward repeatedly": {
			{clock: minute},
			{sleep: 10 * minute, clock: 10 * hour},
			{sleep: 10 * minute, clock: 20 * hour},
			{sleep: 10 * minute, clock: 30 * hour},
			{sleep: hour, clock: 31 * hour, wantExpired: 31},
		},
	} {
		t.Run(name, func(t *testing.T) {
			tab, sleep := newHourlyTable(t)

			for i, step := range steps {
				sleep(step.sleep)
				expired := tab.Expire(t0.Add(step.clock))
				if expired != step.wantExpired {
					t.Fatalf("step %d: Expire at t0 + %s removed %d entries, want %d; clock problem %q",
						i, step.clock, expired, step.wantExpired, tab.ClockProblem())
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
	removed := tab.Expire(t0.Add(2 * time.Hour))
	wantEqual(t, "entries that Expire removed", removed, 1)

	// After a restart, the clock is trusted again after an hour. Then only the future-dated block remains.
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
	removed := tab.Expire(wrong)
	wantEqual(t, "entries that Expire removed", removed, 0)
	counts := tab.Count(wrong)
	wantEqual(t, "Counts.Blocks", counts.Blocks, 1)
	wantEqual(t, "Counts.Allows", counts.Allows, 0)
	wantEqual(t, "Counts.Entries", counts.Entries, 3)
	wantKernelScope(t, sink, "203.0.113.7", wrong, ScopeAll)

	// The clock is corrected.
	now := t0.Add(2 * time.Second)
	mustResync(t, tab, sink, now)
	wantKernelScope(t, sink, "198.51.100.7", now, ScopeMX)
	wantKernelScope(t, sink, "203.0.113.7", now, ScopeNone)
	wantKernelScope(t, sink, "203.0.113.8", now, ScopeAll)
}

// TestTrustedNowIgnoresBriefClockErrors checks that age-based expiry is shielded from clock errors shorter than an
// hour.
func TestTrustedNowIgnoresBriefClockErrors(t *testing.T) {
	const second, hour, day, year = time.Second, time.Hour, 24 * time.Hour, 365 * 24 * time.Hour
	type step struct{ uptime, clock, want time.Duration }

	// All times except uptime are relative to t0.
	for _, tt := range []struct {
		name        string
		isFirstRun  bool          // there is no state file
		savedAt     time.Duration // when the state file was last written
		newestEntry time.Duration // newest timestamp in the state file
		steps       []step
	}{
		{name: "a year ahead, and back", savedAt: hour, newestEntry: hour, steps: []step{
			{uptime: 0, clock: hour, want: hour},
			{uptime: second, clock: year, want: hour + second},
			{uptime: 4 * second, clock: hour + 4*second, want: hour + 4*second},
		}},
		{name: "a year behind, and back", savedAt: hour, newestEntry: hour, steps: []step{
			{uptime: 0, clock: hour, want: hour},
			{uptime: second, clock: -year, want: hour + second},
			{uptime: 4 * second, clock: hour + 4*second, want: hour + 4*second},
		}},
		{name: "wrong at the start", savedAt: hour, newestEntry: hour, steps: []step{
			{uptime: 0, clock: year, want: hour},
			{uptime: 5 * second, clock: hour + 9*second, want: hour + 9*second},
		}},
		{name: "entry written with a wrong clock", savedAt: hour, newestEntry: year, steps: []step{
			{uptime: 0, clock: hour, want: hour},
			{uptime: 5 * second, clock: hour + 5*second, want: hour + 5*second},
		}},
		{name: "entry newer than the saved time", savedAt: hour, newestEntry: 9 * day, steps: []step{
			{uptime: 0, clock: 30 * day, want: 9 * day},
			{uptime: hour, clock: 30*day + hour, want: 30*day + hour},
		}},
		{name: "ahead soon after the first start", isFirstRun: true, steps: []step{
			{uptime: 0, clock: hour, want: hour},
			{uptime: 5 * second, clock: year, want: hour + 5*second},
			{uptime: 9 * second, clock: hour + 9*second, want: hour + 9*second},
		}},
		{name: "set permanently", savedAt: hour, newestEntry: hour, steps: []step{
			{uptime: 0, clock: hour, want: hour},
			{uptime: 1, clock: day, want: hour + 1},
			{uptime: hour, clock: day + hour, want: 2 * hour}, // a nanosecond before it has been steady for an hour
			{uptime: hour + 1, clock: day + hour, want: day + hour},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var uptime time.Duration
			tab := New(Options{Origin: "mx1", Uptime: func() time.Duration { return uptime }})
			if !tt.isFirstRun {
				tab.wallClock.observePersisted(t0.Add(tt.newestEntry))
				tab.RestoreClock(t0.Add(tt.savedAt), t0.Add(tt.steps[0].clock))
			}

			for i, step := range tt.steps {
				uptime = step.uptime
				got := tab.TrustedNow(t0.Add(step.clock)).Sub(t0)
				if got != step.want {
					t.Errorf("step %d: TrustedNow(t0 + %s) = t0 + %s, want t0 + %s", i, step.clock, got, step.want)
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
	savedAt := now.Round(0).Add(90 * 24 * time.Hour) // far ahead, so that the clock is untrusted
	tab.RestoreClock(savedAt, now)

	trusted := tab.TrustedNow(now)
	if again := tab.TrustedNow(trusted); !again.Equal(trusted) {
		t.Errorf("TrustedNow(%v) = %v, want its argument", trusted, again)
	}

	wantEqual(t, "TrustedNow of the clock afterwards", tab.TrustedNow(now), trusted)
	if tab.ClockProblem() == "" {
		t.Error("ClockProblem is empty, want the clock still untrusted")
	}
}
