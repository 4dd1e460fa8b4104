package score

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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

// TestMilterRejectRevokesCredit checks that a message earns no credit if a milter rejects or discards it. Sendmail logs
// a message as received before the milter has seen its body.
func TestMilterRejectRevokesCredit(t *testing.T) {
	const spam = "reject=550 5.7.1 Blocked by SpamAssassin"
	for _, tt := range []struct {
		name     string
		messages int
		every    time.Duration
		end      func(i int) string
		blocked  bool
	}{
		{"spam and nothing else", 200, 20 * time.Second, func(int) string { return spam }, true},
		{"spam after a day of messages that were thrown away", 200, 20 * time.Second, func(i int) string {
			if i < 180 {
				return "discard"
			}
			return spam
		}, true},
		{"a forwarder of which a tenth is spam", 400, 20 * time.Second, func(i int) string {
			if i%10 == 9 {
				return spam
			}
			return ""
		}, false},
		{"greylisted by the filter", 400, 20 * time.Second, func(i int) string {
			if i%2 == 0 {
				return "reject=451 4.7.1 Greylisting in action"
			}
			return ""
		}, false},
	} {
		r := newLogReader()
		r.addBackgroundMail(300)

		r.repeat(tt.messages, tt.every, func(i int) {
			const tag = "sm-mta[4711]: "
			id := fmt.Sprintf("622A%06d012345", i)
			r.read(tag, "%s: from=<s@example.com>, size=25, class=0, nrcpts=1, msgid=<%d@example.com>, "+
				"proto=ESMTP, daemon=MTA-v4, relay=[%s]", id, i, src)
			if end := tt.end(i); end != "" {
				r.read(tag, "%s: Milter: data, %s", id, end)
				r.read(tag, "%s: to=<user%d@example.org>, delay=00:00:00, pri=30025, stat=%s", id, i%9, end)
			} else {
				r.read(tag, "%s: to=<user%d@example.org>, delay=00:00:00, xdelay=00:00:00, "+
					"mailer=local, pri=30493, dsn=2.0.0, stat=Sent", id, i%9)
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
	const inFlight = 10

	r.repeat(200, time.Second, func(i int) {
		for n, from := range []netip.Addr{src, legitimate} {
			r.read("postfix/", "smtpd[7]: 4E%08d%d: client=unknown[%s]", i, n, from)
			r.read("postfix/", "qmgr[7]: 4E%08d%d: from=<a@example.net>, size=1, nrcpt=1 (queue active)", i, n)

			reply := "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4E0000000099"
			if n == 0 {
				reply = "250 2.7.0 Ok, discarded, id=00073-02 - spam"
			} else if i%2 == 0 {
				r.read("postfix/", "smtpd[7]: warning: non-SMTP command from unknown[%s]: Subject: x", from)
			}

			if old := i - inFlight; old >= 0 {
				r.read("postfix/", "smtp[7]: 4E%08d%d: to=<user%d@example.org>, relay=127.0.0.1[127.0.0.1]:10024, "+
					"delay=9, delays=1/0/0/8, dsn=2.0.0, status=sent (%s)", old, n, old, reply)
			}
		}
	})

	r.wantBlocks(t, "after 200 messages from each source", 1)
	wantEqual(t, "blocked address", r.blocks[0].Prefix.Addr(), src)
	if delay := r.blocks[0].Since.Sub(t0); delay > 50*time.Second {
		t.Errorf("the source is blocked after %v, want at most 50s", delay)
	}
}
