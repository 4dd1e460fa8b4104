//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// queryDNS sends a query to a DNS server on the mail host and returns the response.
func (r *rig) queryDNS(at, network, name string, qtype uint16) *dns.Msg {
	r.t.Helper()
	conn, err := r.topology.MX[0].DialDNS(r.t.Context(), network, at)
	if err != nil {
		r.t.Fatal(err)
	}
	defer conn.Close()

	client := dns.Client{Net: network, Timeout: waitTimeout} // a query may have to wait for the agent to restart
	reply, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(name, qtype), &dns.Conn{Conn: conn})
	if err != nil {
		r.t.Fatalf("query %s over %s: %v", name, network, err)
	}
	return reply
}

// The addresses of the agent's DNS server, and of the resolver in front of it.
const (
	publishAddr = "127.0.0.1:5353"
	unboundAddr = "127.0.0.1:53"
)

// startUnbound starts a resolver on the mail host that forwards its queries for zone to the agent.
func (r *rig) startUnbound(zone string) {
	r.t.Helper()
	root := requireRootFS(r.t, lab.KindDNS)
	listen := netip.MustParseAddrPort(unboundAddr).Addr()
	agent := netip.MustParseAddrPort(publishAddr)
	zones := map[string]netip.AddrPort{zone: agent}
	_, err := lab.StartUnbound(r.t.Context(), r.host, root, r.dir, listen, zones, agent)
	mustSucceed(r.t, err)
}

// expectListing checks over UDP that a server has exactly one A record for name.
func (r *rig) expectListing(when, server, name string) {
	r.t.Helper()
	reply := r.queryDNS(server, "udp", name, dns.TypeA)
	if len(reply.Answer) != 1 {
		r.t.Errorf("%s: want one A record for %s, got:\n%v", when, name, reply)
	}
}

// expectNoListing checks over UDP that name does not exist on a server.
func (r *rig) expectNoListing(when, server, name string) {
	r.t.Helper()
	reply := r.queryDNS(server, "udp", name, dns.TypeA)
	if reply.Rcode != dns.RcodeNameError || len(reply.Answer) != 0 {
		r.t.Errorf("%s: want NXDOMAIN for %s, got:\n%v", when, name, reply)
	}
}

// publishedName returns the name of an IPv4 address in the zone bl.mx.example.
func publishedName(a netip.Addr) string {
	b := a.As4()
	return fmt.Sprintf("%d.%d.%d.%d.bl.mx.example.", b[3], b[2], b[1], b[0])
}

// TestBlocklistIsPublishedAsDNSBL checks that the agent serves its blocklist as an RFC 5782 DNSBL. A Postfix on an
// exempt address queries it through unbound and rejects the clients that the filter would drop. An unblock removes the
// listing, and nothing is listed while the filter is off.
func TestBlocklistIsPublishedAsDNSBL(t *testing.T) {
	r := newRig(t, postfixWithDNSBL("bl.mx.example"), `big_senders: false
exempt: [`+lab.MX4.String()+`]
dns: {resolvers: [127.0.0.1], publish: {listen: "`+publishAddr+`", zone: bl.mx.example}}
`)
	r.startUnbound("bl.mx.example")
	r.start()
	src := lab.Sources(lab.Attack4, 3)
	attacker := src[0]
	unlisted := src[1]
	manual := src[2]

	// Block one address automatically and one IPv6 network manually. smtpd caches DNSBL results for its lifetime, so
	// also block an address that it has not looked up yet.
	r.runDictionaryAttack(attacker, mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30, PerSession: 15})
	r.awaitBlock(attacker)
	r.mustCtl("block", "2001:db8:66::/64")
	r.mustCtl("block", manual.String(), "--for", "1h")
	r.expectPublishedRecords(publishedName(attacker), publishedName(unlisted))

	// Postfix uses the zone.
	got := r.sendMail(manual, mxAddr, lab.LegitimateOptions{Messages: 1})
	if got.Accepted != 0 {
		t.Errorf("Postfix accepted mail from a listed client: %+v", got)
	}
	expectContains(t, "Postfix's reply", got.Last, "blocked using bl.mx.example", "manual, until")
	r.expectDelivery(unlisted, mxAddr, lab.LegitimateOptions{Messages: 1})

	// Check the test entries of RFC 5782 section 5, and the blocked IPv6 network.
	for _, name := range []string{
		"2.0.0.127", // 127.0.0.2
		"2.0.0.0.0.0.f.7.f.f.f.f.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0", // ::ffff:127.0.0.2
		"5.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.6.6.0.0.8.b.d.0.1.0.0.2", // 2001:db8:66::25
	} {
		r.expectListing("through unbound", unboundAddr, name+".bl.mx.example.")
	}
	for _, name := range []string{
		"1.0.0.127", // 127.0.0.1
		"1.0.0.0.0.0.f.7.f.f.f.f.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0", // ::ffff:127.0.0.1
		"5.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.7.6.0.0.8.b.d.0.1.0.0.2", // 2001:db8:67::25
	} {
		r.expectNoListing("through unbound", unboundAddr, name+".bl.mx.example.")
	}

	// The zone follows the filter.
	r.mustCtl("off", "--reason", "test")
	r.expectNoListing("after off", publishAddr, publishedName(attacker))
	r.mustCtl("on")
	r.expectListing("after on", publishAddr, publishedName(attacker))
	r.mustCtl("unblock", attacker.String())
	r.expectNoListing("after an unblock", publishAddr, publishedName(attacker))

	if p := r.status().Publish; p == nil || p.Listed < 5 || p.Listen != publishAddr {
		t.Errorf("the status of the zone is %+v, want at least 5 listed answers on %s", p, publishAddr)
	}
}

// expectPublishedRecords checks the records for the names of a dictionary attacker and of an unlisted client. The
// address 127.0.0.3 stands for a dictionary attack.
func (r *rig) expectPublishedRecords(attacker, unlisted string) {
	t := r.t
	for _, network := range []string{"udp", "tcp"} {
		for _, server := range []string{publishAddr, unboundAddr} {
			reply := r.queryDNS(server, network, attacker, dns.TypeA)
			if len(reply.Answer) != 1 || reply.Answer[0].(*dns.A).A.String() != "127.0.0.3" {
				t.Errorf("%s over %s: want the A record 127.0.0.3, got:\n%v", server, network, reply)
			}

			reply = r.queryDNS(server, network, attacker, dns.TypeTXT)
			if len(reply.Answer) != 1 || !strings.Contains(reply.Answer[0].String(), "dictionary, until ") {
				t.Errorf("%s over %s: want a TXT record with the cause, got:\n%v", server, network, reply)
			}

			reply = r.queryDNS(server, network, unlisted, dns.TypeA)
			if reply.Rcode != dns.RcodeNameError || len(reply.Answer) != 0 {
				t.Errorf("%s over %s: want NXDOMAIN, got:\n%v", server, network, reply)
			}
		}
	}

	// Check the output that an operator would see with dig.
	root := requireRootFS(t, lab.KindDNS)
	for query, want := range map[string]string{
		"+short " + attacker + " A":         "127.0.0.3",
		"+short +tcp " + attacker + " TXT":  "dictionary, until ",
		"+short bl.mx.example. SOA":         "bl.mx.example. ",
		unlisted + " A":                     "status: NXDOMAIN",
		"+short 2.0.0.127.bl.mx.example. A": "127.0.0.2",
	} {
		output, err := lab.Dig(r.host, root, strings.Fields("-r @127.0.0.1 -p 5353 +timeout=10 "+query)...)
		if err != nil {
			t.Errorf("dig %s: %v", query, err)
		}
		expectContains(t, "dig "+query, output, want)
	}
}
