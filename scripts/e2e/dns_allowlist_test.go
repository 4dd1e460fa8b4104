//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// serveDNSRecords serves the given records, in zone file format, on port 53 of the mail host. All other names return
// NXDOMAIN.
func (r *rig) serveDNSRecords(text ...string) {
	r.t.Helper()
	var records []dns.RR
	for _, s := range text {
		rr, err := dns.NewRR(s)
		if err != nil {
			r.t.Fatal(err)
		}
		records = append(records, rr)
	}

	r.serveLocalDNS(dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		reply.Rcode = dns.RcodeNameError
		for _, rr := range records {
			if !strings.EqualFold(rr.Header().Name, q.Question[0].Name) {
				continue
			}
			reply.Rcode = dns.RcodeSuccess
			if rr.Header().Rrtype == q.Question[0].Qtype {
				reply.Answer = append(reply.Answer, rr)
			}
		}
		_ = w.WriteMsg(reply)
	}))
}

// providerAllowlistConfig allowlists one provider by its SPF record and one by its domain.
const providerAllowlistConfig = `big_senders: false
allow: ["spf:google.example", "domain:yahoo.example"]
dns: {resolvers: [127.0.0.1]}
`

// TestLargeProvidersAreAllowlistedBySPFAndDomain has three hosts try many unknown recipients. Two belong to large
// providers, one allowlisted by its SPF record (like Google) and one by forward-confirmed reverse DNS (like Yahoo).
// They are not blocked automatically, the why command explains this, and an operator can still block them. The third
// host has an unconfirmed PTR record in the provider's domain and is blocked.
func TestLargeProvidersAreAllowlistedBySPFAndDomain(t *testing.T) {
	src := lab.Sources(lab.Attack4, 3)
	google := src[0]
	yahoo := src[1]
	impostor := src[2]
	reverse := func(a netip.Addr) string {
		s, err := dns.ReverseAddr(a.String())
		if err != nil {
			t.Fatal(err)
		}
		return s
	}

	// With the error delay, the 500 unknown recipients of each provider would take four minutes.
	options := lab.Options{Resolver: "127.0.0.1", Main: map[string]string{"smtpd_error_sleep_time": "0"}}
	r := newRig(t, options, providerAllowlistConfig)
	r.serveDNSRecords(
		`google.example. 300 IN TXT "v=spf1 include:_netblocks.google.example ~all"`,
		`_netblocks.google.example. 300 IN TXT "v=spf1 ip4:`+google.String()+`/32 ip6:2001:db8:60::/48 ~all"`,
		reverse(yahoo)+" 300 IN PTR sonic1.mail.yahoo.example.",
		"sonic1.mail.yahoo.example. 300 IN A "+yahoo.String(),
		reverse(impostor)+" 300 IN PTR sonic2.mail.yahoo.example.",
	)
	r.start()
	r.eventually("the SPF record is known", func() bool {
		s := r.status()
		return len(s.Senders) == 2 && s.Senders[0].Ranges > 0
	})

	// All three hosts try unknown recipients, and the impostor is blocked.
	for _, a := range []netip.Addr{google, yahoo} {
		o := lab.DictionaryOptions{Talk: longTimeouts, Recipients: 500, PerSession: 50}
		got := r.runDictionaryAttack(a, mxAddr, o)
		if got.Rejected < 500 {
			t.Fatalf("%s had %d recipients rejected, want 500: %+v", a, got.Rejected, got)
		}
		if got.Blocked() {
			t.Fatalf("%s was blocked during its sessions, want no block: %+v", a, got)
		}
	}
	r.runDictionaryAttack(impostor, mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30, PerSession: 15})
	r.awaitBlock(impostor)
	r.awaitLogRead()

	// The providers can still deliver.
	for a, rule := range map[netip.Addr]string{google: "spf:google.example", yahoo: "domain:yahoo.example"} {
		w := r.why(a)
		if w.Decision.Drop {
			t.Errorf("%s is blocked although it is allowlisted by %s", a, rule)
		}
		expectContains(t, "why", w.Words,
			"would be blocked because its score has reached the threshold (500 unknown recipients",
			"allowlisted by "+rule)
		r.expectDelivery(a, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	}
	expectContains(t, "allow list", r.mustCtl("allow", "list"), "domain:yahoo.example", "1 IP address verified")

	// A verified address is allowlisted right after a restart, before any DNS query.
	r.mustStop()
	r.start()
	if w := r.why(yahoo); w.Decision.Rule != "sender_allow" {
		t.Errorf("after a restart, the rule is %q, want sender_allow: %s", w.Decision.Rule, w.Words)
	}

	// A manual block takes precedence.
	r.mustCtl("block", yahoo.String(), "--reason", "compromised host")
	if !r.connectTimesOut(yahoo, mxAddr) {
		t.Error("a manual block of the allowlisted host is not enforced")
	}
}
