package traffic

import (
	"fmt"
	"time"
)

// Each add method below creates one spammer of a randomized log, or a group of them, and writes its log lines for all
// days at once. It draws the parameters at random from wide ranges, so that no two hosts behave alike. The variable a
// is the simulated client (an actor), and a.now is its own clock, which starts at a random time in the log.

// spammerProfiles describes the kinds of attackers that try to deliver spam.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var spammerProfiles = []profile{
	{"spammer with a bad list", attacker, 30, (*site).addStaleListSpammer},
	{"spammer of a rented network", attacker, 30, (*site).addSnowshoeSpammer},
	{"writes to a trap", attacker, 15, (*site).addSpamtrapHitter},
	{"guesses recipients and buys credit", attacker, 10, (*site).addGuesserWithOwnMailboxes},
}

// sendSpam sends spam to n recipients, in messages of up to 10. interval is the mean time per recipient. staleFraction
// is the fraction of the recipients that do not exist, and the smaller trapFraction is the fraction that are spamtraps.
func (s *site) sendSpam(a *actor, n int, interval time.Duration, staleFraction, trapFraction float64) {
	batchSize := s.randInt(1, 10)
	for i := 0; i < n; i += batchSize {
		to := s.recipientList(batchSize, noneStale)
		trapped := false
		for j := range to {
			switch {
			case !trapped && s.withProbability(trapFraction): // the agent counts at most one spamtrap hit per message
				to[j] = s.randomSpamtrap()
				trapped = true
			case s.withProbability(staleFraction):
				to[j] = s.randomUnknownUser()
			}
		}

		msg := message{from: fmt.Sprintf("s%d@dom%d.example", s.rnd.IntN(1e5), s.rnd.IntN(50)), to: to, spam: true}
		if s.withProbability(0.5) {
			msg.retryDelay = 10 * time.Minute
		}
		s.attemptDelivery(a, msg)
		a.waitExponential(interval * time.Duration(batchSize))
	}
}

func (s *site) addStaleListSpammer(role string) {
	a := s.newHost(role)
	recipients := s.randInt(20, 800)
	interval := s.randDuration(500*time.Millisecond, 20*time.Minute)
	staleFraction := 0.2 + 0.75*s.rnd.Float64()
	trapFraction := 0.01 * s.rnd.Float64()
	s.sendSpam(a, recipients, interval, staleFraction, trapFraction)
}

// addSnowshoeSpammer adds a spammer that spreads its mail over many hosts of one network, so that each sends little.
func (s *site) addSnowshoeSpammer(role string) {
	start := s.randomTime() / 2
	interval := s.randDuration(time.Second, time.Hour)
	recipientsPerHost := s.randInt(5, 60)
	staleFraction := 0.2 + 0.6*s.rnd.Float64()
	trapFraction := 0.01 * s.rnd.Float64()

	for _, a := range s.newPool(role, s.randInt(5, 40), oneNetwork) {
		a.now = start + s.uniformDuration(day)
		s.sendSpam(a, s.randomAround(recipientsPerHost), interval, staleFraction, trapFraction)
	}
}

// addSpamtrapHitter adds a spammer that writes to a few valid recipients, and then to spamtraps.
func (s *site) addSpamtrapHitter(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, time.Hour)
	for range s.randInt(1, 10) {
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{s.randomUser()}, spam: true})
		a.waitExponential(interval)
	}

	for range s.randInt(1, 3) {
		s.attemptDelivery(a, message{
			from:       "s@example.com",
			to:         []string{s.randomSpamtrap()},
			spam:       true,
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(interval)
	}
}

// addGuesserWithOwnMailboxes adds an attacker that controls a few mailboxes at the site. Between its recipient guesses,
// it sends harmless mail to those mailboxes, because accepted mail lowers its score.
func (s *site) addGuesserWithOwnMailboxes(role string) {
	a := s.newHost(role)
	ownMailboxes := s.recipientList(s.randInt(1, 20), noneStale)
	ownFraction := 0.5 * s.rnd.Float64()
	interval := s.randDuration(time.Second, 5*time.Minute)

	for range s.randInt(40, 800) {
		var to string
		if s.withProbability(ownFraction) {
			to = randomElement(s.rnd, ownMailboxes)
		} else {
			to = s.randomUnknownUser()
		}
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{to}, retryDelay: 10 * time.Minute})
		a.waitExponential(interval)
	}
}
