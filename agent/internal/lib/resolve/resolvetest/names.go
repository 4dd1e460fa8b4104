// Package resolvetest has a DNS server for tests.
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

// Names is a DNS server on loopback. Names without a record do not exist. For names in silent it sends no answer.
type Names struct {
	mu     sync.Mutex
	rr     map[string]string // "NAME TYPE" -> record data
	silent map[string]bool   // names
	asked  map[string]int
}

// Set gives a name a record.
func (n *Names) Set(name, qtype, data string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rr[name+" "+qtype] = data
	delete(n.silent, name)
}

// Hush makes the server ignore queries for a name.
func (n *Names) Hush(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silent[name] = true
}

// Asked returns how often it was asked for a name, or for all of them if name is empty.
func (n *Names) Asked(name string) (times int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for asked, x := range n.asked {
		if name == "" || name == asked {
			times += x
		}
	}
	return times
}

func (n *Names) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	name := strings.ToLower(q.Question[0].Name)
	n.mu.Lock()
	n.asked[name]++
	data, silent := n.rr[name+" "+dns.TypeToString[q.Question[0].Qtype]], n.silent[name]
	exists := false
	for k := range n.rr {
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

// Reverse returns the name below which an address has its PTR record.
func Reverse(t testing.TB, a string) string {
	t.Helper()
	s, err := dns.ReverseAddr(a)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Serve starts the server. It returns a resolver that asks it, and whose clock can be set ahead.
func Serve(t testing.TB) (*Names, *resolve.Resolver, *atomic.Int64) {
	t.Helper()
	n := &Names{rr: map[string]string{}, silent: map[string]bool{}, asked: map[string]int{}}
	up := make(chan struct{})
	srv := &dns.Server{Addr: "127.0.0.1:0", Net: "udp", Handler: n, NotifyStartedFunc: func() { close(up) }}
	done := make(chan error, 1)
	go func() { done <- srv.ListenAndServe() }()
	select {
	case <-up:
	case err := <-done:
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = srv.Shutdown(); <-done })
	ahead := new(atomic.Int64)
	r, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort(srv.PacketConn.LocalAddr().String())},
		Now:     func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return n, r, ahead
}
