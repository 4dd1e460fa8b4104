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
			if answer == "" && a.Unmap() == netip.MustParseAddr("127.0.0.2") { // the test entry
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
	// An IPv6 address has a label for each of its 32 hexadecimal digits.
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

	// An IPv4 address has one for each of its four bytes.
	if len(labels) > 4 {
		var err error
		if a, err = netip.ParseAddr(labels[3] + "." + labels[2] + "." + labels[1] + "." + labels[0]); err == nil {
			return a, 4
		}
	}
	return a, 0
}

// dnsblConfig makes the agent query bl.example.net, and add 60 points for a listing.
const dnsblConfig = `dns:
  resolvers: [127.0.0.1]
  lists: [{zone: bl.example.net, codes: {"127.0.0.[2..254]": 60}}]
`

// postfixWithDNSBL returns the options for a Postfix that rejects the clients that zone lists, with any return code.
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

	const clients, recipientsPerClient = 5, 30
	src := lab.Sources(lab.Attack4, clients)
	for _, a := range src {
		options := lab.DictionaryOptions{Talk: longTimeouts, Recipients: recipientsPerClient}
		got := r.runDictionaryAttack(a, mxAddr, options)
		if got.Rejected < recipientsPerClient {
			t.Fatalf("Postfix rejected %d recipients of %s, want %d: %+v", got.Rejected, a, recipientsPerClient, got)
		}
	}
	r.eventually("the DNSBL is suspended and all sources are processed", func() bool {
		status := r.status().DNS
		if status == nil || status.Waiting != 0 {
			return false
		}
		return status.Asked >= clients && status.Lists[0].IPv4 == "suspended"
	})
	r.awaitLogRead()

	// No client is blocked.
	s := r.status()
	if got, want := s.Events["dnsbl_reject"], clients*recipientsPerClient; int(got) < want {
		t.Fatalf("invalid test setup: the log has %d rejections, want at least %d", got, want)
	}
	if s.Blocks.Blocks != 0 {
		t.Errorf("%d clients are blocked, want none:\n%s", s.Blocks.Blocks, r.mustCtl("list"))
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
	persistent := src[0]    // has 60 points for its listing, and connects twice
	brief := src[1]         // has the same listing, and tries five recipients in one session
	heavilyListed := src[2] // has 100 points for its listing

	const heavyList = `{zone: heavy.example.net, codes: {"127.0.0.9": 100}}`
	config := strings.Replace(dnsblConfig, "lists: [", "lists: ["+heavyList+", ", 1)
	r := newRig(t, postfixWithDNSBL("bl.example.net"), config)
	r.serveDNSBLs(func(zone string, a netip.Addr) string {
		switch {
		case zone == "bl.example.net" && (a == persistent || a == brief):
			return "127.0.0.4"
		case zone == "heavy.example.net" && a == heavilyListed:
			return "127.0.0.9"
		}
		return ""
	})
	r.start()

	r.guessRecipients(persistent, 1)
	w := r.blockByGuesses(persistent, 1)
	expectCause(t, w, block.DNSBL)
	expectScope(t, w, block.ScopeMX)
	expectContains(t, "why", w.Lists, "bl.example.net")
	r.expectDroppedOnlyOnMX(persistent)

	// A 100-point listing alone. The client sends no message, whose credit could arrive before the DNSBL's answer.
	if r.isDropping(heavilyListed) {
		t.Fatalf("%s is dropped before its first connection, want it to connect", heavilyListed)
	}
	w = r.awaitBlock(heavilyListed)
	expectCause(t, w, block.DNSBL)
	expectContains(t, "evidence", w.Evidence.Words, "heavy.example.net +100")

	// The rejections add nothing to the 60 points.
	r.guessRecipients(brief, 5)
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 3})
	r.awaitLogRead()
	r.eventually("all DNSBL lookups have finished", func() bool {
		s := r.status()
		const clients = 4 // the three listed ones and the legitimate one
		return s.DNS.Waiting == 0 && s.DNS.Lists[1].Asked >= clients
	})
	r.expectNoBlockEntry("below the threshold", brief, lab.Legitimate4)
}
