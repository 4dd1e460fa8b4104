package traffic

import (
	"fmt"
	"time"
)

// scale reduces the message count n of a large legitimate host for logs of fewer than 100,000 lines.
func (g *generator) scale(n int) int { return min(n, n*g.opts.Lines/100_000) }

// addSuspiciousLegitimateHosts generates legitimate hosts whose behavior resembles an attack.
func (g *generator) addSuspiciousLegitimateHosts() {
	a := g.newActor("192.0.2.1", "mailing-list host, 3% stale recipients", false)
	for n, gap := g.scale(1500), day/time.Duration(g.scale(1500)+1)*4/5; n > 0; {
		a.session(func() {
			for range min(n, 5) {
				n--
				if g.withPercent(3) {
					a.reject(replyUnknownUser)
				} else {
					a.sendRandom(true)
				}
				a.wait(gap)
			}
		})
	}

	a = g.newActor("192.0.2.2", "forwarder, a fifth of it spam or of dead senders", false)
	for range g.scale(500) {
		a.session(func() {
			switch {
			case g.withPercent(12):
				a.host.Rejected++
				a.logPostfix("cleanup", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; from=<s@example.com> to=<u@example.org> proto=ESMTP helo=<%s>", a.nextQueueID(), a.client(), a.name)
			case g.withPercent(8):
				a.reject(replyUnknownSenderDomain)
			default:
				a.sendRandom(false)
			}
		})
		a.waitAbout(150 * time.Second)
	}

	a = g.newActor("192.0.2.206", "alumni forwarder, more than half of it spam that is thrown away behind the queue", false)
	for range g.scale(300) {
		switch {
		case g.withPercent(60):
			a.host.Rejected++
			a.session(func() { a.sendThroughFilter(filterSpam) })
		default:
			a.host.Accepted++
			a.session(func() { a.sendThroughFilter(filterAccepted) })
		}
		a.waitAbout(3 * time.Minute)
	}

	a = g.newActor("192.0.2.208", "mailing-list host, a tenth of whose recipients are bounced after they were accepted", false)
	for range g.scale(400) {
		a.session(func() {
			if g.withPercent(10) {
				a.sendAndBounce()
			} else {
				a.sendRandom(false)
			}
		})
		a.waitAbout(2 * time.Minute)
	}

	a = g.newActor("192.0.2.207", "sends programs, all of which are thrown away behind the queue", false)
	for range g.scale(60) {
		a.host.Rejected++
		a.session(func() { a.sendThroughFilter(filterBanned) })
		a.waitAbout(10 * time.Minute)
	}

	for i := range 4 {
		a = g.newActor(fmt.Sprintf("203.0.113.%d", 10+i), "ESP, one of its four addresses", false)
		for range g.scale(300) {
			a.session(func() {
				if g.withPercent(2) {
					a.reject(replyUnknownUser)
				}
				a.sendRandom(true)
			})
			if g.withPercent(1) {
				a.host.Rejected++
				a.logPostfix("smtpd", "warning: Connection rate limit exceeded: 61 from %s for service smtp", a.client())
			}
			a.waitAbout(4 * time.Minute)
		}
	}

	a = g.newActor("192.0.2.3", "monitor, connects and quits every 10 s", false)
	for range g.scale(2500) {
		a.connect()
		a.logPostfix("smtpd", "lost connection after CONNECT from %s", a.client())
		a.logPostfix("smtpd", "disconnect from %s commands=0/0", a.client())
		a.wait(10 * time.Second)
	}

	a = g.newActor("192.0.2.4", "obeys greylisting", false)
	for range 150 {
		a.session(func() { a.rejectUncounted(replyGreylisted) })
		a.waitAbout(6 * time.Minute)
		a.session(func() { a.sendRandom(false) })
		a.waitAbout(3 * time.Minute)
	}

	a = g.newActor("192.0.2.5", "TLS fails, then it delivers in clear", false)
	for range 120 {
		a.connect()
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logPostfix("smtpd", "lost connection after STARTTLS from %s", a.client())
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 starttls=0/1 commands=1/2", a.client())
		a.wait(time.Second)
		a.session(func() { a.sendRandom(false) })
		a.waitAbout(10 * time.Minute)
	}

	a = g.newActor("192.0.2.6", "backup MX, relays others' dictionary attack", false)
	for i := range 500 {
		a.session(func() {
			if i >= 200 && g.withPercent(45) {
				a.reject(replyUnknownUser)
				return
			}
			a.sendRandom(true)
		})
		a.waitAbout(2 * time.Minute)
	}

	a = g.newActor("192.0.2.7", "NAT of an office, one infected PC", false)
	for i := range 400 {
		a.saslLogin(1+i%40, true)
		a.waitAbout(40 * time.Second)
	}
	for i := range 300 {
		a.saslLogin(1000+i, false)
		if i%4 == 0 {
			a.saslLogin(1+i%40, true)
		}
		a.waitAbout(30 * time.Second)
	}

	a = g.newActor("192.0.2.8", "newsletter, 40% of the second issue to dead addresses", false)
	a.wait(10 * time.Hour)
	for range g.scale(3000) {
		a.sendRandom(true)
		a.wait(time.Second)
	}
	a.wait(3 * time.Hour)
	for i := range g.scale(2000) * 10 / 6 {
		if g.withPercent(40) {
			a.reject(replyUnknownUser)
		} else {
			a.sendRandom(true)
		}
		if i%100 == 99 {
			a.host.Rejected++
			a.logPostfix("smtpd", "too many errors after RCPT from %s", a.client())
		}
		a.wait(time.Second)
	}

	a = g.newActor("192.0.2.12", "newsletter nobody has heard of, 40% of it to dead addresses", false)
	a.now = g.randomStart(4 * time.Hour)
	for i, n := 0, min(5000, g.opts.Lines/50); i < n; { // reaches 5000 in a log of 250,000 lines
		if g.withPercent(40) {
			a.reject(replyUnknownUser)
		} else {
			a.send("news@example.net", fmt.Sprintf("reader%d@example.org", i))
			i++
		}
		a.wait(time.Second)
	}

	a = g.newActor("192.0.2.13", "backup MX after an outage of ours: half of what it brings is others' dictionary attack", false)
	a.now = g.randomStart(4 * time.Hour)
	for range g.scale(800) {
		if g.withPercent(50) {
			a.reject(replyUnknownUser)
		} else {
			a.send(fmt.Sprintf("s%d@example.com", g.rnd.IntN(1e6)), fmt.Sprintf("u%d@example.org", g.rnd.IntN(300)))
		}
		a.waitAbout(500 * time.Millisecond)
	}

	a = g.newActor("192.0.2.14", "list host whom somebody gave a trap to", false)
	for i := range 300 {
		a.send("list@example.net", fmt.Sprintf("u%d@example.org", g.rnd.IntN(300)))
		if i == 250 {
			a.send("list@example.net", "honeypot@example.org")
			a.rejectUnknown("list@example.net", "info@old.example.org")
		}
		a.waitAbout(2 * time.Minute)
	}

	a = g.newActor("192.0.2.15", "bounces what a trap is said to have sent", false)
	a.now = g.randomStart(2 * time.Hour)
	for range 5 {
		a.session(func() { a.send("", "honeypot@example.org") })
		a.session(func() { a.rejectUnknown("", "info@old.example.org") })
		a.waitAbout(10 * time.Minute)
	}

	a = g.newActor("192.0.2.16", "asks whether a trap exists that wrote to it", false)
	a.now = g.randomStart(2 * time.Hour)
	for _, s := range []string{"", "double-bounce@mail.example.net", "postmaster@example.net"} {
		a.session(func() { a.rejectUnknown(s, "info@old.example.org") })
		a.waitAbout(time.Minute)
	}

	a = g.newActor("192.0.2.17", "comes back every 5 s while it is greylisted", false)
	a.now = g.randomStart(3 * time.Hour)
	for range 3 {
		for range 60 {
			a.session(func() { a.rejectUncounted(replyGreylisted) })
			a.waitAbout(5 * time.Second)
		}
		a.session(func() { a.sendRandom(false) })
	}

	a = g.newActor("100.200.1.9", "user of ours who writes to a trap", false)
	a.now = g.randomStart(time.Hour)
	q := a.nextQueueID()
	a.logPostfix("submission/smtpd", "%s: client=%s, sasl_method=PLAIN, sasl_username=alice@example.org", q, a.client())
	a.logPostfix("qmgr", "%s: from=<alice@example.org>, size=900, nrcpt=1 (queue active)", q)
	a.logPostfix("lmtp", "%s: to=<honeypot@example.org>, relay=mx1[private/dovecot-lmtp], delay=0.1, dsn=2.0.0, status=sent (250 2.0.0 Saved)", q)
	a.host.Accepted++

	for i, user := range []int{77, 0} {
		a = g.newActor(fmt.Sprintf("100.200.1.%d", i+1), "user with a wrong saved password", false)
		for range 270 {
			a.saslLogin(user, false)
			a.waitAbout(5 * time.Minute)
		}
	}

	a = g.newActor("192.0.2.10", "postmaster with telnet", false)
	a.wait(9 * time.Hour)
	a.session(func() {
		a.host.Rejected += 2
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

	a = g.newActor("192.0.2.11", "verification callbacks", false)
	for range 200 {
		a.session(func() {
			if g.withPercent(25) {
				a.reject(replyUnknownUser)
			} else {
				a.logPostfix("smtpd", "%s: client=%s", a.nextQueueID(), a.client())
			}
		})
		a.waitAbout(6 * time.Minute)
	}

	a = g.newActor("2001:db8:600d:1::1", "load balancer for a part of the mail, and of an attack from 08:00 to 09:30", false)
	share := max(1800, g.scale(3000)) // a tenth of all mail, even in small logs
	for range share {
		a.relayMessage(200, 100)
		if a.now > 8*time.Hour && a.now < 9*time.Hour+30*time.Minute {
			a.connect()
			for range 25 {
				a.reject(replyUnknownUser)
			}
			a.quit()
		}
		a.waitAbout(day / time.Duration(share) * 9 / 10)
	}

	a = g.newActor("2001:db8:600d:2::1", "no reverse name, delivers", false)
	a.name = "unknown"
	for range 60 {
		a.logPostfix("smtpd", "warning: hostname mail.example.edu does not resolve to address %s: Name or service not known", a.addr)
		a.session(func() { a.sendRandom(false) })
		a.waitAbout(20 * time.Minute)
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
		a.session(func() {
			if g.withPercent(3) {
				a.reject(replyUnknownUser)
			}
			if g.withPercent(10) {
				a.rejectUncounted(replyGreylisted)
				return
			}
			a.sendRandom(false)
		})
		a.waitAbout(time.Hour)
	}
}

// addLoadBalancerOnly generates a log in which all traffic comes from the address of one load balancer.
func (g *generator) addLoadBalancerOnly() {
	a := g.newActor("192.0.2.20", "load balancer, everything comes through it", false)
	gap := day / time.Duration(g.opts.Lines) * 9
	for len(g.lines) < g.opts.Lines && a.now < day {
		a.session(func() { a.sendRandom(false) })
		if a.now > time.Hour {
			a.connect()
			for range 4 {
				a.reject(replyUnknownUser)
			}
			a.quit()
		}
		a.waitAbout(gap)
	}
}
