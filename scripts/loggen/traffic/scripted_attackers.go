package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// An attackScript describes one kind of attacker.
type attackScript struct {
	role string
	run  func(m *generator, w *actor)
}

// attackScripts lists the scripted attacks. The attackers in a log use them in turn.
var attackScripts = []attackScript{
	{"dictionary, fast", func(m *generator, w *actor) {
		for range 10 {
			w.runSession(func() {
				for range 10 {
					w.reject(replyUnknownUser)
				}
				w.logPostfix("smtpd", "too many errors after RCPT from %s", w.client())
			})
			w.waitWithJitter(3 * time.Second)
		}
	}},
	{"dictionary, one try in two minutes", func(m *generator, w *actor) {
		for range 25 {
			w.runSession(func() { w.reject(replyUnknownUser) })
			w.waitWithJitter(2 * time.Minute)
		}
	}},
	{"dictionary, its repeated lines folded by syslog", func(m *generator, w *actor) {
		for range 3 {
			w.host.Refused += 9
			w.logPostfix("smtpd", "message repeated 9 times: [ NOQUEUE: reject: RCPT from %s: 550 5.1.1 <a@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<b@example.com> to=<a@example.org> proto=ESMTP helo=<h>]", w.client())
			w.waitWithJitter(10 * time.Second)
		}
	}},
	{"relay prober", func(m *generator, w *actor) {
		for range 8 {
			w.runSession(func() { w.reject(replyRelayDenied) })
			w.waitWithJitter(time.Minute)
		}
	}},
	{"guesses passwords of a list of names", func(m *generator, w *actor) {
		for i := range 30 {
			w.saslLogin(1+i*7, false)
			w.waitWithJitter(20 * time.Second)
		}
	}},
	{"guesses passwords fast, names not in the log", func(m *generator, w *actor) {
		for range 40 {
			w.saslLogin(0, false)
			w.wait(2 * time.Second)
		}
	}},
	{"talks first", func(m *generator, w *actor) {
		for range 4 {
			w.host.Refused++
			w.logPostfix("postscreen", "PREGREET 11 after 0.07 from [%s]:%d: EHLO User\\r\\n", w.addr, 1024+m.rnd.IntN(60000))
			w.waitWithJitter(5 * time.Minute)
		}
	}},
	{"web scanner", func(m *generator, w *actor) {
		for range 15 {
			w.host.Refused++
			w.connect()
			w.logPostfix("smtpd", "warning: non-SMTP command from %s: GET / HTTP/1.1", w.client())
			w.quit()
			w.waitWithJitter(2 * time.Second)
		}
	}},
	{"spam, refused by the filter", func(m *generator, w *actor) {
		for range 25 {
			w.host.Refused++
			w.logPostfix("cleanup", "%s: milter-reject: END-OF-MESSAGE from %s: 5.7.1 Spam message rejected; from=<s@example.com> to=<u@example.org> proto=ESMTP helo=<x>", w.nextQueueID(), w.client())
			w.waitWithJitter(30 * time.Second)
		}
	}},
	{"dictionary, all of it accepted and bounced", func(m *generator, w *actor) {
		for range 60 {
			w.runSession(w.sendAndBounce)
			w.waitWithJitter(4 * time.Second)
		}
	}},
	{"spam, thrown away behind the queue", func(m *generator, w *actor) {
		for range 40 {
			w.host.Refused++
			w.runSession(func() { w.sendThroughFilter(filterReplySpam) })
			w.waitWithJitter(40 * time.Second)
		}
	}},
	{"spam, thrown away behind the queue, many at once", func(m *generator, w *actor) {
		for range 150 {
			w.host.Refused++
			w.sendThroughFilter(filterReplySpam)
			w.waitWithJitter(300 * time.Millisecond)
		}
	}},
	{"writes to a trap, refused", func(m *generator, w *actor) {
		w.runSession(func() { w.rejectUnknownRecipient("s@example.com", "info@old.example.org") })
	}},
	{"writes to a trap, accepted", func(m *generator, w *actor) {
		w.runSession(func() { w.send("s@example.com", "HoneyPot+news@Example.Org") })
	}},
	{"spammer, one valid recipient in twenty", func(m *generator, w *actor) {
		for i := range 120 {
			if i%20 == 10 {
				w.sendToRandomUser(true)
			} else {
				w.reject(replyUnknownUser)
			}
			w.waitWithJitter(2 * time.Second)
		}
	}},
}

func (g *generator) addAttacker(i int) {
	k := attackScripts[i%len(attackScripts)]
	addr := fmt.Sprintf("198.%d.%d.%d", 18+i%2, i/2%250, 1+i/500%250)
	if i%8 == 5 {
		addr = fmt.Sprintf("2001:db8:bad:%x::%x", i&0xffff, 1+g.rnd.IntN(0xffff))
	}
	a := g.newActor(addr, k.role, true)
	a.now = g.randomStart(2 * time.Hour)
	k.run(g, a)
}

// addOneOffAttackers generates the attackers that appear exactly once in each log.
func (g *generator) addOneOffAttackers() {
	for i, first := range []int{250, 0} {
		a := g.newActor(fmt.Sprintf("198.51.100.%d", 1+i), "spammer, one valid recipient among 500 unknown", true)
		a.now = g.randomStart(4 * time.Hour)
		for j := range 501 {
			if j == first {
				a.sendToRandomUser(false)
			} else {
				a.reject(replyUnknownUser)
			}
			a.waitWithJitter(2 * time.Second)
		}
	}
	a := g.newActor("198.51.100.3", "compromised sender: mail in the morning, a dictionary in the afternoon", true)
	for range 20 {
		a.runSession(func() { a.sendToRandomUser(false) })
		a.waitWithJitter(20 * time.Minute)
	}
	a.wait(4 * time.Hour)
	for range 600 {
		a.reject(replyUnknownUser)
		a.waitWithJitter(time.Second)
	}
	// The next spammers try to lower their score by getting mail accepted, either hours before the attack or by sending
	// one message to a valid address for each guessed recipient.
	a = g.newActor("198.51.100.4", "spammer, 50 messages to accounts of its own, then a dictionary", true)
	a.now = g.randomStart(6 * time.Hour)
	for i := range 50 {
		a.runSession(func() { a.send("s@example.com", fmt.Sprintf("own%d@example.org", i)) })
		a.waitWithJitter(time.Minute)
	}
	a.wait(2 * time.Hour)
	for range 600 {
		a.reject(replyUnknownUser)
		a.waitWithJitter(2 * time.Second)
	}
	a = g.newActor("198.51.100.5", "spammer, a message to the one address it knows for each guess", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 300 {
		a.reject(replyUnknownUser)
		a.send("s@example.com", "u7@example.org")
		a.waitWithJitter(5 * time.Second)
	}
	a = g.newActor("198.51.100.6", "spammer, the same with a tag of its own on each", true)
	a.now = g.randomStart(4 * time.Hour)
	for i := range 300 {
		a.reject(replyUnknownUser)
		a.send("s@example.com", fmt.Sprintf("u7+%d@example.org", i))
		a.waitWithJitter(5 * time.Second)
	}
	a = g.newActor("198.51.100.8", "spammer, one good recipient in front of eighteen guesses in each message", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 30 {
		q := a.nextQueueID()
		a.logPostfix("smtpd", "%s: client=%s", q, a.client())
		for range 18 {
			n := g.rnd.IntN(1e6)
			a.host.Refused++
			a.logPostfix("smtpd", "%s: reject: RCPT from %s: 550 5.1.1 <g%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<g%d@example.org> proto=ESMTP helo=<h>", q, a.client(), n, n)
		}
		a.logPostfix("qmgr", "%s: from=<s@example.com>, size=2000, nrcpt=1 (queue active)", q)
		a.logPostfix("lmtp", "%s: to=<u7@example.org>, relay=mx1[private/dovecot-lmtp], delay=0.1, dsn=2.0.0, status=sent (250 2.0.0 Saved)", q)
		a.logPostfix("qmgr", "%s: removed", q)
		a.waitWithJitter(10 * time.Second)
	}
	a = g.newActor("198.51.100.9", "guesses one password, every ten seconds", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 100 {
		a.saslLogin(9, false)
		a.waitWithJitter(10 * time.Second)
	}
	// Add a snowshoe attack, in which no single host reaches the block threshold.
	start := g.randomStart(4 * time.Hour)
	for i := range 160 {
		a := g.newActor(fmt.Sprintf("198.18.255.%d", 1+i), "snowshoe, one of 160 hosts of a /24", true)
		a.now = start + time.Duration(g.rnd.Int64N(int64(time.Hour)))
		for range 4 {
			a.runSession(func() { a.reject(replyUnknownUser) })
			a.waitWithJitter(2 * time.Minute)
		}
	}
	start = g.randomStart(4 * time.Hour)
	for i := range 60 {
		a := g.newActor(fmt.Sprintf("2001:db8:5:%x::1", i*0x401&0xffff), "hops over the /64s of a /48", true)
		a.now = start + time.Duration(i)*30*time.Second
		for range 4 {
			a.runSession(func() { a.reject(replyUnknownUser) })
			a.waitWithJitter(5 * time.Second)
		}
	}
	a = g.newActor("2001:db8:6:1::1", "hops over the addresses of a /64", true)
	a.now = g.randomStart(2 * time.Hour)
	for i := range 200 {
		b := a.addr.As16()
		b[14], b[15] = byte(i>>8), byte(i)
		a.addr = netip.AddrFrom16(b)
		a.reject(replyUnknownUser)
		a.waitWithJitter(5 * time.Second)
	}
}
