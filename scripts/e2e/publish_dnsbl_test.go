//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// queryDNS sends a query to a DNS server on the mail host and returns the response.
func (r *rig) queryDNS(at, network, name string, qtype uint16) *dns.Msg {
	r.t.Helper()
	c, err := r.topology.MX[0].DialDNS(r.t.Context(), network, at)
	if err != nil {
		r.t.Fatal(err)
	}
	defer c.Close()
	client := dns.Client{Net: network, Timeout: 10 * time.Second}
	m, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(name, qtype), &dns.Conn{Conn: c})
	if err != nil {
		r.t.Fatalf("%s %s: %v", network, name, err)
	}
	return m
}

// TestBlocklistIsPublishedAsDNSBL checks that the agent serves its blocklist as an RFC 5782 DNSBL. A Postfix on an
// exempt address queries it through unbound and rejects the clients that the filter would drop. An unblock removes the
// listing, and nothing is listed while the filter is off.
func TestBlocklistIsPublishedAsDNSBL(t *testing.T) {
	r := newRig(t, postfixWithDNSBL("bl.mx.example"), "big_senders: false\nexempt: ["+lab.MX4.String()+"]\ndns: {resolvers: [127.0.0.1], publish: {listen: \"127.0.0.1:5353\", zone: bl.mx.example}}\n")
	root := requireRootFS(t, lab.KindDNS)
	zone := netip.MustParseAddrPort("127.0.0.1:5353")
	if _, err := lab.StartUnbound(t.Context(), r.topology.MX[0], root, r.dir, netip.MustParseAddr("127.0.0.1"), map[string]netip.AddrPort{"bl.mx.example": zone}, zone); err != nil {
		t.Fatal(err)
	}
	r.start()
	ctx := t.Context()
	src := lab.Sources(lab.Attack4, 3)
	at := func(a netip.Addr) string {
		b := a.As4()
		return fmt.Sprintf("%d.%d.%d.%d.bl.mx.example.", b[3], b[2], b[1], b[0])
	}
	// Block one address automatically and one IPv6 network manually.
	lab.RunDictionaryAttack(ctx, r.topology.Net, src[0], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30, PerSession: 15})
	r.awaitBlock(src[0])
	r.mustCtl("block", "2001:db8:66::/64")
	// smtpd caches DNSBL results for its lifetime, so also block an address that it has not looked up yet.
	r.mustCtl("block", src[2].String(), "--for", "1h")

	for _, network := range []string{"udp", "tcp"} {
		for _, server := range []string{"127.0.0.1:5353", "127.0.0.1:53"} {
			m := r.queryDNS(server, network, at(src[0]), dns.TypeA)
			if len(m.Answer) != 1 || m.Answer[0].(*dns.A).A.String() != "127.0.0.3" {
				t.Errorf("%s %s: %v", server, network, m)
			}
			m = r.queryDNS(server, network, at(src[0]), dns.TypeTXT)
			if len(m.Answer) != 1 || !strings.Contains(m.Answer[0].String(), "dictionary, until ") {
				t.Errorf("%s %s: %v", server, network, m)
			}
			m = r.queryDNS(server, network, at(src[1]), dns.TypeA)
			if m.Rcode != dns.RcodeNameError || len(m.Answer) != 0 {
				t.Errorf("%s %s: %v", server, network, m)
			}
		}
	}
	// Check the output that an operator would see with dig.
	for args, want := range map[string]string{
		"+short " + at(src[0]) + " A":        "127.0.0.3",
		"+short +tcp " + at(src[0]) + " TXT": "dictionary, until ",
		"+short bl.mx.example. SOA":          "bl.mx.example. ",
		at(src[1]) + " A":                    "status: NXDOMAIN",
		"+short 2.0.0.127.bl.mx.example. A":  "127.0.0.2",
	} {
		output, err := lab.Dig(r.topology.MX[0], root, append([]string{"-r", "@127.0.0.1", "-p", "5353", "+timeout=10"}, strings.Fields(args)...)...)
		if err != nil || !strings.Contains(output, want) {
			t.Errorf("dig %s printed %q, want %q: %v", args, output, want, err)
		}
	}
	res := lab.SendLegitimateMail(ctx, r.topology.Net, src[2], mxAddr, lab.LegitimateOptions{Messages: 1})
	if res.Accepted != 0 || !strings.Contains(res.Last, "blocked using bl.mx.example") || !strings.Contains(res.Last, "manual, until") {
		t.Errorf("Postfix does not use it: %+v", res)
	}
	if res := lab.SendLegitimateMail(ctx, r.topology.Net, src[1], mxAddr, lab.LegitimateOptions{Messages: 1}); res.Accepted != 1 {
		t.Errorf("%+v", res)
	}

	// Check the test entries of RFC 5782 section 5, and the blocked IPv6 network.
	for name, listed := range map[string]bool{
		"2.0.0.127": true, "1.0.0.127": false, "2.0.0.0.0.0.f.7.f.f.f.f.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0": true, "1.0.0.0.0.0.f.7.f.f.f.f.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0": false,
		"5.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.6.6.0.0.8.b.d.0.1.0.0.2": true, "5.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.7.6.0.0.8.b.d.0.1.0.0.2": false,
	} {
		if m := r.queryDNS("127.0.0.1:53", "udp", name+".bl.mx.example.", dns.TypeA); listed != (len(m.Answer) == 1) || !listed && m.Rcode != dns.RcodeNameError {
			t.Errorf("%s: %v", name, m)
		}
	}

	r.mustCtl("off", "--reason", "test")
	if m := r.queryDNS("127.0.0.1:5353", "udp", at(src[0]), dns.TypeA); m.Rcode != dns.RcodeNameError {
		t.Errorf("listed while filtering is off: %v", m)
	}
	r.mustCtl("on")
	if m := r.queryDNS("127.0.0.1:5353", "udp", at(src[0]), dns.TypeA); len(m.Answer) != 1 {
		t.Errorf("not listed when it is on again: %v", m)
	}
	r.mustCtl("unblock", src[0].String())
	if m := r.queryDNS("127.0.0.1:5353", "udp", at(src[0]), dns.TypeA); m.Rcode != dns.RcodeNameError {
		t.Errorf("listed after an unblock: %v", m)
	}
	if s := r.status(); s.Publish == nil || s.Publish.Listed < 5 || s.Publish.Listen != "127.0.0.1:5353" {
		t.Errorf("%+v", s.Publish)
	}
}
