//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestPublishedDNSWLLetsKnownSenderSkipPostscreen configures a real postscreen as the manual describes. It must pass a
// known sender without its tests, which would defer the first attempt, and defer an unknown client.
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
	r.startUnbound("known.mx.example")
	src := lab.Sources(lab.Attack4, 2)
	knownSender, unknownClient := src[0], src[1]
	const daysWithMail = 3
	r.logPastDeliveries(knownSender.String(), daysWithMail)
	r.start()
	r.awaitLogRead()

	options := lab.LegitimateOptions{Talk: longTimeouts, Messages: 1}
	known := r.sendMail(knownSender, mxAddr, options)
	unknown := r.sendMail(unknownClient, mxAddr, options)
	t.Logf("the known sender's mail took %v, and the unknown client was deferred after %v",
		known.Elapsed, unknown.Elapsed)

	if known.Accepted != 1 {
		t.Errorf("the known sender got %+v, want its message to be accepted", known)
	}
	if unknown.Accepted != 0 || !strings.HasPrefix(unknown.Last, "450 ") {
		t.Errorf("the unknown client got %+v, want a 450 reply", unknown)
	}

	// The agent does not mistake its own zone for a DNSBL of the MTA.
	status := r.mustCtl("status", "--long")
	expectContains(t, "status --long", status, "known.mx.example on "+publishAddr)
	expectLacks(t, "status --long", status, "known.mx.example (from the MTA)")

	// A block removes the known sender, 198.18.0.1, from the zone.
	r.mustCtl("block", knownSender.String())
	r.expectNoListing("after a block of the known sender", publishAddr, "1.0.18.198.known.mx.example.")
}
