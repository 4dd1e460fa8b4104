package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// This file generates the attackers of the scripted log. A "dictionary" is a series of guessed recipients that do not
// exist, and a "trap" is a spamtrap address.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it.

// An attackScript describes one kind of attacker.
type attackScript struct {
	role string
	run  func(a *actor)
}

// attackScripts lists the scripted attacks. The attackers in a log use them in turn.
var attackScripts = []attackScript{
	{"dictionary, fast", func(a *actor) {
		for range 10 {
			a.runSession(func() {
				for range 10 {
					a.reject(replyUnknownUser)
				}
				a.logTooManyErrors()
			})
			a.waitWithJitter(3 * time.Second)
		}
	}},
	{"dictionary, one try in two minutes", func(a *actor) {
		a.guessInSeparateSessions(25, 2*time.Minute)
	}},
	{"dictionary, its repeated lines folded by syslog", func(a *actor) {
		for range 3 {
			a.host.Refused += 9 // the line stands for nine suspicious lines
			a.logPostfix("smtpd", "message repeated 9 times: [ NOQUEUE: reject: RCPT from %s: "+
				"550 5.1.1 <a@example.org>: Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<b@example.com> to=<a@example.org> proto=ESMTP helo=<h>]", a.client())
			a.waitWithJitter(10 * time.Second)
		}
	}},
	{"relay prober", func(a *actor) {
		for range 8 {
			a.runSession(func() { a.reject(replyRelayDenied) })
			a.waitWithJitter(time.Minute)
		}
	}},
	{"guesses passwords of a list of names", func(a *actor) {
		for i := range 30 {
			a.saslLogin(1+i*7, wrongPassword)
			a.waitWithJitter(20 * time.Second)
		}
	}},
	{"guesses passwords fast, names not in the log", func(a *actor) {
		for range 40 {
			a.saslLogin(unnamedUser, wrongPassword)
			a.wait(2 * time.Second)
		}
	}},
	{"talks first", func(a *actor) {
		for range 4 {
			a.countSuspiciousLine()
			a.logPostfix("postscreen", "PREGREET 11 after 0.07 from [%s]:%d: EHLO User\\r\\n",
				a.addr, 1024+a.gen.rnd.IntN(60000))
			a.waitWithJitter(5 * time.Minute)
		}
	}},
	{"web scanner", func(a *actor) {
		for range 15 {
			a.countSuspiciousLine()
			a.connect()
			a.logPostfix("smtpd", "warning: non-SMTP command from %s: GET / HTTP/1.1", a.client())
			a.quit()
			a.waitWithJitter(2 * time.Second)
		}
	}},
	{"spam, refused by the filter", func(a *actor) {
		for range 25 {
			a.countSuspiciousLine()
			a.logSpamRejection(a.nextQueueID(), "s@example.com", "u@example.org", "x")
			a.waitWithJitter(30 * time.Second)
		}
	}},
	{"dictionary, all of it accepted and bounced", func(a *actor) {
		for range 60 {
			a.runSession(a.sendAndBounce)
			a.waitWithJitter(4 * time.Second)
		}
	}},
	{"spam, thrown away behind the queue", func(a *actor) {
		for range 40 {
			a.countSuspiciousLine()
			a.runSession(func() { a.sendThroughFilter(filterReplySpam) })
			a.waitWithJitter(40 * time.Second)
		}
	}},
	{"spam, thrown away behind the queue, many at once", func(a *actor) {
		for range 150 {
			a.countSuspiciousLine()
			a.sendThroughFilter(filterReplySpam)
			a.waitWithJitter(300 * time.Millisecond)
		}
	}},
	{"writes to a trap, refused", func(a *actor) {
		a.runRejectedSession("s@example.com", "info@old.example.org")
	}},
	{"writes to a trap, accepted", func(a *actor) {
		a.runAcceptedSession("s@example.com", "HoneyPot+news@Example.Org")
	}},
	{"spammer, one valid recipient in twenty", func(a *actor) {
		for i := range 120 {
			if i%20 == 10 {
				a.sendBulkMessage()
			} else {
				a.reject(replyUnknownUser)
			}
			a.waitWithJitter(2 * time.Second)
		}
	}},
}

// addAttacker adds attacker number i, which runs the next of the attackScripts from its own address. Every eighth
// attacker uses IPv6.
func (g *generator) addAttacker(i int) {
	script := attackScripts[i%len(attackScripts)]

	// Put consecutive attackers into different /24s, so that they do not look like one network.
	addr := fmt.Sprintf("198.%d.%d.%d", 18+i%2, i/2%250, 1+i/500%250)
	if i%8 == 5 {
		addr = fmt.Sprintf("2001:db8:bad:%x::%x", i&0xffff, 1+g.rnd.IntN(0xffff))
	}

	a := g.newAttacker(addr, script.role)
	a.now = g.randomStart(2 * time.Hour)
	script.run(a)
}

// addOneOffAttackers generates the attackers that appear exactly once in each log.
func (g *generator) addOneOffAttackers() {
	g.addOneHitSpammers()
	g.addCompromisedSender()
	g.addSpammerWithOwnAccounts()
	g.addSpammerWithKnownRecipient()
	g.addSpammerWithTaggedRecipient()
	g.addSpammerWithValidRecipientFirst()
	g.addSinglePasswordGuesser()
	g.addSnowshoeAttack()
	g.addIPv6NetworkHopper()
	g.addIPv6AddressHopper()
}

// addOneHitSpammers adds two dictionary attacks that hit one valid recipient: one halfway through, and one at the
// start.
func (g *generator) addOneHitSpammers() {
	for i, validIndex := range []int{250, 0} {
		a := g.newAttacker(fmt.Sprintf("198.51.100.%d", 1+i), "spammer, one valid recipient among 500 unknown")
		a.now = g.randomStart(4 * time.Hour)
		for j := range 501 {
			if j == validIndex {
				a.sendToRandomUser()
			} else {
				a.reject(replyUnknownUser)
			}
			a.waitWithJitter(2 * time.Second)
		}
	}
}

func (g *generator) addCompromisedSender() {
	a := g.newAttacker("198.51.100.3", "compromised sender: mail in the morning, a dictionary in the afternoon")
	for range 20 {
		a.runSession(a.sendToRandomUser)
		a.waitWithJitter(20 * time.Minute)
	}
	a.wait(4 * time.Hour)
	a.guessRecipients(600, time.Second)
}

// addSpammerWithOwnAccounts adds a spammer that tries to lower its score by getting mail accepted hours before the
// attack.
func (g *generator) addSpammerWithOwnAccounts() {
	a := g.newAttacker("198.51.100.4", "spammer, 50 messages to accounts of its own, then a dictionary")
	a.now = g.randomStart(6 * time.Hour)
	for i := range 50 {
		a.runAcceptedSession("s@example.com", fmt.Sprintf("own%d@example.org", i))
		a.waitWithJitter(time.Minute)
	}
	a.wait(2 * time.Hour)
	a.guessRecipients(600, 2*time.Second)
}

// addSpammerWithKnownRecipient adds a spammer that tries to lower its score with one accepted message for each guess.
func (g *generator) addSpammerWithKnownRecipient() {
	a := g.newAttacker("198.51.100.5", "spammer, a message to the one address it knows for each guess")
	a.now = g.randomStart(4 * time.Hour)
	for range 300 {
		a.reject(replyUnknownUser)
		a.send("s@example.com", "u7@example.org")
		a.waitWithJitter(5 * time.Second)
	}
}

// addSpammerWithTaggedRecipient is like addSpammerWithKnownRecipient, but address extensions (u7+1, u7+2, ...) make the
// one valid mailbox look like many.
func (g *generator) addSpammerWithTaggedRecipient() {
	a := g.newAttacker("198.51.100.6", "spammer, the same with a tag of its own on each")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 300 {
		a.reject(replyUnknownUser)
		a.send("s@example.com", fmt.Sprintf("u7+%d@example.org", i))
		a.waitWithJitter(5 * time.Second)
	}
}

func (g *generator) addSpammerWithValidRecipientFirst() {
	a := g.newAttacker("198.51.100.8", "spammer, one good recipient in front of eighteen guesses in each message")
	a.now = g.randomStart(4 * time.Hour)
	for range 30 {
		queueID := a.nextQueueID()
		a.logQueueEntry(queueID)
		for range 18 {
			n := g.rnd.IntN(1e6)
			a.countSuspiciousLine()
			a.logPostfix("smtpd", "%s: reject: RCPT from %s: 550 5.1.1 <g%d@example.org>: Recipient address rejected: "+
				"User unknown in virtual mailbox table; from=<s@example.com> to=<g%d@example.org> proto=ESMTP helo=<h>",
				queueID, a.client(), n, n)
		}
		a.logPostfix("qmgr", "%s: from=<s@example.com>, size=2000, nrcpt=1 (queue active)", queueID)
		a.logSaved(queueID, "u7@example.org")
		a.logRemoved(queueID)
		a.waitWithJitter(10 * time.Second)
	}
}

func (g *generator) addSinglePasswordGuesser() {
	a := g.newAttacker("198.51.100.9", "guesses one password, every ten seconds")
	a.now = g.randomStart(4 * time.Hour)
	for range 100 {
		a.saslLogin(9, wrongPassword)
		a.waitWithJitter(10 * time.Second)
	}
}

// addSnowshoeAttack spreads a dictionary attack over a /24, so that no single host reaches the block threshold.
func (g *generator) addSnowshoeAttack() {
	start := g.randomStart(4 * time.Hour)
	for i := range 160 {
		a := g.newAttacker(fmt.Sprintf("198.18.255.%d", 1+i), "snowshoe, one of 160 hosts of a /24")
		a.now = start + g.uniformDuration(time.Hour)
		a.guessInSeparateSessions(4, 2*time.Minute)
	}
}

func (g *generator) addIPv6NetworkHopper() {
	start := g.randomStart(4 * time.Hour)
	for i := range 60 {
		subnet := i * 0x401 // spreads the /64s over the whole /48
		a := g.newAttacker(fmt.Sprintf("2001:db8:5:%x::1", subnet), "hops over the /64s of a /48")
		a.now = start + time.Duration(i)*30*time.Second
		a.guessInSeparateSessions(4, 5*time.Second)
	}
}

func (g *generator) addIPv6AddressHopper() {
	a := g.newAttacker("2001:db8:6:1::1", "hops over the addresses of a /64")
	a.now = g.randomStart(2 * time.Hour)
	for i := range 200 {
		b := a.addr.As16()
		b[14], b[15] = byte(i>>8), byte(i)
		a.addr = netip.AddrFrom16(b)
		a.reject(replyUnknownUser)
		a.waitWithJitter(5 * time.Second)
	}
}
