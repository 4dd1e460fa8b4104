//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestPublishedDNSWLLetsKnownSenderSkipPostscreen configures a real postscreen as the manual describes. It must pass a
// known sender immediately and defer an unknown client.
func TestPublishedDNSWLLetsKnownSenderSkipPostscreen(t *testing.T) {
	r := newRig(t, lab.Options{
		Postscreen: true,
		Resolver:   "127.0.0.1",
		Main: map[string]string{
			"postscreen_non_smtp_command_enable":   "yes",
			"postscreen_dnsbl_sites":               "known.mx.example*-3",
			"postscreen_dnsbl_threshold":           "3",
			"postscreen_dnsbl_allowlist_threshold": "-3",
		},
	}, "big_senders: false\ndns: {resolvers: [127.0.0.1], publish: {known: known.mx.example}}\n")
	root := requireRootFS(t, lab.KindDNS)
	zone := netip.MustParseAddrPort("127.0.0.1:5353")
	if _, err := lab.StartUnbound(t.Context(), r.topology.MX[0], root, r.dir, netip.MustParseAddr("127.0.0.1"), map[string]netip.AddrPort{"known.mx.example": zone}, zone); err != nil {
		t.Fatal(err)
	}
	src := lab.Sources(lab.Attack4, 3)
	r.logPastDeliveries(src[0].String(), 3)
	r.start()
	r.awaitLogRead()
	known := lab.SendLegitimateMail(t.Context(), r.topology.Net, src[0], mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	unknown := lab.SendLegitimateMail(t.Context(), r.topology.Net, src[1], mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	if known.Accepted != 1 || unknown.Accepted != 0 || !strings.HasPrefix(unknown.Last, "450 ") || known.Elapsed >= unknown.Elapsed {
		t.Errorf("known: %+v\nunknown: %+v", known, unknown)
	}
	t.Logf("the known sender's mail took %v, and the unknown client was deferred after %v", known.Elapsed, unknown.Elapsed)
	if text := r.mustCtl("status", "--long"); strings.Contains(text, "known.mx.example (from the MTA)") || !strings.Contains(text, "known.mx.example on 127.0.0.1:5353") {
		t.Errorf("%s", text)
	}
	r.mustCtl("block", src[0].String())
	if m := r.queryDNS("127.0.0.1:5353", "udp", "1.0.18.198.known.mx.example.", dns.TypeA); m.Rcode != dns.RcodeNameError {
		t.Errorf("a blocked sender is known: %v", m)
	}
}
