package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// This file generates scripted traffic for legitimate hosts that many users share, for hosts that are affected by a
// third party's attack or failure, and for slow attackers.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it. A login names its user by a number: 7 is user7@example.org.

// addSharedHosts generates legitimate hosts that carry the mail or the logins of many users.
func (g *generator) addSharedHosts() {
	g.addSmallLoadBalancer()
	g.addAttackedFilteringService()
	g.addCampusInOneSlash64()
	g.addMailboxMigration()
	g.addExternalWebmail()
	g.addCampusInManySlash64s()
	g.addRoamingPhone()
	g.addOfficeWithPrinter()
}

func (g *generator) addSmallLoadBalancer() {
	a := g.newLegitimateHost("2001:db8:600d:3::1",
		"load balancer for a twentieth of the mail, and of an attack from 10:00 on")
	messages := max(150, g.scaleToLogSize(700))
	for range messages {
		const senderDomains, recipients = 40, 100
		a.relayMessage(senderDomains, recipients)
		if a.now > 10*time.Hour {
			a.relayDictionaryAttack(20)
		}
		a.waitWithJitter(intervalForDay(messages))
	}
}

func (g *generator) addAttackedFilteringService() {
	for i := range 4 {
		addr := fmt.Sprintf("203.0.113.%d", 40+i)
		a := g.newLegitimateHost(addr, "filtering service, one of its four addresses, attacked from 09:00 to 15:00")
		messages := max(100, g.scaleToLogSize(300))
		for range messages {
			const senderDomains, recipients = 60, 100
			a.relayMessage(senderDomains, recipients)
			if a.now > 9*time.Hour && a.now < 15*time.Hour {
				a.relayDictionaryAttack(5)
			}
			a.waitWithJitter(intervalForDay(messages))
		}
	}
}

// intervalForDay returns the interval at which n messages take up 90% of the day.
func intervalForDay(n int) time.Duration { return day / time.Duration(n) * 9 / 10 }

// relayMessage writes one message from a host that relays for the given numbers of sender domains and recipients.
func (a *actor) relayMessage(senderDomains, rcpts int) {
	n := a.gen.rnd.IntN(1e6)
	a.runAcceptedSession(fmt.Sprintf("s%d@dom%d.example", n, n%senderDomains), fmt.Sprintf("u%d@example.org", n%rcpts))
}

// relayDictionaryAttack writes a session with n unknown recipients, in which a legitimate relay forwards a third
// party's dictionary attack.
func (a *actor) relayDictionaryAttack(n int) {
	a.runSession(func() {
		for range n {
			a.reject(replyUnknownUser)
		}
	})
}

func (g *generator) addCampusInOneSlash64() {
	a := g.newLegitimateHost("2001:db8:600d:4::1", "campus, one /64: most log in, some have an old password")
	a.wait(8 * time.Hour)
	for i := range 240 {
		a.addr = netip.MustParseAddr(fmt.Sprintf("2001:db8:600d:4:%x::%x", i*7, 1+i)) // simulate IPv6 privacy addresses
		if i%6 == 5 {
			for range 4 {
				a.imapLogin(1000+i, wrongPassword)
				a.waitWithJitter(3 * time.Second)
			}
		} else {
			a.imapLogin(i, rightPassword)
		}
		a.waitWithJitter(15 * time.Second)
	}
}

func (g *generator) addMailboxMigration() {
	a := g.newLegitimateHost("100.200.2.1", "moves 150 mailboxes over, every tenth password is wrong")
	a.wait(13 * time.Hour)
	for i := range 150 {
		hasRightPassword := i%10 != 9
		a.imapLogin(i, hasRightPassword)
		a.waitWithJitter(8 * time.Second)
	}
}

// addExternalWebmail adds a webmail service of another provider, through which users log in and sometimes mistype.
func (g *generator) addExternalWebmail() {
	a := g.newLegitimateHost("100.200.2.2", "webmail of somebody else, users mistype")
	a.wait(6 * time.Hour)
	for range 300 {
		user := g.rnd.IntN(60)
		for g.withPercentChance(15) {
			a.imapLogin(user, wrongPassword)
			a.waitWithJitter(5 * time.Second)
		}
		a.imapLogin(user, rightPassword)
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addCampusInManySlash64s() {
	for i := range 90 { // each host on this campus has its own /64
		addr := fmt.Sprintf("2001:db8:600d:5%02x::1", i)
		a := g.newLegitimateHost(addr, "campus, a /64 each: most log in, some have an old password")
		a.now = g.randomStart(2 * time.Hour)
		hasRightPassword := i%3 != 2
		for range 6 {
			a.imapLogin(3000+i, hasRightPassword)
			a.waitWithJitter(10 * time.Minute)
		}
	}
}

func (g *generator) addRoamingPhone() {
	for i := range 60 {
		addr := fmt.Sprintf("100.202.3.%d", 1+i)
		a := g.newLegitimateHost(addr, "phone with an old password, an address of its network every quarter of an hour")
		a.now = 5*time.Hour + time.Duration(i)*15*time.Minute
		for range 4 {
			a.imapLogin(4000, wrongPassword)
			a.saslLogin(4000, wrongPassword)
			a.waitWithJitter(3 * time.Minute)
		}
	}
}

func (g *generator) addOfficeWithPrinter() {
	a := g.newLegitimateHost("100.200.2.3", "office of three, its printer tries an old password every two minutes")
	for i := range 600 {
		a.saslLogin(5000, wrongPassword)
		if i%10 == 9 {
			employee := i / 10 % 3 // the three take turns
			a.saslLogin(5001+employee, rightPassword)
		}
		a.waitWithJitter(2 * time.Minute)
	}
}

// addBystanders generates legitimate hosts that are rejected because of a third party's attack or mistake.
func (g *generator) addBystanders() {
	g.addBackscatterSenders()
	g.addCalloutsForForgedSenders()
	g.addListWithDeletedSubscribers()
	g.addNewProviderRelay()
	g.addSRSForwarder()
	g.addGreylistedBacklog()
	g.addTLSSurvey()
	g.addNewESPNetwork()
	g.addReportsToDeletedAccount()
}

// addBackscatterSenders adds hosts that return bounces for spam whose senders were forged in the site's domain.
func (g *generator) addBackscatterSenders() {
	start := g.randomStart(6 * time.Hour)
	for i := range 60 {
		a := g.newLegitimateHost(fmt.Sprintf("100.201.%d.%d", i%7, 1+i), "returns spam that was sent in our name")
		a.now = start + g.uniformDuration(time.Hour)
		for range 8 + g.rnd.IntN(30) {
			a.runSession(func() { a.rejectUnknownRecipient("", fmt.Sprintf("x%d@example.org", g.rnd.IntN(1e6))) })
			a.waitWithJitter(90 * time.Second)
		}
	}
}

// addCalloutsForForgedSenders adds a host that checks with RCPT whether senders exist, most of which were forged.
func (g *generator) addCalloutsForForgedSenders() {
	a := g.newLegitimateHost("192.0.2.30", "asks about senders that were forged, once a minute")
	a.now = g.randomStart(7 * time.Hour)
	for range 300 {
		a.runSession(func() {
			if g.withPercentChance(70) {
				from := randomElement(g.rnd, []string{"", "postmaster@example.net", "double-bounce@example.net"})
				a.rejectUnknownRecipient(from, fmt.Sprintf("x%d@example.org", g.rnd.IntN(1e6)))
			} else {
				a.logQueueEntry(a.nextQueueID())
			}
		})
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addListWithDeletedSubscribers() {
	a := g.newLegitimateHost("192.0.2.31", "list host, of whose subscribers 300 accounts were deleted")
	for range 400 {
		a.send("list-bounces@example.net", g.randomRecipient())
		a.waitWithJitter(2 * time.Minute)
	}
	for i := range 400 {
		if i%4 == 3 {
			a.send("list-bounces@example.net", g.randomRecipient())
		} else {
			a.rejectUnknownRecipient("list-bounces@example.net", fmt.Sprintf("gone%d@example.org", i))
		}
		a.waitWithJitter(time.Second / 2)
	}
}

func (g *generator) addNewProviderRelay() {
	a := g.newLegitimateHost("192.0.2.32", "relay of a provider, new today, many of its customers mistype")
	a.now = g.randomStart(4 * time.Hour)
	for range 120 {
		if g.withPercentChance(45) {
			a.runUnknownUserSession()
		} else {
			a.runSession(func() {
				a.send(fmt.Sprintf("c%d@dom%d.example", g.rnd.IntN(99), g.rnd.IntN(30)), g.randomRecipient())
			})
		}
		a.waitWithJitter(90 * time.Second)
	}
}

// addSRSForwarder adds a forwarder that uses the Sender Rewriting Scheme (SRS).
func (g *generator) addSRSForwarder() {
	a := g.newLegitimateHost("192.0.2.33", "rewrites senders and forwards, a third to aliases that are gone")
	for i := range 150 {
		from := fmt.Sprintf("SRS0=%04x=TT=dom%d.example=s@forward.example.net", i, i%40)
		a.runSession(func() {
			if i%3 == 2 {
				a.rejectUnknownRecipient(from, fmt.Sprintf("gone%d@example.org", i%7))
			} else {
				a.send(from, fmt.Sprintf("u%d@example.org", i%20))
			}
		})
		a.waitWithJitter(8 * time.Minute)
	}
}

func (g *generator) addGreylistedBacklog() {
	a := g.newLegitimateHost("192.0.2.34", "sends what was queued for a day, all of it greylisted at first")
	a.now = g.randomStart(3 * time.Hour)
	for range 400 {
		a.runGreylistedSession()
		a.waitWithJitter(time.Second)
	}
	a.wait(10 * time.Minute)
	for range 400 {
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(time.Second)
	}
}

func (g *generator) addTLSSurvey() {
	a := g.newLegitimateHost("192.0.2.35", "surveys TLS, never says anything")
	a.now = g.randomStart(2 * time.Hour)
	for range 200 {
		a.connect()
		a.logPostfix("smtpd", "SSL_accept error from %s: -1", a.client())
		a.logPostfix("smtpd", "warning: TLS library problem: error:1417A0C1:SSL "+
			"routines:tls_post_process_client_hello:no shared cipher:../ssl/statem/statem_srvr.c:2285:")
		a.logLostConnection("STARTTLS")
		a.logDisconnect("ehlo=1 starttls=0/1 commands=1/2")
		a.waitWithJitter(10 * time.Second)
	}
}

// addNewESPNetwork adds an email service provider (ESP) that starts sending from a new network.
func (g *generator) addNewESPNetwork() {
	for i := range 80 {
		a := g.newLegitimateHost(fmt.Sprintf("100.203.7.%d", 1+i), "ESP, one of 80 addresses of a new /24")
		a.now = 11*time.Hour + g.uniformDuration(time.Hour)
		for j := range 16 {
			if j%4 == 3 {
				a.runUnknownUserSession()
			} else {
				a.runSession(func() {
					a.send("bounce@esp.example.net", g.randomRecipient())
				})
			}
			a.waitWithJitter(3 * time.Minute)
		}
	}
}

func (g *generator) addReportsToDeletedAccount() {
	a := g.newLegitimateHost("192.0.2.36", "reports to an account that was deleted, every ten minutes")
	for range 140 {
		a.runRejectedSession("root@host.example.net", "ops@example.org")
		a.waitWithJitter(10 * time.Minute)
	}
}

// addRetryingSenders generates legitimate hosts that are deferred and retry.
func (g *generator) addRetryingSenders() {
	g.addSenderWithDNSOutage()
	g.addRetriesOfDeferredRecipients()
	g.addSenderOverConcurrencyLimit()
}

func (g *generator) addSenderWithDNSOutage() {
	a := g.newLegitimateHost("192.0.2.40", "its DNS is down for two hours, and what it has queued is refused for now")
	a.now = g.randomStart(8 * time.Hour)
	for range 40 {
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(2 * time.Minute)
	}
	for range 8 {
		for range 60 {
			a.runSession(func() { a.reject(replyUnknownSenderDomain) })
			a.waitWithJitter(time.Second)
		}
		a.wait(15 * time.Minute)
	}
	for range 60 {
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(time.Second)
	}
}

// addRetriesOfDeferredRecipients adds a list host that keeps retrying seven unknown recipients, because they get 450.
func (g *generator) addRetriesOfDeferredRecipients() {
	a := g.newLegitimateHost("192.0.2.41", "tries again for days what a host that is set up anew refuses for now")
	for range 70 {
		for i := range 7 {
			a.runSession(func() {
				const reply = "450 4.1.1 <%s>: Recipient address rejected: User unknown in local recipient table"
				a.rejectWithReply("NOQUEUE", reply, "list@example.net", fmt.Sprintf("old%d@example.org", i))
			})
			a.waitWithJitter(2 * time.Second)
		}
		a.runSession(func() { a.send("list@example.net", g.randomRecipient()) })
		a.waitWithJitter(20 * time.Minute)
	}
}

func (g *generator) addSenderOverConcurrencyLimit() {
	a := g.newLegitimateHost("192.0.2.42", "provider that opens 150 connections at once, with a limit of 50")
	a.now = g.randomStart(8 * time.Hour)
	for range 6 {
		var queueIDs []string
		for i := range 150 {
			const connectionLimit = 50
			if i < connectionLimit {
				queueIDs = append(queueIDs, a.nextQueueID())
				a.connect()
				continue
			}
			a.countSuspiciousLine()
			a.connect()
			a.logPostfix("smtpd", "warning: Connection concurrency limit exceeded: %d from %s for service smtp",
				i, a.client())
			a.logDisconnect("commands=0/0")
		}
		for _, queueID := range queueIDs {
			a.logQueueEntry(queueID)
			a.logPostfix("qmgr", "%s: from=<bounce@esp.example.net>, size=3000, nrcpt=1 (queue active)", queueID)
			a.host.Accepted++
		}
		a.waitWithJitter(time.Hour)
	}
}

// addSlowAttackers generates attackers that try to stay below the detection thresholds.
func (g *generator) addSlowAttackers() {
	g.addAllDayDictionary()
	g.addAllDayPasswordGuesser()
	g.addAlternatingPasswordGuesser()
	g.addNullSenderSession()
	g.addNullSenderConnections()
	g.addPostscreenOffender()
	g.addFakeRelay()
	g.addSlowBotnet()
}

func (g *generator) addAllDayDictionary() {
	a := g.newAttacker("198.51.100.20", "dictionary, a guess every ten minutes all day")
	a.guessInSeparateSessions(140, 10*time.Minute)
}

func (g *generator) addAllDayPasswordGuesser() {
	a := g.newAttacker("198.51.100.21", "passwords, a name every twenty minutes all day")
	for i := range 70 {
		a.saslLogin(1+i, wrongPassword)
		a.waitWithJitter(20 * time.Minute)
	}
}

func (g *generator) addAlternatingPasswordGuesser() {
	a := g.newAttacker("198.51.100.22", "passwords, over submission and IMAP in turns")
	a.now = g.randomStart(2 * time.Hour)
	for i := range 40 {
		if i%2 == 0 {
			a.saslLogin(1+i, wrongPassword)
		} else {
			a.imapLogin(1+i, wrongPassword)
		}
		a.waitWithJitter(30 * time.Second)
	}
}

func (g *generator) addNullSenderSession() {
	a := g.newAttacker("198.51.100.23", "dictionary in the name of the null sender")
	a.now = g.randomStart(2 * time.Hour)
	a.runSession(func() {
		for range 40 {
			a.rejectUnknownRecipient("", fmt.Sprintf("n%d@example.org", g.rnd.IntN(1e6)))
		}
	})
}

func (g *generator) addNullSenderConnections() {
	a := g.newAttacker("198.51.100.24", "dictionary in the name of the null sender, a connection each")
	a.now = g.randomStart(2 * time.Hour)
	for range 200 {
		a.runSession(func() { a.rejectUnknownRecipient("", fmt.Sprintf("n%d@example.org", g.rnd.IntN(1e6))) })
		a.waitWithJitter(5 * time.Second)
	}
}

func (g *generator) addPostscreenOffender() {
	a := g.newAttacker("198.51.100.25", "seen by postscreen only: newlines, pipelining, web requests")
	a.now = g.randomStart(2 * time.Hour)
	for i := range 12 {
		a.countSuspiciousLine()
		client := fmt.Sprintf("[%s]:%d", a.addr, 1024+g.rnd.IntN(60000))
		switch i % 3 {
		case 0:
			a.logPostfix("postscreen", "BARE NEWLINE from %s after EHLO", client)
		case 1:
			a.logPostfix("postscreen", "COMMAND PIPELINING from %s after EHLO: MAIL FROM:<s@example.com>\\r\\n", client)
		case 2:
			a.logPostfix("postscreen", "NON-SMTP COMMAND from %s after CONNECT: GET / HTTP/1.1", client)
		}
		a.logPostfix("postscreen", "HANGUP after 0.3 from %s in tests after SMTP handshake", client)
		a.waitWithJitter(20 * time.Second)
	}
}

// addFakeRelay adds a spammer that uses many sender domains in order to resemble a shared relay.
func (g *generator) addFakeRelay() {
	a := g.newAttacker("198.51.100.26", "spammer, mail of 40 domains to the one address it knows, then a dictionary")
	a.now = g.randomStart(12 * time.Hour)
	for i := range 80 {
		a.runAcceptedSession(fmt.Sprintf("s@dom%d.example", i%40), "u7@example.org")
		a.waitWithJitter(6 * time.Minute)
	}
	a.guessRecipients(600, 2*time.Second)
}

func (g *generator) addSlowBotnet() {
	for i := range 40 {
		addr := fmt.Sprintf("198.51.101.%d", 1+i)
		a := g.newAttacker(addr, "botnet, one of 40 hosts of a /24, a probe per connection")
		a.now = g.randomStart(3 * time.Hour)
		a.guessInSeparateSessions(15, 3*time.Minute)
	}
}
