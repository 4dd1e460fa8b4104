package api

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/seeds"
)

var testStartTime = time.Unix(1_700_000_000, 0)

func approxEqual(a, b float64) bool { return math.Abs(a-b) <= 0.15*b }

// Constant sources must yield correct rates by source and reason. After they stop, their rates must decay and they must
// expire.
func TestTalkerRatesRiseAndDecay(t *testing.T) {
	x := NewTalkers(16)
	a := netip.MustParseAddr("198.18.0.1")
	b := netip.MustParseAddr("2001:db8:1:2::7")
	now := testStartTime
	for range 6000 { // simulates two minutes
		now = now.Add(20 * time.Millisecond)
		x.Add(a, "drop_exact", 25, now)
		if now.UnixMilli()%100 == 0 {
			x.Add(b, "drop_cidr", 587, now)
			x.Add(b, "drop_held", 25, now)
		}
	}
	list, total := x.Top(10, now)
	if len(list) != 2 || list[0].Source.String() != "198.18.0.1/32" || list[1].Source.String() != "2001:db8:1:2::/64" {
		t.Fatalf("%+v", list)
	}
	if !approxEqual(list[0].Rate, 50) || !approxEqual(list[1].Rate, 20) || !approxEqual(list[1].Reasons["drop_cidr"], 10) || list[0].Error != 0 {
		t.Errorf("rates %+v", list)
	}
	if !approxEqual(total["drop_exact"], 50) || !approxEqual(total["drop_held"], 10) {
		t.Errorf("total %v", total)
	}
	if p := list[1].Ports; len(p) != 2 || p[0] != 25 || p[1] != 587 {
		t.Errorf("ports %v", p)
	}
	if l, _ := x.Top(1, now); len(l) != 1 || l[0].Source != list[0].Source {
		t.Errorf("top source: %+v", l)
	}
	if l, _ := x.Top(10, now.Add(HalfLife)); !approxEqual(l[0].Rate, 25) {
		t.Errorf("after a half-life: %+v", l)
	}
	if l, _ := x.Top(10, now.Add(TalkerTTL)); len(l) != 0 {
		t.Errorf("sources did not expire: %+v", l)
	}
	if l, total := NewTalkers(4).Top(10, now); len(l) != 0 || len(total) != 0 {
		t.Errorf("empty Talkers returned %v %v", l, total)
	}
}

// Spoofed sources that each appear once must neither hide a source that sends 5% of all packets nor increase memory
// use.
func TestSpoofedSourcesDoNotHideTopTalker(t *testing.T) {
	seed := seeds.ForTest(t)
	r := rand.New(rand.NewPCG(seed, 0))
	const max = 64
	x := NewTalkers(max)
	loud := netip.MustParseAddr("192.0.2.1")
	now := testStartTime
	for i := range 200_000 {
		now = now.Add(time.Duration(r.IntN(int(2 * time.Millisecond))))
		src := loud
		if i%20 != 0 {
			src = netip.AddrFrom4([4]byte{198, byte(r.Uint32()), byte(r.Uint32()), byte(r.Uint32())})
		}
		x.Add(src, "drop_exact", uint16(r.Uint32()), now)
	}
	if n := len(x.sources.Counters()); n != max {
		t.Errorf("%d sources are tracked", n)
	}
	list, _ := x.Top(5, now)
	if list[0].Source.Addr() != loud || !approxEqual(list[0].Rate+list[0].Error/2, 50) {
		t.Errorf("%+v", list[0])
	}
	for _, k := range list {
		if len(k.Ports) > maxPorts {
			t.Errorf("%d ports", len(k.Ports))
		}
	}
}

// Long gaps, late samples and invalid addresses must not produce NaN or negative rates.
func TestTalkersTolerateLateAndInvalidSamples(t *testing.T) {
	x := NewTalkers(4)
	now := testStartTime
	for range 2000 {
		now = now.Add(HalfLife)
		x.Add(netip.MustParseAddr("192.0.2.1"), "drop_exact", 25, now)
		x.Add(netip.MustParseAddr("::ffff:192.0.2.1"), "drop_exact", 25, now.Add(-time.Minute))
	}
	x.Add(netip.Addr{}, "drop_exact", 0, now)
	x.Add(netip.MustParseAddr("fe80::1%eth0"), "drop_exact", 25, now)
	x.Add(netip.MustParseAddr("192.0.2.9"), "drop_exact", 25, now.Add(10*365*24*time.Hour))
	if l, _ := x.Top(9, now.Add(10*365*24*time.Hour)); len(l) != 1 || !approxEqual(l[0].Rate, math.Ln2/HalfLife.Seconds()) {
		t.Errorf("after years: %+v", l)
	}
	for _, at := range []time.Time{testStartTime, now, now.Add(time.Hour), now.Add(11 * 365 * 24 * time.Hour)} {
		list, total := x.Top(9, at)
		for _, k := range list {
			if math.IsNaN(k.Rate) || k.Rate < 0 {
				t.Errorf("%+v", k)
			}
		}
		for _, v := range total {
			if math.IsNaN(v) {
				t.Errorf("%v", total)
			}
		}
	}
}

// After the clock is set back by a day, only the new samples must be reported.
func TestTalkersResetWhenClockIsSetBack(t *testing.T) {
	x := NewTalkers(4)
	x.Add(netip.MustParseAddr("192.0.2.1"), "drop_exact", 25, testStartTime)
	x.Add(netip.MustParseAddr("192.0.2.2"), "drop_exact", 25, testStartTime.Add(-24*time.Hour))
	if l, _ := x.Top(9, testStartTime.Add(-24*time.Hour)); len(l) != 1 || l[0].Source.String() != "192.0.2.2/32" || l[0].Rate < 0.05 {
		t.Errorf("%+v", l)
	}
}
