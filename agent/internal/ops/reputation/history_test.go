package reputation

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// fakeZones is a resolver for fake DNSBLs. Each zone maps a query name to a return code, or to "" for NXDOMAIN.
type fakeZones struct {
	mu      sync.Mutex
	lists   map[string]func(name string) string
	queries map[string]int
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
		of, ok := strings.CutSuffix(name, "."+list+".")
		if !ok {
			continue
		}
		z.queries[list]++
		if qtype != dns.TypeA {
			break
		}
		switch code := answers(of); code {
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
	o     Options
	stop  func()
}

func newCheckerFixture(z *fakeZones, own ...string) *checkerFixture {
	return &checkerFixture{zones: z, o: Options{Own: prefixes(own...), Log: slog.New(slog.DiscardHandler)}}
}

func (w *checkerFixture) start(t *testing.T) {
	t.Helper()
	var lists []dnsbl.List
	for _, name := range []string{"zen.spamhaus.org", "psbl.surriel.com"} {
		l, err := dnsbl.NewList(name)
		if err != nil {
			t.Fatal(err)
		}
		lists = append(lists, l)
	}
	engine := dnslist.NewEngine(dnslist.Options{Lists: lists, Resolver: w.zones, Workers: 1})
	w.o.Lists = engine
	var err error
	if w.Checker, err = NewChecker(w.o); err != nil {
		t.Fatal(err)
	}
	w.jitter = func(d time.Duration) time.Duration { return d }
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() { _ = engine.Run(ctx, nil) })
	all.Go(func() { w.Run(ctx) })
	w.stop = func() {
		cancel()
		all.Wait()
	}
}

func (w *checkerFixture) saveAndStop(t *testing.T) {
	t.Helper()
	w.stop()
	w.o.Saved, _ = w.Save()
	var ok bool
	if w.o.SavedHistory, ok = w.SaveHistory(); !ok {
		t.Error("the history is not saved at shutdown")
	}
}

func sleepDays(n float64) {
	time.Sleep(time.Duration(n * 24 * float64(time.Hour)))
	synctest.Wait()
}

// The test follows an address for weeks. A real listing is recorded with its duration, and a broken DNSBL leaves no
// trace.
func TestHistoryKeepsRealListingsAndIgnoresBrokenDNSBLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the fake clock starts on 2000-01-01 UTC
		const zen, psbl = "zen.spamhaus.org", "psbl.surriel.com"
		z := &fakeZones{
			lists:   map[string]func(string) string{zen: conformingZone("127.0.0.2"), psbl: conformingZone("127.0.0.2")},
			queries: map[string]int{},
		}
		own := netip.MustParseAddr("198.51.100.25")
		w := newCheckerFixture(z, "198.51.100.25/32")
		w.start(t)
		want := func(fit Suitability, words string, listings int) {
			t.Helper()
			if p := w.History(own)[0]; p.Suitability != fit || p.Summary != words || len(p.Listings) != listings {
				t.Errorf("on %s: %+v", time.Now(), p)
			}
		}
		want(SuitabilityUnknown, "no data for 198.51.100.25 yet: no DNSBL has responded", 0)
		// The zones change at 23:37 and 11:37, which is neither the time of a check nor within the minute after a health
		// check. TestListingRightAfterHealthCheckIsNotRecorded covers that minute.
		time.Sleep(23*time.Hour + 37*time.Minute)
		want(Suitable, "198.51.100.25 is suitable for sending mail: not listed, but monitored only since 2000-01-01", 0)

		// Each of these broken DNSBLs returns the same wrong result for every address.
		for i, lie := range []func(string) string{wildcardZone("127.0.0.2"), wildcardZone("127.255.255.254"), wildcardZone("127.0.0.10"), wildcardZone("91.195.240.117"), wildcardZone("SERVFAIL"), wildcardZone("")} {
			z.set(zen, lie)
			sleepDays(0.5)
			if i == 0 {
				want(Suitable, "198.51.100.25 is suitable for sending mail: not listed, but monitored only since 2000-01-01", 0)
			} else { // a result from the other DNSBL alone is not enough
				want(SuitabilityUnknown, "198.51.100.25 may be listed: no response from zen.spamhaus.org since 2000-01-01; clean on the other DNSBLs since 2000-01-01", 0)
			}
		}
		z.set(zen, conformingZone("127.0.0.2"))
		sleepDays(1)

		z.set(psbl, conformingZone("127.0.0.2", own.String()))
		sleepDays(0.25)
		want(Unsuitable, "198.51.100.25 is not suitable for sending mail: listed on psbl.surriel.com (PSBL) since 2000-01-06", 1)
		w.saveAndStop(t)
		w.start(t) // a restart does not create a gap in the history
		sleepDays(1.75)
		z.set(psbl, conformingZone("127.0.0.2"))
		sleepDays(0.5)
		want(RecentlyListed, "198.51.100.25 should not be used until 2000-02-07: clean only since 2000-01-08; previously listed on psbl.surriel.com for 2 days in 2000", 1)

		sleepDays(31)
		w.saveAndStop(t)
		sleepDays(5)
		w.start(t)
		want(SuitabilityUnknown, "no recent data for 198.51.100.25: no DNSBL has responded since 2000-02-08; previously listed on psbl.surriel.com for 2 days in 2000", 1)
		sleepDays(0.5)
		want(Suitable, "198.51.100.25 is suitable for sending mail: clean since 2000-01-08, with a monitoring gap of 5 days; previously listed on psbl.surriel.com for 2 days in 2000", 1)

		// The address moves to another host, and its history is kept.
		w.saveAndStop(t)
		w.o.Own = prefixes("198.51.100.26/32")
		w.start(t)
		sleepDays(3)
		want(SuitabilityUnknown, "no recent data for 198.51.100.25: no DNSBL has responded since 2000-02-13; previously listed on psbl.surriel.com for 2 days in 2000", 1)
		w.saveAndStop(t)
		w.o.Own = prefixes("198.51.100.0/24")
		w.start(t)
		want(SuitabilityUnknown, "no recent data for 198.51.100.25: no DNSBL has responded since 2000-02-13; previously listed on psbl.surriel.com for 2 days in 2000", 1)
		sleepDays(0.5)
		want(Suitable, "198.51.100.25 is suitable for sending mail: clean since 2000-01-08, with a monitoring gap of 8 days; previously listed on psbl.surriel.com for 2 days in 2000", 1)
		w.stop()
	})
}

// A DNSBL is trusted for a minute after a health check. If it starts to list every address in that minute, the false
// listing is reported at first, but expires and leaves no trace in the history.
func TestListingRightAfterHealthCheckIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const zen = "zen.spamhaus.org"
		own := netip.MustParseAddr("198.51.100.25")
		z := &fakeZones{
			lists:   map[string]func(string) string{zen: conformingZone("127.0.0.2"), "psbl.surriel.com": conformingZone("127.0.0.2")},
			queries: map[string]int{},
		}
		w := newCheckerFixture(z, "198.51.100.25/32")
		w.start(t)
		defer w.stop()
		sleepDays(1) // the health check at midnight has passed, and the next check is 200 ms away
		z.set(zen, wildcardZone("127.0.0.2"))
		time.Sleep(time.Second)
		if p := w.History(own)[0]; p.Suitability != Unsuitable || len(p.Listings) != 0 {
			t.Errorf("after the check: %+v", p)
		}
		sleepDays(0.5)
		if p := w.History(own)[0]; p.Suitability != SuitabilityUnknown || !strings.Contains(p.Summary, zen+" since 2000-01-02") || len(p.Listings) != 0 {
			t.Errorf("12 hours later: %+v", p)
		}
	})
}

func TestJitterVariesIntervalByUpToFivePercent(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		d := randomJitter(time.Hour)
		seen[d] = true
		if d < 57*time.Minute || d > 63*time.Minute {
			t.Fatalf("an hour became %s", d)
		}
	}
	if len(seen) == 1 {
		t.Error("the interval never varies")
	}
}

// The DNSBL passes its health check and then breaks just as our address is queried.
func TestUnconfirmedListingExpiresWhenDNSBLBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const zen = "zen.spamhaus.org"
		own := netip.MustParseAddr("198.51.100.25")
		z := &fakeZones{
			lists:   map[string]func(string) string{zen: conformingZone("127.0.0.2"), "psbl.surriel.com": conformingZone("127.0.0.2")},
			queries: map[string]int{},
		}
		w := newCheckerFixture(z, "198.51.100.25/32")
		w.start(t)
		sleepDays(1)
		broken := time.Time{}
		z.set(zen, func(name string) string {
			if name == "25.100.51.198" && broken.IsZero() {
				broken = time.Now()
			}
			if broken.IsZero() || time.Since(broken) < 10*time.Second { // the most recent health check still passes
				return conformingZone("127.0.0.10", own.String())(name)
			}
			return "127.0.0.10"
		})
		sleepDays(0.25)
		if e := w.Events(own, 10); len(e) != 2 || e[0].What != Delisted {
			t.Errorf("%+v", e)
		}
		if p := w.History(own)[0]; p.Suitability != SuitabilityUnknown || len(p.Listings) != 0 {
			t.Errorf("%+v", p)
		}
		w.stop()
	})
}

// The queries for a /20 stay within the daily limit, and every address is checked despite restarts.
func TestQueriesForLargeNetworkAreSpreadOverDay(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	synctest.Test(t, func(t *testing.T) {
		f := &fakeLists{results: map[string]dnslist.Answer{}, lists: []string{"a.test"}}
		o := Options{Own: prefixes("198.18.0.0/20"), Lists: f, DailyLimit: 6000, Log: slog.New(slog.DiscardHandler)}
		var w *Checker
		peak := 0
		for range 6 { // each restart interrupts a round of checks
			var err error
			if w, err = NewChecker(o); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() {
				w.Run(ctx)
				close(done)
			}()
			for range 10 {
				before := f.count()
				time.Sleep(time.Hour)
				peak = max(peak, f.count()-before)
			}
			cancel()
			<-done
			o.Saved, _ = w.Save()
			o.SavedHistory, _ = w.SaveHistory()
		}
		if all := f.count(); peak > 6000/24+5 || all < 12_000 {
			t.Errorf("at most %d queries per hour, %d in 60 hours", peak, all)
		}
		for _, own := range w.Addresses() {
			if time.Since(own.LastQuery) > 24*time.Hour {
				t.Fatalf("%s was last queried at %s", own.Address, own.LastQuery)
			}
		}
	})
}

func TestUnqueriedAddressIsNotReportedClean(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	o := Options{
		Own: prefixes("198.51.100.0/24"),
		Now: func() time.Time { return now },
		Log: slog.New(slog.DiscardHandler),
	}
	w, err := NewChecker(o)
	if err != nil {
		t.Fatal(err)
	}
	own := netip.MustParseAddr("198.51.100.25")
	w.applyResults(w.addresses[0], []dnslist.Answer{{Zone: "a.test", Result: dnslist.Clean}})
	w.CountMail(own, now, 1)
	for range 2 {
		if p := w.History(own)[0]; p.Suitability != SuitabilityUnknown || p.Mail[2023] != 1 || len(w.byAddress[own].Lists) != 0 {
			t.Errorf("%+v", p)
		}
		o.Saved, _ = w.Save()
		o.SavedHistory, _ = w.SaveHistory()
		if w, err = NewChecker(o); err != nil {
			t.Fatal(err)
		}
	}
}

func TestIPv4OnlyDNSBLIsIgnoredForIPv6Address(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	w, err := NewChecker(Options{Own: prefixes("2001:db8:25::/64"), Now: func() time.Time { return now }, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	for _, result := range []dnslist.Result{dnslist.Clean, dnslist.Unknown} {
		for range 48 {
			now = now.Add(time.Hour)
			w.applyResults(w.addresses[0], []dnslist.Answer{{Zone: "a.test", Result: result}, {Zone: "ipv4.test", Result: dnslist.NoIPv6}})
			w.history.extendResponsePeriod("ipv4.test", now) // the DNSBL responds for IPv4 addresses
		}
		if p := w.History(w.addresses[0].Address)[0]; (p.Suitability == Suitable) != (result == dnslist.Clean) {
			t.Errorf("a.test returns %s: %+v", result, p)
		}
	}
}
