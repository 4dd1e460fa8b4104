package reputation

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const zen, psbl = "zen.spamhaus.org", "psbl.surriel.com"

// fakeZones is a resolver for fake DNSBLs. Each zone maps a query name to a return code, or to "" for NXDOMAIN.
type fakeZones struct {
	mu    sync.Mutex
	lists map[string]func(name string) string
}

// conformingZone returns a DNSBL that has the RFC 5782 test entry and also lists the given addresses.
func conformingZone(code string, more ...string) func(string) string {
	return func(name string) string {
		for _, a := range append(more, "127.0.0.2") {
			b := netip.MustParseAddr(a).As4()
			if name == fmt.Sprintf("%d.%d.%d.%d", b[3], b[2], b[1], b[0]) {
				return code
			}
		}
		return ""
	}
}

// wildcardZone returns a broken DNSBL that gives the same response to every query.
func wildcardZone(code string) func(string) string { return func(string) string { return code } }

func (z *fakeZones) set(list string, answers func(string) string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.lists[list] = answers
}

func (z *fakeZones) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	z.mu.Lock()
	defer z.mu.Unlock()

	for list, answers := range z.lists {
		reversedAddr, ok := strings.CutSuffix(name, "."+list+".")
		if !ok {
			continue
		}
		if qtype != dns.TypeA {
			break
		}
		switch code := answers(reversedAddr); code {
		case "":
		case "SERVFAIL":
			return resolve.Answer{}, &resolve.Error{Kind: resolve.ServFail}
		default:
			return resolve.Answer{Records: []dns.RR{&dns.A{Hdr: dns.RR_Header{Ttl: 60}, A: net.ParseIP(code)}}}, nil
		}
	}
	return resolve.Answer{NXDomain: true}, nil
}

func (z *fakeZones) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return z.Lookup(ctx, name, qtype)
}

func (z *fakeZones) FCrDNS(context.Context, netip.Addr) resolve.Names { return resolve.Names{} }

// checkerFixture is a restartable Checker that queries fake DNSBLs. It has no jitter: the first check is 200 ms after
// the start, and the others follow exactly every hour. The DNSBL health checks run every 15 minutes from the start.
type checkerFixture struct {
	*Checker
	zones *fakeZones
	opts  Options
	stop  func()
}

// newCheckerFixture returns a fixture for the address 198.51.100.25, which neither of two working DNSBLs lists.
func newCheckerFixture() *checkerFixture {
	working := conformingZone("127.0.0.2")
	return &checkerFixture{
		zones: &fakeZones{lists: map[string]func(string) string{zen: working, psbl: working}},
		opts:  Options{Own: prefixes("198.51.100.25/32")},
	}
}

func (f *checkerFixture) start(t *testing.T) {
	t.Helper()
	var lists []dnsbl.List
	for _, name := range []string{zen, psbl} {
		list, err := dnsbl.NewList(name)
		if err != nil {
			t.Fatal(err)
		}
		lists = append(lists, list)
	}
	engine := dnslist.NewEngine(dnslist.Options{Lists: lists, Resolver: f.zones, Workers: 1})

	f.opts.Lists = engine
	f.Checker = newTestChecker(t, f.opts)
	f.jitter = func(d time.Duration) time.Duration { return d }

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = engine.Run(ctx, nil) })
	wg.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		wg.Wait()
	}
}

func (f *checkerFixture) saveAndStop(t *testing.T) {
	t.Helper()
	f.stop()
	f.opts.Saved, _ = f.Save()
	history, ok := f.SaveHistory()
	if !ok {
		t.Error("the history is not saved at shutdown")
	}
	f.opts.SavedHistory = history
}

// These constants name the expected number of recorded listings.
const noListing, oneListing = 0, 1

// wantAssessment checks the suitability of an address and its number of recorded listings.
func wantAssessment(t *testing.T, got AddressHistory, suitability Suitability, listings int) {
	t.Helper()
	if got.Suitability != suitability {
		t.Errorf("the suitability is %q, want %q; summary: %s", got.Suitability, suitability, got.Summary)
	}
	if len(got.Listings) != listings {
		t.Errorf("the history has the listings %+v, want %d", got.Listings, listings)
	}
}

const day = 24 * time.Hour

// elapse advances the fake clock, and lets the checker finish what is then due.
func elapse(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// wantHistory checks the assessment and the summary of the address 198.51.100.25.
func (f *checkerFixture) wantHistory(t *testing.T, suitability Suitability, listings int, summary string) {
	t.Helper()
	got := f.History(netip.MustParseAddr("198.51.100.25"))[0]
	wantAssessment(t, got, suitability, listings)
	if got.Summary != summary {
		t.Errorf("on %s, the summary is\n%s\nwant\n%s", time.Now(), got.Summary, summary)
	}
}

// The test follows an address for weeks. A real listing is recorded with its duration, and a broken DNSBL leaves no
// trace.
func TestHistoryKeepsRealListingsAndIgnoresBrokenDNSBLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the fake clock starts on 2000-01-01 UTC
		own := netip.MustParseAddr("198.51.100.25")
		f := newCheckerFixture()
		f.start(t)
		const (
			suitable       = "198.51.100.25 is suitable for sending mail: "
			newlyMonitored = suitable + "not listed, but monitored only since 2000-01-01"
			noDataSince    = "no recent data for 198.51.100.25: no DNSBL has responded since "
			pastListing    = "; previously listed on psbl.surriel.com for 2 days in 2000"
		)
		f.wantHistory(t, SuitabilityUnknown, noListing, "no data for 198.51.100.25 yet: no DNSBL has responded")

		// The zones change at 23:37 and 11:37, which is neither the time of a check nor within the minute after a
		// health check. TestListingRightAfterHealthCheckIsNotRecorded covers that minute.
		time.Sleep(23*time.Hour + 37*time.Minute)
		f.wantHistory(t, Suitable, noListing, newlyMonitored)

		// A broken DNSBL returns the same wrong result for every address. After a day, a result from the other DNSBL
		// alone is not enough.
		f.zones.set(zen, wildcardZone("127.0.0.2"))
		elapse(12 * time.Hour)
		f.wantHistory(t, Suitable, noListing, newlyMonitored)
		for _, code := range []string{"127.255.255.254", "127.0.0.10", "91.195.240.117", "SERVFAIL", ""} {
			f.zones.set(zen, wildcardZone(code))
			elapse(12 * time.Hour)
			f.wantHistory(t, SuitabilityUnknown, noListing, "198.51.100.25 may be listed: no response from "+
				"zen.spamhaus.org since 2000-01-01; clean on the other DNSBLs since 2000-01-01")
		}
		f.zones.set(zen, conformingZone("127.0.0.2"))
		elapse(day)

		// The address is listed for two days. A restart does not create a gap in the history.
		f.zones.set(psbl, conformingZone("127.0.0.2", own.String()))
		elapse(6 * time.Hour)
		f.wantHistory(t, Unsuitable, oneListing,
			"198.51.100.25 is not suitable for sending mail: listed on psbl.surriel.com (PSBL) since 2000-01-06")
		f.saveAndStop(t)
		f.start(t)
		elapse(2*day - 6*time.Hour)

		// After the delisting, it should not be used for 30 days.
		f.zones.set(psbl, conformingZone("127.0.0.2"))
		elapse(12 * time.Hour)
		f.wantHistory(t, RecentlyListed, oneListing,
			"198.51.100.25 should not be used until 2000-02-07: clean only since 2000-01-08"+pastListing)

		// A month later, the agent is stopped for five days.
		elapse(31 * day)
		f.saveAndStop(t)
		elapse(5 * day)
		f.start(t)
		f.wantHistory(t, SuitabilityUnknown, oneListing, noDataSince+"2000-02-08"+pastListing)
		elapse(12 * time.Hour)
		f.wantHistory(t, Suitable, oneListing,
			suitable+"clean since 2000-01-08, with a monitoring gap of 5 days"+pastListing)

		// The address moves to another host for three days, and its history is kept.
		f.saveAndStop(t)
		f.opts.Own = prefixes("198.51.100.26/32")
		f.start(t)
		elapse(3 * day)
		f.wantHistory(t, SuitabilityUnknown, oneListing, noDataSince+"2000-02-13"+pastListing)

		// It comes back as part of a network. The two gaps add up.
		f.saveAndStop(t)
		f.opts.Own = prefixes("198.51.100.0/24")
		f.start(t)
		f.wantHistory(t, SuitabilityUnknown, oneListing, noDataSince+"2000-02-13"+pastListing)
		elapse(12 * time.Hour)
		f.wantHistory(t, Suitable, oneListing,
			suitable+"clean since 2000-01-08, with a monitoring gap of 8 days"+pastListing)
		f.stop()
	})
}

// A DNSBL is trusted for a minute after a health check. If it starts to list every address in that minute, the false
// listing is reported at first, but expires and leaves no trace in the history.
func TestListingRightAfterHealthCheckIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := netip.MustParseAddr("198.51.100.25")
		f := newCheckerFixture()
		f.start(t)
		defer f.stop()

		elapse(day) // the health check at midnight has passed, and the next check is 200 ms away
		f.zones.set(zen, wildcardZone("127.0.0.2"))
		time.Sleep(time.Second)
		wantAssessment(t, f.History(own)[0], Unsuitable, noListing)

		elapse(12 * time.Hour)
		got := f.History(own)[0]
		wantAssessment(t, got, SuitabilityUnknown, noListing)
		if want := zen + " since 2000-01-02"; !strings.Contains(got.Summary, want) {
			t.Errorf("12 hours later, the summary is %q, want it to contain %q", got.Summary, want)
		}
	})
}

func TestJitterVariesIntervalByUpToFivePercent(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		d := randomJitter(time.Hour)
		seen[d] = true
		if d < 57*time.Minute || d > 63*time.Minute {
			t.Fatalf("randomJitter(1h) = %s, want 57m to 63m", d)
		}
	}
	if len(seen) == 1 {
		t.Error("the interval never varies")
	}
}

// The DNSBL passes its health check and then breaks just as our address is queried.
func TestUnconfirmedListingExpiresWhenDNSBLBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := netip.MustParseAddr("198.51.100.25")
		f := newCheckerFixture()
		f.start(t)
		defer f.stop()
		elapse(day)

		// The zone lists our address at once, and every address ten seconds after the first query about ours.
		var broken time.Time
		f.zones.set(zen, func(name string) string {
			if name == "25.100.51.198" && broken.IsZero() {
				broken = time.Now()
			}
			if broken.IsZero() || time.Since(broken) < 10*time.Second { // the most recent health check still passes
				return conformingZone("127.0.0.10", own.String())(name)
			}
			return "127.0.0.10"
		})
		elapse(6 * time.Hour)

		if events := f.Events(own, 10); len(events) != 2 || events[0].What != Delisted {
			t.Errorf("got the events %+v, want a listing and its end", events)
		}
		wantAssessment(t, f.History(own)[0], SuitabilityUnknown, noListing)
	})
}

// The queries for a /20 stay within the daily limit, and every address is checked despite restarts.
func TestQueriesForLargeNetworkAreSpreadOverDay(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	synctest.Test(t, func(t *testing.T) {
		const dailyLimit = 6000
		lists := &fakeLists{results: map[string]dnslist.Answer{}, lists: []string{"a.test"}}
		o := Options{Own: prefixes("198.18.0.0/20"), Lists: lists, DailyLimit: dailyLimit}

		var addresses []OwnAddress
		hourlyPeak := 0
		for range 6 { // each restart interrupts a round of checks
			checker, stop := startChecker(t, o)
			for range 10 {
				before := lists.count()
				time.Sleep(time.Hour)
				hourlyPeak = max(hourlyPeak, lists.count()-before)
			}
			stop()
			o.Saved, _ = checker.Save()
			o.SavedHistory, _ = checker.SaveHistory()
			addresses = checker.Addresses()
		}

		if limit := dailyLimit/24 + 5; hourlyPeak > limit { // an even share, with some tolerance
			t.Errorf("got up to %d queries per hour, want at most %d", hourlyPeak, limit)
		}
		if n := lists.count(); n < 12_000 { // the daily limit permits 15,000
			t.Errorf("got %d queries in 60 hours, want at least 12000", n)
		}
		for _, own := range addresses {
			if time.Since(own.LastQuery) > 24*time.Hour {
				t.Fatalf("%s was last queried at %s, want a query in the last day", own.Address, own.LastQuery)
			}
		}
	})
}

func TestUnqueriedAddressIsNotReportedClean(t *testing.T) {
	now := time.Date(2023, 11, 14, 22, 0, 0, 0, time.UTC)
	o := Options{Own: prefixes("198.51.100.0/24"), Now: func() time.Time { return now }}
	checker := newTestChecker(t, o)

	// Only the first address of the network has been queried. Another one has sent a message.
	unqueried := netip.MustParseAddr("198.51.100.25")
	checker.applyResults(checker.addresses[0], []dnslist.Answer{{Zone: "a.test", Result: dnslist.Clean}})
	checker.CountMail(unqueried, now, 1)

	for _, when := range []string{"before a restart", "after a restart"} {
		got := checker.History(unqueried)[0]
		wantAssessment(t, got, SuitabilityUnknown, noListing)
		if got.Mail[2023] != 1 {
			t.Errorf("%s, the message counts are %v, want 1 in 2023", when, got.Mail)
		}
		if lists := checker.byAddress[unqueried].Lists; len(lists) != 0 {
			t.Errorf("%s, the address has the statuses %+v, want none", when, lists)
		}

		o.Saved, _ = checker.Save()
		o.SavedHistory, _ = checker.SaveHistory()
		checker = newTestChecker(t, o)
	}
}

func TestIPv4OnlyDNSBLIsIgnoredForIPv6Address(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	checker := newTestChecker(t, Options{Own: prefixes("2001:db8:25::/64"), Now: func() time.Time { return now }})
	own := checker.addresses[0]

	for _, tt := range []struct {
		result dnslist.Result
		want   Suitability
	}{
		{dnslist.Clean, Suitable},
		{dnslist.Unknown, SuitabilityUnknown},
	} {
		answers := []dnslist.Answer{{Zone: "a.test", Result: tt.result}, {Zone: "ipv4.test", Result: dnslist.NoIPv6}}
		for range 48 {
			now = now.Add(time.Hour)
			checker.applyResults(own, answers)
			checker.history.extendResponsePeriod("ipv4.test", now) // the DNSBL responds for IPv4 addresses
		}
		wantAssessment(t, checker.History(own.Address)[0], tt.want, noListing)
	}
}
