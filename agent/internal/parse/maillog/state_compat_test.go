package maillog

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"testing"
)

// beforeRestart is a log that adds an entry to every table that MarshalState saves.
const beforeRestart = `
Mar  2 10:00:00 mx postfix/smtpd[1]: AAAAAA: client=a.example.net[192.0.2.1]
Mar  2 10:00:00 mx postfix/smtpd[1]: BBBBBB: client=b.example.net[192.0.2.2]
Mar  2 10:00:00 mx postfix/qmgr[1]: BBBBBB: from=<a@b.example.net>, size=1, nrcpt=1 (queue active)
Mar  2 10:00:00 mx smtpd[2]: 0123456789abcdef smtp connected address=192.0.2.3 host=c.example.net
Mar  2 10:00:00 mx sm-mta[3]: 622A1ab0000001: <x@example.org>... User unknown
Mar  2 10:00:00 mx exim[4]: H=(d) [192.0.2.4] F=<s@example.com> rejected RCPT <x@example.org>: Unrouteable address
2026-03-02 10:00:00 H=(e) [192.0.2.5] F=<s@example.com> rejected RCPT <x@example.org>: Unrouteable address
Mar  2 10:00:00 mx dovecot: auth: sql(joe,192.0.2.6): Password mismatch
`

// afterRestart lists the lines that follow beforeRestart, with the events expected if the state was restored.
var afterRestart = []struct{ line, want string }{
	{`Mar  2 10:00:01 mx postfix/qmgr[1]: AAAAAA: from=<a@a.example.net>, size=1, nrcpt=1 (queue active)`, "delivered 192.0.2.1"},
	{`Mar  2 10:00:01 mx postfix/local[1]: BBBBBB: to=<x@example.org>, relay=local, delay=1, dsn=2.0.0, status=sent (delivered to mailbox)`, "recipient 192.0.2.2"},
	{`Mar  2 10:00:01 mx smtpd[2]: 0123456789abcdef smtp disconnected reason=quit`, "disconnect 192.0.2.3"},
	{`Mar  2 10:00:01 mx sm-mta[3]: 622A1ab0000001: from=<a@example.net>, size=0, class=0, nrcpts=0, proto=ESMTP, daemon=MTA, relay=[192.0.2.7]`, "unknown_recipient 192.0.2.7"},
	{`Mar  2 10:00:00 mx exim[4]: H=(d) [192.0.2.4] F=<s@example.com> rejected RCPT <x@example.org>: Unrouteable address`, "other 192.0.2.4"},
	{`Mar  2 10:00:01 mx dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<joe>, method=PLAIN, rip=192.0.2.6, lip=192.0.2.25`, "other 192.0.2.6"},
}

// TestSavedStateFromFirstReleaseRoundTrips checks that a state written by release 0.1.0 is fully restored and encodes
// to the same bytes. testdata/pending-0.1.0.hex is that release's state after beforeRestart, with the same options and
// log name.
func TestSavedStateFromFirstReleaseRoundTrips(t *testing.T) {
	text, err := os.ReadFile("testdata/pending-0.1.0.hex")
	if err != nil {
		t.Fatal(err)
	}
	state, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	o := Options{Seed: 7, Recipients: true, MultipleLogs: true}
	p := New(o)
	restored := New(o)
	e := Event{}
	p.SwitchLog("main", Auto)
	for _, l := range strings.Split(strings.TrimSpace(beforeRestart), "\n") {
		p.Parse([]byte(l), corpusRef, &e)
	}
	if err := restored.RestoreState(state); err != nil {
		t.Fatal(err)
	}
	for _, p := range []*Parser{p, restored} {
		if got := p.MarshalState(); !bytes.Equal(got, state) {
			t.Errorf("stored %x\nwant   %x", got, state)
		}
	}
	restored.SwitchLog("main", Auto)
	for _, c := range afterRestart {
		var e Event
		restored.Parse([]byte(c.line), corpusRef, &e)
		if got := e.Kind.String() + " " + e.Source.String(); got != c.want {
			t.Errorf("%s\ngot  %s\nwant %s", c.line, got, c.want)
		}
	}
}

func TestOutgoingSendersSurviveRestart(t *testing.T) {
	const (
		client = "postfix/submission/smtpd[7]: 4A0000000%d: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=%s"
		want   = "[1 anna 198.51.100.1 4A00000001 0 1 otto 198.51.100.1 4A00000002 0]"
	)
	o := Options{Seed: 7, Outgoing: true}
	p := New(o)
	collectOutgoing(p, fmt.Sprintf(client, 1, "anna"), fmt.Sprintf(postfixQueued, "4A00000001"), fmt.Sprintf(client, 2, "otto"))
	state := p.MarshalState()
	rest := []string{fmt.Sprintf(postfixSent, "4A00000001"), fmt.Sprintf(postfixQueued, "4A00000002"), fmt.Sprintf(postfixSent, "4A00000002")}
	for _, o := range []Options{o, {Seed: 7, Recipients: true}} {
		p = New(o)
		if err := p.RestoreState(state); err != nil {
			t.Fatal(err)
		}
		if len(p.streams.byName) != 0 {
			t.Errorf("%d dummy logs were restored as real logs", len(p.streams.byName))
		}
		if o.Outgoing && !bytes.Equal(p.MarshalState(), state) {
			t.Error("state changed after a restart")
		}
		if got := fmt.Sprint(collectOutgoing(p, rest...)); o.Outgoing && got != want || !o.Outgoing && got != "[]" {
			t.Errorf("%+v: got %s, want %s", o, got, want)
		}
	}
}

// TestSavedStateOmitsEventKindsUnknownToFirstRelease guards downgrades, because 0.1.0 rejects the whole state if a
// log's last event has an unknown kind.
func TestSavedStateOmitsEventKindsUnknownToFirstRelease(t *testing.T) {
	p := New(Options{Seed: 7, Recipients: true})
	p.SwitchLog("main", Auto)
	var e Event
	for _, l := range []string{
		"postfix/submission/smtpd[7]: 4A00000001: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=anna",
		fmt.Sprintf(postfixQueued, "4A00000001"),
		"postfix/smtp[9]: 4A00000001: to=<x@example.net>, relay=mail.example.net[192.0.2.25]:25, delay=1, dsn=2.0.0, status=sent (250 ok)",
	} {
		p.Parse([]byte("Mar  2 10:00:00 mx "+l), corpusRef, &e)
	}
	if e.Kind != OutboundDelivery {
		t.Fatalf("the last event is %s", e.Kind)
	}
	if bytes.Contains(p.MarshalState(), []byte("main")) {
		t.Error("the state contains a kind that 0.1.0 does not support")
	}
}
