//go:build linux

package lab

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/miekg/dns"
)

// nxdomainResolver is a running DNS server that answers nearly every query with NXDOMAIN.
type nxdomainResolver struct {
	server *dns.Server
	done   chan struct{}
}

// Stop shuts the resolver down. It is safe to call more than once.
func (s *nxdomainResolver) Stop() error {
	_ = s.server.Shutdown() // fails only if the server has already stopped
	<-s.done
	return nil
}

// StartNXDomainResolver starts a resolver that immediately answers queries with NXDOMAIN, on UDP port 53 of the given
// address. Without a resolver, PTR lookups would wait for their timeout, which rarely happens on a real mail host. The
// only record is Google's SPF record, because the agent warns about a resolver that knows no provider. Lab.Close stops
// the resolver.
func (h *Host) StartNXDomainResolver(ctx context.Context, at netip.Addr) error {
	conn, err := h.ListenPacket(ctx, netip.AddrPortFrom(at, 53).String())
	if err != nil {
		return fmt.Errorf("listen for DNS: %w", err)
	}

	started := make(chan struct{})
	s := &nxdomainResolver{
		done: make(chan struct{}),
		server: &dns.Server{
			PacketConn:        conn,
			NotifyStartedFunc: func() { close(started) },
			Handler:           dns.HandlerFunc(answerNXDomain),
		},
	}
	go func() {
		_ = s.server.ActivateAndServe()
		close(s.done)
	}()
	<-started

	if err := h.lab.stopOnClose(s); err != nil {
		_ = s.Stop()
		return err
	}
	return nil
}

func answerNXDomain(w dns.ResponseWriter, q *dns.Msg) {
	reply := new(dns.Msg).SetRcode(q, dns.RcodeNameError)

	const name = "_spf.google.com."
	if len(q.Question) == 1 && q.Question[0].Qtype == dns.TypeTXT && dns.CanonicalName(q.Question[0].Name) == name {
		record, _ := dns.NewRR(name + ` 300 TXT "v=spf1 ip4:74.125.0.0/16 ip4:209.85.128.0/17 ~all"`)
		reply.Rcode = dns.RcodeSuccess
		reply.Answer = []dns.RR{record}
	}
	_ = w.WriteMsg(reply)
}
