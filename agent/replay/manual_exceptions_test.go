package replay

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the claims on what does not count, on spamtraps and on exemptions.

// backendRejects logs that one of Dovecot's password databases rejects anna's password. The session may be empty.
func backendRejects(session string) logStep {
	return logLines("dovecot: auth: ldap(anna@example.org,ADDR" + session + "): Password mismatch")
}

// smtpLoginFails logs that anna's login with a SASL mechanism fails, in the session that submission continues.
func smtpLoginFails(mechanism string) logStep {
	return logLines("postfix/submission/smtpd[7]: warning: CLIENT: SASL " + mechanism +
		" authentication failed: authentication failure, sasl_username=anna@example.org")
}

func hasFailedLogins(n uint32) logStep { return hasEvents(maillog.AuthFailure, n) }

var (
	imapLoginInSession = logLines("dovecot: imap-login: Login: user=<anna@example.org>, method=PLAIN, " +
		"rip=ADDR, lip=203.0.113.25, TLS, session=<s1>")
	sendmailPregreet = logLines(
		"sm-mta[7]: 52D0NEWID: rejecting commands from [ADDR] [ADDR] due to pre-greeting traffic after 0 seconds")
)

var notCountedClaims = []claim{
	says(`A client that has users gets no points for pregreet, protocol violations, relay attempts, its PTR record
		or its HELO name, nor for unknown recipients on the submission ports.`,
		branch(adds(inDictionary, 10, rcptUnknownFrom("submission/smtpd", "anna@example.org", anyNew))),
		loginAs("anna"),
		addsNothing(atOnce(50, pregreetAndDrop, smtpError, newRelayDomain,
			ptrRejected("550 5.7.1"), heloRejected("504 5.5.2"),
			rcptUnknownFrom("submission/smtpd", "anna@example.org", anyNew)))),

	says(`Rejections in an authenticated session do not count, but unauthenticated dictionary attacks, spam and spamtrap
		hits on port 25 do.`,
		withSpamtraps, loginAs("anna"),
		addsNothing(authenticatedRejection("former@example.org"), logLines(authenticatedClient,
			"postfix/cleanup[9]: NEWID: milter-reject: END-OF-MESSAGE from CLIENT: 5.7.1 Spam message rejected; "+
				"from=<anna@example.org> to=<info@other.example> proto=ESMTP helo=<host>")),
		adds(inDictionary, 10, newUnknownRcpt), adds(inSpam, 10, spamRejected), adds(inDictionary, 1000, spamtrapHit)),

	says(`After failed logins have used up its credit, a client has users until 64 to 128 hours after its last login.`,
		forPeriods(64*time.Hour, loginWithoutCredit, hasUsers(), isKnown())),

	says(`A failure that the same session makes good within ten seconds, such as a password that the first backend
		rejects and the second accepts, or a login that succeeds with the second SASL mechanism.`,
		branch(backendRejects(",<s1>"), elapse(9*time.Second), imapLoginInSession, hasFailedLogins(0)),
		branch(backendRejects(",<s1>"), elapse(11*time.Second), imapLoginInSession, hasFailedLogins(1)),
		branch(smtpLoginFails("CRAM-MD5"), elapse(9*time.Second), submission("anna"), hasFailedLogins(0)),
		branch(smtpLoginFails("CRAM-MD5"), elapse(11*time.Second), submission("anna"), hasFailedLogins(1))),

	says(`For an SMTP login, this applies only if the failed mechanism sends no password, as with CRAM-MD5, or if
		the user has logged in from the client in the last week.`,
		branch(smtpLoginFails("LOGIN"), submission("anna"), hasFailedLogins(1)),
		loginAs("anna"),
		branch(elapse(7*day-time.Hour), smtpLoginFails("LOGIN"), submission("anna"), hasFailedLogins(0)),
		branch(elapse(7*day+time.Hour), smtpLoginFails("LOGIN"), submission("anna"), hasFailedLogins(1))),

	says(`For such a user, a backend's rejection that names no IMAP or POP3 session can be made good for three minutes.
		Lines that do not count at once has the details.`,
		branch(backendRejects(""), elapse(time.Minute), submission("anna"), hasFailedLogins(1)),
		loginAs("anna"), elapse(time.Hour),
		branch(backendRejects(",<s1>"), elapse(time.Minute), imapLoginInSession, hasFailedLogins(1)),
		branch(backendRejects(""), elapse(3*time.Minute-time.Second), submission("anna"), hasFailedLogins(0)),
		branch(backendRejects(""), elapse(3*time.Minute+time.Second), submission("anna"), hasFailedLogins(1))),

	says(`A session that only greets and quits, even before the server's greeting, if its QUIT is in the log. A pregreet
		that is followed by a hang-up counts. Sendmail does not log the QUIT, so a pregreet in its log always counts.`,
		addsNothing(logLines(`postfix/postscreen[6]: PREGREET 17 after 0.1 from [ADDR]:4712: EHLO host\r\nQUIT\r\n`,
			"postfix/postscreen[6]: DISCONNECT [ADDR]:4712")),
		adds(inProtocol, 50, pregreetAndDrop), adds(inProtocol, 50, sendmailPregreet)),

	says(`Logins in which no password was checked, such as an unsupported SASL mechanism, are not brute force.`,
		addsNothing(logLines("postfix/submission/smtpd[7]: warning: CLIENT: SASL NTLM authentication failed: "+
			"Invalid authentication mechanism")),
		adds(inBruteForce, 0, atOnce(20, authNotOffered, authBeforeTLS))),

	says(`Harmless events, such as lost connections, greylisting, rate limits, PTR warnings and malformed email
		addresses.`,
		addsNothing(logLines("postfix/smtpd[7]: warning: Connection rate limit exceeded: 61 from CLIENT for service smtp")),
		addsNothing(logLines("postfix/smtpd[7]: lost connection after RCPT from CLIENT")),
		addsNothing(rcptRejected("450 4.2.0 <anna@example.org>: Recipient address rejected: Greylisted")),
		addsNothing(logLines("postfix/smtpd[7]: warning: hostname host.example.net does not resolve to address ADDR")),
		addsNothing(logLines("postfix/smtpd[7]: warning: Illegal address syntax from CLIENT in RCPT command: <a@@b>"))),

	says(`A rejection of the HELO name, the sender address or the PTR record does not count if it is temporary (4xx).`,
		addsNothing(heloRejected("450 4.7.1"), senderRejected("450 4.1.8"), ptrRejected("450 4.7.1")),
		adds(inProtocol, 3, heloRejected("504 5.5.2"), senderRejected("550 5.1.8"), ptrRejected("550 5.7.1"))),

	says(`Discarded mail, unless the content filter's reply names spam or a virus. If a milter or a header check makes
		Postfix discard a message, there is no such reply. Discarded mail earns no credit either.`,
		branch(adds(inSpam, 2*10, discardedInQueue, discardedAs("INFECTED: Test.Virus"))),
		addsNothing(discardedAs("BANNED: .exe")),
		cleanupAction("milter-discard: END-OF-MESSAGE from CLIENT: milter triggers DISCARD action"),
		cleanupAction("discard: header Subject: offer from CLIENT"), hasPoints(inSpam, 0)),

	says(`Failures of your server, such as a full disk or an unavailable authentication service.`,
		addsNothing(logLines("postfix/smtpd[7]: NOQUEUE: reject: MAIL from CLIENT: "+
			"452 4.3.1 Insufficient system storage; proto=ESMTP helo=<host>")),
		addsNothing(logLines("postfix/submission/smtpd[7]: warning: CLIENT: SASL PLAIN authentication failed: "+
			"Connection lost to authentication server, sasl_username=anna@example.org"))),

	says(`A recipient that has received mail in the last two to four weeks never counts as unknown, so a user database
		outage causes a warning instead of blocks.`,
		forTwoToFourWeeks(fromAddr(distantAddr, mailTo("anna")),
			addsNothing(rcptUnknown("anna")), adds(inDictionary, 10, rcptUnknown("anna"))),
		fromAddr(distantAddr, mailToEach(40)),
		addsNothing(numbered(40, func(i int) logStep { return rcptUnknown(fmt.Sprint("member", i)) })),
		hasNotice("lost recipients")),
}

const authenticatedClient = "postfix/smtpd[7]: NEWID: client=CLIENT, sasl_method=PLAIN, sasl_username=anna@example.org"

// authenticatedRejection logs that a recipient of anna's message is rejected as unknown on port 25.
func authenticatedRejection(recipient string) logStep {
	reply := fmt.Sprintf(userUnknown, recipient, "anna@example.org")
	return logLines(authenticatedClient, "postfix/smtpd[7]: NEWID: reject: RCPT from CLIENT: "+reply)
}

const spamtrapsExample = `traps: [honeypot@example.org, "box-*@example.org", "@old.example.org"]`

var (
	withSpamtraps = withConfig(spamtrapsExample)
	spamtrapHit   = rcptUnknown("honeypot")
)

func newSpamtrapHit(l *manualLog) { l.run(rcptUnknown("box-" + l.name(anyNew))) }

var spamtrapClaims = []claim{
	says(`One message to it adds 1,000 points: `+spamtrapsExample,
		withSpamtraps, adds(inDictionary, 3*1000, spamtrapHit, newSpamtrapHit, rcptUnknown("anna@old.example.org"))),

	says(`An entry also matches its +tag variants. Bounces, sender verification callouts and mail from your own users do
		not count.`,
		withSpamtraps, rcptBounce("honeypot"), rcptCallout("honeypot"), authenticatedRejection("honeypot@example.org"),
		hasEvents(maillog.Trap, 0), hasBlocks(0),
		adds(inDictionary, 1000, rcptUnknown("honeypot+news"))),

	says(`Accepted mail protects a sender that still has credit for it.`,
		withSpamtraps, atOnce(40, mailTo("anna")),
		branch(elapse(60*day), spamtrapHit, hasBlocks(0)),
		branch(elapse(120*day), causesBlock(spamtrapHit))),

	says(`For every 40 accepted messages, one spamtrap address counts as an ordinary unknown recipient, up to five
		addresses in four days.`,
		withSpamtraps, atOnce(39, mailTo("anna")),
		branch(adds(inDictionary, 1000, spamtrapHit)),
		mailTo("anna"),
		branch(adds(inDictionary, 10, spamtrapHit, spamtrapHit), adds(inDictionary, 1000, newSpamtrapHit)),
		atOnce(200, mailTo("anna")), adds(inDictionary, 5*10, atOnce(5, newSpamtrapHit)),
		branch(elapse(4*day-time.Second), adds(inDictionary, 1000, newSpamtrapHit)),
		branch(elapse(4*day), adds(inDictionary, 10, newSpamtrapHit))),

	says(`The messages of authenticated users are included, and the number of recipients does not matter.`,
		withSpamtraps,
		branch(mailToEach(39), adds(inDictionary, 1000, spamtrapHit)),
		atOnce(39, submission("anna")),
		branch(submission("anna"), adds(inDictionary, 1000, spamtrapHit)), // such messages earn no credit
		branch(mailTo("anna"), adds(inDictionary, 10, spamtrapHit))),

	says(`Any further hit adds 1,000 points, which only the credit for about 40 different recipients can offset.`,
		withSpamtraps,
		branch(mailToList(35), causesBlock(spamtrapHit)),
		branch(mailToList(50), spamtrapHit, hasBlocks(0))),

	says(`An @domain entry for one of your mail domains is ignored`,
		withConfig(spamtrapsExample+"\nown_domains: [old.example.org]"),
		adds(inDictionary, 10, rcptUnknown("anna@old.example.org"))),
}

// isSharedAddr checks that an attack on port 25 and one on the logins are both exempt from blocks.
func isSharedAddr() logStep {
	return sequence(
		exemptBy(engine.GateOthers, bruteForceAttack),
		exemptBy(engine.GateOthers, atOnce(60, newRelayDomain)))
}

// otherMail logs n messages from clients that send no other mail.
func otherMail(n int) logStep {
	return numbered(n, func(i int) logStep { return fromAddr(fmt.Sprintf("198.18.0.%d", i%20), mailTo("anna")) })
}

// hourlyMail logs messages to ten recipients in each of the given number of hours.
func hourlyMail(hours int) logStep { return every(time.Hour, hours, mailToEach(10)) }

// relayedMail logs 18 messages, which is too few for a major sender. They are spread over the given numbers of sender
// domains, recipients and hours.
func relayedMail(domains, recipients, hours int) logStep {
	return numbered(18, func(i int) logStep {
		message := mailFrom(fmt.Sprint("domain", i%domains), fmt.Sprint("member", i%recipients))
		if i < hours {
			return sequence(message, elapse(time.Hour))
		}
		return message
	})
}

var secondDomain = mailFrom("second", "member1")

var exemptionClaims = []claim{
	says(`The allowlist, private ranges`,
		fromAddr("10.1.2.3", exemptBy(engine.GateNever, dictionaryAttack)),
		withConfig("allow: [198.51.100.0/24]"), exemptBy(engine.GateNever, dictionaryAttack)),

	says(`| Major sender | It delivered at least 20 messages in the current hour of the clock and the 24 hours
		before it. |`,
		mailToEach(19), notExempt(bruteForceAttack),
		mailTo("anna"), isSharedAddr(),
		advanceTo(25*time.Hour-time.Second), isSharedAddr(),
		advanceTo(25*time.Hour), notExempt(bruteForceAttack)),

	says(`These are at least a tenth of all accepted mail and arrived in three different hours of the clock, or they
		are at least half of it and come from several domains.`,
		branch(hourlyMail(3), otherMail(270), isSharedAddr(), otherMail(1), notExempt(bruteForceAttack)),
		branch(hourlyMail(2), otherMail(20), notExempt(bruteForceAttack)),
		branch(hourlyMail(2), secondDomain, otherMail(21), isSharedAddr(), otherMail(1), notExempt(bruteForceAttack))),

	says(`It has delivered to about six recipients or more, or all other clients together delivered less than 1/32
		of the mail.`,
		otherMail(1),
		branch(atOnce(4, mailToEach(7)), secondDomain, isSharedAddr()),
		branch(atOnce(5, mailToEach(5)), secondDomain, notExempt(bruteForceAttack)),
		atOnce(31, mailTo("anna")), notExempt(bruteForceAttack),
		mailTo("anna"), isSharedAddr()),

	says(`It has delivered mail from about 12 sender domains to about 12 recipients, in three different hours of the
		clock.`,
		branch(relayedMail(15, 15, 3), isSharedAddr()),
		branch(relayedMail(11, 18, 3), notExempt(bruteForceAttack)),
		branch(relayedMail(18, 11, 3), notExempt(bruteForceAttack)),
		branch(relayedMail(18, 18, 2), notExempt(bruteForceAttack))),

	says(`It has not been blocked before.`,
		dictionaryAttack, blockExpires, relayedMail(18, 18, 3), notExempt(bruteForceAttack)),

	says(`Since its last delivery, less than an hour has passed or fewer than 200 of its recipients were unknown.`,
		relayedMail(18, 18, 3),
		branch(elapse(time.Hour-time.Second), exemptBy(engine.GateOthers, atOnce(300, newUnknownRcpt))),
		branch(elapse(time.Hour), blockedAt(200, noPause, newUnknownRcpt))),

	says(`About five users or more have logged in from it. This exempts it only from blocks of all ports, such as
		those for brute force.`,
		loginOfEach(4), notExempt(atOnce(30, newLoginName)),
		loginOfEach(5), exemptBy(engine.GateOthers, atOnce(30, newLoginName)),
		dictionaryAttack, blockCloses(block.ScopeMX)),

	says(`The recipients, sender domains and users in this table, and a relay's hours, are those of the 64 to 128
		hours.`,
		forPeriods(64*time.Hour, loginOfEach(5),
			exemptBy(engine.GateOthers, loginOfEach(1), atOnce(30, newLoginName)),
			notExempt(loginOfEach(1), atOnce(30, newLoginName))),
		branch(relayedMail(18, 18, 3),
			branch(advanceTo(128*time.Hour-time.Minute), mailTo("anna"), isSharedAddr()),
			branch(advanceTo(128*time.Hour), mailTo("anna"), notExempt(bruteForceAttack)))),

	says(`An exemption ends with its evidence, even if the client only offends.`,
		loginOfEach(5),
		branch(elapse(63*time.Hour), exemptBy(engine.GateOthers, atOnce(30, newLoginName))),
		elapse(129*time.Hour), notExempt(atOnce(30, newLoginName))),

	says(`Five users are enough, whatever their names.`,
		fromEach("198.18.%d.1", 210, atOnce(5, loginAs(anyNew)), atOnce(14, newLoginName)), hasBlocks(0)),
}
