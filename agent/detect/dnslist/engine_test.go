package dnslist

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// An answerFunc returns the records for a name, which has no trailing dot.
type answerFunc func(name string, qtype uint16) ([]string, *resolve.Error)

// answerTTL is the TTL of all answers of a fakeDNS.
const answerTTL = 5 * time.Minute

// fakeDNS is an in-memory resolver.
type fakeDNS struct {
	mu            sync.Mutex
	answer        answerFunc
	rdns          resolve.State // result of FCrDNS; with StateTemporary, it waits for the timeout
	queriesByName map[string]int
	queryCount    int
	delay         time.Duration
}

func (f *fakeDNS) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	f.mu.Lock()
	if f.queriesByName == nil {
		f.queriesByName = map[string]int{}
	}
	name = strings.TrimSuffix(name, ".")
	f.queriesByName[name]++
	f.queryCount++
	delay := f.delay
	answer := f.answer
	f.mu.Unlock()

	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout, Name: name}
		}
	}

	list, err := answer(name, qtype)
	if err != nil {
		err.Name = name
		return resolve.Answer{}, err
	}

	a := resolve.Answer{TTL: answerTTL, NXDomain: len(list) == 0, QueryDuration: time.Millisecond}
	for _, s := range list {
		if qtype == dns.TypeTXT {
			a.Records = append(a.Records, &dns.TXT{Txt: []string{s}})
		} else {
			a.Records = append(a.Records, aRecordWithTTL(300, s)...)
		}
	}
	return a, nil
}

func aRecordWithTTL(seconds uint32, addr string) []dns.RR {
	return []dns.RR{&dns.A{Hdr: dns.RR_Header{Ttl: seconds}, A: net.ParseIP(addr)}}
}

func (f *fakeDNS) Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	return f.Lookup(ctx, name, qtype)
}

func (f *fakeDNS) FCrDNS(ctx context.Context, _ netip.Addr) resolve.Names {
	if f.rdns == resolve.StateTemporary {
		<-ctx.Done()
	}
	return resolve.Names{State: f.rdns}
}

func (f *fakeDNS) queries() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.queryCount
}

func (f *fakeDNS) setAnswer(a answerFunc) {
	f.mu.Lock()
	f.answer = a
	f.mu.Unlock()
}

// compliantList returns the answer function of a list that follows RFC 5782. The keys of entries are reversed addresses
// without the zone.
func compliantList(zone string, entries map[string]string) answerFunc {
	return func(name string, qtype uint16) ([]string, *resolve.Error) {
		rev, ok := strings.CutSuffix(name, "."+zone)
		if !ok {
			return nil, nil
		}

		if qtype == dns.TypeTXT {
			return []string{"see http://example.net/" + name}, nil
		}
		if rev == "2.0.0.127" || strings.HasPrefix(rev, "2.0.0.0.0.0.f.7.f.f.f.f.") {
			return []string{"127.0.0.2"}, nil
		}
		if e := entries[rev]; e != "" {
			return strings.Fields(e), nil
		}
		return nil, nil
	}
}

// answerAlways returns an answer function that returns the same codes for every name, even for the test entries.
func answerAlways(codes ...string) answerFunc {
	return func(string, uint16) ([]string, *resolve.Error) { return codes, nil }
}

// failAlways returns an answer function for which every query fails.
func failAlways(kind resolve.Kind) answerFunc {
	return func(string, uint16) ([]string, *resolve.Error) { return nil, &resolve.Error{Kind: kind} }
}

// answerByZone returns an answer function that passes each query to the function for its zone.
func answerByZone(zones map[string]answerFunc) answerFunc {
	return func(name string, qtype uint16) ([]string, *resolve.Error) {
		for zone, answer := range zones {
			if strings.HasSuffix(name, "."+zone) {
				return answer(name, qtype)
			}
		}
		return nil, nil
	}
}

// ipv4OnlyList returns the answer function of an empty list that lacks the IPv6 test entry ::ffff:127.0.0.2.
func ipv4OnlyList(zone string) answerFunc {
	return func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.Contains(name, ".f.7.f.f.f.f.") {
			return nil, nil
		}
		return compliantList(zone, nil)(name, qtype)
	}
}

// overbroadList returns the answer function of a list that passes its tests, but lists every clientAddr.
func overbroadList(zone string) answerFunc {
	return func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.HasSuffix(name, ".18.198."+zone) {
			return []string{"127.0.0.3"}, nil
		}
		return compliantList(zone, nil)(name, qtype)
	}
}

// clientAddr returns the i-th address from 198.18.0.0 on.
func clientAddr(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)})
}

// testEngine is an Engine that records its findings and log output.
type testEngine struct {
	*Engine
	dns       *fakeDNS
	mu        sync.Mutex
	delivered []Finding
	logs      bytes.Buffer
}

func (e *testEngine) recordFinding(f Finding) {
	e.mu.Lock()
	e.delivered = append(e.delivered, f)
	e.mu.Unlock()
}

func (e *testEngine) findings() []Finding {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.delivered)
}

// lastFinding returns the finding that was delivered last.
func (e *testEngine) lastFinding() Finding {
	findings := e.findings()
	return findings[len(findings)-1]
}

// enqueueClients queues the first n client addresses at once.
func (e *testEngine) enqueueClients(n int) {
	for i := range n {
		e.Enqueue(clientAddr(i))
	}
}

// queryClients queues the first n client addresses, slowly enough for the rate limit, and waits for the answers.
func (e *testEngine) queryClients(n int) {
	for i := range n {
		e.Enqueue(clientAddr(i))
		advance(20 * time.Millisecond)
	}
}

// budgetLeft returns the number of queries that the first list has left today.
func (e *testEngine) budgetLeft() int { return e.Status().Zones[0].BudgetLeft }

// checkIPv4State checks the state of a list, and that its reason contains the text.
func (e *testEngine) checkIPv4State(t *testing.T, zone string, want State, reason string) {
	t.Helper()
	zones := e.Status().Zones
	i := slices.IndexFunc(zones, func(z ZoneStatus) bool { return z.Zone == zone })
	if i < 0 {
		t.Fatalf("lists = %+v, want them to include %s", zones, zone)
	}

	if got := zones[i].IPv4; got.State != want || !strings.Contains(got.Reason, reason) {
		t.Errorf("%s is %s with the reason %q, want %s with %q", zone, got.State, got.Reason, want, reason)
	}
}

func parseSite(t testing.TB, site string) dnsbl.List {
	t.Helper()
	list, err := dnsbl.ParseSite(site)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// advance lets time pass in a synctest bubble, and waits until the engine is idle.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// withEngine runs test in a synctest bubble with a running engine that uses the given sites.
func withEngine(t *testing.T, o Options, f *fakeDNS, sites []string, test func(t *testing.T, e *testEngine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		for _, site := range sites {
			o.Lists = append(o.Lists, parseSite(t, site))
		}

		e := &testEngine{dns: f}
		o.Resolver = f
		o.Log = slog.New(slog.NewTextHandler(&e.logs, nil))
		e.Engine = NewEngine(o)

		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			_ = e.Run(ctx, e.recordFinding)
			close(done)
		}()
		synctest.Wait()

		test(t, e)
		cancel()
		<-done
	})
}

// testSite is a list in Postfix's syntax: the codes 127.0.0.2 to 127.0.0.11 are listings, with a weight of 2.
const (
	testZone       = "bl.example.net"
	testSite       = testZone + "=127.0.0.[2..11]*2"
	testSitePoints = 2 * dnsbl.PointsPerWeight
)

func TestEngineDeliversAndCachesFindings(t *testing.T) {
	for _, tt := range []struct {
		name   string
		source string
		points float64
	}{
		{"two codes count once", "192.0.2.1", testSitePoints},
		{"code outside the filter", "192.0.2.2", 0},
		{"not listed", "192.0.2.3", 0},
		{"IPv4-mapped address", "::ffff:192.0.2.9", 0},
		{"listed IPv6 address", "2001:db8::1", testSitePoints},
	} {
		f := &fakeDNS{
			rdns: resolve.StateMismatch,
			answer: compliantList(testZone, map[string]string{
				"1.2.0.192": "127.0.0.2 127.0.0.4",
				"2.2.0.192": "127.0.0.99",
				"1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2": "127.0.0.3",
			}),
			delay: time.Millisecond, // the query is still pending at the second Enqueue
		}
		withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
			source := addr(tt.source)
			if !e.Enqueue(source) {
				t.Fatalf("%s: Enqueue(%s) = false, want true", tt.name, source)
			}
			if e.Enqueue(source) {
				t.Errorf("%s: the second Enqueue(%s) = true, want false", tt.name, source)
			}
			advance(time.Second)

			want := []Finding{{
				Source:      source.Unmap(),
				TotalPoints: tt.points,
				RDNS:        resolve.StateMismatch,
				TTL:         answerTTL,
			}}
			opts := cmp.Options{cmpopts.IgnoreFields(Finding{}, "Listings"), cmpopts.EquateComparable(netip.Addr{})}
			if diff := cmp.Diff(want, e.findings(), opts); diff != "" {
				t.Errorf("%s: findings mismatch (-want +got):\n%s", tt.name, diff)
			}
			if got, ok := e.CachedFinding(source); !ok || got.TotalPoints != tt.points {
				t.Errorf("%s: CachedFinding(%s) = %+v, %t; want %v points", tt.name, source, got, ok, tt.points)
			}
		})
	}
}

func TestSourceIsQueriedAgainOnlyAfterTTL(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, map[string]string{"1.2.0.192": "127.0.0.2"})}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.Enqueue(addr("192.0.2.1"))
		e.Enqueue(addr("2001:db8::1"))
		synctest.Wait()

		queriesBefore := f.queries()
		if e.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was queued again within the TTL")
		}
		if e.Enqueue(addr("2001:db8::abcd")) {
			t.Error("another address in the same /64 was queued")
		}

		advance(answerTTL + time.Minute)
		if !e.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was not queued again after the TTL")
		}
		synctest.Wait()
		if f.queries() == queriesBefore {
			t.Error("no query was sent after the TTL")
		}
	})
}

func TestAddressesThatNoListCoversAreNotQueued(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}})

	for _, a := range []string{
		"127.0.0.2", "10.1.2.3", "100.64.0.1", "fe80::1", "0.0.0.0", "::", "224.0.0.1", "fd00::1", "0.1.2.3",
	} {
		if e.Enqueue(addr(a)) {
			t.Errorf("Enqueue(%s) = true, want false", a)
		}
	}
	if e.Enqueue(netip.Addr{}) {
		t.Error("Enqueue of the zero address = true, want false")
	}
}

func TestReportIncludesTXTRecordOfListing(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, map[string]string{"1.2.0.192": "127.0.0.2 127.0.0.4"})}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		answers := e.Report(t.Context(), addr("192.0.2.1"))
		if len(answers) != 1 || answers[0].Result != Listed || !strings.Contains(answers[0].TXT, "http://example.net") {
			t.Errorf("Report(192.0.2.1) = %+v, want one listing with its TXT record", answers)
		}
		answers = e.Report(t.Context(), addr("192.0.2.9"))
		if len(answers) != 1 || answers[0].Result != Clean || answers[0].TXT != "" {
			t.Errorf("Report(192.0.2.9) = %+v, want one clean answer without TXT", answers)
		}
		if answers := e.Report(t.Context(), addr("10.0.0.1")); answers != nil {
			t.Errorf("Report(10.0.0.1) = %+v, want nil for a private address", answers)
		}
	})
}

// No kind of faulty answer makes a source listed, and the status gives a reason and a hint for each.
func TestFaultyListIsSuspended(t *testing.T) {
	many := make([]string, 100)
	for i := range many {
		many[i] = fmt.Sprintf("127.0.0.%d", i+2)
	}

	for _, tt := range []struct {
		name   string
		answer answerFunc
		reason string
		noHint bool
	}{
		{name: "lists every IP address", answer: answerAlways("127.0.0.2"), reason: "includes the loopback address"},
		{name: "lists nothing", answer: answerAlways(), reason: "test entry 127.0.0.2 is not listed"},
		{name: "open resolver", answer: answerAlways("127.255.255.254"), reason: "127.255.255.254"},
		{name: "too many queries", answer: answerAlways("127.255.255.255"), reason: "too many queries"},
		{name: "query limit is exceeded", answer: answerAlways("127.0.0.255"), reason: "query limit is exceeded"},
		{name: "blocked query", answer: answerAlways("127.0.0.1"), reason: "127.0.0.1"},
		{name: "error and listing", answer: answerAlways("127.0.0.2", "127.255.255.254"), reason: "127.255.255.254"},
		{name: "parked", answer: answerAlways("91.195.240.87"), reason: "outside 127.0.0.0/8"},
		{name: "parked and listing", answer: answerAlways("127.0.0.2", "91.195.240.87"), reason: "outside 127.0.0.0/8"},
		{name: "a hundred codes", answer: answerAlways(many...), reason: "100 codes"},
		{name: "SERVFAIL", answer: failAlways(resolve.ServFail), reason: "SERVFAIL", noHint: true},
		{name: "REFUSED", answer: failAlways(resolve.Refused), reason: "REFUSED"},
		{name: "timeout", answer: failAlways(resolve.Timeout), reason: "query timed out"},
		{name: "mismatch", answer: failAlways(resolve.Mismatch), reason: "does not match the query", noHint: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := &fakeDNS{answer: tt.answer}
			withEngine(t, Options{}, f, []string{testSite, "ok.example.org"}, func(t *testing.T, e *testEngine) {
				e.enqueueClients(40)
				advance(10 * time.Second)

				for _, finding := range e.findings() {
					if finding.Listed() || finding.TotalPoints != 0 || len(finding.Listings) > 0 {
						t.Fatalf("got the finding %+v, want no listings", finding)
					}
				}
				if len(e.findings()) != 40 {
					t.Errorf("got %d findings, want 40", len(e.findings()))
				}
				e.checkIPv4State(t, testZone, Suspended, tt.reason)
				if hint := e.Status().Zones[0].IPv4.Hint; (hint == "") != tt.noHint {
					t.Errorf("hint = %q, want a hint: %t", hint, !tt.noHint)
				}

				// Once the list is fixed, one of the tests that follow at least every maxBackoff ends the suspension.
				f.setAnswer(compliantList(testZone, map[string]string{"77.2.0.192": "127.0.0.3"}))
				advance(2*maxBackoff + time.Minute)
				e.checkIPv4State(t, testZone, OK, "")

				e.Enqueue(addr("192.0.2.77"))
				synctest.Wait()
				if got := e.lastFinding(); !got.Listed() {
					t.Errorf("finding after the recovery = %+v, want a listing", got)
				}
			})
		})
	}
}

// If a healthy list starts to list every address, the first listing after a minute triggers a canary test.
func TestCanaryDetectsWildcardList(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, nil)}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.Enqueue(addr("192.0.2.1"))
		synctest.Wait()
		if z := e.Status().Zones[0]; z.IPv4.State != OK || z.Queried != 1 {
			t.Fatalf("status = %+v, want a healthy list with 1 query", z)
		}

		time.Sleep(canaryInterval + time.Second)
		f.setAnswer(answerAlways("127.0.0.2"))
		e.enqueueClients(200)
		advance(10 * time.Second)

		for _, finding := range e.findings() {
			if finding.Listed() {
				t.Fatalf("got the finding %+v, want no listing", finding)
			}
		}
		e.checkIPv4State(t, testZone, Suspended, "")
		if !strings.Contains(e.logs.String(), "suspended") {
			t.Errorf("log = %q, want it to mention the suspension", e.logs.String())
		}
	})
}

// queryName returns the name under which testZone is queried for an address.
func queryName(address string) string {
	return strings.TrimSuffix(dnsbl.QueryName(addr(address), testZone), ".")
}

// A list without the IPv6 test entry is not queried for IPv6 sources. The test entry itself is queried in IPv6 form.
func TestIPv4OnlyListIsSkippedForIPv6(t *testing.T) {
	f := &fakeDNS{answer: ipv4OnlyList(testZone)}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.Enqueue(addr("2001:db8::1"))
		synctest.Wait()

		z := e.Status().Zones[0]
		if z.IPv4.State != OK {
			t.Errorf("state for IPv4 = %s, want %s", z.IPv4.State, OK)
		}
		if z.IPv6.State != Unsupported {
			t.Errorf("state for IPv6 = %s, want %s", z.IPv6.State, Unsupported)
		}

		f.mu.Lock()
		defer f.mu.Unlock()
		if n := f.queriesByName[queryName("::ffff:127.0.0.2")]; n == 0 {
			t.Error("the IPv6 test entry was not queried")
		}
		if n := f.queriesByName[queryName("2001:db8::1")]; n != 0 {
			t.Errorf("the IPv6 source was queried %d times, want 0", n)
		}
	})
}

// The breaker suspends a list that lists known senders or nearly every source.
func TestBreakerSuspendsOverbroadList(t *testing.T) {
	const (
		otherZone     = "two.example.net"
		enoughSamples = breakerMinSamples + 6
	)
	sites := []string{testSite, otherZone + "=127.0.0.[2..11]"}
	oneListsAll := answerByZone(map[string]answerFunc{
		testZone:  overbroadList(testZone),
		otherZone: compliantList(otherZone, nil),
	})
	bothListAll := answerByZone(map[string]answerFunc{
		testZone:  overbroadList(testZone),
		otherZone: overbroadList(otherZone),
	})

	t.Run("a list lists known senders", func(t *testing.T) {
		opts := Options{HasAcceptedMail: func(netip.Addr) bool { return true }}
		withEngine(t, opts, &fakeDNS{answer: oneListsAll}, sites, func(t *testing.T, e *testEngine) {
			e.queryClients(2 * breakerMinListedKnownSenders)

			e.checkIPv4State(t, testZone, Suspended, "known clients")
			if _, ok := e.CachedFinding(clientAddr(1)); ok {
				t.Error("a finding from before the suspension is still valid")
			}
		})
	})

	t.Run("a list lists every source and the other disagrees", func(t *testing.T) {
		withEngine(t, Options{}, &fakeDNS{answer: oneListsAll}, sites, func(t *testing.T, e *testEngine) {
			e.queryClients(enoughSamples)

			e.checkIPv4State(t, testZone, Suspended, "no other list agrees")
			e.checkIPv4State(t, otherZone, OK, "")
		})
	})

	t.Run("two lists agree about a botnet", func(t *testing.T) {
		withEngine(t, Options{}, &fakeDNS{answer: bothListAll}, sites, func(t *testing.T, e *testEngine) {
			e.queryClients(200)

			e.checkIPv4State(t, testZone, OK, "")
			e.checkIPv4State(t, otherZone, OK, "")
			if got := e.Status().Zones[0].Listed; got != 200 {
				t.Errorf("%d sources are listed, want 200", got)
			}
		})
	})

	t.Run("a list allowlists every source", func(t *testing.T) {
		dnswl := []string{testZone + "=127.0.0.3*-2"}
		withEngine(t, Options{}, &fakeDNS{answer: oneListsAll}, dnswl, func(t *testing.T, e *testEngine) {
			e.queryClients(enoughSamples)

			e.checkIPv4State(t, testZone, Suspended, "allowlists")
		})
	})
}

// A burst of 10,000 new sources must not exceed the query budget or the memory limits, and Enqueue must not block.
func TestBurstOfSourcesStaysWithinQueryBudget(t *testing.T) {
	const (
		dailyBudget = 500
		queueSize   = 1000
		maxSources  = 2000
	)
	f := &fakeDNS{answer: compliantList(testZone, nil), delay: 20 * time.Millisecond}
	list := parseSite(t, testSite)
	list.DailyBudget = dailyBudget
	list.Rate = 50

	opts := Options{Lists: []dnsbl.List{list}, QueueSize: queueSize, MaxSources: maxSources}
	withEngine(t, opts, f, nil, func(t *testing.T, e *testEngine) {
		start := time.Now()
		e.enqueueClients(10_000)
		if waited := time.Since(start); waited != 0 {
			t.Errorf("Enqueue blocked for %v, want no wait", waited)
		}

		// Only the queue and the few sources that the workers have taken remain.
		s := e.Status()
		if s.Dropped < 8000 {
			t.Errorf("%d of 10000 sources were dropped, want at least 8000", s.Dropped)
		}
		if s.Waiting > queueSize {
			t.Errorf("%d sources are waiting, want at most %d", s.Waiting, queueSize)
		}
		if s.Cached > maxSources {
			t.Errorf("%d sources are cached after the burst, want at most %d", s.Cached, maxSources)
		}

		// For 20 minutes, 3000 other sources return every minute.
		for range 20 {
			time.Sleep(time.Minute)
			for i := range 3000 {
				e.Enqueue(clientAddr(10_000 + i))
			}
		}
		synctest.Wait()

		// Test queries may exceed the budget: six at startup and six more after 15 minutes.
		if got, limit := f.queries(), dailyBudget+20; got > limit {
			t.Errorf("%d queries were sent, want at most %d", got, limit)
		}
		s = e.Status()
		if z := s.Zones[0]; z.BudgetLeft > 0 || z.Skipped == 0 {
			t.Errorf("status of the list = %+v, want no budget left and skipped sources", z)
		}
		if s.Cached > maxSources {
			t.Errorf("%d sources are cached after 20 minutes, want at most %d", s.Cached, maxSources)
		}

		// The next day has a new budget.
		time.Sleep(24 * time.Hour)
		e.Enqueue(addr("192.0.2.1"))
		advance(time.Second)
		if failed := e.lastFinding().FailedLists; len(failed) > 0 {
			t.Errorf("failed lists on the next day = %q, want none", failed)
		}
	})
}

// IPv6 may use only half of the budget, because IPv6 sources cost an attacker nothing.
func TestIPv6SourcesLeaveHalfOfQueryBudget(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, nil)}
	list := parseSite(t, testSite)
	list.DailyBudget = 500
	list.Rate = 10_000 // only the budget limits the queries

	withEngine(t, Options{Lists: []dnsbl.List{list}}, f, nil, func(t *testing.T, e *testEngine) {
		for i := range 2000 {
			e.Enqueue(addr(fmt.Sprintf("2001:db8:0:%x::1", i)))
		}
		synctest.Wait()

		const want = 500/2 - 10 // the list's test queries count too
		if left := e.budgetLeft(); left < want {
			t.Errorf("IPv6 sources left %d of 500 queries, want at least %d", left, want)
		}
	})
}

// A slow list delays neither Enqueue nor shutdown.
func TestSlowListDoesNotBlockEngine(t *testing.T) {
	f := &fakeDNS{answer: compliantList(testZone, nil), delay: time.Hour}
	withEngine(t, Options{Workers: 2}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.enqueueClients(100)

		advance(healthCheckTimeout + time.Second)
		e.checkIPv4State(t, testZone, Suspended, "")

		advance(20 * time.Second)
		if n := len(e.findings()); n != 100 {
			t.Errorf("got %d findings, want 100", n)
		}
	})
}

// Every reverse lookup hangs until its timeout, yet 5,001 sources, of which one is listed, have findings in seconds.
func TestSlowReverseDNSDoesNotDelayListQueries(t *testing.T) {
	f := &fakeDNS{
		answer: compliantList(testZone, map[string]string{"9.2.0.192": "127.0.0.2"}),
		rdns:   resolve.StateTemporary,
	}
	list := parseSite(t, testSite)
	list.Rate = 10_000
	withEngine(t, Options{Lists: []dnsbl.List{list}, QueueSize: 100_000}, f, nil, func(t *testing.T, e *testEngine) {
		e.enqueueClients(5000)
		e.Enqueue(addr("192.0.2.9"))
		advance(3 * time.Second)

		findings := e.findings()
		listed := 0
		for _, finding := range findings {
			if finding.Listed() {
				listed++
			}
		}
		if len(findings) != 5001 || listed != 1 {
			t.Errorf("got %d findings with %d listed, want 5001 with 1", len(findings), listed)
		}
		if z := e.Status().Zones[0]; z.IPv4.State != OK || z.Errors != 0 {
			t.Errorf("status = %+v, want a healthy list without errors", z)
		}
	})
}

// A PBL entry has no points but is still reported as a listing.
func TestReportClassifiesListings(t *testing.T) {
	zen, err := dnsbl.NewList("zen.spamhaus.org")
	if err != nil {
		t.Fatal(err)
	}
	dnswl, err := dnsbl.NewList("list.dnswl.org")
	if err != nil {
		t.Fatal(err)
	}

	zenAnswer := compliantList("zen.spamhaus.org", map[string]string{
		"1.2.0.192": "127.0.0.10",
		"2.2.0.192": "127.0.0.4",
	})
	dnswlAnswer := compliantList("list.dnswl.org", map[string]string{
		"1.2.0.192": "127.0.9.2",
		"3.2.0.192": "127.0.9.0",
		"4.2.0.192": "127.0.200.9",
	})
	f := &fakeDNS{answer: answerByZone(map[string]answerFunc{
		"zen.spamhaus.org": zenAnswer,
		"list.dnswl.org":   dnswlAnswer,
	})}

	withEngine(t, Options{Lists: []dnsbl.List{zen, dnswl}}, f, nil, func(t *testing.T, e *testEngine) {
		// Each want has the answers of ZEN and of DNSWL: result, description, points and delisting URL.
		for a, want := range map[string]string{
			"192.0.2.1": "listed PBL +0 https://check.spamhaus.org/results/?query=192.0.2.1; welcome DNSWL medium -60 ",
			"192.0.2.2": "listed XBL +60 https://check.spamhaus.org/results/?query=192.0.2.2; clean  +0 ",
			"192.0.2.3": "clean  +0 ; neutral DNSWL none +0 ",
			"192.0.2.4": "clean  +0 ; neutral unknown return code +0 ",
		} {
			var got []string
			for _, answer := range e.Report(t.Context(), addr(a)) {
				line := fmt.Sprintf("%s %s %+g %s", answer.Result, answer.Description, answer.Points, answer.DelistURL)
				got = append(got, line)
			}
			if s := strings.Join(got, "; "); s != want {
				t.Errorf("Report(%s) = %q, want %q", a, s, want)
			}
		}

		if s := e.Status(); s.Done != 0 || s.Zones[0].Listed != 0 {
			t.Errorf("Status() after Report = %+v, want nothing counted", s)
		}
	})
}

// A restart does not reset the daily budget, but the next day does.
func TestBudgetSurvivesRestart(t *testing.T) {
	list := parseSite(t, "example.net=127.0.0.2")
	list.DailyBudget = 100
	f := &fakeDNS{answer: compliantList("example.net", nil)}

	// The first run uses a part of the budget.
	var saved []byte
	var leftBefore int
	withEngine(t, Options{Lists: []dnsbl.List{list}}, f, nil, func(t *testing.T, e *testEngine) {
		e.enqueueClients(20)
		advance(saveInterval + 5*time.Second)

		var ok bool
		saved, ok = e.Save()
		if !ok || strings.Contains(string(saved), "secret") {
			t.Errorf("Save() = %s, %t; want a state without secrets", saved, ok)
		}
		if _, again := e.Save(); again {
			t.Error("a second Save() returned the state, want nothing")
		}

		e.Enqueue(addr("192.0.2.200"))
		advance(time.Second)
		if _, ok := e.Save(); ok {
			t.Error("the state was saved before the save interval elapsed")
		}

		e.stopped.Store(true) // simulate that Run has returned
		saved, ok = e.Save()
		if !ok {
			t.Error("the last queries were not saved at shutdown")
		}
		leftBefore = e.budgetLeft()
	})
	if leftBefore > 75 {
		t.Errorf("%d of 100 queries are left after 21 sources and the list's tests, want at most 75", leftBefore)
	}

	// All synctest bubbles start at the same time, so the second run is on the same day.
	withEngine(t, Options{Lists: []dnsbl.List{list}, Saved: saved}, f, nil, func(t *testing.T, e *testEngine) {
		if left := e.budgetLeft(); left > leftBefore {
			t.Errorf("%d queries are left after a restart, want at most the %d from before", left, leftBefore)
		}

		// The periodic tests of the list use some of the next day's budget too.
		advance(25 * time.Hour)
		e.Enqueue(addr("192.0.2.77"))
		advance(10 * time.Second)
		if left, want := e.budgetLeft(), min(leftBefore, 20); left < want {
			t.Errorf("%d queries are left on the next day, want at least %d", left, want)
		}
	})
}

func TestInvalidSavedBudgetIsIgnored(t *testing.T) {
	list := parseSite(t, "example.net=127.0.0.2")
	list.DailyBudget = 100
	f := &fakeDNS{answer: compliantList("example.net", nil)}

	for _, state := range []string{
		"",
		"{",
		"null",
		`{"example.net":{"day":10957,"used":[-5,0]}}`, // a negative count on the day on which a bubble starts
		`{"example.net":{"day":1,"used":[99,0]}}`,     // another day
	} {
		opts := Options{Lists: []dnsbl.List{list}, Saved: []byte(state)}
		withEngine(t, opts, f, nil, func(t *testing.T, e *testEngine) {
			// Only the list's tests at startup have used the budget.
			if left := e.budgetLeft(); left < 90 {
				t.Errorf("with the state %q, %d of 100 queries are left, want at least 90", state, left)
			}
		})
	}
}

// An unchanged list is not tested again, a new list is tested before use, and the findings of a removed list become
// invalid.
func TestSetListsKeepsStateOfUnchangedLists(t *testing.T) {
	a := parseSite(t, "a.example=127.0.0.2")
	c := parseSite(t, "c.example=127.0.0.2")
	entries := map[string]string{"1.2.0.192": "127.0.0.2"}
	f := &fakeDNS{answer: answerByZone(map[string]answerFunc{
		"a.example": compliantList("a.example", entries),
		"c.example": compliantList("c.example", entries),
	})}
	f.delay = time.Millisecond // no health check ends before the test lets time pass

	withEngine(t, Options{Lists: []dnsbl.List{a}}, f, nil, func(t *testing.T, e *testEngine) {
		checkPoints := func(want float64) {
			t.Helper()
			e.Enqueue(addr("192.0.2.1"))
			advance(20 * time.Second)
			if got, ok := e.CachedFinding(addr("192.0.2.1")); !ok || got.TotalPoints != want {
				t.Errorf("got %v points, want %v; lists: %+v", got.TotalPoints, want, e.Status().Zones)
			}
		}

		checkPoints(dnsbl.PointsPerWeight)
		queried := e.Status().Zones[0].Queried

		// A second list is added.
		e.SetLists([]dnsbl.List{a, c})
		zones := e.Status().Zones
		if len(zones) != 2 || zones[0].Queried != queried {
			t.Fatalf("lists = %+v, want two, the first with %d queries", zones, queried)
		}
		e.checkIPv4State(t, "a.example", OK, "")
		e.checkIPv4State(t, "c.example", Untested, "")
		time.Sleep(2 * maxTTL) // the cached finding expires
		checkPoints(2 * dnsbl.PointsPerWeight)

		// The first list is removed, and the second gets other points.
		c = parseSite(t, "c.example=127.0.0.2")
		c.Codes[0].Points = 20
		e.SetLists([]dnsbl.List{c})
		if _, ok := e.CachedFinding(addr("192.0.2.1")); ok {
			t.Error("a finding from a removed list is still valid")
		}
		time.Sleep(2 * maxTTL)
		checkPoints(20)

		e.SetLists(nil)
		if zones := e.Status().Zones; len(zones) != 0 {
			t.Errorf("lists after all were removed = %+v, want none", zones)
		}
	})
}

// listWithKey returns a list whose access key was loaded from a file.
func listWithKey(t *testing.T, zone, key string) dnsbl.List {
	t.Helper()
	list, err := dnsbl.NewList(zone)
	if err != nil {
		t.Fatal(err)
	}

	list.KeyFile = filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(list.KeyFile, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := list.LoadKey(); err != nil {
		t.Fatal(err)
	}
	return list
}

func TestAccessKeyNeverAppearsInOutput(t *testing.T) {
	const (
		key       = "q7secretq7secretq7"
		zone      = "zen.dq.spamhaus.net"
		keyedZone = key + "." + zone
	)

	for _, tt := range []struct {
		name       string
		answer     answerFunc
		wantListed bool
	}{
		{
			name:       "listing",
			answer:     compliantList(keyedZone, map[string]string{"1.2.0.192": "127.0.0.3"}),
			wantListed: true,
		},
		{name: "error code", answer: answerAlways("127.255.255.252")},
		{name: "parked domain", answer: answerAlways("192.0.2.1")},
		{name: "SERVFAIL", answer: failAlways(resolve.ServFail)},
	} {
		f := &fakeDNS{answer: answerByZone(map[string]answerFunc{keyedZone: tt.answer})}
		opts := Options{Lists: []dnsbl.List{listWithKey(t, zone, key)}}

		withEngine(t, opts, f, nil, func(t *testing.T, e *testEngine) {
			e.Enqueue(addr("192.0.2.1"))
			advance(10 * time.Second)
			report := e.Report(t.Context(), addr("192.0.2.1"))

			encoded, _ := json.Marshal([]any{e.Status(), e.findings(), report})
			for _, output := range []string{string(encoded), e.logs.String(), fmt.Sprintf("%+v", e.findings())} {
				if strings.Contains(strings.ToLower(output), key) {
					t.Errorf("%s: the output contains the key: %s", tt.name, output)
				}
			}
			if got := e.lastFinding(); got.Listed() != tt.wantListed {
				t.Errorf("%s: finding = %+v, want a listing: %t", tt.name, got, tt.wantListed)
			}
		})
	}
}

// The queue has room for all 300,000 sources, so only the default of Options.MaxSources, 32,768, limits the cache.
func TestSourceCacheMemoryIsBounded(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, QueueSize: 1 << 20})

	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for i := range 300_000 {
		e.Enqueue(clientAddr(i))
	}

	runtime.GC()
	runtime.ReadMemStats(&after)
	if growth := int64(after.HeapAlloc) - int64(before.HeapAlloc); growth > 32<<20 {
		t.Errorf("the cache takes %d bytes, want at most 32 MiB", growth)
	}
	if got := e.Status().Cached; got != 32_768 {
		t.Errorf("%d sources are cached, want 32768", got)
	}
}

// FuzzSpent checks that no saved query count can raise a list's budget or lower it beyond the current day.
func FuzzSpent(f *testing.F) {
	for _, s := range []string{
		"", "{", "null",
		`{"bl.example.net":{"day":19675,"used":[5,6],"before":[1,2]}}`,
		`{"bl.example.net":{"day":19675,"used":[-5,6]}}`,
		`{"bl.example.net":{"day":19675,"used":[1073741823,1073741823],"before":[1073741823,1073741823]}}`,
		`{"bl.example.net":{"day":19675,"before":[1073741824]}}`,
		`{"x":{"day":1e300}}`,
	} {
		f.Add([]byte(s))
	}

	list := parseSite(f, testSite)
	list.DailyBudget = 100

	f.Fuzz(func(t *testing.T, saved []byte) {
		now := time.Unix(1_700_000_000, 0) // falls on day 19675
		e := NewEngine(Options{
			Lists:    []dnsbl.List{list},
			Saved:    saved,
			Resolver: &fakeDNS{},
			Now:      func() time.Time { return now },
		})
		z := (*e.zones.Load())[0]
		for i := range z.families {
			z.families[i].State = OK
		}

		// useBudget asks for more queries of both kinds than the budget has, and returns how many were granted.
		useBudget := func() (ordinary, preAccept int) {
			for fam := range z.families {
				for range 200 {
					now = now.Add(time.Second)
					if z.reservePreAccept(fam) {
						preAccept++
					}
					if wait, ok := z.reserveQuery(fam, ordinaryQuery); ok && wait == 0 {
						ordinary++
					}
				}
			}
			return ordinary, preAccept
		}

		if left := e.Status().Zones[0].BudgetLeft; left < 0 || left > 100 {
			t.Fatalf("%q: %d queries are left, want 0 to 100", saved, left)
		}
		// Pre-accept checks may use half of the budget.
		if ordinary, preAccept := useBudget(); ordinary > 100 || preAccept > 50 {
			t.Fatalf("%q: made %d queries and %d pre-accept queries, want at most 100 and 50",
				saved, ordinary, preAccept)
		}

		now = now.Add(24 * time.Hour)
		if ordinary, preAccept := useBudget(); ordinary != 100 || preAccept == 0 {
			t.Fatalf("%q: made %d queries and %d pre-accept queries the next day, want 100 and some",
				saved, ordinary, preAccept)
		}

		if _, ok := e.Save(); !ok {
			t.Fatal("the state cannot be saved")
		}
	})
}

func TestUnescapeDecodesZoneFileEscapes(t *testing.T) {
	for in, want := range map[string]string{
		"":                 "",
		"plain":            "plain",
		`a\"b\\c`:          `a"b\c`,
		`\027[31m\195\169`: "\x1b[31mé",
		`\`:                `\`,
		`\25`:              "25",
		`\256x`:            "256x",
		`\\027`:            `\027`,
		`x\0`:              "x0",
	} {
		if got := unescape(in); got != want {
			t.Errorf("unescape(%q) = %q, want %q", in, got, want)
		}
	}
}
