package traffic

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Each add method below creates one client of a randomized log, and writes its log lines for all days at once. It draws
// the parameters at random from wide ranges, so that no two hosts behave alike. The variable a is the simulated client
// (an actor), and a.now is its own clock, which starts at a random time in the log.

// clientProfiles are kinds of hosts that were found in real logs: mail clients that do not behave like an MTA, and slow
// attackers.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var clientProfiles = []profile{
	{"office with a wrong PTR record", legitimate, 8, (*site).addOfficeWithWrongPTR},
	{"user who mistypes recipients", legitimate, 10, (*site).addMistypedRecipients},
	{"user who forgets to authenticate", legitimate, 10, (*site).addUnauthenticatedUser},
	{"user whose mail the spam filter rejects", legitimate, 5, (*site).addSpamFilteredUser},
	{"Thunderbird's account wizard", legitimate, 10, (*site).addAccountWizard},
	{"client that tries an unsupported mechanism", legitimate, 5, (*site).addUnsupportedMechanismClient},
	{"clients without TLS", legitimate, 5, (*site).addClientsWithoutTLS},
	{"small office with a misconfigured device", legitimate, 10, (*site).addSmallOffice},
	{"phone with an old password", legitimate, 10, (*site).addPhoneWithOldPassword},
	{"gateway that bounces to one address", legitimate, 10, (*site).addBouncingGateway},
	{"sender that meets the server's connection limit", legitimate, 5, (*site).addSenderAtConnectionLimit},
	{"known sender in a shared /64", legitimate, 10, (*site).addSharedIPv6Network},

	{"tries login names slowly", attacker, 15, (*site).addSlowNameGuesser},
	{"tries login names, and has mail accepted", attacker, 5, (*site).addNameGuesserWithMail},
	{"tries login names after using its account for days", attacker, 5, (*site).addGuesserWithLoginHistory},
	{"tries AUTH slowly where it is not offered", attacker, 10, (*site).addSlowAuthProber},
	{"tries one login name from each address of a network", attacker, 1, (*site).addPasswordSprayer},
}

// These are the results of the transaction in submitOnPort25.
const (
	messageAccepted = true
	messageRejected = false
)

// submitOnPort25 writes a session on port 25 in which a user logs in and sends a message. transaction writes any
// further lines of the session, and returns messageAccepted or messageRejected.
func (s *site) submitOnPort25(a *actor, user string, transaction func(queueID string) bool) {
	a.connect()
	a.enqueueNewMessage()
	a.recordLogin()

	queueID := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=%s", queueID, a.client(), user)
	accepted := transaction(queueID)
	if accepted {
		a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", queueID, user, s.randInt(500, 500_000))
		a.logRemoved(queueID)
		const isWanted = true
		a.recordDelivery(isWanted)
	}

	a.logDisconnect("ehlo=2 starttls=1 auth=1 mail=1 rcpt=1 data=1 quit=1 commands=8")
}

// sendFollowUpMessages has a user send a few more messages, which would be delayed if the user had been blocked by
// mistake.
func (s *site) sendFollowUpMessages(a *actor, user string) {
	for range s.randInt(2, 10) {
		a.waitExponential(time.Hour)
		s.submitOnPort25(a, user, func(string) bool { return messageAccepted })
	}
}

// addOfficeWithWrongPTR adds an office whose PTR name does not resolve to its address, which causes a warning in each
// session.
func (s *site) addOfficeWithWrongPTR(role string) {
	a := s.newHost(role)
	firstUser := s.rnd.IntN(s.userCount)
	users := s.randInt(1, 20)
	interval := s.randDuration(2*time.Second, 2*time.Minute)

	for range s.randInt(50, 400) {
		user := userName(firstUser + s.rnd.IntN(users))
		s.submitOnPort25(a, user, func(string) bool {
			a.logPostfix("smtpd", "warning: hostname dsl.example.net does not resolve to address %s", a.addr)
			return messageAccepted
		})
		a.waitExponential(interval)
	}
}

// addMistypedRecipients adds a user who has pasted a recipient list that contains addresses in quotes or deleted
// mailboxes. The message stays in the user's outbox and is retried.
func (s *site) addMistypedRecipients(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	recipients := s.randInt(3, hardErrorLimit)
	quoted := s.withProbability(0.5)

	for range s.randInt(1, 20) {
		s.submitOnPort25(a, user, func(queueID string) bool {
			for i := range recipients {
				to := fmt.Sprintf("left%d@example.org", i)
				if quoted {
					a.logPostfix("smtpd", "warning: Illegal address syntax from %s in RCPT command: <'%s'>",
						a.client(), to)
				} else {
					a.logRejection(queueID, fmt.Sprintf(replyNoSuchUser, to), user, to)
				}
			}
			if recipients == hardErrorLimit {
				a.logTooManyErrors()
			}
			return messageRejected
		})
		a.waitExponential(time.Minute)
	}

	s.sendFollowUpMessages(a, user)
}

// addUnauthenticatedUser adds a user who tries to send to external recipients without a login, and later corrects that.
func (s *site) addUnauthenticatedUser(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	recipients := s.randInt(1, 15)
	interval := s.randDuration(5*time.Second, 10*time.Minute)

	for range s.randInt(1, 20) {
		a.connect()
		for i := range recipients {
			to := fmt.Sprintf("info@partner%d.example", i)
			a.logRejection("NOQUEUE", fmt.Sprintf(replyRelayDeniedTo, to), user, to)
		}
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d",
			a.client(), recipients, 3+recipients)
		a.waitExponential(interval)
	}

	s.sendFollowUpMessages(a, user)
}

func (s *site) addSpamFilteredUser(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	interval := s.randDuration(time.Second, 2*time.Minute)

	for range s.randInt(10, 200) {
		s.submitOnPort25(a, user, func(queueID string) bool {
			a.logSpamRejection(queueID, user, "a@example.net", "pc")
			return messageRejected
		})
		a.waitExponential(interval)
	}

	s.sendFollowUpMessages(a, user)
}

// addAccountWizard adds a Thunderbird account wizard. It probes port 25 twice without waiting for the greeting, and
// first tries the user name without its domain.
func (s *site) addAccountWizard(role string) {
	a := s.newHost(role)
	user := s.randomUser()

	for range s.randInt(1, 4) {
		for port := range 2 {
			a.beginConnection(smtpPort)
			a.logPostfix("postscreen", `PREGREET 33 after 0.02 from [%s]:%d: EHLO we-guess.mozilla.org\r\nQUIT\r\n`,
				a.addr, 40000+port)
			a.logPostfix("postscreen", `COMMAND PIPELINING from [%s]:%d after EHLO: QUIT\r\n`, a.addr, 40000+port)
		}
		localPart := strings.TrimSuffix(user, "@example.org")
		s.attemptLogin(a, localPart, wrongPassword, viaIMAP)
		a.waitExponential(time.Minute)
	}

	s.sendFollowUpMessages(a, user)
}

// addUnsupportedMechanismClient adds a client that tries CRAM-MD5 before each successful login.
func (s *site) addUnsupportedMechanismClient(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	interval := s.randDuration(time.Second, 30*time.Second)
	for range s.randInt(20, 300) {
		a.beginConnection(loginPort)
		a.logPostfix("submission/smtpd", "warning: %s: SASL CRAM-MD5 authentication failed: "+
			"Invalid authentication mechanism", a.client())
		s.attemptLogin(a, user, rightPassword, viaSubmission)
		a.waitExponential(interval)
	}
}

// addClientsWithoutTLS adds an office whose clients Dovecot rejects before it checks their passwords, until they are
// reconfigured.
func (s *site) addClientsWithoutTLS(role string) {
	a := s.newHost(role)
	firstUser := s.rnd.IntN(s.userCount)
	users := s.randInt(4, 30)

	for range s.randInt(20, 200) {
		a.beginConnection(loginPort)
		a.logLine("dovecot: imap-login: Disconnected: Connection closed (auth failed, "+
			"1 attempts in 0 secs): user=<%s>, rip=%s, lip=192.0.2.25, session=<%08x>",
			userName(firstUser+s.rnd.IntN(users)), a.addr, s.rnd.Uint32())
		a.waitExponential(30 * time.Second)
	}

	for i := range users {
		s.attemptLogin(a, userName(firstUser+i), rightPassword, viaIMAP)
		a.waitExponential(10 * time.Minute)
	}
}

// logInDaily makes the given number of users log in from the simulated host on each day of the log.
func (s *site) logInDaily(a actor, users int) {
	firstUser := s.rnd.IntN(s.userCount)
	for at := time.Duration(0); at < s.end; at += day {
		for i := range users {
			a.now = at + s.randDuration(time.Hour, 10*time.Hour)
			s.attemptLogin(&a, userName(firstUser+i), rightPassword, viaIMAP)
		}
	}
}

// addSmallOffice adds an office with a device that tries a series of old login names, or keeps retrying a deleted one.
func (s *site) addSmallOffice(role string) {
	a := s.newHost(role)
	users := s.randInt(2, 4)
	s.logInDaily(*a, users)

	// Either the device retries one name many times, or it tries several names once each in quick succession.
	names := 1
	tries := s.randInt(50, 1000)
	interval := s.randDuration(15*time.Second, 2*time.Minute)
	if s.withProbability(0.5) {
		names = s.randInt(2*users, 6*users)
		interval = 2 * time.Second
		tries = names
	}

	a.now = s.end/2 + a.now/2 // in the second half of the log, when the users have a history of logins
	for i := range tries {
		s.attemptLogin(a, fmt.Sprintf("old%d@example.org", i%names), wrongPassword, s.withProbability(0.5))
		a.waitWithJitter(interval)
	}
}

// addPhoneWithOldPassword adds a phone that retries an old password until its owner enters the new one. No other user
// logs in from its address.
func (s *site) addPhoneWithOldPassword(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	interval := s.randDuration(80*time.Second, time.Hour)
	usesSubmission := s.withProbability(0.5)
	for range s.randInt(20, 600) {
		s.attemptLogin(a, user, wrongPassword, usesSubmission)
		a.waitWithJitter(interval)
	}
	s.attemptLogin(a, user, rightPassword, usesSubmission)
}

// addBouncingGateway adds a gateway that sends a burst of bounces to one nonexistent address, and then normal mail.
func (s *site) addBouncingGateway(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 10})
	a := *mta.pool[0]
	to := s.randomUnknownUser()
	interval := s.randDuration(20*time.Millisecond, time.Second)
	for range s.randInt(20, 300) {
		s.attemptDelivery(&a, message{to: []string{to}})
		a.waitExponential(interval)
	}

	const maxMailings = 10
	s.runMailings(mta, a.now, maxMailings)
}

// addSenderAtConnectionLimit adds a sender that keeps retrying while other clients hold all of Exim's connections.
func (s *site) addSenderAtConnectionLimit(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 10})
	a := *mta.pool[0]
	for range s.randInt(100, 600) {
		a.beginConnection(smtpPort)
		a.logLine("exim[%d]: Connection from [%s] refused: too many connections", a.pid, a.addr)
		a.waitWithJitter(5 * time.Second)
	}

	const maxMailings = 10
	s.runMailings(mta, a.now, maxMailings)
}

// addSharedIPv6Network adds a known sender and an attacker whose provider puts both into one /64.
func (s *site) addSharedIPv6Network(role string) {
	// The number of hosts so far selects an unused /64 in 2001:db8:5a5a::/48.
	address := func(host byte) netip.Prefix {
		n := len(s.hosts)
		addr := netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0x5a, 0x5a, byte(n >> 8), byte(n), 15: host})
		return netip.PrefixFrom(addr, 128)
	}

	senderAddr := address(1)
	attackerAddr := address(2)

	sender := s.newActorInPrefix(senderAddr, senderAddr.Addr(), role, legitimate)
	mta := s.newRemoteMTA([]*actor{sender}, s.randInt(1, 5))
	mta.mailingInterval = s.randDuration(2*time.Hour, 12*time.Hour)
	const maxMailings = 200
	s.runMailings(mta, 0, maxMailings)

	a := s.newActorInPrefix(attackerAddr, attackerAddr.Addr(), "tries login names from a shared /64", attacker)
	a.now = s.end/3 + s.randomTime()/2
	s.tryLoginNames(a, s.randInt(20, 200), s.randDuration(time.Second, time.Minute), nil)
}

// tryLoginNames writes n failed logins, each with a new user name. If between is not nil, it is called after each
// attempt.
func (s *site) tryLoginNames(a *actor, n int, interval time.Duration, between func()) {
	for range n {
		name := s.randomUnknownUser()
		a.beginConnection(loginPort)
		a.recordOffence("auth_failure")
		a.logPostfix("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6, "+
			"sasl_username=%s", a.client(), name)
		if between != nil {
			between()
		}
		a.waitWithJitter(interval)
	}
}

// addSlowNameGuesser adds an attacker that tries login names slowly. It continues until the end of the log, so it comes
// back after a block expires.
func (s *site) addSlowNameGuesser(role string) {
	a := s.newHost(role)
	interval := s.randDuration(20*time.Minute, 8*time.Hour)
	a.now /= 2 // start in the first half of the log
	s.tryLoginNames(a, int(s.end/interval), interval, nil)
}

// addNameGuesserWithMail adds an attacker that sends an acceptable message after each failed login.
func (s *site) addNameGuesserWithMail(role string) {
	a := s.newHost(role)
	a.now /= 2 // start in the first half of the log
	s.tryLoginNames(a, s.randInt(20, 100), s.randDuration(time.Minute, 2*time.Hour), func() {
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{s.randomUser()}, retryDelay: 10 * time.Minute})
	})
}

// addGuesserWithLoginHistory adds an attacker that also logs in to a valid account every day.
func (s *site) addGuesserWithLoginHistory(role string) {
	a := s.newHost(role)
	s.logInDaily(*a, 1)
	s.tryLoginNames(a, s.randInt(40, 300), s.randDuration(time.Second, time.Hour), nil)
}

// addSlowAuthProber adds an attacker with a long host name that slowly tries AUTH where it is not offered. Postfix
// before 3.0 logs no command counters for these sessions.
func (s *site) addSlowAuthProber(role string) {
	a := s.newHost(role)
	interval := s.randDuration(time.Minute, 3*time.Hour)
	isOldPostfix := s.withProbability(0.5)
	a.name = fmt.Sprintf("h%d.static.reverse.customers.hosting-provider.example", a.pid)
	a.now /= 2 // start in the first half of the log

	for range s.randInt(20, 300) {
		a.connect()
		if isOldPostfix {
			a.recordOffence("auth_failure")
			at := a.now
			a.logLostConnection("AUTH")
			a.now = at // smtpd logs the lost connection and the disconnect at the same time
			a.logPostfix("smtpd", "disconnect from %s", a.client())
		} else {
			s.logUnofferedAuth(a)
		}
		a.waitWithJitter(interval)
	}
}

// addPasswordSprayer adds attackers in one /24 that each try one login per round. The rounds are hours apart.
func (s *site) addPasswordSprayer(role string) {
	start := s.randomTime() * 4 / 5
	rounds := s.randInt(2, 6)
	interval := s.randDuration(time.Hour, 4*time.Hour)

	// Use a fixed network, because nearly every network from randomNetwork also contains a legitimate sender.
	network := netip.MustParsePrefix("198.51.100.0/24")
	for range s.randInt(16, 40) {
		a := s.newHostIn(network, role)
		a.now = start + s.randDuration(time.Second, 10*time.Minute)
		s.tryLoginNames(a, rounds, interval, nil)
	}
}
