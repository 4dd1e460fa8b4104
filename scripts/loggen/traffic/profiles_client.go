package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// clientProfiles are kinds of hosts that were found in real logs: mail clients that do not behave like an MTA, and slow
// attackers.
var clientProfiles = []profile{
	{"office with a wrong PTR record", false, 8, (*site).addOfficeWithWrongPTR},
	{"user who mistypes recipients", false, 10, (*site).addMistypedRecipients},
	{"user who forgets to authenticate", false, 10, (*site).addUnauthenticatedUser},
	{"user whose mail the spam filter rejects", false, 5, (*site).addSpamFilteredUser},
	{"Thunderbird's account wizard", false, 10, (*site).addAccountWizard},
	{"client that tries an unsupported mechanism", false, 5, (*site).addUnsupportedMechanismClient},
	{"clients without TLS", false, 5, (*site).addClientsWithoutTLS},
	{"small office with a misconfigured device", false, 10, (*site).addSmallOffice},
	{"phone with an old password", false, 10, (*site).addPhoneWithOldPassword},
	{"gateway that bounces to one address", false, 10, (*site).addBouncingGateway},
	{"sender that meets the server's connection limit", false, 5, (*site).addSenderAtConnectionLimit},
	{"known sender in a shared /64", false, 10, (*site).addSharedIPv6Network},

	{"tries login names slowly", true, 15, (*site).addSlowNameGuesser},
	{"tries login names, and has mail accepted", true, 5, (*site).addNameGuesserWithMail},
	{"tries login names after using its account for days", true, 5, (*site).addGuesserWithLoginHistory},
	{"tries AUTH slowly where it is not offered", true, 10, (*site).addSlowAuthProber},
	{"tries one login name from each address of a network", true, 1, (*site).addPasswordSprayer},
}

// submitOnPort25 writes a session on port 25 in which a user logs in and sends a message. The optional callback writes
// further lines of the session and reports whether the message is accepted.
func (s *site) submitOnPort25(a *actor, user string, during func(queueID string) bool) {
	a.connect()
	a.enqueue(nil)
	a.recordLogin()

	q := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=%s", q, a.client(), user)
	if during == nil || during(q) {
		a.logPostfix("qmgr", "%s: from=<%s>, size=%d, nrcpt=1 (queue active)", q, user, s.randInt(500, 500_000))
		a.logPostfix("qmgr", "%s: removed", q)
		a.recordDelivery(true)
	}

	a.logPostfix("smtpd", "disconnect from %s ehlo=2 starttls=1 auth=1 mail=1 rcpt=1 data=1 quit=1 commands=8",
		a.client())
}

// sendFollowUpMessages has a user send a few more messages, which would be delayed if the user had been blocked by
// mistake.
func (s *site) sendFollowUpMessages(a *actor, user string) {
	for range s.randInt(2, 10) {
		a.waitExponential(time.Hour)
		s.submitOnPort25(a, user, nil)
	}
}

func (s *site) addOfficeWithWrongPTR(role string) {
	a := s.newHost(role)
	first := s.rnd.IntN(s.userCount)
	users := s.randInt(1, 20)
	gap := s.randDuration(2*time.Second, 2*time.Minute)

	for range s.randInt(50, 400) {
		s.submitOnPort25(a, userName(first+s.rnd.IntN(users)), func(string) bool {
			a.logPostfix("smtpd", "warning: hostname dsl.example.net does not resolve to address %s", a.addr)
			return true
		})
		a.waitExponential(gap)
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
		s.submitOnPort25(a, user, func(q string) bool {
			for i := range recipients {
				to := fmt.Sprintf("left%d@example.org", i)
				if quoted {
					a.logPostfix("smtpd", "warning: Illegal address syntax from %s in RCPT command: <'%s'>",
						a.client(), to)
				} else {
					a.logRejection(q, fmt.Sprintf(replyNoSuchUser, to), user, to)
				}
			}
			if recipients == hardErrorLimit {
				a.logPostfix("smtpd", "too many errors after RCPT from %s", a.client())
			}
			return false
		})
		a.waitExponential(time.Minute)
	}

	s.sendFollowUpMessages(a, user)
}

func (s *site) addUnauthenticatedUser(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	recipients := s.randInt(1, 15)
	gap := s.randDuration(5*time.Second, 10*time.Minute)

	for range s.randInt(1, 20) {
		a.connect()
		for i := range recipients {
			to := fmt.Sprintf("info@partner%d.example", i)
			a.logRejection("NOQUEUE", fmt.Sprintf(replyRelayDeniedTo, to), user, to)
		}
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d",
			a.client(), recipients, 3+recipients)
		a.waitExponential(gap)
	}

	s.sendFollowUpMessages(a, user)
}

func (s *site) addSpamFilteredUser(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	gap := s.randDuration(time.Second, 2*time.Minute)

	for range s.randInt(10, 200) {
		s.submitOnPort25(a, user, func(q string) bool {
			a.logSpamRejection(q, user, "a@example.net", "pc")
			return false
		})
		a.waitExponential(gap)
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
			a.beginConnection(false)
			a.logPostfix("postscreen", `PREGREET 33 after 0.02 from [%s]:%d: EHLO we-guess.mozilla.org\r\nQUIT\r\n`,
				a.addr, 40000+port)
			a.logPostfix("postscreen", `COMMAND PIPELINING from [%s]:%d after EHLO: QUIT\r\n`, a.addr, 40000+port)
		}
		s.attemptLogin(a, user[:len(user)-len("@example.org")], false, false)
		a.waitExponential(time.Minute)
	}

	s.sendFollowUpMessages(a, user)
}

func (s *site) addUnsupportedMechanismClient(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	gap := s.randDuration(time.Second, 30*time.Second)
	for range s.randInt(20, 300) {
		a.beginConnection(true)
		a.logPostfix("submission/smtpd", "warning: %s: SASL CRAM-MD5 authentication failed: "+
			"Invalid authentication mechanism", a.client())
		s.attemptLogin(a, user, true, true)
		a.waitExponential(gap)
	}
}

// addClientsWithoutTLS adds an office whose clients Dovecot rejects before it checks their passwords, until they are
// reconfigured.
func (s *site) addClientsWithoutTLS(role string) {
	a := s.newHost(role)
	first := s.rnd.IntN(s.userCount)
	users := s.randInt(4, 30)

	for range s.randInt(20, 200) {
		a.beginConnection(true)
		a.logLine("dovecot: imap-login: Disconnected: Connection closed (auth failed, "+
			"1 attempts in 0 secs): user=<%s>, rip=%s, lip=192.0.2.25, session=<%08x>",
			userName(first+s.rnd.IntN(users)), a.addr, s.rnd.Uint32())
		a.waitExponential(30 * time.Second)
	}

	for i := range users {
		s.attemptLogin(a, userName(first+i), true, false)
		a.waitExponential(10 * time.Minute)
	}
}

// logInDaily makes the given number of users log in from the simulated host on each day of the log.
func (s *site) logInDaily(a actor, users int) {
	first := s.rnd.IntN(s.userCount)
	for at := time.Duration(0); at < s.end; at += day {
		for i := range users {
			a.now = at + s.randDuration(time.Hour, 10*time.Hour)
			s.attemptLogin(&a, userName(first+i), true, false)
		}
	}
}

// addSmallOffice adds an office with a device that tries a series of old login names, or keeps retrying a deleted one.
func (s *site) addSmallOffice(role string) {
	a := s.newHost(role)
	users := s.randInt(2, 4)
	s.logInDaily(*a, users)

	names := 1
	tries := s.randInt(50, 1000)
	gap := s.randDuration(15*time.Second, 2*time.Minute)
	if s.withProbability(0.5) {
		names = s.randInt(2*users, 6*users)
		gap = 2 * time.Second
		tries = names
	}

	a.now = s.end/2 + a.now/2
	for i := range tries {
		s.attemptLogin(a, fmt.Sprintf("old%d@example.org", i%names), false, s.withProbability(0.5))
		a.waitWithJitter(gap)
	}
}

// addPhoneWithOldPassword adds a phone that retries an old password until its owner enters the new one. No other user
// logs in from its address.
func (s *site) addPhoneWithOldPassword(role string) {
	a := s.newHost(role)
	user := s.randomUser()
	gap := s.randDuration(80*time.Second, time.Hour)
	submission := s.withProbability(0.5)
	for range s.randInt(20, 600) {
		s.attemptLogin(a, user, false, submission)
		a.waitWithJitter(gap)
	}
	s.attemptLogin(a, user, true, submission)
}

func (s *site) addBouncingGateway(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 10))
	a := *mta.pool[0]
	to := s.randomUnknownUser()
	gap := s.randDuration(20*time.Millisecond, time.Second)
	for range s.randInt(20, 300) {
		s.attemptDelivery(&a, message{to: []string{to}})
		a.waitExponential(gap)
	}

	s.runMailings(mta, a.now, 10)
}

// addSenderAtConnectionLimit adds a sender that keeps retrying while other clients hold all of Exim's connections.
func (s *site) addSenderAtConnectionLimit(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 10))
	a := *mta.pool[0]
	for range s.randInt(100, 600) {
		a.beginConnection(false)
		a.logLine("exim[%d]: Connection from [%s] refused: too many connections", a.pid, a.addr)
		a.waitWithJitter(5 * time.Second)
	}

	s.runMailings(mta, a.now, 10)
}

// addSharedIPv6Network adds a known sender and an attacker whose provider puts both into one /64.
func (s *site) addSharedIPv6Network(role string) {
	address := func(host byte) netip.Prefix {
		n := len(s.hosts)
		addr := netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0x5a, 0x5a, byte(n >> 8), byte(n), 15: host})
		return netip.PrefixFrom(addr, 128)
	}

	senderAddr := address(1)
	attackerAddr := address(2)

	sender := s.newActorInPrefix(senderAddr, senderAddr.Addr(), role, false)
	mta := s.newRemoteMTA([]*actor{sender}, s.randInt(1, 5))
	mta.mailingInterval = s.randDuration(2*time.Hour, 12*time.Hour)
	s.runMailings(mta, 0, 200)

	a := s.newActorInPrefix(attackerAddr, attackerAddr.Addr(), "tries login names from a shared /64", true)
	a.now = s.end/3 + s.randomTime()/2
	s.tryLoginNames(a, s.randInt(20, 200), s.randDuration(time.Second, time.Minute), nil)
}

// tryLoginNames writes n failed logins, each with a new user name. If between is not nil, it is called after each
// attempt.
func (s *site) tryLoginNames(a *actor, n int, gap time.Duration, between func()) {
	for range n {
		name := s.randomUnknownUser()
		a.beginConnection(true)
		a.recordOffence("auth_failure")
		a.logPostfix("submission/smtpd", "warning: %s: SASL LOGIN authentication failed: UGFzc3dvcmQ6, "+
			"sasl_username=%s", a.client(), name)
		if between != nil {
			between()
		}
		a.waitWithJitter(gap)
	}
}

// addSlowNameGuesser adds an attacker that tries login names slowly. It continues until the end of the log, so it comes
// back after a block expires.
func (s *site) addSlowNameGuesser(role string) {
	a := s.newHost(role)
	gap := s.randDuration(20*time.Minute, 8*time.Hour)
	a.now /= 2
	s.tryLoginNames(a, int(s.end/gap), gap, nil)
}

func (s *site) addNameGuesserWithMail(role string) {
	a := s.newHost(role)
	a.now /= 2
	s.tryLoginNames(a, s.randInt(20, 100), s.randDuration(time.Minute, 2*time.Hour), func() {
		s.attemptDelivery(a, message{from: "s@example.com", to: []string{s.randomUser()}, retryDelay: 10 * time.Minute})
	})
}

func (s *site) addGuesserWithLoginHistory(role string) {
	a := s.newHost(role)
	s.logInDaily(*a, 1)
	s.tryLoginNames(a, s.randInt(40, 300), s.randDuration(time.Second, time.Hour), nil)
}

// addSlowAuthProber adds an attacker with a long host name that slowly tries AUTH where it is not offered. Postfix
// before 3.0 logs no command counters for these sessions.
func (s *site) addSlowAuthProber(role string) {
	a := s.newHost(role)
	gap := s.randDuration(time.Minute, 3*time.Hour)
	isOldPostfix := s.withProbability(0.5)
	a.name = fmt.Sprintf("h%d.static.reverse.customers.hosting-provider.example", a.pid)
	a.now /= 2

	for range s.randInt(20, 300) {
		a.connect()
		if isOldPostfix {
			a.recordOffence("auth_failure")
			at := a.now
			a.logPostfix("smtpd", "lost connection after AUTH from %s", a.client())
			a.now = at // smtpd logs the lost connection and the disconnect at the same time
			a.logPostfix("smtpd", "disconnect from %s", a.client())
		} else {
			s.logUnofferedAuth(a)
		}
		a.waitWithJitter(gap)
	}
}

// addPasswordSprayer adds attackers in one /24 that each try one login per round. The rounds are hours apart.
func (s *site) addPasswordSprayer(role string) {
	start := s.randomTime() * 4 / 5
	rounds := s.randInt(2, 6)
	gap := s.randDuration(time.Hour, 4*time.Hour)

	// Use a fixed network, because nearly every network from randomNetwork also contains a legitimate sender.
	network := netip.MustParsePrefix("198.51.100.0/24")
	for range s.randInt(16, 40) {
		a := s.newHostIn(network, role)
		a.now = start + s.randDuration(time.Second, 10*time.Minute)
		s.tryLoginNames(a, rounds, gap, nil)
	}
}
