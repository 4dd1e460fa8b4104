package traffic

import "time"

// Each add method below creates one legitimate sender of a randomized log, and writes its log lines for all days at
// once. Most take a typical server from newRemoteMTA, adjust its behavior with random values, and let runMailings send
// its mail. A mailing is a batch of messages, such as one issue of a newsletter, and a pool is the set of hosts from
// which a sender connects.

// senderProfiles describes the kinds of legitimate mail servers in a randomized log.
//
// Each row has the role under which the hosts appear in the ground truth, whether they are attackers, their approximate
// number in a log, and the method that adds them.
var senderProfiles = []profile{
	{"correspondent", legitimate, 200, (*site).addCorrespondent},
	{"newcomer", legitimate, 60, (*site).addNewSender},
	{"newsletter", legitimate, 40, (*site).addNewsletter},
	{"mailing list", legitimate, 20, (*site).addMailingList},
	{"forwarder", legitimate, 30, (*site).addForwarder},
	{"provider's pool", legitimate, 70, (*site).addProviderPool},
	{"hoster with a hacked customer", legitimate, 15, (*site).addHosterWithCompromisedSite},
	{"backup MX or filtering service", legitimate, 10, (*site).addBackupMX},
	{"returns forged mail", legitimate, 30, (*site).addBackscatterSource},
	{"asks whether senders exist", legitimate, 15, (*site).addCalloutSender},
	{"monitor", legitimate, 10, (*site).addMonitor},
}

func (s *site) addCorrespondent(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 60})
	start := s.randomTime() / 8
	const maxMailings = 1000
	s.runMailings(mta, start, maxMailings)

	if s.withProbability(0.2) { // send one announcement to all recipients
		mta.sendsToAll = true
		s.runMailings(mta, start+s.uniformDuration(s.end-start), 1)
	}
}

// addNewSender adds a sender with an outdated address book or a mistyped address. All of its first recipients may be
// invalid.
func (s *site) addNewSender(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 30})
	for i := range s.randInt(1, min(12, len(mta.recipients))) {
		mta.recipients[i] = s.randomDeletedUser()
	}
	mta.sendsToAll = true
	mta.removesRejected = s.withProbability(0.8)
	s.runMailings(mta, s.randomTime(), s.randInt(1, 5))
}

func (s *site) addNewsletter(role string) {
	pool := s.newPool(role, s.randInt(1, 8), oneNetwork)
	recipientCount := s.randInt(20, 1000)
	mta := s.newRemoteMTA(pool, recipientCount)

	if s.withProbability(0.15) { // the list has not been maintained for years
		mta.recipients = s.recipientList(len(mta.recipients), 0.4*s.rnd.Float64())
	}
	mta.sendsToAll = true
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(day/2, 7*day)
	mta.messageInterval = s.randDuration(20*time.Millisecond, 10*time.Second)
	s.runMailings(mta, s.randomTime(), 5)
}

func (s *site) addMailingList(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{2, 40})
	mta.sendsToAll = true
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(time.Hour, 2*day)
	mta.removesRejected = s.withProbability(0.3)
	const maxMailings = 50
	s.runMailings(mta, s.randomTime()/4, maxMailings)
}

// addForwarder adds a host that forwards other users' mail, including their spam.
func (s *site) addForwarder(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 25})
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(20*time.Minute, day/2)
	mta.domainCount = 200
	mta.spamRate = 0.8 * s.rnd.Float64()
	mta.removesRejected = false
	const maxMailings = 500
	s.runMailings(mta, 0, maxMailings)
}

// addProviderPool adds the outbound pool of a large provider, in which new hosts can appear at any time.
func (s *site) addProviderPool(role string) {
	hostCount := s.randInt(4, 50)
	networkCount := s.randInt(1, 4)
	pool := s.newPool(role, hostCount, networkCount)
	recipientCount := s.randInt(20, 500)
	mta := s.newRemoteMTA(pool, recipientCount)

	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(3*time.Minute, 3*time.Hour)
	mta.domainCount = 300
	mta.spamRate = 0.25 * s.rnd.Float64()
	const maxMailings = 1500
	s.runMailings(mta, 0, maxMailings)
}

// addHosterWithCompromisedSite adds the mail server of a web host. One of its many customers has a compromised site
// that sends spam for several hours.
func (s *site) addHosterWithCompromisedSite(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{10, 300})
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(15*time.Minute, 3*time.Hour)
	mta.domainCount = 80
	start := s.randomTime() / 2
	const maxMailings = 1000
	s.runMailings(mta, start, maxMailings)

	// The spam begins at a random time during the normal mail.
	a := *mta.pool[0]
	a.now = start + s.uniformDuration(s.end-start)
	spamRecipients := s.randInt(20, 800)
	interval := s.randDuration(time.Second, 5*time.Minute)
	staleFraction := 0.7 * s.rnd.Float64()
	const trapFraction = 0
	s.sendSpam(&a, spamRecipients, interval, staleFraction, trapFraction)
}

// addBackupMX adds a backup MX or filtering service. Such a host receives mail before the simulated server does and
// forwards it, including dictionary attacks.
func (s *site) addBackupMX(role string) {
	pool := s.newPool(role, s.randInt(1, 4), oneNetwork)
	recipientCount := s.randInt(30, 500)
	mta := s.newRemoteMTA(pool, recipientCount)

	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(10*time.Minute, 2*time.Hour)
	mta.domainCount = 500
	mta.spamRate = 0.4 * s.rnd.Float64()
	start := s.randomTime() / 4
	const maxMailings = 1000
	s.runMailings(mta, start, maxMailings)

	for _, a := range mta.pool {
		a.now = start + s.uniformDuration(s.end-start)
		guesses := s.randInt(20, 500)
		interval := s.randDuration(time.Second, 10*time.Minute)
		const validFraction = 0.05
		s.runDictionaryAttack(a, guesses, interval, validFraction)
	}
}

// addBackscatterSource adds a host that sends bounces for spam whose sender addresses were forged in the simulated
// server's domain.
func (s *site) addBackscatterSource(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 10})
	mta.mailingInterval = s.randDuration(3*time.Second, 2*time.Hour)
	mta.backscatterRate = 0.5 + 0.5*s.rnd.Float64()
	s.runMailings(mta, s.randomTime(), s.randInt(1, 100))
}

// addCalloutSender adds a server that verifies sender addresses by trying them as recipients at the site.
func (s *site) addCalloutSender(role string) {
	mta := s.newSingleHostMTA(role, recipientRange{1, 20})
	mta.mailingInterval = s.randDuration(30*time.Second, 3*time.Hour)
	mta.calloutRate = 0.2 + 0.8*s.rnd.Float64()
	s.runMailings(mta, s.randomTime()/2, s.randInt(5, 400))
}

// addMonitor adds a health check that connects at a fixed interval, and sends no mail.
func (s *site) addMonitor(role string) {
	a := s.newHost(role)
	interval := s.randDuration(10*time.Second, 10*time.Minute)
	greets := s.withProbability(0.5)

	for range min(1000, int((s.end-a.now)/interval)) {
		a.connect()
		if greets {
			a.logDisconnect("ehlo=2 starttls=1 quit=1 commands=4")
		} else {
			a.logLostConnection("CONNECT")
			a.logDisconnect("commands=0/0")
		}
		a.wait(interval)
	}
}
