package dnszone

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/seeds"
)

var testExpiry = time.Date(2026, 11, 23, 18, 0, 0, 0, time.UTC)

// lookupTestTable is the block table of the tests. It lists a single address, a /64 and a /24.
func lookupTestTable(a netip.Addr) (Listing, bool) {
	for p, c := range map[string]block.Cause{"198.18.0.7/32": block.Dictionary, "2001:db8:0:7::/64": block.AuthBrute, "198.18.9.0/24": block.Manual} {
		if p := netip.MustParsePrefix(p); p.Contains(a) {
			l := Listing{Prefix: p, Cause: c, Until: testExpiry}
			if c == block.Manual {
				l.Until = time.Time{}
			}
			return l, true
		}
	}
	return Listing{}, false
}

func startServer(t *testing.T, o Options) *Server {
	t.Helper()
	o.Zone, o.Lookup, o.Log, o.Node = "BL.example.org", lookupTestTable, slog.New(slog.DiscardHandler), "mx1"
	o.Now = func() time.Time { return testExpiry }
	if !o.Listen.IsValid() {
		o.Listen = netip.MustParseAddrPort("127.0.0.1:0")
	}
	s, err := Listen(o)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s
}

func query(t *testing.T, s *Server, network, name string, qtype uint16) *dns.Msg {
	t.Helper()
	m := new(dns.Msg).SetQuestion(name, qtype)
	c := dns.Client{Net: network, Timeout: 10 * time.Second}
	r, _, err := c.Exchange(m, s.Addr().String())
	if err != nil {
		t.Fatalf("%s %s: %v", network, name, err)
	}
	return r
}

// reverseNibbles returns the DNSBL query name of an IPv6 address, without the zone.
func reverseNibbles(a string) string {
	b := netip.MustParseAddr(a).As16()
	var n []string
	for i := 31; i >= 0; i-- {
		n = append(n, fmt.Sprintf("%x", b[i/2]>>(4*(1-i%2))&15))
	}
	return strings.Join(n, ".")
}

func TestZoneAnswersQueriesOverUDPAndTCP(t *testing.T) {
	s := startServer(t, Options{})
	for _, c := range []struct {
		name  string
		qtype uint16
		rcode int
		want  string // data of the single answer record; empty if there is none
	}{
		{"7.0.18.198.", dns.TypeA, 0, "127.0.0.3"},
		{"7.0.18.198.", dns.TypeTXT, 0, `"198.18.0.7/32 blocked by mx1: dictionary, until 2026-11-23T18:00:00Z"`},
		{"7.0.18.198.", dns.TypeAAAA, 0, ""},
		{"200.9.18.198.", dns.TypeA, 0, "127.0.0.12"},
		{"200.9.18.198.", dns.TypeTXT, 0, `"198.18.9.0/24 blocked by mx1: manual, no expiry"`},
		{"8.0.18.198.", dns.TypeA, dns.RcodeNameError, ""},
		{reverseNibbles("2001:db8:0:7::25") + ".", dns.TypeA, 0, "127.0.0.6"},
		{strings.ToUpper(reverseNibbles("2001:db8:0:7::25")) + ".", dns.TypeA, 0, "127.0.0.6"},
		{reverseNibbles("2001:db8:0:8::25") + ".", dns.TypeA, dns.RcodeNameError, ""},
		{reverseNibbles("::ffff:198.18.0.7") + ".", dns.TypeA, 0, "127.0.0.3"},
		// These are the test entries of RFC 5782 section 5.
		{"2.0.0.127.", dns.TypeA, 0, "127.0.0.2"},
		{"1.0.0.127.", dns.TypeA, dns.RcodeNameError, ""},
		{reverseNibbles("::ffff:127.0.0.2") + ".", dns.TypeA, 0, "127.0.0.2"},
		{reverseNibbles("::ffff:127.0.0.1") + ".", dns.TypeA, dns.RcodeNameError, ""},
		{"", dns.TypeA, 0, ""},
		{"", dns.TypeNS, 0, "ns.bl.example.org."},
		{"ns.", dns.TypeA, 0, "127.0.0.1"},
		{"ns.", dns.TypeAAAA, 0, ""},
		// Empty non-terminals exist (RFC 8020, RFC 9156). 1.0.0.2 is also the start of 2001::/16.
		{"198.", dns.TypeA, 0, ""},
		{"0.18.198.", dns.TypeA, 0, ""},
		{"1.0.0.2.", dns.TypeA, 0, ""},
		{"8.b.d.0.1.0.0.2.", dns.TypeA, 0, ""},
		// These names do not encode an address.
		{"7.0.18.256.", dns.TypeA, dns.RcodeNameError, ""},
		{"07.0.18.198.", dns.TypeA, dns.RcodeNameError, ""},
		{"1.7.0.18.198.", dns.TypeA, dns.RcodeNameError, ""},
		{"www.", dns.TypeA, dns.RcodeNameError, ""},
		{"0." + reverseNibbles("2001:db8:0:7::25") + ".", dns.TypeA, dns.RcodeNameError, ""},
		{"x.7.0.18.198.", dns.TypeA, dns.RcodeNameError, ""},
		{"", dns.TypeAXFR, dns.RcodeRefused, ""},
	} {
		for _, network := range []string{"udp", "tcp"} {
			r := query(t, s, network, c.name+"bl.Example.ORG.", c.qtype)
			got := ""
			for _, rr := range r.Answer {
				got += strings.TrimPrefix(rr.String(), rr.Header().String())
			}
			if r.Rcode != c.rcode || got != c.want {
				t.Errorf("%s %s %s: %s %q, want %s %q", network, c.name, dns.TypeToString[c.qtype], dns.RcodeToString[r.Rcode], got, dns.RcodeToString[c.rcode], c.want)
			}
			if r.Rcode == dns.RcodeRefused {
				continue
			}
			if !r.Authoritative {
				t.Errorf("%s: not authoritative", c.name)
			}
			if len(r.Answer) > 0 && time.Duration(r.Answer[0].Header().Ttl)*time.Second != TTL {
				t.Errorf("%s: TTL %d", c.name, r.Answer[0].Header().Ttl)
			}
			if len(r.Answer) == 0 {
				soa, ok := r.Ns[0].(*dns.SOA)
				if !ok || soa.Hdr.Name != "bl.example.org." || time.Duration(min(soa.Hdr.Ttl, soa.Minttl))*time.Second != TTL {
					t.Errorf("%s: missing or wrong negative caching TTL: %v", c.name, r.Ns)
				}
			}
		}
	}
	if st := s.Stats(); st.Listed == 0 || st.Queries < st.Listed || st.Refused != 2 {
		t.Errorf("stats %+v", st)
	}
}

// Return codes must be distinct from each other and from the code of the test entry.
func TestReturnCodesAreDistinctAndStable(t *testing.T) {
	seen := map[netip.Addr]block.Cause{testReturnCode: block.NoCause}
	for c := block.Dictionary; c <= block.Manual; c++ {
		a := ReturnCode(c)
		if was, dup := seen[a]; dup {
			t.Errorf("%s and %s are both %s", c, was, a)
		}
		seen[a] = c
	}
	if ReturnCode(block.Dictionary).String() != "127.0.0.3" || ReturnCode(block.Manual).String() != "127.0.0.12" {
		t.Error("return codes changed, but Postfix configurations depend on them")
	}
}

func TestUnauthorizedClientsAreRefused(t *testing.T) {
	s := startServer(t, Options{Clients: []netip.Prefix{netip.MustParsePrefix("127.0.0.9/32")}})
	if r := query(t, s, "udp", "7.0.18.198.bl.example.org.", dns.TypeA); r.Rcode != dns.RcodeRefused || len(r.Answer) > 0 {
		t.Errorf("an unauthorized client got %v", r)
	}
	c := dns.Client{Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 9)}}}
	r, _, err := c.Exchange(new(dns.Msg).SetQuestion("7.0.18.198.bl.example.org.", dns.TypeA), s.Addr().String())
	if err != nil || len(r.Answer) != 1 {
		t.Errorf("an allowed client got %v, %v", r, err)
	}
	// Queries for other zones are refused, including a zone whose name merely has the same suffix.
	for _, name := range []string{"example.org.", "7.0.18.198.xbl.example.org.", "."} {
		if r := s.buildResponse(netip.MustParseAddr("127.0.0.9"), new(dns.Msg).SetQuestion(name, dns.TypeA)); r.Rcode != dns.RcodeRefused {
			t.Errorf("%s: %s", name, dns.RcodeToString[r.Rcode])
		}
	}
}

// dialFrom opens a TCP connection to the server from the given local address.
func dialFrom(s *Server, from netip.Addr) (net.Conn, error) {
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)), Timeout: 10 * time.Second}
	return d.Dial("tcp", s.Addr().String())
}

// An allowed client can query over TCP even while unauthorized or idle clients open three times as many connections as
// there are slots.
func TestIdleConnectionsDoNotStarveTCPClients(t *testing.T) {
	defer func(saved time.Duration) { idleTimeout = saved }(idleTimeout)
	idleTimeout = time.Hour // no slot becomes free by itself

	clientIP := netip.MustParseAddr("127.0.9.9")
	for what, clients := range map[string]string{"not permitted": "127.0.9.9/32", "clients": "127.0.0.0/8"} {
		t.Run(what, func(t *testing.T) {
			s := startServer(t, Options{Clients: []netip.Prefix{netip.MustParsePrefix(clients)}})
			for i := range 3 * maxConns {
				c, err := dialFrom(s, netip.AddrFrom4([4]byte{127, 0, byte(1 + i%3), byte(1 + i%200)}))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_, _ = c.Write([]byte{0}) // half of the length prefix; the connection may be closed already
			}
			refused := uint64(0)
			if what == "not permitted" {
				refused = 3*maxConns + 1
				c, err := dialFrom(s, netip.MustParseAddr("127.0.1.1"))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_ = c.SetReadDeadline(time.Now().Add(30 * time.Second))
				if n, err := c.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("the connection of an unauthorized client stays open: %d, %v", n, err)
				}
			}
			c, err := dialFrom(s, clientIP)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			dc := dns.Client{Net: "tcp", Timeout: 30 * time.Second}
			for range 3 { // several queries share one connection
				r, _, err := dc.ExchangeWithConn(new(dns.Msg).SetQuestion("7.0.18.198.bl.example.org.", dns.TypeA), &dns.Conn{Conn: c})
				if err != nil || len(r.Answer) != 1 {
					t.Fatalf("a client got %v, %v", r, err)
				}
			}
			if n := s.Stats().Refused; n != refused {
				t.Errorf("%d were refused, want %d", n, refused)
			}
		})
	}
}

// The server must keep answering valid queries while it receives corrupted UDP queries and truncated TCP queries.
func TestServerSurvivesMalformedQueries(t *testing.T) {
	s := startServer(t, Options{})
	seed := seeds.ForTest(t)
	r := rand.New(rand.NewPCG(seed, 1))
	good, err := new(dns.Msg).SetQuestion("7.0.18.198.bl.example.org.", dns.TypeA).SetEdns0(1232, true).Pack()
	if err != nil {
		t.Fatal(err)
	}
	damaged := func() []byte {
		b := slices.Clone(good)
		for range 1 + r.IntN(8) {
			b[r.IntN(len(b))] = byte(r.Uint32())
		}
		switch r.IntN(4) {
		case 0:
			b = b[:r.IntN(len(b))]
		case 1:
			b = append(b, make([]byte, r.IntN(1400))...)
		}
		return b
	}
	udp, err := net.Dial("udp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for i := range 5000 {
		if _, err := udp.Write(damaged()); err != nil {
			t.Fatal(err)
		}
		if i%50 != 0 {
			continue
		}
		tcp, err := net.Dial("tcp", s.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		b := damaged()
		// The write may fail, because the server may close the connection first.
		_, _ = tcp.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b)+r.IntN(3)-1)), b...))
		tcp.Close()
		for _, network := range []string{"udp", "tcp"} {
			var a *dns.Msg
			for range 30 { // retry, because datagrams may be dropped under this load
				c := dns.Client{Net: network, Timeout: 2 * time.Second}
				if a, _, err = c.Exchange(new(dns.Msg).SetQuestion("7.0.18.198.bl.example.org.", dns.TypeA), s.Addr().String()); err == nil {
					break
				}
			}
			if err != nil || len(a.Answer) != 1 {
				t.Fatalf("after %d: %v, %v", i, a, err)
			}
		}
	}
}

func TestListenFailsWhenPortIsInUse(t *testing.T) {
	s := startServer(t, Options{})
	_, err := Listen(Options{Zone: "bl.example.org", Listen: s.Addr()})
	if err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("second server: %v", err)
	}
}

// FuzzAnswer passes arbitrary DNS messages to the handler.
func FuzzAnswer(f *testing.F) {
	for _, name := range []string{"7.0.18.198.bl.example.org.", reverseNibbles("2001:db8:0:7::25") + ".bl.example.org.", ".", "bl.example.org."} {
		m := new(dns.Msg).SetQuestion(name, dns.TypeANY)
		m.SetEdns0(4096, true)
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	s := &Server{opts: Options{
		Lookup:  lookupTestTable,
		Node:    "mx1",
		Now:     func() time.Time { return testExpiry },
		Clients: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	}}
	s.zones = []zone{{"bl.example.org.", s.lookupBlocked}}
	f.Fuzz(func(t *testing.T, b []byte) {
		var q dns.Msg
		if q.Unpack(b) != nil {
			return
		}
		m := s.buildResponse(netip.MustParseAddr("127.0.0.1"), &q)
		if m.Id != q.Id || !m.Response {
			t.Fatalf("no reply to %v: %v", &q, m)
		}
		out, err := m.Pack()
		if err != nil {
			t.Fatalf("a reply that cannot be sent: %v", err)
		}
		if len(q.Question) == 1 && len(out) > 800 {
			t.Fatalf("%d bytes in answer to %d", len(out), len(b))
		}
		// An address may be listed only if it is blocked or is the test entry.
		for _, rr := range m.Answer {
			a, ok := rr.(*dns.A)
			if !ok || strings.HasPrefix(strings.ToLower(a.Hdr.Name), "ns.") {
				continue
			}
			subdomain := strings.TrimSuffix(strings.ToLower(a.Hdr.Name), ".bl.example.org.")
			addr, _ := parseReversedAddr(subdomain)
			if _, listed := lookupTestTable(addr.Unmap()); !listed && addr.Unmap() != testReturnCode {
				t.Fatalf("%s is listed", a.Hdr.Name)
			}
		}
	})
}

// The DNSWL zone of known senders is separate from the DNSBL zone on the same server.
func TestKnownSendersAreServedInSeparateZone(t *testing.T) {
	s := startServer(t, Options{
		KnownZone: "Known.example.org.",
		KnownReason: func(a netip.Addr) string {
			return map[netip.Addr]string{netip.MustParseAddr("192.0.2.8"): "receives mail from local users", netip.MustParseAddr("2001:db8::8"): "mail accepted on 2 days"}[a]
		},
	})
	for name, want := range map[string]string{
		"8.2.0.192.known.example.org.": `"192.0.2.8 known to mx1: receives mail from local users"`, "8.2.0.192.bl.example.org.": "", "9.2.0.192.known.example.org.": "",
		reverseNibbles("2001:db8::8") + ".known.example.org.": `"2001:db8::8 known to mx1: mail accepted on 2 days"`,
		"2.0.0.127.known.example.org.":                        `"` + TestEntryTXT + `"`, "1.0.0.127.known.example.org.": "",
	} {
		m := query(t, s, "udp", name, dns.TypeTXT)
		got := ""
		if len(m.Answer) == 1 {
			got = m.Answer[0].(*dns.TXT).String()[len(m.Answer[0].Header().String()):]
		}
		if got != want || (want == "") != (m.Rcode == dns.RcodeNameError) {
			t.Errorf("%s: %v", name, m)
		}
	}
	if m := query(t, s, "udp", "8.2.0.192.known.example.org.", dns.TypeA); len(m.Answer) != 1 || m.Answer[0].(*dns.A).A.String() != "127.0.0.3" {
		t.Errorf("%v", m)
	}
	if m := query(t, s, "udp", "known.example.org.", dns.TypeSOA); len(m.Answer) != 1 || m.Answer[0].Header().Name != "known.example.org." {
		t.Errorf("%v", m)
	}
}
