package traffic

import (
	"fmt"
	"time"
)

// spammerProfiles describes the kinds of attackers that try to deliver spam.
var spammerProfiles = []profile{
	{"spammer with a bad list", true, 30, (*site).addStaleListSpammer},
	{"spammer of a rented network", true, 30, (*site).addSnowshoeSpammer},
	{"writes to a trap", true, 15, (*site).addSpamtrapHitter},
	{"guesses recipients and buys credit", true, 10, (*site).addGuesserWithOwnMailboxes},
}

// sendSpam sends spam to n recipients. staleFraction is the fraction of them that do not exist, and the smaller
// trapFraction is the fraction that are spamtraps.
func (s *site) sendSpam(a *actor, n int, gap time.Duration, staleFraction, trapFraction float64) {
	batchSize := s.randInt(1, 10)
	for i := 0; i < n; i += batchSize {
		to := s.recipientList(batchSize, 0)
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
		a.waitExponential(gap * time.Duration(batchSize))
	}
}

func (s *site) addStaleListSpammer(role string) {
	a := s.newHost(role)
	recipients := s.randInt(20, 800)
	gap := s.randDuration(500*time.Millisecond, 20*time.Minute)
	stale := 0.2 + 0.75*s.rnd.Float64()
	traps := 0.01 * s.rnd.Float64()
	s.sendSpam(a, recipients, gap, stale, traps)
}

func (s *site) addSnowshoeSpammer(role string) {
	start := s.randomTime() / 2
	gap := s.randDuration(time.Second, time.Hour)
	n := s.randInt(5, 60)
	stale := 0.2 + 0.6*s.rnd.Float64()
	traps := 0.01 * s.rnd.Float64()

	for _, a := range s.newPool(role, s.randInt(5, 40), 1) {
		a.now = start + s.uniformDuration(day)
		s.sendSpam(a, 1+n/2+s.rnd.IntN(n), gap, stale, traps)
	}
}

func (s *site) addSpamtrapHitter(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, time.Hour)
	for range s.randInt(1, 10) {
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{s.randomUser()}, spam: true})
		a.waitExponential(gap)
	}

	for range s.randInt(1, 3) {
		s.attemptDelivery(a, message{
			from:       "s@example.com",
			to:         []string{s.randomSpamtrap()},
			spam:       true,
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(gap)
	}
}

// addGuesserWithOwnMailboxes adds an attacker that controls a few mailboxes at the site. Between its recipient guesses,
// it sends harmless mail to those mailboxes, because accepted mail lowers its score.
func (s *site) addGuesserWithOwnMailboxes(role string) {
	a := s.newHost(role)
	own := s.recipientList(s.randInt(1, 20), 0)
	share := 0.5 * s.rnd.Float64()
	gap := s.randDuration(time.Second, 5*time.Minute)

	for range s.randInt(40, 800) {
		var to string
		if s.withProbability(share) {
			to = randomElement(s.rnd, own)
		} else {
			to = s.randomUnknownUser()
		}
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{to}, retryDelay: 10 * time.Minute})
		a.waitExponential(gap)
	}
}
