//go:build linux

package e2e

import (
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestQueueOverMessageRateLimitIsNotBlocked has a real Postfix flush 800 messages to a server that accepts 100 a minute
// from each client. The server defers the others, and the sender must not be blocked for that.
func TestQueueOverMessageRateLimitIsNotBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	const messages, rateLimit = 800, 100
	settings := maps.Clone(harness.StockPostfixSettings)
	settings["smtpd_client_message_rate_limit"] = fmt.Sprint(rateLimit)

	for _, tt := range []struct {
		name         string
		daysWithMail int
	}{
		{name: "known sender", daysWithMail: 9},
		{name: "new sender"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, lab.Options{Main: settings}, "big_senders: false\n")
			from := netip.MustParseAddr("198.18.1.1")
			r.logPastDeliveries(from.String(), tt.daysWithMail)
			r.start()
			r.eventually("the earlier mail is counted", func() bool {
				return int(r.acceptedCount(from)) == tt.daysWithMail
			})

			// Without other mail, the sender would be exempt from blocks as a possible load balancer.
			r.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 10})

			sender := r.startSenderWithHeldMail(from, messages)
			senderLog := filepath.Join(sender.dir, sender.logPath)
			sender.mustRun([]string{"sh", "-c", "postsuper -H ALL && postqueue -f"})
			start := time.Now()
			r.eventually("the sender has tried all messages or is blocked", func() bool {
				return countLines(t, senderLog, " status=") >= messages || r.why(from).Decision.Drop
			})
			r.awaitLogRead()

			hits := countLines(t, r.mta.LogPath(), "request rate limit exceeded")
			t.Logf("the sender hit the rate limit %d times in %v", hits, time.Since(start).Round(time.Second))

			// The history also has the blocks that an exemption has prevented.
			if w := r.why(from); len(w.History) > 0 {
				t.Fatalf("the sender's history is %+v, want no block and no exemption: %s", w.History, w.Words)
			}
			if want := messages / 2; hits < want {
				t.Errorf("the sender hit the rate limit %d times, want at least %d", hits, want)
			}
			r.expectNotBlocked("after the flush", from)
		})
	}
}

// startSenderWithHeldMail starts a Postfix that sends from the given address, and has n messages for one recipient on
// hold.
func (r *rig) startSenderWithHeldMail(from netip.Addr, n int) *sendingMTA {
	r.t.Helper()
	holding := postfixMailer()
	holding.options = func(from netip.Addr) lab.Options {
		options := postfixMailer().options(from)
		options.Main["smtpd_sender_restrictions"] = "check_sender_access static:HOLD"
		options.Main["in_flow_delay"] = "0" // or it would delay new mail, because none is being delivered

		// On reused connections, the receiver's error delays would slow the queue to about ten messages a second.
		options.Main["smtp_connection_cache_on_demand"] = "no"
		return options
	}
	sender := holding.start(r, from)

	transaction := []string{
		"MAIL FROM:<news@example.net>",
		"RCPT TO:<user1@example.org>",
		"DATA",
		"Subject: News\r\n\r\nHello.\r\n.",
	}
	mustSucceed(r.t, harness.Submit(r.t.Context(), r.topology.Net, slices.Repeat(transaction, n)))
	return sender
}
