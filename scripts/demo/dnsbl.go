//go:build linux

package main

import (
	"net"
	"net/netip"
	"strings"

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
		// The entry for 198.18.250.7 is 7.250.18.198.bl.example.net.
		reversed, _ := dns.ReverseAddr(a.String())
		listedNames[strings.TrimSuffix(reversed, "in-addr.arpa.")+dnsblZone+"."] = true
	}

	respond := func(w dns.ResponseWriter, query *dns.Msg) {
		question := query.Question[0]
		reply := new(dns.Msg).SetReply(query)
		switch {
		case !listedNames[question.Name]:
			reply.Rcode = dns.RcodeNameError
		case question.Qtype == dns.TypeA:
			record, _ := dns.NewRR(question.Name + " 60 IN A 127.0.0.2")
			reply.Answer = []dns.RR{record}
		}
		_ = w.WriteMsg(reply)
	}

	server := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(respond)}
	go func() { _ = server.ActivateAndServe() }()
}
