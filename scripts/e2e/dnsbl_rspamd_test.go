//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestRspamdWithConfirmOnlyLists runs Postfix with Rspamd's stock scores, and the config that the manual advises.
func TestRspamdWithConfirmOnlyLists(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const config = `dns:
  resolvers: [` + mtaResolver + `]
  lists:
    - {zone: zen.spamhaus.org, confirm_only: true}
    - {zone: bl.spamcop.net, confirm_only: true}
`
	options := lab.Options{Resolver: mtaResolver, Main: map[string]string{"smtpd_milters": lab.RspamdMilter}}
	r := newRig(t, options, config+noProvidersConfig)
	src := lab.Sources(lab.Attack4, 2)
	bot, sender := src[0], src[1]
	r.serveRBLDNSD(map[string]string{
		zenZone:          ip4set("127.0.0.4", bot) + ip4set("127.0.0.3", sender),
		"bl.spamcop.net": ip4set("127.0.0.2", sender),
	})
	dir := filepath.Join(r.dir, "rspamd")
	if err := lab.StartRspamd(t.Context(), r.host, requireRootFS(t, lab.KindRspamd), dir, options); err != nil {
		t.Fatal(err)
	}
	r.start()

	send := func(from netip.Addr, message, wantReply string) {
		t.Helper()
		replies := r.sendCommands(from, r.smtpAddr(from), longTimeouts, "EHLO mail.example.net",
			"MAIL FROM:<pat@example.net>", "RCPT TO:<user1@example.org>", "DATA",
			strings.ReplaceAll(message, "\n", "\r\n")+"\r\n.", "QUIT")
		if len(replies) < 5 || !strings.HasPrefix(replies[4], wantReply) {
			t.Fatalf("%s got the replies %q, want %q after its message", from, replies, wantReply)
		}
	}

	// The sender is on CSS and SpamCop, whose points would block it.
	const messages = 6
	for i := range messages {
		send(sender, fmt.Sprintf("From: Pat <pat@example.net>\nTo: user1@example.org\nSubject: Minutes\n"+
			"Date: %s\nMessage-ID: <%d@example.net>\nMIME-Version: 1.0\nContent-Type: text/plain\n\n"+
			"Here are the minutes of our meeting.", time.Now().Format(time.RFC1123Z), i), "250")
	}
	r.eventually("all of the sender's mail is in the mailbox", func() bool {
		return len(harness.Mailbox(filepath.Join(r.dir, "mta"), "user1@example.org")) == messages
	})

	for range 2 {
		send(bot, "Subject: BUY CHEAP WATCHES FOR $5 NOW!\n\nBuy now.", "554 5.7.1 Spam message rejected")
	}
	r.expectDNSBLBlock(zenZone, bot)
	why := r.why(bot)
	if why.Probation == nil || time.Until(why.Probation.Next).Round(time.Hour) != 3*time.Hour {
		t.Errorf("the bot's probation is %+v, want a trial in three hours", why.Probation)
	}
	if why.DNSBL.Rejects(why.Prefix) {
		t.Errorf("why reports %+v, want no DNSBL rejection for spam", why.DNSBL)
	}

	log := readFile(t, filepath.Join(dir, "log/rspamd.log"))
	expectContains(t, "Rspamd's log", log, "RBL_SPAMHAUS_XBL", "RBL_SPAMHAUS_CSS")
	expectContains(t, "status", r.mustCtl("status"), "only confirms rejections, 1 lookup, 1 listed")
	r.expectNoWarnings()
}
