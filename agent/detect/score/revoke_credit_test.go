package score

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A logReader parses log lines and passes the events to a test server, as the agent does.
type logReader struct {
	*server
	parser *maillog.Parser
}

func newLogReader() logReader {
	return logReader{newServer(), maillog.New(maillog.Options{Recipients: true})}
}

// read parses the line that consists of tag and the formatted message.
func (r logReader) read(tag, format string, a ...any) {
	line := fmt.Appendf(nil, "%s mx1 %s%s", r.now.Format(time.RFC3339), tag, fmt.Sprintf(format, a...))
	var e maillog.Event
	if r.parser.Parse(line, r.now, &e) {
		r.observe(e)
	}
}

func (r logReader) readPostfix(format string, a ...any)  { r.read("postfix/", format, a...) }
func (r logReader) readSendmail(format string, a ...any) { r.read("sm-mta[4711]: ", format, a...) }

// TestMilterRejectRevokesCredit checks that a message earns no credit if a milter rejects or discards it. Sendmail logs
// a message as received before the milter has seen its body.
func TestMilterRejectRevokesCredit(t *testing.T) {
	// These are the results of the milter.
	const (
		accept   = ""
		discard  = "discard"
		spam     = "reject=550 5.7.1 Blocked by SpamAssassin"
		greylist = "reject=451 4.7.1 Greylisting in action"
	)
	times := func(n int, result string) []string { return slices.Repeat([]string{result}, n) }

	for _, tt := range []struct {
		name     string
		messages int
		results  []string // of consecutive messages, repeated as necessary
		blocked  bool
	}{
		{"spam and nothing else", 200, []string{spam}, true},
		{"spam after many discarded messages", 200, append(times(180, discard), times(20, spam)...), true},
		{"a forwarder of which a tenth is spam", 400, append(times(9, accept), spam), false},
		{"greylisted by the filter", 400, []string{greylist, accept}, false},
	} {
		r := newLogReader()
		r.addBackgroundMail(300)

		r.repeat(tt.messages, 20*time.Second, func(i int) {
			id := fmt.Sprintf("622A%06d012345", i)
			user := i % 9
			result := tt.results[i%len(tt.results)]

			r.readSendmail("%s: from=<s@example.com>, size=25, class=0, nrcpts=1, msgid=<%d@example.com>, "+
				"proto=ESMTP, daemon=MTA-v4, relay=[%s]", id, i, src)
			if result == accept {
				r.readSendmail("%s: to=<user%d@example.org>, delay=00:00:00, xdelay=00:00:00, "+
					"mailer=local, pri=30493, dsn=2.0.0, stat=Sent", id, user)
			} else {
				r.readSendmail("%s: Milter: data, %s", id, result)
				r.readSendmail("%s: to=<user%d@example.org>, delay=00:00:00, pri=30025, stat=%s", id, user, result)
			}
		})

		if blocked := len(r.blocks) > 0; blocked != tt.blocked {
			t.Errorf("%s: blocked %t, want %t; evidence: %s", tt.name, blocked, tt.blocked, r.explain())
		}
		wantEqual(t, tt.name+": number of exemptions", len(r.exempted), 0)
	}
}

// TestAfterQueueDiscardRevokesCredit simulates a slow Postfix after-queue filter with ten messages in flight. The
// source whose messages are discarded is blocked. The accepted messages of another source cancel that source's protocol
// errors.
func TestAfterQueueDiscardRevokesCredit(t *testing.T) {
	r := newLogReader()
	r.addBackgroundMail(300)
	legitimate := netip.MustParseAddr("192.0.2.2")
	const (
		inFlight  = 10
		discarded = "250 2.7.0 Ok, discarded, id=00073-02 - spam"
		passed    = "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4E0000000099"
	)

	// The queue ID of a message consists of its number and a digit for its source.
	const spamID, legitimateID = "4E%08d0", "4E%08d1"
	receive := func(id string, i int, from netip.Addr) {
		r.readPostfix("smtpd[7]: "+id+": client=unknown[%s]", i, from)
		r.readPostfix("qmgr[7]: "+id+": from=<a@example.net>, size=1, nrcpt=1 (queue active)", i)
	}
	filter := func(id string, i int, reply string) {
		r.readPostfix("smtp[7]: "+id+": to=<user%d@example.org>, relay=127.0.0.1[127.0.0.1]:10024, "+
			"delay=9, delays=1/0/0/8, dsn=2.0.0, status=sent (%s)", i, i, reply)
	}

	for i := range 200 {
		receive(spamID, i, src)
		receive(legitimateID, i, legitimate)
		if i%2 == 0 {
			r.readPostfix("smtpd[7]: warning: non-SMTP command from unknown[%s]: Subject: x", legitimate)
		}

		if i >= inFlight {
			filter(spamID, i-inFlight, discarded)
			filter(legitimateID, i-inFlight, passed)
		}
		r.wait(time.Second)
	}

	r.wantBlocks(t, "after 200 messages from each source", 1)
	wantEqual(t, "blocked address", r.blocks[0].Prefix.Addr(), src)
	if delay := r.blocks[0].Since.Sub(t0); delay > 50*time.Second {
		t.Errorf("the source is blocked after %v, want at most 50s", delay)
	}
}
