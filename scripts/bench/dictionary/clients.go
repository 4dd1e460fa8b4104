//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	attackDays           = 3
	attackTime           = attackDays * day
	recipientsPerDay     = 6000 // of each attacker
	recipientsPerSession = 10
	attackSessions       = attackDays * recipientsPerDay / recipientsPerSession

	ordinaryPerDay = 200 // messages for the whole site

	listName     = "mail.example.net"
	listSize     = 300
	listValidGap = 6 // one in so many addresses of the list still exists
	mailingTime  = day / 6
	queueDays    = 5 // Postfix's stock queue lifetime

	message = "Subject: News\r\n\r\nHello.\r\n."
)

var (
	listAddr        = lab.Legitimate4
	listedBot       = netip.MustParseAddr("198.18.60.1") // see dnsblRecords
	ordinaryPrefix  = netip.MustParsePrefix("198.19.0.0/16")
	ordinarySenders = lab.Sources(ordinaryPrefix, 25) // each in its own /24
)

// accounts is a range of the site's users.
type accounts struct{ first, count int }

func (a accounts) address(n int) string { return fmt.Sprintf("user%d@example.org", a.first+n%a.count) }

// Each attacker has its own accounts, and so has each good message. The mailboxes therefore show whose mail arrived.
const accountCount = 2000

var (
	subscribers        = accounts{first: 1, count: listSize / listValidGap}
	ordinaryRecipients = accounts{first: 101, count: attackDays * ordinaryPerDay}

	attackers = [...]attacker{
		{addr: netip.MustParseAddr("198.18.10.1"), hitPercent: 0},
		{addr: netip.MustParseAddr("198.18.110.1"), hitPercent: 2, victims: accounts{first: 701, count: 300}},
		{addr: netip.MustParseAddr("198.18.210.1"), hitPercent: 35, victims: accounts{first: 1001, count: 1000}},
	}
)

// spread starts count calls of f at even intervals over the period, and waits until all have returned. A slow call does
// not delay the next one, so that every defense faces the same attempts.
func spread(ctx context.Context, count int, period time.Duration, f func(n int)) {
	var calls sync.WaitGroup
	defer calls.Wait()

	start := time.Now()
	interval := period / time.Duration(count)
	for n := 0; n < count && ctx.Err() == nil; n++ {
		harness.Sleep(ctx, time.Duration(n)*interval-time.Since(start))
		calls.Go(func() { f(n) })
	}
}

// target returns the server for a client's n-th session. The MX hosts take turns.
func target(n int) netip.AddrPort { return netip.AddrPortFrom(lab.MXAddr4(n%mxCount), 25) }

// A bot gives up before TCP retransmits its SYN, which would be 15 scaled minutes later.
var botTimeouts = lab.Talk{Connect: 900 * time.Millisecond, Reply: replyTimeout}

// An attacker tries recipients at a steady rate, and sends spam with forged senders to those that exist. It never
// repeats a guess, and does not retry a failed session.
type attacker struct {
	addr       netip.Addr
	hitPercent int
	victims    accounts
}

// attack runs the whole attack. It returns the time from the start to the last completed TCP handshake.
func (a attacker) attack(ctx context.Context, from *lab.Host) time.Duration {
	connectedAt := make([]time.Duration, attackSessions)
	start := time.Now()
	spread(ctx, attackSessions, attackTime, func(n int) {
		at := time.Since(start)
		if replies := lab.SendCommands(ctx, from, a.addr, target(n), botTimeouts, a.commands(n)); replies != nil {
			connectedAt[n] = at
		}
	})
	return slices.Max(connectedAt)
}

// commands returns the commands of a session. The hits are evenly spaced, and the attack begins with one.
func (a attacker) commands(session int) []string {
	commands := []string{"EHLO mail.offers.example", fmt.Sprintf("MAIL FROM:<info@offers%d.example>", session)}

	hasHit := false
	for i := range recipientsPerSession {
		n := session*recipientsPerSession + i
		recipient := fmt.Sprintf("guess%d.%d@example.org", a.hitPercent, n)
		if n*a.hitPercent%100 < a.hitPercent {
			recipient = a.victims.address(n * a.hitPercent / 100)
			hasHit = true
		}
		commands = append(commands, "RCPT TO:<"+recipient+">")
	}

	if hasHit {
		commands = append(commands, "DATA", message)
	}
	return append(commands, "QUIT")
}

// sendFromListedBot tries an existing recipient in each session, which Postfix rejects because of the DNSBL.
func sendFromListedBot(ctx context.Context, from *lab.Host) {
	spread(ctx, attackSessions, attackTime, func(n int) {
		lab.SendCommands(ctx, from, listedBot, target(n), botTimeouts, []string{
			"EHLO mail.offers.example",
			"MAIL FROM:<info@offers.example>",
			"RCPT TO:<" + ordinaryRecipients.address(n) + ">",
			"QUIT",
		})
	})
}

func ordinaryDomain(sender int) string { return fmt.Sprintf("partner%d.example", sender) }

// sendOrdinaryMail sends mail to both MX hosts throughout the attack. Each message gets only one attempt.
func sendOrdinaryMail(ctx context.Context, from *lab.Host) {
	timeouts := lab.Talk{Connect: harness.SetupTimeout, Reply: harness.SetupTimeout}
	spread(ctx, ordinaryRecipients.count, attackTime, func(n int) {
		sender := n % len(ordinarySenders)
		lab.SendCommands(ctx, from, ordinarySenders[sender], target(n), timeouts, []string{
			"EHLO mail." + ordinaryDomain(sender),
			"MAIL FROM:<office@" + ordinaryDomain(sender) + ">",
			"RCPT TO:<" + ordinaryRecipients.address(n) + ">",
			"DATA",
			message,
			"QUIT",
		})
	})
}

// listServerOptions configures the Postfix that sends the mailing.
func listServerOptions() lab.Options {
	o := scale.PostfixSender(listName, queueDays*24*time.Hour)
	o.Main["smtp_bind_address"] = listAddr.String()
	o.Main["in_flow_delay"] = "0"
	o.Main["smtp_connect_timeout"] = "2s" // enough for one retransmitted SYN
	for _, step := range []string{"helo", "mail", "rcpt", "data_init", "data_xfer", "data_done", "rset", "quit"} {
		o.Main["smtp_"+step+"_timeout"] = replyTimeout.String()
	}
	return o
}

// sendMailing submits one message for each address of the list to the server on host.
func sendMailing(ctx context.Context, host *lab.Host) error {
	errs := make([]error, subscribers.count)
	spread(ctx, subscribers.count, mailingTime, func(n int) {
		var commands []string
		for i := range listValidGap {
			recipient := fmt.Sprintf("former%d@example.org", n*listValidGap+i)
			if i == listValidGap-1 {
				recipient = subscribers.address(n)
			}
			commands = append(commands, "MAIL FROM:<news@example.net>", "RCPT TO:<"+recipient+">", "DATA", message)
		}
		errs[n] = harness.Submit(ctx, host, commands)
	})
	return errors.Join(errs...)
}
