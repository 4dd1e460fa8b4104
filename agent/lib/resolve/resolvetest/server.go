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

	"github.com/mxshield/mxshield/agent/lib/resolve"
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
func (s *Server) Set(name, qtype, data string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records[name+" "+qtype] = data
	delete(s.dropped, name)
}

// DropQueries makes the server ignore queries for a name.
func (s *Server) DropQueries(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped[name] = true
}

// QueryCount returns the number of queries for a name, or for all names if name is empty.
func (s *Server) QueryCount(name string) (times int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for queried, count := range s.queries {
		if name == "" || name == queried {
			times += count
		}
	}
	return times
}

// ServeDNS implements dns.Handler.
func (s *Server) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	name := strings.ToLower(q.Question[0].Name)
	qtype := dns.TypeToString[q.Question[0].Qtype]

	s.mu.Lock()
	s.queries[name]++
	data := s.records[name+" "+qtype]
	silent := s.dropped[name]
	exists := false
	for key := range s.records {
		exists = exists || strings.HasPrefix(key, name+" ")
	}
	s.mu.Unlock()

	if silent {
		return
	}

	reply := new(dns.Msg).SetReply(q)
	rr, err := dns.NewRR(fmt.Sprintf("%s 60 IN %s %s", name, qtype, data))
	if data != "" && err == nil {
		reply.Answer = []dns.RR{rr}
	} else if !exists {
		reply.Rcode = dns.RcodeNameError
	}
	_ = w.WriteMsg(reply)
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
	server := &Server{records: map[string]string{}, dropped: map[string]bool{}, queries: map[string]int{}}

	up := make(chan struct{})
	srv := &dns.Server{Addr: "127.0.0.1:0", Net: "udp", Handler: server, NotifyStartedFunc: func() { close(up) }}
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
	resolver, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort(srv.PacketConn.LocalAddr().String())},
		Now:     func() time.Time { return time.Now().Add(time.Duration(clockOffset.Load())) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(resolver.Close)
	return server, resolver, clockOffset
}

// Addr returns the address of the first server of r, such as the one that Serve has started.
func Addr(r *resolve.Resolver) netip.AddrPort { return r.Status().Servers[0].Server }
