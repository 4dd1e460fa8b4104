package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// This file generates scripted cases from day-to-day mail operations: server pools that retry from other addresses,
// unattended machines, mailing lists and automated senders with stale recipients, and domains that have moved.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it. A login names its user by a number: 7 is user7@example.org.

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
		a := g.newLegitimateHost(addr, "large provider's pool: 120 addresses of four /24s, another one at each try")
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
	a := g.newLegitimateHost("192.0.2.60",
		"hoster's outbound: thirty forwards, one of them to a mailbox that was deleted")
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
	a := g.newLegitimateHost("192.0.2.61",
		"filtering service, new today: asks for each recipient before it takes a message")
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

// verifyRecipient writes a session that tests whether a recipient exists, without sending a message.
func (a *actor) verifyRecipient(from string, valid bool) {
	a.connect()
	if valid {
		a.logQueueEntry(a.nextQueueID())
	} else {
		a.rejectWithReply("NOQUEUE", replyNoSuchUser, from, fmt.Sprintf("x%d@example.org", a.gen.rnd.IntN(1e6)))
	}
	a.quit()
}

// addHelpdesk adds a ticket system that replies to spam. Most replies go to senders that were forged in the site's
// domain.
func (g *generator) addHelpdesk() {
	a := g.newLegitimateHost("192.0.2.62",
		"helpdesk, answers spam that was forged in our name, and a customer now and then")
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
	a := g.newLegitimateHost("192.0.2.63", "list host, probes those of its subscribers that bounced")
	for i := range 300 {
		a.runAcceptedSession("list-bounces@example.net", fmt.Sprintf("u%d@example.org", i%90))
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
	a := g.newLegitimateHost("192.0.2.64",
		"calendar robot, a message to each of forty invited, of whom the first nine have left")
	a.now = g.randomStart(time.Hour)
	for i := range 40 {
		if i < 9 {
			a.runRejectedSession("calendar@example.net", fmt.Sprintf("a.left%d@example.org", i))
		} else {
			a.runAcceptedSession("calendar@example.net", fmt.Sprintf("b.colleague%d@example.org", i))
		}
		a.waitWithJitter(400 * time.Millisecond)
	}
}

func (g *generator) addPartnerWithStaleRecipients() {
	a := g.newLegitimateHost("192.0.2.65", "partner, one message to forty of us, of whom the first nine have left")
	a.now = g.randomStart(time.Hour)
	const invalid, valid = 9, 31
	a.sendWithInvalidRecipientsFirst("sales@partner.example", invalid, valid)
}

// sendWithInvalidRecipientsFirst writes one message whose nonexistent recipients all come before the valid ones, so
// that no accepted recipient precedes the rejections.
func (a *actor) sendWithInvalidRecipientsFirst(from string, invalid, valid int) {
	a.connect()
	for i := range invalid {
		a.rejectWithReply("NOQUEUE", replyNoSuchUser, from, fmt.Sprintf("a.left%d@example.org", i))
	}

	queueID := a.nextQueueID()
	a.logQueueEntry(queueID)
	a.logPostfix("qmgr", "%s: from=<%s>, size=4000, nrcpt=%d (queue active)", queueID, from, valid)
	for i := range valid {
		a.logSaved(queueID, fmt.Sprintf("b.colleague%d@example.org", i))
	}
	a.logRemoved(queueID)
	a.host.Accepted++
	a.quit()
}

func (g *generator) addShopWithOldestCustomersFirst() {
	a := g.newLegitimateHost("192.0.2.66",
		"shop, sorted by customer number: the oldest nine are gone, later every fourth")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 300 {
		isDeleted := i < 9 || (i > 60 && i%4 == 0)
		if isDeleted {
			a.runRejectedSession("shop@example.net", fmt.Sprintf("customer%d@example.org", i))
		} else {
			a.runAcceptedSession("shop@example.net", fmt.Sprintf("customer%d@example.org", i))
		}
		a.waitWithJitter(700 * time.Millisecond)
	}
}

// addCopier adds a copier that fails to log in with three mechanisms, and then sends its scan without a login.
func (g *generator) addCopier() {
	a := g.newLegitimateHost("100.204.0.10",
		"copier with an old password: three mechanisms for each page, then without")
	a.now = g.randomStart(10 * time.Hour)
	for range 25 {
		for _, mech := range []string{"PLAIN", "LOGIN", "CRAM-MD5"} {
			a.countSuspiciousLine()
			a.logPostfix("submission/smtpd", "warning: %s: SASL %s authentication failed: UGFzc3dvcmQ6, "+
				"sasl_username=copier@example.org", a.client(), mech)
			a.wait(time.Second)
		}
		a.runAcceptedSession("copier@example.org", "u1@example.org")
		a.waitWithJitter(20 * time.Minute)
	}
}

// addClientAutoconfiguration adds a mail client that tries two wrong login names on IMAP and submission during its
// setup.
func (g *generator) addClientAutoconfiguration() {
	a := g.newLegitimateHost("100.204.0.11", "mail program that looks for its settings: two names, four services")
	a.now = g.randomStart(time.Hour)
	for _, name := range []string{"anna", "anna@example.org"} {
		for range 2 {
			a.imapLoginAs(name, wrongPassword)
			a.countSuspiciousLine()
			a.logPostfix("submission/smtpd", "warning: %s: SASL PLAIN authentication failed: (reason unavailable), "+
				"sasl_username=%s", a.client(), name)
			a.wait(time.Second)
		}
	}
	a.wait(time.Minute)
	a.imapLoginAs("anna.b@example.org", rightPassword)
}

func (g *generator) addLaptopWithPrivacyAddresses() {
	a := g.newLegitimateHost("2001:db8:600d:8::1",
		"laptop with an old password, a new privacy address every ten minutes")
	a.now = g.randomStart(13 * time.Hour)
	for i := range 240 {
		a.addr = netip.MustParseAddr(fmt.Sprintf("2001:db8:600d:8:%x:%x:%x:1", 0x1000+i/3*97, i/3, i/3*31))
		a.imapLogin(6200, wrongPassword)
		a.saslLogin(6200, wrongPassword)
		a.waitWithJitter(3 * time.Minute)
	}
}

func (g *generator) addCarrierNAT() {
	for i := range 16 {
		addr := fmt.Sprintf("100.206.1.%d", 1+i)
		a := g.newLegitimateHost(addr, "mobile carrier's NAT: users come and go, the phone of one has an old password")
		a.now = time.Duration(i) * time.Minute
		for j := range 40 {
			a.imapLogin(6300+(i+j)%25, rightPassword)
			if (i+j)%4 == 0 {
				a.imapLogin(6400, wrongPassword)
				a.saslLogin(6400, wrongPassword)
			}
			a.waitWithJitter(20 * time.Minute)
		}
	}
}

func (g *generator) addSendersToFormerStaff() {
	for i := range 25 {
		addr := fmt.Sprintf("203.0.113.%d", 130+i)
		a := g.newLegitimateHost(addr, "writes to the former staff of a firm whose mail we took over")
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

// addSendersToMovedDomain adds senders that write to a domain whose MX record points to this site, although the domain
// has moved away or has not been set up here yet.
func (g *generator) addSendersToMovedDomain() {
	for i := range 40 {
		addr := fmt.Sprintf("203.0.113.%d", 160+i)
		a := g.newLegitimateHost(addr, "writes to a domain that has left us, whose MX record has not")
		a.now = g.uniformDuration(3 * time.Hour)

		// The first twelve senders have mail accepted earlier in the day. The others are unknown, and start later.
		isKnown := i < 12
		if isKnown {
			for range 4 {
				a.runSession(func() {
					a.send("office@customer.example", g.randomRecipient())
				})
				a.waitWithJitter(time.Hour)
			}
		}

		a.now = 9*time.Hour + g.uniformDuration(2*time.Hour)
		if !isKnown {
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
	a := g.newLegitimateHost("192.0.2.67", "monitor that asks every five minutes whether we relay")
	for range 270 {
		a.runSession(func() {
			a.rejectWithReply("NOQUEUE", replyRelayDeniedTo, "monitor@diagnosis.example", "test@diagnosis.example")
		})
		a.waitWithJitter(5 * time.Minute)
	}
}

func (g *generator) addBackupReports() {
	a := g.newLegitimateHost("192.0.2.68",
		"backup server, eight reports at once to an administrator who has left, three times a day")
	a.now = 2 * time.Hour
	for range 3 {
		for range 8 {
			a.runRejectedSession("backup@office.example", "admin@example.org")
			a.waitWithJitter(2 * time.Second)
		}
		a.now += 7 * time.Hour
	}
}

func (g *generator) addProgramWithOldPassword() {
	a := g.newLegitimateHost("100.204.0.12", "program with an old password, every minute, names not in the log")
	a.now = g.randomStart(11 * time.Hour)
	for range 600 {
		a.saslLogin(unnamedUser, wrongPassword)
		a.wait(time.Minute)
	}
}

func (g *generator) addOrderConfirmations() {
	a := g.newLegitimateHost("192.0.2.69", "shop, confirms orders, every tenth address is mistyped")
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
	a := g.newLegitimateHost("192.0.2.70", "maps the Internet: EHLO, STARTTLS, HELP, a web request, four times a day")
	for range 4 {
		a.connect()
		a.countSuspiciousLine()
		a.logPostfix("smtpd", "warning: non-SMTP command from %s: GET / HTTP/1.1", a.client())
		a.logPostfix("smtpd", "SSL_accept error from %s: lost connection", a.client())
		a.logLostConnection("STARTTLS")
		a.logDisconnect("ehlo=1 starttls=0/1 help=1 unknown=0/1 commands=2/4")
		a.waitWithJitter(5 * time.Hour)
	}
}

func (g *generator) addNewTenants() {
	for i := range 80 {
		addr := fmt.Sprintf("2001:db8:600d:9%02x::1", i)
		a := g.newLegitimateHost(addr, "tenant of a hoster's /48, new here, with a typo")
		a.now = 14*time.Hour + g.uniformDuration(30*time.Minute)
		a.runSession(func() {
			a.rejectUnknownRecipient("s@tenant.example", fmt.Sprintf("typo%d@example.org", g.rnd.IntN(1e6)))
		})
		a.waitWithJitter(3 * time.Minute)
		a.runSession(func() { a.send("s@tenant.example", g.randomRecipient()) })
	}
}

// addCatchAllProber adds a host that verifies senders. It first tries a random address, to find out whether the site
// accepts all recipients.
func (g *generator) addCatchAllProber() {
	a := g.newLegitimateHost("192.0.2.71", "asks about forged senders: a name that cannot be, then the one it is about")
	a.now = g.randomStart(8 * time.Hour)
	for range 120 {
		a.runSession(func() {
			a.rejectUnknownRecipient("", fmt.Sprintf("probe-%08x@example.org", g.rnd.Uint32()))
			a.wait(200 * time.Millisecond)
			if g.withPercentChance(50) {
				a.logQueueEntry(a.nextQueueID())
			} else {
				a.rejectUnknownRecipient("", fmt.Sprintf("x%d@example.org", g.rnd.IntN(1e6)))
			}
		})
		a.waitWithJitter(4 * time.Minute)
	}
}
