package diagnose

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// The address that a client claims in HELO is not mistaken for its own, and a comment does not end the "from" clause.
func TestReceivedHeaderYieldsObservedClient(t *testing.T) {
	want := []Hop{{
		From: Host{Name: "mail.example.net", Addr: netip.MustParseAddr("198.51.100.7")},
		By:   Host{Name: "mx1.ours.example"},
	}}

	for server, from := range map[string]string{
		"Postfix":  `helo (mail.example.net [198.51.100.7]) (Client CN "issued by ca.example")`,
		"Exim":     "mail.example.net ([198.51.100.7] helo=[192.0.2.66])",
		"Exchange": "mail.example.net (198.51.100.7)",
		"qmail":    "mail.example.net (HELO 192.0.2.66) (198.51.100.7)",

		"qmail with an address literal": "mail.example.net (HELO [192.0.2.66]) (198.51.100.7)",
	} {
		got := parseReceivedHeaders("Received: from " + from + "\nby mx1.ours.example with SMTP\nSubject: x\n")
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
			t.Errorf("hops in the header of %s mismatch (-want +got):\n%s", server, diff)
		}
	}
}
