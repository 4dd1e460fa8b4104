//go:build linux

package main

import (
	"context"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// The MTA and the agent query different addresses, so that their queries can be counted separately.
const (
	mtaResolverAddr   = "127.0.0.1"
	agentResolverAddr = "127.0.0.2"
)

// A resolver is the DNS server of the benchmark. It serves the reverse names of all legitimate clients and bots. Once
// it has returned a name in a PTR record, it also resolves that name back to the address. Like a resolver with a cold
// cache, it takes 30 to 200 ms for each query.
type resolver struct {
	flood   flood
	senders map[netip.Addr]reverseName
	forward sync.Map // the netip.Addr of each fully qualified name that a PTR query has returned
}

func newResolver(f flood, senderCount int) *resolver {
	r := &resolver{flood: f, senders: map[netip.Addr]reverseName{}}
	for n := range senderCount {
		r.senders[f.senderAddr(n)] = f.senderName(n)
	}
	for n := range f.Backlog.Senders {
		r.senders[harness.QueueAddr(n)] = reverseName{host: harness.QueueName(n)}
	}
	return r
}

// serve answers queries at the address until the process exits. If down is set, it only counts them.
func (r *resolver) serve(ctx context.Context, h *lab.Host, addr string, down bool) (*queryCounter, error) {
	conn, err := h.ListenPacket(ctx, addr+":53")
	if err != nil {
		return nil, err
	}

	counter := new(queryCounter)
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		counter.add(time.Now())
		if down {
			return
		}
		if reply := r.reply(query); reply != nil {
			time.Sleep(randomDuration(30*time.Millisecond, 200*time.Millisecond))
			_ = w.WriteMsg(reply) // the client may have given up
		}
	})
	go func() { _ = dns.ActivateAndServe(nil, conn, handler) }()
	return counter, nil
}

// reply returns the response to a query, or nil if the query must time out.
func (r *resolver) reply(query *dns.Msg) *dns.Msg {
	question := query.Question[0]
	name := strings.ToLower(question.Name)
	header := dns.RR_Header{Name: question.Name, Rrtype: question.Qtype, Class: dns.ClassINET, Ttl: 3600}
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true

	// Confirm a name that an earlier PTR query has returned.
	if value, ok := r.forward.Load(name); ok {
		addr := value.(netip.Addr)
		switch {
		case question.Qtype == dns.TypeA && addr.Is4():
			reply.Answer = []dns.RR{&dns.A{Hdr: header, A: addr.AsSlice()}}
		case question.Qtype == dns.TypeAAAA && addr.Is6():
			reply.Answer = []dns.RR{&dns.AAAA{Hdr: header, AAAA: addr.AsSlice()}}
		}
		return reply
	}

	// Any other name exists only if it is the reverse name of a client with a PTR record.
	addr := addrOfPTRName(name)
	found := r.nameOf(addr)
	if found.lame { // the client's reverse zone does not respond
		return nil
	}
	switch {
	case found.host == "":
		reply.Rcode = dns.RcodeNameError
	case question.Qtype == dns.TypePTR:
		r.forward.Store(dns.Fqdn(found.host), addr) // for the query that confirms the name
		reply.Answer = []dns.RR{&dns.PTR{Hdr: header, Ptr: dns.Fqdn(found.host)}}
	}
	return reply
}

// nameOf returns the reverse name of a bot or a legitimate client. It is zero for any other address.
func (r *resolver) nameOf(a netip.Addr) reverseName {
	for _, p := range []netip.Prefix{bots4, bots6, spoofed4, spoofed6} {
		if p.Contains(a) {
			return r.flood.botName(a)
		}
	}
	return r.senders[a]
}

// addrOfPTRName returns the address that a name under in-addr.arpa or ip6.arpa stands for, or else the zero Addr.
func addrOfPTRName(name string) (addr netip.Addr) {
	reverse := func(labels, separator string) string {
		list := strings.Split(labels, ".")
		slices.Reverse(list)
		return strings.Join(list, separator)
	}

	if labels, ok := strings.CutSuffix(name, ".in-addr.arpa."); ok {
		addr, _ = netip.ParseAddr(reverse(labels, "."))
	}
	if labels, ok := strings.CutSuffix(name, ".ip6.arpa."); ok {
		b, _ := hex.DecodeString(reverse(labels, ""))
		addr, _ = netip.AddrFromSlice(b)
	}
	return addr
}

type queryCounts struct {
	Total int
	Peak  int // highest number in one second of the clock
}

// A queryCounter counts DNS queries. It is safe for concurrent use.
type queryCounter struct {
	mu       sync.Mutex
	counts   queryCounts
	second   int64 // Unix time of the last query
	inSecond int   // number of queries in that second
}

func (c *queryCounter) add(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if now.Unix() > c.second {
		c.second = now.Unix()
		c.inSecond = 0
	}
	c.inSecond++
	c.counts.Total++
	c.counts.Peak = max(c.counts.Peak, c.inSecond)
}

// take returns the counts since the previous call.
func (c *queryCounter) take() queryCounts {
	c.mu.Lock()
	defer c.mu.Unlock()

	counts := c.counts
	c.counts = queryCounts{}
	c.inSecond = 0
	return counts
}
