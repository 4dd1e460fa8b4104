// Package resolvetest provides a DNS server for tests.
package resolvetest

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// Server is a DNS server on loopback. It returns NXDOMAIN for names without a record and ignores queries for names
// passed to DropQueries.
type Server struct {
	mu      sync.Mutex
	records map[string]string // "NAME TYPE" -> record data
	dropped map[string]bool   // names whose queries are dropped
	queries map[string]int
}

// Set sets the record of the given name and type.
func (n *Server) Set(name, qtype, data string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.records[name+" "+qtype] = data
	delete(n.dropped, name)
}

// DropQueries makes the server ignore queries for a name.
func (n *Server) DropQueries(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dropped[name] = true
}

// QueryCount returns the number of queries for a name, or for all names if name is empty.
func (n *Server) QueryCount(name string) (times int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for queried, x := range n.queries {
		if name == "" || name == queried {
			times += x
		}
	}
	return times
}

func (n *Server) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	name := strings.ToLower(q.Question[0].Name)
	n.mu.Lock()
	n.queries[name]++
	data := n.records[name+" "+dns.TypeToString[q.Question[0].Qtype]]
	silent := n.dropped[name]
	exists := false
	for k := range n.records {
		exists = exists || strings.HasPrefix(k, name+" ")
	}
	n.mu.Unlock()
	if silent {
		return
	}
	m := new(dns.Msg).SetReply(q)
	if rr, err := dns.NewRR(fmt.Sprintf("%s 60 IN %s %s", name, dns.TypeToString[q.Question[0].Qtype], data)); data != "" && err == nil {
		m.Answer = []dns.RR{rr}
	} else if !exists {
		m.Rcode = dns.RcodeNameError
	}
	_ = w.WriteMsg(m)
}

// ReverseName returns the name of the PTR record for an address.
func ReverseName(t testing.TB, a string) string {
	t.Helper()
	s, err := dns.ReverseAddr(a)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Serve starts a server. It also returns a resolver that uses the server, and an offset that advances the resolver's
// clock.
func Serve(t testing.TB) (*Server, *resolve.Resolver, *atomic.Int64) {
	t.Helper()
	n := &Server{records: map[string]string{}, dropped: map[string]bool{}, queries: map[string]int{}}
	up := make(chan struct{})
	srv := &dns.Server{Addr: "127.0.0.1:0", Net: "udp", Handler: n, NotifyStartedFunc: func() { close(up) }}
	done := make(chan error, 1)
	go func() { done <- srv.ListenAndServe() }()
	select {
	case <-up:
	case err := <-done:
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = srv.Shutdown()
		<-done
	})
	clockOffset := new(atomic.Int64)
	r, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort(srv.PacketConn.LocalAddr().String())},
		Now:     func() time.Time { return time.Now().Add(time.Duration(clockOffset.Load())) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return n, r, clockOffset
}
