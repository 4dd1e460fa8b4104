package bpf

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"
)

// clockUnit returns the duration to which the kernel's expiry times are rounded up.
func clockUnit(s *Shield) time.Duration {
	return time.Duration(uint64(time.Second) << s.jiffies.shift / s.jiffies.hz)
}

// expiryMatches reports whether an expiry that was read back equals the one that was set, rounded up to a clock unit.
func expiryMatches(s *Shield, got, set time.Time) bool {
	if got.IsZero() || set.IsZero() {
		return got.IsZero() == set.IsZero()
	}
	return !got.Before(set) && got.Sub(set) < clockUnit(s)
}

func TestBlockExpiresOnTime(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	p := netip.MustParsePrefix("198.18.0.1/32")
	pkt := synPacket("198.18.0.1")

	for _, tt := range []struct {
		name  string
		until time.Time
		want  Reason
	}{
		{"no end", time.Time{}, DropExact},
		{"in an hour", time.Now().Add(time.Hour), DropExact},
		{"a moment ago", time.Now().Add(-2 * time.Second), PassExpired},
		{"before the boot", time.Now().Add(-20 * 365 * 24 * time.Hour), PassExpired},
		{"year 1", time.Time{}.Add(time.Second), PassExpired},
		{"year 9999", time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), DropExact},
	} {
		must(t, filter.shield.Set(p, ScopeMX, tt.until))
		if got := filter.runProgram(t, "xdp", pkt); got != tt.want {
			t.Errorf("expiry %s: got %s, want %s", tt.name, got, tt.want)
		}
	}

	// Skew the programs' clock to just before and just after an entry's expiry. Two clock units are less than 2 s.
	until := time.Now().Add(time.Hour)
	must(t, filter.shield.Set(p, ScopeMX, until))
	if r, _, _ := filter.shield.Lookup(p); !expiryMatches(filter.shield, r.Until, until) {
		t.Errorf("expiry %s is read back as %s", until, r.Until)
	}

	skew := &filter.shield.tables.gen.state.Skew
	units := uint64(time.Hour / clockUnit(filter.shield))
	atomic.StoreUint64(skew, units-2)
	if got := filter.runProgram(t, "xdp", pkt); got != DropExact {
		t.Errorf("two units before the expiry: got %s, want %s", got, DropExact)
	}
	atomic.StoreUint64(skew, units+2)
	if got := filter.runProgram(t, "xdp", pkt); got != PassExpired {
		t.Errorf("two units after the expiry: got %s, want %s", got, PassExpired)
	}
	atomic.StoreUint64(skew, 0)

	// Check a short block against the real clock. It must not end early, nor more than two seconds late.
	until = time.Now().Add(300 * time.Millisecond)
	must(t, filter.shield.Set(p, ScopeMX, until))
	for {
		before := time.Now()
		got := filter.runProgram(t, "xdp", pkt)
		after := time.Now()
		if got == PassExpired {
			if early := until.Sub(after); early > 0 {
				t.Errorf("a packet passed %s before the expiry", early)
			}
			break
		}
		if late := before.Sub(until); late > 2*time.Second {
			t.Fatalf("a packet was dropped %s after the expiry, want at most 2s", late)
		}
	}
}

// testedHZ maps tick rates to the expected shift: 1<<shift jiffies must last from half a second to a second.
var testedHZ = map[uint64]uint32{100: 6, 128: 6, 250: 7, 300: 8, 500: 8, 600: 9, 750: 9, 1000: 9}

func TestUnitShift(t *testing.T) {
	for hz, want := range testedHZ {
		if got := unitShift(hz); got != want {
			t.Errorf("unitShift(%d) = %d, want %d", hz, got, want)
		}
	}
}

// bootTime is an arbitrary wall time of the boot, in Unix nanoseconds.
const bootTime = 1_700_000_000_000_000_000

// A wall time is converted to clock units since the boot, rounded up and limited to the clock's range.
func TestToClockUnits(t *testing.T) {
	const lastUnit = timeNoExpiry - 1
	boot := time.Unix(0, bootTime)

	for hz, shift := range testedHZ {
		clock := &jiffyClock{hz: hz, shift: shift}
		unit := time.Second << shift / time.Duration(hz)
		for _, tt := range []struct {
			at   time.Time
			want uint32
		}{
			{time.Time{}, timeNoExpiry},
			{boot, 0},
			{boot.Add(time.Nanosecond), 1},
			{boot.Add(unit), 1},
			{boot.Add(unit + time.Nanosecond), 2},
			{boot.Add(-5 * time.Nanosecond), 0},
			{time.Unix(0, math.MinInt64), 0},
			{time.Unix(0, math.MaxInt64), lastUnit},
			{time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), lastUnit},
			{time.Date(1, 1, 2, 0, 0, 0, 0, time.UTC), 0},
		} {
			if got := clock.toClockUnits(tt.at, bootTime); got != tt.want {
				t.Errorf("HZ %d: toClockUnits(%s) = %d, want %d", hz, tt.at, got, tt.want)
			}
		}

		// The time since the earliest possible boot does not fit into an int64.
		if got := clock.toClockUnits(time.Unix(0, math.MaxInt64), math.MinInt64+1); got != lastUnit {
			t.Errorf("HZ %d: toClockUnits with an overflow = %d, want %d", hz, got, lastUnit)
		}
	}
}

func TestToWallTimeInvertsToClockUnits(t *testing.T) {
	for hz, shift := range testedHZ {
		clock := &jiffyClock{hz: hz, shift: shift}
		for range 1000 {
			units := rand.Uint32N(timeNoExpiry)
			wall := clock.toWallTime(units, bootTime)
			if back := clock.toClockUnits(wall, bootTime); back != units {
				t.Fatalf("HZ %d: %d units come back as %d", hz, units, back)
			}
		}

		if got := clock.toWallTime(timeNoExpiry, bootTime); !got.IsZero() {
			t.Errorf("HZ %d: toWallTime(timeNoExpiry) = %s, want the zero time", hz, got)
		}
	}
}

// HZ is derived from jiffies and the uptime. At 300 s after the boot, jiffies has the same value for every HZ, so a
// result from around that time must be flagged as unreliable.
func TestHZIsDerivedFromUptime(t *testing.T) {
	const jiffiesStartDelay = 200 * time.Millisecond // jiffies start counting a little after the boot
	const day = 86400

	for hz := range testedHZ {
		for _, tt := range []struct {
			uptime       uint64 // in seconds
			wantReliable bool
		}{
			{1, true}, {30, true},
			{200, false}, {290, false}, {300, false}, {301, false}, {400, false},
			{600, true}, {day, true}, {1e8, true},
		} {
			jiffies := bootJiffies(hz) + tt.uptime*hz
			monotonic := time.Duration(tt.uptime)*time.Second + jiffiesStartDelay

			measured, relErr := hzFromUptime(jiffies, uint64(monotonic))
			isReliable := relErr <= maxHZError
			if isReliable != tt.wantReliable {
				t.Errorf("HZ %d after %d s: relative error %g, want a reliable result: %t",
					hz, tt.uptime, relErr, tt.wantReliable)
			}

			// Rounding prefers multiples of 50, so another HZ is exact only after a long time.
			mustBeExact := isReliable && (hz%50 == 0 || tt.uptime >= day)
			if rounded := roundHZ(measured, relErr); mustBeExact && rounded != hz {
				t.Errorf("after %d s: roundHZ(%g) = %d, want %d", tt.uptime, measured, rounded, hz)
			}
		}
	}
}

func TestRoundHZCorrectsSmallError(t *testing.T) {
	for _, hz := range []uint64{100, 250, 300, 500, 600, 750, 1000} {
		if got := roundHZ(float64(hz)*1.015, maxHZError); got != hz {
			t.Errorf("roundHZ with an error of 1.5%% = %d, want %d", got, hz)
		}
	}
}

// The running kernel's jiffies convert to its uptime, and each step of the wall clock is reported once.
func TestClockConversionAndStepDetection(t *testing.T) {
	s := openTestShield(t, Options{})
	jiffies, mono, err := s.jiffies.read()
	must(t, err)
	got := float64(jiffies-bootJiffies(s.jiffies.hz)) / float64(s.jiffies.hz)
	if want := float64(mono) / 1e9; math.Abs(got-want) > 5 {
		t.Errorf("HZ %d: uptime by jiffies = %.1f s, want %.1f s", s.jiffies.hz, got, want)
	}
	if s.ClockStepped() {
		t.Error("a new shield reports a clock step")
	}

	p := netip.MustParsePrefix("198.18.0.1/32")
	must(t, s.Set(p, ScopeMX, futureTime))

	// Simulate steps by passing other offsets between the wall clock and jiffies.
	for _, tt := range []struct{ drift, step time.Duration }{
		{drift: 450 * time.Millisecond, step: time.Hour},
		{drift: -900 * time.Millisecond, step: -2 * time.Hour},
	} {
		drifted := s.tables.clockOffset + int64(tt.drift)
		stepped := s.tables.clockOffset + int64(tt.step)
		if s.tables.updateClockOffset(drifted) {
			t.Errorf("a drift of %s was reported as a step", tt.drift)
		}
		if !s.tables.updateClockOffset(stepped) {
			t.Errorf("a step of %s was not reported", tt.step)
		}
		if s.tables.updateClockOffset(stepped) {
			t.Errorf("a step of %s was reported twice", tt.step)
		}
	}

	must(t, s.Set(p, ScopeMX, futureTime))
	if r, _, _ := s.Lookup(p); !expiryMatches(s, r.Until, futureTime) {
		t.Errorf("expiry after the step = %s, want %s", r.Until, futureTime)
	}

	// The stored offset is now wrong, as after a step while no agent was running. The next agent reports that once.
	s.Close()
	s = openTestShield(t, s.builder.opts)
	if !s.ClockStepped() {
		t.Error("the next agent did not report the step")
	}
	if s.ClockStepped() {
		t.Error("the next agent reported the step twice")
	}
}
