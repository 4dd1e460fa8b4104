package traffic

import (
	"fmt"
	"time"
)

// Each add method below creates one sender or attacker of a randomized log, and writes its log lines for all days at
// once. It draws the parameters at random from wide ranges, so that no two hosts behave alike. The variable a is the
// simulated client (an actor), and a.now is its own clock, which starts at a random time in the log.

// additionalProfiles describes kinds of hosts that were added after the first scoring rules had been tuned. Add new
// profiles here, and draw their random parameters from wide ranges.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var additionalProfiles = []profile{
	{"returns a flood of forged mail", legitimate, 12, (*site).addBackscatterFlood},
	{"device with a fault", legitimate, 15, (*site).addFaultyDevice},
	{"goes on writing to somebody who left", legitimate, 15, (*site).addAlertsToFormerUser},
	{"passes by", legitimate, 2000, (*site).addOccasionalSender},
	{"guesses one password, patiently", attacker, 10, (*site).addSlowBruteForce},
	{"forges many senders, then guesses", attacker, 10, (*site).addSenderForger},
	{"spammer with a list that is partly valid", attacker, 15, (*site).addPartlyValidSpammer},
}

// addBackscatterFlood adds a known sender that returns a flood of bounces after spammers have forged the site's
// addresses.
func (s *site) addBackscatterFlood(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{5, 200})
	mta.mailingInterval = s.randDuration(time.Hour, 8*time.Hour)
	mta.domainCount = s.randInt(2, 50)
	start := s.randomTime() / 8
	const maxMailings = 500
	s.runMailings(mta, start, maxMailings)

	// The flood begins at a random time during the normal mail. A message without a sender is a bounce.
	a := *mta.pool[0]
	a.now = start + s.uniformDuration(s.end-start)
	interval := s.randDuration(100*time.Millisecond, 5*time.Second)
	for range s.randInt(30, 1500) {
		s.attemptDelivery(&a, message{to: []string{s.randomUnknownUser()}, retryDelay: mta.retryDelay})
		a.waitExponential(interval)
	}
}

// addFaultyDevice adds a device that sends reports and alerts, and keeps repeating the same protocol error.
func (s *site) addFaultyDevice(role string) {
	a := s.newHost(role)
	a.now /= 4 // start in the first quarter of the log
	to := s.recipientList(s.randInt(1, 4), noneStale)
	interval := s.randDuration(3*time.Minute, 8*time.Hour)
	errorRate := s.logUniform(0.05, 1)
	faultStart := s.randomTime() // the errors start when the device or the server is updated

	for range 1500 {
		if s.isAfterEnd(a.now) {
			return
		}
		if a.now > faultStart && s.withProbability(errorRate) {
			a.connect()
			a.enqueueNewMessage()
			a.recordOffence("protocol_error")
			a.logPostfix("smtpd", "improper command pipelining after DATA from %s: Subject: report", a.client())
			a.logDisconnect("ehlo=1 mail=1 rcpt=1 data=0/1 commands=3/4")
		} else {
			s.attemptDelivery(a, message{
				from:       "alarm@" + a.heloName(),
				to:         []string{randomElement(s.rnd, to)},
				retryDelay: 5 * time.Minute,
			})
		}
		a.waitExponential(interval)
	}
}

// addAlertsToFormerUser adds a monitor or cron job that keeps sending to a recipient whose mailbox has been deleted.
func (s *site) addAlertsToFormerUser(role string) {
	a := s.newHost(role)
	a.now /= 4 // start in the first quarter of the log
	to := s.recipientList(s.randInt(1, 8), noneStale)
	interval := s.randDuration(time.Minute, 6*time.Hour)
	deletedAt := s.randomTime()
	formerUser := randomElement(s.rnd, to)

	for range 300 {
		alerts := 1
		if s.withProbability(0.05) { // an outage causes a burst of alerts
			alerts = s.randInt(2, 60)
		}

		for range alerts {
			for _, recipient := range to {
				if recipient == formerUser && a.now > deletedAt {
					recipient = "x" + recipient // the site has no mailbox of this name
				}
				s.attemptDelivery(a, message{
					from:       "monitor@" + a.heloName(),
					to:         []string{recipient},
					retryDelay: 10 * time.Minute,
				})
			}
			a.waitExponential(5 * time.Second)
		}

		a.waitExponential(interval)
		if s.isAfterEnd(a.now) {
			return
		}
	}
}

// addOccasionalSender adds one of the thousands of hosts that send only a few messages.
func (s *site) addOccasionalSender(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 3})
	s.runMailings(mta, s.randomTime(), s.randInt(1, 8))
}

// addSlowBruteForce adds an attacker that guesses the password of one user, at intervals of up to five minutes.
func (s *site) addSlowBruteForce(role string) {
	a := s.newHost(role)
	a.now /= 4 // start in the first quarter of the log
	user := s.randomUser()
	interval := s.randDuration(20*time.Second, 5*time.Minute)
	usesSubmission := s.withProbability(0.5)
	for range s.randInt(200, 3000) {
		s.attemptLogin(a, user, wrongPassword, usesSubmission)
		a.waitExponential(interval)
	}
}

// addSenderForger adds an attacker that first gets spam accepted from many forged domains, so that it resembles a
// shared relay, and then runs a dictionary attack.
func (s *site) addSenderForger(role string) {
	a := s.newHost(role)
	a.now /= 2 // start in the first half of the log
	interval := s.randDuration(time.Minute, 20*time.Minute)
	for range s.randInt(12, 80) {
		s.attemptDelivery(a, message{
			from:       fmt.Sprintf("s@forged%d.example", s.rnd.IntN(1e6)),
			to:         []string{s.randomUser()},
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(interval)
	}

	guesses := s.randInt(300, 3000)
	guessInterval := s.randDuration(200*time.Millisecond, 10*time.Second)
	s.runDictionaryAttack(a, guesses, guessInterval, noneValid)
}

// addPartlyValidSpammer adds a spammer with a partly valid recipient list, whose spam passes the content filter.
func (s *site) addPartlyValidSpammer(role string) {
	a := s.newHost(role)
	a.now /= 2 // start in the first half of the log
	validFraction := 0.1 + 0.25*s.rnd.Float64()
	interval := s.randDuration(time.Second, 2*time.Minute)

	for range s.randInt(50, 2000) {
		to := s.randomUnknownUser()
		if s.withProbability(validFraction) {
			to = s.randomUser()
		}
		s.attemptDelivery(a, message{
			from:       fmt.Sprintf("s%d@dom%d.example", s.rnd.IntN(1e5), s.rnd.IntN(20)),
			to:         []string{to},
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(interval)
	}
}
