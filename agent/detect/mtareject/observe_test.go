package mtareject

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// These logs have no lines for the start or end of a session.
func TestProcessesSeparateSessions(t *testing.T) {
	smtpd := postfixRejection("a@example.net")
	exim := eximRejection("a@example.net")
	eximWithoutPID := strings.Replace(exim, "[7]", "", 1)
	const postscreen = "postfix/postscreen[7]: NOQUEUE: reject: RCPT from [192.0.2.7]:4000: 550 5.7.1 " +
		"Service unavailable; client [192.0.2.7] blocked using bl.example.net; " +
		"from=<a@example.net>, to=<b@example.org>, proto=ESMTP, helo=<h>"
	const sendmail = "sm-mta[7]: ruleset=check_relay, arg1=[192.0.2.7], arg2=127.0.0.2, relay=[192.0.2.7], " +
		"reject=550 5.7.1 Rejected: 192.0.2.7 listed at bl.example.net"

	for _, tt := range []struct {
		name         string
		line         string
		pids         []int
		gap          time.Duration
		wantSessions uint8
	}{
		{"one slow session", smtpd, []int{1, 1, 1}, time.Minute, 1},
		{"successive processes", smtpd, []int{1, 2, 3}, 5 * time.Second, 3},
		{"reused processes", smtpd, []int{1, 2, 1, 2}, 5 * time.Second, 4},
		{"one reused process", smtpd, []int{1, 1}, 10 * time.Minute, 2},
		{"parallel connections", smtpd, []int{1, 2, 3, 4, 5}, 0, 1},
		{"slow parallel connections", smtpd, []int{1, 2, 1, 2, 1, 2}, time.Second, 1},
		{"more connections than a queue opens", smtpd, []int{1, 2, 3, 4, 5, 6}, 0, 2},
		{"postscreen", postscreen, []int{1, 1, 1}, 5 * time.Second, 1},
		{"Exim", exim, []int{1, 2, 3}, time.Second, 2},
		{"Exim without PIDs", eximWithoutPID, []int{1, 2, 3}, time.Second, 1},
		{"Exim without PIDs, with pauses", eximWithoutPID, []int{1, 2, 3}, 5 * time.Second, 3},
		{"Sendmail", sendmail, []int{1, 2, 3}, time.Second, 2},
		{"Sendmail, parallel connections", sendmail, []int{1, 2, 3}, 0, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tracker := New(Options{OnEnforcedChange: func([]string) {}})
			parser := maillog.New(maillog.Options{})
			at := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

			var event maillog.Event
			for i, pid := range tt.pids {
				at = at.Add(tt.gap)
				fields := strings.NewReplacer("[7]", fmt.Sprintf("[%d]", pid), "<b@", fmt.Sprintf("<b%d@", i))
				line := at.Format(time.RFC3339) + " mx1 " + fields.Replace(tt.line)
				if !parser.Parse([]byte(line), at, &event) || event.DNSBLZone == nil {
					t.Fatalf("%q was not parsed as a DNSBL rejection", line)
				}
				tracker.Observe(&event, at)
			}

			if got := tracker.sources.get(event.Source).sessionCount; got != tt.wantSessions {
				t.Errorf("got %d sessions, want %d", got, tt.wantSessions)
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
