package diagnose

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

func TestListErrorIsNotBlamedOnSender(t *testing.T) {
	const (
		bounce = "<bob@ours.example>: host mx1.ours.example[203.0.113.5] said: "
		exim   = "2026-12-23 10:00:00 H=(h) [192.0.2.7] F=<a@example.net> rejected RCPT <bob@ours.example>: "
	)

	for _, text := range []string{
		bounce + "554 5.7.1 Service unavailable; Client host [192.0.2.7] blocked using bl.example.net; " +
			"127.0.0.1 -> Query Refused. See http://bl.example.net/refused",
		bounce + "550 Email blocked by bl.example.net: Query Refused",
		bounce + `550 "JunkMail rejected - (h) [192.0.2.7]:4000 is in an RBL: ` +
			`Error: open resolver; https://check.spamhaus.org/returnc/pub/203.0.113.53"`,
		bounce + "550 5.7.1 192.0.2.7 is listed at bl.example.net (127.0.0.1: Query Refused)",
		exim + "192.0.2.7 is listed at bl.example.net (127.0.0.1: Query Refused)",
		"Dec 23 10:00:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from h[192.0.2.7]: " +
			"554 5.7.1 Service unavailable; Client host [192.0.2.7] " +
			"blocked using bl.example.net; Query Refused; " +
			"from=<a@example.net> to=<bob@ours.example> proto=ESMTP helo=<h>",
	} {
		got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), text)
		if want := "The sender is not at fault"; !strings.Contains(got.Words, want) {
			t.Errorf("Diagnose(%q) = %q, want it to contain %q", text, got.Words, want)
		}
	}
}

func TestPastedAccessKeyIsMasked(t *testing.T) {
	const key = "abcdefgh0123456789abcdefgh"
	for _, host := range []string{"mx1.ours.example[203.0.113.5]", "mx.other.example[198.51.100.5]"} {
		text := "<bob@ours.example>: host " + host + " said: 554 5.7.1 Service unavailable; " +
			"Client host [192.0.2.7] blocked using " + key + ".zen.dq.spamhaus.net"
		got, err := json.Marshal(newTestService(t, logsearch.Result{}).Diagnose(t.Context(), text))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(got), key) || !strings.Contains(string(got), "zen.dq.spamhaus.net") {
			t.Errorf("Diagnose(%q) = %s, want the name of the DNSBL without the key", text, got)
		}
	}
}
