package received

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestParseIgnoresKeywordsInComments(t *testing.T) {
	const from = `helo.example (mail.example.net [198.51.100.7]) (Client CN "x by y with ESMTPA id FORGED1")`
	const text = "from " + from + " by mx.example.org (Postfix) with ESMTPS id 4Xk1ZW2cJh " +
		"for <anna@example.org>; Wed, 23 Dec 2026 10:12:00 +0100 (CET)"

	got := Parse(text)

	want := Hop{
		From:      from,
		Client:    netip.MustParseAddr("198.51.100.7"),
		By:        "mx.example.org",
		Protocol:  "ESMTPS",
		QueueID:   "4Xk1ZW2cJh",
		Recipient: "<anna@example.org>",
		Time:      time.Date(2026, 12, 23, 9, 12, 0, 0, time.UTC),
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{})); diff != "" {
		t.Errorf("Parse(%q) mismatch (-want +got):\n%s", text, diff)
	}
}

// In these fields, the server has observed 198.51.100.7 or 2001:db8::7, and the client has claimed 192.0.2.66.
func TestParseReturnsObservedAddress(t *testing.T) {
	for _, tt := range []struct{ from, want string }{
		{"[192.0.2.66] (unknown [198.51.100.7])", "198.51.100.7"},
		{"mail.example.net ([198.51.100.7] helo=[192.0.2.66])", "198.51.100.7"},
		{"[198.51.100.7]:40112 (helo=[192.0.2.66])", "198.51.100.7"},
		{"helo (x[192.0.2.66]@mail.example.net [198.51.100.7] (may be forged))", "198.51.100.7"},
		{"helo (mail.example.net [::ffff:198.51.100.7])", "198.51.100.7"},
		{"helo (mail.example.net [IPv6:2001:db8::7])", "2001:db8::7"},
		{"192.0.2.66", ""},
		{"[192.0.2.66] (unknown)", ""},
		{"", ""},
	} {
		text := "from " + tt.from + " by mx.example.org"
		want, _ := netip.ParseAddr(tt.want)
		if got := Parse(text).Client; got != want {
			t.Errorf("Parse(%q).Client = %v, want %v", text, got, want)
		}
	}
}

func TestIsAuthenticated(t *testing.T) {
	for protocol, want := range map[string]bool{"ESMTP": false, "ESMTPS": false, "ESMTPA": true, "esmtpsa": true} {
		hop := Parse("by mx.example.org with " + protocol)
		if got := hop.IsAuthenticated(); got != want {
			t.Errorf("IsAuthenticated with %s = %t, want %t", protocol, got, want)
		}
	}
}
