package diagnose

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// askWithLog returns the answer about joe@firm.example on a host whose log has the lines, which lack a syslog header.
func askWithLog(t *testing.T, lines string) control.Answer {
	var log strings.Builder
	for line := range strings.Lines(lines) {
		log.WriteString(now.Add(-time.Hour).Format(time.RFC3339) + " mx1 " + line)
	}
	path := filepath.Join(t.TempDir(), "mail.log")
	if err := os.WriteFile(path, []byte(log.String()), 0o600); err != nil {
		t.Fatal(err)
	}

	s := newTestService(t, logsearch.Result{})
	s.Resolver = zoneResolver{"firm.example.TXT": {&dns.TXT{Txt: []string{"v=spf1 ip4:198.51.100.70 -all"}}}}
	s.SearchLogs = searchFile(path)
	return s.Diagnose(t.Context(), "joe@firm.example")
}

func TestAnswerStatesWhatTheLinesShow(t *testing.T) {
	const (
		active   = "postfix/qmgr[9]: 4A1B2C: from=<joe@firm.example>, size=900, nrcpt=1 (queue active)\n"
		received = "postfix/smtpd[7]: 4A1B2C: client=host.example[198.51.100.70]\n" + active
		result   = "postfix/lmtp[10]: 4A1B2C: " + postfixLMTP
		deferred = received + result + "dsn=4.4.1, status=deferred (Connection refused)\n"
	)
	for _, tt := range []struct {
		lines    string
		result   control.AskResult
		isQueued bool
		words    string
	}{
		{deferred, control.ResultFree, true, `still has it in the queue: "Connection refused".`},
		{deferred + result + "dsn=2.0.0, status=sent (250 Saved)\n", control.ResultFree, false, "for delivery"},
		{deferred + "postfix/postsuper[5]: Deleted: 1 message\n", control.ResultFree, true, "may still have it in the"},
		{deferred + "postfix/postsuper[5]: 4A1B2C: removed\n", control.ResultRefused, false, "deleted it from"},
		{
			deferred + "postfix/lmtp[10]: 4A1B2C: " + strings.ReplaceAll(postfixFull, "pat@", "kim@"),
			control.ResultUnclear, true, "kept it in the queue for at least one address and bounced it for another",
		},
		{
			deferred + "postfix/lmtp[10]: 4A1B2C: " + strings.ReplaceAll(postfixFull, "pat@", "kim@") +
				"postfix/lmtp[10]: 4A1B2C: " + strings.ReplaceAll(postfixSaved, "pat@", "lee@"),
			control.ResultUnclear, true, "another: the mailbox is full. For at least one more address, it stayed in",
		},
		{
			"postfix/pickup[6]: 4A1B2C: uid=33 from=<joe@firm.example>\n" + active +
				"postfix/lmtp[10]: 4A1B2C: " + postfixFull,
			control.ResultRefused, false, "bounced it for a recipient: the mailbox is full",
		},
		{
			"exim[3]: refused connection from [198.51.100.70] (host_reject_connection)\n",
			control.ResultRefused, false, `"host_reject_connection". Such a rejection affects all mail`,
		},
		{
			"smtpd[3]: 1a2b3c4d5e6f7a8b smtp connected address=198.51.100.70 host=host.example\n" +
				`smtpd[3]: 1a2b3c4d5e6f7a8b smtp failed-command command="RCPT TO:<a@b.example>" result="550 No"` + "\n",
			control.ResultUnclear, false, "rejected a message from its server 198.51.100.70",
		},
		{"othermta[3]: accepted a message\n", control.ResultUnclear, false, "cannot be searched"},
		{"postfix/qmgr[9]: 4A1B2C: removed\n", control.ResultFree, false, "no mail from it"},
	} {
		answer := askWithLog(t, tt.lines)

		isQueued := answer.Passed != nil && answer.Passed.Queued
		if answer.Result != tt.result || isQueued != tt.isQueued || !strings.Contains(answer.Words, tt.words) {
			t.Errorf("%sgot %s, queued: %t, %q\nwant %s, queued: %t, and %q",
				tt.lines, answer.Result, isQueued, answer.Words, tt.result, tt.isQueued, tt.words)
		}
	}
}

func TestAnswerStatesThatQueuedMessageWasNotFollowed(t *testing.T) {
	m := &logsearch.Match{Time: now, Kind: maillog.Delivered, IsQueued: true, MayHaveLeftQueue: true, Reason: "Timeout"}
	s := newTestService(t, logsearch.Result{Latest: logsearch.Latest{Accepted: m}})

	answer := s.Diagnose(t.Context(), "198.51.100.70")
	if want := `may still have it in the queue: "Timeout".`; !strings.Contains(answer.Words, want) {
		t.Errorf("got %q, want %q", answer.Words, want)
	}
	if !answer.Passed.MayHaveLeftQueue {
		t.Errorf("Passed = %+v, want MayHaveLeftQueue", answer.Passed)
	}
}
