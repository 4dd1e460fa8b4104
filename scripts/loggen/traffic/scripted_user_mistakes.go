package traffic

import (
	"fmt"
	"net/netip"
	"time"
)

// This file generates scripted hosts that cause failed logins or rejections by mistake. None of them is an attacker.
//
// Each scenario creates its hosts with an address and a description (the role in the ground truth), and then writes
// their log lines for the whole day. The variable a is the simulated client (an actor). Its own clock, a.now, starts at
// midnight, and each line and each wait advances it. A login names its user by a number: 7 is user7@example.org.

// addEverydayMistakes generates the legitimate hosts that a postmaster sees every week: mistyped and outdated
// passwords, unattended machines, and mail to former users.
func (g *generator) addEverydayMistakes() {
	g.addNewPhone()
	g.addFamilyWithOldPasswords()
	g.addMailProgramWithOldPassword()
	g.addScannerWithOldPassword()
	g.addOfficeWithExpiredPasswords()
	g.addSTARTTLSMonitor()
	g.addCronJobToDeletedMailbox()
	g.addMonitorWithDeletedMailboxes()
	g.addTeacher()
	g.addQueueForMovedDomain()
	g.addBadHeloClient()
	g.addBouncesToExpiredSRS()
	g.addDMARCReporters()
	g.addTenantsInOneSlash64()
}

func (g *generator) addNewPhone() {
	names := []string{"joe", "joe@example.org", "Joe User", "joe.user", "joe.user@example.org"}
	a := g.newLegitimateHost("100.204.0.1", "new phone, its owner tries five names before the right one")
	a.now = g.randomStart(time.Hour)
	for _, name := range names {
		a.imapLoginAs(name, wrongPassword)
		a.waitWithJitter(15 * time.Second)
	}
	a.imapLoginAs("juser@example.org", rightPassword)
}

func (g *generator) addFamilyWithOldPasswords() {
	a := g.newLegitimateHost("100.204.0.2", "family whose four phones have old passwords")
	a.now = g.randomStart(12 * time.Hour)
	for range 100 {
		for i := range 4 {
			a.imapLogin(6000+i, wrongPassword)
			a.imapLogin(6000+i, wrongPassword)
			a.waitWithJitter(15 * time.Second)
		}
		a.wait(4 * time.Minute)
	}
}

func (g *generator) addMailProgramWithOldPassword() {
	a := g.newLegitimateHost("100.204.0.3", "mail program with an old password, four connections every minute")
	a.now = g.randomStart(12 * time.Hour)
	for range 300 {
		for range 4 {
			a.imapLogin(6010, wrongPassword)
		}
		a.wait(time.Minute)
	}
}

func (g *generator) addScannerWithOldPassword() {
	a := g.newLegitimateHost("100.204.0.4", "scanner with an old password, three tries for each page")
	a.now = g.randomStart(10 * time.Hour)
	for range 60 {
		for range 3 {
			a.saslLogin(6020, wrongPassword)
			a.wait(2 * time.Second)
		}
		a.waitWithJitter(5 * time.Minute)
	}
}

func (g *generator) addOfficeWithExpiredPasswords() {
	a := g.newLegitimateHost("100.204.0.5", "office on the day that passwords expire, never seen before")
	a.now = g.randomStart(6 * time.Hour)
	for i := range 40 {
		a.imapLogin(6100+i, wrongPassword)
		a.wait(3 * time.Second)
		a.imapLogin(6100+i, wrongPassword)
		a.waitWithJitter(20 * time.Second)
		a.imapLogin(6100+i, rightPassword)
		a.waitWithJitter(20 * time.Second)
	}
}

func (g *generator) addSTARTTLSMonitor() {
	a := g.newLegitimateHost("192.0.2.50", "monitor, says EHLO, STARTTLS and QUIT every 15 s")
	for range g.scaleToLogSize(2000) {
		a.connect()
		a.logDisconnect("ehlo=2 starttls=1 quit=1 commands=4")
		a.waitWithJitter(15 * time.Second)
	}
}

func (g *generator) addCronJobToDeletedMailbox() {
	a := g.newLegitimateHost("192.0.2.51", "cron job, every four minutes to a mailbox that was deleted")
	for range 300 {
		a.runRejectedSession("root@host.example.net", "ops@example.org")
		a.waitWithJitter(4 * time.Minute)
	}
}

func (g *generator) addMonitorWithDeletedMailboxes() {
	a := g.newLegitimateHost("192.0.2.52", "monitor whose three mailboxes were deleted, one every two minutes")
	for i := range 600 {
		a.runRejectedSession("mon@host.example.net", fmt.Sprintf("probe%d@example.org", i%3))
		a.waitWithJitter(2 * time.Minute)
	}
}

func (g *generator) addTeacher() {
	a := g.newLegitimateHost("192.0.2.53", "teacher, one message to sixty pupils, of whom fifteen have left")
	a.now = g.randomStart(2 * time.Hour)
	const invalid, valid = 15, 45
	a.sendWithValidRecipientFirst(invalid, valid)
}

// sendWithValidRecipientFirst writes one message from a teacher to the given numbers of nonexistent and valid
// recipients. The first recipient is valid.
func (a *actor) sendWithValidRecipientFirst(invalid, valid int) {
	queueID := a.nextQueueID()
	a.connect()
	a.logQueueEntry(queueID)
	for i := range invalid {
		a.rejectWithReply(queueID, replyNoSuchUser, "t@school.example", fmt.Sprintf("left%d@example.org", i))
	}

	a.logPostfix("qmgr", "%s: from=<t@school.example>, size=2000, nrcpt=%d (queue active)", queueID, valid)
	for i := range valid {
		a.logSaved(queueID, fmt.Sprintf("pupil%d@example.org", i))
	}
	a.logRemoved(queueID)
	a.host.Accepted++
	a.quit()
}

// addQueueForMovedDomain adds a server that retries two messages for a domain that the site no longer hosts.
func (g *generator) addQueueForMovedDomain() {
	a := g.newLegitimateHost("192.0.2.54", "queue with two messages for a domain that has left us")
	a.now = g.randomStart(14 * time.Hour)
	backoffMinutes := []int{5, 10, 20, 40, 66, 66, 66, 66, 66}
	for _, minutes := range backoffMinutes {
		for i := range 2 {
			a.runSession(func() {
				to := fmt.Sprintf("u%d@gone.example.com", i)
				a.rejectWithReply("NOQUEUE", "454 4.7.1 <%s>: Relay access denied", "s@example.net", to)
			})
			a.waitWithJitter(3 * time.Second)
		}
		a.waitWithJitter(time.Duration(minutes) * time.Minute)
	}
}

func (g *generator) addBadHeloClient() {
	a := g.newLegitimateHost("192.0.2.55", "program with a bad HELO, every two minutes")
	for range 600 {
		a.runSession(func() { a.reject(replyBadHelo) })
		a.waitWithJitter(2 * time.Minute)
	}
}

// addBouncesToExpiredSRS adds a host that bounces forwarded mail to expired Sender Rewriting Scheme (SRS) addresses.
func (g *generator) addBouncesToExpiredSRS() {
	a := g.newLegitimateHost("192.0.2.56", "returns mail to rewritten senders that have expired")
	a.now = g.randomStart(4 * time.Hour)
	for i := range 60 {
		a.runRejectedSession("", fmt.Sprintf("SRS0=%04x=TT=dom%d.example=s@example.org", i, i))
		a.waitWithJitter(time.Minute)
	}
}

func (g *generator) addDMARCReporters() {
	for i := range 20 {
		addr := fmt.Sprintf("203.0.113.%d", 100+i)
		a := g.newLegitimateHost(addr, "sends a DMARC report a day to an address that is gone")
		a.now = g.randomStart(time.Hour)
		for range 3 {
			a.runRejectedSession("noreply-dmarc@example.net", "dmarc@example.org")
			a.waitWithJitter(10 * time.Minute)
		}
	}
}

// addTenantsInOneSlash64 adds six customers of a hosting provider that share a /64, and so count as one client. Late in
// the day, one of them runs a short dictionary attack.
func (g *generator) addTenantsInOneSlash64() {
	a := g.newLegitimateHost("2001:db8:600d:7::1", "tenants of a hoster share a /64, one has an infected page")
	for i := range 240 {
		a.addr = netip.MustParseAddr(fmt.Sprintf("2001:db8:600d:7::%x", 1+i%6))
		const senderDomains, recipients = 30, 60
		a.relayMessage(senderDomains, recipients)
		a.waitWithJitter(5 * time.Minute)
		if i == 200 {
			a.guessRecipients(40, 3*time.Second)
		}
	}
}
