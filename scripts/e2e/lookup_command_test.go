//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestLookupReportsEachDNSBLResult checks that the lookup command shows and explains the result of each DNSBL, escapes
// untrusted DNS text, and distinguishes prefixes and private addresses from addresses that can be looked up.
func TestLookupReportsEachDNSBLResult(t *testing.T) {
	r := newRig(t, lab.Options{}, `allow: ["domain:example.net"]
dns:
  resolvers: [127.0.0.1]
  lists: [{zone: zen.spamhaus.org}, {zone: list.dnswl.org}, {zone: psbl.surriel.com}, {zone: dead.example.net, codes: {"127.0.0.2": 20}}]
`)
	bad4 := netip.MustParseAddr("198.18.0.1")
	bad6 := netip.MustParseAddr("2001:db8:bad::1")
	r.serveLocalDNS(dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		name := q.Question[0].Name
		labels := dns.SplitDomainName(name)
		a, n := parseReversedAddr(labels)
		zone := strings.Join(labels[n:], ".")
		respond := func(list ...string) {
			for _, s := range list {
				rr, err := dns.NewRR(name + " 60 IN " + s)
				if err != nil {
					t.Error(err)
					return
				}
				m.Answer = append(m.Answer, rr)
			}
		}
		bad := a == bad4 || a == bad6
		switch what := q.Question[0].Qtype; {
		case zone == "dead.example.net":
		case what == dns.TypeA && n > 0 && a.Unmap() == netip.MustParseAddr("127.0.0.2"):
			respond(map[bool]string{true: "A 127.0.10.0", false: "A 127.0.0.2"}[zone == "list.dnswl.org"])
		case what == dns.TypeA && bad && zone == "zen.spamhaus.org":
			respond("A 127.0.0.2", "A 127.0.0.4", "A 127.0.0.10")
		case what == dns.TypeTXT && bad && zone == "zen.spamhaus.org":
			respond(`TXT "see \"here\" \027[31m\010x"`)
		case what == dns.TypeA && bad && zone == "list.dnswl.org":
			respond("A 127.0.5.1")
		case what == dns.TypePTR && name == "1.0.18.198.in-addr.arpa.":
			respond("PTR mail.example.net.", `PTR evil\027name.example.org.`)
		case what == dns.TypeA && name == "mail.example.net.":
			respond("A 198.18.0.1")
		}
		if len(m.Answer) == 0 {
			m.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(m)
	}))
	r.start()
	r.eventually("the DNSBLs are tested", func() bool {
		l := r.status().DNS.Lists
		return l[0].IPv4 == "ok" && l[0].IPv6 == "ok" && l[3].IPv4 == "suspended"
	})
	r.eventually("the address is allowlisted by its verified host name", func() bool {
		return strings.Contains(r.mustCtl("lookup", "198.18.0.1"), "is not blocked: allowlisted by")
	})
	for query, want := range map[string][]string{
		"198.18.0.1": {
			"client     198.18.0.1, looked up by ", "allowlist  domain:example.net", "mail.example.net, forward-confirmed", `"evil\027name.example.org", NOT forward-confirmed`,
			"zen.spamhaus.org: LISTED, 127.0.0.2 127.0.0.4 127.0.0.10 (SBL, XBL, PBL), +140 points", `"see \"here\" \x1b[31m\nx"`, "see https://check.spamhaus.org/results/?query=198.18.0.1",
			"list.dnswl.org: allowlisted, 127.0.5.1 (DNSWL low), -20 points", "psbl.surriel.com: not listed", "dead.example.net: no result: suspended: the list's test entry 127.0.0.2 is not listed", "total      +120 points (block threshold 100)",
		},
		"::ffff:198.18.0.1": {"client     198.18.0.1, looked up by ", "status     198.18.0.1 is not blocked: allowlisted by domain:example.net", "(SBL, XBL, PBL)"},
		"2001:db8:bad::1":   {"PTR        none", "(SBL, XBL, PBL)", "query=2001:db8:bad::1", "dead.example.net: not queried (no IPv6 support)"},
		"198.18.0.9":        {"zen.spamhaus.org: not listed"},
		"10.0.0.1":          {"allowlist  private range", "no DNSBL was queried: none of them covers this IP address"},
	} {
		out := r.mustCtl("lookup", query)
		for _, s := range want {
			if !strings.Contains(out, s) {
				t.Errorf("%s: %q is missing in\n%s", query, s, out)
			}
		}
		if query == "198.18.0.9" && strings.Contains(out, "\ntotal ") {
			t.Errorf("%s: a total is printed for a client without points:\n%s", query, out)
		}
		if strings.ContainsAny(out, "\x1b\x07\r") {
			t.Errorf("%s: untrusted text is not escaped: %q", query, out)
		}
	}
	for query, want := range map[string]string{
		"198.18.0.0/24": "not a single IP address", "2001:db8::/64": "not a single IP address", "192.0.2.300": "invalid IP address", "fe80::1%eth0": "has an IPv6 zone", "": "invalid IP address",
	} {
		if out, code := r.ctl("lookup", query); code != 2 || !strings.Contains(out, want) || !strings.Contains(out, "hint: ") {
			t.Errorf("%q: exit %d, %s", query, code, out)
		}
	}
}
