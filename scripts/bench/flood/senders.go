//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file simulates the legitimate clients, whose deliveries the benchmark measures. One of them connects three times
// a second throughout the flood, and makes a single attempt. The clients differ in their timeouts and in their speed,
// as real mail servers do.

const (
	// The legitimate clients are numbered. The first knownSenders have delivered mail before the flood, and each of the
	// others sends one message.
	knownSenders = 10

	messageInterval = time.Second / 3

	// No message starts in the last settleTime of a flood, so that the usual connect timeout expires during the flood.
	settleTime = 35 * time.Second
)

// timeouts holds how long a sending program waits for the connection and for the greeting.
type timeouts struct{ connect, greeting time.Duration }

var (
	postfixTimeouts = timeouts{30 * time.Second, 5 * time.Minute}
	eximTimeouts    = timeouts{127 * time.Second, 5 * time.Minute} // until Linux stops retransmitting; also Sendmail
	bulkTimeouts    = timeouts{time.Minute, time.Minute}           // KumoMTA
	windowsTimeouts = timeouts{21 * time.Second, 5 * time.Minute}
	userTimeouts    = timeouts{30 * time.Second, time.Minute}

	// senderTimeouts is the assumed mix of sending programs.
	senderTimeouts = []timeouts{
		postfixTimeouts, postfixTimeouts, postfixTimeouts, postfixTimeouts, postfixTimeouts,
		eximTimeouts, eximTimeouts, bulkTimeouts, bulkTimeouts, windowsTimeouts,
	}
)

// A message is one delivery attempt of a legitimate client.
type message struct {
	sender   int           // number of the client
	start    time.Duration // since the start of the flood
	timeouts timeouts
	rtt      time.Duration // simulated round-trip time
	pause    time.Duration // before RCPT
	chunks   int           // number of 10 kB parts, which are sent half a second apart
}

// planMessages returns the messages of a cell. All cells with the same port and duration get the same messages.
func planMessages(f flood, duration time.Duration) []message {
	random := rand.New(rand.NewPCG(1, 1))
	messages := make([]message, (duration-settleTime)/messageInterval)
	nextSender := knownSenders
	for i := range messages {
		m := message{
			start:    time.Duration(i+1) * messageInterval,
			timeouts: senderTimeouts[random.IntN(len(senderTimeouts))],
			rtt:      time.Duration(20+random.IntN(180)) * time.Millisecond,
			chunks:   1,
		}

		// Every third message is from a known sender, in turn. Each of the rest is from a new one.
		if i%3 == 0 {
			m.sender = i / 3 % knownSenders
		} else {
			m.sender = nextSender
			nextSender++
		}
		if f.isSubmission() {
			m.timeouts = userTimeouts
		}

		// Some legitimate sessions are slow, which a defense must tolerate: 10% pause, and 5% send a large message.
		switch random.IntN(20) {
		case 0, 1:
			m.pause = time.Duration(3000+random.IntN(2000)) * time.Millisecond
		case 2:
			m.chunks = 25
		}
		messages[i] = m
	}
	return messages
}

// countSenders returns the number of distinct clients, including all known senders.
func countSenders(messages []message) int {
	count := knownSenders
	for _, m := range messages {
		count = max(count, m.sender+1)
	}
	return count
}

// bodyChunk is 10 kB of a message body.
var bodyChunk = strings.Repeat(strings.Repeat("x", 78)+"\r\n", 125)

// deliver sends a message, and returns the time from the first SYN until the server accepted it.
func deliver(ctx context.Context, host *lab.Host, f flood, msg message) (time.Duration, error) {
	start := time.Now()
	conn, err := dial(ctx, host, f.senderAddr(msg.sender), f.target(), msg.timeouts.connect)
	if err != nil {
		return 0, fmt.Errorf("no connection: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	s := newSession(conn, msg.rtt)
	s.awaitGreeting(msg.timeouts.greeting)
	if s.err != nil {
		return 0, fmt.Errorf("no greeting: %w", s.err)
	}

	domain := fmt.Sprintf("sender%d.example", msg.sender)
	from := "sender@" + domain
	s.command("EHLO "+cmp.Or(f.senderName(msg.sender).host, domain), "250")
	if f.isSubmission() {
		from = account(msg.sender)
		s.command(authCommand(from, "secret"), "235")
	}
	s.command("MAIL FROM:<"+from+">", "250")
	s.pause(msg.pause)
	s.command("RCPT TO:<"+account(msg.sender+1)+">", "250")
	s.command("DATA", "354")

	s.pause(msg.rtt)
	s.write("Subject: benchmark\r\n\r\n")
	for range msg.chunks - 1 {
		s.write(bodyChunk)
		s.pause(500 * time.Millisecond)
	}
	s.write(bodyChunk + ".\r\n")
	s.expect("250")
	if s.err != nil {
		return 0, s.err
	}

	delay := time.Since(start)
	s.command("QUIT", "221")
	return delay, nil
}

// warmUp delivers a message from each known sender, so that it is in the mail log and in postscreen's cache.
func warmUp(ctx context.Context, h *lab.Host, f flood) error {
	ctx, cancel := context.WithTimeout(ctx, harness.SetupTimeout)
	defer cancel()

	errs := make([]error, knownSenders)
	var all sync.WaitGroup
	for n := range knownSenders {
		all.Go(func() {
			_, errs[n] = deliver(ctx, h, f, message{sender: n, timeouts: postfixTimeouts, chunks: 1})
		})
	}
	all.Wait()

	if err := cmp.Or(errs...); err != nil {
		return fmt.Errorf("deliver mail before the flood: %w", err)
	}
	return nil
}

// A delivery is the outcome of a message.
type delivery struct {
	Known bool          // whether the sender has delivered mail before the flood
	Named bool          // whether the sender has a mail server's name
	Start time.Duration // since the start of the flood
	Delay time.Duration // from the first SYN until the message was accepted
	Error string        `json:",omitempty"`
}

var errFloodEnded = errors.New("still in progress when the flood ended")

// sendMessages starts each message at its time. A message that has not been accepted when ctx ends has failed.
func sendMessages(ctx context.Context, h *lab.Host, f flood, messages []message) []delivery {
	deliveries := make([]delivery, len(messages))
	var all sync.WaitGroup
	for i, m := range messages {
		all.Go(func() {
			harness.Sleep(ctx, m.start)
			delay, err := deliver(ctx, h, f, m)
			if err != nil && ctx.Err() != nil {
				err = errFloodEnded
			}

			d := delivery{
				Known: m.sender < knownSenders,
				Named: f.isNamedSender(m.sender),
				Start: m.start,
				Delay: delay,
			}
			if err != nil {
				d.Error = err.Error()
			}
			deliveries[i] = d
		})
	}
	all.Wait()
	return deliveries
}

func randomDuration(low, high time.Duration) time.Duration { return low + rand.N(high-low) }
