package dnslist

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// serveZones configures f with each zone's answer for 192.0.2.N, indexed by N. The answer "-" times out, "!" is
// SERVFAIL, and "slow" arrives after 950 ms.
func serveZones(f *fakeDNS, zones map[string]map[string]string) {
	f.answer = func(name string, qtype uint16) ([]string, *resolve.Error) {
		for zone, answers := range zones {
			rev, ok := strings.CutSuffix(name, "."+zone)
			if !ok {
				continue
			}
			if n, ok := strings.CutSuffix(rev, ".2.0.192"); ok {
				switch s := answers[n]; s {
				case "-", "slow 127.0.0.2":
					d := 950 * time.Millisecond
					if s == "-" {
						d = time.Hour
					}
					time.Sleep(min(d, 5*time.Second))
					if s == "-" {
						return nil, &resolve.Error{Kind: resolve.Timeout}
					}
					return []string{"127.0.0.2"}, nil
				case "!":
					return nil, &resolve.Error{Kind: resolve.ServFail}
				case "":
					return nil, nil
				default:
					return strings.Fields(s), nil
				}
			}
			return compliantList(zone, nil)(name, qtype)
		}
		return nil, nil
	}
}

// preAccept runs a pre-accept check and returns the decision and the time that it took.
func (b *testEngine) preAccept(a string, threshold float64) (f Finding, listed bool, after time.Duration) {
	t0 := time.Now()
	n := 0
	b.CheckBeforeAccept(context.Background(), netip.MustParseAddr(a), t0.Add(900*time.Millisecond), threshold, func(g Finding, l bool) {
		f = g
		listed = l
		after = time.Since(t0)
		n++
	})
	if n != 1 {
		panic(fmt.Sprintf("decided %d times", n))
	}
	return f, listed, after
}

// A pre-accept check blocks only if healthy lists return enough points in time and no outstanding answer could lower
// the total below the threshold.
func TestPreAcceptCheckComparesPointsWithThreshold(t *testing.T) {
	sites := []string{"black.example=127.0.0.2*2", "grey.example=127.0.0.2", "white.example=127.0.0.2*-2"}
	for name, c := range map[string]struct {
		black, grey, white string
		threshold          float64
		listed             bool
		sum                float64
		late               bool // the decision is made at the deadline
	}{
		"not listed":                    {threshold: 70},
		"listed":                        {black: "127.0.0.2", threshold: 70, listed: true, sum: 70},
		"not enough":                    {black: "127.0.0.2", threshold: 71, sum: 70},
		"two lists":                     {black: "127.0.0.2", grey: "127.0.0.2", threshold: 105, listed: true, sum: 105},
		"welcome too":                   {black: "127.0.0.2", white: "127.0.0.2", threshold: 70},
		"another code":                  {black: "127.0.0.9", threshold: 70},
		"no response":                   {black: "-", threshold: 70, late: true},
		"late":                          {black: "slow 127.0.0.2", threshold: 70, late: true},
		"a late response is not needed": {grey: "-", threshold: 70},
		"a late response cannot prevent the block":     {black: "127.0.0.2", grey: "-", threshold: 70, listed: true, sum: 70},
		"the late one could have saved":                {black: "127.0.0.2", white: "-", threshold: 70, sum: 70, late: true},
		"the failing one could have":                   {black: "127.0.0.2", white: "!", threshold: 70, sum: 70},
		"SERVFAIL":                                     {black: "!", threshold: 70},
		"an error code suspends the list":              {black: "127.255.255.254", threshold: 70},
		"a code outside 127/8 suspends the list":       {black: "203.0.113.1", threshold: 70},
		"grey alone can never be enough":               {grey: "127.0.0.2", threshold: 70},
		"threshold reached while other lists are late": {black: "127.0.0.2", grey: "-", threshold: 60, listed: true, sum: 70},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeDNS{}
			serveZones(f, map[string]map[string]string{"black.example": {"7": c.black}, "grey.example": {"7": c.grey}, "white.example": {"7": c.white}})
			withEngine(t, Options{}, f, sites, func(t *testing.T, b *testEngine) {
				got, listed, after := b.preAccept("192.0.2.7", c.threshold)
				if listed != c.listed || listed && got.TotalPoints != c.sum || (after >= 900*time.Millisecond) != c.late {
					t.Errorf("listed %v after %s: %+v", listed, after, got)
				}
				if n := len(b.findings()); n != 0 {
					t.Errorf("%d findings were delivered, want 0", n)
				}
				if s := b.Status(); s.Queued != 0 || s.Cached != 0 || s.Zones[0].Listed != 0 {
					t.Errorf("the pre-accept check left state behind: %+v", s)
				}
			})
		})
	}
}

// Pre-accept checks, even for spoofed sources, cannot suspend a list or exhaust its daily budget or rate limit. Sources
// from the log have priority.
func TestPreAcceptLeavesBudgetForLoggedSources(t *testing.T) {
	f := &fakeDNS{rdns: resolve.StateVerified}
	answers := map[string]string{}
	for i := range 256 {
		answers[fmt.Sprint(i)] = "127.0.0.2"
	}
	serveZones(f, map[string]map[string]string{"bl.example.net": answers})
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		(*b.zones.Load())[0].DailyBudget, (*b.zones.Load())[0].Rate = 300, 10
		listed := 0
		lookup := func(n int) {
			for i := range n {
				if _, l, _ := b.preAccept(fmt.Sprintf("192.0.2.%d", i%256), 70); l {
					listed++
				}
			}
		}
		lookup(100)
		if listed < 5 || listed > 10 { // half of the two-second burst
			t.Errorf("%d of a burst of 100 checks were answered", listed)
		}
		if v4, _, why := b.CanCheckBeforeAccept(70); v4 || why == "" {
			t.Errorf("the pre-accept budget is not exhausted: %q", why)
		}
		for range 60 {
			time.Sleep(time.Second)
			lookup(5)
		}
		if listed < 145 || listed > 150 {
			t.Errorf("pre-accept checks used %d of the 300 daily queries", listed)
		}
		if s := b.Status().Zones[0]; s.IPv4.State != OK || s.BudgetLeft < 100 {
			t.Errorf("%+v", s)
		}
		// A source from the log is still queried and found to be listed.
		b.Enqueue(netip.MustParseAddr("192.0.2.9"))
		time.Sleep(10 * time.Second)
		if g := b.findings(); len(g) != 1 || g[0].TotalPoints != 70 {
			t.Errorf("%+v", g)
		}
		time.Sleep(24 * time.Hour)
		if v4, _, why := b.CanCheckBeforeAccept(70); !v4 {
			t.Errorf("the next day: %s", why)
		}
	})
}

// The pre-accept share of the daily budget stays used after a restart and after a change of the codes. The rest of the
// budget remains available for sources that have connected.
func TestPreAcceptBudgetSurvivesRestart(t *testing.T) {
	f := &fakeDNS{rdns: resolve.StateVerified}
	serveZones(f, map[string]map[string]string{"bl.example.net": {"9": "127.0.0.2"}})
	lists := func() []dnsbl.List {
		l, err := dnsbl.ParseSite(testSite)
		if err != nil {
			t.Fatal(err)
		}
		l.DailyBudget = 100
		return []dnsbl.List{l}
	}
	var saved []byte
	withEngine(t, Options{Lists: lists()}, f, nil, func(t *testing.T, b *testEngine) {
		for i := range 60 {
			b.preAccept(fmt.Sprintf("192.0.2.%d", i), 70)
			time.Sleep(time.Second)
		}
		if v4, _, why := b.CanCheckBeforeAccept(70); v4 || !strings.Contains(why, "used up its query budget") {
			t.Errorf("the pre-accept budget is not exhausted: %q", why)
		}
		saved, _ = b.Save()
	})
	withEngine(t, Options{Lists: lists(), Saved: saved}, f, nil, func(t *testing.T, b *testEngine) {
		spent := func(when string) {
			t.Helper()
			if v4, _, why := b.CanCheckBeforeAccept(70); v4 || !strings.Contains(why, "used up its query budget") {
				t.Errorf("%s, the pre-accept budget is not exhausted: %q", when, why)
			}
		}
		spent("after a restart")
		other := lists()
		other[0].Codes[0].Points = 90
		b.SetLists(other)
		time.Sleep(time.Minute)
		spent("with other codes")
		b.Enqueue(netip.MustParseAddr("192.0.2.9"))
		time.Sleep(10 * time.Second)
		if g := b.findings(); len(g) != 1 || g[0].TotalPoints != 90 {
			t.Errorf("a connected source was not queried: %+v", g)
		}
		time.Sleep(24 * time.Hour)
		if v4, _, why := b.CanCheckBeforeAccept(70); !v4 {
			t.Errorf("the next day: %s", why)
		}
	})
}

// A SYN must not be delayed if the address family is unsupported, the list is suspended or the threshold is
// unreachable.
func TestPreAcceptCheckRequiresUsableLists(t *testing.T) {
	f := &fakeDNS{}
	six := false
	f.answer = func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.Contains(name, ".f.7.f.f.f.f.") && !six {
			return nil, nil // no test entry for IPv6
		}
		return compliantList("bl.example.net", nil)(name, qtype)
	}
	withEngine(t, Options{}, f, []string{testSite, "white.example*-1"}, func(t *testing.T, b *testEngine) {
		if v4, v6, why := b.CanCheckBeforeAccept(70); !v4 || v6 || why != "" {
			t.Errorf("%v %v %q", v4, v6, why)
		}
		if v4, v6, _ := b.CanCheckBeforeAccept(71); v4 || v6 {
			t.Error("an unreachable threshold was reported as reachable")
		}
		got := Finding{
			Source:   netip.MustParseAddr("192.0.2.7"),
			Listings: []Listing{{Zone: "bl.example.net", Points: 70}},
		}
		if !b.IsStillValid(&got) {
			t.Error("the finding is invalid although its list is healthy")
		}
		(*b.zones.Load())[0].suspend(-1, "lists every IP address", "", 0)
		if v4, v6, why := b.CanCheckBeforeAccept(70); v4 || v6 || !strings.Contains(why, "lists every IP address") {
			t.Errorf("%v %v %q", v4, v6, why)
		}
		if b.IsStillValid(&got) {
			t.Error("the finding is valid although its list is suspended")
		}
		if _, listed, after := b.preAccept("192.0.2.7", 70); listed || after > 0 {
			t.Errorf("a suspended list was queried, which took %s", after)
		}
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if v4, _, why := b.CanCheckBeforeAccept(70); !v4 {
			t.Error(why)
		}
		for _, a := range []string{"10.0.0.1", "127.0.0.1", "::1", "fe80::1"} {
			if _, listed, after := b.preAccept(a, 70); listed || after > 0 {
				t.Errorf("%s was queried", a)
			}
		}
	})
	six = true
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		if v4, v6, why := b.CanCheckBeforeAccept(70); !v4 || !v6 {
			t.Errorf("%v %v %q", v4, v6, why)
		}
	})
}

// A block must not outlive the listing's TTL, even if the cache keeps the record longer.
func TestListingUsesRecordTTL(t *testing.T) {
	l, err := dnsbl.ParseSite(testSite)
	if err != nil {
		t.Fatal(err)
	}
	for rr, want := range map[uint32]time.Duration{5: 5 * time.Second, 0: 0, 600: 5 * time.Minute} {
		a := resolve.Answer{TTL: 5 * time.Minute, Records: aRecordWithTTL(rr, "127.0.0.2")}
		if o := parseAnswer(&l, a); o.ttl != want {
			t.Errorf("a record of %d s, 5 min left in the cache: %s, want %s", rr, o.ttl, want)
		}
	}
}
