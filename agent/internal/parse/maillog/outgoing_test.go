package maillog

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// collectOutgoing parses the lines and returns a description of each Outgoing that they yield.
func collectOutgoing(p *Parser, lines ...string) (got []string) {
	var e Event
	for _, l := range lines {
		if !strings.HasPrefix(l, "2026") {
			l = "2026-03-02T10:00:00+00:00 mx1 " + l
		}
		line := []byte(l)
		p.Parse(line, time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC), &e)
		var o Outgoing
		if p.Outgoing(&o) {
			got = append(got, fmt.Sprintf("%v %s %v %s %v", o.SenderKind, o.Name, formatClient(o.Client), o.QueueID, o.Result))
		}
	}
	return got
}

func formatClient(a netip.Addr) string {
	if !a.IsValid() {
		return "-"
	}
	return a.String()
}

const (
	postfixSent     = "postfix/smtp[7]: %s: to=<bob@friends.example>, relay=mx.friends.example[203.0.113.9]:25, delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 2.0.0 Ok)"
	postfixDeferred = "postfix/smtp[7]: %s: to=<eve@friends.example>, relay=none, delay=1, delays=0/0/0/1, dsn=4.4.1, status=deferred (connect to mx.friends.example[203.0.113.9]:25: Connection timed out)"
	postfixBounced  = "postfix/smtp[7]: %s: to=<joe@friends.example>, relay=mx.friends.example[203.0.113.9]:25, delay=1, delays=0/0/0/1, dsn=5.1.1, status=bounced (host mx.friends.example[203.0.113.9] said: 550 5.1.1 unknown (in reply to RCPT TO command))"
	postfixQueued   = "postfix/qmgr[7]: %s: from=<anna@example.org>, size=300, nrcpt=3 (queue active)"
)

func TestOutgoingReportsPostfixDeliveries(t *testing.T) {
	for name, c := range map[string]struct {
		arrival string
		want    []string
	}{
		"login": {"postfix/submission/smtpd[7]: 4A00000001: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=anna@example.org",
			[]string{"1 anna@example.org 198.51.100.1 4A00000001 0", "1 anna@example.org 198.51.100.1 4A00000001 1", "1 anna@example.org 198.51.100.1 4A00000001 2"}},
		"machine": {"postfix/smtpd[7]: 4A00000001: client=web.example.org[10.0.0.7]",
			[]string{"2  10.0.0.7 4A00000001 0", "2  10.0.0.7 4A00000001 1", "2  10.0.0.7 4A00000001 2"}},
		"program": {"postfix/pickup[7]: 4A00000001: uid=33 from=<www-data>",
			[]string{"3 33 - 4A00000001 0", "3 33 - 4A00000001 1", "3 33 - 4A00000001 2"}},
		"stranger": {"postfix/smtpd[7]: 4A00000001: client=mail.example.net[198.51.100.1]", nil},
	} {
		t.Run(name, func(t *testing.T) {
			lines := []string{c.arrival}
			for _, l := range []string{postfixQueued, postfixSent, postfixDeferred, postfixBounced} {
				lines = append(lines, fmt.Sprintf(l, "4A00000001"))
			}
			if got := collectOutgoing(New(Options{Seed: 1, Outgoing: true}), lines...); fmt.Sprint(got) != fmt.Sprint(c.want) {
				t.Errorf("got %q\nwant %q", got, c.want)
			}
			if got := collectOutgoing(New(Options{Seed: 1, Recipients: true}), lines...); got != nil {
				t.Errorf("got results without Options.Outgoing: %q", got)
			}
		})
	}
}

// TestOutgoingIgnoresUnauthenticatedAutoReplies checks that null-sender mail is reported only after a login, where it
// could be spam.
func TestOutgoingIgnoresUnauthenticatedAutoReplies(t *testing.T) {
	const nullSender = "postfix/qmgr[7]: 4A00000001: from=<>, size=300, nrcpt=1 (queue active)"
	for _, c := range []struct{ lines, want string }{
		{"postfix/pickup[7]: 4A00000001: uid=5000 from=<>\n" + nullSender, "[]"},
		{"postfix/smtpd[7]: 4A00000001: client=localhost[127.0.0.1]\n" + nullSender, "[]"},
		{"postfix/submission/smtpd[7]: 4A00000001: client=x[198.51.100.1], sasl_method=PLAIN, sasl_username=anna\n" + nullSender, "[1 anna 198.51.100.1 4A00000001 0]"},
	} {
		lines := append(strings.Split(c.lines, "\n"), fmt.Sprintf(postfixSent, "4A00000001"))
		if got := fmt.Sprint(collectOutgoing(New(Options{Seed: 1, Outgoing: true}), lines...)); got != c.want {
			t.Errorf("%s: got %s, want %s", c.lines, got, c.want)
		}
	}
	const exim = `2026-03-02 10:00:01 1abcde-000001-AA <= <> U=mail P=local S=300
2026-03-02 10:00:02 1abcde-000001-AA => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9] C="250 ok"`
	if got := collectOutgoing(New(Options{Seed: 1, Outgoing: true}), strings.Split(exim, "\n")...); got != nil {
		t.Errorf("Exim: %q", got)
	}
}

func TestOutgoingReportsNonPostfixDeliveries(t *testing.T) {
	for name, c := range map[string]struct {
		lines string
		want  string
	}{
		"exim, login": {`2026-03-02 10:00:01 1abcde-000001-AA <= anna@example.org H=phone [198.51.100.1] P=esmtpsa X=TLS1.3 A=plain:anna S=300
2026-03-02 10:00:02 1abcde-000001-AA => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9] C="250 ok"
2026-03-02 10:00:02 1abcde-000001-AA == eve@friends.example R=dnslookup T=remote_smtp defer (110): Connection timed out
2026-03-02 10:00:02 1abcde-000001-AA ** joe@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]: 550 unknown`,
			"[1 anna 198.51.100.1 1abcde-000001-AA 0 1 anna 198.51.100.1 1abcde-000001-AA 1 1 anna 198.51.100.1 1abcde-000001-AA 2]"},
		"exim, program": {`2026-03-02 10:00:01 1abcde-000001-AA <= www-data@mx1 U=www-data P=local S=300
2026-03-02 10:00:02 1abcde-000001-AA => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9] C="250 ok"`,
			"[3 www-data - 1abcde-000001-AA 0]"},
		"exim, bounce of ours": {`2026-03-02 10:00:01 1abcde-000001-AA <= <> R=1abcde-000002-AA U=Debian-exim P=local S=300
2026-03-02 10:00:02 1abcde-000001-AA => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9] C="250 ok"`, "[]"},
		"exim, refused": {`2026-03-02 10:00:01 H=phone [198.51.100.1] X=TLS1.3 A=plain:anna F=<anna@example.org> rejected RCPT <bob@friends.example>: too many recipients
2026-03-02 10:00:01 H=(A=plain:anna) [198.51.100.1] F=<anna@example.org> rejected RCPT <bob@friends.example>: relay not permitted
2026-03-02 10:00:01 H=phone [198.51.100.1] U=x A=plain:anna F=<anna@example.org> rejected RCPT <bob@friends.example>: relay not permitted`,
			"[1 anna 198.51.100.1  3]"},
		"sendmail, login": {`sm-mta[66]: AUTH=server, relay=phone [198.51.100.1], authid=anna, mech=PLAIN, bits=0
sm-mta[66]: 622A1abC012345: from=<anna@example.org>, size=12, class=0, nrcpts=3, msgid=<a@b>, proto=ESMTPSA, daemon=MSA, relay=phone [198.51.100.1]
sm-mta[67]: 622A1abC012345: to=<bob@friends.example>,<joe@friends.example>, ctladdr=<anna@example.org> (1/1), delay=00:00:01, mailer=esmtp, relay=mx. [203.0.113.9], dsn=2.0.0, stat=Sent (ok)
sm-mta[67]: 622A1abC012345: to=<eve@friends.example>, delay=00:00:01, mailer=esmtp, relay=mx. [203.0.113.9], dsn=4.0.0, stat=Deferred: Connection timed out`,
			"[1 anna 198.51.100.1 622A1abC012345 0 1 anna 198.51.100.1 622A1abC012345 1]"},
		"sendmail, program": {`sendmail[65]: 622A1abC012344: from=www-data, size=216, class=0, nrcpts=1, msgid=<a@b>, relay=www-data@localhost
sm-mta[66]: 622A1abC012345: from=<www-data@example.org>, size=463, class=0, nrcpts=1, msgid=<a@b>, proto=ESMTP, daemon=MTA-v4, relay=localhost [127.0.0.1]
sendmail[65]: 622A1abC012344: to=bob@friends.example, ctladdr=www-data (33/33), delay=00:00:01, mailer=relay, pri=30234, relay=[127.0.0.1] [127.0.0.1], dsn=2.0.0, stat=Sent (622A1abC012345 Message accepted for delivery)
sm-mta[68]: 622A1abC012345: to=<bob@friends.example>, delay=00:00:01, mailer=esmtp, relay=mx. [203.0.113.9], dsn=5.1.1, stat=User unknown`,
			"[3 www-data - 622A1abC012345 2]"},
		"opensmtpd, login": {`smtpd[1]: 7f3a90bc5e1d0022 smtp connected address=198.51.100.1 host=phone
smtpd[1]: 7f3a90bc5e1d0022 smtp authentication user=anna result=ok
smtpd[1]: 7f3a90bc5e1d0022 smtp envelope evpid=f6e94209918f7e7b from=<anna@example.org> to=<bob@friends.example>
smtpd[1]: 7f3a90bc5e1d0022 smtp disconnected reason=quit
smtpd[1]: 7f3a90bc5e1d0023 mta delivery evpid=f6e94209918f7e7b from=<anna@example.org> to=<bob@friends.example> rcpt=<-> source="192.0.2.25" relay="203.0.113.9 (mx)" delay=0s result="TempFail" stat="421 later"`,
			"[1 anna 198.51.100.1 f6e94209 1]"},
		"opensmtpd, program": {`smtpd[1]: 7f3a90bc5e1d0022 smtp connected address=local host=mx1
smtpd[1]: 7f3a90bc5e1d0022 smtp envelope evpid=f6e94209918f7e7b from=<www@example.org> to=<joe@example.org>
smtpd[1]: 7f3a90bc5e1d0023 mda delivery evpid=f6e94209918f7e7b from=<www@example.org> to=<joe@example.org> rcpt=<joe@example.org> user=joe delay=0s result=Ok stat=Delivered`,
			"[3  - f6e94209 0]"},
		"courier": {`courierd: newmsg,id=0038C081.4D026173.000051A4, auth=anna: dns; x ([::ffff:198.51.100.1])
courierd: started,id=0038C081.4D026173.000051A4,from=<anna@example.org>,module=esmtp,host=friends.example,addr=<bob@friends.example>
courieresmtp: id=0038C081.4D026173.000051A4,from=<anna@example.org>,addr=<bob@friends.example>: 250 OK
courieresmtp: id=0038C081.4D026173.000051A4,from=<anna@example.org>,addr=<bob@friends.example>,size=329,success: delivered: mx [203.0.113.9]
courieresmtp: id=0038C081.4D026173.000051A4,from=<anna@example.org>,addr=<bob@friends.example>,size=329,status: success`,
			"[1 anna 198.51.100.1 0038C081.4D026173.000051A4 0]"},
	} {
		if got := fmt.Sprint(collectOutgoing(New(Options{Seed: 1, Outgoing: true}), strings.Split(c.lines, "\n")...)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestOutgoingKeepsSenderAcrossContentFilter(t *testing.T) {
	const (
		login       = "postfix/submission/smtpd[7]: 4A00000001: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=anna"
		external    = "postfix/smtpd[7]: 4A00000001: client=mail.example.net[198.51.100.1]"
		toFilter    = "postfix/lmtp[7]: 4A00000001: to=<bob@friends.example>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, dsn=2.0.0, status=sent (250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4B00000002)"
		reinjection = "postfix/smtpd[8]: 4B00000002: client=localhost[127.0.0.1]"
		discarded   = "postfix/lmtp[7]: 4A00000001: to=<bob@friends.example>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, dsn=2.7.0, status=sent (250 2.7.0 Ok, discarded, id=19-9 - spam)"
	)
	queued := func(id string) string { return fmt.Sprintf(postfixQueued, id) }
	sent := fmt.Sprintf(postfixSent, "4B00000002")
	for name, c := range map[string]struct {
		lines []string
		want  string
	}{
		"by the filter's answer": {[]string{login, queued("4A00000001"), reinjection, toFilter, queued("4B00000002"), sent}, "[1 anna 198.51.100.1 4B00000002 0]"},
		"by XFORWARD":            {[]string{login, queued("4A00000001"), reinjection + ", orig_queue_id=4A00000001, orig_client=phone.example.net[198.51.100.1]", queued("4B00000002"), sent, toFilter}, "[1 anna 198.51.100.1 4B00000002 0]"},
		"of a stranger":          {[]string{external, queued("4A00000001"), reinjection, toFilter, queued("4B00000002"), sent}, "[]"},
		"a host behind this one": {[]string{login, queued("4A00000001"), toFilter}, "[1 anna 198.51.100.1 4A00000001 0]"},
		"thrown away":            {[]string{login, queued("4A00000001"), discarded}, "[1 anna 198.51.100.1 4A00000001 3]"},
		"in front of the queue": {[]string{strings.Replace(login, "4A00000001", "NOQUEUE", 1), reinjection, queued("4B00000002"),
			"postfix/submission/smtpd[7]: proxy-accept: END-OF-MESSAGE: 250 2.0.0 Ok: queued as 4B00000002; from=<anna@example.org> to=<bob@friends.example> proto=ESMTP helo=<x>", sent},
			"[1 anna 198.51.100.1 4B00000002 0]"},
	} {
		if got := fmt.Sprint(collectOutgoing(New(Options{Seed: 1, Outgoing: true}), c.lines...)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestOutgoingReportsLocalRejections(t *testing.T) {
	const (
		client  = "phone.example.net[198.51.100.1]"
		connect = "postfix/submission/smtpd[7]: connect from " + client
		login   = "postfix/submission/smtpd[7]: 4A00000001: client=" + client + ", sasl_method=PLAIN, sasl_username=anna"
		many    = "postfix/submission/smtpd[7]: 4A00000001: reject: RCPT from " + client + ": 452 4.5.3 <bob@friends.example>: Recipient address rejected: Too many recipients; from=<anna@example.org> to=<bob@friends.example> proto=ESMTP helo=<x>"
		spam    = "postfix/cleanup[7]: 4A00000001: milter-reject: END-OF-MESSAGE from " + client + ": 5.7.1 Spam message rejected; from=<anna@example.org> to=<bob@friends.example> proto=ESMTP helo=<x>"
		machine = "postfix/smtpd[7]: NOQUEUE: reject: RCPT from web[10.0.0.7]: 450 4.7.1 Error: too much mail from 10.0.0.7; from=<web@example.org> to=<bob@friends.example> proto=ESMTP helo=<x>"
	)
	for name, c := range map[string]struct {
		lines []string
		want  string
	}{
		"named in the line":      {[]string{connect, strings.Replace(many, "4A00000001", "NOQUEUE", 1) + " sasl_method=PLAIN sasl_username=anna"}, "[1 anna 198.51.100.1  1]"},
		"known by the session":   {[]string{connect, login, many}, "[1 anna 198.51.100.1 4A00000001 1]"},
		"the next session":       {[]string{connect, login, connect, many}, "[]"},
		"by a filter":            {[]string{connect, login, spam}, "[1 anna 198.51.100.1 4A00000001 3]"},
		"by a filter with a 4xx": {[]string{connect, login, strings.Replace(spam, "5.7.1", "4.7.1", 1)}, "[1 anna 198.51.100.1 4A00000001 1]"},
		"permanent failure":      {[]string{connect, login, strings.Replace(many, ": 452 4.5.3", ": 550 5.7.1", 1)}, "[1 anna 198.51.100.1 4A00000001 3]"},
		"a machine":              {[]string{machine}, "[2  10.0.0.7  1]"},
		"a name in the greeting": {[]string{connect, strings.Replace(many, "helo=<x>", "helo=<x> sasl_method=PLAIN sasl_username=anna>", 1)}, "[]"},
	} {
		if got := fmt.Sprint(collectOutgoing(New(Options{Seed: 1, Outgoing: true}), c.lines...)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// TestRepeatNoticeKeepsLoginName checks that "last message repeated" uses the login name of the directly preceding line
// only.
func TestRepeatNoticeKeepsLoginName(t *testing.T) {
	const failed = "Mar  2 10:00:00 mx1 postfix/smtpd[7]: warning: unknown[192.0.2.1]: SASL LOGIN authentication failed: x"
	const again = "Mar  2 10:00:01 mx1 last message repeated 2 times"
	p := New(Options{})
	var e Event
	for i, c := range []struct{ line, want string }{
		{failed + ", sasl_username=anna", "anna"}, {again, "anna"}, {failed, ""}, {again, ""},
	} {
		line := []byte(c.line)
		if !p.Parse(line, corpusRef, &e) || string(e.Login) != c.want {
			t.Errorf("line %d: %+v, want login %q", i, e, c.want)
		}
		clear(line) // simulate the reuse of the line buffer
	}
}
