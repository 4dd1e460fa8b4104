package mtareject

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestRejectedBouncesCauseNoBlock(t *testing.T) {
	const rejection = `is in a black list at bl.example.net`
	for _, tt := range []struct {
		line string
		due  bool
	}{
		{`exim[7]: H=(h) [192.0.2.7] F=<a@example.net> rejected RCPT <b@example.org>: 192.0.2.7 ` + rejection, true},
		{`exim[7]: H=(h) [192.0.2.7] F=<> rejected RCPT <b@example.org>: 192.0.2.7 ` + rejection, false},
		{postfixRejection("a@example.net"), true},
		{postfixRejection(""), false},
		{postfixRejection("postmaster@example.net"), false},
	} {
		tracker := New(Options{OnEnforcedChange: func([]string) {}})
		parser := maillog.New(maillog.Options{})
		at := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

		for range 3 {
			at = at.Add(10 * time.Minute)
			var e maillog.Event
			if !parser.Parse([]byte(at.Format(time.RFC3339)+" mx1 "+tt.line), at, &e) || e.DNSBLZone == nil {
				t.Fatalf("%q was not parsed as a DNSBL rejection", tt.line)
			}
			tracker.Observe(&e, at)
		}

		got, due := tracker.NextAssumedRejection()
		if due != tt.due {
			t.Errorf("a rejection is due after %q: %t, want %t", tt.line, due, tt.due)
		}
		if due && got.Source != netip.MustParseAddr("192.0.2.7") {
			t.Errorf("source for %q = %s, want 192.0.2.7", tt.line, got.Source)
		}
	}
}

func postfixRejection(sender string) string {
	return "postfix/smtpd[7]: NOQUEUE: reject: RCPT from h[192.0.2.7]: 554 5.7.1 Service unavailable; " +
		"Client host [192.0.2.7] blocked using bl.example.net; " +
		"from=<" + sender + "> to=<b@example.org> proto=ESMTP helo=<h>"
}
