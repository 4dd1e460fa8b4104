package resolve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/miekg/dns"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// fakeServer is a scripted DNS server that listens on one port over UDP and TCP.
type fakeServer struct {
	addr       netip.AddrPort
	udpQueries atomic.Int64
	tcpQueries atomic.Int64
}

// listen opens a loopback port that is free for both UDP and TCP.
func listen(t testing.TB) (net.PacketConn, net.Listener) {
	t.Helper()
	for attempt := 1; ; attempt++ {
		udp, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		tcp, err := net.Listen("tcp", udp.LocalAddr().String())
		if err == nil {
			return udp, tcp
		}

		udp.Close()
		if attempt == 20 {
			t.Fatal(err)
		}
	}
}

// startServer starts a fakeServer that passes each query to handle.
func startServer(t testing.TB, handle dns.HandlerFunc) *fakeServer {
	t.Helper()
	udp, tcp := listen(t)
	f := &fakeServer{addr: udp.LocalAddr().(*net.UDPAddr).AddrPort()}
	mux := dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		if w.LocalAddr().Network() == "tcp" {
			f.tcpQueries.Add(1)
		} else {
			f.udpQueries.Add(1)
		}
		handle(w, m)
	})

	for _, s := range []*dns.Server{{PacketConn: udp, Handler: mux}, {Listener: tcp, Handler: mux}} {
		up := make(chan struct{})
		s.NotifyStartedFunc = func() { close(up) }
		done := make(chan struct{})
		go func() {
			_ = s.ActivateAndServe()
			close(done)
		}()
		<-up
		t.Cleanup(func() {
			_ = s.Shutdown()
			<-done
		})
	}
	return f
}

// checkQueries checks how many queries the server has received over UDP.
func (f *fakeServer) checkQueries(t *testing.T, when string, want int64) {
	t.Helper()
	if got := f.udpQueries.Load(); got != want {
		t.Fatalf("%s: the server got %d queries, want %d", when, got, want)
	}
}

// rcodeHandler returns a handler that responds with an rcode and no records.
func rcodeHandler(rcode int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetRcode(q, rcode)) }
}

func mustRR(t testing.TB, s string) dns.RR {
	t.Helper()
	r, err := dns.NewRR(s)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// zoneHandler returns a handler that serves the given records and returns NXDOMAIN for other names. Negative
// answers carry an SOA record for test. that lets them be cached for 300 seconds.
func zoneHandler(t testing.TB, text ...string) dns.HandlerFunc {
	var records []dns.RR
	for _, s := range text {
		records = append(records, mustRR(t, s))
	}

	return func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		name := strings.ToLower(q.Question[0].Name)
		known := false
		for _, rr := range records {
			if strings.ToLower(rr.Header().Name) == name {
				known = true
				if rr.Header().Rrtype == q.Question[0].Qtype {
					m.Answer = append(m.Answer, rr)
				}
			}
		}

		if !known {
			m.Rcode = dns.RcodeNameError
		}
		if len(m.Answer) == 0 {
			m.Ns = []dns.RR{mustRR(t, "test. 900 IN SOA ns.test. root.test. 1 2 3 4 300")}
		}
		_ = w.WriteMsg(m)
	}
}

type fakeClock struct {
	mu sync.Mutex
	t  time.Time
}

func (c *fakeClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *fakeClock) add(d time.Duration) {
	c.mu.Lock()
	c.t = c.t.Add(d)
	c.mu.Unlock()
}

func newFakeClock() *fakeClock { return &fakeClock{t: time.Unix(1_800_000_000, 0)} }

func newTestResolver(t testing.TB, o Options, servers ...*fakeServer) *Resolver {
	t.Helper()
	for _, f := range servers {
		o.Servers = append(o.Servers, f.addr)
	}
	if o.Timeout == 0 {
		o.Timeout = 10 * time.Second // generous, because it elapses only if no response arrives
	}
	if o.TotalTimeout == 0 {
		o.TotalTimeout = 30 * time.Second
	}

	r, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// checkErrorKind checks that an operation failed with an *Error of the given kind.
func checkErrorKind(t *testing.T, what string, err error, want Kind) {
	t.Helper()
	if got, ok := errors.AsType[*Error](err); !ok || got.Kind != want {
		t.Fatalf("%s returned error %v, want %q", what, err, want)
	}
}

// lookupOneAddr looks up a name, and checks that its only address is 127.0.0.2.
func lookupOneAddr(t *testing.T, r *Resolver, name string) Answer {
	t.Helper()
	answer, err := r.Lookup(t.Context(), name, dns.TypeA)
	if err != nil {
		t.Fatalf("Lookup(%s): %v", name, err)
	}
	if len(answer.Records) != 1 || answer.Records[0].(*dns.A).A.String() != "127.0.0.2" {
		t.Fatalf("Lookup(%s) = %v, want only 127.0.0.2", name, answer.Records)
	}
	return answer
}

// An answer has the lowest TTL of its records, but at least a minute and at most an hour.
func TestLookupReturnsRecordsAndClampsTTL(t *testing.T) {
	r := newTestResolver(t, Options{}, startServer(t, zoneHandler(t,
		"a.test. 300 IN A 127.0.0.2",
		"a.test. 200 IN A 127.0.0.4",
		"short.test. 1 IN A 127.0.0.2",
		"long.test. 999999 IN A 127.0.0.2",
		`t.test. 300 IN TXT "x"`,
	)))

	for _, tt := range []struct {
		name    string
		records int
		want    Answer // without the records
	}{
		{"a.test", 2, Answer{TTL: 200 * time.Second}},
		{"A.TEST.", 2, Answer{TTL: 200 * time.Second}},
		{"short.test", 1, Answer{TTL: time.Minute}},
		{"long.test", 1, Answer{TTL: time.Hour}},
		{"t.test", 0, Answer{NoData: true, TTL: 300 * time.Second}},
		{"nothing.test", 0, Answer{NXDomain: true, TTL: 300 * time.Second}},
		{"nothing.else", 0, Answer{NXDomain: true, TTL: time.Minute}}, // the SOA record belongs to another zone
	} {
		got, err := r.Fresh(t.Context(), tt.name, dns.TypeA)
		if err != nil {
			t.Fatalf("Fresh(%s): %v", tt.name, err)
		}
		if len(got.Records) != tt.records {
			t.Errorf("Fresh(%s) returned %v, want %d records", tt.name, got.Records, tt.records)
		}
		if diff := cmp.Diff(tt.want, got, cmpopts.IgnoreFields(Answer{}, "Records", "QueryDuration")); diff != "" {
			t.Errorf("Fresh(%s) mismatch (-want +got):\n%s", tt.name, diff)
		}
	}
}

func TestLookupRejectsInvalidNames(t *testing.T) {
	r := newTestResolver(t, Options{}, startServer(t, zoneHandler(t)))

	longLabel := strings.Repeat("a", 64) + ".test"
	longName := strings.Repeat("a.", 130) + "test"
	for _, name := range []string{"", ".", longLabel, longName, "a..b"} {
		_, err := r.Lookup(t.Context(), name, dns.TypeA)
		checkErrorKind(t, fmt.Sprintf("Lookup(%q)", name), err, BadName)
		if Temporary(err) {
			t.Errorf("Lookup(%q) returned a temporary error, want a permanent one", name)
		}
	}
}

// alteredResponse returns a handler that builds a correct response with one A record, and sends it after a change.
func alteredResponse(t *testing.T, change func(m *dns.Msg)) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		m := correctResponse(t, q)
		change(m)
		_ = w.WriteMsg(m)
	}
}

func correctResponse(t *testing.T, q *dns.Msg) *dns.Msg {
	m := new(dns.Msg).SetReply(q)
	m.Answer = []dns.RR{mustRR(t, q.Question[0].Name+" 300 IN A 127.0.0.2")}
	return m
}

// overTCP returns a handler that truncates its UDP responses, so that the query is repeated over TCP for handle.
func overTCP(t *testing.T, handle dns.HandlerFunc) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		if w.LocalAddr().Network() == "tcp" {
			handle(w, q)
			return
		}

		m := correctResponse(t, q)
		m.Truncated = true
		_ = w.WriteMsg(m)
	}
}

// Each kind of faulty response must produce the matching error kind and never an answer.
func TestFaultyResponsesMapToErrorKinds(t *testing.T) {
	altered := func(change func(m *dns.Msg)) dns.HandlerFunc { return alteredResponse(t, change) }
	rcode := func(n int) dns.HandlerFunc { return altered(func(m *dns.Msg) { m.Rcode = n }) }

	sendNothing := func(dns.ResponseWriter, *dns.Msg) {}
	sendText := func(w dns.ResponseWriter, _ *dns.Msg) { _, _ = w.Write([]byte("rubbish")) }
	closeConnection := func(w dns.ResponseWriter, _ *dns.Msg) { w.Close() }
	sendPartOfRecord := func(w dns.ResponseWriter, q *dns.Msg) {
		b, _ := correctResponse(t, q).Pack()
		_, _ = w.Write(b[:len(b)-3])
	}

	truncate := func(m *dns.Msg) {
		m.Truncated = true
		m.Answer = nil
	}
	exceedMaxRecords := func(m *dns.Msg) {
		m.Compress = true // stay below maxTCPSize
		for i := range 900 {
			record := fmt.Sprintf("%s 300 IN A 127.0.%d.%d", m.Question[0].Name, i/250, i%250)
			m.Answer = append(m.Answer, mustRR(t, record))
		}
	}
	exceedMaxTCPSize := func(m *dns.Msg) {
		for range 200 {
			record := fmt.Sprintf("%s 300 IN TXT %q", m.Question[0].Name, strings.Repeat("x", 250))
			m.Answer = append(m.Answer, mustRR(t, record))
		}
	}
	makeCNAMELoop := func(m *dns.Msg) {
		name := m.Question[0].Name
		m.Answer = []dns.RR{mustRR(t, name+" 300 IN CNAME b.test."), mustRR(t, "b.test. 300 IN CNAME "+name)}
	}
	exceedMaxCNAMEChain := func(m *dns.Msg) { m.Answer = cnameChain(t, m.Question[0].Name, maxCNAMEChain+1) }
	makeReferral := func(m *dns.Msg) {
		m.Answer = nil
		m.Ns = []dns.RR{mustRR(t, "test. 300 IN NS ns.test.")}
	}

	// The resolver ignores a UDP response that may be spoofed, and reports it only when the timeout has elapsed.
	const afterTimeout, atOnce = true, false

	for _, tt := range []struct {
		name    string
		handler dns.HandlerFunc
		want    Kind
		waits   bool
	}{
		{"silence", sendNothing, Timeout, afterTimeout},
		{"SERVFAIL", rcode(dns.RcodeServerFailure), ServFail, atOnce},
		{"REFUSED", rcode(dns.RcodeRefused), Refused, atOnce},
		{"NOTIMP", rcode(dns.RcodeNotImplemented), Rcode, atOnce},

		{"another id", altered(func(m *dns.Msg) { m.Id++ }), Mismatch, afterTimeout},
		{"another name", altered(func(m *dns.Msg) { m.Question[0].Name = "other.test." }), Mismatch, afterTimeout},
		{"another type", altered(func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeTXT }), Mismatch, afterTimeout},
		{"another class", altered(func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }), Mismatch, afterTimeout},
		{"no question", altered(func(m *dns.Msg) { m.Question = nil }), Mismatch, afterTimeout},
		{"a question", altered(func(m *dns.Msg) { m.Response = false }), Mismatch, afterTimeout},
		{"an update", altered(func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }), Mismatch, afterTimeout},
		{"rubbish", sendText, Malformed, afterTimeout},
		{"half a record", sendPartOfRecord, Malformed, afterTimeout},

		{"truncated, and no TCP response", overTCP(t, closeConnection), Truncated, atOnce},
		{"also truncated over TCP", altered(truncate), Truncated, atOnce},
		{"another id over TCP", overTCP(t, altered(func(m *dns.Msg) { m.Id++ })), Truncated, atOnce},
		{"too many records over TCP", overTCP(t, altered(exceedMaxRecords)), TooLarge, atOnce},
		{"too many bytes over TCP", overTCP(t, altered(exceedMaxTCPSize)), TooLarge, atOnce},

		{"CNAME loop", altered(makeCNAMELoop), BadCNAMEChain, atOnce},
		{"nine CNAMEs", altered(exceedMaxCNAMEChain), BadCNAMEChain, atOnce},
		{"a referral", altered(makeReferral), Lame, atOnce},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			o := Options{}
			if tt.waits {
				o.Timeout = 300 * time.Millisecond
				o.TotalTimeout = time.Minute
			}
			r := newTestResolver(t, o, startServer(t, tt.handler))

			_, err := r.Lookup(t.Context(), "2.0.0.127.test", dns.TypeA)

			checkErrorKind(t, "Lookup", err, tt.want)
			if !Temporary(err) {
				t.Errorf("the error %v is permanent, want a temporary one", err)
			}
			if e, _ := errors.AsType[*Error](err); strings.Contains(e.Redacted(), "127.test") {
				t.Errorf("the redacted error contains the query name: %s", e.Redacted())
			}
		})
	}
}

// cnameChain returns n CNAMEs that lead from name to 127.0.0.2 with a TTL of two minutes, and an unrelated record.
func cnameChain(t testing.TB, name string, n int) (list []dns.RR) {
	for i := range n {
		next := fmt.Sprintf("c%d.test.", i)
		list = append(list, mustRR(t, name+" 300 IN CNAME "+next))
		name = next
	}
	return append(list, mustRR(t, name+" 120 IN A 127.0.0.2"), mustRR(t, "other.test. 300 IN A 127.0.0.9"))
}

// A chain of eight CNAMEs is followed, and records for names outside the chain are ignored.
func TestLookupFollowsCNAMEChain(t *testing.T) {
	r := newTestResolver(t, Options{}, startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.Answer = cnameChain(t, q.Question[0].Name, maxCNAMEChain)
		_ = w.WriteMsg(m)
	}))

	if got := lookupOneAddr(t, r, "deep.test").TTL; got != 2*time.Minute {
		t.Errorf("TTL = %v, want the lowest of the chain, 2m", got)
	}
}

// Spoofed responses with wrong IDs must not prevent the real response from being accepted.
func TestSpoofedResponsesAreIgnored(t *testing.T) {
	r := newTestResolver(t, Options{}, startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		for i := range 20 {
			m := new(dns.Msg).SetReply(q)
			m.Id += uint16(i + 1)
			m.Answer = []dns.RR{mustRR(t, q.Question[0].Name+" 300 IN A 127.0.0.66")}
			_ = w.WriteMsg(m)
		}
		_, _ = w.Write([]byte{1, 2, 3})
		zoneHandler(t, "a.test. 300 IN A 127.0.0.2")(w, q)
	}))

	lookupOneAddr(t, r, "a.test")
}

// An old server answers a query with EDNS with FORMERR, with or without repeating the question.
func TestLookupRetriesWithoutEDNS(t *testing.T) {
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	for _, echoQuestion := range []bool{true, false} {
		server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
			if q.IsEdns0() != nil {
				m := new(dns.Msg).SetRcode(q, dns.RcodeFormatError)
				if !echoQuestion {
					m.Question = nil
				}
				_ = w.WriteMsg(m)
				return
			}
			good(w, q)
		})

		t.Logf("the error response repeats the question: %t", echoQuestion)
		lookupOneAddr(t, newTestResolver(t, Options{}, server), "a.test")
	}
}

func TestTruncatedResponseIsRetriedOverTCP(t *testing.T) {
	server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for i := range 200 {
			m.Answer = append(m.Answer, mustRR(t, fmt.Sprintf("%s 300 IN A 127.0.0.%d", q.Question[0].Name, i)))
		}
		if w.LocalAddr().Network() == "udp" {
			m.Truncate(int(q.IsEdns0().UDPSize()))
		}
		_ = w.WriteMsg(m)
	})

	answer, err := newTestResolver(t, Options{}, server).Lookup(t.Context(), "big.test", dns.TypeA)
	if err != nil {
		t.Fatalf("Lookup: %v", err)
	}

	if len(answer.Records) != 200 {
		t.Errorf("got %d records, want 200", len(answer.Records))
	}
	if udp, tcp := server.udpQueries.Load(), server.tcpQueries.Load(); udp != 1 || tcp != 1 {
		t.Errorf("got %d queries over UDP and %d over TCP, want 1 each", udp, tcp)
	}
}

// A dead first server costs one timeout and is then tried last until its backoff ends.
func TestFailoverToNextServer(t *testing.T) {
	clock := newFakeClock()
	var alive atomic.Bool
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	first := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if alive.Load() {
			good(w, q)
		}
	})
	second := startServer(t, good)
	r := newTestResolver(t, Options{Now: clock.now, Timeout: 200 * time.Millisecond}, first, second)
	lookup := func() {
		t.Helper()
		if _, err := r.Fresh(t.Context(), "a.test", dns.TypeA); err != nil {
			t.Fatal(err)
		}
	}

	lookup()
	first.checkQueries(t, "dead server, first lookup", 1)
	second.checkQueries(t, "second server, first lookup", 1)

	for range 5 {
		lookup()
	}
	first.checkQueries(t, "dead server during its backoff", 1)
	if s := r.Status().Servers[0]; !s.Down {
		t.Fatalf("status of the dead server = %+v, want it down", s)
	}

	alive.Store(true)
	clock.add(2 * maxBackoff)
	lookup()
	first.checkQueries(t, "recovered server", 2)
	if s := r.Status().Servers[0]; s.Down {
		t.Fatalf("status of the recovered server = %+v, want it up", s)
	}
}

// After SERVFAIL, the next server is tried, but the order of the servers does not change.
func TestServerFailureDoesNotChangeServerOrder(t *testing.T) {
	servfail := startServer(t, rcodeHandler(dns.RcodeServerFailure))
	good := startServer(t, zoneHandler(t, "a.test. 300 IN A 127.0.0.2"))
	r := newTestResolver(t, Options{Now: newFakeClock().now}, servfail, good)

	for range 2 {
		if _, err := r.Fresh(t.Context(), "a.test", dns.TypeA); err != nil {
			t.Fatalf("Fresh: %v", err)
		}
	}

	servfail.checkQueries(t, "server that returns SERVFAIL", 2)
}

func TestConcurrentLookupsShareOneQuery(t *testing.T) {
	hold := make(chan struct{})
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		<-hold
		good(w, q)
	})
	r := newTestResolver(t, Options{}, server)

	var lookups sync.WaitGroup
	for range 50 {
		lookups.Go(func() {
			if _, err := r.Lookup(t.Context(), "a.test", dns.TypeA); err != nil {
				t.Errorf("Lookup: %v", err)
			}
		})
	}

	// A caller that cancels does not abort the query for the others.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := r.Lookup(ctx, "a.test", dns.TypeA)
	close(hold)
	lookups.Wait()

	checkErrorKind(t, "canceled Lookup", err, Stopped)
	server.checkQueries(t, "after 50 concurrent lookups", 1)
}

func TestConcurrencyLimitIsEnforced(t *testing.T) {
	const limit = 4
	var (
		mu           sync.Mutex
		active, peak int // queries that the server is handling
	)

	// The server answers nothing until all slots are taken.
	slotsTaken := make(chan struct{})
	release := sync.OnceFunc(func() { close(slotsTaken) })
	server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		mu.Lock()
		active++
		peak = max(peak, active)
		if active == limit {
			release()
		}
		mu.Unlock()

		<-slotsTaken

		mu.Lock()
		active--
		mu.Unlock()
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError))
	})
	r := newTestResolver(t, Options{Concurrency: limit}, server)

	var lookups sync.WaitGroup
	for i := range 100 {
		lookups.Go(func() { _, _ = r.Lookup(t.Context(), fmt.Sprintf("n%d.test", i), dns.TypeA) })
	}
	lookups.Wait()

	mu.Lock()
	defer mu.Unlock()
	if peak > limit {
		t.Errorf("%d concurrent queries, want at most %d", peak, limit)
	}
}

// A lookup that gets no slot fails with ErrBusy, which does not count against the server.
func TestLookupReturnsErrBusyWithoutFreeSlot(t *testing.T) {
	query := make(chan struct{}, 1)
	hold := make(chan struct{})
	server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		query <- struct{}{}
		<-hold
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError))
	})
	r := newTestResolver(t, Options{Concurrency: 1}, server)

	var lookups sync.WaitGroup
	lookups.Go(func() { _, _ = r.Lookup(t.Context(), "a.test", dns.TypeA) })
	<-query

	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	_, err := r.Lookup(ctx, "b.test", dns.TypeA)
	close(hold)
	lookups.Wait()

	checkErrorKind(t, "Lookup without a free slot", err, Stopped)
	if !errors.Is(err, ErrBusy) {
		t.Errorf("Lookup without a free slot returned %v, want ErrBusy", err)
	}
}

func TestCacheHonorsTTLs(t *testing.T) {
	clock := newFakeClock()
	server := startServer(t, zoneHandler(t, "a.test. 300 IN A 127.0.0.2"))
	r := newTestResolver(t, Options{Now: clock.now}, server)
	lookup := func(name string) Answer {
		t.Helper()
		a, err := r.Lookup(t.Context(), name, dns.TypeA)
		if err != nil {
			t.Fatalf("Lookup(%s): %v", name, err)
		}
		return a
	}

	// A record is cached for its TTL of 300 seconds.
	lookup("a.test")
	server.checkQueries(t, "first lookup", 1)
	clock.add(100 * time.Second)
	answer := lookup("a.test")
	server.checkQueries(t, "record after 100 s", 1)
	if !answer.Cached || answer.TTL != 200*time.Second {
		t.Fatalf("answer after 100 s = %+v, want it cached for another 200 s", answer)
	}
	clock.add(200 * time.Second)
	lookup("a.test")
	server.checkQueries(t, "record after 300 s", 2)

	// NXDOMAIN is cached for the 300 seconds that the SOA record gives.
	lookup("no.test")
	server.checkQueries(t, "first NXDOMAIN", 3)
	clock.add(299 * time.Second)
	lookup("no.test")
	server.checkQueries(t, "NXDOMAIN after 299 s", 3)
	clock.add(time.Second)
	lookup("no.test")
	server.checkQueries(t, "NXDOMAIN after 300 s", 4)

	// Setting the clock back must not extend a cached answer's lifetime.
	clock.add(-time.Hour)
	lookup("no.test")
	server.checkQueries(t, "after the clock was set back", 5)
}

func TestFailuresAreCachedBriefly(t *testing.T) {
	clock := newFakeClock()
	failing := startServer(t, rcodeHandler(dns.RcodeServerFailure))
	r := newTestResolver(t, Options{Now: clock.now}, failing)

	for range 3 {
		_, err := r.Lookup(t.Context(), "a.test", dns.TypeA)
		checkErrorKind(t, "Lookup", err, ServFail)
	}
	failing.checkQueries(t, "after three lookups", 1)

	clock.add(failureTTL)
	_, _ = r.Lookup(t.Context(), "a.test", dns.TypeA)
	failing.checkQueries(t, "after a cached failure has expired", 2)
}

func TestCacheSizeIsBounded(t *testing.T) {
	const limit = 100_000
	r := newTestResolver(t, Options{CacheBytes: limit}, startServer(t, zoneHandler(t)))

	for i := range 1000 {
		if _, err := r.Lookup(t.Context(), fmt.Sprintf("n%d.test", i), dns.TypeA); err != nil {
			t.Fatal(err)
		}
	}

	r.mu.Lock()
	size := r.cache.bytes
	names := len(r.cache.entries)
	r.mu.Unlock()

	if size > limit {
		t.Errorf("the cache has %d bytes, want at most %d", size, limit)
	}
	if names < 100 || names > limit/entryOverhead {
		t.Errorf("the cache has %d names, want 100 to %d", names, limit/entryOverhead)
	}
}

func TestResolvConfIsReloadedOnChange(t *testing.T) {
	clock := newFakeClock()
	path := filepath.Join(t.TempDir(), "resolv.conf")
	r, err := New(Options{ResolvConf: path, Now: clock.now})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	checkServers := func(list ...string) {
		t.Helper()
		clock.add(confCheckInterval)
		if got := fmt.Sprint(currentServers(r)); got != fmt.Sprint(list) {
			t.Errorf("the servers are %s, want %s", got, list)
		}
	}
	write := func(s string) {
		t.Helper()
		// Replace the file by renaming a new one, as network managers do.
		if err := os.WriteFile(path+".new", []byte(s), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path+".new", time.Time{}, clock.now()); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}

	checkServers("127.0.0.1:53") // the default without a file

	write("nameserver 192.0.2.1\nnameserver 2001:db8::1\nsearch example.org\n")
	checkServers("192.0.2.1:53", "[2001:db8::1]:53")

	write("# nothing\n")
	checkServers("127.0.0.1:53")

	write("nameserver 192.0.2.2\nnameserver fe80::1%lo\nnameserver no\n")
	checkServers("192.0.2.2:53", "[fe80::1%lo]:53")

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	checkServers("192.0.2.2:53", "[fe80::1%lo]:53") // the servers are kept while the file is missing
}

func TestNewRejectsInvalidServers(t *testing.T) {
	for _, bad := range []string{"0.0.0.0:53", "[::]:53", "192.0.2.1:0"} {
		if _, err := New(Options{Servers: []netip.AddrPort{netip.MustParseAddrPort(bad)}}); err == nil {
			t.Errorf("New accepted the server %s, want an error", bad)
		}
	}
}

func TestCloseCancelsLookups(t *testing.T) {
	query := make(chan struct{}, 10)
	f := startServer(t, func(dns.ResponseWriter, *dns.Msg) { query <- struct{}{} })
	r := newTestResolver(t, Options{}, f)

	failed := make(chan error)
	go func() {
		_, err := r.Lookup(context.Background(), "a.test", dns.TypeA)
		failed <- err
	}()
	<-query

	r.Close()

	checkErrorKind(t, "Lookup during Close", <-failed, Stopped)
	_, err := r.Lookup(t.Context(), "b.test", dns.TypeA)
	checkErrorKind(t, "Lookup after Close", err, Stopped)
}

func TestFCrDNSVerifiesPTRNames(t *testing.T) {
	records := []string{
		"7.2.0.192.in-addr.arpa. 300 IN PTR mail.Good.test.",
		"mail.good.test. 300 IN A 192.0.2.7",
		"mail.good.test. 300 IN A 192.0.2.8",

		"8.2.0.192.in-addr.arpa. 300 IN PTR google.test.",
		"google.test. 300 IN A 192.0.2.1",

		"9.2.0.192.in-addr.arpa. 300 IN PTR no.test.",
		"9.2.0.192.in-addr.arpa. 300 IN PTR mail9.test.",
		"mail9.test. 60 IN A 192.0.2.9",

		"5.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa. 300 IN PTR six.test.",
		"six.test. 300 IN AAAA 2001:db8::5",
		"six.test. 300 IN A 192.0.2.5",

		"11.2.0.192.in-addr.arpa. 300 IN PTR fail.test.",

		"13.2.0.192.in-addr.arpa. 300 IN PTR mapped.test.",
		"mapped.test. 300 IN AAAA ::ffff:192.0.2.13",
	}
	// 192.0.2.12 has more names than maxPTRNames.
	for i := range 20 {
		records = append(records, fmt.Sprintf("12.2.0.192.in-addr.arpa. 300 IN PTR n%d.test.", i))
	}

	// The server fails for the name of 192.0.2.11, and for the PTR query of 192.0.2.14.
	serveZone := zoneHandler(t, records...)
	server := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if n := q.Question[0].Name; n == "fail.test." || strings.HasPrefix(n, "14.") {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure))
			return
		}
		serveZone(w, q)
	})
	r := newTestResolver(t, Options{}, server)

	for _, tt := range []struct {
		addr  string
		state State
		names string
	}{
		{"192.0.2.7", StateVerified, "[mail.good.test]"},
		{"::ffff:192.0.2.7", StateVerified, "[mail.good.test]"},
		{"192.0.2.8", StateMismatch, "[]"}, // the PTR record falsely claims a Google name
		{"192.0.2.9", StateVerified, "[mail9.test]"},
		{"192.0.2.10", StateNone, "[]"},
		{"192.0.2.11", StateTemporary, "[]"},
		{"192.0.2.12", StateTemporary, "[]"},
		{"192.0.2.13", StateMismatch, "[]"},
		{"192.0.2.14", StateTemporary, "[]"},
		{"2001:db8::5", StateVerified, "[six.test]"},
		{"2001:db8::6", StateNone, "[]"},
	} {
		got := r.FCrDNS(t.Context(), netip.MustParseAddr(tt.addr))
		if got.State != tt.state || fmt.Sprint(got.Verified) != tt.names {
			t.Errorf("FCrDNS(%s) = %s %v, want %s %s", tt.addr, got.State, got.Verified, tt.state, tt.names)
		}
		if got.TTL <= 0 {
			t.Errorf("FCrDNS(%s) has the TTL %v, want a positive one", tt.addr, got.TTL)
		}
		if wantErr := tt.state == StateTemporary; (got.Err != nil) != wantErr {
			t.Errorf("FCrDNS(%s) has the error %v, want an error: %t", tt.addr, got.Err, wantErr)
		}
	}

	if n := server.udpQueries.Load(); n > 40 {
		t.Errorf("got %d queries, want at most 40, of which 9 for the address with 20 names", n)
	}
}

// A panic during a query fails that lookup and does not crash the process.
func TestPanicFailsOnlyOneLookup(t *testing.T) {
	panics := 0
	r, err := New(Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:9")},
		Dial:    func(context.Context, string, string) (net.Conn, error) { panic("a fault") },
		OnPanic: func(any, []byte) { panics++ },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	_, err = r.Lookup(t.Context(), "example.org.", dns.TypeA)

	checkErrorKind(t, "Lookup", err, Malformed)
	if panics != 1 {
		t.Errorf("OnPanic was called %d times, want 1", panics)
	}
}

// currentServers returns the addresses of the servers that r would use for its next query.
func currentServers(r *Resolver) (list []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reloadConfLocked(r.opts.Now())

	for _, s := range r.servers {
		list = append(list, s.addr)
	}
	return list
}
