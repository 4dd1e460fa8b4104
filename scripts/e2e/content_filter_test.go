package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
)

// serveContentFilter acts as an after-queue content filter with the replies of amavis. It accepts every message,
// reports it as discarded if it contains a key of verdicts, and never delivers it. It also rejects recipients that
// start with x as unknown, so that it can serve as a mail store.
func serveContentFilter(c net.Conn, verdicts map[string]string) {
	defer c.Close()
	in := bufio.NewScanner(c)
	respond := func(s string) { fmt.Fprintf(c, "%s\r\n", s) }
	respond("220 filter ESMTP")
	for n := 0; in.Scan(); {
		switch line := strings.ToUpper(in.Text()); {
		case strings.HasPrefix(line, "DATA"):
			respond("354 go on")
			reply := "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4E0000000099"
			for in.Scan() && in.Text() != "." {
				for word, text := range verdicts {
					if strings.Contains(in.Text(), word) {
						n++
						reply = fmt.Sprintf("250 2.7.0 Ok, discarded, id=%05d-01 - %s", n, text)
					}
				}
			}
			respond(reply)
		case strings.HasPrefix(line, "RCPT TO:<X"):
			respond("550 5.1.1 <" + in.Text()[len("RCPT TO:<"):] + ": Recipient address rejected: User unknown in virtual mailbox table")
		case strings.HasPrefix(line, "QUIT"):
			respond("221 2.0.0 bye")
			return
		default:
			respond("250 2.0.0 Ok")
		}
	}
}

// TestSpamDiscardedByContentFilterLeadsToBlock checks that a message discarded as spam by an after-queue filter earns
// its source a penalty instead of a credit, although Postfix accepted it. A source that sends mostly clean mail is not
// blocked.
func TestSpamDiscardedByContentFilterLeadsToBlock(t *testing.T) {
	r := newRig(t, lab.Options{Main: map[string]string{"content_filter": "smtp:[127.0.0.1]:10024"}}, "")
	r.serveTCP("127.0.0.1:10024", func(c net.Conn) {
		serveContentFilter(c, map[string]string{"buy-this": "spam", "an-exe": "BANNED: .exe"})
	})
	r.start()
	src := lab.Sources(lab.Attack4, 3)
	spammer := src[0]
	list := src[1]
	banned := src[2]
	sent := 0
	message := func(from netip.Addr, text string) {
		t.Helper()
		replies := lab.SendCommands(t.Context(), r.topology.Net, from, mxAddr, lab.Talk{}, []string{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<user2@example.org>",
			"DATA", "Subject: x\r\n\r\n" + text + "\r\n.", "QUIT"})
		if len(replies) < 5 || !strings.HasPrefix(replies[4], "250 2.0.0 Ok: queued") {
			t.Fatalf("%s: replies %q", from, replies)
		}
		sent++
	}
	for i := range 12 {
		text := "hello"
		if i%3 == 2 {
			text = "buy-this now"
		}
		message(list, text)
		message(banned, "an-exe")
		if i < 8 {
			message(spammer, "buy-this now")
		}
	}
	r.eventually("the filter has processed all messages", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Count(b, []byte("status=sent (250 2.")) == sent
	})
	r.awaitLogRead()
	for _, a := range src {
		if w := r.why(a); w.Decision.Drop {
			t.Errorf("%s is blocked: %+v", a, w)
		}
	}
	message(spammer, "buy-this now")
	message(spammer, "buy-this now") // tenth spam message; the filter's verdict is logged after Postfix accepts it
	if w := r.awaitBlock(spammer); w.Decision.By == nil || w.Decision.By.Cause != block.ProtocolAbuse {
		t.Errorf("the spammer: %+v", w)
	}
	for _, a := range []netip.Addr{list, banned} {
		if w := r.why(a); w.Decision.Drop {
			t.Errorf("%s is blocked: %+v", a, w)
		}
	}
}

// TestBouncedRecipientsCountAsDictionaryAttack uses a Postfix that accepts all recipients and a mail store that rejects
// the unknown ones. These bounces must count as if Postfix had rejected the recipients. A source that also sends to
// valid recipients is not blocked for occasional bounces.
func TestBouncedRecipientsCountAsDictionaryAttack(t *testing.T) {
	r := newRig(t, lab.Options{Main: map[string]string{"virtual_mailbox_maps": "static:all", "virtual_transport": "smtp:[127.0.0.1]:2525"}}, "")
	r.serveTCP("127.0.0.1:2525", func(c net.Conn) { serveContentFilter(c, nil) })
	r.start()
	src := lab.Sources(lab.Attack4, 2)
	guesser := src[0]
	list := src[1]
	sent := 0
	message := func(from netip.Addr, to string) {
		t.Helper()
		replies := lab.SendCommands(t.Context(), r.topology.Net, from, mxAddr, lab.Talk{}, []string{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<" + to + "@example.org>",
			"DATA", "Subject: x\r\n\r\nhello\r\n.", "QUIT"})
		if len(replies) < 5 || !strings.HasPrefix(replies[4], "250 2.0.0 Ok: queued") {
			t.Fatalf("%s: replies %q", from, replies)
		}
		sent++
	}
	for i := range 8 {
		message(guesser, fmt.Sprintf("x%d", i))
		message(list, fmt.Sprintf("user%d", i))
		message(list, fmt.Sprintf("x%d", i))
	}
	r.eventually("all messages are delivered or bounced", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Count(b, []byte("postfix/smtp[")) == sent
	})
	for i := 8; i < 30 && !r.why(guesser).Decision.Drop; i++ {
		message(guesser, fmt.Sprintf("x%d", i))
		isCounted := func() bool { return eventCount(r.why(guesser), "unknown_recipient") > uint32(i) }
		r.eventually("the agent has counted the bounce", isCounted)
	}
	if w := r.awaitBlock(guesser); w.Decision.By == nil || w.Decision.By.Cause != block.Dictionary {
		t.Errorf("dictionary attacker: %+v", w)
	}
	if w := r.why(list); w.Decision.Drop {
		t.Errorf("source with half of its recipients valid: %+v", w)
	}
}
