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
	pkt := frame{src: "198.18.0.1", port: 25}.bytes()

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
		if got, _ := filter.run(t, "xdp", pkt); got != tt.want {
			t.Errorf("expiry %s: got %s, want %s", tt.name, got, tt.want)
		}
	}

	// Expiry must be accurate to two seconds. The test first skews the programs' clock past an entry's expiry, and then
	// checks a short block against the real clock.
	until := time.Now().Add(time.Hour)
	must(t, filter.shield.Set(p, ScopeMX, until))
	if r, _, _ := filter.shield.Lookup(p); !expiryMatches(filter.shield, r.Until, until) {
		t.Errorf("expiry %s is read back as %s", until, r.Until)
	}

	skew := &filter.shield.tables.gen.state.Skew
	units := uint64(time.Hour / clockUnit(filter.shield))
	atomic.StoreUint64(skew, units-2)
	if got, _ := filter.run(t, "xdp", pkt); got != DropExact {
		t.Errorf("two units before the expiry: got %s, want %s", got, DropExact)
	}
	atomic.StoreUint64(skew, units+2)
	if got, _ := filter.run(t, "xdp", pkt); got != PassExpired {
		t.Errorf("two units after the expiry: got %s, want %s", got, PassExpired)
	}
	atomic.StoreUint64(skew, 0)

	until = time.Now().Add(300 * time.Millisecond)
	must(t, filter.shield.Set(p, ScopeMX, until))
	for {
		before := time.Now()
		got, _ := filter.run(t, "xdp", pkt)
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

func TestClockConversionAndStepDetection(t *testing.T) {
	const offset = 1_700_000_000_000_000_000
	// The table maps each HZ value to its expected shift.
	for hz, shift := range map[uint64]uint32{100: 6, 128: 6, 250: 7, 300: 8, 500: 8, 600: 9, 750: 9, 1000: 9} {
		clock := &jiffyClock{hz: hz, shift: unitShift(hz)}
		if clock.shift != shift {
			t.Errorf("HZ %d: shift %d, want %d", hz, clock.shift, shift)
		}

		unit := uint64(1e9) << shift / hz
		for _, tt := range []struct {
			t     time.Time
			units uint32
		}{
			{time.Time{}, timeNoExpiry},
			{time.Unix(0, offset), 0},
			{time.Unix(0, offset+1), 1},
			{time.Unix(0, offset+int64(unit)), 1},
			{time.Unix(0, offset+int64(unit)+1), 2},
			{time.Unix(0, offset-5), 0},
			{time.Unix(0, math.MinInt64), 0},
			{time.Unix(0, math.MaxInt64), timeNoExpiry - 1},
			{time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), timeNoExpiry - 1},
			{time.Date(1, 1, 2, 0, 0, 0, 0, time.UTC), 0},
		} {
			if got := clock.toClockUnits(tt.t, offset); got != tt.units {
				t.Errorf("HZ %d: toClockUnits(%s) = %d, want %d", hz, tt.t, got, tt.units)
			}
		}
		if got := clock.toClockUnits(time.Unix(0, math.MaxInt64), math.MinInt64+1); got != timeNoExpiry-1 {
			t.Errorf("HZ %d: toClockUnits with an overflow = %d, want %d", hz, got, timeNoExpiry-1)
		}

		for range 1000 {
			units := uint32(rand.Uint64N(timeNoExpiry))
			if back := clock.toClockUnits(clock.toWallTime(units, offset), offset); back != units {
				t.Fatalf("HZ %d: %d units come back as %d", hz, units, back)
			}
		}
		if !clock.toWallTime(timeNoExpiry, offset).IsZero() {
			t.Error("timeNoExpiry did not convert to the zero time")
		}

		// HZ is derived from the uptime both before and after the low 32 bits of jiffies wrap. Near the wrap, the
		// result must be flagged as unreliable.
		for _, up := range []float64{1, 30, 200, 290, 300, 301, 400, 600, 86400, 1e8} {
			j := bootJiffies(hz) + uint64(up*float64(hz))
			ns := uint64(up * 1e9)
			got, relErr := hzFromUptime(j, ns+200e6)
			isReliable := relErr <= maxHZError
			if want := up < 50 || up > 550; isReliable != want {
				t.Errorf("HZ %d after %.0f s: relative error %g, want a reliable result: %t", hz, up, relErr, want)
			}
			mustBeExact := isReliable && (hz%50 == 0 || up > 86000)
			if rounded := roundHZ(got, relErr); mustBeExact && rounded != hz {
				t.Errorf("after %.0f s: roundHZ(%g) = %d, want %d", up, got, rounded, hz)
			}
		}
		if got := roundHZ(float64(hz)*1.015, maxHZError); hz%50 == 0 && got != hz {
			t.Errorf("roundHZ with an error of 1.5%% = %d, want %d", got, hz)
		}
	}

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

	for _, step := range []time.Duration{time.Hour, -2 * time.Hour} {
		was := s.tables.clockOffset
		if s.tables.updateClockOffset(was + int64(step)/int64(time.Hour)*int64(900*time.Millisecond)/2) {
			t.Error("half a second was reported as a step")
		}
		if !s.tables.updateClockOffset(was + int64(step)) {
			t.Errorf("a step of %s was not seen", step)
		}
		if s.tables.updateClockOffset(was + int64(step)) {
			t.Error("one step was seen twice")
		}
	}

	must(t, s.Set(p, ScopeMX, futureTime))
	if r, _, _ := s.Lookup(p); !expiryMatches(s, r.Until, futureTime) {
		t.Errorf("expiry after the step = %s, want %s", r.Until, futureTime)
	}

	// A clock step or a suspend while no agent was running is reported once by the next agent.
	s.Close()
	s = openTestShield(t, s.builder.opts)
	if !s.ClockStepped() || s.ClockStepped() {
		t.Error("a step between two processes must be reported once")
	}
}
