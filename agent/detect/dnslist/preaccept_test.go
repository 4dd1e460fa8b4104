package dnslist

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// preAcceptTimeout is the time that the tests give a pre-accept check.
const preAcceptTimeout = 900 * time.Millisecond

// These answers of serveZones are not return codes.
const (
	timesOut    = "timeout"
	servFail    = "SERVFAIL"
	lateListing = "late" // 127.0.0.2, just after preAcceptTimeout
)

// serveZones configures f with each zone's answer for 192.0.2.N, indexed by N. Other addresses are not listed.
func serveZones(f *fakeDNS, zones map[string]map[string]string) {
	f.answer = func(name string, qtype uint16) ([]string, *resolve.Error) {
		for zone, answers := range zones {
			rev, ok := strings.CutSuffix(name, "."+zone)
			if !ok {
				continue
			}
			n, isSource := strings.CutSuffix(rev, ".2.0.192")
			if !isSource {
				return compliantList(zone, nil)(name, qtype)
			}

			switch answers[n] {
			case timesOut:
				time.Sleep(5 * time.Second)
				return nil, &resolve.Error{Kind: resolve.Timeout}
			case lateListing:
				time.Sleep(preAcceptTimeout + 50*time.Millisecond)
				return []string{"127.0.0.2"}, nil
			case servFail:
				return nil, &resolve.Error{Kind: resolve.ServFail}
			}
			return strings.Fields(answers[n]), nil
		}
		return nil, nil
	}
}

// preAccept runs a pre-accept check and returns the decision and the time that it took.
func (e *testEngine) preAccept(a string, threshold float64) (f Finding, listed bool, after time.Duration) {
	start := time.Now()
	deadline := start.Add(preAcceptTimeout)

	calls := 0
	e.CheckBeforeAccept(context.Background(), addr(a), deadline, threshold, func(finding Finding, isListed bool) {
		f = finding
		listed = isListed
		after = time.Since(start)
		calls++
	})
	if calls != 1 {
		panic(fmt.Sprintf("CheckBeforeAccept decided %d times, want once", calls))
	}
	return f, listed, after
}

// countListed runs pre-accept checks for n addresses of 192.0.2.0/24, and returns how many were found to be listed.
func (e *testEngine) countListed(n int) (count int) {
	for i := range n {
		_, listed, _ := e.preAccept(fmt.Sprintf("192.0.2.%d", i), testSitePoints)
		if listed {
			count++
		}
	}
	return count
}

// checkAvailable checks that pre-accept checks are possible for IPv4 if a listing by testSite reaches the threshold.
func (e *testEngine) checkAvailable(t *testing.T, when string) {
	t.Helper()
	if v4, _, why := e.CanCheckBeforeAccept(testSitePoints); !v4 {
		t.Errorf("CanCheckBeforeAccept() %s = false, %q; want true", when, why)
	}
}

// checkExhausted checks that pre-accept checks have used up their budget.
func (e *testEngine) checkExhausted(t *testing.T, when string) {
	t.Helper()
	if v4, _, why := e.CanCheckBeforeAccept(testSitePoints); v4 || !strings.Contains(why, "used up its query budget") {
		t.Errorf("CanCheckBeforeAccept() %s = %t, %q; want false because of the budget", when, v4, why)
	}
}

// checkNotQueried checks that a pre-accept check lets a source pass without waiting for any list.
func (e *testEngine) checkNotQueried(t *testing.T, source string) {
	t.Helper()
	if _, listed, after := e.preAccept(source, testSitePoints); listed || after > 0 {
		t.Errorf("check of %s: listed = %t after %v, want false at once", source, listed, after)
	}
}

// A pre-accept check blocks only if healthy lists return enough points in time and no outstanding answer could lower
// the total below the threshold.
func TestPreAcceptCheckComparesPointsWithThreshold(t *testing.T) {
	sites := []string{
		"strong.example=127.0.0.2*2", // 70 points
		"weak.example=127.0.0.2",     // 35 points
		"dnswl.example=127.0.0.2*-2", // -70 points
	}
	const listing = "127.0.0.2"

	for name, tt := range map[string]struct {
		strong, weak, dnswl string // each list's answer
		threshold           float64
		listed              bool
		sum                 float64 // points of a listed source
		late                bool    // the decision is made at the deadline
	}{
		"not listed":       {threshold: 70},
		"listed":           {strong: listing, threshold: 70, listed: true, sum: 70},
		"not enough":       {strong: listing, threshold: 71},
		"two lists":        {strong: listing, weak: listing, threshold: 105, listed: true, sum: 105},
		"also allowlisted": {strong: listing, dnswl: listing, threshold: 70},
		"another code":     {strong: "127.0.0.9", threshold: 70},
		"weak list alone":  {weak: listing, threshold: 70},

		"no response":              {strong: timesOut, threshold: 70, late: true},
		"late response":            {strong: lateListing, threshold: 70, late: true},
		"late list cannot block":   {weak: timesOut, threshold: 70},
		"late list is not needed":  {strong: listing, weak: timesOut, threshold: 70, listed: true, sum: 70},
		"late list, low threshold": {strong: listing, weak: timesOut, threshold: 60, listed: true, sum: 70},
		"late DNSWL":               {strong: listing, dnswl: timesOut, threshold: 70, late: true},

		"failing DNSWL":      {strong: listing, dnswl: servFail, threshold: 70},
		"SERVFAIL":           {strong: servFail, threshold: 70},
		"error code":         {strong: "127.255.255.254", threshold: 70},
		"code outside 127/8": {strong: "203.0.113.1", threshold: 70},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeDNS{}
			serveZones(f, map[string]map[string]string{
				"strong.example": {"7": tt.strong},
				"weak.example":   {"7": tt.weak},
				"dnswl.example":  {"7": tt.dnswl},
			})

			withEngine(t, Options{}, f, sites, func(t *testing.T, e *testEngine) {
				got, listed, after := e.preAccept("192.0.2.7", tt.threshold)
				if listed != tt.listed {
					t.Errorf("listed = %t with the finding %+v, want %t", listed, got, tt.listed)
				}
				if listed && got.TotalPoints != tt.sum {
					t.Errorf("got %v points, want %v", got.TotalPoints, tt.sum)
				}
				if late := after >= preAcceptTimeout; late != tt.late {
					t.Errorf("decided after %s, want a decision at the deadline: %t", after, tt.late)
				}

				if n := len(e.findings()); n != 0 {
					t.Errorf("%d findings were delivered, want 0", n)
				}
				if s := e.Status(); s.Queued != 0 || s.Cached != 0 || s.Zones[0].Listed != 0 {
					t.Errorf("Status() = %+v, want nothing queued, cached or counted", s)
				}
			})
		})
	}
}

// Pre-accept checks, even for spoofed sources, cannot suspend a list or exhaust its daily budget or rate limit. Sources
// from the log have priority.
func TestPreAcceptLeavesBudgetForLoggedSources(t *testing.T) {
	// The list has every address, so each check that gets a query finds a listing.
	f := &fakeDNS{rdns: resolve.StateVerified}
	answers := map[string]string{}
	for i := range 256 {
		answers[fmt.Sprint(i)] = "127.0.0.2"
	}
	serveZones(f, map[string]map[string]string{testZone: answers})

	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		z := (*e.zones.Load())[0]
		z.DailyBudget = 300
		z.Rate = 10 // per second

		// The rate limit allows a burst of two seconds' queries, and pre-accept checks may use half of it.
		listed := e.countListed(100)
		if listed < 5 || listed > 10 {
			t.Errorf("%d of a burst of 100 checks were answered, want 5 to 10", listed)
		}
		e.checkExhausted(t, "after a burst")

		// Over time, they may use half of the daily budget.
		for range 60 {
			time.Sleep(time.Second)
			listed += e.countListed(5)
		}
		if listed < 145 || listed > 150 {
			t.Errorf("pre-accept checks used %d of the 300 daily queries, want 145 to 150", listed)
		}
		if s := e.Status().Zones[0]; s.IPv4.State != OK || s.BudgetLeft < 100 {
			t.Errorf("status = %+v, want a healthy list with at least 100 queries left", s)
		}

		// A source from the log is still queried and found to be listed.
		e.Enqueue(netip.MustParseAddr("192.0.2.9"))
		time.Sleep(10 * time.Second)
		if got := e.findings(); len(got) != 1 || got[0].TotalPoints != testSitePoints {
			t.Errorf("findings = %+v, want one with %v points", got, testSitePoints)
		}

		time.Sleep(24 * time.Hour)
		e.checkAvailable(t, "on the next day")
	})
}

// The pre-accept share of the daily budget stays used after a restart and after a change of the codes. The rest of the
// budget remains available for sources that have connected.
func TestPreAcceptBudgetSurvivesRestart(t *testing.T) {
	f := &fakeDNS{rdns: resolve.StateVerified}
	serveZones(f, map[string]map[string]string{testZone: {"9": "127.0.0.2"}})
	lists := func() []dnsbl.List {
		list := parseSite(t, testSite)
		list.DailyBudget = 100
		return []dnsbl.List{list}
	}

	// Sixty checks exceed the share, which is half of the 100 queries.
	var saved []byte
	withEngine(t, Options{Lists: lists()}, f, nil, func(t *testing.T, e *testEngine) {
		for i := range 60 {
			e.preAccept(fmt.Sprintf("192.0.2.%d", i), testSitePoints)
			time.Sleep(time.Second)
		}
		e.checkExhausted(t, "after 60 checks")
		saved, _ = e.Save()
	})

	withEngine(t, Options{Lists: lists(), Saved: saved}, f, nil, func(t *testing.T, e *testEngine) {
		e.checkExhausted(t, "after a restart")

		other := lists()
		other[0].Codes[0].Points = 90
		e.SetLists(other)
		time.Sleep(time.Minute)
		e.checkExhausted(t, "with other codes")

		e.Enqueue(netip.MustParseAddr("192.0.2.9"))
		time.Sleep(10 * time.Second)
		if got := e.findings(); len(got) != 1 || got[0].TotalPoints != 90 {
			t.Errorf("findings for a connected source = %+v, want one with 90 points", got)
		}

		time.Sleep(24 * time.Hour)
		e.checkAvailable(t, "on the next day")
	})
}

// A SYN must not be delayed if the address family is unsupported, the list is suspended or the threshold is
// unreachable.
func TestPreAcceptCheckRequiresUsableLists(t *testing.T) {
	f := &fakeDNS{answer: ipv4OnlyList(testZone)}

	withEngine(t, Options{}, f, []string{testSite, "dnswl.example*-1"}, func(t *testing.T, e *testEngine) {
		if v4, v6, why := e.CanCheckBeforeAccept(testSitePoints); !v4 || v6 || why != "" {
			t.Errorf("CanCheckBeforeAccept() = %t, %t, %q; want only IPv4, and no reason", v4, v6, why)
		}
		if v4, v6, _ := e.CanCheckBeforeAccept(testSitePoints + 1); v4 || v6 {
			t.Errorf("CanCheckBeforeAccept with an unreachable threshold = %t, %t; want neither", v4, v6)
		}

		finding := Finding{
			Source:   netip.MustParseAddr("192.0.2.7"),
			Listings: []Listing{{Zone: testZone, Points: testSitePoints}},
		}
		if !e.IsStillValid(&finding) {
			t.Error("the finding is invalid although its list is healthy")
		}

		// The list is suspended, for the shortest time.
		z := (*e.zones.Load())[0]
		z.suspend(bothFamilies, "lists every IP address", "", withBackoff)
		v4, v6, why := e.CanCheckBeforeAccept(testSitePoints)
		if v4 || v6 || !strings.Contains(why, "lists every IP address") {
			t.Errorf("CanCheckBeforeAccept() = %t, %t, %q; want neither, because of the suspension", v4, v6, why)
		}
		if e.IsStillValid(&finding) {
			t.Error("the finding is valid although its list is suspended")
		}
		e.checkNotQueried(t, "192.0.2.7")

		advance(2 * minBackoff)
		e.checkAvailable(t, "after the suspension")
		for _, private := range []string{"10.0.0.1", "127.0.0.1", "::1", "fe80::1"} {
			e.checkNotQueried(t, private)
		}
	})
}

func TestPreAcceptCheckCoversIPv6IfListDoes(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, nil)}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		if v4, v6, why := e.CanCheckBeforeAccept(testSitePoints); !v4 || !v6 {
			t.Errorf("CanCheckBeforeAccept() = %t, %t, %q; want both families", v4, v6, why)
		}
	})
}

// A block must not outlive the listing's TTL, even if the cache keeps the record longer.
func TestListingUsesRecordTTL(t *testing.T) {
	list := parseSite(t, testSite)
	for recordTTL, want := range map[uint32]time.Duration{5: 5 * time.Second, 0: 0, 600: 5 * time.Minute} {
		answer := resolve.Answer{TTL: 5 * time.Minute, Records: aRecordWithTTL(recordTTL, "127.0.0.2")}
		if got := parseAnswer(&list, answer); got.ttl != want {
			t.Errorf("TTL for a record of %d s that is cached for 5 min = %s, want %s", recordTTL, got.ttl, want)
		}
	}
}
