package diagnose

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// logged returns a message or a rejection that the logs have from a client, with the given age.
func logged(kind maillog.Kind, client string, age time.Duration) *logsearch.Match {
	return &logsearch.Match{Time: now.Add(-age), Source: netip.MustParseAddr(client), Kind: kind}
}

func TestHeadlineOfOwnAddressHasItsLastMessage(t *testing.T) {
	for _, tt := range []struct {
		question string
		logs     logsearch.Result
		want     string
	}{
		{
			"bob@ours.example", logsWith(logged(maillog.Delivered, "127.0.0.1", time.Hour), nil),
			"logs in is blocked, and your mail server accepted its most recent message.",
		},
		{
			"bob@ours.example", logsWith(nil, logged(maillog.RelayDenied, "198.18.9.9", time.Hour)),
			"your mail server rejected a message from 198.18.9.9 that used this address.",
		},
		{
			"203.0.113.6", logsWith(nil, logged(maillog.UnknownRecipient, "203.0.113.6", time.Hour)),
			"own mail servers, and your mail server rejected its most recent message.",
		},
		{"bob@ours.example", logsearch.Result{}, "logs in is blocked."},
	} {
		got := newHeadlineService(t, tt.logs).Diagnose(t.Context(), tt.question)
		if got.Result != control.ResultOwn || !strings.Contains(got.Headline, tt.want) {
			t.Errorf("Diagnose(%q) = %s: %q, want own, with %q", tt.question, got.Result, got.Headline, tt.want)
		}
	}
}

func TestAnswerAboutUserGivesNoAdviceAboutSenders(t *testing.T) {
	service := newHeadlineService(t, logsearch.Result{})
	for question, want := range map[string]bool{"bob@ours.example": false, "alias@ours.example": true} {
		words := service.Diagnose(t.Context(), question).Words
		if got := strings.Contains(words, "look up the sender"); got != want {
			t.Errorf("Diagnose(%q) = %q; advice about senders is %t, want %t", question, words, got, want)
		}
	}
}

func TestClientThatTalksFirstHasNoMessage(t *testing.T) {
	service := newTestService(t, logsWith(nil, logged(maillog.Pregreet, "198.18.9.9", time.Hour)))
	got := service.Diagnose(t.Context(), "198.18.9.9")
	wantAnswer(t, "198.18.9.9", &got, control.ResultRefused, "rejected its most recent connection")
}

func TestHeadlineStatesDNSBLRejectionOnce(t *testing.T) {
	const reply = "554 5.7.1 Client host [198.51.100.7] blocked using bl.example"
	quotesReply := logged(maillog.Other, "198.51.100.7", time.Hour)
	quotesReply.Line = reply

	service := newHeadlineService(t, logsWith(nil, quotesReply), "DNSBL")
	for _, question := range []string{"198.51.100.7", ownBounce + reply + signature} {
		headline := service.Diagnose(t.Context(), question).Headline
		if n := strings.Count(headline, "listed on"); n != 1 {
			t.Errorf("the headline %q states the listing %d times, want once", headline, n)
		}
	}
}

func TestIncompleteCheckDeniesNoBlockInTheText(t *testing.T) {
	got := serviceBlocking(t).Diagnose(t.Context(), numbered("2001:db8::%x", maxTextPrefixes+1))
	if got.Result != control.ResultUnclear || strings.Contains(got.Words, "None of") {
		t.Errorf("got %s: %q, want unclear, and no denial", got.Result, got.Words)
	}
}

func TestRecipientInOwnDelayWarningIsNoSender(t *testing.T) {
	const warning = "To: bob@ours.example\nSubject: Warning: message delayed\n\n" +
		"It is still on the queue on mx1.ours.example. It has not yet been delivered to:\n\n  joe@partner.example\n"

	got := newTestService(t, logsearch.Result{}).Diagnose(t.Context(), warning)
	if got.Result == control.ResultBlocked || reportsBlock(&got, "192.0.2.20") {
		t.Errorf("got %s: %q, want no block of the recipient's server", got.Result, got.Words)
	}
}
