package score

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestOutboundMailEarnsNoCredit checks that mail submitted by a local account earns no credit, does not make its source
// a shared address, and does not excuse relay attempts to its destination domains.
// A source without credit is blocked after ten unknown recipients or seven relay attempts.
func TestOutboundMailEarnsNoCredit(t *testing.T) {
	const (
		submitted = "submission/smtpd[7]: %s: client=unknown[%s], sasl_method=PLAIN, sasl_username=me@example.org"
		sent      = "smtp[7]: %s: to=<u%d@d%d.test>, relay=%s, delay=9, delays=1/0/0/8, dsn=2.0.0, " +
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

			// For five hours, a user submits mail from src. With this many domains and recipients, inbound mail would
			// make src a relay.
			const domains = 40
			r.repeat(300, time.Minute, func(i int) {
				queueID := fmt.Sprintf("4E%08d", i)
				domain := i % domains
				r.readPostfix(submitted, queueID, src)
				r.readPostfix("qmgr[7]: %s: from=<a@d%d.example>, size=1, nrcpt=1 (queue active)", queueID, domain)
				r.readPostfix(sent, queueID, i, domain, relay)
				r.readPostfix("qmgr[7]: %s: removed", queueID)
			})

			if why := r.CheckCollateral(netip.PrefixFrom(src, 32), block.ScopeMX, r.now); why != "" {
				t.Errorf("the source is exempt because %s, want no exemption", why)
			}

			guesses := r.attemptsUntilBlocked(func() { r.offend(maillog.UnknownRecipient, src) })
			if guesses > 20 {
				t.Errorf("the source is blocked after %d guesses, want at most 20", guesses)
			}

			// A local webmail server sends mail to some domains, and a client then tries to relay to them.
			r.repeat(10, time.Second, func(i int) {
				queueID := fmt.Sprintf("5E%08d", i)
				r.readPostfix("smtpd[7]: %s: client=web[10.0.0.7]", queueID)
				r.readPostfix("qmgr[7]: %s: from=<a@example.org>, size=1, nrcpt=1 (queue active)", queueID)
				r.readPostfix(sent, queueID, i, i, relay)
			})

			r.blocks = nil
			r.repeat(10, time.Second, func(i int) { r.readPostfix(relayDenied, i, i) })
			r.wantBlocks(t, "after ten relay attempts", 1)
		})
	}
}
