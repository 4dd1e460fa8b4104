//go:build linux

package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file simulates the attackers. A fixed number of bots each connect, behave as the kind of flood prescribes, and
// connect again when the session ends. Every attempt comes from the next of the flood's source addresses.

const (
	botConnectTimeout = 30 * time.Second
	// A server whose accept queue overflows can drop the last packet of the handshake, and then never greets.
	botGreetingTimeout = 15 * time.Second
	botHello           = "EHLO client.invalid"
)

// An attack is the behavior of the bots in a kind of flood.
type attack struct {
	description string                           // for the report, which replaces GAP with the option's value
	pregreet    bool                             // whether EHLO is sent before the greeting
	session     func(s *session, f flood, n int) // the n-th attempt after the greeting; nil if there are no bots
}

// attacks holds the kinds of flood by name. A pause of an hour lasts until the server or the benchmark disconnects.
var attacks = map[string]attack{
	"none": {description: "no bots"},
	"idle": {description: "idle", session: func(s *session, _ flood, _ int) {
		s.pause(time.Hour)
	}},
	"partial": {description: "half a command", session: func(s *session, _ flood, _ int) {
		s.pause(s.rtt)
		s.write("EHLO cli")
		s.pause(time.Hour)
	}},
	// Under stress, Postfix limits the number of NOOP commands, but not that of valid recipients.
	"rcpt": {description: "a valid RCPT every GAP", session: func(s *session, f flood, n int) {
		s.command(botHello, "250")
		s.command("MAIL FROM:<bot@client.invalid>", "250")
		repeatCommand(s, "RCPT TO:<"+account(n)+">", f.Gap)
	}},
	"noop": {description: "NOOP every GAP", session: func(s *session, f flood, _ int) {
		s.command(botHello, "250")
		repeatCommand(s, "NOOP", f.Gap)
	}},
	"dictionary": {description: "dictionary", session: func(s *session, _ flood, n int) {
		s.command(botHello, "250")
		tryUnknownRecipients(s, "bot@client.invalid", n, 5)
	}},
	"backscatter": {description: "backscatter", session: func(s *session, _ flood, n int) {
		s.command(botHello, "250")
		tryUnknownRecipients(s, "", n, 1)
	}},
	"pregreet": {description: "pregreeting bots", pregreet: true, session: func(s *session, _ flood, n int) {
		s.expect("250") // the reply to the early EHLO
		tryUnknownRecipients(s, "bot@client.invalid", n, 5)
	}},
	"password": {description: "password guessing", session: func(s *session, _ flood, n int) {
		s.command(botHello, "250")
		for i := range 3 {
			s.command(authCommand(account(n), fmt.Sprintf("guess%d.%d", n, i)), "535")
		}
		s.command("QUIT", "221")
	}},
}

// repeatCommand sends line once in each gap, until the session fails.
func repeatCommand(s *session, line string, gap time.Duration) {
	for s.err == nil {
		s.command(line, "250")
		s.pause(max(0, gap-s.rtt))
	}
}

// tryUnknownRecipients sends count recipients that are unique to the n-th attempt, expects a 5xx for each, and quits.
func tryUnknownRecipients(s *session, sender string, n, count int) {
	s.command("MAIL FROM:<"+sender+">", "250")
	for i := range count {
		s.command(fmt.Sprintf("RCPT TO:<unknown%d.%d@example.org>", n, i), "5")
	}
	s.command("QUIT", "221")
}

type botCounts struct {
	Attempts  int
	Connected int // attempts that completed the handshake
	Greeted   int // attempts that got a 220 greeting
	Peak      int // highest number of greeted sessions at a time
}

// runBots attacks the mail host until ctx ends, and then closes all connections.
func runBots(ctx context.Context, host *lab.Host, f flood) botCounts {
	if !f.hasBots() {
		return botCounts{}
	}

	var mu sync.Mutex
	var sessions, peak int
	addSessions := func(n int) {
		mu.Lock()
		defer mu.Unlock()
		sessions += n
		peak = max(peak, sessions)
	}

	var attempts, connected, greeted atomic.Int64
	attempt := func() (wasGreeted bool) {
		n := int(attempts.Add(1)) - 1
		conn, err := dial(ctx, host, f.botAddr(n), f.target(), botConnectTimeout)
		if err != nil {
			return false
		}
		defer conn.Close()
		stop := context.AfterFunc(ctx, func() { conn.Close() })
		defer stop()
		connected.Add(1)

		s := newSession(conn, randomDuration(100*time.Millisecond, 400*time.Millisecond))
		if attacks[f.Kind].pregreet {
			s.write(botHello + "\r\n")
		}
		s.awaitGreeting(botGreetingTimeout)
		if s.err != nil {
			return false
		}

		greeted.Add(1)
		addSessions(1)
		defer addSessions(-1)
		attacks[f.Kind].session(s, f, n)
		return true
	}

	var bots sync.WaitGroup
	for range f.Concurrent {
		bots.Go(func() {
			// Spread the first connections over three seconds.
			harness.Sleep(ctx, rand.N(3*time.Second))
			for ctx.Err() == nil {
				// If rejected bots retried at once, the result would depend mostly on the speed of the machine.
				retryAt := time.Now().Add(randomDuration(5*time.Second, 10*time.Second))
				wasGreeted := attempt()
				if !wasGreeted {
					harness.Sleep(ctx, time.Until(retryAt))
				}
			}
		})
	}
	bots.Wait()
	return botCounts{
		Attempts:  int(attempts.Load()),
		Connected: int(connected.Load()),
		Greeted:   int(greeted.Load()),
		Peak:      peak,
	}
}

// sendSpoofedSYNs sends the flood's spoofed SYNs until ctx ends, and returns the rate per second that it achieved.
func sendSpoofedSYNs(ctx context.Context, h *lab.Host, f flood) (int, error) {
	if f.SpoofedRate == 0 {
		return 0, nil
	}

	start := time.Now()
	total := 0
	for ctx.Err() == nil { // each call sends for at most a minute
		sent, err := h.SendSpoofedSYNs(ctx, f.spoofedPrefix(), f.target(), f.SpoofedRate)
		if err != nil {
			return 0, err
		}
		total += sent
	}
	rate := float64(total) / time.Since(start).Seconds()
	return int(math.Round(rate)), nil
}
