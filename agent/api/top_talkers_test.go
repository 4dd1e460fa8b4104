package api

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/seeds"
)

var testStartTime = time.Unix(1_700_000_000, 0)

// rateTolerance is the relative error that the tests accept in a rate from samples.
const rateTolerance = 0.15

func wantRate(t *testing.T, what string, got, want, tolerance float64) {
	t.Helper()
	if math.IsNaN(got) || math.Abs(got-want) > tolerance*want {
		t.Errorf("%s = %g, want %g ± %.0f%%", what, got, want, 100*tolerance)
	}
}

// wantTop checks the sources that Top returns, and returns their statistics.
func wantTop(t *testing.T, talkers *Talkers, n int, now time.Time, want ...string) []control.Talker {
	t.Helper()
	list, _ := talkers.Top(n, now)

	var got []string
	for _, talker := range list {
		got = append(got, talker.Source.String())
	}
	if !slices.Equal(got, want) {
		t.Fatalf("Top(%d, %v) = %q, want %q", n, now, got, want)
	}
	return list
}

// Constant sources must yield correct rates by source and reason. After they stop, their rates must decay and they must
// expire.
func TestTalkerRatesRiseAndDecay(t *testing.T) {
	talkers := NewTalkers(16)
	ipv4 := netip.MustParseAddr("198.18.0.1")
	ipv6 := netip.MustParseAddr("2001:db8:1:2::7")

	// For two minutes, the IPv4 source has 50 drops a second. The IPv6 source has 10 for each of two reasons.
	now := testStartTime
	for range 2 * 60 * 50 {
		now = now.Add(20 * time.Millisecond)
		talkers.Add(ipv4, "drop_exact", 25, now)
		if now.UnixMilli()%100 == 0 {
			talkers.Add(ipv6, "drop_cidr", 587, now)
			talkers.Add(ipv6, "drop_held", 25, now)
		}
	}

	list := wantTop(t, talkers, 10, now, "198.18.0.1/32", "2001:db8:1:2::/64")
	wantRate(t, "rate of the IPv4 source", list[0].Rate, 50, rateTolerance)
	wantRate(t, "error of the IPv4 source", list[0].Error, 0, 0)
	wantRate(t, "rate of the IPv6 source", list[1].Rate, 20, rateTolerance)
	wantRate(t, "drop_cidr rate of the IPv6 source", list[1].Reasons["drop_cidr"], 10, rateTolerance)
	if want := []uint16{25, 587}; !slices.Equal(list[1].Ports, want) {
		t.Errorf("ports of the IPv6 source = %v, want %v", list[1].Ports, want)
	}

	_, total := talkers.Top(10, now)
	wantRate(t, "total drop_exact rate", total["drop_exact"], 50, rateTolerance)
	wantRate(t, "total drop_held rate", total["drop_held"], 10, rateTolerance)

	// Without new samples, the rates decay and the sources expire.
	wantTop(t, talkers, 1, now, "198.18.0.1/32")
	list = wantTop(t, talkers, 1, now.Add(HalfLife), "198.18.0.1/32")
	wantRate(t, "rate after a half-life", list[0].Rate, 50/2, rateTolerance)
	wantTop(t, talkers, 10, now.Add(TalkerTTL))
}

func TestTopWithoutSamplesIsEmpty(t *testing.T) {
	if list, total := NewTalkers(4).Top(10, testStartTime); len(list) != 0 || len(total) != 0 {
		t.Errorf("Top without samples = %v, %v, want nothing", list, total)
	}
}

// spoofedAddr returns a random address in 198.0.0.0/8.
func spoofedAddr(rng *rand.Rand) netip.Addr {
	return netip.AddrFrom4([4]byte{198, byte(rng.Uint32()), byte(rng.Uint32()), byte(rng.Uint32())})
}

// Spoofed sources that each appear once must neither hide a source that sends 5% of all packets nor increase memory
// use.
func TestSpoofedSourcesDoNotHideTopTalker(t *testing.T) {
	seed := seeds.ForTest(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	const maxSources = 64
	talkers := NewTalkers(maxSources)

	// A packet arrives every millisecond on average, and every twentieth is from the loud source.
	const loudRate = 1000 / 20
	loud := netip.MustParseAddr("192.0.2.1")
	now := testStartTime
	for i := range 200_000 {
		pause := time.Duration(rng.IntN(int(2 * time.Millisecond)))
		now = now.Add(pause)
		src := loud
		if i%20 != 0 {
			src = spoofedAddr(rng)
		}
		port := uint16(rng.Uint32())
		talkers.Add(src, "drop_exact", port, now)
	}

	if n := len(talkers.sources.Counters()); n != maxSources {
		t.Errorf("%d sources are tracked, want %d", n, maxSources)
	}

	list, _ := talkers.Top(5, now)
	if got := list[0].Source.Addr(); got != loud {
		t.Errorf("top source = %s, want %s", got, loud)
	}
	estimate := list[0].Rate + list[0].Error/2
	wantRate(t, "rate of the top source", estimate, loudRate, rateTolerance)
	for _, talker := range list {
		if len(talker.Ports) > maxPorts {
			t.Errorf("%s has %d ports, want at most %d", talker.Source, len(talker.Ports), maxPorts)
		}
	}
}

// Long gaps, late samples and invalid addresses must not produce NaN or negative rates.
func TestTalkersTolerateLateAndInvalidSamples(t *testing.T) {
	talkers := NewTalkers(4)
	now := testStartTime
	for range 2000 {
		now = now.Add(HalfLife)
		talkers.Add(netip.MustParseAddr("192.0.2.1"), "drop_exact", 25, now)
		talkers.Add(netip.MustParseAddr("::ffff:192.0.2.1"), "drop_exact", 25, now.Add(-time.Minute))
	}
	talkers.Add(netip.Addr{}, "drop_exact", 0, now)
	talkers.Add(netip.MustParseAddr("fe80::1%eth0"), "drop_exact", 25, now)

	// A sample after ten years replaces all others.
	later := now.Add(10 * 365 * 24 * time.Hour)
	talkers.Add(netip.MustParseAddr("192.0.2.9"), "drop_exact", 25, later)
	list := wantTop(t, talkers, 9, later, "192.0.2.9/32")
	wantRate(t, "rate of a single sample", list[0].Rate, math.Ln2/HalfLife.Seconds(), rateTolerance)

	for _, at := range []time.Time{testStartTime, now, now.Add(time.Hour), now.Add(11 * 365 * 24 * time.Hour)} {
		list, total := talkers.Top(9, at)
		for _, talker := range list {
			if math.IsNaN(talker.Rate) || talker.Rate < 0 {
				t.Errorf("Top at %v: rate of %s = %g, want at least 0", at, talker.Source, talker.Rate)
			}
		}
		for reason, rate := range total {
			if math.IsNaN(rate) {
				t.Errorf("Top at %v: total for %s is NaN, want a number", at, reason)
			}
		}
	}
}

// After the clock is set back by a day, only the new samples must be reported.
func TestTalkersResetWhenClockIsSetBack(t *testing.T) {
	talkers := NewTalkers(4)
	talkers.Add(netip.MustParseAddr("192.0.2.1"), "drop_exact", 25, testStartTime)
	yesterday := testStartTime.Add(-24 * time.Hour)
	talkers.Add(netip.MustParseAddr("192.0.2.2"), "drop_exact", 25, yesterday)

	list := wantTop(t, talkers, 9, yesterday, "192.0.2.2/32")
	if list[0].Rate < 0.05 { // a single sample has the rate ln 2 / HalfLife, or 0.07 a second
		t.Errorf("rate of the new sample = %g, want at least 0.05", list[0].Rate)
	}
}
