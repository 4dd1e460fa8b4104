package traffic

import (
	"fmt"
	"time"
)

// additionalProfiles describes kinds of hosts that were added after the first scoring rules had been tuned. Add new
// profiles here, and draw their random parameters from wide ranges.
var additionalProfiles = []profile{
	{"returns a flood of forged mail", false, 12, (*site).addBackscatterFlood},
	{"device with a fault", false, 15, (*site).addFaultyDevice},
	{"goes on writing to somebody who left", false, 15, (*site).addAlertsToFormerUser},
	{"passes by", false, 2000, (*site).addOccasionalSender},
	{"guesses one password, patiently", true, 10, (*site).addSlowBruteForce},
	{"forges many senders, then guesses", true, 10, (*site).addSenderForger},
	{"spammer with a list that is partly valid", true, 15, (*site).addPartlyValidSpammer},
}

// addBackscatterFlood adds a known sender that returns a flood of bounces after spammers have forged the site's
// addresses.
func (s *site) addBackscatterFlood(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(5, 200))
	mta.mailingInterval = s.randDuration(time.Hour, 8*time.Hour)
	mta.domainCount = s.randInt(2, 50)
	start := s.randomTime() / 8
	s.runMailings(mta, start, 500)

	a := *mta.pool[0]
	a.now = start + s.uniformDuration(s.end-start)
	gap := s.randDuration(100*time.Millisecond, 5*time.Second)
	for range s.randInt(30, 1500) {
		s.attemptDelivery(&a, message{to: []string{s.randomUnknownUser()}, retryDelay: mta.retryDelay})
		a.waitExponential(gap)
	}
}

// addFaultyDevice adds a device that sends reports and alerts, and keeps repeating the same protocol error.
func (s *site) addFaultyDevice(role string) {
	a := s.newHost(role)
	a.now /= 4
	to := s.recipientList(s.randInt(1, 4), 0)
	gap := s.randDuration(3*time.Minute, 8*time.Hour)
	errorRate := s.logUniform(0.05, 1)
	faultStart := s.randomTime() // the errors start when the device or the server is updated

	for range 1500 {
		if s.isAfterEnd(a.now) {
			return
		}
		if a.now > faultStart && s.withProbability(errorRate) {
			a.connect()
			a.enqueue(nil)
			a.recordOffence("protocol_error")
			a.logPostfix("smtpd", "improper command pipelining after DATA from %s: Subject: report", a.client())
			a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=1 data=0/1 commands=3/4", a.client())
		} else {
			s.attemptDelivery(a, message{
				from:       "alarm@" + a.heloName(),
				to:         []string{randomElement(s.rnd, to)},
				retryDelay: 5 * time.Minute,
			})
		}
		a.waitExponential(gap)
	}
}

// addAlertsToFormerUser adds a monitor or cron job that keeps sending to a recipient whose mailbox has been deleted.
func (s *site) addAlertsToFormerUser(role string) {
	a := s.newHost(role)
	a.now /= 4
	to := s.recipientList(s.randInt(1, 8), 0)
	gap := s.randDuration(time.Minute, 6*time.Hour)
	deletedAt := s.randomTime()
	invalid := randomElement(s.rnd, to)

	for range 300 {
		alerts := 1
		if s.withProbability(0.05) { // an outage causes a burst of alerts
			alerts = s.randInt(2, 60)
		}

		for range alerts {
			for _, recipient := range to {
				if recipient == invalid && a.now > deletedAt {
					recipient = "x" + recipient
				}
				s.attemptDelivery(a, message{
					from:       "monitor@" + a.heloName(),
					to:         []string{recipient},
					retryDelay: 10 * time.Minute,
				})
			}
			a.waitExponential(5 * time.Second)
		}

		a.waitExponential(gap)
		if s.isAfterEnd(a.now) {
			return
		}
	}
}

// addOccasionalSender adds one of the thousands of hosts that send only a few messages.
func (s *site) addOccasionalSender(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 3))
	s.runMailings(mta, s.randomTime(), s.randInt(1, 8))
}

func (s *site) addSlowBruteForce(role string) {
	a := s.newHost(role)
	a.now /= 4
	user := userName(s.rnd.IntN(s.userCount))
	gap := s.randDuration(20*time.Second, 5*time.Minute)
	submission := s.withProbability(0.5)
	for range s.randInt(200, 3000) {
		s.attemptLogin(a, user, false, submission)
		a.waitExponential(gap)
	}
}

// addSenderForger adds an attacker that first gets spam accepted from many forged domains, so that it resembles a
// shared relay, and then runs a dictionary attack.
func (s *site) addSenderForger(role string) {
	a := s.newHost(role)
	a.now /= 2
	gap := s.randDuration(time.Minute, 20*time.Minute)
	for range s.randInt(12, 80) {
		s.attemptDelivery(a, message{
			from:       fmt.Sprintf("s@forged%d.example", s.rnd.IntN(1e6)),
			to:         []string{s.randomUser()},
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(gap)
	}

	s.runDictionaryAttack(a, s.randInt(300, 3000), s.randDuration(200*time.Millisecond, 10*time.Second), 0)
}

// addPartlyValidSpammer adds a spammer with a partly valid recipient list, whose spam passes the content filter.
func (s *site) addPartlyValidSpammer(role string) {
	a := s.newHost(role)
	a.now /= 2
	valid := 0.1 + 0.25*s.rnd.Float64()
	gap := s.randDuration(time.Second, 2*time.Minute)

	for range s.randInt(50, 2000) {
		to := s.randomUnknownUser()
		if s.withProbability(valid) {
			to = s.randomUser()
		}
		s.attemptDelivery(a, message{
			from:       fmt.Sprintf("s%d@dom%d.example", s.rnd.IntN(1e5), s.rnd.IntN(20)),
			to:         []string{to},
			retryDelay: 10 * time.Minute,
		})
		a.waitExponential(gap)
	}
}
