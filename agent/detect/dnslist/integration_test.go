//go:build linux

package dnslist_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A zoneHandler responds to a query. The listed argument tells whether a correct list has the queried address.
type zoneHandler func(w dns.ResponseWriter, q *dns.Msg, listed bool)

// zoneHandlers defines the behavior of the test DNS server for each zone. The first group are faulty lists. Each zone
// also exists with the prefix "later.", where it answers its test entries correctly and misbehaves only for sources.
var zoneHandlers = map[string]zoneHandler{
	"wild.test.":   alwaysAnswer("127.0.0.2"),
	"open.test.":   alwaysAnswer("127.255.255.254"),
	"over.test.":   alwaysAnswer("127.0.0.255"),
	"parked.test.": alwaysAnswer("91.195.240.87"),
	"empty.test.":  alwaysAnswer(),
	"fail.test.":   alwaysFail(dns.RcodeServerFailure),
	"refuse.test.": alwaysFail(dns.RcodeRefused),
	"silent.test.": func(dns.ResponseWriter, *dns.Msg, bool) {},
	"rubbish.test.": func(w dns.ResponseWriter, _ *dns.Msg, _ bool) {
		_, _ = w.Write([]byte("rubbish, rubbish, rubbish"))
	},
	"id.test.": func(w dns.ResponseWriter, q *dns.Msg, _ bool) {
		q.Id++
		writeAnswer(w, q, "127.0.0.2")
	},
	"name.test.": func(w dns.ResponseWriter, q *dns.Msg, _ bool) {
		q.Question[0].Name = "other." + q.Question[0].Name
		writeAnswer(w, q, "127.0.0.2")
	},
	"circle.test.": func(w dns.ResponseWriter, q *dns.Msg, _ bool) {
		m := new(dns.Msg).SetReply(q)
		for _, s := range []string{"%s 60 IN CNAME a.circle.test.", "a.circle.test. 60 IN CNAME %s"} {
			rr, _ := dns.NewRR(fmt.Sprintf(s, q.Question[0].Name))
			m.Answer = append(m.Answer, rr)
		}
		_ = w.WriteMsg(m)
	},
	// This zone returns an oversized answer, which is truncated over UDP.
	"huge.test.": func(w dns.ResponseWriter, q *dns.Msg, _ bool) {
		m := new(dns.Msg).SetReply(q)
		m.Compress = true
		if w.LocalAddr().Network() == "udp" {
			m.Truncated = true
		} else {
			for i := range 1500 {
				rr, _ := dns.NewRR(fmt.Sprintf("%s 60 IN A 127.0.%d.%d", q.Question[0].Name, i/250, i%250))
				m.Answer = append(m.Answer, rr)
			}
		}
		_ = w.WriteMsg(m)
	},

	// The following zones are correct lists that answer in unusual ways.
	"tcp.test.": func(w dns.ResponseWriter, q *dns.Msg, listed bool) {
		if w.LocalAddr().Network() == "udp" {
			m := new(dns.Msg).SetReply(q)
			m.Truncated = true
			_ = w.WriteMsg(m)
			return
		}
		answerCorrectly(w, q, listed)
	},
	// A recursive resolver queries each name of the CNAME chain separately.
	"cname.test.": func(w dns.ResponseWriter, q *dns.Msg, listed bool) {
		if !listed {
			writeAnswer(w, q)
			return
		}

		m := new(dns.Msg).SetReply(q)
		name := q.Question[0].Name
		for !strings.HasPrefix(name, "c.c.c.") {
			rr, _ := dns.NewRR(name + " 60 IN CNAME c." + name)
			m.Answer = append(m.Answer, rr)
			name = "c." + name
		}
		rr, _ := dns.NewRR(name + " 60 IN A 127.0.0.2")
		m.Answer = append(m.Answer, rr)
		_ = w.WriteMsg(m)
	},
	"plain.test.": answerCorrectly,
}

func answerCorrectly(w dns.ResponseWriter, q *dns.Msg, listed bool) {
	if listed {
		writeAnswer(w, q, "127.0.0.2")
		return
	}
	writeAnswer(w, q)
}

func alwaysAnswer(codes ...string) zoneHandler {
	return func(w dns.ResponseWriter, q *dns.Msg, _ bool) { writeAnswer(w, q, codes...) }
}

func alwaysFail(rcode int) zoneHandler {
	return func(w dns.ResponseWriter, q *dns.Msg, _ bool) { _ = w.WriteMsg(new(dns.Msg).SetRcode(q, rcode)) }
}

func writeAnswer(w dns.ResponseWriter, q *dns.Msg, codes ...string) {
	m := new(dns.Msg).SetReply(q)
	m.Authoritative = true
	for _, c := range codes {
		rr, _ := dns.NewRR(q.Question[0].Name + " 300 IN A " + c)
		m.Answer = append(m.Answer, rr)
	}

	if len(codes) == 0 {
		m.Rcode = dns.RcodeNameError
		soa, _ := dns.NewRR("test. 60 IN SOA ns.test. root.test. 1 2 3 4 60")
		m.Ns = []dns.RR{soa}
	}
	_ = w.WriteMsg(m)
}

// serveTestZones serves zoneHandlers and the sources' PTR records in the host's network namespace.
func serveTestZones(t *testing.T, host *lab.Host, at string) {
	t.Helper()
	udp, err := host.ListenPacket(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := host.Listen(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}

	// A response from another port must not be accepted as the server's.
	otherPort, err := host.ListenPacket(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { otherPort.Close() })

	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		name := strings.ToLower(q.Question[0].Name)
		if rest, _, ok := strings.Cut(name, ".127.later."); ok { // these lists answer only their test entries correctly
			answerCorrectly(w, q, rest == "2.0.0")
			return
		}

		if strings.HasSuffix(name, ".port.test.") {
			m := new(dns.Msg).SetReply(q)
			rr, _ := dns.NewRR(q.Question[0].Name + " 300 IN A 127.0.0.2")
			m.Answer = []dns.RR{rr}
			if b, err := m.Pack(); err == nil && w.RemoteAddr().Network() == "udp" {
				_, _ = otherPort.WriteTo(b, w.RemoteAddr())
			}
			return
		}

		// A correct list has the test entry 127.0.0.2 and the source 198.18.0.1. No list has the IPv6 test entries,
		// whose names contain ".f.7.f.". The prefixes "c." are the links of the CNAME chain in cname.test.
		for zone, handle := range zoneHandlers {
			if rest, ok := strings.CutSuffix(name, "."+zone); ok && !strings.Contains(rest, ".f.7.f.") {
				rest = strings.TrimSuffix(strings.TrimLeft(rest, "c."), ".later")
				handle(w, q, rest == "2.0.0.127" || rest == "1.0.18.198")
				return
			}
		}

		switch {
		case name == "1.0.18.198.in-addr.arpa." && q.Question[0].Qtype == dns.TypePTR:
			m := new(dns.Msg).SetReply(q)
			rr, _ := dns.NewRR(name + " 60 IN PTR mail.names.test.")
			m.Answer = []dns.RR{rr}
			_ = w.WriteMsg(m)
		case name == "mail.names.test." && q.Question[0].Qtype == dns.TypeA:
			writeAnswer(w, q, "198.18.0.1")
		default:
			writeAnswer(w, q)
		}
	})

	for _, server := range []*dns.Server{{PacketConn: udp, Handler: handler}, {Listener: tcp, Handler: handler}} {
		up := make(chan struct{})
		done := make(chan struct{})
		server.NotifyStartedFunc = func() { close(up) }
		go func() {
			_ = server.ActivateAndServe()
			close(done)
		}()
		<-up
		t.Cleanup(func() {
			_ = server.Shutdown()
			<-done
		})
	}
}

// faultyServer is the address at which serveTestZones listens.
var faultyServer = netip.MustParseAddrPort("127.0.0.1:5302")

// startDNSServers starts rbldnsd, the faulty server and unbound on a new host.
func startDNSServers(ctx context.Context, t *testing.T) *lab.Host {
	t.Helper()

	root, err := lab.DNSRoot(ctx, lab.CacheDir(), func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))

	network, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Error(err)
		}
	})
	host, err := network.NewHost("dns")
	if err != nil {
		t.Fatal(err)
	}

	dir := filepath.Join(network.Dir(), "dns")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	rbl := netip.MustParseAddrPort("127.0.0.1:5301")
	const soa = "$SOA 300 ns.example.net root.example.net 1 600 300 86400 60\n$NS 300 ns.example.net\n"
	zones := map[string]map[string]string{
		"bl.example.net": {
			"ip4set": soa + ":127.0.0.2:listed, see http://bl.example.net/$\n" +
				"127.0.0.2\n198.18.0.1\n198.18.0.9 :127.0.0.99:\n",
			"ip6trie": ":127.0.0.2:listed\n::ffff:7f00:2/128\n2001:db8:1::/64\n",
		},
		"four.example.net": {"ip4set": soa + ":127.0.0.2:listed\n127.0.0.2\n198.18.0.1\n"},
		"wl.example.net":   {"ip4set": soa + ":127.0.9.2:welcome\n127.0.0.2\n198.18.0.2\n"},
	}
	if _, err := lab.StartRBLDNSD(ctx, host, root, dir, rbl, zones); err != nil {
		t.Fatal(err)
	}

	serveTestZones(t, host, faultyServer.String())
	stubs := map[string]netip.AddrPort{"bl.example.net": rbl, "four.example.net": rbl, "wl.example.net": rbl}
	_, err = lab.StartUnbound(ctx, host, root, dir, netip.MustParseAddr("127.0.0.1"), stubs, faultyServer)
	if err != nil {
		t.Fatal(err)
	}
	return host
}

// A route is a way in which the engine reaches the lists.
type route struct {
	name         string
	server       netip.AddrPort
	correctLists []string
	// faultyLists has a part of the reason for which each faulty list must be suspended.
	faultyLists map[string]string
	wantPoints  map[string]float64 // by source
}

// sources are the clients that each run queries. The first four are IPv4 addresses.
var sources = []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.9", "2001:db8:1::5", "2001:db8:2::5"}

// TestEngineAgainstRealDNSServers runs rbldnsd, unbound and a faulty test server. The correct lists must return their
// listings. The faulty ones must list no source, and each must be suspended for the expected reason. The test runs both
// through unbound and directly.
func TestEngineAgainstRealDNSServers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	testenv.Require(t, testenv.Kernel)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	host := startDNSServers(ctx, t)

	direct := route{
		name:         "direct",
		server:       faultyServer,
		correctLists: []string{"plain.test", "tcp.test", "cname.test"},
		faultyLists: map[string]string{
			"wild.test":    "includes the loopback address",
			"open.test":    "127.255.255.254",
			"over.test":    "query limit is exceeded",
			"parked.test":  "outside 127.0.0.0/8",
			"empty.test":   "test entry",
			"fail.test":    "SERVFAIL",
			"refuse.test":  "REFUSED",
			"silent.test":  "query timed out",
			"port.test":    "query timed out",
			"rubbish.test": "",
			"id.test":      "does not match the query",
			"name.test":    "does not match the query",
			"circle.test":  "CNAME chain",
			"huge.test":    "too large",
		},
		wantPoints: map[string]float64{"198.18.0.1": 3 * dnsbl.PointsPerWeight}, // on all correct lists
	}
	unbound := route{
		name:   "unbound",
		server: netip.MustParseAddrPort("127.0.0.1:53"),
		correctLists: []string{
			"bl.example.net=127.0.0.2", "four.example.net=127.0.0.2", "wl.example.net=127.0.[0..15].2*-2",
			"plain.test", "tcp.test", "cname.test",
		},
		faultyLists: maps.Clone(direct.faultyLists),
		wantPoints: map[string]float64{
			"198.18.0.1":    5 * dnsbl.PointsPerWeight,  // on all five DNSBLs
			"198.18.0.2":    -2 * dnsbl.PointsPerWeight, // on the DNSWL
			"2001:db8:1::5": 1 * dnsbl.PointsPerWeight,  // on bl.example.net
		},
	}
	// unbound turns these faults into SERVFAIL or a timeout, so only the direct run checks their reasons.
	for _, name := range []string{"fail", "refuse", "silent", "port", "id", "name", "circle", "huge"} {
		unbound.faultyLists[name+".test"] = ""
	}

	for _, via := range []route{unbound, direct} {
		t.Run(via.name, func(t *testing.T) {
			run := startEngine(ctx, t, host, via)
			findings := run.querySources()

			for _, source := range sources {
				if got, want := findings[source], via.wantPoints[source]; got.TotalPoints != want {
					t.Errorf("finding for %s = %+v, want %v points", source, got, want)
				}
			}
			for _, status := range run.engine.Status().Zones {
				run.checkList(status, findings)
			}
			if via.name == "unbound" {
				checkReverseDNS(t, findings)
				run.checkReport(ctx)
			}
		})
	}
}

// An engineRun is a running Engine that queries the lists of one route.
type engineRun struct {
	*testing.T
	via    route
	lists  []dnsbl.List
	engine *dnslist.Engine
	logs   bytes.Buffer

	mu       sync.Mutex
	findings map[string]dnslist.Finding // by source
}

// startEngine runs an Engine until the end of the test, and waits until it has tested all lists.
func startEngine(ctx context.Context, t *testing.T, host *lab.Host, via route) *engineRun {
	t.Helper()
	resolver, err := resolve.New(resolve.Options{
		Servers:      []netip.AddrPort{via.server},
		Dial:         host.DialDNS,
		Timeout:      1500 * time.Millisecond,
		TotalTimeout: 6 * time.Second,
		MinTTL:       time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resolver.Close() })

	sites := slices.Clone(via.correctLists)
	for name := range via.faultyLists {
		sites = append(sites, name)
		// The breaker handles a list that turns into a wildcard, and a list that turns empty is valid.
		if name != "wild.test" && name != "empty.test" {
			sites = append(sites, "later."+name)
		}
	}
	r := &engineRun{T: t, via: via, findings: map[string]dnslist.Finding{}}
	for _, site := range sites {
		list, err := dnsbl.ParseSite(site)
		if err != nil {
			t.Fatal(err)
		}
		r.lists = append(r.lists, list)
	}

	r.engine = dnslist.NewEngine(dnslist.Options{
		Lists:    r.lists,
		Resolver: resolver,
		Timeout:  10 * time.Second,
		Log:      slog.New(slog.NewTextHandler(&r.logs, nil)),
	})
	ctx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { _ = r.engine.Run(ctx, r.record) })
	t.Cleanup(func() {
		stop()
		running.Wait()
	})

	r.eventually("all lists are tested", func() bool {
		return !slices.ContainsFunc(r.engine.Status().Zones, func(z dnslist.ZoneStatus) bool {
			return z.IPv4.State == dnslist.Untested || z.IPv6.State == dnslist.Untested
		})
	})
	return r
}

func (r *engineRun) record(f dnslist.Finding) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.findings[f.Source.String()] = f
}

func (r *engineRun) eventually(what string, ok func() bool) {
	r.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			r.Fatalf("timeout while waiting until %s: %+v\n%s", what, r.engine.Status(), r.logs.String())
		}
	}
}

// querySources queues all sources and returns their findings.
func (r *engineRun) querySources() (findings map[string]dnslist.Finding) {
	r.Helper()
	for _, source := range sources {
		if !r.engine.Enqueue(netip.MustParseAddr(source)) {
			r.Fatalf("%s was not queued", source)
		}
	}

	r.eventually("all sources have a finding", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, source := range sources {
			// A listing is not delivered if any list was suspended during the query, so queue the source again.
			if _, ok := r.findings[source]; !ok {
				r.engine.Enqueue(netip.MustParseAddr(source))
			}
		}
		findings = maps.Clone(r.findings)
		return len(findings) == len(sources)
	})
	return findings
}

// checkList checks that a correct list is in use, and that a faulty one has had no effect.
func (r *engineRun) checkList(z dnslist.ZoneStatus, findings map[string]dnslist.Finding) {
	r.Helper()
	name, failsLater := strings.CutPrefix(z.Zone, "later.")
	reason, isFaulty := r.via.faultyLists[name]
	isSuspended := z.IPv4.State == dnslist.Suspended
	hasReason := strings.Contains(z.IPv4.Reason, reason)

	switch {
	case failsLater:
		// The list passed its tests, so every IPv4 source was queried, but none of its answers may be trusted.
		namesList := func(failure string) bool { return strings.HasPrefix(failure, z.Zone+": ") }
		for _, source := range sources[:4] {
			if failed := findings[source].FailedLists; !slices.ContainsFunc(failed, namesList) {
				r.Errorf("failed lists for %s = %q, want them to include %s", source, failed, z.Zone)
			}
		}
		if z.Listed > 0 || z.Allowlisted > 0 || z.Errors == 0 {
			r.Errorf("status = %+v, want errors and no listings", z)
		}
		if isSuspended && !hasReason && !strings.Contains(z.IPv4.Reason, "consecutive queries failed") {
			r.Errorf("%s is suspended because %q, want %q or failed queries", z.Zone, z.IPv4.Reason, reason)
		}
	case isFaulty:
		if !isSuspended || !hasReason {
			r.Errorf("status of %s = %+v, want it suspended because %q", z.Zone, z.IPv4, reason)
		}
	case z.IPv4.State != dnslist.OK:
		r.Errorf("IPv4 status of %s = %+v, want %s", z.Zone, z.IPv4, dnslist.OK)
	case z.Zone == "bl.example.net" && z.IPv6.State != dnslist.OK:
		r.Errorf("IPv6 status of %s = %+v, want %s", z.Zone, z.IPv6, dnslist.OK)
	}
}

// checkReport checks that Report has the listing from rbldnsd, and gives a reason for exactly the faulty lists.
func (r *engineRun) checkReport(ctx context.Context) {
	r.Helper()
	answers := r.engine.Report(ctx, netip.MustParseAddr("198.18.0.1"))
	if len(answers) != len(r.lists) {
		r.Fatalf("Report() = %+v, want %d answers", answers, len(r.lists))
	}

	const wantTXT = "http://bl.example.net/198.18.0.1"
	if got := answers[0]; got.Result != dnslist.Listed || !strings.Contains(got.TXT, wantTXT) {
		r.Errorf("first answer = %+v, want a listing with %s", got, wantTXT)
	}
	for _, got := range answers {
		_, isFaulty := r.via.faultyLists[strings.TrimPrefix(got.Zone, "later.")]
		if isFaulty != (got.Result == dnslist.Unknown) || isFaulty != (got.Reason != "") {
			r.Errorf("answer = %+v, want an unknown result with a reason: %t", got, isFaulty)
		}
	}
}

func checkReverseDNS(t *testing.T, findings map[string]dnslist.Finding) {
	t.Helper()
	got := findings["198.18.0.1"]
	if got.RDNS != resolve.StateVerified || !slices.Equal(got.Names, []string{"mail.names.test"}) {
		t.Errorf("finding = %+v, want the verified name mail.names.test", got)
	}

	got = findings["198.18.0.3"]
	if got.RDNS != resolve.StateNone {
		t.Errorf("finding = %+v, want no reverse name", got)
	}
}
