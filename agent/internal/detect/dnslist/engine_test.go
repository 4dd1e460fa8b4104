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
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// fakeDNS is an in-memory resolver. Its answer function receives the name without the trailing dot.
type fakeDNS struct {
	mu            sync.Mutex
	answer        func(name string, qtype uint16) ([]string, *resolve.Error)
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

func (f *fakeDNS) setAnswer(a func(string, uint16) ([]string, *resolve.Error)) {
	f.mu.Lock()
	f.answer = a
	f.mu.Unlock()
}

// compliantList returns the answer function of a list that follows RFC 5782. The keys of entries are reversed addresses
// without the zone.
func compliantList(zone string, entries map[string]string) func(string, uint16) ([]string, *resolve.Error) {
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

func (b *testEngine) recordFinding(f Finding) {
	b.mu.Lock()
	b.delivered = append(b.delivered, f)
	b.mu.Unlock()
}

func (b *testEngine) findings() []Finding {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]Finding(nil), b.delivered...)
}

// withEngine runs test in a synctest bubble with a running engine that uses the given sites.
func withEngine(t *testing.T, o Options, f *fakeDNS, sites []string, test func(t *testing.T, b *testEngine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		for _, s := range sites {
			l, err := dnsbl.ParseSite(s)
			if err != nil {
				t.Fatal(err)
			}
			o.Lists = append(o.Lists, l)
		}
		b := &testEngine{dns: f}
		o.Resolver = f
		o.Log = slog.New(slog.NewTextHandler(&b.logs, nil))
		b.Engine = NewEngine(o)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			_ = b.Run(ctx, b.recordFinding)
			close(done)
		}()
		synctest.Wait()
		test(t, b)
		cancel()
		<-done
	})
}

const testSite = "bl.example.net=127.0.0.[2..11]*2"

func TestEngineDeliversAndCachesFindings(t *testing.T) {
	f := &fakeDNS{
		rdns: resolve.StateMismatch,
		answer: compliantList("bl.example.net", map[string]string{
			"1.2.0.192": "127.0.0.2 127.0.0.4", "2.2.0.192": "127.0.0.99", "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2": "127.0.0.3",
		}),
	}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		for _, c := range []struct {
			source string
			sum    float64
		}{{"192.0.2.1", 70}, {"::ffff:192.0.2.9", 0}, {"192.0.2.2", 0}, {"2001:db8::1", 70}, {"192.0.2.3", 0}} {
			b.mu.Lock()
			b.delivered = nil
			b.mu.Unlock()
			if !b.Enqueue(addr(c.source)) {
				t.Fatalf("%s was not queued", c.source)
			}
			if b.Enqueue(addr(c.source)) {
				t.Errorf("%s was queued twice", c.source)
			}
			synctest.Wait()
			g := b.findings()
			if len(g) != 1 || g[0].TotalPoints != c.sum || g[0].Source != addr(c.source).Unmap() || g[0].RDNS != resolve.StateMismatch || g[0].TTL != 5*time.Minute {
				t.Errorf("%s: %+v", c.source, g)
			}
			if r, ok := b.CachedFinding(addr(c.source)); !ok || r.TotalPoints != c.sum {
				t.Errorf("%s: %+v", c.source, r)
			}
		}
		n := f.queries()
		if b.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was queued again within the TTL")
		}
		if b.Enqueue(addr("2001:db8::abcd")) {
			t.Error("another address in the same /64 was queued")
		}
		for _, a := range []string{"127.0.0.2", "10.1.2.3", "100.64.0.1", "fe80::1", "0.0.0.0", "::", "224.0.0.1", "fd00::1", "0.1.2.3"} {
			if b.Enqueue(addr(a)) {
				t.Errorf("%s was queued", a)
			}
		}
		if b.Enqueue(netip.Addr{}) {
			t.Error("the zero address was queued")
		}
		time.Sleep(6 * time.Minute)
		synctest.Wait()
		if !b.Enqueue(addr("192.0.2.1")) {
			t.Error("the source was not queued again after the TTL")
		}
		synctest.Wait()
		if f.queries() == n {
			t.Error("no query was sent")
		}
		if list := b.Report(t.Context(), addr("192.0.2.1")); len(list) != 1 || list[0].Result != Listed || !strings.Contains(list[0].TXT, "http://example.net") {
			t.Errorf("%+v", list)
		}
		if list := b.Report(t.Context(), addr("192.0.2.9")); len(list) != 1 || list[0].Result != Clean || list[0].TXT != "" {
			t.Errorf("%+v", list)
		}
		if list := b.Report(t.Context(), addr("10.0.0.1")); list != nil {
			t.Errorf("a private address was queried: %+v", list)
		}
	})
}

// No kind of faulty answer makes a source listed, and the status gives a reason and a hint for each.
func TestFaultyListIsSuspended(t *testing.T) {
	all := func(codes ...string) func(string, uint16) ([]string, *resolve.Error) {
		return func(string, uint16) ([]string, *resolve.Error) { return codes, nil }
	}
	fails := func(k resolve.Kind) func(string, uint16) ([]string, *resolve.Error) {
		return func(string, uint16) ([]string, *resolve.Error) { return nil, &resolve.Error{Kind: k} }
	}
	many := make([]string, 100)
	for i := range many {
		many[i] = fmt.Sprintf("127.0.0.%d", i+2)
	}
	for _, c := range []struct {
		name   string
		answer func(string, uint16) ([]string, *resolve.Error)
		reason string
		hinted bool
	}{
		{"lists every IP address", all("127.0.0.2"), "includes the loopback address", true},
		{"lists nothing", all(), "test entry 127.0.0.2 is not listed", true},
		{"open resolver", all("127.255.255.254"), "127.255.255.254", true},
		{"too many queries", all("127.255.255.255"), "too many queries", true},
		{"query limit is exceeded", all("127.0.0.255"), "query limit is exceeded", true},
		{"blocked query", all("127.0.0.1"), "127.0.0.1", true},
		{"an error among listings", all("127.0.0.2", "127.255.255.254"), "127.255.255.254", true},
		{"parked", all("91.195.240.87"), "outside 127.0.0.0/8", true},
		{"parked, among listings", all("127.0.0.2", "91.195.240.87"), "outside 127.0.0.0/8", true},
		{"a hundred codes", all(many...), "100 codes", true},
		{"SERVFAIL", fails(resolve.ServFail), "SERVFAIL", false},
		{"REFUSED", fails(resolve.Refused), "REFUSED", true},
		{"timeout", fails(resolve.Timeout), "query timed out", true},
		{"mismatched response", fails(resolve.Mismatch), "does not match the query", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := &fakeDNS{answer: c.answer}
			withEngine(t, Options{}, f, []string{testSite, "ok.example.org"}, func(t *testing.T, b *testEngine) {
				for i := range 40 {
					b.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
				}
				time.Sleep(10 * time.Second)
				synctest.Wait()
				for _, g := range b.findings() {
					if g.Listed() || g.TotalPoints != 0 || len(g.Listings) > 0 {
						t.Fatalf("%+v", g)
					}
				}
				if len(b.findings()) != 40 {
					t.Errorf("%d findings", len(b.findings()))
				}
				z := b.Status().Zones[0]
				if z.IPv4.State != Suspended || !strings.Contains(z.IPv4.Reason, c.reason) || c.hinted != (z.IPv4.Hint != "") {
					t.Errorf("%+v", z)
				}
				// Once the list is fixed, the engine must notice within an hour.
				f.setAnswer(compliantList("bl.example.net", map[string]string{"9.9.2.192": "127.0.0.3", "77.2.0.192": "127.0.0.3"}))
				time.Sleep(2*time.Hour + time.Minute)
				synctest.Wait()
				if z := b.Status().Zones[0]; z.IPv4.State != OK {
					t.Fatalf("%+v", z.IPv4)
				}
				b.Enqueue(addr("192.0.2.77"))
				synctest.Wait()
				if g := b.findings(); !g[len(g)-1].Listed() {
					t.Errorf("%+v", g[len(g)-1])
				}
			})
		})
	}
}

// If a healthy list starts to list every address, the first listing after a minute triggers a canary test.
func TestCanaryDetectsWildcardList(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", nil)}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		b.Enqueue(addr("192.0.2.1"))
		synctest.Wait()
		if z := b.Status().Zones[0]; z.IPv4.State != OK || z.Queried != 1 {
			t.Fatalf("%+v", z)
		}
		time.Sleep(61 * time.Second)
		f.setAnswer(func(string, uint16) ([]string, *resolve.Error) { return []string{"127.0.0.2"}, nil })
		for i := range 200 {
			b.Enqueue(netip.AddrFrom4([4]byte{192, 0, 3, byte(i)}))
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, g := range b.findings() {
			if g.Listed() {
				t.Fatalf("%+v", g)
			}
		}
		if z := b.Status().Zones[0]; z.IPv4.State != Suspended || !strings.Contains(b.logs.String(), "suspended") {
			t.Errorf("%+v", z)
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
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		b.Enqueue(addr("2001:db8::1"))
		synctest.Wait()
		z := b.Status().Zones[0]
		if z.IPv6.State != Unsupported || z.IPv4.State != OK {
			t.Errorf("%+v", z)
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.queriesByName["2.0.0.0.0.0.f.7.f.f.f.f."+strings.Repeat("0.", 20)+"bl.example.net"] == 0 {
			t.Error("the IPv6 test entry was not queried")
		}
		for n := range f.queriesByName {
			if strings.HasPrefix(n, "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0") {
				t.Errorf("%s was queried", n)
			}
		}
	})
}

// The breaker suspends a list that lists known senders or nearly every source.
func TestBreakerSuspendsOverbroadList(t *testing.T) {
	everybody := func(zones ...string) func(string, uint16) ([]string, *resolve.Error) {
		return func(name string, qtype uint16) ([]string, *resolve.Error) {
			for _, z := range zones {
				if strings.HasSuffix(name, ".192."+z) {
					return []string{"127.0.0.3"}, nil
				}
			}
			return append(dropError(compliantList("bl.example.net", nil)(name, qtype)), dropError(compliantList("two.example.net", nil)(name, qtype))...), nil
		}
	}
	feed := func(b *testEngine, n int) {
		for i := range n {
			b.Enqueue(netip.AddrFrom4([4]byte{192, 0, byte(2 + i/200), byte(i % 200)}))
			time.Sleep(20 * time.Millisecond) // stay below the rate limit
			synctest.Wait()
		}
	}
	const two = "two.example.net=127.0.0.[2..11]"
	f := &fakeDNS{answer: everybody("bl.example.net")}
	withEngine(t, Options{HasAcceptedMail: func(a netip.Addr) bool { return a.As4()[3] < 10 }}, f, []string{testSite, two}, func(t *testing.T, b *testEngine) {
		feed(b, 10)
		if z := b.Status().Zones[0]; z.IPv4.State != Suspended || !strings.Contains(z.IPv4.Reason, "known clients") {
			t.Errorf("list that lists known senders: %+v", z)
		}
		if _, ok := b.CachedFinding(addr("192.0.2.1")); ok {
			t.Error("a finding from before the suspension is still valid")
		}
		if b.ConfirmReject(addr("192.0.2.1"), 1) {
			t.Error("a finding from before the suspension confirms a rejection")
		}
	})
	f = &fakeDNS{answer: everybody("bl.example.net")}
	withEngine(t, Options{}, f, []string{testSite, two}, func(t *testing.T, b *testEngine) {
		feed(b, 70)
		z := b.Status().Zones
		if z[0].IPv4.State != Suspended || !strings.Contains(z[0].IPv4.Reason, "no other list agrees") || z[1].IPv4.State != OK {
			t.Errorf("list that lists every source: %+v", z)
		}
	})
	f = &fakeDNS{answer: everybody("bl.example.net", "two.example.net")}
	withEngine(t, Options{}, f, []string{testSite, two}, func(t *testing.T, b *testEngine) {
		feed(b, 200)
		z := b.Status().Zones
		if z[0].IPv4.State != OK || z[1].IPv4.State != OK || z[0].Listed != 200 {
			t.Errorf("two lists agree about a botnet: %+v", z)
		}
	})
	f = &fakeDNS{answer: everybody("bl.example.net")}
	withEngine(t, Options{}, f, []string{"bl.example.net=127.0.0.3*-2"}, func(t *testing.T, b *testEngine) {
		feed(b, 70)
		if z := b.Status().Zones[0]; z.IPv4.State != Suspended || !strings.Contains(z.IPv4.Reason, "allowlists") {
			t.Errorf("list that allowlists every source: %+v", z)
		}
	})
}

func dropError(s []string, _ *resolve.Error) []string { return s }

// A rejection by the MTA counts if the engine's own query confirms it, either from the cache or when the answer
// arrives.
func TestMTARejectionIsConfirmedOnlyByDNSBLQuery(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", map[string]string{"1.2.0.192": "127.0.0.2"})}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		if b.ConfirmReject(addr("192.0.2.1"), 2) || b.ConfirmReject(addr("192.0.2.1"), 1) || b.ConfirmReject(addr("192.0.2.2"), 1) {
			t.Error("a rejection was confirmed before any query")
		}
		synctest.Wait()
		for _, g := range b.findings() {
			if want := map[string]int{"192.0.2.1": 3, "192.0.2.2": 1}[g.Source.String()]; g.PendingRejects != want || g.Listed() != (want == 3) {
				t.Errorf("%+v", g)
			}
		}
		if !b.ConfirmReject(addr("192.0.2.1"), 1) || b.ConfirmReject(addr("192.0.2.2"), 1) {
			t.Error("the cached findings were not used")
		}
	})
}

// A burst of 10,000 new sources must not exceed the query budget or the memory limits, and Enqueue must not block.
func TestBurstOfSourcesStaysWithinQueryBudget(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", nil), delay: 20 * time.Millisecond}
	l, err := dnsbl.ParseSite(testSite)
	if err != nil {
		t.Fatal(err)
	}
	l.DailyBudget = 500
	l.Rate = 50
	withEngine(t, Options{Lists: []dnsbl.List{l}, QueueSize: 1000, MaxSources: 2000}, f, nil, func(t *testing.T, b *testEngine) {
		before := time.Now()
		for i := range 10_000 {
			b.Enqueue(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))
		}
		if !time.Now().Equal(before) {
			t.Error("Enqueue blocked")
		}
		s := b.Status()
		if s.Dropped < 8000 || s.Waiting > 1000 || s.Cached > 2000 {
			t.Errorf("%+v", s)
		}
		for range 20 {
			time.Sleep(time.Minute)
			for i := range 3000 {
				b.Enqueue(netip.AddrFrom4([4]byte{198, 19, byte(i >> 8), byte(i)}))
			}
		}
		synctest.Wait()
		s = b.Status()
		// Test queries may exceed the budget: six at startup and six more after 15 minutes.
		if n := f.queries(); n > 500+20 || s.Zones[0].BudgetLeft > 0 || s.Zones[0].Skipped == 0 || s.Cached > 2000 {
			t.Errorf("%d queries, %+v", n, s)
		}
		time.Sleep(24 * time.Hour)
		b.Enqueue(addr("192.0.2.1"))
		if true {
			synctest.Wait()
			time.Sleep(time.Second)
			synctest.Wait()
		}
		if g := b.findings(); len(g[len(g)-1].FailedLists) > 0 {
			t.Errorf("the budget was not reset on the next day: %+v", g[len(g)-1])
		}
	})
	// IPv6 may use only half of the budget, because IPv6 sources cost an attacker nothing.
	f = &fakeDNS{answer: compliantList("bl.example.net", nil)}
	l.Rate = 10_000
	withEngine(t, Options{Lists: []dnsbl.List{l}}, f, nil, func(t *testing.T, b *testEngine) {
		for i := range 2000 {
			b.Enqueue(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, 0, byte(i >> 8), byte(i), 15: 1}))
		}
		synctest.Wait()
		if left := b.Status().Zones[0].BudgetLeft; left < 240 {
			t.Errorf("IPv6 left %d of 500", left)
		}
	})
}

// A slow list delays neither Enqueue nor shutdown.
func TestSlowListDoesNotBlockEngine(t *testing.T) {
	f := &fakeDNS{answer: compliantList("bl.example.net", nil), delay: time.Hour}
	withEngine(t, Options{Workers: 2}, f, []string{testSite}, func(t *testing.T, b *testEngine) {
		for i := range 100 {
			b.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
		}
		time.Sleep(31 * time.Second)
		synctest.Wait()
		if z := b.Status().Zones[0]; z.IPv4.State != Suspended {
			t.Errorf("%+v", z)
		}
		time.Sleep(20 * time.Second)
		synctest.Wait()
		if n := len(b.findings()); n != 100 {
			t.Errorf("%d findings", n)
		}
	})
}

func TestSlowReverseDNSDoesNotDelayListQueries(t *testing.T) {
	f := &fakeDNS{
		answer: compliantList("bl.example.net", map[string]string{"9.2.0.192": "127.0.0.2"}),
		rdns:   resolve.StateTemporary,
	}
	l, err := dnsbl.ParseSite(testSite)
	if err != nil {
		t.Fatal(err)
	}
	l.Rate = 10_000
	withEngine(t, Options{Lists: []dnsbl.List{l}, QueueSize: 100_000}, f, nil, func(t *testing.T, b *testEngine) {
		for i := range 5000 {
			b.Enqueue(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))
		}
		b.Enqueue(addr("192.0.2.9"))
		time.Sleep(3 * time.Second)
		synctest.Wait()
		g := b.findings()
		n := 0
		for _, x := range g {
			if x.Listed() {
				n++
			}
		}
		if z := b.Status().Zones[0]; len(g) != 5001 || n != 1 || z.IPv4.State != OK || z.Errors != 0 {
			t.Errorf("%d findings, %d listed, %+v", len(g), n, z)
		}
	})
}

// A PBL entry has no points but is still reported as a listing.
func TestReportClassifiesListings(t *testing.T) {
	zen, err := dnsbl.NewList("zen.spamhaus.org")
	if err != nil {
		t.Fatal(err)
	}
	wl, err := dnsbl.NewList("list.dnswl.org")
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
		if strings.HasSuffix(name, "list.dnswl.org") {
			return compliantList("list.dnswl.org", map[string]string{"1.2.0.192": "127.0.9.2", "3.2.0.192": "127.0.9.0", "4.2.0.192": "127.0.200.9"})(name, qtype)
		}
		return compliantList("zen.spamhaus.org", map[string]string{"1.2.0.192": "127.0.0.10", "2.2.0.192": "127.0.0.4"})(name, qtype)
	}}
	withEngine(t, Options{Lists: []dnsbl.List{zen, wl}}, f, nil, func(t *testing.T, b *testEngine) {
		for a, want := range map[string]string{
			"192.0.2.1": "listed PBL +0 https://check.spamhaus.org/results/?query=192.0.2.1; welcome DNSWL medium -60 ",
			"192.0.2.2": "listed XBL +60 https://check.spamhaus.org/results/?query=192.0.2.2; clean  +0 ",
			"192.0.2.3": "clean  +0 ; neutral DNSWL none +0 ",
			"192.0.2.4": "clean  +0 ; neutral unknown return code +0 ",
		} {
			var got []string
			for _, x := range b.Report(t.Context(), addr(a)) {
				got = append(got, fmt.Sprintf("%s %s %+g %s", x.Result, x.Description, x.Points, x.DelistURL))
			}
			if s := strings.Join(got, "; "); s != want {
				t.Errorf("%s: %s, want %s", a, s, want)
			}
		}
		if s := b.Status(); s.Done != 0 || s.Zones[0].Listed != 0 {
			t.Errorf("Report changed the counters: %+v", s)
		}
	})
}

// A restart does not reset the daily budget, but the next day does.
func TestBudgetSurvivesRestart(t *testing.T) {
	l, err := dnsbl.ParseSite("example.net=127.0.0.2")
	if err != nil {
		t.Fatal(err)
	}
	l.DailyBudget = 100
	f := &fakeDNS{answer: compliantList("example.net", nil)}
	var saved []byte
	left := func(b *testEngine) int { return b.Status().Zones[0].BudgetLeft }
	var before int
	withEngine(t, Options{Lists: []dnsbl.List{l}}, f, nil, func(t *testing.T, b *testEngine) {
		for i := range 20 {
			b.Enqueue(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
		}
		time.Sleep(15 * time.Second)
		synctest.Wait()
		var ok bool
		saved, ok = b.Save()
		if _, again := b.Save(); !ok || again || strings.Contains(string(saved), "secret") {
			t.Errorf("%s", saved)
		}
		b.Enqueue(addr("192.0.2.200"))
		time.Sleep(time.Second)
		synctest.Wait()
		if _, ok := b.Save(); ok {
			t.Error("the state was saved before the save interval elapsed")
		}
		b.mu.Lock()
		b.stopped = true // simulate that Run has returned
		b.mu.Unlock()
		if saved, ok = b.Save(); !ok {
			t.Error("the last queries were not saved at shutdown")
		}
		before = left(b)
	})
	// All synctest bubbles start at the same time, so this is the same day.
	withEngine(t, Options{Lists: []dnsbl.List{l}, Saved: saved}, f, nil, func(t *testing.T, b *testEngine) {
		if n := left(b); before > 75 || n > before {
			t.Errorf("%d queries are left after a restart, %d before", n, before)
		}
		time.Sleep(25 * time.Hour)
		synctest.Wait()
		b.Enqueue(addr("192.0.2.77"))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if n := left(b); n < before && n < 20 {
			t.Errorf("%d queries are left on the next day", n)
		}
	})
	for _, bad := range []string{"", "{", `{"example.net":{"day":10957,"used":[-5,0]}}`, `{"example.net":{"day":1,"used":[99,0]}}`, "null"} {
		withEngine(t, Options{Lists: []dnsbl.List{l}, Saved: []byte(bad)}, f, nil, func(t *testing.T, b *testEngine) {
			if n := left(b); n < 90 {
				t.Errorf("%s: %d queries are left", bad, n)
			}
		})
	}
}

// An unchanged list is not tested again, a new list is tested before use, and the findings of a removed list become
// invalid.
func TestSetListsKeepsStateOfUnchangedLists(t *testing.T) {
	site := func(s string) dnsbl.List {
		l, err := dnsbl.ParseSite(s)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	a := site("a.example=127.0.0.2")
	c := site("c.example=127.0.0.2")
	all := map[string]string{"1.2.0.192": "127.0.0.2"}
	f := &fakeDNS{answer: func(name string, qtype uint16) ([]string, *resolve.Error) {
		for _, z := range []string{"a.example", "c.example"} {
			if strings.HasSuffix(name, z) {
				return compliantList(z, all)(name, qtype)
			}
		}
		return nil, nil
	}}
	withEngine(t, Options{Lists: []dnsbl.List{a}}, f, nil, func(t *testing.T, b *testEngine) {
		sum := func(want float64) {
			t.Helper()
			b.Enqueue(addr("192.0.2.1"))
			time.Sleep(20 * time.Second)
			synctest.Wait()
			if got, ok := b.CachedFinding(addr("192.0.2.1")); !ok || got.TotalPoints != want {
				t.Errorf("%v, want %v: %+v", got.TotalPoints, want, b.Status().Zones)
			}
		}
		sum(35)
		queried := b.Status().Zones[0].Queried
		b.SetLists([]dnsbl.List{a, c})
		if z := b.Status().Zones; len(z) != 2 || z[0].IPv4.State != OK || z[0].Queried != queried || z[1].IPv4.State != Untested {
			t.Errorf("%+v", z)
		}
		time.Sleep(2 * time.Hour)
		sum(70)
		c = site("c.example=127.0.0.2")
		c.Codes[0].Points = 20
		b.SetLists([]dnsbl.List{c})
		if _, ok := b.CachedFinding(addr("192.0.2.1")); ok {
			t.Error("a finding from a removed list is still valid")
		}
		time.Sleep(2 * time.Hour)
		sum(20)
		b.SetLists(nil)
		if len(b.Status().Zones) != 0 {
			t.Error("lists remain after all were removed")
		}
	})
}

func TestAccessKeyNeverAppearsInOutput(t *testing.T) {
	const key = "q7secretq7secretq7"
	for _, mode := range []string{"good", "error", "parked", "fails"} {
		l, err := dnsbl.NewList("zen.dq.spamhaus.net")
		if err != nil {
			t.Fatal(err)
		}
		l.KeyFile = filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(l.KeyFile, []byte(key), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := l.LoadKey(); err != nil {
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
		withEngine(t, Options{Lists: []dnsbl.List{l}}, f, nil, func(t *testing.T, b *testEngine) {
			b.Enqueue(addr("192.0.2.1"))
			time.Sleep(10 * time.Second)
			synctest.Wait()
			text, _ := json.Marshal([]any{b.Status(), b.findings(), b.Report(t.Context(), addr("192.0.2.1"))})
			for _, s := range []string{string(text), b.logs.String(), fmt.Sprintf("%+v", b.findings())} {
				if strings.Contains(strings.ToLower(s), key) {
					t.Errorf("%s: %s", mode, s)
				}
			}
			if mode == "good" && !b.findings()[0].Listed() {
				t.Errorf("%+v", b.findings())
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
		t.Errorf("%d bytes for %d sources", n, len(e.sources.slots))
	}
	if len(e.sources.slots) != 32_768 {
		t.Errorf("%d sources", len(e.sources.slots))
	}
}

// FuzzSpent checks that no saved query count can raise a list's budget or lower it beyond the current day.
func FuzzSpent(f *testing.F) {
	for _, s := range []string{
		"", "{", "null", `{"bl.example.net":{"day":19675,"used":[5,6],"before":[1,2]}}`, `{"bl.example.net":{"day":19675,"used":[-5,6]}}`,
		`{"bl.example.net":{"day":19675,"used":[1073741823,1073741823],"before":[1073741823,1073741823]}}`, `{"bl.example.net":{"day":19675,"before":[1073741824]}}`, `{"x":{"day":1e300}}`,
	} {
		f.Add([]byte(s))
	}
	l, err := dnsbl.ParseSite(testSite)
	if err != nil {
		f.Fatal(err)
	}
	l.DailyBudget = 100
	f.Fuzz(func(t *testing.T, b []byte) {
		now := time.Unix(1_700_000_000, 0) // falls on day 19675
		e := NewEngine(Options{Lists: []dnsbl.List{l}, Saved: b, Resolver: &fakeDNS{}, Now: func() time.Time { return now }})
		z := (*e.zones.Load())[0]
		for i := range z.families {
			z.families[i].state = OK
		}
		took := func() (all, before int) {
			for fam := range 2 {
				for range 200 {
					now = now.Add(time.Second)
					if z.reservePreAccept(fam) {
						before++
					}
					if wait, ok := z.reserveQuery(fam, false); ok && wait == 0 {
						all++
					}
				}
			}
			return all, before
		}
		if left := e.Status().Zones[0].BudgetLeft; left < 0 || left > 100 {
			t.Fatalf("%q: %d queries are left", b, left)
		}
		if all, before := took(); all > 100 || before > 50 {
			t.Fatalf("%q: used %d of 100 queries and %d of 50 pre-accept queries", b, all, before)
		}
		now = now.Add(24 * time.Hour)
		if all, before := took(); all != 100 || before == 0 {
			t.Fatalf("%q: used %d of the next day's 100 queries and %d pre-accept queries", b, all, before)
		}
		if _, ok := e.Save(); !ok {
			t.Fatal("the state cannot be saved")
		}
	})
}

func TestUnescapeDecodesZoneFileEscapes(t *testing.T) {
	for in, want := range map[string]string{
		"": "", "plain": "plain", `a\"b\\c`: `a"b\c`, `\027[31m\195\169`: "\x1b[31mé", `\`: `\`, `\25`: "25", `\256x`: "256x", `\\027`: `\027`, `x\0`: "x0",
	} {
		if got := unescape(in); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}
