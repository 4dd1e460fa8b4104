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

	"github.com/miekg/dns"
)

// fakeServer is a scripted DNS server that listens on one port over UDP and TCP.
type fakeServer struct {
	addr       netip.AddrPort
	udpQueries atomic.Int64
	tcpQueries atomic.Int64
}

// startServer starts a fakeServer that passes each query to h.
func startServer(t testing.TB, h func(w dns.ResponseWriter, m *dns.Msg)) *fakeServer {
	t.Helper()
	f := &fakeServer{}
	var pc net.PacketConn
	var l net.Listener
	var err error
	for range 20 { // retry until a port is free for both UDP and TCP
		if pc, err = net.ListenPacket("udp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
		if l, err = net.Listen("tcp", pc.LocalAddr().String()); err == nil {
			break
		}
		pc.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	f.addr = pc.LocalAddr().(*net.UDPAddr).AddrPort()
	mux := dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		if w.LocalAddr().Network() == "tcp" {
			f.tcpQueries.Add(1)
		} else {
			f.udpQueries.Add(1)
		}
		h(w, m)
	})
	for _, s := range []*dns.Server{{PacketConn: pc, Handler: mux}, {Listener: l, Handler: mux}} {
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

func mustRR(t testing.TB, s string) dns.RR {
	t.Helper()
	r, err := dns.NewRR(s)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// zoneHandler returns a handler that serves the given records and returns NXDOMAIN for other names.
func zoneHandler(t testing.TB, text ...string) func(dns.ResponseWriter, *dns.Msg) {
	var all []dns.RR
	for _, s := range text {
		all = append(all, mustRR(t, s))
	}
	return func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		name := strings.ToLower(q.Question[0].Name)
		known := false
		for _, r := range all {
			if strings.ToLower(r.Header().Name) == name {
				known = true
				if r.Header().Rrtype == q.Question[0].Qtype {
					m.Answer = append(m.Answer, r)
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

func errorKind(err error) Kind {
	var e *Error
	if errors.As(err, &e) {
		return e.Kind
	}
	return 0
}

func TestLookupReturnsRecordsAndClampsTTL(t *testing.T) {
	r := newTestResolver(t, Options{}, startServer(t, zoneHandler(t,
		"a.test. 300 IN A 127.0.0.2", "a.test. 200 IN A 127.0.0.4", "short.test. 1 IN A 127.0.0.2", "long.test. 999999 IN A 127.0.0.2", "t.test. 300 IN TXT \"x\"")))
	ctx := t.Context()
	for _, c := range []struct {
		name     string
		n        int
		nx, none bool
		ttl      time.Duration
	}{
		{"a.test", 2, false, false, 200 * time.Second},
		{"A.TEST.", 2, false, false, 200 * time.Second},
		{"short.test", 1, false, false, time.Minute},
		{"long.test", 1, false, false, time.Hour},
		{"t.test", 0, false, true, 300 * time.Second},
		{"nothing.test", 0, true, false, 300 * time.Second},
		{"nothing.else", 0, true, false, time.Minute}, // the SOA record belongs to another zone
	} {
		a, err := r.Fresh(ctx, c.name, dns.TypeA)
		if err != nil || len(a.Records) != c.n || a.NXDomain != c.nx || a.NoData != c.none || a.TTL != c.ttl {
			t.Errorf("%s: %+v, %v, want %+v", c.name, a, err, c)
		}
	}
	for _, name := range []string{"", ".", strings.Repeat("a", 64) + ".test", strings.Repeat("a.", 130) + "test", "a..b"} {
		if _, err := r.Lookup(ctx, name, dns.TypeA); errorKind(err) != BadName || Temporary(err) {
			t.Errorf("%q: %v, want BadName", name, err)
		}
	}
}

// Each kind of faulty response must produce the matching error kind and never an answer.
func TestFaultyResponsesMapToErrorKinds(t *testing.T) {
	reply := func(f func(w dns.ResponseWriter, m *dns.Msg)) func(dns.ResponseWriter, *dns.Msg) {
		return func(w dns.ResponseWriter, q *dns.Msg) {
			m := new(dns.Msg).SetReply(q)
			m.Answer = []dns.RR{mustRR(t, q.Question[0].Name+" 300 IN A 127.0.0.2")}
			f(w, m)
		}
	}
	send := func(w dns.ResponseWriter, m *dns.Msg) { _ = w.WriteMsg(m) }
	rcode := func(n int) func(dns.ResponseWriter, *dns.Msg) {
		return reply(func(w dns.ResponseWriter, m *dns.Msg) {
			m.Rcode = n
			send(w, m)
		})
	}
	for _, c := range []struct {
		name  string
		h     func(dns.ResponseWriter, *dns.Msg)
		want  Kind
		waits bool // the test has to wait for the timeout
	}{
		{"silence", func(dns.ResponseWriter, *dns.Msg) {}, Timeout, true},
		{"SERVFAIL", rcode(dns.RcodeServerFailure), ServFail, false},
		{"REFUSED", rcode(dns.RcodeRefused), Refused, false},
		{"NOTIMP", rcode(dns.RcodeNotImplemented), Rcode, false},
		{"another id", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Id++; send(w, m) }), Mismatch, true},
		{"another name", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Question[0].Name = "other.test."; send(w, m) }), Mismatch, true},
		{"another type", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Question[0].Qtype = dns.TypeTXT; send(w, m) }), Mismatch, true},
		{"another class", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS; send(w, m) }), Mismatch, true},
		{"no question", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Question = nil; send(w, m) }), Mismatch, true},
		{"a question", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Response = false; send(w, m) }), Mismatch, true},
		{"an update", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Opcode = dns.OpcodeUpdate; send(w, m) }), Mismatch, true},
		{"rubbish", func(w dns.ResponseWriter, m *dns.Msg) { _, _ = w.Write([]byte("rubbish")) }, Malformed, true},
		{"half a record", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			b, _ := m.Pack()
			_, _ = w.Write(b[:len(b)-3])
		}), Malformed, true},
		{"truncated, and no TCP response", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			if w.LocalAddr().Network() == "tcp" {
				w.Close()
				return
			}
			m.Truncated, m.Answer = true, nil
			send(w, m)
		}), Truncated, false},
		{"also truncated over TCP", reply(func(w dns.ResponseWriter, m *dns.Msg) { m.Truncated, m.Answer = true, nil; send(w, m) }), Truncated, false},
		{"another id over TCP", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			if w.LocalAddr().Network() == "tcp" {
				m.Id++
			} else {
				m.Truncated = true
			}
			send(w, m)
		}), Truncated, false},
		{"a thousand records over TCP", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			m.Truncated, m.Compress = true, true
			if w.LocalAddr().Network() == "tcp" {
				m.Truncated = false
				for i := range 900 {
					m.Answer = append(m.Answer, mustRR(t, fmt.Sprintf("%s 300 IN A 127.0.%d.%d", m.Question[0].Name, i/250, i%250)))
				}
			}
			send(w, m)
		}), TooLarge, false},
		{"64 KiB over TCP", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			m.Truncated = w.LocalAddr().Network() == "udp"
			if !m.Truncated {
				for range 200 {
					m.Answer = append(m.Answer, mustRR(t, fmt.Sprintf("%s 300 IN TXT %q", m.Question[0].Name, strings.Repeat("x", 250))))
				}
			}
			send(w, m)
		}), TooLarge, false},
		{"CNAME loop", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			n := m.Question[0].Name
			m.Answer = []dns.RR{mustRR(t, n+" 300 IN CNAME b.test."), mustRR(t, "b.test. 300 IN CNAME "+n)}
			send(w, m)
		}), BadCNAMEChain, false},
		{"nine CNAMEs", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			m.Answer = cnameChain(t, m.Question[0].Name, 9)
			send(w, m)
		}), BadCNAMEChain, false},
		{"a referral", reply(func(w dns.ResponseWriter, m *dns.Msg) {
			m.Answer, m.Ns = nil, []dns.RR{mustRR(t, "test. 300 IN NS ns.test.")}
			send(w, m)
		}), Lame, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			o := Options{}
			if c.waits {
				o.Timeout = 300 * time.Millisecond
				o.TotalTimeout = time.Minute
			}
			a, err := newTestResolver(t, o, startServer(t, c.h)).Lookup(t.Context(), "2.0.0.127.test", dns.TypeA)
			if errorKind(err) != c.want || !Temporary(err) {
				t.Fatalf("got %+v, %v; want %s", a, err, c.want)
			}
			if e := (*Error)(nil); errors.As(err, &e) && strings.Contains(e.Redacted(), "127.test") {
				t.Errorf("the redacted error contains the query name: %s", e.Redacted())
			}
		})
	}
}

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
	r := newTestResolver(t, Options{MixCase: true}, startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.Answer = cnameChain(t, q.Question[0].Name, 8)
		_ = w.WriteMsg(m)
	}))
	a, err := r.Lookup(t.Context(), "deep.test", dns.TypeA)
	if err != nil || len(a.Records) != 1 || a.Records[0].(*dns.A).A.String() != "127.0.0.2" || a.TTL != 2*time.Minute {
		t.Fatalf("got %+v, %v", a, err)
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
	a, err := r.Lookup(t.Context(), "a.test", dns.TypeA)
	if err != nil || len(a.Records) != 1 || a.Records[0].(*dns.A).A.String() != "127.0.0.2" {
		t.Fatalf("got %+v, %v", a, err)
	}
}

// With 0x20 encoding, a response whose question differs in case is rejected.
func TestMixCaseRejectsCaseMismatch(t *testing.T) {
	lower := func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.Question[0].Name = strings.ToLower(m.Question[0].Name)
		m.Answer = []dns.RR{mustRR(t, m.Question[0].Name+" 300 IN A 127.0.0.2")}
		_ = w.WriteMsg(m)
	}
	const name = "abcdefghijklmnopqrstuvwxyzabcdefghijklmnopqrstuvwxyz.test" // 56 letters, each with a random case
	r := newTestResolver(t, Options{MixCase: true, Timeout: 300 * time.Millisecond}, startServer(t, lower))
	if _, err := r.Lookup(t.Context(), name, dns.TypeA); errorKind(err) != Mismatch {
		t.Errorf("with 0x20: %v", err)
	}
	r = newTestResolver(t, Options{}, startServer(t, lower))
	if _, err := r.Lookup(t.Context(), name, dns.TypeA); err != nil {
		t.Errorf("without 0x20: %v", err)
	}
}

func TestLookupRetriesWithoutEDNS(t *testing.T) {
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	for _, question := range []bool{true, false} {
		f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
			if q.IsEdns0() != nil {
				m := new(dns.Msg).SetRcode(q, dns.RcodeFormatError)
				if !question {
					m.Question = nil
				}
				_ = w.WriteMsg(m)
				return
			}
			good(w, q)
		})
		if a, err := newTestResolver(t, Options{}, f).Lookup(t.Context(), "a.test", dns.TypeA); err != nil || len(a.Records) != 1 {
			t.Errorf("question sent back: %t: %+v, %v", question, a, err)
		}
	}
}

func TestTruncatedResponseIsRetriedOverTCP(t *testing.T) {
	f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		for i := range 200 {
			m.Answer = append(m.Answer, mustRR(t, fmt.Sprintf("%s 300 IN A 127.0.0.%d", q.Question[0].Name, i)))
		}
		if w.LocalAddr().Network() == "udp" {
			m.Truncate(int(q.IsEdns0().UDPSize()))
		}
		_ = w.WriteMsg(m)
	})
	a, err := newTestResolver(t, Options{}, f).Lookup(t.Context(), "big.test", dns.TypeA)
	if err != nil || len(a.Records) != 200 || f.udpQueries.Load() != 1 || f.tcpQueries.Load() != 1 {
		t.Fatalf("%d records, %v, %d over UDP, %d over TCP", len(a.Records), err, f.udpQueries.Load(), f.tcpQueries.Load())
	}
}

// A dead first server costs one timeout and is then tried last until its backoff ends.
func TestFailoverToNextServer(t *testing.T) {
	c := newFakeClock()
	var alive atomic.Bool
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	first := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if alive.Load() {
			good(w, q)
		}
	})
	second := startServer(t, good)
	r := newTestResolver(t, Options{Now: c.now, Timeout: 200 * time.Millisecond}, first, second)
	lookup := func() {
		t.Helper()
		if _, err := r.Fresh(t.Context(), "a.test", dns.TypeA); err != nil {
			t.Fatal(err)
		}
	}
	lookup()
	if first.udpQueries.Load() != 1 || second.udpQueries.Load() != 1 {
		t.Fatalf("%d and %d queries", first.udpQueries.Load(), second.udpQueries.Load())
	}
	for range 5 {
		lookup()
	}
	if first.udpQueries.Load() != 1 || !r.Status().Servers[0].Down {
		t.Fatalf("the dead server was queried %d times: %+v", first.udpQueries.Load(), r.Status())
	}
	alive.Store(true)
	c.add(2 * time.Minute)
	lookup()
	if first.udpQueries.Load() != 2 || r.Status().Servers[0].Down {
		t.Fatalf("the recovered server was queried %d times", first.udpQueries.Load())
	}
	// After SERVFAIL, the next server is tried, but the order of the servers does not change.
	servfail := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure))
	})
	r = newTestResolver(t, Options{Now: c.now}, servfail, second)
	lookup()
	lookup()
	if servfail.udpQueries.Load() != 2 {
		t.Errorf("%d queries to the first server", servfail.udpQueries.Load())
	}
}

func TestConcurrentLookupsShareOneQuery(t *testing.T) {
	hold := make(chan struct{})
	good := zoneHandler(t, "a.test. 300 IN A 127.0.0.2")
	f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		<-hold
		good(w, q)
	})
	r := newTestResolver(t, Options{}, f)
	var all sync.WaitGroup
	for range 50 {
		all.Go(func() {
			if _, err := r.Lookup(t.Context(), "a.test", dns.TypeA); err != nil {
				t.Error(err)
			}
		})
	}
	// A caller that cancels does not abort the query for the others.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := r.Lookup(ctx, "a.test", dns.TypeA); errorKind(err) != Stopped {
		t.Error(err)
	}
	close(hold)
	all.Wait()
	if n := f.udpQueries.Load(); n != 1 {
		t.Errorf("%d queries", n)
	}
}

func TestConcurrencyLimitIsEnforced(t *testing.T) {
	var now, limit atomic.Int64
	hold := make(chan struct{})
	var full sync.Once
	f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		n := now.Add(1)
		for {
			m := limit.Load()
			if n <= m || limit.CompareAndSwap(m, n) {
				break
			}
		}
		if n == 4 {
			full.Do(func() { close(hold) }) // all slots are taken
		}
		<-hold
		now.Add(-1)
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError))
	})
	r := newTestResolver(t, Options{Concurrency: 4}, f)
	var all sync.WaitGroup
	for i := range 100 {
		all.Go(func() { _, _ = r.Lookup(t.Context(), fmt.Sprintf("n%d.test", i), dns.TypeA) })
	}
	all.Wait()
	if n := limit.Load(); n > 4 {
		t.Errorf("%d concurrent queries, want at most 4", n)
	}
}

// A lookup that gets no slot fails with ErrBusy, which does not count against the server.
func TestLookupReturnsErrBusyWithoutFreeSlot(t *testing.T) {
	query := make(chan struct{}, 1)
	hold := make(chan struct{})
	f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		query <- struct{}{}
		<-hold
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError))
	})
	r := newTestResolver(t, Options{Concurrency: 1}, f)
	var all sync.WaitGroup
	all.Go(func() { _, _ = r.Lookup(t.Context(), "a.test", dns.TypeA) })
	<-query
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := r.Lookup(ctx, "b.test", dns.TypeA); !errors.Is(err, ErrBusy) || errorKind(err) != Stopped {
		t.Error(err)
	}
	close(hold)
	all.Wait()
}

func TestCacheHonorsTTLs(t *testing.T) {
	c := newFakeClock()
	f := startServer(t, zoneHandler(t, "a.test. 300 IN A 127.0.0.2"))
	r := newTestResolver(t, Options{Now: c.now}, f)
	lookup := func(name string, want int64) Answer {
		t.Helper()
		a, err := r.Lookup(t.Context(), name, dns.TypeA)
		if err != nil {
			t.Fatal(err)
		}
		if n := f.udpQueries.Load(); n != want {
			t.Fatalf("%d queries, want %d", n, want)
		}
		return a
	}
	lookup("a.test", 1)
	c.add(100 * time.Second)
	if a := lookup("a.test", 1); !a.Cached || a.TTL != 200*time.Second {
		t.Fatalf("%+v", a)
	}
	c.add(200 * time.Second)
	lookup("a.test", 2)
	lookup("no.test", 3)
	c.add(299 * time.Second)
	lookup("no.test", 3)
	c.add(time.Second)
	lookup("no.test", 4)
	c.add(-time.Hour) // setting the clock back must not extend a cached answer's lifetime
	lookup("no.test", 5)

	// Failures are cached for a few seconds.
	g := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure))
	})
	r = newTestResolver(t, Options{Now: c.now}, g)
	for range 3 {
		if _, err := r.Lookup(t.Context(), "a.test", dns.TypeA); errorKind(err) != ServFail {
			t.Fatal(err)
		}
	}
	c.add(failureTTL)
	_, _ = r.Lookup(t.Context(), "a.test", dns.TypeA)
	if n := g.udpQueries.Load(); n != 2 {
		t.Errorf("%d queries of a failing name", n)
	}
}

func TestCacheSizeIsBounded(t *testing.T) {
	const limit = 100_000
	r := newTestResolver(t, Options{CacheBytes: limit}, startServer(t, zoneHandler(t)))
	for i := range 1000 {
		if _, err := r.Lookup(t.Context(), fmt.Sprintf("n%d.test", i), dns.TypeA); err != nil {
			t.Fatal(err)
		}
	}
	s := r.Status()
	if s.CacheBytes > limit || s.Cached < 100 || s.Cached > limit/entryOverhead {
		t.Errorf("%d names, %d bytes", s.Cached, s.CacheBytes)
	}
}

func TestResolvConfIsReloadedOnChange(t *testing.T) {
	c := newFakeClock()
	path := filepath.Join(t.TempDir(), "resolv.conf")
	r, err := New(Options{ResolvConf: path, Now: c.now})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	want := func(list ...string) {
		t.Helper()
		c.add(confCheckInterval)
		if got := fmt.Sprint(r.Servers()); got != fmt.Sprint(list) {
			t.Errorf("%s, want %s", got, list)
		}
	}
	write := func(s string) {
		t.Helper()
		// Replace the file by renaming a new one, as network managers do.
		if err := os.WriteFile(path+".new", []byte(s), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path+".new", time.Time{}, c.now()); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}
	want("127.0.0.1:53")
	write("nameserver 192.0.2.1\nnameserver 2001:db8::1\nsearch example.org\n")
	want("192.0.2.1:53", "[2001:db8::1]:53")
	write("# nothing\n")
	want("127.0.0.1:53")
	write("nameserver 192.0.2.2\nnameserver fe80::1%lo\nnameserver no\n")
	want("192.0.2.2:53", "[fe80::1%lo]:53")
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	want("192.0.2.2:53", "[fe80::1%lo]:53") // the servers are kept while the file is missing
	for _, bad := range []string{"0.0.0.0:53", "[::]:53", "192.0.2.1:0"} {
		if _, err := New(Options{Servers: []netip.AddrPort{netip.MustParseAddrPort(bad)}}); err == nil {
			t.Errorf("%s was accepted", bad)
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
	if err := <-failed; errorKind(err) != Stopped {
		t.Error(err)
	}
	if _, err := r.Lookup(t.Context(), "b.test", dns.TypeA); errorKind(err) != Stopped {
		t.Error(err)
	}
}

func TestFCrDNSVerifiesPTRNames(t *testing.T) {
	many := []string{"7.2.0.192.in-addr.arpa. 300 IN PTR mail.Good.test.", "mail.good.test. 300 IN A 192.0.2.7", "mail.good.test. 300 IN A 192.0.2.8",
		"8.2.0.192.in-addr.arpa. 300 IN PTR google.test.", "google.test. 300 IN A 192.0.2.1",
		"9.2.0.192.in-addr.arpa. 300 IN PTR no.test.", "9.2.0.192.in-addr.arpa. 300 IN PTR mail9.test.", "mail9.test. 60 IN A 192.0.2.9",
		"5.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa. 300 IN PTR six.test.", "six.test. 300 IN AAAA 2001:db8::5", "six.test. 300 IN A 192.0.2.5",
		"11.2.0.192.in-addr.arpa. 300 IN PTR fail.test.", "13.2.0.192.in-addr.arpa. 300 IN PTR mapped.test.", "mapped.test. 300 IN AAAA ::ffff:192.0.2.13"}
	for i := range 20 {
		many = append(many, fmt.Sprintf("12.2.0.192.in-addr.arpa. 300 IN PTR n%d.test.", i))
	}
	z := zoneHandler(t, many...)
	f := startServer(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if n := q.Question[0].Name; n == "fail.test." || strings.HasPrefix(n, "14.") {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure))
			return
		}
		z(w, q)
	})
	r := newTestResolver(t, Options{}, f)
	for _, c := range []struct {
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
		n := r.FCrDNS(t.Context(), netip.MustParseAddr(c.addr))
		if n.State != c.state || fmt.Sprint(n.Verified) != c.names || n.TTL <= 0 || (n.State == StateTemporary) != (n.Err != nil) {
			t.Errorf("%s: %+v, want %s %s", c.addr, n, c.state, c.names)
		}
	}
	if n := f.udpQueries.Load(); n > 40 {
		t.Errorf("%d queries: an address with 20 names must cost at most 9", n)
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
	var e *Error
	if !errors.As(err, &e) || e.Kind != Malformed || panics != 1 {
		t.Errorf("%v, %d recovered panics", err, panics)
	}
}
