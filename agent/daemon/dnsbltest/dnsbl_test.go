package dnsbltest

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"

	"github.com/miekg/dns"
)

// A dnsbl is a DNS server with one zone. It uses no sockets, which would stop the clock of package synctest.
type dnsbl struct {
	zone string

	mu      sync.Mutex
	codes   map[string][]string // by query name
	queries []string
}

// newDNSBL returns a list with the test entries of RFC 5782.
func newDNSBL(zone string) *dnsbl {
	d := &dnsbl{zone: zone, codes: map[string][]string{}}
	d.set(netip.MustParseAddr("127.0.0.2"), sbl, xbl, pbl)

	mappedTestEntry := "2.0.0.0.0.0.f.7.f.f.f.f." + strings.Repeat("0.", 20) // ::ffff:7f00:2
	d.codes[mappedTestEntry+zone+"."] = []string{sbl}
	return d
}

// reversed returns the labels that precede the zone in a query about a, such as "2.0.0.127.".
func reversed(a netip.Addr) string {
	name, _ := dns.ReverseAddr(a.String())
	name = strings.TrimSuffix(name, "in-addr.arpa.")
	return strings.TrimSuffix(name, "ip6.arpa.")
}

// set lists an address with the given return codes, or delists it if there are none.
func (d *dnsbl) set(a netip.Addr, codes ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.codes[reversed(a)+d.zone+"."] = codes
}

// queryCount returns the number of DNSBL queries about an address, in any zone.
func (d *dnsbl) queryCount(a netip.Addr) (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()

	prefix := reversed(a)
	for _, name := range d.queries {
		if strings.HasPrefix(name, prefix) && !strings.HasSuffix(name, ".arpa.") {
			n++
		}
	}
	return n
}

func (d *dnsbl) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go d.serve(server)
	return client, nil
}

// serve answers one query.
func (d *dnsbl) serve(conn net.Conn) {
	defer conn.Close()

	buf := make([]byte, dns.MinMsgSize)
	size, _ := conn.Read(buf)
	var query dns.Msg
	if query.Unpack(buf[:size]) != nil {
		return
	}

	packed, _ := d.answer(&query).Pack()
	_, _ = conn.Write(packed)
}

func (d *dnsbl) answer(query *dns.Msg) *dns.Msg {
	d.mu.Lock()
	defer d.mu.Unlock()

	question := query.Question[0]
	d.queries = append(d.queries, question.Name)
	codes := d.codes[question.Name]

	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	if len(codes) == 0 {
		reply.Rcode = dns.RcodeNameError
	}
	if question.Qtype != dns.TypeA {
		return reply
	}

	header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}
	for _, code := range codes {
		reply.Answer = append(reply.Answer, &dns.A{Hdr: header, A: net.ParseIP(code)})
	}
	return reply
}
