//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// The clients that the DNSBLs of serveLookupZones list.
var (
	listedClient4 = netip.MustParseAddr("198.18.0.1")
	listedClient6 = netip.MustParseAddr("2001:db8:bad::1")
)

// lookupRecords returns the type and data of each record that answers a question. Some contain control characters.
func lookupRecords(question dns.Question) []string {
	name, qtype := question.Name, question.Qtype
	labels := dns.SplitDomainName(name)
	client, addrLabels := parseReversedAddr(labels)
	zone := strings.Join(labels[addrLabels:], ".")
	isListed := client == listedClient4 || client == listedClient6
	isTestEntry := addrLabels > 0 && client.Unmap() == netip.MustParseAddr("127.0.0.2")

	switch {
	case zone == "dead.example.net":
		return nil
	case qtype == dns.TypeA && isTestEntry && zone == "list.dnswl.org":
		return []string{"A 127.0.10.0"}
	case qtype == dns.TypeA && isTestEntry:
		return []string{"A 127.0.0.2"}
	case qtype == dns.TypeA && isListed && zone == "zen.spamhaus.org":
		return []string{"A 127.0.0.2", "A 127.0.0.4", "A 127.0.0.10"}
	case qtype == dns.TypeTXT && isListed && zone == "zen.spamhaus.org":
		return []string{`TXT "see \"here\" \027[31m\010x"`}
	case qtype == dns.TypeA && isListed && zone == "list.dnswl.org":
		return []string{"A 127.0.5.1"}
	case qtype == dns.TypePTR && name == "1.0.18.198.in-addr.arpa.":
		return []string{"PTR mail.example.net.", `PTR evil\027name.example.org.`}
	case qtype == dns.TypeA && name == "mail.example.net.":
		return []string{"A 198.18.0.1"}
	}
	return nil
}

// serveLookupZones serves lookupRecords on port 53 of the mail host.
func (r *rig) serveLookupZones() {
	r.serveLocalDNS(dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		for _, record := range lookupRecords(q.Question[0]) {
			rr, err := dns.NewRR(q.Question[0].Name + " 60 IN " + record)
			if err != nil {
				r.t.Errorf("parse the record %q: %v", record, err)
				break
			}
			reply.Answer = append(reply.Answer, rr)
		}

		if len(reply.Answer) == 0 {
			reply.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(reply)
	}))
}

// TestLookupReportsEachDNSBLResult checks that the lookup command shows and explains the result of each DNSBL, escapes
// untrusted DNS text, and distinguishes prefixes and private addresses from addresses that can be looked up.
func TestLookupReportsEachDNSBLResult(t *testing.T) {
	r := newRig(t, lab.Options{}, `allow: ["domain:example.net"]
dns:
  resolvers: [127.0.0.1]
  lists:
    - {zone: zen.spamhaus.org}
    - {zone: list.dnswl.org}
    - {zone: psbl.surriel.com}
    - {zone: dead.example.net, codes: {"127.0.0.2": 20}}
`)
	r.serveLookupZones()
	r.start()
	r.eventually("the DNSBLs are tested", func() bool {
		lists := r.status().DNS.Lists
		zen, dead := lists[0], lists[3]
		return zen.IPv4 == "ok" && zen.IPv6 == "ok" && dead.IPv4 == "suspended"
	})
	r.eventually("the address is allowlisted by its verified host name", func() bool {
		return strings.Contains(r.mustCtl("lookup", "198.18.0.1"), "is not blocked: it is allowlisted by")
	})

	// The points are the built-in ones of these DNSBLs.
	const unlistedClient = "198.18.0.9"
	wantByQuery := map[string][]string{
		"198.18.0.1": {
			"client     198.18.0.1, looked up by ",
			"allowlist  domain:example.net",
			"mail.example.net, verified",
			`"evil\027name.example.org", NOT verified`,
			"zen.spamhaus.org: LISTED, 127.0.0.2 127.0.0.4 127.0.0.10 (SBL, XBL, PBL), +140 points",
			`"see \"here\" \x1b[31m\nx"`,
			"see https://check.spamhaus.org/results/?query=198.18.0.1",
			"list.dnswl.org: allowlisted, 127.0.5.1 (DNSWL low), -20 points",
			"psbl.surriel.com: not listed",
			"dead.example.net: no result: suspended: the list's test entry 127.0.0.2 is not listed",
			"total      +120 points (block threshold 100)",
		},
		"::ffff:198.18.0.1": {
			"client     198.18.0.1, looked up by ",
			"status     198.18.0.1 is not blocked: it is allowlisted by domain:example.net",
			"(SBL, XBL, PBL)",
		},
		"2001:db8:bad::1": {
			"PTR        none",
			"(SBL, XBL, PBL)",
			"query=2001:db8:bad::1",
			"dead.example.net: not queried (no IPv6 support)",
		},
		unlistedClient: {"zen.spamhaus.org: not listed"},
		"10.0.0.1":     {"allowlist  private range", "no DNSBL was queried: none of them covers this IP address"},
	}
	for query, want := range wantByQuery {
		out := r.mustCtl("lookup", query)
		expectContains(t, "lookup "+query, out, want...)
		expectLacks(t, "lookup "+query, out, "\x1b", "\x07", "\r")
		if query == unlistedClient {
			expectLacks(t, "lookup of a client without points", out, "\ntotal ")
		}
	}

	// Anything other than a single IP address is a usage error.
	const exitUsage = 2
	for query, want := range map[string]string{
		"198.18.0.0/24": "not a single IP address",
		"2001:db8::/64": "not a single IP address",
		"192.0.2.300":   "invalid IP address",
		"fe80::1%eth0":  "has an IPv6 zone",
		"":              "invalid IP address",
	} {
		out, code := r.ctl("lookup", query)
		if code != exitUsage {
			t.Errorf("lookup %q: exit code %d, want %d", query, code, exitUsage)
		}
		expectContains(t, "lookup "+query, out, want, "hint: ")
	}
}
