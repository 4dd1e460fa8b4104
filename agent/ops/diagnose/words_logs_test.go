package diagnose

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
)

func TestAnswerTakesNoTextFromOtherSources(t *testing.T) {
	const rejectedHeader = "smtpd[7]: {id}: client=host.example[{ip}]\n" +
		"cleanup[8]: {id}: reject: header Subject: Invoice 550 overdue from host.example[{ip}]; " +
		"from=<{from}> to=<pat@ours.example> proto=ESMTP helo=<h>: 5.7.1 no invoices\n"

	for _, tt := range []struct {
		lines     string
		result    control.AskResult
		want, not string
	}{
		{
			lines: fates[0].postfix +
				"smtpd[7]: improper command pipelining after EHLO from unknown[198.18.9.9]: x  ** y: call 555\n",
			result: control.ResultFree, want: "accepted", not: "555",
		},
		{lines: rejectedHeader, result: control.ResultRefused, want: `"5.7.1 no invoices"`, not: "overdue"},
		{
			lines: postfixReceived + "local[10]: {id}: to=<pat.smith@ours.example>, relay=local, delay=1, " +
				"delays=1/0/0/0, dsn=5.2.0, status=bounced (cannot update mailbox /var/mail/pat.smith for user pat.smith)\n",
			result: control.ResultRefused, want: "/var/mail/p***", not: "smith",
		},
	} {
		values := strings.NewReplacer("{id}", "4A1B2C3D01", "{ip}", "198.51.100.7", "{from}", "joe@friend.example")
		var lines []string
		for line := range strings.Lines(values.Replace(tt.lines)) {
			lines = append(lines, "Dec 23 10:16:00 mx1 postfix/"+strings.TrimSpace(line))
		}

		got := serviceWithLog(t, lines...).Diagnose(t.Context(), "joe@friend.example")

		wantAnswer(t, tt.lines, &got, tt.result, tt.want)
		if strings.Contains(got.Words, tt.not) {
			t.Errorf("the answer %q contains %q", got.Words, tt.not)
		}
	}
}

func TestSendmailMilterEndsMessage(t *testing.T) {
	const start = "Dec 23 10:16:00 mx1 sm-mta[5]: 0BNAG0aa012345: "
	const arrival = start + "from=<joe@friend.example>, size=900, class=0, nrcpts=1, msgid=<a@b>, proto=ESMTP, " +
		"daemon=MTA, relay=out.friend.example [198.51.100.7]"

	for verdict, want := range map[string]string{
		"Milter: data, reject=554 5.7.1 Spam message rejected": "rejected its most recent message",
		"Milter: data, discard":                                "discarded it",
	} {
		got := serviceWithLog(t, arrival, start+verdict).Diagnose(t.Context(), "joe@friend.example")
		wantAnswer(t, verdict, &got, control.ResultRefused, want)
	}
}

func TestBounceIsAboutOwnServer(t *testing.T) {
	for reply, want := range map[string]bool{
		"554 5.7.1 Service unavailable; Client host [203.0.113.5] blocked using zen.spamhaus.org": true,
		"550 5.7.23 SPF check failed: 203.0.113.5 may not send mail from ours.example":            true,
		"554 5.7.1 Your IP is on a blocklist":                                                     true,
		"421 4.7.0 Too many connections from 203.0.113.5":                                         true,
		"552 5.3.4 Message from 203.0.113.5 exceeds size limit":                                   false,
		"550 5.1.1 <x@far.example>: User unknown":                                                 false,
	} {
		bounce := "This is the mail system at host mx1.ours.example.\n\n" +
			"<x@far.example>: host mx.far.example[198.18.8.8] said: " + reply + " (in reply to RCPT TO command)\n"
		got := serviceWithLog(t).Diagnose(t.Context(), bounce)
		if got.Refusal == nil || got.Refusal.AboutOwnServer != want {
			t.Errorf("%s: got the rejection %+v, want AboutOwnServer = %t", reply, got.Refusal, want)
		}
	}
}

func TestPartlyDeliveredMessageIsNotCalledUndelivered(t *testing.T) {
	server := netip.MustParseAddr("198.51.100.70")
	for _, f := range []fate{
		{postfix: postfixReceived + "lmtp[10]: {id}: " + postfixSaved + "lmtp[10]: {id}: " + postfixFull},
		{postfix: postfixFiltered + "lmtp[12]: {copy}: " + postfixFull + "lmtp[12]: {copy}: " + postfixSaved},
		{exim: eximReceived + "{id} ** ann@ours.example R=local_user T=maildir_home: mailbox is full\n" + eximSaved},
	} {
		for _, node := range []string{"mx1", "mx2"} {
			m := invented{&f, "joe@firm.example", server, node, now.Add(-time.Hour)}
			c := call{question: m.sender, message: m, server: server, isExim: f.exim != ""}

			got := c.ask(t, t.TempDir())

			wantAnswer(t, c.logOf(node), &got, control.ResultUnclear, "delivered it to at least one address")
			if got.Passed == nil || got.Refused == nil {
				t.Errorf("on %s, got the acceptance %v and the bounce %v, want both", node, got.Passed, got.Refused)
			}
		}
	}
}

func TestOnlyDeferralMentionsRetry(t *testing.T) {
	for reply, want := range map[string]bool{"450 4.3.2 Service currently unavailable": true, "554 5.7.1 No": false} {
		line := postfixReject + reply + "; from=<joe@friend.example> to=<pat@ours.example> proto=ESMTP helo=<h>"
		got := serviceWithLog(t, line).Diagnose(t.Context(), "joe@friend.example")
		if strings.Contains(got.Words, "normally retries") != want {
			t.Errorf("%s: got %q, want a sentence about retries: %t", reply, got.Words, want)
		}
	}
}

func TestSendmailRejectionIsFoundBySender(t *testing.T) {
	const start, relay = "Dec 23 10:16:00 mx1 sm-mta[5]: 0BNAG0aa012345: ", "relay=out.friend.example [198.51.100.7]"
	const sender = "from=<joe@friend.example>, size=0, class=0, nrcpts=0, proto=ESMTP, daemon=MTA, " + relay

	for _, tt := range []struct{ line, want string }{
		{"ruleset=check_rcpt, arg1=<pat@ours.example>, " + relay + ", reject=550 5.7.1 Go away", "Go away"},
		{"<pat@ours.example>... User unknown", "user unknown"},
		{"Milter: to=<pat@ours.example>, reject=451 4.7.1 Greylisting in action", "deferred"},
		{"Milter: to=<pat@ours.example>, reject=550 5.7.1 Go away", "Go away"},
		{"Milter: from=<joe@friend.example>, reject=550 5.7.1 SPF check failed", spfFailedText},
	} {
		got := serviceWithLog(t, start+tt.line, start+sender).Diagnose(t.Context(), "joe@friend.example")
		wantAnswer(t, tt.line, &got, control.ResultRefused, tt.want)
	}
}

// The sender's own message was rejected. A later one with an SRS address counts only if this site has rewritten it.
func TestOnlySRSOfThisSiteIsUndone(t *testing.T) {
	server := netip.MustParseAddr("198.51.100.70")
	forwarder := netip.MustParseAddr("198.18.7.7")
	rejected := fate{postfix: "smtpd[7]: NOQUEUE: reject: RCPT from unknown[{ip}]: 554 5.7.1 No; " +
		"from=<{from}> to=<pat@ours.example> proto=ESMTP helo=<h>\n"}

	for _, tt := range []struct {
		sender string
		source netip.Addr
		want   control.AskResult
	}{
		{"SRS0=aB3d=XY=firm.example=joe@ours.example", server, control.ResultFree},
		{"SRS0+aB3d=XY=Firm.Example=Joe@srs.ours.example", server, control.ResultFree},
		{"SRS0=aB3d=XY=otherfirm.example=joe@ours.example", server, control.ResultRefused},
		{"SRS0=aB3d=XY=firm.example=joe@alumni.example", forwarder, control.ResultRefused},
		{"SRS1=cD4e=alumni.example==aB3d=XY=firm.example=joe@ours.example", forwarder, control.ResultRefused},
	} {
		for _, node := range []string{"mx1", "mx2"} {
			for _, question := range []string{"joe@firm.example", "firm.example"} {
				c := call{
					question: question,
					server:   server,
					message:  invented{&rejected, "joe@firm.example", server, node, now.Add(-72 * time.Hour)},
					others:   []invented{{&fates[0], tt.sender, tt.source, node, now.Add(-time.Hour)}},
				}
				wantAnswer(t, c.logOf(node), new(c.ask(t, t.TempDir())), tt.want, "its most recent message")
			}
		}
	}
}

func TestOwnUserGetsSPFAdviceOnlyForSPFRejection(t *testing.T) {
	const start = "2026-12-23 10:16:00 H=(pc) [198.18.0.1] F=<ann@ours.example> rejected RCPT <pat@ours.example>: "
	for reason, want := range map[string]bool{"smtp auth required": false, "SPF check failed": true, "SPF: no": true} {
		service := serviceWithLog(t, start+reason)
		service.Resolver = zoneResolver{"ours.example.TXT": {&dns.TXT{Txt: []string{"v=spf1 ip4:192.0.2.25 -all"}}}}

		notes := strings.Join(service.Diagnose(t.Context(), "ann@ours.example").Notes, " ")

		if strings.Contains(notes, "add it to that record") != want {
			t.Errorf("%s: got the notes %q, want SPF advice: %t", reason, notes, want)
		}
	}
}
