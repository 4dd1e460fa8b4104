package mtareject

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// The MTA may check bounces against a list that it does not apply to other mail, so their rejection causes no block.
func TestRejectedBouncesCauseNoBlock(t *testing.T) {
	client := netip.MustParseAddr("192.0.2.7")
	for _, tt := range []struct {
		name      string
		line      string
		wantBlock bool
	}{
		{name: "Exim, ordinary sender", line: eximRejection("a@example.net"), wantBlock: true},
		{name: "Exim, null sender", line: eximRejection("")},
		{name: "Postfix, ordinary sender", line: postfixRejection("a@example.net"), wantBlock: true},
		{name: "Postfix, null sender", line: postfixRejection("")},
		{name: "Postfix, postmaster", line: postfixRejection("postmaster@example.net")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tracker := New(Options{OnEnforcedChange: func([]string) {}})
			parser := maillog.New(maillog.Options{})
			at := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

			// The client is rejected in three sessions, ten minutes apart.
			for range 3 {
				at = at.Add(10 * time.Minute)
				line := at.Format(time.RFC3339) + " mx1 " + tt.line
				var event maillog.Event
				parsed := parser.Parse([]byte(line), at, &event)
				if !parsed || event.DNSBLZone == nil {
					t.Fatalf("%q was not parsed as a DNSBL rejection", line)
				}
				tracker.Observe(&event, at)
			}

			got, ok := tracker.NextAssumedRejection()
			if ok != tt.wantBlock {
				t.Errorf("NextAssumedRejection() = %+v, %t; want %t", got, ok, tt.wantBlock)
			}
			if ok && got.Source != client {
				t.Errorf("source of the rejection = %s, want %s", got.Source, client)
			}
		})
	}
}

func eximRejection(sender string) string {
	return "exim[7]: H=(h) [192.0.2.7] F=<" + sender + "> rejected RCPT <b@example.org>: " +
		"192.0.2.7 is in a black list at bl.example.net"
}

func postfixRejection(sender string) string {
	return "postfix/smtpd[7]: NOQUEUE: reject: RCPT from h[192.0.2.7]: 554 5.7.1 Service unavailable; " +
		"Client host [192.0.2.7] blocked using bl.example.net; " +
		"from=<" + sender + "> to=<b@example.org> proto=ESMTP helo=<h>"
}
