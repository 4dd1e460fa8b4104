//go:build linux

package main

import (
	"cmp"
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
	sessionsPerDay       = recipientsPerDay / recipientsPerSession
	attackSessions       = attackDays * sessionsPerDay

	ordinaryPerDay = 200 // messages for the whole site

	listName     = "mail.example.net"
	listSender   = "news@example.net"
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
const accountCount = 2300

var (
	subscribers        = accounts{first: 1, count: listSize / listValidGap}
	ordinaryRecipients = accounts{first: 101, count: attackDays * ordinaryPerDay}

	attackers = [...]attacker{
		{
			addr:       netip.MustParseAddr("198.18.10.1"),
			hitPercent: 0,
			maxGuesses: map[string]int{mxshield: 150, mxshieldLate: 300},
		},
		{
			addr:       netip.MustParseAddr("198.18.110.1"),
			hitPercent: 2,
			victims:    accounts{first: 701, count: 300},
			maxGuesses: map[string]int{mxshield: 250, mxshieldLate: 500},
		},
		{
			addr:       netip.MustParseAddr("198.18.210.1"),
			hitPercent: 35,
			victims:    accounts{first: 1001, count: 1000},
			maxGuesses: map[string]int{mxshield: 1300, mxshieldLate: 2600},
		},
		{
			addr:       netip.MustParseAddr("198.18.160.1"),
			domain:     "deals.example",
			hitPercent: 2,
			victims:    accounts{first: 2001, count: 300},
			maxGuesses: map[string]int{mxshield: 2600, mxshieldLate: 2600},
		},
	}
)

// mostHits is the index of the attacker with the most hits.
const mostHits = 2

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

// An attacker tries recipients at a steady rate, and sends spam to those that exist. It never repeats a guess, and does
// not retry a failed session.
type attacker struct {
	addr       netip.Addr
	domain     string // of its verified name and its sender; if empty, it has no name and forges its senders
	hitPercent int
	victims    accounts
	maxGuesses map[string]int // pass limits, by defense
}

func (a attacker) isNamed() bool { return a.domain != "" }

// hostname returns the name with which the attacker greets.
func (a attacker) hostname() string { return "mail." + cmp.Or(a.domain, "offers.example") }

// label identifies the attacker in the report.
func (a attacker) label() string {
	if a.isNamed() {
		return fmt.Sprintf("%d%% hits and a verified name", a.hitPercent)
	}
	return fmt.Sprintf("%d%% hits", a.hitPercent)
}

// attack runs the whole attack. It returns the time from the start to the last completed TCP handshake.
func (a attacker) attack(ctx context.Context, from *lab.Host) time.Duration {
	connectedAt := make([]time.Duration, attackSessions)
	start := time.Now()
	spread(ctx, attackSessions, attackTime, func(n int) {
		at := time.Since(start)
		commands := a.session(n).commands()
		if replies := lab.SendCommands(ctx, from, a.addr, target(n), botTimeouts, commands); replies != nil {
			connectedAt[n] = at
		}
	})
	return slices.Max(connectedAt)
}

// session returns the attacker's n-th session. The hits are evenly spaced, and the attack begins with one.
func (a attacker) session(n int) session {
	forgedDomain := fmt.Sprintf("offers%d.example", n)
	s := session{
		client:     a.addr,
		hostname:   a.hostname(),
		isVerified: a.isNamed(),
		sender:     "info@" + cmp.Or(a.domain, forgedDomain),
	}

	network := a.addr.As4()[2] // keeps the guesses of the attackers distinct
	for i := range recipientsPerSession {
		attempt := n*recipientsPerSession + i
		r := recipient{address: fmt.Sprintf("guess%d.%d@example.org", network, attempt)}
		if attempt*a.hitPercent%100 < a.hitPercent {
			r = recipient{address: a.victims.address(attempt * a.hitPercent / 100), exists: true}
		}
		s.recipients = append(s.recipients, r)
	}
	return s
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

// ordinarySession returns the session of the n-th ordinary message. The senders take turns.
func ordinarySession(n int) session {
	sender := n % len(ordinarySenders)
	return session{
		client:     ordinarySenders[sender],
		hostname:   "mail." + ordinaryDomain(sender),
		isVerified: true,
		sender:     "office@" + ordinaryDomain(sender),
		recipients: []recipient{{address: ordinaryRecipients.address(n), exists: true}},
	}
}

// sendOrdinaryMail sends mail to both MX hosts throughout the attack. Each message gets only one attempt.
func sendOrdinaryMail(ctx context.Context, from *lab.Host) {
	timeouts := lab.Talk{Connect: harness.SetupTimeout, Reply: harness.SetupTimeout}
	spread(ctx, ordinaryRecipients.count, attackTime, func(n int) {
		s := ordinarySession(n)
		lab.SendCommands(ctx, from, s.client, target(n), timeouts, s.commands())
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
			commands = append(commands, "MAIL FROM:<"+listSender+">", "RCPT TO:<"+recipient+">", "DATA", message)
		}
		errs[n] = harness.Submit(ctx, host, commands)
	})
	return errors.Join(errs...)
}
