//go:build linux

package main

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// confirmedName returns the forward-confirmed name that r serves for a, or "".
func confirmedName(r *resolver, a netip.Addr) string {
	arpa, _ := dns.ReverseAddr(a.String())
	reply := r.reply(new(dns.Msg).SetQuestion(arpa, dns.TypePTR))
	if reply == nil || len(reply.Answer) == 0 {
		return ""
	}
	name := reply.Answer[0].(*dns.PTR).Ptr

	qtype := dns.TypeAAAA
	if a.Is4() {
		qtype = dns.TypeA
	}
	reply = r.reply(new(dns.Msg).SetQuestion(name, qtype))
	if len(reply.Answer) == 0 || dns.Field(reply.Answer[0], 1) != a.String() {
		return ""
	}
	return name
}

// The simulated DNS gives forward-confirmed names to the configured shares of legitimate senders and of bots.
func TestResolverServesAssumedSharesOfNames(t *testing.T) {
	for _, isIPv6 := range []bool{false, true} {
		f := flood{Sources: 4000, IPv6: isIPv6, NamedPercent: 20, Port: 25}
		senders := countSenders(planMessages(f, time.Hour))
		r := newResolver(f, senders)

		// percentNamed counts registered domains, so it also checks that each mail server has its own.
		percentNamed := func(count int, addr func(int) netip.Addr) int {
			domains := map[string]bool{}
			for n := range count {
				name := confirmedName(r, addr(n))
				_, domain, _ := strings.Cut(name, ".")
				if strings.Count(domain, ".") == 2 { // two labels, each followed by a dot
					domains[domain] = true
				}
			}
			return 100 * len(domains) / count
		}

		if got := percentNamed(senders, f.senderAddr); got != namedSenderPercent {
			t.Errorf("IPv6 %t: %d%% of the senders are named, want %d%%", isIPv6, got, namedSenderPercent)
		}
		if got := percentNamed(f.Sources, f.botAddr); got < 18 || got > 22 {
			t.Errorf("IPv6 %t: %d%% of the bots are named, want about 20%%", isIPv6, got)
		}
	}
}
