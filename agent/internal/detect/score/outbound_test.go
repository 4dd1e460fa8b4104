package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestOutboundMailEarnsNoCredit checks that mail submitted by a local account earns no credit, does not make its source
// a shared address, and does not excuse relay attempts to its destination domains.
func TestOutboundMailEarnsNoCredit(t *testing.T) {
	const (
		submitted = "submission/smtpd[7]: 4E%08d: client=unknown[%s], sasl_method=PLAIN, sasl_username=me@example.org"
		sent      = "smtp[7]: %s%08d: to=<u%d@d%d.test>, relay=%s, delay=9, delays=1/0/0/8, dsn=2.0.0, " +
			"status=sent (250 2.0.0 Ok)"
		relayDenied = "smtpd[7]: NOQUEUE: reject: RCPT from unknown[192.0.2.99]: 554 5.7.1 <x@d%d.test>: " +
			"Relay access denied; from=<a@example.net> to=<x@d%d.test> proto=ESMTP helo=<h>"
	)
	for name, relay := range map[string]string{
		"a filter of ours": "127.0.0.1[127.0.0.1]:10024",
		"a relay of ours":  "out.example.org[10.0.0.5]:25",
		"the host itself":  "mx.example.net[203.0.113.5]:25",
	} {
		t.Run(name, func(t *testing.T) {
			r := newLogReader()
			r.addBackgroundMail(2000)

			// A user submits mail with many sender domains from src.
			r.repeat(300, time.Minute, func(i int) {
				r.read("postfix/", submitted, i, src)
				r.read("postfix/", "qmgr[7]: 4E%08d: from=<a@d%d.example>, size=1, nrcpt=1 (queue active)", i, i%40)
				r.read("postfix/", sent, "4E", i, i, i%40, relay)
				r.read("postfix/", "qmgr[7]: 4E%08d: removed", i)
			})
			if why := r.CheckCollateral(netip.PrefixFrom(src, 32), block.ScopeMX, r.now); why != "" {
				t.Errorf("the source is exempt because %s, want no exemption", why)
			}

			guesses := r.attemptsUntilBlocked(func() { r.emit(maillog.UnknownRecipient, 1, 0) })
			if guesses > 20 {
				t.Errorf("the source is blocked after %d guesses, want at most 20", guesses)
			}

			// A local webmail server sends mail to some domains, and a client then tries to relay to them.
			r.repeat(10, time.Second, func(i int) {
				r.read("postfix/", "smtpd[7]: 5E%08d: client=web[10.0.0.7]", i)
				r.read("postfix/", "qmgr[7]: 5E%08d: from=<a@example.org>, size=1, nrcpt=1 (queue active)", i)
				r.read("postfix/", sent, "5E", i, i, i, relay)
			})
			r.blocks = nil
			r.repeat(10, time.Second, func(i int) { r.read("postfix/", relayDenied, i, i) })
			r.wantBlocks(t, "after ten relay attempts", 1)
		})
	}
}
