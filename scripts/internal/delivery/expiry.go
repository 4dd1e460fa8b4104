//go:build linux

package delivery

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file measures whether good mail expires in the queue of a sender whose address keeps offending for days. Only
// the good messages have an Outcome. The receiver must be Postfix.
//
// At the default scale of the expiry situations, a day takes two minutes, but a trial still lasts one minute. A trial
// therefore has more retries and fewer rejections than in real time.

const (
	day = 24 * time.Hour

	// QueueLifetime is the time after which a stock Postfix returns a message. Exim and OpenSMTPD take four days.
	QueueLifetime = 5 * day

	// spamRecipient exists, but the receiver's content filter rejects every message to it.
	spamRecipient = "user1@example.org"
)

// A Stream is mail that reaches the sender's queue at a steady rate. Each good message has its own recipient.
type Stream struct {
	Duration    time.Duration // before scaling
	Good        int           // number of good messages
	SpamPerGood int           // number of spam messages after each good one

	// With either of these, the stream begins when the sender has been blocked.
	FormerDomain int  // number of queued messages for a domain that the site no longer accepts
	Guesser      bool // a bot at the sender's address guesses IMAP passwords
}

// HasStream reports whether the mail comes from a Stream.
func (s Situation) HasStream() bool { return s.Stream.Good > 0 }

// ExpirySituations returns the situations in which a block could make good mail expire, by name.
func ExpirySituations() map[string]Situation {
	forwarded := Stream{Duration: 3 * day, Good: 180, SpamPerGood: 4}
	withBacklog := Stream{Duration: 3 * day, Good: 30, FormerDomain: 1500}

	situations := map[string]Situation{}
	for name, s := range map[string]Situation{
		"regular-forwarder": {Stream: forwarded, Known: true, Regular: true},
		// The agent's calendar is not scaled, so this sender has mail on one day, unless a run spans midnight in UTC.
		"new-forwarder":   {Stream: forwarded},
		"two-mx":          {Stream: forwarded, TwoMX: true, RestartAt: dailyTrialAttribute},
		"former-domain":   {Stream: withBacklog, Known: true},
		"former-deferred": {Stream: withBacklog, Known: true, DeferStale: true},
		"guesser":         {Stream: Stream{Duration: 3 * day, Good: 60, Guesser: true}, Known: true},
	} {
		s.Receiver = Postfix
		s.Sender = Postfix
		situations[name+"-postfix"] = s
		s.Sender = Exim
		situations[name+"-exim"] = s
	}
	return situations
}

// startOffences starts the guesser, and queues the mail for the former domain.
func (r *rig) startOffences(ctx context.Context) error {
	if r.Stream.Guesser {
		const connections = 4 // more than an ordinary trial admits
		for range connections {
			go r.guessPasswords(ctx)
		}
	}

	var messages [][]string
	for n := range r.Stream.FormerDomain {
		messages = append(messages, []string{fmt.Sprintf("former%d@%s", n, formerDomain)})
	}
	for batch := range slices.Chunk(messages, 500) { // Exim accepts 1,000 messages in a connection
		if err := r.submit(ctx, batch...); err != nil {
			return err
		}
	}
	return nil
}

// guessPasswords tries new names until ctx ends. It connects much more often than the queue, as it would in real time.
func (r *rig) guessPasswords(ctx context.Context) {
	interval := max(30*time.Second/time.Duration(r.Scale), 50*time.Millisecond)
	imap := netip.AddrPortFrom(r.mxAddr(0).Addr(), 143)
	options := lab.MailboxOptions{Talk: lab.Talk{Connect: interval, Reply: harness.SetupTimeout}, Attempts: 1}

	for ctx.Err() == nil {
		options.Users = []string{fmt.Sprintf("guess%d@example.org", rand.Uint32())}
		lab.RunMailboxBruteForce(ctx, r.senderHost, r.senderAddr(), imap, options)
		harness.Sleep(ctx, interval)
	}
}

// submitStream submits the messages of the stream that are due.
func (r *rig) submitStream(ctx context.Context, isBlocked bool) error {
	needsBlock := r.AgentPath != "" && (r.Stream.FormerDomain > 0 || r.Stream.Guesser)
	if needsBlock && !isBlocked {
		return nil
	}
	if r.streamDue.IsZero() {
		r.streamDue = time.Now()
	}

	for len(r.submitted) < r.Stream.Good && time.Now().After(r.streamDue) {
		good := fmt.Sprintf("user%d@example.org", len(r.submitted)+2) // the first account is spamRecipient
		spam := slices.Repeat([]string{spamRecipient}, r.Stream.SpamPerGood)
		if err := r.submit(ctx, separateMessages([]string{good}, spam...)...); err != nil {
			return err
		}
		r.streamDue = r.streamDue.Add(r.scaled(r.Stream.Duration) / time.Duration(r.Stream.Good))
	}
	return nil
}
