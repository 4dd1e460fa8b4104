package diagnose

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

func TestDescribeServerCount(t *testing.T) {
	for _, tt := range []struct {
		blocked, total int
		want           string
	}{{1, 1, ""}, {1, 2, " (1 of 2)"}, {3, 5, " (1 of 5, with 2 more blocked)"}} {
		if got := describeServerCount(tt.blocked, tt.total); got != tt.want {
			t.Errorf("describeServerCount(%d, %d) = %q, want %q", tt.blocked, tt.total, got, tt.want)
		}
	}
}

// ownBounce is the start of a bounce that quotes a reply of this site's server.
const ownBounce = "<joe@ours.example>: host mx1.ours.example[203.0.113.5] said: "

func TestTemporaryFailureIsCalledDeferred(t *testing.T) {
	for reply, want := range map[string]string{
		"450 4.2.0 Greylisted":   "Your mail server deferred this message",
		"550 5.1.1 User unknown": "Your mail server rejected this message",
	} {
		got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), ownBounce+reply)
		if !strings.HasPrefix(got.Words, want) {
			t.Errorf("answer for %q = %q, want the prefix %q", reply, got.Words, want)
		}
	}
}

// A bounce may quote the reject message.
func TestRejectMessageIsRecognized(t *testing.T) {
	const rest = " since 2026-12-23 09:10 UTC because it sent unwanted mail; " +
		"the block expires at 2026-12-26 09:10 UTC; for help, write to postmaster@ours.example from another server"

		// In the test service, 192.0.2.20 is still blocked, and 198.51.100.7 is not.
	for _, tt := range []struct {
		start  string
		result control.AskResult
		words  string
	}{
		{"has blocked mail from 192.0.2.20", control.ResultBlocked, "192.0.2.20"},
		{"has blocked mail from 192.0.2.0/24 (the network of 192.0.2.20)", control.ResultBlocked, "192.0.2.20"},
		{"has blocked mail from 198.51.100.7", control.ResultFree, "The sender was blocked at the time"},
	} {
		text := ownBounce + "450 4.7.1 mx1.ours.example " + tt.start + rest
		got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), text)

		wantAnswer(t, text, &got, tt.result, tt.words)
		if strings.Contains(got.Words, "Your mail server") {
			t.Errorf("Diagnose(%q) = %q, want it not to blame the mail server", text, got.Words)
		}
	}
}
