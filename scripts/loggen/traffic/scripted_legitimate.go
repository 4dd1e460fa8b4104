package traffic

import (
	"fmt"
	"time"
)

// scaleToLogSize scales down n, the message count of a large legitimate host, if the log is to have fewer than 100,000
// lines.
func (g *generator) scaleToLogSize(n int) int { return min(n, n*g.opts.Lines/100_000) }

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

func (g *generator) addStaleMailingList() {
	a := g.newActor("192.0.2.1", "mailing-list host, 3% stale recipients", false)
	n := g.scaleToLogSize(1500)
	gap := day / time.Duration(n+1) * 4 / 5
	for n > 0 {
		a.runSession(func() {
			for range min(n, 5) {
				n--
				if g.withPercentChance(3) {
					a.reject(replyUnknownUser)
				} else {
					a.sendToRandomUser(true)
				}
				a.wait(gap)
			}
		})
	}
}

func (g *generator) addSpamForwarder() {
	a := g.newActor("192.0.2.2", "forwarder, a fifth of it spam or of dead senders", false)
	for range g.scaleToLogSize(500) {
		a.runSession(func() {
			switch {
			case g.withPercentChance(12):
				a.host.Refused++
				a.logSpamRejection(a.nextQueueID(), "s@example.com", "u@example.org", a.name)
			case g.withPercentChance(8):
				a.reject(replyUnknownSenderDomain)
			default:
				a.sendToRandomUser(false)
			}
		})
		a.waitWithJitter(150 * time.Second)
	}
}

func (g *generator) addAlumniForwarder() {
	a := g.newActor("192.0.2.206",
		"alumni forwarder, more than half of it spam that is thrown away behind the queue", false)
	for range g.scaleToLogSize(300) {
		if g.withPercentChance(60) {
			a.host.Refused++
			a.runSession(func() { a.sendThroughFilter(filterReplySpam) })
		} else {
			a.host.Accepted++
			a.runSession(func() { a.sendThroughFilter(filterReplyAccepted) })
		}
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addMailingListWithLateBounces() {
	a := g.newActor("192.0.2.208",
		"mailing-list host, a tenth of whose recipients are bounced after they were accepted", false)
	for range g.scaleToLogSize(400) {
		a.runSession(func() {
			if g.withPercentChance(10) {
				a.sendAndBounce()
			} else {
				a.sendToRandomUser(false)
			}
		})
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addBannedAttachmentSender() {
	a := g.newActor("192.0.2.207", "sends programs, all of which are thrown away behind the queue", false)
	for range g.scaleToLogSize(60) {
		a.host.Refused++
		a.runSession(func() { a.sendThroughFilter(filterReplyBanned) })
		a.waitWithJitter(10 * time.Minute)
	}
}

func (g *generator) addESP() {
	for i := range 4 {
		a := g.newActor(fmt.Sprintf("203.0.113.%d", 10+i), "ESP, one of its four addresses", false)
		for range g.scaleToLogSize(300) {
			a.runSession(func() {
				if g.withPercentChance(2) {
					a.reject(replyUnknownUser)
				}
				a.sendToRandomUser(true)
			})
			if g.withPercentChance(1) {
				a.host.Refused++
				a.logPostfix("smtpd", "warning: Connection rate limit exceeded: 61 from %s for service smtp",
					a.client())
			}
			a.waitWithJitter(4 * time.Minute)
		}
	}
}

func (g *generator) addConnectMonitor() {
	a := g.newActor("192.0.2.3", "monitor, connects and quits every 10 s", false)
	for range g.scaleToLogSize(2500) {
		a.connect()
		a.logPostfix("smtpd", "lost connection after CONNECT from %s", a.client())
		a.logPostfix("smtpd", "disconnect from %s commands=0/0", a.client())
		a.wait(10 * time.Second)
	}
}

func (g *generator) addGreylistedSender() {
	a := g.newActor("192.0.2.4", "obeys greylisting", false)
	for range 150 {
		a.runSession(func() { a.rejectUncounted(replyGreylisted) })
		a.waitWithJitter(6 * time.Minute)
		a.runSession(func() { a.sendToRandomUser(false) })
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addBrokenTLSSender() {
	a := g.newActor("192.0.2.5", "TLS fails, then it delivers in clear", false)
	for range 120 {
		a.connect()
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logPostfix("smtpd", "lost connection after STARTTLS from %s", a.client())
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 starttls=0/1 commands=1/2", a.client())
		a.wait(time.Second)
		a.runSession(func() { a.sendToRandomUser(false) })
		a.waitWithJitter(10 * time.Minute)
	}
}

func (g *generator) addAttackedBackupMX() {
	a := g.newActor("192.0.2.6", "backup MX, relays others' dictionary attack", false)
	for i := range 500 {
		a.runSession(func() {
			if i >= 200 && g.withPercentChance(45) {
				a.reject(replyUnknownUser)
				return
			}
			a.sendToRandomUser(true)
		})
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addInfectedOffice() {
	a := g.newActor("192.0.2.7", "NAT of an office, one infected PC", false)
	for i := range 400 {
		a.saslLogin(1+i%40, true)
		a.waitWithJitter(40 * time.Second)
	}
	for i := range 300 {
		a.saslLogin(1000+i, false)
		if i%4 == 0 {
			a.saslLogin(1+i%40, true)
		}
		a.waitWithJitter(30 * time.Second)
	}
}

func (g *generator) addKnownStaleNewsletter() {
	a := g.newActor("192.0.2.8", "newsletter, 40% of the second issue to dead addresses", false)
	a.wait(10 * time.Hour)
	for range g.scaleToLogSize(3000) {
		a.sendToRandomUser(true)
		a.wait(time.Second)
	}
	a.wait(3 * time.Hour)
	for i := range g.scaleToLogSize(2000) * 10 / 6 {
		if g.withPercentChance(40) {
			a.reject(replyUnknownUser)
		} else {
			a.sendToRandomUser(true)
		}
		if i%100 == 99 {
			a.host.Refused++
			a.logPostfix("smtpd", "too many errors after RCPT from %s", a.client())
		}
		a.wait(time.Second)
	}
}

func (g *generator) addUnknownStaleNewsletter() {
	a := g.newActor("192.0.2.12", "newsletter nobody has heard of, 40% of it to dead addresses", false)
	a.now = g.randomStart(4 * time.Hour)
	// The newsletter's number of readers grows with the log size, and reaches 5000 in a log of 250,000 lines.
	readers := min(5000, g.opts.Lines/50)
	for i := 0; i < readers; {
		if g.withPercentChance(40) {
			a.reject(replyUnknownUser)
		} else {
			a.send("news@example.net", fmt.Sprintf("reader%d@example.org", i))
			i++
		}
		a.wait(time.Second)
	}
}

func (g *generator) addBackupMXAfterOutage() {
	a := g.newActor("192.0.2.13",
		"backup MX after an outage of ours: half of what it brings is others' dictionary attack", false)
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

func (g *generator) addMailingListWithSpamtrap() {
	a := g.newActor("192.0.2.14", "list host whom somebody gave a trap to", false)
	for i := range 300 {
		a.send("list@example.net", g.randomRecipient())
		if i == 250 {
			a.send("list@example.net", "honeypot@example.org")
			a.rejectUnknownRecipient("list@example.net", "info@old.example.org")
		}
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addBouncesToSpamtrap() {
	a := g.newActor("192.0.2.15", "bounces what a trap is said to have sent", false)
	a.now = g.randomStart(2 * time.Hour)
	for range 5 {
		a.runSession(func() { a.send("", "honeypot@example.org") })
		a.runSession(func() { a.rejectUnknownRecipient("", "info@old.example.org") })
		a.waitWithJitter(10 * time.Minute)
	}
}

func (g *generator) addCalloutsForSpamtrap() {
	a := g.newActor("192.0.2.16", "asks whether a trap exists that wrote to it", false)
	a.now = g.randomStart(2 * time.Hour)
	for _, s := range []string{"", "double-bounce@mail.example.net", "postmaster@example.net"} {
		a.runSession(func() { a.rejectUnknownRecipient(s, "info@old.example.org") })
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addFastGreylistRetrier() {
	a := g.newActor("192.0.2.17", "comes back every 5 s while it is greylisted", false)
	a.now = g.randomStart(3 * time.Hour)
	for range 3 {
		for range 60 {
			a.runSession(func() { a.rejectUncounted(replyGreylisted) })
			a.waitWithJitter(5 * time.Second)
		}
		a.runSession(func() { a.sendToRandomUser(false) })
	}
}

func (g *generator) addUserWritingToSpamtrap() {
	a := g.newActor("100.200.1.9", "user of ours who writes to a trap", false)
	a.now = g.randomStart(time.Hour)
	q := a.nextQueueID()
	a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=alice@example.org", q, a.client())
	a.logPostfix("qmgr", "%s: from=<alice@example.org>, size=900, nrcpt=1 (queue active)", q)
	a.logSaved(q, "honeypot@example.org")
	a.host.Accepted++
}

func (g *generator) addWrongSavedPasswords() {
	for i, user := range []int{77, 0} {
		a := g.newActor(fmt.Sprintf("100.200.1.%d", i+1), "user with a wrong saved password", false)
		for range 270 {
			a.saslLogin(user, false)
			a.waitWithJitter(5 * time.Minute)
		}
	}
}

func (g *generator) addTelnetSession() {
	a := g.newActor("192.0.2.10", "postmaster with telnet", false)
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
	a := g.newActor("192.0.2.11", "verification callbacks", false)
	for range 200 {
		a.runSession(func() {
			if g.withPercentChance(25) {
				a.reject(replyUnknownUser)
			} else {
				a.logPostfix("smtpd", "%s: client=%s", a.nextQueueID(), a.client())
			}
		})
		a.waitWithJitter(6 * time.Minute)
	}
}

func (g *generator) addPartialLoadBalancer() {
	a := g.newActor("2001:db8:600d:1::1",
		"load balancer for a part of the mail, and of an attack from 08:00 to 09:30", false)
	// The load balancer carries about a tenth of all mail, even in small logs.
	share := max(1800, g.scaleToLogSize(3000))
	for range share {
		a.relayMessage(200, 100)
		if a.now > 8*time.Hour && a.now < 9*time.Hour+30*time.Minute {
			a.connect()
			for range 25 {
				a.reject(replyUnknownUser)
			}
			a.quit()
		}
		a.waitWithJitter(day / time.Duration(share) * 9 / 10)
	}
}

func (g *generator) addSenderWithoutPTR() {
	a := g.newActor("2001:db8:600d:2::1", "no reverse name, delivers", false)
	a.name = "unknown"
	for range 60 {
		a.logPostfix("smtpd", "warning: hostname mail.example.edu does not resolve to address %s: "+
			"Name or service not known", a.addr)
		a.runSession(func() { a.sendToRandomUser(false) })
		a.waitWithJitter(20 * time.Minute)
	}
}

// addOrdinarySender generates a typical sender, with a few messages per day and an occasional mistyped recipient.
func (g *generator) addOrdinarySender(i int) {
	addr := fmt.Sprintf("100.%d.%d.%d", 128+g.rnd.IntN(60), i>>8&0xff, i&0xff)
	if i%10 == 9 {
		n := 0x1000 + i
		addr = fmt.Sprintf("2001:db8:%x:%x::1", 0x600d+n>>16, n&0xffff)
	}

	a := g.newActor(addr, "ordinary sender", false)
	n := 1 + g.rnd.IntN(8)
	a.now = g.randomStart(12 * time.Hour)

	for range n {
		a.runSession(func() {
			if g.withPercentChance(3) {
				a.reject(replyUnknownUser)
			}
			if g.withPercentChance(10) {
				a.rejectUncounted(replyGreylisted)
				return
			}
			a.sendToRandomUser(false)
		})
		a.waitWithJitter(time.Hour)
	}
}

// addLoadBalancerOnly generates a log in which all traffic comes from the address of one load balancer.
func (g *generator) addLoadBalancerOnly() {
	a := g.newActor("192.0.2.20", "load balancer, everything comes through it", false)
	gap := day / time.Duration(g.opts.Lines) * 9
	for len(g.lines) < g.opts.Lines && a.now < day {
		a.runSession(func() { a.sendToRandomUser(false) })
		if a.now > time.Hour {
			a.connect()
			for range 4 {
				a.reject(replyUnknownUser)
			}
			a.quit()
		}
		a.waitWithJitter(gap)
	}
}
