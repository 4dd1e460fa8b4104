package modeltest

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// These DNS-based allowlist entries exist in every scenario.
const (
	spfRule    = "spf:partner.example"
	hostRule   = "host:mx.partner.example"
	domainRule = "domain:partner.example"
)

// The mail servers use these DNSBLs.
const (
	commonDNSBL     = "bl.example.net"
	firstNodesDNSBL = "other.example.net"
)

// A scenario is a few addresses and prefixes that overlap, so that the steps of a sequence affect each other.
type scenario struct {
	name     string
	clients  []netip.Addr   // the first is mx.partner.example
	prefixes []netip.Prefix // for commands, the config and feeds; the first is the SPF record

	// In a network scenario, only the addresses in attackers offend, and the one client is their neighbor in network.
	network, attackers netip.Prefix

	tuneScores func(*score.Config) // may be nil
}

var scenarios = []*scenario{
	{
		name:     "IPv4 addresses",
		clients:  addrs("198.51.100.7", "198.51.100.8"),
		prefixes: prefixes("198.51.100.0/29", "198.51.100.7/32", "198.51.100.8/32", "198.51.100.0/24"),
	},
	{
		name:     "IPv6 addresses",
		clients:  addrs("2001:db8:1::7", "2001:db8:1::8"),
		prefixes: prefixes("2001:db8:1::7/128", "2001:db8:1::8/128", "2001:db8:1::/64", "2001:db8:1::/48"),
	},
	{
		name:     "both families and a private address",
		clients:  addrs("2001:db8:1::7", "198.51.100.7", "10.77.0.7"),
		prefixes: prefixes("198.51.100.7/32", "2001:db8:1::/64"),
	},
	{
		name:      "IPv4 network",
		clients:   addrs("203.0.113.200"),
		prefixes:  prefixes("203.0.113.0/25", "203.0.113.200/32", "203.0.113.0/24"),
		network:   netip.MustParsePrefix("203.0.113.0/24"),
		attackers: netip.MustParsePrefix("203.0.113.0/25"),
	},
	{
		name:      "IPv6 network",
		clients:   addrs("2001:db8:5:c8::1"),
		prefixes:  prefixes("2001:db8:5::/57", "2001:db8:5:c8::/64", "2001:db8:5::/56"),
		network:   netip.MustParsePrefix("2001:db8:5::/56"),
		attackers: netip.MustParsePrefix("2001:db8:5::/57"),
	},
}

func addrs(list ...string) (parsed []netip.Addr) {
	for _, s := range list {
		parsed = append(parsed, netip.MustParseAddr(s))
	}
	return parsed
}

func prefixes(list ...string) (parsed []netip.Prefix) {
	for _, s := range list {
		parsed = append(parsed, netip.MustParsePrefix(s))
	}
	return parsed
}

func (s *scenario) String() string { return s.name }

// attacker returns an address of client number i in s.attackers, such as 203.0.113.i or 2001:db8:5:i::1.
func (s *scenario) attacker(i int) netip.Addr {
	b := s.attackers.Addr().AsSlice()
	if s.attackers.Addr().Is4() {
		b[3] = byte(i)
	} else {
		b[7] = byte(i) // an IPv6 client is a /64
		b[15] = 1
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// probes returns the addresses whose treatment is checked after each step.
func (s *scenario) probes() []netip.Addr {
	if s.network.IsValid() {
		return append(slices.Clone(s.clients), s.attacker(1))
	}
	return s.clients
}

// namedRanges returns what each DNS-based entry covers (allowlist.md).
func (s *scenario) namedRanges() map[string][]netip.Prefix {
	partner := []netip.Prefix{sourceOf(s.clients[0])}
	return map[string][]netip.Prefix{spfRule: s.prefixes[:1], hostRule: partner, domainRule: partner}
}

// answer returns the DNS records for a question. All addresses of the partner's client have its name.
func (s *scenario) answer(q dns.Question) (records []dns.RR) {
	header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET, Ttl: 3600}
	name := strings.ToLower(q.Name)

	if q.Qtype == dns.TypeTXT && name == "partner.example." {
		mechanism := "ip6:"
		if s.prefixes[0].Addr().Is4() {
			mechanism = "ip4:"
		}
		return []dns.RR{&dns.TXT{Hdr: header, Txt: []string{"v=spf1 " + mechanism + s.prefixes[0].String() + " -all"}}}
	}

	for _, a := range s.clients {
		if sourceOf(a) != sourceOf(s.clients[0]) {
			continue
		}

		reverseName, _ := dns.ReverseAddr(a.String())
		switch {
		case q.Qtype == dns.TypePTR && name == reverseName:
			records = append(records, &dns.PTR{Hdr: header, Ptr: "mx.partner.example."})
		case q.Qtype == dns.TypeA && name == "mx.partner.example." && a.Is4():
			records = append(records, &dns.A{Hdr: header, A: a.AsSlice()})
		case q.Qtype == dns.TypeAAAA && name == "mx.partner.example." && a.Is6():
			records = append(records, &dns.AAAA{Hdr: header, AAAA: a.AsSlice()})
		}
	}
	return records
}

// serveDNS answers one query.
func (s *scenario) serveDNS(conn net.Conn) {
	defer conn.Close()

	buf := make([]byte, dns.MinMsgSize)
	size, _ := conn.Read(buf)
	var query dns.Msg
	if query.Unpack(buf[:size]) != nil {
		return
	}

	reply := new(dns.Msg).SetReply(&query)
	reply.RecursionAvailable = true
	reply.Answer = s.answer(query.Question[0])
	packed, _ := reply.Pack()
	_, _ = conn.Write(packed)
}

// newResolver returns a resolver that uses no sockets, which would stop the clock of package synctest.
func (w *world) newResolver() *resolve.Resolver {
	r, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go w.serveDNS(server)
			return client, nil
		},
	})
	must(w.t, err)
	w.t.Cleanup(r.Close)
	return r
}
