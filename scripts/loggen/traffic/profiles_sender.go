package traffic

import "time"

// senderProfiles describes the kinds of legitimate mail servers in a randomized log.
var senderProfiles = []profile{
	{"correspondent", false, 200, (*site).addCorrespondent},
	{"newcomer", false, 60, (*site).addNewSender},
	{"newsletter", false, 40, (*site).addNewsletter},
	{"mailing list", false, 20, (*site).addMailingList},
	{"forwarder", false, 30, (*site).addForwarder},
	{"provider's pool", false, 70, (*site).addProviderPool},
	{"hoster with a hacked customer", false, 15, (*site).addHosterWithCompromisedSite},
	{"backup MX or filtering service", false, 10, (*site).addBackupMX},
	{"returns forged mail", false, 30, (*site).addBackscatterSource},
	{"asks whether senders exist", false, 15, (*site).addCalloutSender},
	{"monitor", false, 10, (*site).addMonitor},
}

func (s *site) addCorrespondent(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 60))
	from := s.randomTime() / 8
	s.runMailings(mta, from, 1000)

	if s.withProbability(0.2) { // send one announcement to all recipients
		mta.sendsToAll = true
		s.runMailings(mta, from+s.uniformDuration(s.end-from), 1)
	}
}

// addNewSender adds a sender with an outdated address book or a mistyped address. All of its first recipients may be
// invalid.
func (s *site) addNewSender(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 30))
	for i := range s.randInt(1, min(12, len(mta.recipients))) {
		mta.recipients[i] = s.randomDeletedUser()
	}
	mta.sendsToAll = true
	mta.removesRejected = s.withProbability(0.8)
	s.runMailings(mta, s.randomTime(), s.randInt(1, 5))
}

func (s *site) addNewsletter(role string) {
	mta := s.newRemoteMTA(s.newPool(role, s.randInt(1, 8), 1), s.randInt(20, 1000))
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
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(2, 40))
	mta.sendsToAll = true
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(time.Hour, 2*day)
	mta.removesRejected = s.withProbability(0.3)
	s.runMailings(mta, s.randomTime()/4, 50)
}

// addForwarder adds a host that forwards other users' mail, including their spam.
func (s *site) addForwarder(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 25))
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(20*time.Minute, day/2)
	mta.domainCount = 200
	mta.spamRate = 0.8 * s.rnd.Float64()
	mta.removesRejected = false
	s.runMailings(mta, 0, 500)
}

// addProviderPool adds the outbound pool of a large provider, in which new hosts can appear at any time.
func (s *site) addProviderPool(role string) {
	mta := s.newRemoteMTA(s.newPool(role, s.randInt(4, 50), s.randInt(1, 4)), s.randInt(20, 500))
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(3*time.Minute, 3*time.Hour)
	mta.domainCount = 300
	mta.spamRate = 0.25 * s.rnd.Float64()
	s.runMailings(mta, 0, 1500)
}

// addHosterWithCompromisedSite adds the mail server of a web host. One of its many customers has a compromised site
// that sends spam for several hours.
func (s *site) addHosterWithCompromisedSite(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(10, 300))
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(15*time.Minute, 3*time.Hour)
	mta.domainCount = 80
	start := s.randomTime() / 2
	s.runMailings(mta, start, 1000)

	a := *mta.pool[0]
	a.now = start + s.uniformDuration(s.end-start)
	s.sendSpam(&a, s.randInt(20, 800), s.randDuration(time.Second, 5*time.Minute), 0.7*s.rnd.Float64(), 0)
}

// addBackupMX adds a backup MX or filtering service. Such a host receives mail before the simulated server does and
// forwards it, including dictionary attacks.
func (s *site) addBackupMX(role string) {
	mta := s.newRemoteMTA(s.newPool(role, s.randInt(1, 4), 1), s.randInt(30, 500))
	mta.separateMessages = true
	mta.mailingInterval = s.randDuration(10*time.Minute, 2*time.Hour)
	mta.domainCount = 500
	mta.spamRate = 0.4 * s.rnd.Float64()
	start := s.randomTime() / 4
	s.runMailings(mta, start, 1000)

	for _, a := range mta.pool {
		a.now = start + s.uniformDuration(s.end-start)
		s.runDictionaryAttack(a, s.randInt(20, 500), s.randDuration(time.Second, 10*time.Minute), 0.05)
	}
}

// addBackscatterSource adds a host that sends bounces for spam whose sender addresses were forged in the simulated
// server's domain.
func (s *site) addBackscatterSource(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 10))
	mta.mailingInterval = s.randDuration(3*time.Second, 2*time.Hour)
	mta.backscatterRate = 0.5 + 0.5*s.rnd.Float64()
	s.runMailings(mta, s.randomTime(), s.randInt(1, 100))
}

func (s *site) addCalloutSender(role string) {
	mta := s.newRemoteMTA(s.newPool(role, 1, 1), s.randInt(1, 20))
	mta.mailingInterval = s.randDuration(30*time.Second, 3*time.Hour)
	mta.calloutRate = 0.2 + 0.8*s.rnd.Float64()
	s.runMailings(mta, s.randomTime()/2, s.randInt(5, 400))
}

func (s *site) addMonitor(role string) {
	a := s.newHost(role)
	gap := s.randDuration(10*time.Second, 10*time.Minute)
	greets := s.withProbability(0.5)

	for range min(1000, int((s.end-a.now)/gap)) {
		a.connect()
		if greets {
			a.logPostfix("smtpd", "disconnect from %s ehlo=2 starttls=1 quit=1 commands=4", a.client())
		} else {
			a.logPostfix("smtpd", "lost connection after CONNECT from %s", a.client())
			a.logPostfix("smtpd", "disconnect from %s commands=0/0", a.client())
		}
		a.wait(gap)
	}
}
