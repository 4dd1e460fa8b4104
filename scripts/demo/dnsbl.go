//go:build linux

package main

import (
	"net"
	"net/netip"

	"github.com/miekg/dns"
)

// dnsblZone is the DNSBL that the demo's MTAs use to reject clients. listedAddr is the client that it lists.
const dnsblZone = "bl.example.net"

var listedAddr = netip.MustParseAddr("198.18.250.7")

// serveDNS answers DNS queries until the demo ends. Only two names exist: the DNSBL entry for listedAddr and the test
// entry that RFC 5782 requires.
func serveDNS(pc net.PacketConn) {
	listedNames := map[string]bool{}
	for _, a := range []netip.Addr{listedAddr, netip.MustParseAddr("127.0.0.2")} {
		name, _ := dns.ReverseAddr(a.String())
		listedNames[name[:len(name)-len("in-addr.arpa.")]+dnsblZone+"."] = true
	}
	s := &dns.Server{
		PacketConn: pc,
		Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			m := new(dns.Msg).SetReply(q)
			switch name := q.Question[0].Name; {
			case !listedNames[name]:
				m.Rcode = dns.RcodeNameError
			case q.Question[0].Qtype == dns.TypeA:
				rr, _ := dns.NewRR(name + " 60 IN A 127.0.0.2")
				m.Answer = []dns.RR{rr}
			}
			_ = w.WriteMsg(m)
		}),
	}
	go func() { _ = s.ActivateAndServe() }()
}
