package maillog

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// transactionEvents returns the events of a log, including the held ones, but not those of the kind Other.
func transactionEvents(t *testing.T, lines ...string) (events []Event) {
	t.Helper()
	p := New(Options{Formats: allFormats(t), Recipients: true, HoldEvents: true, Traps: corpusTraps})

	var e Event
	for _, line := range lines {
		if p.Parse([]byte(line), syslogTime, &e) && e.Kind != Other {
			events = append(events, e)
		}
		for p.ReleaseAt(time.Time{}, &e) != nil {
			events = append(events, e)
		}
	}
	return events
}

// summarizeRecipients returns the kinds of events, each with its recipient if that is anna or bob.
func summarizeRecipients(events []Event) string {
	var hasher nameHasher
	var words []string
	for _, e := range events {
		word := e.Kind.String()
		for _, name := range []string{"anna", "bob"} {
			if e.OrigRecipient == hasher.relayRecipientHash([]byte(name+"@example.org")) {
				word += ":" + name
			}
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func maddyLine(what, fields string) string {
	return maddyHeader + "smtp: " + what + "\t{" + fields + "}"
}

func maddyMail(sender string) string {
	const fields = `"msg_id":"a1","sender":%q,"src_host":"mx","src_ip":"[2001:db8::7]:4"`
	return maddyLine("incoming message", fmt.Sprintf(fields, sender))
}

func maddyRcpt(to string) string {
	return maddyLine("RCPT ok", `"msg_id":"a1","rcpt":`+toJSON(to))
}

func stalwartLine(client, what, fields string) string {
	const layout = `2026-03-02T10:00:00Z INFO %s listenerId = "smtp", localPort = 25, remoteIp = %s, remotePort = 4, %s`
	return fmt.Sprintf(layout, what, client, fields)
}

func TestFormatReportsValidRecipients(t *testing.T) {
	const (
		anna = "anna@example.org"
		bob  = "bob@example.org"

		chasquid = syslogHeader + "chasquid[7]: "
		haraka   = syslogHeader + "haraka[7]: [NOTICE] [7D0C.1] [core] "
		mox      = syslogHeader + "mox[7]: l=info "

		chasquidQueued = chasquid + "Qh9 from=x@example.net queued ip=192.0.2.1:4 to=[" + anna + " " + bob + "]"
		harakaConnect  = syslogHeader + "haraka[7]: [NOTICE] [7D0C] [core] connect ip=192.0.2.1 port=4"
		harakaRcpt     = haraka + "recipient <" + anna + `> code=OK msg="" sender=x@example.net`
		harakaQueued   = haraka + `queue code=OK msg="Message Queued (7D0C.1)"`
		moxConnect     = mox + `m="new connection" pkg=smtpserver remote=192.0.2.1:4 local=192.0.2.25:25 ` +
			"submission=false tls=false viahttps=false listener=public cid=1f delta=1ms"
		moxDelivered = mox + `m="incoming message delivered" pkg=smtpserver reason=no-bad-signals msgfrom=x@example.net `
	)
	var (
		mail     = maddyMail("x@example.net")
		accepted = maddyLine("accepted", `"msg_id":"a1"`)
		deferred = maddyLine("DATA error", `"action":"soft reject","check":"check.rspamd","msg_id":"a1","smtp_code":450`)

		stalwartMail   = stalwartLine("192.0.2.1", "SMTP MAIL FROM command (smtp.mail-from)", `from = "x@example.net"`)
		stalwartQueued = stalwartLine("192.0.2.1", "Queued message for delivery (queue.message-queued)",
			`queueId = 7, from = "x@example.net", to = ["bob@example.org"], size = 900`)
	)
	stalwartRcpt := func(client, to string) string {
		return stalwartLine(client, "SMTP RCPT TO command (smtp.rcpt-to)", `to = "`+to+`"`)
	}

	for _, tt := range []struct {
		name  string
		lines []string
		want  string
	}{
		{
			"maddy",
			[]string{mail, maddyRcpt(anna), maddyRcpt(bob), maddyRcpt(anna), accepted},
			"delivered recipient:anna recipient:bob",
		},
		{"maddy without a message", []string{mail, maddyRcpt(anna), maddyLine("aborted", `"msg_id":"a1"`)}, ""},
		{
			"maddy greylists after DATA",
			[]string{mail, maddyRcpt(anna), maddyRcpt(bob), deferred},
			"greylisted:anna greylisted:bob",
		},
		{"spamtrap", []string{mail, maddyRcpt("honeypot@example.org"), accepted}, "delivered trap"},
		{"spamtrap without a message", []string{mail, maddyRcpt("honeypot@example.org")}, ""},
		{"bounce to a spamtrap", []string{maddyMail(""), maddyRcpt("honeypot@example.org"), accepted}, "delivered recipient"},
		{
			"Stalwart after RSET",
			[]string{
				stalwartMail, stalwartRcpt("192.0.2.1", anna),
				stalwartMail, stalwartRcpt("192.0.2.1", bob), stalwartQueued,
			},
			"delivered recipient:bob",
		},
		{
			"Stalwart, two clients with the same port",
			[]string{stalwartMail, stalwartRcpt("192.0.2.1", bob), stalwartRcpt("192.0.2.2", anna), stalwartQueued},
			"delivered recipient:bob",
		},
		{
			"Stalwart greylists",
			[]string{stalwartLine("192.0.2.1", "RCPT TO greylisted (smtp.rcpt-to-greylisted)", `to = "`+anna+`"`)},
			"greylisted:anna",
		},
		{"chasquid", []string{chasquidQueued}, "delivered recipient:anna recipient:bob"},
		{
			"a user of chasquid",
			[]string{chasquid + "192.0.2.1:4 auth succeeded for x@example.org", chasquidQueued},
			"auth_success delivered",
		},
		{
			"chasquid greylists",
			[]string{chasquid + "192.0.2.1:4 rejected from=<> to=[" + anna + " " + bob + "] - greylisted, please try again"},
			"greylisted:anna greylisted:bob",
		},
		{"Haraka", []string{harakaConnect, harakaRcpt, harakaQueued}, "delivered recipient:anna"},
		{
			"Haraka greylists after DATA",
			[]string{harakaConnect, harakaRcpt, haraka + `message mid=<a@example.net> size=900 code=DENYSOFT msg="Try later"`},
			"greylisted:anna",
		},
		{
			"Haraka relays",
			[]string{harakaConnect, harakaRcpt, haraka + `queue code=CONT msg="Message Queued"`, harakaQueued},
			"delivered",
		},
		{
			"Haraka, a recipient that imitates the result",
			[]string{harakaConnect, haraka + `recipient <"a> code=OK msg="@example.org> code=DENY msg=no`, harakaQueued},
			"delivered",
		},
		{
			"mox",
			[]string{moxConnect, moxDelivered + "mailfrom= rcptto=" + anna + " cid=1f delta=1ms"},
			"delivered recipient:anna",
		},
		{
			"mox, a sender that imitates the recipient",
			[]string{moxConnect, moxDelivered + `mailfrom="\"a rcptto=` + bob + ` \"@x" rcptto=` + anna + " cid=1f delta=1ms"},
			"delivered",
		},
	} {
		if got := summarizeRecipients(transactionEvents(t, tt.lines...)); got != tt.want {
			t.Errorf("%s: the events are %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestFormatRecipientHasHashesOfPostfix(t *testing.T) {
	const to = "anna-sales+tag@example.org"
	lastHashes := func(lines ...string) [3]uint64 {
		events := transactionEvents(t, lines...)
		e := events[len(events)-1]
		return [3]uint64{e.User, e.FullMailbox, e.OrigRecipient}
	}

	want := lastHashes(
		syslogHeader+"postfix/smtpd[1]: 4A1B2C3D4E: client=unknown[192.0.2.1]",
		syslogHeader+"postfix/qmgr[2]: 4A1B2C3D4E: from=<x@example.net>, size=900, nrcpt=1 (queue active)",
		syslogHeader+"postfix/virtual[3]: 4A1B2C3D4E: to=<"+to+">, relay=virtual, delay=1, dsn=2.0.0, status=sent (ok)")
	got := lastHashes(maddyMail("x@example.net"), maddyRcpt(to), maddyLine("accepted", `"msg_id":"a1"`))
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("hashes mismatch (-Postfix +maddy):\n%s", diff)
	}
}

// A rejection is excused if its mailbox has had mail, so each event must name a mailbox and not the whole list.
func TestMoxRejectionNamesEachRecipient(t *testing.T) {
	const mox = syslogHeader + "mox[7]: l=info "
	rejections := func(list string) []Event {
		return transactionEvents(t,
			mox+`m="new connection" pkg=smtpserver remote=192.0.2.1:4 local=192.0.2.25:25 submission=false tls=false `+
				"viahttps=false listener=public cid=1f delta=1ms",
			mox+`m="deliver attempt to unknown user(s)" pkg=smtpserver recipients="[`+list+`]" cid=1f delta=1ms`)
	}

	got := rejections("addr=anna@example.org;addr=bob@example.net")
	if len(got) != 2 {
		t.Fatalf("a list of two recipients yields %+v, want two events", got)
	}
	for i, address := range []string{"anna@example.org", "bob@example.net"} {
		want := rejections("addr=" + address)[0]
		if got[i].Kind != UnknownRecipient || got[i].User != want.User || got[i].UnknownDomain != want.UnknownDomain {
			t.Errorf("the event for %s is %+v, want %+v", address, got[i], want)
		}
	}
}

func TestFormatLimitsRecipientsOfMessage(t *testing.T) {
	lines := []string{maddyMail("x@example.net")}
	for i := range 2 * maxFormatRecipients {
		lines = append(lines, maddyRcpt(fmt.Sprintf("user%d@example.org", i)))
	}
	lines = append(lines, maddyLine("accepted", `"msg_id":"a1"`))

	if got, want := len(transactionEvents(t, lines...)), 1+maxFormatRecipients; got != want {
		t.Errorf("the message yields %d events, want %d", got, want)
	}
}

func TestFormatStepNeedsItsPlaceholders(t *testing.T) {
	for pattern, want := range map[string]string{
		"accepted_recipient gw: ok {ip} {recipient}": "the pattern does not identify the session",
		"accepted_recipient gw: ok {session}":        "the pattern has no recipient",
		"aborted gw: reset {ip}":                     "the pattern does not identify the session",
		"session gw: hello {session}":                "the pattern does not identify the client",
	} {
		_, errs := ReadFormat("gw", pattern)
		if len(errs) != 1 || errs[0].Text != want {
			t.Errorf("ReadFormat(%q) reports %v, want %q", pattern, errs, want)
		}
	}
}
