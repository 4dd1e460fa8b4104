//go:build linux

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
func serveContentFilter(conn net.Conn, verdicts map[string]string) {
	defer conn.Close()
	in := bufio.NewScanner(conn)
	respond := func(s string) { fmt.Fprintf(conn, "%s\r\n", s) }

	respond("220 filter ESMTP")
	for discarded := 0; in.Scan(); {
		switch line := strings.ToUpper(in.Text()); {
		case strings.HasPrefix(line, "DATA"):
			respond("354 go on")
			reply := "250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 4E0000000099"
			for in.Scan() && in.Text() != "." {
				for word, text := range verdicts {
					if strings.Contains(in.Text(), word) {
						discarded++
						reply = fmt.Sprintf("250 2.7.0 Ok, discarded, id=%05d-01 - %s", discarded, text)
					}
				}
			}
			respond(reply)
		case strings.HasPrefix(line, "RCPT TO:<X"):
			recipient := in.Text()[len("RCPT TO:"):]
			respond("550 5.1.1 " + recipient + ": Recipient address rejected: User unknown in virtual mailbox table")
		case strings.HasPrefix(line, "QUIT"):
			respond("221 2.0.0 bye")
			return
		default:
			respond("250 2.0.0 Ok")
		}
	}
}

// mustQueue sends a message with the given body to a user at example.org. It ends the test unless Postfix queues it.
func (r *rig) mustQueue(from netip.Addr, user, body string) {
	r.t.Helper()
	replies := r.sendCommands(from, mxAddr, lab.Talk{Connect: waitTimeout},
		"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<"+user+"@example.org>",
		"DATA", "Subject: x\r\n\r\n"+body+"\r\n.", "QUIT")
	const messageReply = 4 // the index of the reply after those to EHLO, MAIL, RCPT and DATA
	if len(replies) <= messageReply || !strings.HasPrefix(replies[messageReply], "250 2.0.0 Ok: queued") {
		r.t.Fatalf("%s got the replies %q, want its message to be queued", from, replies)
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
	mailingList := src[1]
	banned := src[2]
	sent := 0
	send := func(from netip.Addr, text string) {
		t.Helper()
		r.mustQueue(from, "user2", text)
		sent++
	}

	// Each spam message adds 10 points and the threshold is 100, so the spammer's eight are too few for a block. The
	// mailing list, a third of whose mail is spam, and the sender of banned attachments are not blocked either.
	for i := range 12 {
		text := "hello"
		if i%3 == 2 {
			text = "buy-this now"
		}
		send(mailingList, text)
		send(banned, "an-exe")
		if i < 8 {
			send(spammer, "buy-this now")
		}
	}
	r.eventually("the filter has processed all messages", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Count(b, []byte("status=sent (250 2.")) == sent
	})
	r.awaitLogRead()

	r.expectNoBlockEntry("after eight spam messages", src...)

	// Ten are enough.
	send(spammer, "buy-this now")
	send(spammer, "buy-this now") // tenth spam message; the filter's verdict is logged after Postfix accepts it
	expectCause(t, r.awaitBlock(spammer), block.ProtocolAbuse)
	r.expectNoBlockEntry("after the spammer was blocked", mailingList, banned)
}

// TestBouncedRecipientsCountAsDictionaryAttack uses a Postfix that accepts all recipients and a mail store that rejects
// the unknown ones. These bounces must count as if Postfix had rejected the recipients. A source that also sends to
// valid recipients is not blocked for occasional bounces.
func TestBouncedRecipientsCountAsDictionaryAttack(t *testing.T) {
	r := newRig(t, lab.Options{Main: map[string]string{
		"virtual_mailbox_maps": "static:all",
		"virtual_transport":    "smtp:[127.0.0.1]:2525",
	}}, "")
	r.serveTCP("127.0.0.1:2525", func(c net.Conn) { serveContentFilter(c, nil) })
	r.start()

	src := lab.Sources(lab.Attack4, 2)
	guesser := src[0]
	mailingList := src[1]
	sent := 0
	send := func(from netip.Addr, to string) {
		t.Helper()
		r.mustQueue(from, to, "hello")
		sent++
	}

	// The mail store rejects the recipients that start with x.
	const firstGuesses, maxGuesses = 8, 30
	for i := range firstGuesses {
		send(guesser, fmt.Sprintf("x%d", i))
		send(mailingList, fmt.Sprintf("user%d", i))
		send(mailingList, fmt.Sprintf("x%d", i))
	}
	r.eventually("all messages are delivered or bounced", func() bool {
		b, err := os.ReadFile(r.mta.LogPath())
		return err == nil && bytes.Count(b, []byte("postfix/smtp[")) == sent
	})

	// The attacker continues, one bounce at a time, until it is blocked.
	for i := firstGuesses; i < maxGuesses && !r.why(guesser).Decision.Drop; i++ {
		send(guesser, fmt.Sprintf("x%d", i))
		isCounted := func() bool { return eventCount(r.why(guesser), "unknown_recipient") > uint32(i) }
		r.eventually("the agent has counted the bounce", isCounted)
	}

	expectCause(t, r.awaitBlock(guesser), block.Dictionary)
	r.expectNoBlockEntry("with half of its recipients valid", mailingList)
}
