package pipeline_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

const (
	listZone    = "bl.example.net"
	partnerRule = "domain:partner.test"

	listed   = "A 127.0.0.2"
	nxdomain = ""
	servfail = "SERVFAIL"
)

// A memoryDNS is a DNS server without sockets, so that it works in simulated time.
type memoryDNS struct {
	isDown atomic.Bool

	mu      sync.Mutex
	answers map[string]string // by name: the type and data of a record, nxdomain or servfail
	queries map[string]int    // by name
}

// newMemoryDNS returns a server that has only the IPv4 test entry of listZone (RFC 5782).
func newMemoryDNS() *memoryDNS {
	return &memoryDNS{answers: map[string]string{listName("127.0.0.2"): listed}, queries: map[string]int{}}
}

func (m *memoryDNS) newResolver(t *testing.T) *resolve.Resolver {
	servers := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")}
	resolver, err := resolve.New(resolve.Options{Servers: servers, Dial: m.dial})
	must(t, err)
	t.Cleanup(resolver.Close)
	return resolver
}

func (m *memoryDNS) dial(context.Context, string, string) (net.Conn, error) {
	if m.isDown.Load() {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	go m.serve(server)
	return client, nil
}

// serve answers one query. The resolver reports any failure.
func (m *memoryDNS) serve(conn net.Conn) {
	defer conn.Close()
	var query dns.Msg
	packet := make([]byte, dns.MinMsgSize)
	n, err := conn.Read(packet)
	if err != nil || query.Unpack(packet[:n]) != nil {
		return
	}

	packet, _ = m.reply(&query).Pack()
	_, _ = conn.Write(packet)
}

func (m *memoryDNS) reply(query *dns.Msg) *dns.Msg {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := strings.ToLower(query.Question[0].Name)
	m.queries[name]++

	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	switch answer := m.answers[name]; answer {
	case nxdomain:
		reply.Rcode = dns.RcodeNameError
	case servfail:
		reply.Rcode = dns.RcodeServerFailure
	default:
		record, err := dns.NewRR(name + " 60 IN " + answer)
		if err != nil {
			panic(err)
		}
		if record.Header().Rrtype == query.Question[0].Qtype {
			reply.Answer = []dns.RR{record}
		}
	}
	return reply
}

func (m *memoryDNS) set(name, answer string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.answers[name] = answer
}

// setPartner gives a client a forward-confirmed name that partnerRule matches.
func (m *memoryDNS) setPartner(client string) {
	addr := netip.MustParseAddr(client)
	name := fmt.Sprintf("mx%x.partner.test.", addr.AsSlice())
	m.set(ptrName(client), "PTR "+name)
	m.set(name, dns.TypeToString[resolve.RecordType(addr)]+" "+client)
}

func (m *memoryDNS) wasQueried(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.queries[name] > 0
}

func ptrName(client string) string {
	name, _ := dns.ReverseAddr(client)
	return name
}

// listName returns the name of an IPv4 client in listZone.
func listName(client string) string {
	return strings.Replace(ptrName(client), "in-addr.arpa", listZone, 1)
}

// newList returns a DNSBL whose listing is enough for a block.
func newList(zone string) dnsbl.List {
	list, err := dnsbl.ParseSite(zone + "=127.0.0.2*5")
	if err != nil {
		panic(err)
	}
	return list
}

func withLists(lists ...dnsbl.List) agenttest.Option {
	return agenttest.Config(func(c *config.Config) { c.DNS.Lists = lists })
}
