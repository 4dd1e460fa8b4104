package pasted

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/text/encoding/charmap"

	"github.com/mxshield/mxshield/agent/control"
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

// French text has a no-break space before a colon. In Latin-1, that space is invalid UTF-8, like the accented letters.
func TestFrenchBounceInLatin1IsParsedLikeUTF8(t *testing.T) {
	const bounce = "Serveur de génération\u00a0: exch1.friend.example\n\n" +
		"Serveur distant\u00a0: mx2.ours.example\n450 4.2.0 Greylisted, try again\n\n" +
		"En-têtes de message d'origine\u00a0:\n\nFrom: commandes@friend.example\nTo: ventes@ours.example\n"
	latin1, err := charmap.ISO8859_1.NewEncoder().String(bounce)
	if err != nil {
		t.Fatal(err)
	}

	want := Parse(bounce)
	got := Parse(control.AskText(latin1))
	rawText := cmpopts.IgnoreFields(Question{}, "Report", "Returned")
	if diff := cmp.Diff(want, got, rawText, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); diff != "" {
		t.Errorf("question mismatch (-want +got):\n%s", diff)
	}
	if _, message := splitBounce(control.AskText(latin1)); message == "" {
		t.Error("the returned message was not found")
	}
}
