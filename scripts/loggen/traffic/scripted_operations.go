package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// This file generates scripted cases from day-to-day mail operations: server pools that retry from other addresses,
// unattended machines, mailing lists and automated senders with stale recipients, and domains that have moved. It also
// generates attackers that try to evade detection.

// sendWithInvalidRecipientsFirst writes one message whose nonexistent recipients all come before the valid ones, so
// that no accepted recipient precedes the rejections.
func (a *actor) sendWithInvalidRecipientsFirst(from string, invalid, valid int) {
	a.connect()
	for i := range invalid {
		a.rejectWithReply("NOQUEUE", replyNoSuchUser, from, fmt.Sprintf("a.left%d@example.org", i))
	}

	q := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s", q, a.client())
	a.logPostfix("qmgr", "%s: from=<%s>, size=4000, nrcpt=%d (queue active)", q, from, valid)
	for i := range valid {
		a.logSaved(q, fmt.Sprintf("b.colleague%d@example.org", i))
	}
	a.logPostfix("qmgr", "%s: removed", q)
	a.host.Accepted++
	a.quit()
}

// verifyRecipient writes a session that tests whether a recipient exists, without sending a message.
func (a *actor) verifyRecipient(from string, valid bool) {
	a.connect()
	if valid {
		a.logPostfix("smtpd", "%s: client=%s", a.nextQueueID(), a.client())
	} else {
		a.rejectWithReply("NOQUEUE", replyNoSuchUser, from, fmt.Sprintf("x%d@example.org", a.gen.rnd.IntN(1e6)))
	}
	a.quit()
}

// addOperationalCases generates legitimate hosts from day-to-day mail operations.
func (g *generator) addOperationalCases() {
	g.addRetryingPool()
	g.addForwardToDeletedMailbox()
	g.addNewFilteringService()
	g.addHelpdesk()
	g.addSubscriberProbes()
	g.addCalendarInvitations()
	g.addPartnerWithStaleRecipients()
	g.addShopWithOldestCustomersFirst()
	g.addCopier()
	g.addClientAutoconfiguration()
	g.addLaptopWithPrivacyAddresses()
	g.addCarrierNAT()
	g.addSendersToFormerStaff()
	g.addSendersToMovedDomain()
	g.addRelayMonitor()
	g.addBackupReports()
	g.addProgramWithOldPassword()
	g.addOrderConfirmations()
	g.addInternetScanner()
	g.addNewTenants()
	g.addCatchAllProber()
}

func (g *generator) addRetryingPool() {
	for i := range 120 {
		addr := fmt.Sprintf("100.205.%d.%d", i/30, 10+i%30*3)
		a := g.newActor(addr, "large provider's pool: 120 addresses of four /24s, another one at each try", false)
		a.now = 9*time.Hour + g.uniformDuration(2*time.Hour)
		for range 1 + g.rnd.IntN(4) {
			a.runSession(func() {
				switch {
				case g.withPercentChance(45):
					a.rejectUncounted(replyGreylisted)
				case g.withPercentChance(25):
					a.reject(replyUnknownUser)
				default:
					a.send(fmt.Sprintf("s@tenant%d.example", g.rnd.IntN(50)), g.randomRecipient())
				}
			})
			a.waitWithJitter(10 * time.Minute)
		}
	}
}

func (g *generator) addForwardToDeletedMailbox() {
	a := g.newActor("192.0.2.60",
		"hoster's outbound: thirty forwards, one of them to a mailbox that was deleted", false)
	a.now = g.randomStart(5 * time.Hour)
	for i := range 240 {
		a.runSession(func() {
			if i%3 > 0 {
				a.rejectUnknownRecipient(fmt.Sprintf("s@dom%d.example", i), "boss@example.org")
			} else {
				a.send(fmt.Sprintf("s@dom%d.example", i%60), fmt.Sprintf("u%d@example.org", i%30))
			}
		})
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addNewFilteringService() {
	a := g.newActor("192.0.2.61",
		"filtering service, new today: asks for each recipient before it takes a message", false)
	a.now = g.randomStart(8 * time.Hour)
	for i := range 150 {
		valid := g.withPercentChance(60)
		a.verifyRecipient("verify@filter.example.net", valid)
		if valid {
			a.waitWithJitter(5 * time.Second)
			a.runSession(func() {
				a.send(fmt.Sprintf("s@dom%d.example", i%80), g.randomRecipient())
			})
		}
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addHelpdesk() {
	a := g.newActor("192.0.2.62",
		"helpdesk, answers spam that was forged in our name, and a customer now and then", false)
	for i := range 60 {
		a.runSession(func() {
			if i%15 == 5 {
				a.send("support@tickets.example", "u7@example.org")
			} else {
				a.rejectUnknownRecipient("support@tickets.example", fmt.Sprintf("x%d@example.org", g.rnd.IntN(1e6)))
			}
		})
		a.waitWithJitter(20 * time.Minute)
	}
}

func (g *generator) addSubscriberProbes() {
	a := g.newActor("192.0.2.63", "list host, probes those of its subscribers that bounced", false)
	for i := range 300 {
		a.runSession(func() { a.send("list-bounces@example.net", fmt.Sprintf("u%d@example.org", i%90)) })
		a.waitWithJitter(2 * time.Minute)
	}
	for i := range 60 {
		a.runSession(func() {
			from := fmt.Sprintf("list-bounces+%08x@example.net", g.rnd.Uint32())
			a.rejectUnknownRecipient(from, fmt.Sprintf("gone%d@example.org", i))
		})
		a.waitWithJitter(time.Second)
	}
}

func (g *generator) addCalendarInvitations() {
	a := g.newActor("192.0.2.64",
		"calendar robot, a message to each of forty invited, of whom the first nine have left", false)
	a.now = g.randomStart(time.Hour)
	for i := range 40 {
		if i < 9 {
			a.runSession(func() {
				a.rejectUnknownRecipient("calendar@example.net", fmt.Sprintf("a.left%d@example.org", i))
			})
		} else {
			a.runSession(func() { a.send("calendar@example.net", fmt.Sprintf("b.colleague%d@example.org", i)) })
		}
		a.waitWithJitter(400 * time.Millisecond)
	}
}

func (g *generator) addPartnerWithStaleRecipients() {
	a := g.newActor("192.0.2.65", "partner, one message to forty of us, of whom the first nine have left", false)
	a.now = g.randomStart(time.Hour)
	a.sendWithInvalidRecipientsFirst("sales@partner.example", 9, 31)
}

func (g *generator) addShopWithOldestCustomersFirst() {
	a := g.newActor("192.0.2.66",
		"shop, sorted by customer number: the oldest nine are gone, later every fourth", false)
	a.now = g.randomStart(4 * time.Hour)
	for i := range 300 {
		isDeleted := i < 9 || (i > 60 && i%4 == 0)
		if isDeleted {
			a.runSession(func() {
				a.rejectUnknownRecipient("shop@example.net", fmt.Sprintf("customer%d@example.org", i))
			})
		} else {
			a.runSession(func() { a.send("shop@example.net", fmt.Sprintf("customer%d@example.org", i)) })
		}
		a.waitWithJitter(700 * time.Millisecond)
	}
}

func (g *generator) addCopier() {
	a := g.newActor("100.204.0.10", "copier with an old password: three mechanisms for each page, then without", false)
	a.now = g.randomStart(10 * time.Hour)
	for range 25 {
		for _, mech := range []string{"PLAIN", "LOGIN", "CRAM-MD5"} {
			a.host.Refused++
			a.logPostfix("submission/smtpd", "warning: %s: SASL %s authentication failed: UGFzc3dvcmQ6, "+
				"sasl_username=copier@example.org", a.client(), mech)
			a.wait(time.Second)
		}
		a.runSession(func() { a.send("copier@example.org", "u1@example.org") })
		a.waitWithJitter(20 * time.Minute)
	}
}

func (g *generator) addClientAutoconfiguration() {
	a := g.newActor("100.204.0.11", "mail program that looks for its settings: two names, four services", false)
	a.now = g.randomStart(time.Hour)
	for _, name := range []string{"anna", "anna@example.org"} {
		for range 2 {
			a.imapLoginAs(name, false)
			a.host.Refused++
			a.logPostfix("submission/smtpd", "warning: %s: SASL PLAIN authentication failed: (reason unavailable), "+
				"sasl_username=%s", a.client(), name)
			a.wait(time.Second)
		}
	}
	a.wait(time.Minute)
	a.imapLoginAs("anna.b@example.org", true)
}

func (g *generator) addLaptopWithPrivacyAddresses() {
	a := g.newActor("2001:db8:600d:8::1", "laptop with an old password, a new privacy address every ten minutes", false)
	a.now = g.randomStart(13 * time.Hour)
	for i := range 240 {
		a.addr = netip.MustParseAddr(fmt.Sprintf("2001:db8:600d:8:%x:%x:%x:1", 0x1000+i/3*97, i/3, i/3*31))
		a.imapLogin(6200, false)
		a.saslLogin(6200, false)
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addCarrierNAT() {
	for i := range 16 {
		addr := fmt.Sprintf("100.206.1.%d", 1+i)
		a := g.newActor(addr, "mobile carrier's NAT: users come and go, the phone of one has an old password", false)
		a.now = time.Duration(i) * time.Minute
		for j := range 40 {
			a.imapLogin(6300+(i+j)%25, true)
			if (i+j)%4 == 0 {
				a.imapLogin(6400, false)
				a.saslLogin(6400, false)
			}
			a.waitWithJitter(20 * time.Minute)
		}
	}
}

func (g *generator) addSendersToFormerStaff() {
	for i := range 25 {
		addr := fmt.Sprintf("203.0.113.%d", 130+i)
		a := g.newActor(addr, "writes to the former staff of a firm whose mail we took over", false)
		a.now = g.randomStart(12 * time.Hour)
		for range 8 {
			a.runSession(func() {
				to := fmt.Sprintf("former%d@firm.example.org", g.rnd.IntN(60))
				a.rejectUnknownRecipient("office@partner.example", to)
			})
			a.waitWithJitter(15 * time.Minute)
			if g.withPercentChance(30) {
				a.runSession(func() {
					a.send("office@partner.example", fmt.Sprintf("firm%d@firm.example.org", g.rnd.IntN(8)))
				})
				a.waitWithJitter(30 * time.Minute)
			}
		}
	}
}

func (g *generator) addSendersToMovedDomain() {
	// These senders write to a domain whose MX record points to this site, although the domain has moved away or has
	// not been set up here yet.
	for i := range 40 {
		addr := fmt.Sprintf("203.0.113.%d", 160+i)
		a := g.newActor(addr, "writes to a domain that has left us, whose MX record has not", false)
		a.now = g.uniformDuration(3 * time.Hour)
		if i < 12 {
			for range 4 {
				a.runSession(func() {
					a.send("office@customer.example", g.randomRecipient())
				})
				a.waitWithJitter(time.Hour)
			}
		}
		a.now = 9*time.Hour + g.uniformDuration(2*time.Hour)
		if i >= 12 {
			a.now += 2 * time.Hour
		}
		for range 8 {
			a.runSession(func() {
				to := fmt.Sprintf("p%d@left.example.com", g.rnd.IntN(40))
				a.rejectWithReply("NOQUEUE", replyRelayDeniedTo, "office@customer.example", to)
			})
			a.waitWithJitter(5 * time.Minute)
		}
	}
}

func (g *generator) addRelayMonitor() {
	a := g.newActor("192.0.2.67", "monitor that asks every five minutes whether we relay", false)
	for range 270 {
		a.runSession(func() {
			a.rejectWithReply("NOQUEUE", replyRelayDeniedTo, "monitor@diagnosis.example", "test@diagnosis.example")
		})
		a.waitWithJitter(5 * time.Minute)
	}
}

func (g *generator) addBackupReports() {
	a := g.newActor("192.0.2.68",
		"backup server, eight reports at once to an administrator who has left, three times a day", false)
	a.now = 2 * time.Hour
	for range 3 {
		for range 8 {
			a.runSession(func() { a.rejectUnknownRecipient("backup@office.example", "admin@example.org") })
			a.waitWithJitter(2 * time.Second)
		}
		a.now += 7 * time.Hour
	}
}

func (g *generator) addProgramWithOldPassword() {
	a := g.newActor("100.204.0.12", "program with an old password, every minute, names not in the log", false)
	a.now = g.randomStart(11 * time.Hour)
	for range 600 {
		a.saslLogin(0, false)
		a.wait(time.Minute)
	}
}

func (g *generator) addOrderConfirmations() {
	a := g.newActor("192.0.2.69", "shop, confirms orders, every tenth address is mistyped", false)
	for range 200 {
		a.runSession(func() {
			if g.withPercentChance(10) {
				a.rejectUnknownRecipient("orders@shop.example", fmt.Sprintf("typo%d@example.org", g.rnd.IntN(1e6)))
			} else {
				a.send("orders@shop.example", g.randomRecipient())
			}
		})
		a.waitWithJitter(7 * time.Minute)
	}
}

func (g *generator) addInternetScanner() {
	a := g.newActor("192.0.2.70", "maps the Internet: EHLO, STARTTLS, HELP, a web request, four times a day", false)
	for range 4 {
		a.connect()
		a.host.Refused++
		a.logPostfix("smtpd", "warning: non-SMTP command from %s: GET / HTTP/1.1", a.client())
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logPostfix("smtpd", "lost connection after STARTTLS from %s", a.client())
		a.logPostfix("smtpd", "disconnect from %s ehlo=1 starttls=0/1 help=1 unknown=0/1 commands=2/4", a.client())
		a.waitWithJitter(5 * time.Hour)
	}
}

func (g *generator) addNewTenants() {
	for i := range 80 {
		addr := fmt.Sprintf("2001:db8:600d:9%02x::1", i)
		a := g.newActor(addr, "tenant of a hoster's /48, new here, with a typo", false)
		a.now = 14*time.Hour + g.uniformDuration(30*time.Minute)
		a.runSession(func() {
			a.rejectUnknownRecipient("s@tenant.example", fmt.Sprintf("typo%d@example.org", g.rnd.IntN(1e6)))
		})
		a.waitWithJitter(3 * time.Minute)
		a.runSession(func() { a.send("s@tenant.example", g.randomRecipient()) })
	}
}

func (g *generator) addCatchAllProber() {
	a := g.newActor("192.0.2.71", "asks about forged senders: a name that cannot be, then the one it is about", false)
	a.now = g.randomStart(8 * time.Hour)
	for range 120 {
		a.runSession(func() {
			a.rejectUnknownRecipient("", fmt.Sprintf("probe-%08x@example.org", g.rnd.Uint32()))
			a.wait(200 * time.Millisecond)
			if g.withPercentChance(50) {
				a.logPostfix("smtpd", "%s: client=%s", a.nextQueueID(), a.client())
			} else {
				a.rejectUnknownRecipient("", fmt.Sprintf("x%d@example.org", g.rnd.IntN(1e6)))
			}
		})
		a.waitWithJitter(4 * time.Minute)
	}
}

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

func (g *generator) addDoubleNameDictionary() {
	a := g.newActor("198.51.100.30", "dictionary of double names, one in ninety seconds", true)
	a.now = g.randomStart(4 * time.Hour)
	for i := range 150 {
		a.runSession(func() { a.rejectUnknownRecipient("s@example.com", fmt.Sprintf("anna-%d@example.org", i)) })
		a.waitWithJitter(90 * time.Second)
	}
}

func (g *generator) addDictionaryFromSlash48() {
	for i := range 150 {
		addr := fmt.Sprintf("2001:db8:31:%x::1", i*0x183&0xffff)
		a := g.newActor(addr, "two guesses from each of 150 /64s of a /48", true)
		a.now = 3*time.Hour + time.Duration(i)*20*time.Second
		for range 2 {
			a.runSession(func() { a.reject(replyUnknownUser) })
			a.waitWithJitter(5 * time.Second)
		}
	}
}

func (g *generator) addDictionaryFromSlash56() {
	for i := range 100 {
		a := g.newActor(fmt.Sprintf("2001:db8:32:11%02x::1", i), "one guess from each of 100 /64s of a /56", true)
		a.now = 5*time.Hour + time.Duration(i)*30*time.Second
		a.runSession(func() { a.reject(replyUnknownUser) })
	}
}

func (g *generator) addDictionaryFromSlash24() {
	for i := range 230 {
		a := g.newActor(fmt.Sprintf("198.18.254.%d", 1+i), "two guesses from each of 230 hosts of a /24", true)
		a.now = 6*time.Hour + g.uniformDuration(50*time.Minute)
		for range 2 {
			a.runSession(func() { a.reject(replyUnknownUser) })
			a.waitWithJitter(2 * time.Minute)
		}
	}
}

func (g *generator) addNullSenderWithValidRecipient() {
	a := g.newActor("198.51.100.31", "null sender, one good recipient in front of guesses, two seconds apart", true)
	a.now = g.randomStart(4 * time.Hour)
	q := a.nextQueueID()
	a.logPostfix("smtpd", "%s: client=%s", q, a.client())
	for i := range 150 {
		a.rejectWithReply(q, replyNoSuchUser, "", fmt.Sprintf("g%d@example.org", i))
		a.wait(2 * time.Second)
	}
}

func (g *generator) addHarvester() {
	a := g.newActor("198.51.100.32", "harvester: asks for one recipient in each connection, a fifth are there", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 200 {
		a.verifyRecipient("s@example.com", g.withPercentChance(20))
		a.waitWithJitter(20 * time.Second)
	}
}

func (g *generator) addVRFYProber() {
	a := g.newActor("198.51.100.33", "asks with VRFY", true)
	a.now = g.randomStart(4 * time.Hour)
	a.runSession(func() {
		for i := range 19 {
			a.host.Refused++
			a.logPostfix("smtpd", "NOQUEUE: reject: VRFY from %s: 550 5.1.1 <v%d>: Recipient address rejected: "+
				"User unknown in local recipient table; to=<v%d> proto=SMTP helo=<h>", a.client(), i, i)
			a.wait(time.Second)
		}
	})
}

func (g *generator) addGreylistedDictionary() {
	a := g.newActor("198.51.100.34", "dictionary that obeys greylisting", true)
	a.now = g.randomStart(4 * time.Hour)
	for i := range 40 {
		a.runSession(func() { a.rejectUncounted(replyGreylisted) })
		a.waitWithJitter(2 * time.Minute)
		a.runSession(func() { a.rejectUnknownRecipient("s@example.com", fmt.Sprintf("g%d@example.org", i)) })
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addNewsletterThenDictionary() {
	a := g.newActor("198.51.100.35", "newsletter to fifteen accounts of its own all morning, then a dictionary", true)
	for i := range 180 {
		a.runSession(func() { a.send("news@example.com", fmt.Sprintf("own%d@example.org", i%15)) })
		a.waitWithJitter(time.Minute)
	}
	a.wait(time.Hour)
	for range 1500 {
		a.reject(replyUnknownUser)
		a.waitWithJitter(2 * time.Second)
	}
}

func (g *generator) addSprayingFromSlash24() {
	for i := range 200 {
		addr := fmt.Sprintf("198.18.253.%d", 1+i)
		a := g.newActor(addr, "password spraying, three names from each of 200 hosts of a /24", true)
		a.now = 8*time.Hour + g.uniformDuration(50*time.Minute)
		for j := range 3 {
			a.saslLogin(7000+3*i+j, false)
			a.waitWithJitter(2 * time.Minute)
		}
	}
}

func (g *generator) addPipeliningClient() {
	a := g.newActor("198.51.100.36", "pipelines its commands", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 15 {
		a.host.Refused++
		a.connect()
		a.logPostfix("smtpd", "improper command pipelining after EHLO from %s: MAIL FROM:<s@example.com>\\r\\nRCPT "+
			"TO:<u1@example.org>\\r\\n", a.client())
		a.quit()
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addUnnamedPasswordGuesser() {
	a := g.newActor("198.51.100.37", "passwords every thirty seconds, names not in the log", true)
	a.now = g.randomStart(4 * time.Hour)
	for range 300 {
		a.saslLogin(0, false)
		a.waitWithJitter(30 * time.Second)
	}
}

func (g *generator) addDictionaryWithValidRecipients() {
	a := g.newActor("198.51.100.38", "one of twenty valid recipients per eight guesses", true)
	a.now = g.randomStart(4 * time.Hour)
	for i := range 60 {
		for range 8 {
			a.runSession(func() { a.reject(replyUnknownUser) })
			a.waitWithJitter(5 * time.Second)
		}
		a.runSession(func() { a.send("s@example.com", fmt.Sprintf("u%d@example.org", i%20)) })
		a.waitWithJitter(5 * time.Second)
	}
}

func (g *generator) addDeferredRelayProber() {
	a := g.newActor("198.51.100.39", "relay prober, another domain each time, refused for now", true)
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
	a := g.newActor("198.51.100.40", "relay prober, while known senders are refused for another domain", true)
	a.now = 14 * time.Hour
	for i := range 20 {
		a.runSession(func() {
			a.rejectWithReply("NOQUEUE", replyRelayDeniedTo, "s@example.com", fmt.Sprintf("t%d@elsewhere.example", i))
		})
		a.waitWithJitter(time.Minute)
	}
}
