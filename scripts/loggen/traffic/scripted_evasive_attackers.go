package traffic

import (
	"fmt"
	"time"
)

// This file generates scripted attackers that spread their guesses over time or over a network, or mix them with
// accepted mail. A "guess" is a recipient that does not exist, and a "dictionary" is a series of guesses.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it.

// addEvasiveAttackers generates attackers that try to evade common detection rules.
func (g *generator) addEvasiveAttackers() {
	g.addDoubleNameDictionary()
	g.addDictionaryFromSlash48()
	g.addDictionaryFromSlash56()
	g.addDictionaryFromSlash24()
	g.addNullSenderWithValidRecipient()
	g.addHarvester()
	g.addVRFYProber()
	g.addGreylistedDictionary()
	g.addNewsletterThenDictionary()
	g.addSprayingFromSlash24()
	g.addPipeliningClient()
	g.addUnnamedPasswordGuesser()
	g.addDictionaryWithValidRecipients()
	g.addDeferredRelayProber()
	g.addRelayProberDuringDomainMove()
}

// addDoubleNameDictionary adds a dictionary attack whose recipients differ only after a hyphen, like address
// extensions.
func (g *generator) addDoubleNameDictionary() {
	a := g.newAttacker("198.51.100.30", "dictionary of double names, one in ninety seconds")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 150 {
		a.runRejectedSession("s@example.com", fmt.Sprintf("anna-%d@example.org", i))
		a.waitWithJitter(90 * time.Second)
	}
}

func (g *generator) addDictionaryFromSlash48() {
	for i := range 150 {
		subnet := i * 0x183 // spreads the /64s over the whole /48
		addr := fmt.Sprintf("2001:db8:31:%x::1", subnet)
		a := g.newAttacker(addr, "two guesses from each of 150 /64s of a /48")
		a.now = 3*time.Hour + time.Duration(i)*20*time.Second
		a.guessInSeparateSessions(2, 5*time.Second)
	}
}

func (g *generator) addDictionaryFromSlash56() {
	for i := range 100 {
		a := g.newAttacker(fmt.Sprintf("2001:db8:32:11%02x::1", i), "one guess from each of 100 /64s of a /56")
		a.now = 5*time.Hour + time.Duration(i)*30*time.Second
		a.runUnknownUserSession()
	}
}

func (g *generator) addDictionaryFromSlash24() {
	for i := range 230 {
		a := g.newAttacker(fmt.Sprintf("198.18.254.%d", 1+i), "two guesses from each of 230 hosts of a /24")
		a.now = 6*time.Hour + g.uniformDuration(50*time.Minute)
		a.guessInSeparateSessions(2, 2*time.Minute)
	}
}

// addNullSenderWithValidRecipient adds an attacker that poses as a bounce, and guesses within a message that already
// has an accepted recipient.
func (g *generator) addNullSenderWithValidRecipient() {
	a := g.newAttacker("198.51.100.31", "null sender, one good recipient in front of guesses, two seconds apart")
	a.now = g.randomStart(4 * time.Hour)
	queueID := a.nextQueueID()
	a.logQueueEntry(queueID)
	for i := range 150 {
		a.rejectWithReply(queueID, replyNoSuchUser, "", fmt.Sprintf("g%d@example.org", i))
		a.wait(2 * time.Second)
	}
}

// addHarvester adds an attacker that tests recipients without sending any message.
func (g *generator) addHarvester() {
	a := g.newAttacker("198.51.100.32", "harvester: asks for one recipient in each connection, a fifth are there")
	a.now = g.randomStart(4 * time.Hour)
	for range 200 {
		a.verifyRecipient("s@example.com", g.withPercentChance(20))
		a.waitWithJitter(20 * time.Second)
	}
}

func (g *generator) addVRFYProber() {
	a := g.newAttacker("198.51.100.33", "asks with VRFY")
	a.now = g.randomStart(4 * time.Hour)
	a.runSession(func() {
		for i := range 19 {
			a.countSuspiciousLine()
			a.logPostfix("smtpd", "NOQUEUE: reject: VRFY from %s: 550 5.1.1 <v%d>: Recipient address rejected: "+
				"User unknown in local recipient table; to=<v%d> proto=SMTP helo=<h>", a.client(), i, i)
			a.wait(time.Second)
		}
	})
}

func (g *generator) addGreylistedDictionary() {
	a := g.newAttacker("198.51.100.34", "dictionary that obeys greylisting")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 40 {
		a.runGreylistedSession()
		a.waitWithJitter(2 * time.Minute)
		a.runRejectedSession("s@example.com", fmt.Sprintf("g%d@example.org", i))
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addNewsletterThenDictionary() {
	a := g.newAttacker("198.51.100.35", "newsletter to fifteen accounts of its own all morning, then a dictionary")
	for i := range 180 {
		a.runAcceptedSession("news@example.com", fmt.Sprintf("own%d@example.org", i%15))
		a.waitWithJitter(time.Minute)
	}
	a.wait(time.Hour)
	a.guessRecipients(1500, 2*time.Second)
}

func (g *generator) addSprayingFromSlash24() {
	for i := range 200 {
		addr := fmt.Sprintf("198.18.253.%d", 1+i)
		a := g.newAttacker(addr, "password spraying, three names from each of 200 hosts of a /24")
		a.now = 8*time.Hour + g.uniformDuration(50*time.Minute)
		for j := range 3 {
			a.saslLogin(7000+3*i+j, wrongPassword)
			a.waitWithJitter(2 * time.Minute)
		}
	}
}

func (g *generator) addPipeliningClient() {
	a := g.newAttacker("198.51.100.36", "pipelines its commands")
	a.now = g.randomStart(4 * time.Hour)
	for range 15 {
		a.countSuspiciousLine()
		a.connect()
		a.logPostfix("smtpd", "improper command pipelining after EHLO from %s: MAIL FROM:<s@example.com>\\r\\nRCPT "+
			"TO:<u1@example.org>\\r\\n", a.client())
		a.quit()
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addUnnamedPasswordGuesser() {
	a := g.newAttacker("198.51.100.37", "passwords every thirty seconds, names not in the log")
	a.now = g.randomStart(4 * time.Hour)
	for range 300 {
		a.saslLogin(unnamedUser, wrongPassword)
		a.waitWithJitter(30 * time.Second)
	}
}

func (g *generator) addDictionaryWithValidRecipients() {
	a := g.newAttacker("198.51.100.38", "one of twenty valid recipients per eight guesses")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 60 {
		a.guessInSeparateSessions(8, 5*time.Second)
		a.runAcceptedSession("s@example.com", fmt.Sprintf("u%d@example.org", i%20))
		a.waitWithJitter(5 * time.Second)
	}
}

// addDeferredRelayProber adds a relay prober whose attempts get a temporary error (454).
func (g *generator) addDeferredRelayProber() {
	a := g.newAttacker("198.51.100.39", "relay prober, another domain each time, refused for now")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 20 {
		a.runSession(func() {
			to := fmt.Sprintf("t%d@target%d.example", i, i)
			a.rejectWithReply("NOQUEUE", "454 4.7.1 <%s>: Relay access denied", "s@example.com", to)
		})
		a.waitWithJitter(5 * time.Minute)
	}
}

func (g *generator) addRelayProberDuringDomainMove() {
	a := g.newAttacker("198.51.100.40", "relay prober, while known senders are refused for another domain")
	a.now = 14 * time.Hour
	for i := range 20 {
		a.runSession(func() {
			a.rejectWithReply("NOQUEUE", replyRelayDeniedTo, "s@example.com", fmt.Sprintf("t%d@elsewhere.example", i))
		})
		a.waitWithJitter(time.Minute)
	}
}
