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
		e := autoBlock("198.51.100.7", Dictionary, time.Duration(i+1)*time.Hour, t0)
		e.Prefix = mustPrefix(fmt.Sprintf("198.51.100.%d", i))
		e.Origin, e.Stamp, e.Since = "mx1", StampAt(t0), t0
		if _, err := tab.Load(e); err != nil {
			t.Fatal(err)
		}
	}
	return tab, func(d time.Duration) { up += d }
}

func TestExpiryPausesAfterClockStep(t *testing.T) {
	type step struct {
		run         time.Duration // monotonic time elapsed since the previous step
		wall        time.Duration // wall clock reading, relative to t0
		wantExpired int
	}
	const h, m = time.Hour, time.Minute
	for name, steps := range map[string][]step{
		"right":                                      {{0, m, 0}, {59 * m, h, 1}, {h, 2 * h, 1}},
		"behind at the start, then right":            {{0, -30 * h, 0}, {m, -30*h + m, 0}, {m, h / 2, 0}, {h, h + h/2, 1}},
		"behind, then set far ahead":                 {{0, -30 * h, 0}, {m, 365 * 24 * h, 0}, {3 * time.Second, 5 * m, 0}, {h, h + 5*m, 1}},
		"permanently behind":                         {{0, -30 * h, 0}, {59 * m, -29*h - m, 0}, {m, -29 * h, 0}, {31 * h, 2 * h, 2}},
		"ahead at the start, then right":             {{0, 47 * h, 0}, {m, 47*h + m, 0}, {m, h / 2, 0}, {h, h + h/2, 1}},
		"off for a day":                              {{0, 24 * h, 0}, {59 * m, 25*h - m, 0}, {m, 25 * h, 25}},
		"a moment in the future":                     {{0, m, 0}, {m, 40 * h, 0}, {m, 40*h + m, 0}, {m, 4 * m, 0}, {h, h + 4*m, 1}},
		"a year ahead for three seconds":             {{0, m, 0}, {m, 365 * 24 * h, 0}, {3 * time.Second, 2*m + 3*time.Second, 0}, {h, h + 2*m, 1}},
		"a moment in the past":                       {{0, 30 * m, 0}, {m, -40 * h, 0}, {m, 32 * m, 0}, {h, h + 32*m, 1}},
		"set forward permanently":                    {{0, m, 0}, {m, 10 * h, 0}, {59 * m, 11*h - m, 0}, {m, 11 * h, 11}},
		"set forward repeatedly":                     {{0, m, 0}, {10 * m, 10 * h, 0}, {10 * m, 20 * h, 0}, {10 * m, 30 * h, 0}, {h, 31 * h, 31}},
		"slewed, and small steps":                    {{0, m, 0}, {h, h + 30*m, 1}, {h, 3 * h, 2}, {h, 4*h + 30*m, 1}},
		"suspended for less than the jump threshold": {{0, m, 0}, {m, h, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			tab, sleep := newHourlyTable(t)
			for i, s := range steps {
				sleep(s.run)
				if got := tab.Expire(t0.Add(s.wall)); got != s.wantExpired {
					t.Fatalf("step %d, the clock at t0%+v: %d expired, want %d; clock problem %q", i, s.wall, got, s.wantExpired, tab.ClockProblem())
				}
			}
			if tab.ClockProblem() != "" {
				t.Errorf("the clock is still untrusted: %s", tab.ClockProblem())
			}
		})
	}
}

// TestFutureDatedBlockDoesNotStopExpiry creates a block while the clock is ten years fast. Other entries must still
// expire, both in this run and after a restart.
func TestFutureDatedBlockDoesNotStopExpiry(t *testing.T) {
	far := t0.Add(10 * 365 * 24 * time.Hour)
	tab := New(Options{Origin: "mx1"})
	r := mustApply(t, tab, autoBlock("198.51.100.1", Dictionary, time.Hour, far), far)
	mustApply(t, tab, autoBlock("198.51.100.2", Dictionary, time.Hour, t0), t0)
	if n := tab.Expire(t0.Add(2 * time.Hour)); n != 1 {
		t.Errorf("%d expired, want 1", n)
	}
	next := New(Options{Origin: "mx1"})
	if _, err := next.Load(r.Entry); err != nil {
		t.Fatal(err)
	}
	mustApply(t, next, autoBlock("198.51.100.2", Dictionary, time.Minute, t0), t0)
	for d := time.Duration(0); d < 70*time.Minute; d += time.Second {
		next.Expire(t0.Add(d))
	}
	if c := next.Count(t0.Add(70 * time.Minute)); c.Entries != 1 {
		t.Errorf("%d entries, want only the future-dated one", c.Entries)
	}
	// New evidence against the address resets its block to a normal expiry.
	r = mustApply(t, next, autoBlock("198.51.100.1", Dictionary, time.Hour, t0), t0)
	if r.Entry.Until.After(t0.Add(MaxAutomatic + time.Second)) {
		t.Errorf("blocked until %s", r.Entry.Until)
	}
}

// TestExpiredBlocksPassWhileClockIsUntrusted checks that expired blocks neither drop packets nor are counted while
// their removal is postponed, and that they come back if the clock is set back.
func TestExpiredBlocksPassWhileClockIsUntrusted(t *testing.T) {
	tab, s := newTable(t)
	var up time.Duration
	tab.wallClock.uptime = func() time.Duration { return up }
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, Entry{Prefix: mustPrefix("203.0.113.7"), Kind: Allow, Cause: Manual, Until: t0.Add(time.Hour)}, t0)
	mustApply(t, tab, manualBlock("203.0.113.0/24", time.Time{}), t0)
	tab.Expire(t0)
	wrong := t0.Add(100 * time.Hour)
	up += time.Second
	if n := tab.Expire(wrong); n != 0 {
		t.Fatalf("%d expired", n)
	}
	if c := tab.Count(wrong); c.Blocks != 1 || c.Allows != 0 || c.Entries != 3 {
		t.Errorf("%+v", c)
	}
	if got := s.scope(mustPrefix("203.0.113.7").Addr(), wrong); got != ScopeAll {
		t.Errorf("the exception of an expired allow is still installed: %s", got)
	}
	if _, err := resync(tab, s.all(), t0.Add(2*time.Second), true); err != nil {
		t.Fatal(err)
	}
	for p, want := range map[string]Scope{"198.51.100.7": ScopeMX, "203.0.113.7": ScopeNone, "203.0.113.8": ScopeAll} {
		if got := s.scope(mustPrefix(p).Addr(), t0.Add(2*time.Second)); got != want {
			t.Errorf("%s: %s, want %s", p, got, want)
		}
	}
}

// TestTrustedNowIgnoresBriefClockErrors checks that age-based expiry is shielded from clock errors shorter than an
// hour.
func TestTrustedNowIgnoresBriefClockErrors(t *testing.T) {
	const h, day = time.Hour, 24 * time.Hour
	type step struct{ up, wall, want time.Duration } // wall and want are relative to t0
	for name, c := range map[string]struct {
		last  time.Duration // time saved in the state file; 0 for a first run
		entry time.Duration // newest entry timestamp in the state file
		steps []step
	}{
		"a year ahead, and back":           {h, h, []step{{0, h, h}, {1, 365 * day, h + 1}, {4, h + 4, h + 4}}},
		"a year behind, and back":          {h, h, []step{{0, h, h}, {1, -365 * day, h + 1}, {4, h + 4, h + 4}}},
		"set permanently":                  {h, h, []step{{0, h, h}, {1, day, h + 1}, {h, day + h, 2 * h}, {h + 1, day + h, day + h}}},
		"wrong at the start":               {h, h, []step{{0, 365 * day, h}, {5, h + 9, h + 9}}},
		"entry written with a wrong clock": {h, 365 * day, []step{{0, h, h}, {5, h + 5, h + 5}}},
		"an older release ran meanwhile":   {h, 9 * day, []step{{0, 30 * day, 9 * day}, {h, 30*day + h, 30*day + h}}},
		"ahead soon after the first start": {0, 0, []step{{0, h, h}, {5, 365 * day, h + 5}, {9, h + 9, h + 9}}},
	} {
		t.Run(name, func(t *testing.T) {
			var up time.Duration
			tab := New(Options{Origin: "mx1", Uptime: func() time.Duration { return up }})
			if c.last != 0 {
				tab.wallClock.observePersisted(t0.Add(c.entry))
				tab.RestoreClock(t0.Add(c.last), t0.Add(c.steps[0].wall))
			}
			for i, s := range c.steps {
				up = s.up
				if got := tab.TrustedNow(t0.Add(s.wall)).Sub(t0); got != s.want {
					t.Errorf("step %d: %s, want %s", i, got, s.want)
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
			t.Errorf("got %q, want %q", got, want)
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
	if got := tab.TrustedNow(now); !got.Equal(trusted) || tab.ClockProblem() == "" {
		t.Errorf("afterwards, TrustedNow = %v with problem %q, want %v and a problem", got, tab.ClockProblem(), trusted)
	}
}
