package traffic

import (
	"fmt"
	"time"
)

// Each add method below creates one attacker of a randomized log, or a group of them, and writes its log lines for all
// days at once. It draws the parameters at random from wide ranges, so that no two hosts behave alike. The variable a
// is the simulated client (an actor), and a.now is its own clock, which starts at a random time in the log.

// bruteForceProfiles describes the kinds of attackers that guess recipients or passwords, or test for an open relay.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var bruteForceProfiles = []profile{
	{"dictionary", attacker, 50, (*site).addDictionaryAttacker},
	{"dictionary of a rented network", attacker, 40, (*site).addSubnetDictionary},
	{"dictionary of a botnet, over several nodes", attacker, 30, (*site).addBotnetDictionary},
	{"few names, many passwords", attacker, 30, (*site).addBruteForceOnFewNames},
	{"many names, few passwords", attacker, 30, (*site).addBruteForceOnManyNames},
	{"guesses passwords from a rented network", attacker, 30, (*site).addSubnetBruteForce},
	{"guesses passwords where no logins are taken", attacker, 10, (*site).addAuthProber},
	{"guesses passwords and has an account", attacker, 10, (*site).addGuesserWithAccount},
	{"open-relay prober", attacker, 15, (*site).addRelayProber},
	{"talks too early", attacker, 15, (*site).addPregreeter},
	{"speaks no SMTP", attacker, 10, (*site).addNonSMTPClient},
}

// noneValid is the argument of runDictionaryAttack for an attack that hits no existing recipient.
const noneValid = 0

// runDictionaryAttack makes the simulated host try n recipients, in messages of up to 30. interval is the mean time per
// recipient. validFraction is the fraction of the recipients that exist and may receive the message.
func (s *site) runDictionaryAttack(a *actor, n int, interval time.Duration, validFraction float64) {
	// The attacker uses the null sender, one fixed address, or a new address for each message.
	const nullSender, fixedSender, changingSender = 0, 1, 2
	senderKind := s.rnd.IntN(3)
	if s.bouncesUnknownRecipients {
		// Avoid the null sender, because its messages leave no trace if they bounce after being queued.
		senderKind = changingSender
	}
	batchSize := s.randInt(1, 30)
	rotatesAddr := s.withProbability(0.5)

	for n > 0 {
		if rotatesAddr {
			a.rotateIPv6Addr()
		}

		var to []string
		for range min(batchSize, n) {
			recipient := s.randomUnknownUser()
			if s.withProbability(validFraction) {
				recipient = s.randomUser()
			}
			to = append(to, recipient)
		}

		msg := message{to: to, spam: true}
		switch senderKind {
		case nullSender:
			msg.from = ""
		case fixedSender:
			msg.from = "s@example.com"
		case changingSender:
			msg.from = fmt.Sprintf("s%d@example.com", s.rnd.IntN(1e6))
		}
		if s.withProbability(0.3) {
			msg.retryDelay = 10 * time.Minute
		}
		s.attemptDelivery(a, msg)

		n -= batchSize
		a.waitExponential(interval * time.Duration(batchSize))
	}
}

func (s *site) addDictionaryAttacker(role string) {
	a := s.newHost(role)
	a.now /= 2 // start in the first half of the log
	recipients := s.randInt(15, 800)
	interval := s.randDuration(300*time.Millisecond, 30*time.Minute)
	validFraction := 0.1 * s.rnd.Float64() * s.rnd.Float64() // up to 10%, but usually much less
	s.runDictionaryAttack(a, recipients, interval, validFraction)
}

// addSubnetDictionary adds hosts of one network that share a dictionary attack, and start within two hours.
func (s *site) addSubnetDictionary(role string) {
	start := s.randomTime() / 2
	interval := s.randDuration(time.Second, 20*time.Minute)
	triesPerHost := s.randInt(3, 40)
	for _, a := range s.newPool(role, s.randInt(5, 60), oneNetwork) {
		a.now = start + s.uniformDuration(2*time.Hour)
		s.runDictionaryAttack(a, s.randomAround(triesPerHost), interval, noneValid)
	}
}

// addBotnetDictionary adds botnet hosts that each try only a few recipients at this mail server. The rest of their
// dictionary attack is aimed at other nodes.
func (s *site) addBotnetDictionary(role string) {
	start := s.randomTime() / 2
	interval := s.randDuration(time.Second, 10*time.Minute)
	triesPerHost := s.randInt(4, 40)
	for range s.randInt(5, 40) {
		a := s.newHost(role)
		a.now = start + s.uniformDuration(12*time.Hour)
		s.runDictionaryAttack(a, s.randomAround(triesPerHost), interval, noneValid)
	}
}

func (s *site) addBruteForceOnFewNames(role string) {
	a := s.newHost(role)
	firstUser := s.rnd.IntN(s.userCount)
	names := s.randInt(1, 4)
	interval := s.randDuration(time.Second, 5*time.Minute)
	usesSubmission := s.withProbability(0.6)
	for range s.randInt(30, 600) {
		s.attemptLogin(a, userName(firstUser+s.rnd.IntN(names)), wrongPassword, usesSubmission)
		a.waitExponential(interval)
	}
}

func (s *site) addBruteForceOnManyNames(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, 20*time.Minute)
	usesSubmission := s.withProbability(0.6)
	triesPerName := s.randInt(1, 4)
	for i := range s.randInt(10, 400) {
		s.attemptLogin(a, userName(i/triesPerName), wrongPassword, usesSubmission)
		a.waitExponential(interval)
	}
}

// addSubnetBruteForce adds hosts of one network that share a list of login names, and start within six hours.
func (s *site) addSubnetBruteForce(role string) {
	start := s.randomTime() / 2
	interval := s.randDuration(time.Second, 30*time.Minute)
	usesSubmission := s.withProbability(0.6)
	triesPerHost := s.randInt(3, 40)

	for i, a := range s.newPool(role, s.randInt(5, 40), oneNetwork) {
		a.now = start + s.uniformDuration(6*time.Hour)
		for j := range s.randomAround(triesPerHost) {
			s.attemptLogin(a, userName(i*triesPerHost+j), wrongPassword, usesSubmission)
			a.waitExponential(interval)
		}
	}
}

// addAuthProber adds an attacker that tries AUTH on port 25, where the site does not offer it.
func (s *site) addAuthProber(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, 10*time.Minute)
	for range s.randInt(10, 300) {
		a.connect()
		s.logUnofferedAuth(a)
		a.waitExponential(interval)
	}
}

// addGuesserWithAccount adds an attacker that has a valid account, bought or stolen, and logs in to it between guesses.
func (s *site) addGuesserWithAccount(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, 5*time.Minute)
	usesSubmission := s.withProbability(0.6)
	validLoginRate := 0.5 * s.rnd.Float64()

	for i := range s.randInt(40, 500) {
		s.attemptLogin(a, userName(i), wrongPassword, usesSubmission)
		if s.withProbability(validLoginRate) {
			s.attemptLogin(a, userName(1), rightPassword, usesSubmission)
		}
		a.waitExponential(interval)
	}
}

func (s *site) addRelayProber(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, time.Hour)
	for range s.randInt(4, 60) {
		s.attemptRelay(a, fmt.Sprintf("probe%d@dom%d.example.com", s.rnd.IntN(5), s.rnd.IntN(10)))
		a.waitExponential(interval)
	}
}

// addPregreeter adds an attacker that sends commands before the server's greeting.
func (s *site) addPregreeter(role string) {
	a := s.newHost(role)
	interval := s.randDuration(5*time.Second, 2*time.Hour)
	for range s.randInt(3, 60) {
		a.connect()
		s.logPregreet(a)
		a.quit()
		a.waitExponential(interval)
	}
}

func (s *site) addNonSMTPClient(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Second, time.Hour)
	for range s.randInt(4, 60) {
		a.connect()
		a.recordOffence("protocol_error")
		command := randomElement(s.rnd, []string{"GET / HTTP/1.1", "POST /api HTTP/1.0", "Host: mx1.example.org"})
		a.logPostfix("smtpd", "warning: non-SMTP command from %s: %s", a.client(), command)
		a.logDisconnect("unknown=0/1 commands=0/1")
		a.waitExponential(interval)
	}
}
