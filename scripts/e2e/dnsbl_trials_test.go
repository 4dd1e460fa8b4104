//go:build linux

package e2e

import (
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// startBounceDiscardingPostfix starts a Postfix that sends mail to the mail host from the given address. It discards
// its own bounces, and treats a 521 greeting from postscreen as a permanent failure instead of deferring the mail.
func (r *rig) startBounceDiscardingPostfix(from netip.Addr) *sendingMTA {
	r.t.Helper()
	stock := mailers[0] // Postfix
	custom := stock
	custom.options = func(from netip.Addr) lab.Options {
		options := stock.options(from)
		options.Main["transport_maps"] = "inline:{example.net=discard:}"
		options.Main["smtp_skip_5xx_greeting"] = "no"
		return options
	}
	return custom.start(r, from)
}

// awaitDelisting waits until the DNS server of the mail server no longer lists a on mtaDNSBL.
func (r *rig) awaitDelisting(a netip.Addr) {
	r.t.Helper()
	reversed, _ := dns.ReverseAddr(a.String())
	query := strings.Replace(reversed, "in-addr.arpa", mtaDNSBL, 1)
	r.eventually("the DNSBL has delisted the sender", func() bool {
		answer, err := lab.Dig(r.host, requireRootFS(r.t, lab.KindDNS), "@"+mtaResolver, "+short", query)
		return err == nil && answer == ""
	})
}

// TestListedSenderIsFreeAtFirstTrialAfterDelisting has Postfix at both ends, and rbldnsd as the DNSBL server. A sender
// that is blocked for its listing gets periodic trials, in which it may connect. A trial fails while the sender is
// listed, and the first one after its delisting must lift the block.
func TestListedSenderIsFreeAtFirstTrialAfterDelisting(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	fastAgentDir := buildWithTimeScale(t, 1800) // three hours take six seconds

	for name, settings := range map[string]map[string]string{
		"smtpd":              {"smtpd_client_restrictions": "reject_rbl_client " + mtaDNSBL},
		"postscreen enforce": {"postscreen_dnsbl_sites": mtaDNSBL, "postscreen_dnsbl_action": "enforce"},
		"postscreen drop":    {"postscreen_dnsbl_sites": mtaDNSBL, "postscreen_dnsbl_action": "drop"},
	} {
		t.Run(name, func(t *testing.T) {
			receiver := lab.Options{Resolver: mtaResolver, Postscreen: name != "smtpd", Main: settings}
			r := newRig(t, receiver, sameResolverConfig)
			r.binDir = fastAgentDir
			from := lab.Sources(lab.Attack4, 1)[0]
			updateDNSBL := r.serveRBLDNSD(map[string]string{mtaDNSBL: ip4set("127.0.0.2", from)})
			r.start()
			r.eventually("status names the DNSBL", func() bool {
				return strings.Contains(r.mustCtl("status"), mtaDNSBL)
			})

			sender := r.startBounceDiscardingPostfix(from)
			sendAndAwaitBounce := func() {
				t.Helper()
				countBounces := func() int { return strings.Count(sender.logAndQueue(), "status=bounced") }
				before := countBounces()
				sender.mustRun(sender.sendCommand)
				r.eventually("the sender gets its bounce", func() bool { return countBounces() > before })
			}

			// The listed sender is blocked in its second rejected session.
			sendAndAwaitBounce()
			r.runRejectedSession(mtaDNSBL, from)
			until := r.awaitBlock(from).Decision.Until
			if left := time.Until(until).Round(time.Hour); left != 72*time.Hour {
				t.Errorf("the sender is blocked for %v, want three days", left)
			}

			// Its first trial fails, and does not extend the block.
			r.awaitTrial(from)
			sendAndAwaitBounce()
			r.eventually("the trial has failed", func() bool {
				return strings.Contains(r.why(from).Parole, "still listed")
			})
			if list := ctlJSON[control.List](r, "list").Entries; len(list) != 1 || !list[0].Until.Equal(until) {
				t.Errorf("after the trial, list shows %+v, want one block until %v", list, until)
			}

			// The DNSBL delists the sender.
			updateDNSBL(mtaDNSBL, ip4set("127.0.0.2")) // lists no client
			r.awaitDelisting(from)
			if err := r.mta.(*lab.Postfix).Reload(t.Context()); err != nil { // smtpd caches DNSBL results
				t.Fatal(err)
			}

			// The next trial lifts the block, and delivers the message.
			r.awaitTrial(from)
			if got := r.why(from).Probation.Trials; got != 1 {
				t.Errorf("the sender has had %d trials before its delisting, want 1", got)
			}
			sender.mustRun(sender.sendCommand)
			r.eventually("the block is lifted", func() bool { return !r.why(from).Decision.Drop })
			r.eventually("both queues are empty", func() bool {
				isDelivered := countLines(t, r.mta.LogPath(), "status=sent") > 0
				return isDelivered && strings.Contains(sender.logAndQueue(), "Mail queue is empty")
			})
			mailbox := harness.Mailbox(filepath.Join(r.dir, "mta"), "user1@example.org")
			if len(mailbox) != 1 {
				t.Errorf("the mailbox has %d messages, want 1", len(mailbox))
			}
			if log := sender.logAndQueue(); strings.Contains(log, "status=deferred") {
				t.Errorf("the sender has deferred a message, want each one handled in its first trial:\n%s", log)
			}
		})
	}
}
