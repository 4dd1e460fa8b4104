package dnszone

import (
	"context"
	"encoding/binary"
	"encoding/hex"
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
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var testExpiry = time.Date(2026, 11, 23, 18, 0, 0, 0, time.UTC)

// The A record of a listed address gives the cause of its block: 127.0.0.3 for a dictionary attack, 127.0.0.6 for brute
// force, and 127.0.0.12 for a manual block.

// lookupTestTable is the block table of the tests. It lists a single address, a /64 and a /24.
func lookupTestTable(a netip.Addr) (Listing, bool) {
	for _, listing := range []Listing{
		{Prefix: netip.MustParsePrefix("198.18.0.7/32"), Cause: block.Dictionary, Until: testExpiry},
		{Prefix: netip.MustParsePrefix("2001:db8:0:7::/64"), Cause: block.AuthBrute, Until: testExpiry},
		{Prefix: netip.MustParsePrefix("198.18.9.0/24"), Cause: block.Manual},
	} {
		if listing.Prefix.Contains(a) {
			return listing, true
		}
	}
	return Listing{}, false
}

// listedName is the query name of an address that lookupTestTable lists.
const listedName = "7.0.18.198.bl.example.org."

func queryForListed() *dns.Msg { return new(dns.Msg).SetQuestion(listedName, dns.TypeA) }

func startServer(t *testing.T, o Options) *Server {
	t.Helper()
	o.Zone = "BL.example.org"
	o.Node = "mx1"
	o.Lookup = lookupTestTable
	o.Log = slog.New(slog.DiscardHandler)
	o.ListenUDP = net.ListenUDP
	o.ListenTCP = net.ListenTCP
	if o.Clients == nil {
		o.Clients = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	}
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
			t.Errorf("Run: %v", err)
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
		t.Fatalf("%s query for %s: %v", network, name, err)
	}
	return r
}

// answerData returns the data of the answer records, without their headers.
func answerData(response *dns.Msg) (data string) {
	for _, rr := range response.Answer {
		data += strings.TrimPrefix(rr.String(), rr.Header().String())
	}
	return data
}

// checkAuthority checks that a response is authoritative and may be cached for TTL, even if it has no answer.
func checkAuthority(t *testing.T, what string, response *dns.Msg) {
	t.Helper()
	if !response.Authoritative {
		t.Errorf("%s: the response is not authoritative, want it to be", what)
	}

	if len(response.Answer) > 0 {
		if got := time.Duration(response.Answer[0].Header().Ttl) * time.Second; got != TTL {
			t.Errorf("%s: the TTL is %s, want %s", what, got, TTL)
		}
		return
	}

	soa, ok := response.Ns[0].(*dns.SOA)
	if !ok || soa.Hdr.Name != "bl.example.org." {
		t.Errorf("%s: the authority section is %v, want the SOA record of the zone", what, response.Ns)
		return
	}
	if got := time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second; got != TTL {
		t.Errorf("%s: the negative TTL is %s, want %s", what, got, TTL)
	}
}

// reverseNibbles returns the DNSBL query name of an IPv6 address, without the zone.
func reverseNibbles(a string) string {
	digits := hex.EncodeToString(netip.MustParseAddr(a).AsSlice())
	nibbles := strings.Split(digits, "")
	slices.Reverse(nibbles)
	return strings.Join(nibbles, ".")
}

func TestZoneAnswersQueriesOverUDPAndTCP(t *testing.T) {
	s := startServer(t, Options{})
	for _, tt := range []struct {
		name  string
		qtype uint16
		rcode int    // 0 is NOERROR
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
			what := fmt.Sprintf("%s query for %s of %q", network, dns.TypeToString[tt.qtype], tt.name)
			response := query(t, s, network, tt.name+"bl.Example.ORG.", tt.qtype)

			if response.Rcode != tt.rcode {
				t.Errorf("%s: got %s, want %s", what, dns.RcodeToString[response.Rcode], dns.RcodeToString[tt.rcode])
			}
			if got := answerData(response); got != tt.want {
				t.Errorf("%s: the answer is %q, want %q", what, got, tt.want)
			}
			if response.Rcode != dns.RcodeRefused {
				checkAuthority(t, what, response)
			}
		}
	}

	stats := s.Stats()
	if stats.Listed == 0 || stats.Listed > stats.Queries {
		t.Errorf("Stats().Listed = %d, want 1 to %d", stats.Listed, stats.Queries)
	}
	if stats.Refused != 2 {
		t.Errorf("Stats().Refused = %d, want 2 for the zone transfers over UDP and TCP", stats.Refused)
	}
}

// Return codes must be distinct from each other and from the code of the test entry.
func TestReturnCodesAreDistinctAndStable(t *testing.T) {
	seen := map[netip.Addr]block.Cause{testReturnCode: block.NoCause}
	for c := block.Dictionary; c <= block.Manual; c++ {
		a := ReturnCode(c)
		if other, isUsed := seen[a]; isUsed {
			t.Errorf("%s and %s both have the return code %s, want distinct codes", c, other, a)
		}
		seen[a] = c
	}

	// Postfix configurations depend on the values.
	for cause, want := range map[block.Cause]string{block.Dictionary: "127.0.0.3", block.Manual: "127.0.0.12"} {
		if got := ReturnCode(cause).String(); got != want {
			t.Errorf("ReturnCode(%s) = %s, want %s", cause, got, want)
		}
	}
}

func TestUnauthorizedClientsAreRefused(t *testing.T) {
	s := startServer(t, Options{Clients: []netip.Prefix{netip.MustParsePrefix("127.0.0.9/32")}})
	response := query(t, s, "udp", listedName, dns.TypeA)
	if response.Rcode != dns.RcodeRefused || len(response.Answer) > 0 {
		t.Errorf("an unauthorized client got %v, want REFUSED without an answer", response)
	}

	client := dns.Client{Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 9)}}}
	response, _, err := client.Exchange(queryForListed(), s.Addr().String())
	if err != nil {
		t.Fatalf("query of an allowed client: %v", err)
	}
	if len(response.Answer) != 1 {
		t.Errorf("an allowed client got %v, want one answer", response)
	}

}

// Queries for other zones are refused, including a zone whose name merely has the same suffix.
func TestQueriesForOtherZonesAreRefused(t *testing.T) {
	s := startServer(t, Options{})
	for _, name := range []string{"example.org.", "7.0.18.198.xbl.example.org.", "."} {
		response := s.buildResponse(netip.MustParseAddr("127.0.0.9"), new(dns.Msg).SetQuestion(name, dns.TypeA))
		if response.Rcode != dns.RcodeRefused {
			t.Errorf("the query for %s got %s, want REFUSED", name, dns.RcodeToString[response.Rcode])
		}
	}
}

// dialFrom opens a TCP connection to the server from the given local address. It is closed when the test ends.
func dialFrom(t *testing.T, s *Server, from netip.Addr) net.Conn {
	t.Helper()
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)), Timeout: 10 * time.Second}
	conn, err := d.Dial("tcp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// openIdleConnections opens n TCP connections from addresses in 127.0.1.0 to 127.0.3.255. Each starts a query and never
// completes it.
func openIdleConnections(t *testing.T, s *Server, n int) {
	t.Helper()
	for i := range n {
		from := netip.AddrFrom4([4]byte{127, 0, byte(1 + i%3), byte(1 + i%200)})
		conn := dialFrom(t, s, from)
		_, _ = conn.Write([]byte{0}) // half of the length prefix; the connection may be closed already
	}
}

// wantAnswersOverTCP checks that a client gets the answers to several queries on one connection.
func wantAnswersOverTCP(t *testing.T, s *Server, from netip.Addr) {
	t.Helper()
	conn := &dns.Conn{Conn: dialFrom(t, s, from)}
	client := dns.Client{Net: "tcp", Timeout: 30 * time.Second}
	for range 3 {
		response, _, err := client.ExchangeWithConn(queryForListed(), conn)
		if err != nil {
			t.Fatalf("query from %s: %v", from, err)
		}
		if len(response.Answer) != 1 {
			t.Fatalf("%s got %v, want one answer", from, response)
		}
	}
}

// An allowed client can query over TCP even while unauthorized or idle clients open three times as many connections as
// there are slots.
func TestIdleConnectionsDoNotStarveTCPClients(t *testing.T) {
	defer func(saved time.Duration) { idleTimeout = saved }(idleTimeout)
	idleTimeout = time.Hour // no slot becomes free by itself

	const idle = 3 * maxConns
	client := netip.MustParseAddr("127.0.9.9")

	t.Run("not permitted", func(t *testing.T) {
		s := startServer(t, Options{Clients: []netip.Prefix{netip.PrefixFrom(client, 32)}})
		openIdleConnections(t, s, idle)

		unauthorized := dialFrom(t, s, netip.MustParseAddr("127.0.1.1"))
		_ = unauthorized.SetReadDeadline(time.Now().Add(30 * time.Second))
		n, err := unauthorized.Read(make([]byte, 1))
		if n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read of an unauthorized client = %d, %v, want a closed connection", n, err)
		}

		wantAnswersOverTCP(t, s, client)
		if got := s.Stats().Refused; got != idle+1 {
			t.Errorf("%d connections were refused, want %d", got, idle+1)
		}
	})

	t.Run("clients", func(t *testing.T) {
		s := startServer(t, Options{Clients: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
		openIdleConnections(t, s, idle)

		wantAnswersOverTCP(t, s, client)
		if got := s.Stats().Refused; got != 0 {
			t.Errorf("%d connections were refused, want 0", got)
		}
	})
}

// queryWithRetries queries for listedName. It tries several times, because datagrams may be dropped under load.
func queryWithRetries(s *Server, network string) (response *dns.Msg, err error) {
	client := dns.Client{Net: network, Timeout: 2 * time.Second}
	for range 30 {
		response, _, err = client.Exchange(queryForListed(), s.Addr().String())
		if err == nil {
			break
		}
	}
	return response, err
}

// damage returns a copy of a query with up to eight random bytes. Some copies are also truncated or padded.
func damage(rng *rand.Rand, query []byte) []byte {
	b := slices.Clone(query)
	for range 1 + rng.IntN(8) {
		b[rng.IntN(len(b))] = byte(rng.Uint32())
	}

	switch rng.IntN(4) {
	case 0:
		return b[:rng.IntN(len(b))]
	case 1:
		return append(b, make([]byte, rng.IntN(1400))...)
	}
	return b
}

// The server must keep answering valid queries while it receives corrupted UDP queries and truncated TCP queries.
func TestServerSurvivesMalformedQueries(t *testing.T) {
	s := startServer(t, Options{})
	seed := seeds.ForTest(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	good, err := queryForListed().SetEdns0(1232, true).Pack()
	if err != nil {
		t.Fatal(err)
	}

	udp, err := net.Dial("udp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for i := range 5000 {
		if _, err := udp.Write(damage(rng, good)); err != nil {
			t.Fatal(err)
		}
		if i%50 != 0 {
			continue
		}

		// After every fiftieth, send one over TCP too, and check that the server still answers.
		tcp, err := net.Dial("tcp", s.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		b := damage(rng, good)
		lengthError := rng.IntN(3) - 1
		length := binary.BigEndian.AppendUint16(nil, uint16(len(b)+lengthError))
		_, _ = tcp.Write(append(length, b...)) // the server may close the connection first
		tcp.Close()

		for _, network := range []string{"udp", "tcp"} {
			response, err := queryWithRetries(s, network)
			if err != nil {
				t.Fatalf("%s query after %d malformed ones: %v", network, i, err)
			}
			if len(response.Answer) != 1 {
				t.Fatalf("%s query after %d malformed ones: got %v, want one answer", network, i, response)
			}
		}
	}
}

func TestListenFailsWhenPortIsInUse(t *testing.T) {
	s := startServer(t, Options{})
	_, err := Listen(s.opts)
	if err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("Listen on the port of another server returned %v, want EADDRINUSE", err)
	}
}

// FuzzAnswer passes arbitrary DNS messages to the handler.
func FuzzAnswer(f *testing.F) {
	listedIPv6 := reverseNibbles("2001:db8:0:7::25") + ".bl.example.org."
	for _, name := range []string{listedName, listedIPv6, ".", "bl.example.org."} {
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
			t.Fatalf("the query %v got %v, want a response with its ID", &q, m)
		}

		out, err := m.Pack()
		if err != nil {
			t.Fatalf("cannot pack the response: %v", err)
		}
		if len(q.Question) == 1 && len(out) > 800 {
			t.Fatalf("a query of %d bytes got %d bytes, want at most 800", len(b), len(out))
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
				t.Fatalf("%s has an A record, want none", a.Hdr.Name)
			}
		}
	})
}

// The DNSWL zone of known senders is separate from the DNSBL zone on the same server.
func TestKnownSendersAreServedInSeparateZone(t *testing.T) {
	reasons := map[netip.Addr]string{
		netip.MustParseAddr("192.0.2.8"):   "receives mail from local users",
		netip.MustParseAddr("2001:db8::8"): "mail accepted on 2 days",
	}
	s := startServer(t, Options{
		KnownZone:   "Known.example.org.",
		KnownReason: func(a netip.Addr) string { return reasons[a] },
	})

	for _, tt := range []struct{ name, want string }{
		{"8.2.0.192.known.example.org.", `"192.0.2.8 known to mx1: receives mail from local users"`},
		{"8.2.0.192.bl.example.org.", ""},
		{"9.2.0.192.known.example.org.", ""},
		{reverseNibbles("2001:db8::8") + ".known.example.org.", `"2001:db8::8 known to mx1: mail accepted on 2 days"`},
		{"2.0.0.127.known.example.org.", `"` + TestEntryTXT + `"`},
		{"1.0.0.127.known.example.org.", ""},
	} {
		response := query(t, s, "udp", tt.name, dns.TypeTXT)
		if got := answerData(response); got != tt.want {
			t.Errorf("the TXT record of %s is %q, want %q", tt.name, got, tt.want)
		}
		if want := tt.want == ""; (response.Rcode == dns.RcodeNameError) != want {
			t.Errorf("the query for %s got %s; want NXDOMAIN: %t", tt.name, dns.RcodeToString[response.Rcode], want)
		}
	}

	response := query(t, s, "udp", "8.2.0.192.known.example.org.", dns.TypeA)
	if got := answerData(response); got != "127.0.0.3" {
		t.Errorf("the A record of a known sender is %q, want 127.0.0.3", got)
	}

	response = query(t, s, "udp", "known.example.org.", dns.TypeSOA)
	if len(response.Answer) != 1 || response.Answer[0].Header().Name != "known.example.org." {
		t.Errorf("the SOA query got %v, want one record for known.example.org.", response.Answer)
	}
}
