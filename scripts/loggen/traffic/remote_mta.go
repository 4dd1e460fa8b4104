package traffic

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A remoteMTA describes the sending behavior of a legitimate mail server, including the unwanted mail that it relays.
// The server sends mailings, which are batches of messages, such as one issue of a newsletter. A caller gets a typical
// server from newRemoteMTA, adjusts its fields, and passes it to runMailings, which writes the log lines.
type remoteMTA struct {
	pool             []*actor      // the sender's hosts; each delivery attempt comes from a random one
	recipients       []string      // addresses to which the server sends
	mailingInterval  time.Duration // mean interval between mailings
	sendsToAll       bool          // whether each mailing goes to all recipients instead of a few
	separateMessages bool          // whether each recipient gets a separate message
	messageInterval  time.Duration // interval between the messages of one mailing
	retryDelay       time.Duration // delay before the first retry
	removesRejected  bool          // whether the server stops sending to rejected recipients
	domainCount      int           // number of sender domains for which the server relays mail
	anomalyRates
}

// anomalyRates holds the fraction of a legitimate server's messages for each kind of suspicious traffic.
type anomalyRates struct {
	spamRate        float64 // fraction of messages that are forwarded spam
	backscatterRate float64 // fraction of messages that are bounces to forged senders
	calloutRate     float64 // fraction of messages that are sender verification callouts
	relayRate       float64 // fraction of messages addressed to a domain that has moved to another host
	errorRate       float64 // fraction of messages preceded by a session with a technical error
}

// newRemoteMTA returns a typical legitimate mail server, which has a few recipients that no longer exist and rarely
// sends suspicious traffic. Callers adjust its fields to model a specific kind of sender.
func (s *site) newRemoteMTA(pool []*actor, recipientCount int) remoteMTA {
	// Most servers never show a given anomaly. The others show it in 1% to 40% of their messages.
	randomRate := func() float64 {
		if s.withProbability(0.93) {
			return 0
		}
		return s.logUniform(0.01, 0.4)
	}

	mta := remoteMTA{
		pool:             pool,
		recipients:       s.recipientList(recipientCount, s.staleFraction()),
		mailingInterval:  s.randDuration(2*time.Hour, 4*day),
		messageInterval:  s.randDuration(50*time.Millisecond, time.Minute),
		retryDelay:       s.randDuration(10*time.Second, 2*time.Hour),
		removesRejected:  s.withProbability(0.5),
		separateMessages: s.withProbability(0.5),
		domainCount:      1,
		anomalyRates: anomalyRates{
			spamRate:        randomRate(),
			backscatterRate: randomRate(),
			calloutRate:     randomRate(),
			relayRate:       randomRate(),
			errorRate:       randomRate(),
		},
	}

	// Some senders sort their list by age, so that the deleted accounts come first. Sorting by the first letter does
	// that, because their names begin with "gone", and those of the users with "u".
	if s.withProbability(0.3) {
		slices.SortStableFunc(mta.recipients, func(a, b string) int { return cmp.Compare(a[0], b[0]) })
	}
	return mta
}

// A recipientRange holds the lowest and highest number of addresses to which a kind of sender writes.
type recipientRange struct{ low, high int }

// newSingleHostMTA is like newRemoteMTA, for a new host with a random number of recipients.
func (s *site) newSingleHostMTA(role string, recipients recipientRange) remoteMTA {
	pool := s.newPoolOfOne(role)
	return s.newRemoteMTA(pool, s.randInt(recipients.low, recipients.high))
}

// staleFraction returns a random fraction, at most 15%, of a legitimate sender's recipients that no longer exist.
func (s *site) staleFraction() float64 { return 0.15 * s.rnd.Float64() }

// runMailings makes the remote MTA send mailings, which are batches of messages to one or more recipients. It begins at
// the given time, and stops at the end of the log or after the given number of mailings.
func (s *site) runMailings(mta remoteMTA, start time.Duration, maxMailings int) {
	removed := map[string]bool{}
	clock := actor{gen: s.generator, now: start} // writes no lines; only keeps the time of the next mailing
	for range maxMailings {
		if clock.now >= s.end {
			return
		}

		messageClock := clock // advances within this mailing
		recipients := s.pickRecipients(mta)
		for _, to := range mta.splitIntoMessages(recipients) {
			to = slices.DeleteFunc(to, func(recipient string) bool { return removed[recipient] })
			if len(to) == 0 {
				continue
			}

			a := randomElement(s.rnd, mta.pool)
			a.now = messageClock.now
			s.sendMessage(a, mta, to)
			for _, recipient := range to {
				removed[recipient] = mta.removesRejected && !s.mailboxExists(recipient, messageClock.now)
			}
			messageClock.waitWithJitter(mta.messageInterval)
		}
		clock.waitExponential(mta.mailingInterval)
	}
}

// pickRecipients returns the recipients of one mailing.
func (s *site) pickRecipients(mta remoteMTA) []string {
	if mta.sendsToAll {
		return mta.recipients
	}
	picked := make([]string, s.randInt(1, 4))
	for i := range picked {
		picked[i] = randomElement(s.rnd, mta.recipients)
	}
	return picked
}

// splitIntoMessages groups the recipients of a mailing into messages.
func (m remoteMTA) splitIntoMessages(to []string) [][]string {
	maxRecipients := 50 // Postfix's default limit of recipients per delivery
	if m.separateMessages {
		maxRecipients = 1
	}
	return slices.Collect(slices.Chunk(slices.Clone(to), maxRecipients))
}

// sendMessage sends one message from the remote MTA. With the probabilities in the MTA's anomalyRates, it produces
// suspicious traffic instead, such as a bounce or a relay attempt.
func (s *site) sendMessage(a *actor, mta remoteMTA, to []string) {
	msg := message{
		from:       fmt.Sprintf("s%d@%s", s.rnd.IntN(20), a.heloName()),
		to:         to,
		retryDelay: mta.retryDelay,
		pool:       mta.pool,
	}
	if mta.domainCount > 1 {
		msg.from = fmt.Sprintf("s%d@dom%d.example", s.rnd.IntN(9), s.rnd.IntN(mta.domainCount))
	}

	deliver := func() {
		msg.spam = s.withProbability(mta.spamRate)
		s.attemptDelivery(a, msg)
	}

	switch {
	case s.withProbability(mta.backscatterRate): // a bounce to a forged sender
		msg.from = ""
		msg.to = []string{s.randomUnknownUser()}
		deliver()
	case s.withProbability(mta.calloutRate):
		from := randomElement(s.rnd, []string{"", "postmaster@" + a.heloName(), "double-bounce@" + a.heloName()})
		isForged := s.withProbability(0.5)
		s.sendCallout(a, from, isForged)
	case s.withProbability(mta.relayRate):
		s.attemptRelay(a, fmt.Sprintf("office%d@moved.example.com", s.rnd.IntN(6)))
	case s.withProbability(mta.errorRate):
		s.logFailedSession(a)
		deliver()
	default:
		deliver()
	}
}

// sendCallout writes a session in which a remote server verifies that a sender address exists here. If that address was
// forged, it is rejected as unknown.
func (s *site) sendCallout(a *actor, from string, forged bool) {
	a.connect()
	to := s.randomUnknownUser()
	if forged {
		a.recordOffence("unknown_recipient")
		a.logRejection("NOQUEUE", fmt.Sprintf(replyNoSuchUser, to), from, to)
	} else {
		a.logQueueEntry(a.nextQueueID())
	}
	a.quit()
}

// attemptRelay writes a session in which relaying to an external recipient is denied.
func (s *site) attemptRelay(a *actor, to string) {
	a.connect()
	a.enqueueNewMessage()
	a.recordOffence("relay_denied")
	a.logRejection("NOQUEUE", fmt.Sprintf(replyRelayDeniedTo, to), "s@"+a.heloName(), to)
	a.quit()
}

// logPregreet logs a client that sends commands before the greeting.
func (s *site) logPregreet(a *actor) {
	if s.usesPostscreen {
		a.recordOffence("pregreet")
		a.logPostfix("postscreen", "PREGREET 11 after 0.07 from [%s]:%d: EHLO User\\r\\n",
			a.addr, 1024+s.rnd.IntN(60000))
		return
	}
	a.recordOffence("protocol_error")
	a.logPostfix("smtpd", "improper command pipelining after CONNECT from %s: EHLO User\\r\\nMAIL "+
		"FROM:<s@example.com>\\r\\n", a.client())
}

// logUnofferedAuth logs an AUTH attempt on a port that does not offer AUTH. It only shows in the disconnect line.
func (s *site) logUnofferedAuth(a *actor) {
	a.recordOffence("auth_failure")
	a.logDisconnect("ehlo=1 auth=0/1 quit=1 commands=2/3")
	a.wait(s.randDuration(time.Second, time.Minute))
}

// logFailedSession writes a session that fails for a technical reason.
func (s *site) logFailedSession(a *actor) {
	a.connect()
	switch a.pid % 6 { // each host always makes the same error
	case 0:
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logLostConnection("STARTTLS")
	case 1:
		a.recordOffence("protocol_error")
		a.logPostfix("smtpd", "improper command pipelining after DATA from %s: Subject: report", a.client())
	case 2:
		a.recordOffence("helo_reject")
		a.logRejection("NOQUEUE", "504 5.5.2 <localhost>: Helo command rejected: need fully-qualified hostname",
			"s@example.net", "u1@example.org")
	case 3:
		a.logPostfix("smtpd", "timeout after DATA (%d bytes) from %s", s.randInt(100, 50_000), a.client())
	case 4:
		s.logPregreet(a)
	case 5:
		s.logUnofferedAuth(a) // includes the disconnect
		return
	}

	a.logDisconnect("ehlo=1 commands=1")
	a.wait(s.randDuration(time.Second, time.Minute))
}
