package traffic

import (
	"fmt"
	"time"
)

// bruteForceProfiles describes the kinds of attackers that guess recipients or passwords, or test for an open relay.
var bruteForceProfiles = []profile{
	{"dictionary", true, 50, (*site).addDictionaryAttacker},
	{"dictionary of a rented network", true, 40, (*site).addSubnetDictionary},
	{"dictionary of a botnet, over several nodes", true, 30, (*site).addBotnetDictionary},
	{"few names, many passwords", true, 30, (*site).addBruteForceOnFewNames},
	{"many names, few passwords", true, 30, (*site).addBruteForceOnManyNames},
	{"guesses passwords from a rented network", true, 30, (*site).addSubnetBruteForce},
	{"guesses passwords where no logins are taken", true, 10, (*site).addAuthProber},
	{"guesses passwords and has an account", true, 10, (*site).addGuesserWithAccount},
	{"open-relay prober", true, 15, (*site).addRelayProber},
	{"talks too early", true, 15, (*site).addPregreeter},
	{"speaks no SMTP", true, 10, (*site).addNonSMTPClient},
}

// runDictionaryAttack makes the simulated host try n recipients. validFraction is the fraction of them that exist and
// may receive the message.
func (s *site) runDictionaryAttack(a *actor, n int, gap time.Duration, validFraction float64) {
	from := randomElement(s.rnd, []string{"", "s@example.com", "%"})
	if s.bouncesUnknownRecipients {
		// The value "%" selects a random sender address below. Avoid the null sender here, because its messages leave
		// no trace if they bounce after being queued.
		from = "%"
	}
	batchSize := s.randInt(1, 30)
	rotatesAddr := s.withProbability(0.5)

	for n > 0 {
		if rotatesAddr {
			a.rotateIPv6Addr()
		}

		var to []string
		for range min(batchSize, n) {
			to = append(to, s.randomUnknownUser())
			if s.withProbability(validFraction) {
				to[len(to)-1] = s.randomUser()
			}
		}

		msg := message{from: from, to: to, spam: true}
		if from == "%" {
			msg.from = fmt.Sprintf("s%d@example.com", s.rnd.IntN(1e6))
		}
		if s.withProbability(0.3) {
			msg.retryDelay = 10 * time.Minute
		}
		s.attemptDelivery(a, msg)

		n -= batchSize
		a.waitExponential(gap * time.Duration(batchSize))
	}
}

func (s *site) addDictionaryAttacker(role string) {
	a := s.newHost(role)
	a.now /= 2
	recipients := s.randInt(15, 800)
	gap := s.randDuration(300*time.Millisecond, 30*time.Minute)
	validFraction := 0.1 * s.rnd.Float64() * s.rnd.Float64()
	s.runDictionaryAttack(a, recipients, gap, validFraction)
}

func (s *site) addSubnetDictionary(role string) {
	start := s.randomTime() / 2
	gap := s.randDuration(time.Second, 20*time.Minute)
	n := s.randInt(3, 40)
	for _, a := range s.newPool(role, s.randInt(5, 60), 1) {
		a.now = start + s.uniformDuration(2*time.Hour)
		s.runDictionaryAttack(a, 1+n/2+s.rnd.IntN(n), gap, 0)
	}
}

// addBotnetDictionary adds botnet hosts that each try only a few recipients at this mail server. The rest of their
// dictionary attack is aimed at other nodes.
func (s *site) addBotnetDictionary(role string) {
	start := s.randomTime() / 2
	gap := s.randDuration(time.Second, 10*time.Minute)
	n := s.randInt(4, 40)
	for range s.randInt(5, 40) {
		a := s.newHost(role)
		a.now = start + s.uniformDuration(12*time.Hour)
		s.runDictionaryAttack(a, 1+n/2+s.rnd.IntN(n), gap, 0)
	}
}

func (s *site) addBruteForceOnFewNames(role string) {
	a := s.newHost(role)
	first := s.rnd.IntN(s.userCount)
	names := s.randInt(1, 4)
	gap := s.randDuration(time.Second, 5*time.Minute)
	submission := s.withProbability(0.6)
	for range s.randInt(30, 600) {
		s.attemptLogin(a, userName(first+s.rnd.IntN(names)), false, submission)
		a.waitExponential(gap)
	}
}

func (s *site) addBruteForceOnManyNames(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, 20*time.Minute)
	submission := s.withProbability(0.6)
	batchSize := s.randInt(1, 4)
	for i := range s.randInt(10, 400) {
		s.attemptLogin(a, userName(i/batchSize), false, submission)
		a.waitExponential(gap)
	}
}

func (s *site) addSubnetBruteForce(role string) {
	start := s.randomTime() / 2
	gap := s.randDuration(time.Second, 30*time.Minute)
	submission := s.withProbability(0.6)
	n := s.randInt(3, 40)

	for i, a := range s.newPool(role, s.randInt(5, 40), 1) {
		a.now = start + s.uniformDuration(6*time.Hour)
		for j := range 1 + n/2 + s.rnd.IntN(n) {
			s.attemptLogin(a, userName(i*n+j), false, submission)
			a.waitExponential(gap)
		}
	}
}

func (s *site) addAuthProber(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, 10*time.Minute)
	for range s.randInt(10, 300) {
		a.connect()
		s.logUnofferedAuth(a)
		a.waitExponential(gap)
	}
}

// addGuesserWithAccount adds an attacker that has a valid account, bought or stolen, and logs in to it between guesses.
func (s *site) addGuesserWithAccount(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, 5*time.Minute)
	submission := s.withProbability(0.6)
	share := 0.5 * s.rnd.Float64()

	for i := range s.randInt(40, 500) {
		s.attemptLogin(a, userName(i), false, submission)
		if s.withProbability(share) {
			s.attemptLogin(a, userName(1), true, submission)
		}
		a.waitExponential(gap)
	}
}

func (s *site) addRelayProber(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, time.Hour)
	for range s.randInt(4, 60) {
		s.attemptRelay(a, fmt.Sprintf("probe%d@dom%d.example.com", s.rnd.IntN(5), s.rnd.IntN(10)))
		a.waitExponential(gap)
	}
}

func (s *site) addPregreeter(role string) {
	a := s.newHost(role)
	gap := s.randDuration(5*time.Second, 2*time.Hour)
	for range s.randInt(3, 60) {
		a.connect()
		s.logPregreet(a)
		a.quit()
		a.waitExponential(gap)
	}
}

func (s *site) addNonSMTPClient(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Second, time.Hour)
	for range s.randInt(4, 60) {
		a.connect()
		a.recordOffence("protocol_error")
		command := randomElement(s.rnd, []string{"GET / HTTP/1.1", "POST /api HTTP/1.0", "Host: mx1.example.org"})
		a.logPostfix("smtpd", "warning: non-SMTP command from %s: %s", a.client(), command)
		a.logPostfix("smtpd", "disconnect from %s unknown=0/1 commands=0/1", a.client())
		a.waitExponential(gap)
	}
}
