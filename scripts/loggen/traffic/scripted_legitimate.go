package traffic

import (
	"fmt"
	"time"
)

// This file generates scripted hosts that cause many rejections, but must not be blocked, and the ordinary senders that
// fill the rest of the log.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it. A login names its user by a number: 7 is user7@example.org.

// addSuspiciousLegitimateHosts generates legitimate hosts whose behavior resembles an attack.
func (g *generator) addSuspiciousLegitimateHosts() {
	g.addStaleMailingList()
	g.addSpamForwarder()
	g.addAlumniForwarder()
	g.addMailingListWithLateBounces()
	g.addBannedAttachmentSender()
	g.addESP()
	g.addConnectMonitor()
	g.addGreylistedSender()
	g.addBrokenTLSSender()
	g.addAttackedBackupMX()
	g.addInfectedOffice()
	g.addKnownStaleNewsletter()
	g.addUnknownStaleNewsletter()
	g.addBackupMXAfterOutage()
	g.addMailingListWithSpamtrap()
	g.addBouncesToSpamtrap()
	g.addCalloutsForSpamtrap()
	g.addFastGreylistRetrier()
	g.addUserWritingToSpamtrap()
	g.addWrongSavedPasswords()
	g.addTelnetSession()
	g.addSenderVerifier()
	g.addPartialLoadBalancer()
	g.addSenderWithoutPTR()
}

// scaleToLogSize scales down n, the message count of a large legitimate host, if the log is to have fewer than 100,000
// lines.
func (g *generator) scaleToLogSize(n int) int { return min(n, n*g.opts.Lines/100_000) }

func (g *generator) addStaleMailingList() {
	a := g.newLegitimateHost("192.0.2.1", "mailing-list host, 3% stale recipients")
	remaining := g.scaleToLogSize(1500)
	interval := day / time.Duration(remaining+1) * 4 / 5 // the mail takes up 80% of the day
	for remaining > 0 {
		a.runSession(func() {
			for range min(remaining, 5) {
				remaining--
				if g.withPercentChance(3) {
					a.reject(replyUnknownUser)
				} else {
					a.sendBulkMessage()
				}
				a.wait(interval)
			}
		})
	}
}

func (g *generator) addSpamForwarder() {
	a := g.newLegitimateHost("192.0.2.2", "forwarder, a fifth of it spam or of dead senders")
	for range g.scaleToLogSize(500) {
		a.runSession(func() {
			switch {
			case g.withPercentChance(12):
				a.countSuspiciousLine()
				a.logSpamRejection(a.nextQueueID(), "s@example.com", "u@example.org", a.name)
			case g.withPercentChance(8):
				a.reject(replyUnknownSenderDomain)
			default:
				a.sendToRandomUser()
			}
		})
		a.waitWithJitter(150 * time.Second)
	}
}

// addAlumniForwarder adds a forwarder whose spam is accepted at first, and then discarded by a post-queue filter.
func (g *generator) addAlumniForwarder() {
	a := g.newLegitimateHost("192.0.2.206",
		"alumni forwarder, more than half of it spam that is thrown away behind the queue")
	for range g.scaleToLogSize(300) {
		if g.withPercentChance(60) {
			a.countSuspiciousLine()
			a.runSession(func() { a.sendThroughFilter(filterReplySpam) })
		} else {
			a.host.Accepted++
			a.runSession(func() { a.sendThroughFilter(filterReplyAccepted) })
		}
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addMailingListWithLateBounces() {
	a := g.newLegitimateHost("192.0.2.208",
		"mailing-list host, a tenth of whose recipients are bounced after they were accepted")
	for range g.scaleToLogSize(400) {
		a.runSession(func() {
			if g.withPercentChance(10) {
				a.sendAndBounce()
			} else {
				a.sendToRandomUser()
			}
		})
		a.waitWithJitter(2 * time.Minute)
	}
}

// addBannedAttachmentSender adds a sender whose executable attachments a post-queue filter discards.
func (g *generator) addBannedAttachmentSender() {
	a := g.newLegitimateHost("192.0.2.207", "sends programs, all of which are thrown away behind the queue")
	for range g.scaleToLogSize(60) {
		a.countSuspiciousLine()
		a.runSession(func() { a.sendThroughFilter(filterReplyBanned) })
		a.waitWithJitter(10 * time.Minute)
	}
}

// addESP adds an email service provider (ESP), which sends bulk mail and sometimes exceeds the connection rate limit.
func (g *generator) addESP() {
	for i := range 4 {
		a := g.newLegitimateHost(fmt.Sprintf("203.0.113.%d", 10+i), "ESP, one of its four addresses")
		for range g.scaleToLogSize(300) {
			a.runSession(func() {
				if g.withPercentChance(2) {
					a.reject(replyUnknownUser)
				}
				a.sendBulkMessage()
			})
			if g.withPercentChance(1) {
				a.countSuspiciousLine()
				a.logPostfix("smtpd", "warning: Connection rate limit exceeded: 61 from %s for service smtp",
					a.client())
			}
			a.waitWithJitter(4 * time.Minute)
		}
	}
}

func (g *generator) addConnectMonitor() {
	a := g.newLegitimateHost("192.0.2.3", "monitor, connects and quits every 10 s")
	for range g.scaleToLogSize(2500) {
		a.connect()
		a.logLostConnection("CONNECT")
		a.logDisconnect("commands=0/0")
		a.wait(10 * time.Second)
	}
}

func (g *generator) addGreylistedSender() {
	a := g.newLegitimateHost("192.0.2.4", "obeys greylisting")
	for range 150 {
		a.runGreylistedSession()
		a.waitWithJitter(6 * time.Minute)
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addBrokenTLSSender() {
	a := g.newLegitimateHost("192.0.2.5", "TLS fails, then it delivers in clear")
	for range 120 {
		a.connect()
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logLostConnection("STARTTLS")
		a.logDisconnect("ehlo=1 starttls=0/1 commands=1/2")
		a.wait(time.Second)
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(10 * time.Minute)
	}
}

func (g *generator) addAttackedBackupMX() {
	a := g.newLegitimateHost("192.0.2.6", "backup MX, relays others' dictionary attack")
	for i := range 500 {
		a.runSession(func() {
			attackHasBegun := i >= 200
			if attackHasBegun && g.withPercentChance(45) {
				a.reject(replyUnknownUser)
				return
			}
			a.sendBulkMessage()
		})
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addInfectedOffice() {
	a := g.newLegitimateHost("192.0.2.7", "NAT of an office, one infected PC")
	for i := range 400 {
		a.saslLogin(1+i%40, rightPassword)
		a.waitWithJitter(40 * time.Second)
	}
	for i := range 300 {
		a.saslLogin(1000+i, wrongPassword)
		if i%4 == 0 {
			a.saslLogin(1+i%40, rightPassword)
		}
		a.waitWithJitter(30 * time.Second)
	}
}

// addKnownStaleNewsletter adds a newsletter that has delivered a whole issue before its rejections begin.
func (g *generator) addKnownStaleNewsletter() {
	a := g.newLegitimateHost("192.0.2.8", "newsletter, 40% of the second issue to dead addresses")
	a.wait(10 * time.Hour)
	for range g.scaleToLogSize(3000) {
		a.sendBulkMessage()
		a.wait(time.Second)
	}

	// The second issue reaches about 2000 readers, after the addresses that no longer exist have been rejected.
	a.wait(3 * time.Hour)
	for i := range g.scaleToLogSize(2000) * 10 / 6 {
		if g.withPercentChance(40) {
			a.reject(replyUnknownUser)
		} else {
			a.sendBulkMessage()
		}
		if i%100 == 99 {
			a.countSuspiciousLine()
			a.logTooManyErrors()
		}
		a.wait(time.Second)
	}
}

// addUnknownStaleNewsletter adds a newsletter whose rejections begin before it has delivered any mail.
func (g *generator) addUnknownStaleNewsletter() {
	a := g.newLegitimateHost("192.0.2.12", "newsletter nobody has heard of, 40% of it to dead addresses")
	a.now = g.randomStart(4 * time.Hour)
	// The newsletter's number of readers grows with the log size, and reaches 5000 in a log of 250,000 lines.
	readers := min(5000, g.opts.Lines/50)
	for reached := 0; reached < readers; {
		if g.withPercentChance(40) {
			a.reject(replyUnknownUser)
		} else {
			a.send("news@example.net", fmt.Sprintf("reader%d@example.org", reached))
			reached++
		}
		a.wait(time.Second)
	}
}

func (g *generator) addBackupMXAfterOutage() {
	a := g.newLegitimateHost("192.0.2.13",
		"backup MX after an outage of ours: half of what it brings is others' dictionary attack")
	a.now = g.randomStart(4 * time.Hour)
	for range g.scaleToLogSize(800) {
		if g.withPercentChance(50) {
			a.reject(replyUnknownUser)
		} else {
			a.send(fmt.Sprintf("s%d@example.com", g.rnd.IntN(1e6)), g.randomRecipient())
		}
		a.waitWithJitter(500 * time.Millisecond)
	}
}

// addMailingListWithSpamtrap adds a mailing list to which a third party has subscribed the site's spamtraps.
func (g *generator) addMailingListWithSpamtrap() {
	a := g.newLegitimateHost("192.0.2.14", "list host whom somebody gave a trap to")
	for i := range 300 {
		a.send("list@example.net", g.randomRecipient())
		if i == 250 {
			a.send("list@example.net", "honeypot@example.org")
			a.rejectUnknownRecipient("list@example.net", "info@old.example.org")
		}
		a.waitWithJitter(2 * time.Minute)
	}
}

// addBouncesToSpamtrap adds a host that bounces spam whose sender was forged as one of the site's spamtraps.
func (g *generator) addBouncesToSpamtrap() {
	a := g.newLegitimateHost("192.0.2.15", "bounces what a trap is said to have sent")
	a.now = g.randomStart(2 * time.Hour)
	for range 5 {
		a.runAcceptedSession("", "honeypot@example.org")
		a.runRejectedSession("", "info@old.example.org")
		a.waitWithJitter(10 * time.Minute)
	}
}

// addCalloutsForSpamtrap adds a host that verifies a sender address, which was forged as one of the site's spamtraps.
func (g *generator) addCalloutsForSpamtrap() {
	a := g.newLegitimateHost("192.0.2.16", "asks whether a trap exists that wrote to it")
	a.now = g.randomStart(2 * time.Hour)
	for _, from := range []string{"", "double-bounce@mail.example.net", "postmaster@example.net"} {
		a.runRejectedSession(from, "info@old.example.org")
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addFastGreylistRetrier() {
	a := g.newLegitimateHost("192.0.2.17", "comes back every 5 s while it is greylisted")
	a.now = g.randomStart(3 * time.Hour)
	for range 3 {
		for range 60 {
			a.runGreylistedSession()
			a.waitWithJitter(5 * time.Second)
		}
		a.runSession(a.sendToRandomUser)
	}
}

func (g *generator) addUserWritingToSpamtrap() {
	a := g.newLegitimateHost("100.200.1.9", "user of ours who writes to a trap")
	a.now = g.randomStart(time.Hour)
	queueID := a.nextQueueID()
	a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=alice@example.org",
		queueID, a.client())
	a.logPostfix("qmgr", "%s: from=<alice@example.org>, size=900, nrcpt=1 (queue active)", queueID)
	a.logSaved(queueID, "honeypot@example.org")
	a.host.Accepted++
}

func (g *generator) addWrongSavedPasswords() {
	for i, user := range []int{77, unnamedUser} {
		a := g.newLegitimateHost(fmt.Sprintf("100.200.1.%d", i+1), "user with a wrong saved password")
		for range 270 {
			a.saslLogin(user, wrongPassword)
			a.waitWithJitter(5 * time.Minute)
		}
	}
}

func (g *generator) addTelnetSession() {
	a := g.newLegitimateHost("192.0.2.10", "postmaster with telnet")
	a.wait(9 * time.Hour)
	a.runSession(func() {
		a.host.Refused += 2
		a.logPostfix("smtpd", "improper command pipelining after EHLO from %s: QUIT\\r\\n", a.client())
		a.wait(time.Minute)
		a.logPostfix("smtpd", "warning: non-SMTP command from %s: Subject: test", a.client())
		a.wait(time.Minute)
		a.reject(replyUnknownUser)
		a.wait(time.Minute)
		a.reject(replyUnknownUser)
		a.reject(replyRelayDenied)
		a.reject(replyBadHelo)
		a.logPostfix("smtpd", "timeout after RCPT from %s", a.client())
	})
}

func (g *generator) addSenderVerifier() {
	a := g.newLegitimateHost("192.0.2.11", "verification callbacks")
	for range 200 {
		a.runSession(func() {
			if g.withPercentChance(25) {
				a.reject(replyUnknownUser)
			} else {
				a.logQueueEntry(a.nextQueueID())
			}
		})
		a.waitWithJitter(6 * time.Minute)
	}
}

func (g *generator) addPartialLoadBalancer() {
	a := g.newLegitimateHost("2001:db8:600d:1::1",
		"load balancer for a part of the mail, and of an attack from 08:00 to 09:30")
	// The load balancer carries about a tenth of all mail, even in small logs.
	messages := max(1800, g.scaleToLogSize(3000))
	for range messages {
		const senderDomains, recipients = 200, 100
		a.relayMessage(senderDomains, recipients)
		if a.now > 8*time.Hour && a.now < 9*time.Hour+30*time.Minute {
			a.relayDictionaryAttack(25)
		}
		a.waitWithJitter(intervalForDay(messages))
	}
}

func (g *generator) addSenderWithoutPTR() {
	a := g.newLegitimateHost("2001:db8:600d:2::1", "no reverse name, delivers")
	a.name = "unknown"
	for range 60 {
		a.logPostfix("smtpd", "warning: hostname mail.example.edu does not resolve to address %s: "+
			"Name or service not known", a.addr)
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(20 * time.Minute)
	}
}

// addOrdinarySender generates a typical sender, with a few messages per day and an occasional mistyped recipient.
func (g *generator) addOrdinarySender(index int) {
	// The index makes the address unique. Every tenth sender uses IPv6.
	addr := fmt.Sprintf("100.%d.%d.%d", 128+g.rnd.IntN(60), index>>8&0xff, index&0xff)
	if index%10 == 9 {
		n := 0x1000 + index
		addr = fmt.Sprintf("2001:db8:%x:%x::1", 0x600d+n>>16, n&0xffff)
	}

	a := g.newLegitimateHost(addr, "ordinary sender")
	sessions := 1 + g.rnd.IntN(8)
	a.now = g.randomStart(12 * time.Hour)

	for range sessions {
		a.runSession(func() {
			if g.withPercentChance(3) {
				a.reject(replyUnknownUser)
			}
			if g.withPercentChance(10) {
				a.rejectUncounted(replyGreylisted)
				return
			}
			a.sendToRandomUser()
		})
		a.waitWithJitter(time.Hour)
	}
}

// addLoadBalancerOnly generates a log in which all traffic comes from the address of one load balancer.
func (g *generator) addLoadBalancerOnly() {
	a := g.newLegitimateHost("192.0.2.20", "load balancer, everything comes through it")
	interval := day / time.Duration(g.opts.Lines) * 9 // one round for every nine requested lines
	for len(g.lines) < g.opts.Lines && a.now < day {
		a.runSession(a.sendToRandomUser)
		if a.now > time.Hour {
			a.relayDictionaryAttack(4)
		}
		a.waitWithJitter(interval)
	}
}
