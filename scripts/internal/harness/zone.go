//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// VerifiedName returns the lines of a zone file that give an address a forward-confirmed name.
func VerifiedName(addr netip.Addr, name string) string {
	addrType := "A"
	if addr.Is6() {
		addrType = "AAAA"
	}
	reverse, _ := dns.ReverseAddr(addr.String())
	return fmt.Sprintf("%s PTR %s\n%[2]s %s %s\n", reverse, name, addrType, addr)
}

// ServeZone answers DNS queries at lab.Router4 until ctx ends. Each line of zone is a record, as in a zone file.
func ServeZone(ctx context.Context, router *lab.Host, zone string) error {
	records := map[string][]dns.RR{}
	for line := range strings.Lines(zone) {
		record, err := dns.NewRR(line)
		if err != nil {
			return err
		}
		name := record.Header().Name
		records[name] = append(records[name], record)
	}

	// An unknown name gets NXDOMAIN. A known name without a record of the requested type gets an empty answer.
	handler := func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
		reply.RecursionAvailable = true
		for _, record := range records[strings.ToLower(query.Question[0].Name)] {
			reply.Rcode = dns.RcodeSuccess
			if record.Header().Rrtype == query.Question[0].Qtype {
				reply.Answer = append(reply.Answer, record)
			}
		}
		_ = w.WriteMsg(reply) // the client may have given up
	}

	conn, err := router.ListenPacket(ctx, lab.Router4.String()+":53")
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	go func() { _ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(handler)) }()
	return nil
}
