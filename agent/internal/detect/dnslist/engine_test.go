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

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// An answerFunc returns the records for a name, which has no trailing dot.
type answerFunc func(name string, qtype uint16) ([]string, *resolve.Error)

// fakeDNS is an in-memory resolver.
type fakeDNS struct {
	mu            sync.Mutex
	answer        answerFunc
	rdns          resolve.State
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

	a := resolve.Answer{TTL: 5 * time.Minute, NXDomain: len(list) == 0, QueryDuration: time.Millisecond}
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

// checkIPv4State checks the state of the engine's list with the given index, and that its reason contains the text.
func (e *testEngine) checkIPv4State(t *testing.T, index int, want State, reason string) {
	t.Helper()
	z := e.Status().Zones[index]
	if z.IPv4.State != want || !strings.Contains(z.IPv4.Reason, reason) {
		t.Errorf("%s is %s with the reason %q, want %s with %q", z.Zone, z.IPv4.State, z.IPv4.Reason, want, reason)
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

const testSite = "bl.example.net=127.0.0.[2..11]*2"

func TestEngineDeliversAndCachesFindings(t *testing.T) {
	f := &fakeDNS{
		rdns: resolve.StateMismatch,
		answer: compliantList("bl.example.net", map[string]string{
			"1.2.0.192": "127.0.0.2 127.0.0.4",
			"2.2.0.192": "127.0.0.99",
			"1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2": "127.0.0.3",
		}),
	}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		for _, tt := range []struct {
			source string
			sum    float64
		}{
			{"192.0.2.1", 70},
			{"::ffff:192.0.2.9", 0},
			{"192.0.2.2", 0},
			{"2001:db8::1", 70},
			{"192.0.2.3", 0},
		} {
			e.mu.Lock()
			e.delivered = nil
			e.mu.Unlock()

			if !e.Enqueue(addr(tt.source)) {
				t.Fatalf("%s was not queued", tt.source)
			}
			if e.Enqueue(addr(tt.source)) {
				t.Errorf("%s was queued twice", tt.source)
			}

			synctest.Wait()
			want := []Finding{{
				Source:      addr(tt.source).Unmap(),
				TotalPoints: tt.sum,
				RDNS:        resolve.StateMismatch,
				TTL:         5 * time.Minute,
			}}
			opts := cmp.Options{cmpopts.IgnoreFields(Finding{}, "Listings"), cmpopts.EquateComparable(netip.Addr{})}
			if diff := cmp.Diff(want, e.findings(), opts); diff != "" {
				t.Errorf("findings for %s mismatch (-want +got):\n%s", tt.source, diff)
			}
			if got, ok := e.CachedFinding(addr(tt.source)); !ok || got.TotalPoints != tt.sum {
				t.Errorf("CachedFinding(%s) = %+v, %t; want %v points", tt.source, got, ok, tt.sum)
			}
		}

		// Cached sources and addresses that no list covers are not queued.
		queriesBefore := f.queries()
		if e.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was queued again within the TTL")
		}
		if e.Enqueue(addr("2001:db8::abcd")) {
			t.Error("another address in the same /64 was queued")
		}
		for _, a := range []string{
			"127.0.0.2", "10.1.2.3", "100.64.0.1", "fe80::1", "0.0.0.0", "::", "224.0.0.1", "fd00::1", "0.1.2.3",
		} {
			if e.Enqueue(addr(a)) {
				t.Errorf("%s was queued", a)
			}
		}
		if e.Enqueue(netip.Addr{}) {
			t.Error("the zero address was queued")
		}

		advance(6 * time.Minute)
		if !e.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was not queued again after the TTL")
		}
		synctest.Wait()
		if f.queries() == queriesBefore {
			t.Error("no query was sent after the TTL")
		}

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
	always := func(codes ...string) answerFunc {
		return func(string, uint16) ([]string, *resolve.Error) { return codes, nil }
	}
	fails := func(k resolve.Kind) answerFunc {
		return func(string, uint16) ([]string, *resolve.Error) { return nil, &resolve.Error{Kind: k} }
	}

	many := make([]string, 100)
	for i := range many {
		many[i] = fmt.Sprintf("127.0.0.%d", i+2)
	}

	for _, tt := range []struct {
		name   string
		answer answerFunc
		reason string
		hinted bool
	}{
		{"lists every IP address", always("127.0.0.2"), "includes the loopback address", true},
		{"lists nothing", always(), "test entry 127.0.0.2 is not listed", true},
		{"open resolver", always("127.255.255.254"), "127.255.255.254", true},
		{"too many queries", always("127.255.255.255"), "too many queries", true},
		{"query limit is exceeded", always("127.0.0.255"), "query limit is exceeded", true},
		{"blocked query", always("127.0.0.1"), "127.0.0.1", true},
		{"an error among listings", always("127.0.0.2", "127.255.255.254"), "127.255.255.254", true},
		{"parked", always("91.195.240.87"), "outside 127.0.0.0/8", true},
		{"parked, among listings", always("127.0.0.2", "91.195.240.87"), "outside 127.0.0.0/8", true},
		{"a hundred codes", always(many...), "100 codes", true},
		{"SERVFAIL", fails(resolve.ServFail), "SERVFAIL", false},
		{"REFUSED", fails(resolve.Refused), "REFUSED", true},
		{"timeout", fails(resolve.Timeout), "query timed out", true},
		{"mismatched response", fails(resolve.Mismatch), "does not match the query", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := &fakeDNS{answer: tt.answer}
			withEngine(t, Options{}, f, []string{testSite, "ok.example.org"}, func(t *testing.T, e *testEngine) {
				for i := range 40 {
					e.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
				}
				advance(10 * time.Second)

				for _, finding := range e.findings() {
					if finding.Listed() || finding.TotalPoints != 0 || len(finding.Listings) > 0 {
						t.Fatalf("got the finding %+v, want no listings", finding)
					}
				}
				if len(e.findings()) != 40 {
					t.Errorf("got %d findings, want 40", len(e.findings()))
				}
				e.checkIPv4State(t, 0, Suspended, tt.reason)
				if hint := e.Status().Zones[0].IPv4.Hint; (hint != "") != tt.hinted {
					t.Errorf("hint = %q, want a hint: %t", hint, tt.hinted)
				}

				// Once the list is fixed, the engine must notice within an hour.
				entries := map[string]string{"9.9.2.192": "127.0.0.3", "77.2.0.192": "127.0.0.3"}
				f.setAnswer(compliantList("bl.example.net", entries))
				advance(2*time.Hour + time.Minute)
				e.checkIPv4State(t, 0, OK, "")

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
	f := &fakeDNS{answer: compliantList("bl.example.net", nil)}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.Enqueue(addr("192.0.2.1"))
		synctest.Wait()
		if z := e.Status().Zones[0]; z.IPv4.State != OK || z.Queried != 1 {
			t.Fatalf("status = %+v, want a healthy list with 1 query", z)
		}

		time.Sleep(61 * time.Second)
		f.setAnswer(func(string, uint16) ([]string, *resolve.Error) { return []string{"127.0.0.2"}, nil })
		for i := range 200 {
			e.Enqueue(netip.AddrFrom4([4]byte{192, 0, 3, byte(i)}))
		}
		advance(10 * time.Second)

		for _, finding := range e.findings() {
			if finding.Listed() {
				t.Fatalf("got the finding %+v, want no listing", finding)
			}
		}
		e.checkIPv4State(t, 0, Suspended, "")
		if !strings.Contains(e.logs.String(), "suspended") {
			t.Errorf("log = %q, want it to mention the suspension", e.logs.String())
		}
	})
}

// A list without the IPv6 test entry is not queried for IPv6 sources. The test entry itself is queried in IPv6 form.
func TestIPv4OnlyListIsSkippedForIPv6(t *testing.T) {
	f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.Contains(name, "f.7.f.f.f.f") {
			return nil, nil
		}
		return compliantList("bl.example.net", nil)(name, qtype)
	}}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		e.Enqueue(addr("2001:db8::1"))
		synctest.Wait()

		z := e.Status().Zones[0]
		if z.IPv6.State != Unsupported || z.IPv4.State != OK {
			t.Errorf("states for IPv4 and IPv6 = %s and %s, want %s and %s",
				z.IPv4.State, z.IPv6.State, OK, Unsupported)
		}

		f.mu.Lock()
		defer f.mu.Unlock()
		if f.queriesByName["2.0.0.0.0.0.f.7.f.f.f.f."+strings.Repeat("0.", 20)+"bl.example.net"] == 0 {
			t.Error("the IPv6 test entry was not queried")
		}
		for query := range f.queriesByName {
			if strings.HasPrefix(query, "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0") {
				t.Errorf("%s was queried, want no query for the IPv6 source", query)
			}
		}
	})
}

// The breaker suspends a list that lists known senders or nearly every source.
func TestBreakerSuspendsOverbroadList(t *testing.T) {
	listAll := func(zones ...string) answerFunc {
		return func(name string, qtype uint16) ([]string, *resolve.Error) {
			for _, z := range zones {
				if strings.HasSuffix(name, ".192."+z) {
					return []string{"127.0.0.3"}, nil
				}
			}
			first, _ := compliantList("bl.example.net", nil)(name, qtype)
			second, _ := compliantList("two.example.net", nil)(name, qtype)
			return append(first, second...), nil
		}
	}

	feed := func(e *testEngine, n int) {
		for i := range n {
			e.Enqueue(netip.AddrFrom4([4]byte{192, 0, byte(2 + i/200), byte(i % 200)}))
			advance(20 * time.Millisecond) // stay below the rate limit
		}
	}

	sites := []string{testSite, "two.example.net=127.0.0.[2..11]"}

	// A list lists known senders.
	f := &fakeDNS{answer: listAll("bl.example.net")}
	opts := Options{HasAcceptedMail: func(a netip.Addr) bool { return a.As4()[3] < 10 }}
	withEngine(t, opts, f, sites, func(t *testing.T, e *testEngine) {
		feed(e, 10)
		e.checkIPv4State(t, 0, Suspended, "known clients")
		if _, ok := e.CachedFinding(addr("192.0.2.1")); ok {
			t.Error("a finding from before the suspension is still valid")
		}
		if e.ConfirmReject(addr("192.0.2.1"), 1) {
			t.Error("a finding from before the suspension confirms a rejection")
		}
	})

	// A list lists every source, and the other list disagrees.
	f = &fakeDNS{answer: listAll("bl.example.net")}
	withEngine(t, Options{}, f, sites, func(t *testing.T, e *testEngine) {
		feed(e, 70)
		e.checkIPv4State(t, 0, Suspended, "no other list agrees")
		e.checkIPv4State(t, 1, OK, "")
	})

	// Two lists agree about a botnet.
	f = &fakeDNS{answer: listAll("bl.example.net", "two.example.net")}
	withEngine(t, Options{}, f, sites, func(t *testing.T, e *testEngine) {
		feed(e, 200)
		e.checkIPv4State(t, 0, OK, "")
		e.checkIPv4State(t, 1, OK, "")
		if got := e.Status().Zones[0].Listed; got != 200 {
			t.Errorf("%d sources are listed, want 200", got)
		}
	})

	// A list allowlists every source.
	f = &fakeDNS{answer: listAll("bl.example.net")}
	withEngine(t, Options{}, f, []string{"bl.example.net=127.0.0.3*-2"}, func(t *testing.T, e *testEngine) {
		feed(e, 70)
		e.checkIPv4State(t, 0, Suspended, "allowlists")
	})
}

// A rejection by the MTA counts if the engine's own query confirms it, either from the cache or when the answer
// arrives.
func TestMTARejectionIsConfirmedOnlyByDNSBLQuery(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", map[string]string{"1.2.0.192": "127.0.0.2"})}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		listed, unlisted := addr("192.0.2.1"), addr("192.0.2.2")
		if e.ConfirmReject(listed, 2) || e.ConfirmReject(listed, 1) || e.ConfirmReject(unlisted, 1) {
			t.Error("a rejection was confirmed before any query")
		}
		synctest.Wait()

		wantRejects := map[netip.Addr]int{listed: 3, unlisted: 1}
		for _, got := range e.findings() {
			if want := wantRejects[got.Source]; got.PendingRejects != want {
				t.Errorf("%s has %d pending rejections, want %d", got.Source, got.PendingRejects, want)
			}
			if want := got.Source == listed; got.Listed() != want {
				t.Errorf("%s: Listed() = %t, want %t", got.Source, got.Listed(), want)
			}
		}

		if !e.ConfirmReject(listed, 1) {
			t.Error("ConfirmReject(listed source) = false, want true from the cache")
		}
		if e.ConfirmReject(unlisted, 1) {
			t.Error("ConfirmReject(unlisted source) = true, want false")
		}

	})
}

// A burst of 10,000 new sources must not exceed the query budget or the memory limits, and Enqueue must not block.
func TestBurstOfSourcesStaysWithinQueryBudget(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", nil), delay: 20 * time.Millisecond}
	list := parseSite(t, testSite)
	list.DailyBudget = 500
	list.Rate = 50

	opts := Options{Lists: []dnsbl.List{list}, QueueSize: 1000, MaxSources: 2000}
	withEngine(t, opts, f, nil, func(t *testing.T, e *testEngine) {
		before := time.Now()
		for i := range 10_000 {
			e.Enqueue(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))
		}
		if !time.Now().Equal(before) {
			t.Error("Enqueue blocked")
		}
		s := e.Status()
		if s.Dropped < 8000 || s.Waiting > 1000 || s.Cached > 2000 {
			t.Errorf("Status() = %+v, want at least 8000 dropped, and at most 1000 waiting and 2000 cached", s)
		}

		for range 20 {
			time.Sleep(time.Minute)
			for i := range 3000 {
				e.Enqueue(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}))
			}
		}
		synctest.Wait()

		// Test queries may exceed the budget: six at startup and six more after 15 minutes.
		if got, limit := f.queries(), 500+20; got > limit {
			t.Errorf("%d queries were sent, want at most %d", got, limit)
		}
		s = e.Status()
		if z := s.Zones[0]; z.BudgetLeft > 0 || z.Skipped == 0 {
			t.Errorf("status of the list = %+v, want no budget left and skipped sources", z)
		}
		if s.Cached > 2000 {
			t.Errorf("%d sources are cached, want at most 2000", s.Cached)
		}

		time.Sleep(24 * time.Hour)
		e.Enqueue(addr("192.0.2.1"))
		advance(time.Second)
		if failed := e.lastFinding().FailedLists; len(failed) > 0 {
			t.Errorf("failed lists on the next day = %q, want none", failed)
		}
	})

	// IPv6 may use only half of the budget, because IPv6 sources cost an attacker nothing.
	f = &fakeDNS{answer: compliantList("bl.example.net", nil)}
	list.Rate = 10_000
	withEngine(t, Options{Lists: []dnsbl.List{list}}, f, nil, func(t *testing.T, e *testEngine) {
		for i := range 2000 {
			e.Enqueue(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, 0, byte(i >> 8), byte(i), 15: 1}))
		}
		synctest.Wait()
		if left := e.Status().Zones[0].BudgetLeft; left < 240 {
			t.Errorf("IPv6 sources left %d of 500 queries, want at least 240", left)
		}
	})
}

// A slow list delays neither Enqueue nor shutdown.
func TestSlowListDoesNotBlockEngine(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", nil), delay: time.Hour}
	withEngine(t, Options{Workers: 2}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		for i := range 100 {
			e.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
		}

		advance(31 * time.Second)
		e.checkIPv4State(t, 0, Suspended, "")

		advance(20 * time.Second)
		if n := len(e.findings()); n != 100 {
			t.Errorf("got %d findings, want 100", n)

		}
	})
}

func TestSlowReverseDNSDoesNotDelayListQueries(t *testing.T) {
	f := &fakeDNS{
		answer: compliantList("bl.example.net", map[string]string{"9.2.0.192": "127.0.0.2"}),
		rdns:   resolve.StateTemporary,
	}
	list := parseSite(t, testSite)
	list.Rate = 10_000
	withEngine(t, Options{Lists: []dnsbl.List{list}, QueueSize: 100_000}, f, nil, func(t *testing.T, e *testEngine) {
		for i := range 5000 {
			e.Enqueue(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))
		}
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
	f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.HasSuffix(name, "list.dnswl.org") {
			return dnswlAnswer(name, qtype)
		}
		return zenAnswer(name, qtype)
	}}

	withEngine(t, Options{Lists: []dnsbl.List{zen, dnswl}}, f, nil, func(t *testing.T, e *testEngine) {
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
	var saved []byte
	left := func(e *testEngine) int { return e.Status().Zones[0].BudgetLeft }
	var before int

	withEngine(t, Options{Lists: []dnsbl.List{list}}, f, nil, func(t *testing.T, e *testEngine) {
		for i := range 20 {
			e.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
		}
		advance(15 * time.Second)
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

		e.mu.Lock()
		e.stopped = true // simulate that Run has returned
		e.mu.Unlock()
		if saved, ok = e.Save(); !ok {
			t.Error("the last queries were not saved at shutdown")
		}
		before = left(e)
	})

	// All synctest bubbles start at the same time, so this is the same day.
	withEngine(t, Options{Lists: []dnsbl.List{list}, Saved: saved}, f, nil, func(t *testing.T, e *testEngine) {
		if n := left(e); before > 75 || n > before {
			t.Errorf("%d queries are left before a restart and %d after, want at most 75 and no increase", before, n)
		}

		advance(25 * time.Hour)
		e.Enqueue(addr("192.0.2.77"))
		advance(10 * time.Second)
		if n := left(e); n < before && n < 20 {
			t.Errorf("%d queries are left on the next day, want a new budget", n)
		}
	})

	for _, bad := range []string{
		"",
		"{",
		"null",
		`{"example.net":{"day":10957,"used":[-5,0]}}`,
		`{"example.net":{"day":1,"used":[99,0]}}`,
	} {
		opts := Options{Lists: []dnsbl.List{list}, Saved: []byte(bad)}
		withEngine(t, opts, f, nil, func(t *testing.T, e *testEngine) {
			if n := left(e); n < 90 {
				t.Errorf("with the state %q, %d queries are left, want at least 90", bad, n)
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
	f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
		for _, z := range []string{"a.example", "c.example"} {
			if strings.HasSuffix(name, z) {
				return compliantList(z, entries)(name, qtype)
			}
		}
		return nil, nil
	}}

	withEngine(t, Options{Lists: []dnsbl.List{a}}, f, nil, func(t *testing.T, e *testEngine) {
		checkPoints := func(want float64) {
			t.Helper()
			e.Enqueue(addr("192.0.2.1"))
			advance(20 * time.Second)
			if got, ok := e.CachedFinding(addr("192.0.2.1")); !ok || got.TotalPoints != want {
				t.Errorf("got %v points, want %v; lists: %+v", got.TotalPoints, want, e.Status().Zones)
			}
		}

		checkPoints(35)
		queried := e.Status().Zones[0].Queried

		e.SetLists([]dnsbl.List{a, c})
		zones := e.Status().Zones
		if len(zones) != 2 || zones[0].Queried != queried {
			t.Fatalf("lists = %+v, want two, the first with %d queries", zones, queried)
		}
		e.checkIPv4State(t, 0, OK, "")
		e.checkIPv4State(t, 1, Untested, "")
		time.Sleep(2 * time.Hour)
		checkPoints(70)

		c = parseSite(t, "c.example=127.0.0.2")
		c.Codes[0].Points = 20
		e.SetLists([]dnsbl.List{c})
		if _, ok := e.CachedFinding(addr("192.0.2.1")); ok {
			t.Error("a finding from a removed list is still valid")
		}
		time.Sleep(2 * time.Hour)
		checkPoints(20)

		e.SetLists(nil)
		if len(e.Status().Zones) != 0 {
			t.Error("lists remain after all were removed")
		}
	})
}

func TestAccessKeyNeverAppearsInOutput(t *testing.T) {
	const key = "q7secretq7secretq7"
	for _, mode := range []string{"good", "error", "parked", "fails"} {
		list, err := dnsbl.NewList("zen.dq.spamhaus.net")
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

		f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
			if !strings.HasSuffix(name, key+".zen.dq.spamhaus.net") {
				return nil, &resolve.Error{Kind: resolve.Malformed}
			}
			switch mode {
			case "error":
				return []string{"127.255.255.252"}, nil
			case "parked":
				return []string{"192.0.2.1"}, nil
			case "fails":
				return nil, &resolve.Error{Kind: resolve.ServFail}
			}
			return compliantList(key+".zen.dq.spamhaus.net", map[string]string{"1.2.0.192": "127.0.0.3"})(name, qtype)
		}}

		withEngine(t, Options{Lists: []dnsbl.List{list}}, f, nil, func(t *testing.T, e *testEngine) {
			e.Enqueue(addr("192.0.2.1"))
			advance(10 * time.Second)

			text, _ := json.Marshal([]any{e.Status(), e.findings(), e.Report(t.Context(), addr("192.0.2.1"))})
			for _, s := range []string{string(text), e.logs.String(), fmt.Sprintf("%+v", e.findings())} {
				if strings.Contains(strings.ToLower(s), key) {
					t.Errorf("%s: the output contains the key: %s", mode, s)
				}
			}
			if mode == "good" && !e.findings()[0].Listed() {
				t.Errorf("findings = %+v, want a listing", e.findings())
			}
		})
	}
}

func TestSourceCacheMemoryIsBounded(t *testing.T) {
	e := NewEngine(Options{Resolver: &fakeDNS{}, QueueSize: 1 << 20})

	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for i := range 300_000 {
		e.Enqueue(netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)}))
	}

	runtime.GC()
	runtime.ReadMemStats(&after)
	if n := after.HeapAlloc - before.HeapAlloc; after.HeapAlloc > before.HeapAlloc && n > 32<<20 {
		t.Errorf("the cache takes %d bytes, want at most 32 MiB", n)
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
			z.families[i].state = OK
		}

		useBudget := func() (ordinary, preAccept int) {
			for fam := range 2 {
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
