package diagnose

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

func TestDescribeServerCount(t *testing.T) {
	for _, c := range []struct {
		blocked, total int
		want           string
	}{{1, 1, ""}, {1, 2, " (1 of 2)"}, {3, 5, " (1 of 5, with 2 more blocked)"}} {
		if got := describeServerCount(c.blocked, c.total); got != c.want {
			t.Errorf("describeServerCount(%d, %d) = %q, want %q", c.blocked, c.total, got, c.want)
		}
	}
}

func TestTemporaryFailureIsCalledDeferred(t *testing.T) {
	for reply, want := range map[string]string{
		"450 4.2.0 Greylisted":   "Your mail server deferred this message",
		"550 5.1.1 User unknown": "Your mail server rejected this message",
	} {
		got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), "<joe@ours.example>: host mx1.ours.example[203.0.113.5] said: "+reply)
		if !strings.HasPrefix(got.Words, want) {
			t.Errorf("%s: got %q, want %q", reply, got.Words, want)
		}
	}
}

// A bounce may quote the reject message of this release or of an earlier one.
func TestRejectMessageIsRecognized(t *testing.T) {
	const rest = " since 2026-12-23 09:10 UTC because it sent unwanted mail; the block expires at 2026-12-26 09:10 UTC; for help, write to postmaster@ours.example from another server"
	for _, c := range []struct {
		start  string
		result control.AskResult
		words  string
	}{
		{"has blocked mail from 192.0.2.20", control.ResultBlocked, "192.0.2.20"},
		{"has blocked mail from 192.0.2.0/24 (the network of 192.0.2.20)", control.ResultBlocked, "192.0.2.20"},
		{"has blocked mail from 198.51.100.7", control.ResultFree, "The sender was blocked at the time"},
		{"refuses mail from 198.51.100.7", control.ResultFree, "The sender was blocked at the time"},
	} {
		text := "<joe@ours.example>: host mx1.ours.example[203.0.113.5] said: 450 4.7.1 mx1.ours.example " + c.start + rest
		got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), text)
		if got.Result != c.result || !strings.Contains(got.Words, c.words) || strings.Contains(got.Words, "Your mail server") {
			t.Errorf("%s\n%s: %s", text, got.Result, got.Words)
		}
	}
}
