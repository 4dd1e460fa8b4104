//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
)

// noResponse is a pseudo return code that makes dnsblHandler ignore the query.
const noResponse = "silent"

// serveDNSBLs serves DNSBLs on port 53 of the mail host. The function code returns a zone's return code for an address,
// or "" if it is not listed. Every zone has the test entry of RFC 5782.
func (r *rig) serveDNSBLs(code func(zone string, a netip.Addr) string) {
	r.t.Helper()
	r.serveLocalDNS(dnsblHandler(code))
}

// dnsblHandler returns a DNS handler that answers DNSBL queries with the result of code.
func dnsblHandler(code func(zone string, a netip.Addr) string) dns.Handler {
	return dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		name := q.Question[0].Name
		labels := dns.SplitDomainName(name)
		answer := ""
		if a, n := parseReversedAddr(labels); n > 0 && q.Question[0].Qtype == dns.TypeA {
			answer = code(strings.Join(labels[n:], "."), a)
			if answer == "" && a.Unmap() == netip.MustParseAddr("127.0.0.2") {
				answer = "127.0.0.2"
			}
		}
		if answer == noResponse {
			return
		}

		reply := new(dns.Msg).SetReply(q)
		reply.Authoritative = true
		if answer != "" {
			rr, _ := dns.NewRR(name + " 60 IN A " + answer)
			reply.Answer = []dns.RR{rr}
		} else {
			reply.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(reply)
	})
}

// serveLocalDNS serves h on 127.0.0.1:53 of the mail host.
func (r *rig) serveLocalDNS(h dns.Handler) {
	r.t.Helper()
	r.serveDNS("127.0.0.1:53", h)
}

// serveDNS serves h over UDP and TCP on the mail host until the test ends.
func (r *rig) serveDNS(at string, h dns.Handler) {
	r.t.Helper()
	udp, err := r.host.ListenPacket(r.t.Context(), at)
	if err != nil {
		r.t.Fatal(err)
	}
	tcp, err := r.host.Listen(r.t.Context(), at)
	if err != nil {
		r.t.Fatal(err)
	}

	for _, s := range []*dns.Server{{PacketConn: udp, Handler: h}, {Listener: tcp, Handler: h}} {
		started := make(chan struct{})
		done := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go func() {
			_ = s.ActivateAndServe()
			close(done)
		}()
		<-started
		r.t.Cleanup(func() {
			_ = s.Shutdown()
			<-done
		})
	}
}

// parseReversedAddr parses the IP address at the start of a DNSBL query name. It also returns the number of labels that
// the address takes up, or 0 if there is none.
func parseReversedAddr(labels []string) (a netip.Addr, n int) {
	if len(labels) > 32 {
		var b strings.Builder
		for i := range 32 {
			b.WriteString(labels[31-i])
			if i%4 == 3 && i < 31 {
				b.WriteByte(':')
			}
		}
		a, _ = netip.ParseAddr(b.String())
		return a, 32
	}

	if len(labels) > 4 {
		var err error
		if a, err = netip.ParseAddr(labels[3] + "." + labels[2] + "." + labels[1] + "." + labels[0]); err == nil {
			return a, 4
		}
	}
	return a, 0
}

const dnsblConfig = `dns:
  resolvers: [127.0.0.1]
  lists: [{zone: bl.example.net, codes: {"127.0.0.[2..254]": 60}}]
`

func postfixWithDNSBL(zone string) lab.Options {
	return lab.Options{
		Resolver: "127.0.0.1",
		Main:     map[string]string{"smtpd_client_restrictions": "permit_mynetworks, reject_rbl_client " + zone},
	}
}

// TestDNSBLReturningErrorCodeIsSuspended has Postfix reject all clients because it does not filter return codes and the
// DNSBL returns 127.255.255.254 for every address. The log shows only "blocked using", with no sign of the error. No
// client may be blocked, and status must report the problem.
func TestDNSBLReturningErrorCodeIsSuspended(t *testing.T) {
	r := newRig(t, postfixWithDNSBL("bl.example.net"), dnsblConfig)
	r.serveDNSBLs(func(string, netip.Addr) string { return "127.255.255.254" })
	r.start()

	src := lab.Sources(lab.Attack4, 5)
	for _, a := range src {
		got := r.runDictionaryAttack(a, mxAddr, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 30})
		if got.Rejected < 30 {
			t.Fatalf("Postfix rejected %d recipients, want 30: %+v", got.Rejected, got)
		}
	}
	r.eventually("the DNSBL is suspended and all sources are processed", func() bool {
		status := r.status().DNS
		if status == nil || status.Waiting != 0 {
			return false
		}
		return status.Asked >= 5 && status.Lists[0].IPv4 == "suspended"
	})
	r.awaitLogRead()

	// No client is blocked.
	s := r.status()
	if s.Events["dnsbl_reject"] < 150 {
		t.Fatalf("invalid test setup: only %d rejections in the log", s.Events["dnsbl_reject"])
	}
	if s.Blocks.Blocks != 0 {
		t.Errorf("blocked because of a DNSBL error:\n%s", r.mustCtl("list"))
	}

	r.expectNotBlocked("after DNSBL errors", src...)

	// The status reports the problem.
	expectContains(t, "warnings", strings.Join(s.Warnings, "\n"), "DNSBL bl.example.net has been suspended")
	list := s.DNS.Lists[0]
	expectContains(t, "the reason for the suspension", list.Reason, "127.255.255.254")
	if list.Hint == "" {
		t.Errorf("the suspended DNSBL has no hint: %+v", list)
	}
	expectContains(t, "status", r.mustCtl("status"), "bl.example.net: suspended")
}

// TestConfirmedDNSBLListingLeadsToBlock checks that a listing in a working DNSBL and the resulting Postfix rejections
// add up to a block. An unlisted client is not blocked, and a listing with enough points blocks a client at its first
// connection.
func TestConfirmedDNSBLListingLeadsToBlock(t *testing.T) {
	src := lab.Sources(lab.Attack4, 3)
	const heavyList = `{zone: heavy.example.net, codes: {"127.0.0.9": 100}}`
	config := strings.Replace(dnsblConfig, "lists: [", "lists: ["+heavyList+", ", 1)
	r := newRig(t, postfixWithDNSBL("bl.example.net"), config)
	r.serveDNSBLs(func(zone string, a netip.Addr) string {
		switch {
		case zone == "bl.example.net" && (a == src[0] || a == src[1]):
			return "127.0.0.4"
		case zone == "heavy.example.net" && a == src[2]:
			return "127.0.0.9"
		}
		return ""
	})
	r.start()

	// A 60-point listing and five rejections.
	r.guessRecipients(src[0], 5)
	w := r.awaitBlock(src[0])
	expectCause(t, w, block.DNSBL)
	expectScope(t, w, block.ScopeMX)
	expectContains(t, "why", w.Lists+w.Evidence.Words, "bl.example.net")
	r.expectDroppedOnlyOnMX(src[0])

	// A 100-point listing alone.
	r.sendMail(src[2], mxAddr, lab.LegitimateOptions{Messages: 1})
	w = r.awaitBlock(src[2])
	expectCause(t, w, block.DNSBL)
	expectContains(t, "evidence", w.Evidence.Words, "heavy.example.net +100")

	// A 60-point listing and one rejection score 80 points, below the threshold of 100.
	r.guessRecipients(src[1], 1)
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3})
	r.awaitLogRead()
	r.eventually("all DNSBL lookups have finished", func() bool {
		s := r.status()
		return s.DNS.Waiting == 0 && s.DNS.Lists[1].Asked >= 4
	})
	r.expectNoBlockEntry("below the threshold", src[1], lab.Legitimate4)
}
