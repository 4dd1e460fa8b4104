package diagnose

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

// serviceWithLog returns a Service that searches a log file with the given lines.
func serviceWithLog(t *testing.T, lines ...string) *Service {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mail.log")
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, now, now); err != nil {
		t.Fatal(err)
	}

	service := newTestService(t, logsearch.Result{})
	service.SearchLogs = searchFile(path)
	return service
}

const postfixReject = "Dec 23 10:16:00 mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: "

func TestOnlyTheLogAttributesARelayDenial(t *testing.T) {
	const postfix = postfixReject + "554 5.7.1 <Joe@far.example>: Relay access denied; " +
		"from=<ann@ours.example> to=<Joe@far.example> proto=ESMTP helo=<pc>"

	for _, tt := range []struct{ text, log string }{
		{"554 5.7.1 <Joe@far.example>: Relay access denied", postfix},
		{"The mail server responded: 5.7.1 <Joe@far.example>: Relay access denied. Please try again.", postfix},
		{
			`The mail server responded: relay not permitted. Please check the message recipient "Joe@far.example".`,
			"2026-12-23 10:16:00 H=(pc) [198.18.0.1] F=<ann@ours.example> rejected RCPT <Joe@far.example>: " +
				"relay not permitted",
		},
		{
			"550 5.7.1 <Joe@far.example>... Relaying denied",
			"Dec 23 10:16:00 mx1 sm-mta[7]: 622A1abC012345: ruleset=check_rcpt, arg1=<Joe@far.example>, " +
				"relay=[198.18.0.1], reject=550 5.7.1 <Joe@far.example>... Relaying denied",
		},
		{
			"550 Invalid recipient: <Joe@far.example>",
			"Dec 23 10:16:00 mx1 smtpd[7]: 1a2b3c4d5e6f7a8b smtp connected address=198.18.0.1 host=pc\n" +
				"Dec 23 10:16:00 mx1 smtpd[7]: 1a2b3c4d5e6f7a8b smtp failed-command " +
				`command="RCPT TO:<Joe@far.example>" result="550 Invalid recipient: <Joe@far.example>"`,
		},
	} {
		service := serviceWithLog(t, tt.log)
		got := service.Diagnose(t.Context(), tt.text)
		wantAnswer(t, tt.text, &got, control.ResultRefused, "must log in")

		service.Peers = fakePeers{"mx2": "{}"}
		otherRecipient := strings.ReplaceAll(tt.text, "Joe", "Kim")
		for _, text := range []string{otherRecipient, "550 5.1.1 <Joe@far.example>: User unknown"} {
			got = service.Diagnose(t.Context(), text)
			wantAnswer(t, text, &got, control.ResultUnclear, "repeat the lookup on mx2")
		}
	}
}

func TestLogAttributesRejectionOfIncomingMail(t *testing.T) {
	const reply = "550 5.1.1 <gone@ours.example>: Recipient address rejected: User unknown"
	service := serviceWithLog(t, postfixReject+reply+"; from=<a@far.example> to=<gone@ours.example> proto=ESMTP")

	got := service.Diagnose(t.Context(), reply)

	wantAnswer(t, reply, &got, control.ResultRefused, "Your mail server rejected this message: user unknown")
}
