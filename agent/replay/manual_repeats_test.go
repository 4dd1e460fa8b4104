package replay

import "time"

// This file has the claims on repeats, relay attempts and slow attacks.

var (
	oldPassword = failAs("phone")
	// knownSender makes the client known, and gives it no credit against failed logins.
	knownSender = mailTo("anna")
)

var repeatClaims = []claim{
	says(`A name normally counts once for each client.`,
		adds(inDictionary, 10, atOnce(3, rcptUnknown("former"))), adds(inBruteForce, 15, atOnce(3, oldPassword)),
		fromAddr(neighborAddr, adds(inDictionary, 10, rcptUnknown("former")), adds(inBruteForce, 15, oldPassword))),

	says(`A recipient or relay domain counts again only after four days in which the client has not tried it, and a
		login name after 14 days.`,
		branch(rcptUnknown("former"),
			elapse(4*day-time.Second), adds(inDictionary, 0, rcptUnknown("former")),
			elapse(4*day-time.Second), adds(inDictionary, 0, rcptUnknown("former")),
			elapse(4*day), adds(inDictionary, 10, rcptUnknown("former"))),
		branch(relayAttempt("sender", "other"),
			elapse(4*day-time.Second), adds(inProtocol, 0.25, relayAttempt("sender", "other")),
			elapse(4*day), adds(inProtocol, 15, relayAttempt("sender", "other"))),
		branch(oldPassword,
			elapse(14*day-time.Second), adds(inBruteForce, 0.7, oldPassword),
			elapse(14*day), adds(inBruteForce, 15, oldPassword))),

	says(`A login name that has logged in from the client's /24 or /48 in the last two to four weeks does not count even
		once.`,
		forTwoToFourWeeks(fromAddr(neighborAddr, loginAs("anna")),
			addsNothing(failAs("anna")), adds(inBruteForce, 15, failAs("anna"))),
		fromAddr("2001:db8:1:ff00::1", loginAs("anna")),
		fromAddr("2001:db8:1::1", addsNothing(failAs("anna"))),
		fromAddr("2001:db8:2::1", adds(inBruteForce, 15, failAs("anna"))),
		adds(inBruteForce, 15, failAs("anna"))),

	says(`Each message that a content filter rejects counts, even if the client has sent it before.`,
		knownSender, loginAs("anna"), adds(inSpam, 5*10, every(time.Second, 5, spamRejected))),

	says(`Each unknown recipient of a Sendmail message counts once.`,
		adds(inDictionary, 3*10, sendmailUnknown("former", "left", "retired")),
		addsNothing(sendmailUnknown("retired", "former", "left")),
		adds(inDictionary, 10, sendmailUnknown("former", "left", "moved"))),

	says(`One repeated mistake counts once, however many connections repeat it, unless it is as fast as password
		guessing. This applies to: - each login name that fails.`,
		knownSender, adds(inBruteForce, 2*15, atOnce(30, oldPassword, failAs("tablet")))),

	says(`For a name that has logged in from the client's /24 or /48, it applies even if the client is unknown.`,
		fromAddr(neighborAddr, loginAs("phone")), isUnknown(),
		addsNothing(atOnce(41, oldPassword)), adds(inBruteForce, 7, oldPassword)),

	says(`failed logins whose name is not logged, as one mistake, if the client has users or credit for more than five
		messages. Otherwise they count as for an unknown client.`,
		branch(loginWithoutCredit, adds(inBruteForce, 0.7, atOnce(30, namelessFailure))),
		branch(atOnce(6, mailTo("anna")), adds(inBruteForce, 0.7, atOnce(30, namelessFailure))),
		branch(atOnce(5, mailTo("anna")), adds(inBruteForce, 5*0.7, atOnce(5, namelessFailure)))),

	says(`each kind of protocol violation, such as pregreet or a protocol error. Each new relay domain still counts.`,
		knownSender, adds(inProtocol, 50+10, atOnce(30, pregreetAndDrop, smtpError)),
		adds(inProtocol, 2*15, atOnce(2, newRelayDomain))),

	says(`A client may repeat each mistake 40 times. A pause of at least ten seconds restores one of these repeats
		for every three seconds of the pause. Each repeat beyond that allowance adds 7 points for a failed login,
		and the usual points for a protocol violation.`,
		knownSender,
		branch(pregreetAndDrop, addsNothing(atOnce(40, pregreetAndDrop)), adds(inProtocol, 50, pregreetAndDrop)),
		oldPassword, addsNothing(atOnce(40, oldPassword)),
		branch(elapse(9*time.Second), adds(inBruteForce, 7, oldPassword)),
		branch(elapse(10*time.Second), addsNothing(atOnce(3, oldPassword)), adds(inBruteForce, 7, oldPassword)),
		branch(elapse(30*time.Second), addsNothing(atOnce(10, oldPassword)), adds(inBruteForce, 7, oldPassword))),

	says(`| Repeats of one mistake | Result | |---|---| | one every 10 seconds, or slower | never blocked |`,
		knownSender, neverBlocked(10*time.Second, oldPassword)),

	says(`| 20 at once, every minute | never blocked |`,
		knownSender, neverBlocked(time.Minute, atOnce(20, oldPassword)),
		every(time.Minute, 60, atOnce(21, oldPassword)), hasBlocks(1)),

	says(`| 40 at once, every two minutes or slower | never blocked |`,
		knownSender, neverBlocked(2*time.Minute, atOnce(40, oldPassword)),
		every(2*time.Minute, 30, atOnce(41, oldPassword)), hasBlocks(1)),

	says(`| one every 9 seconds, or faster | blocked; for failed logins after about 55 attempts, plus 3 for each login's
		credit |`,
		branch(knownSender, blockedBetween(54, 56, 9*time.Second, oldPassword)),
		branch(loginOfEach(3), blockedBetween(54+3*3-1, 56+3*3, 9*time.Second, oldPassword)),
		branch(knownSender, every(9*time.Second, 60, smtpError), hasBlocks(1))),

	says(`Rapid retries of an unknown recipient by a known client add no points.`,
		knownSender, rcptUnknown("former"), addsNothing(atOnce(500, rcptUnknown("former")))),

	says(`Once the client has failed under five names, each attempt in a line of Dovecot adds the 0.7 points.`,
		atOnce(3, newLoginName), oldPassword,
		branch(elapse(time.Minute), hasRetryPoints(0.7)),
		newLoginName, elapse(time.Minute), hasRetryPoints(2.1)),

	says(`A burst is a series of attempts without a pause of 45 seconds.`,
		atOnce(1+6, rcptUnknown("former")),
		branch(elapse(44*time.Second), adds(inDictionary, 5, rcptUnknown("former"))),
		branch(elapse(45*time.Second), addsNothing(rcptUnknown("former")))),

	says(`In one burst, an unknown client may make six retries for each name that it has tried, up to 24. Each further
		retry adds 7 points for a failed login and 5 for an unknown recipient.`,
		branch(oldPassword, addsNothing(atOnce(6, oldPassword)), adds(inBruteForce, 7, oldPassword)),
		branch(newLoginName, oldPassword, addsNothing(atOnce(12, oldPassword)), adds(inBruteForce, 7, oldPassword)),
		branch(atOnce(5, newUnknownRcpt), rcptUnknown("former"), addsNothing(atOnce(24, rcptUnknown("former"))),
			adds(inDictionary, 5, rcptUnknown("former")))),

	says(`A new client that retries one name without a pause is blocked at the 20th failed login, or at the 25th unknown
		recipient, if these are within about a minute.`,
		branch(blockedAt(20, 3*time.Second, oldPassword)),
		branch(blockedAt(25, 2500*time.Millisecond, rcptUnknown("former")))),

	says(`A retry of a login name that starts a new burst adds 0.7 points.`,
		fromAddr(neighborAddr, loginAs("anna")),
		oldPassword, elapse(45*time.Second), adds(inBruteForce, 0.7, oldPassword), addsNothing(oldPassword)),

	says(`Each failed login whose name is not logged adds 0.7 points too, and counts as a retry.`,
		adds(inBruteForce, 6*0.7, atOnce(6, namelessFailure)), adds(inBruteForce, 0.7+7, namelessFailure)),

	says(`One attempt every 50 seconds therefore leads to a block after about five hours, but a phone that retries
		once a minute is never blocked.`,
		branch(blockedBetween(4.5*3600/50, 5.5*3600/50, 50*time.Second, oldPassword)),
		branch(blockedBetween(4.5*3600/50, 5.5*3600/50, 50*time.Second, namelessFailure)),
		neverBlocked(time.Minute, oldPassword), neverBlocked(time.Minute, namelessFailure)),

	says(`If names are logged, that phone may open up to six connections each time.`,
		neverBlocked(time.Minute, atOnce(6, oldPassword)),
		every(time.Minute, 30, atOnce(7, oldPassword)), hasBlocks(1)),

	says(`Repeated protocol violations of an unknown client each add the points of their rule.`,
		adds(inProtocol, 3*10+2*15, atOnce(3, smtpError), atOnce(2, authNotOffered))),
}

var relayClaims = []claim{
	says(`A relay attempt adds 15 points for a new domain. It adds 0.25 for a domain that the client has already
		tried, and for each further recipient of the same message, because a user who forgot to authenticate retries
		one message.`,
		adds(inProtocol, 15, relayAttempt("sender", "other")), adds(inProtocol, 0.25, relayAttempt("sender", "other")),
		adds(inProtocol, 15+2*0.25, relayAttempt("sender", anyNew, anyNew, anyNew))),

	says(`A domain that a sender with more than 80 points of dictionary credit has tried in the last two to four weeks
		adds only 1 point.`,
		branch(fromAddr(distantAddr, mailTo("anna"), relayAttempt("sender", "former")),
			relayAttempt("sender", "former"),
			withConfig("weights: {accepted: 80}"), hasPoints(inProtocol, 15),
			withConfig("weights: {accepted: 81}"), hasPoints(inProtocol, 1)),
		forTwoToFourWeeks(fromAddr(distantAddr, mailToEach(5), relayAttempt("sender", "former")),
			adds(inProtocol, 1, relayAttempt("sender", "former")),
			adds(inProtocol, 15, relayAttempt("sender", "former")))),

	says(`A domain for which this host has received mail in that time adds none.`,
		forTwoToFourWeeks(fromAddr(distantAddr, mailTo("anna@hosted.example")),
			addsNothing(relayAttempt("sender", "hosted")), adds(inProtocol, 15, relayAttempt("sender", "hosted")))),

	says(`A relay tester tries one recipient with many forged senders. If an unknown client tries the same recipient
		again within two minutes and with a new sender, that adds 15 points, so seven senders in five minutes lead
		to a block.`,
		branch(blockedAt(7, 50*time.Second, relayAttempt(anyNew, "other"))),
		branch(mailWithoutCredit, atOnce(30, relayAttempt(anyNew, "other")), hasBlocks(0)),
		relayAttempt(anyNew, "other"),
		branch(elapse(2*time.Minute-time.Second), adds(inProtocol, 15, relayAttempt(anyNew, "other"))),
		branch(elapse(2*time.Minute), adds(inProtocol, 0.25, relayAttempt(anyNew, "other")))),

	says(`Sendmail logs the sender after the rejection, so each attempt is scored with the sender of the previous one.
		The first retry within two minutes then adds 15 points even if the sender is unchanged.`,
		branch(blockedAt(7, 50*time.Second, sendmailRelayAttempt("NEWID"))),
		adds(inProtocol, 2*15, atOnce(2, sendmailRelayAttempt("sender"))),
		adds(inProtocol, 0.25, sendmailRelayAttempt("sender"))),
}

// sendmailUnknown logs a message whose recipients are all unknown.
func sendmailUnknown(recipients ...string) logStep { return sendmailRejections(nil, recipients) }

// sendmailGreylisted logs a message of which a milter defers one recipient. The others are unknown.
func sendmailGreylisted(deferred string, unknown ...string) logStep {
	line := "sm-mta[7]: 52D0NEWID: Milter: to=<" + deferred + "@example.org>, reject=451 4.7.1 Greylisting in action"
	return sendmailRejections([]string{line}, unknown)
}

func sendmailRejections(lines, unknown []string) logStep {
	for _, name := range unknown {
		lines = append(lines, "sm-mta[7]: 52D0NEWID: <"+name+"@example.org>... User unknown")
	}

	envelope := "sm-mta[7]: 52D0NEWID: from=<sender@partner.example>, size=0, class=0, nrcpts=0, " +
		"proto=ESMTP, daemon=MTA, relay=[ADDR]"
	return logLines(append(lines, envelope)...)
}

// sendmailRelayAttempt logs a denied relay attempt, whose sender follows in the next line.
func sendmailRelayAttempt(sender string) logStep {
	return logLines(
		"sm-mta[7]: 52D0NEWID: ruleset=check_rcpt, arg1=<info@other.example>, relay=[ADDR], "+
			"reject=550 5.7.1 <info@other.example>... Relaying denied",
		"sm-mta[7]: 52D0NEWID: from=<"+sender+"@partner.example>, size=0, class=0, nrcpts=0, proto=ESMTP, daemon=MTA, "+
			"relay=[ADDR]")
}

// blockExpires waits until the end of a first block.
var blockExpires = elapse(3 * day)

var slowAttackClaims = []claim{
	says(`Points for new login names decay by only 2 a day, at midnight UTC, regardless of accepted mail.`,
		atOnce(4, newLoginName), mailToEach(5),
		advanceTo(day-time.Second), hasPoints(inBruteForce, 60),
		advanceTo(day), hasPoints(inBruteForce, 58),
		advanceTo(10*day), hasPoints(inBruteForce, 40)),

	says(`For an unknown client, so do the points for pregreet and for AUTH on port 25 where it is not offered.`,
		branch(pregreetAndDrop, authNotOffered, elapse(2*day), hasPoints(inProtocol, 50+15-2*2)),
		branch(knownSender, pregreetAndDrop, authNotOffered, elapse(2*day), hasPoints(inProtocol, 0))),

	says(`A new login name every 30 hours leads to a block at the eighth.`,
		branch(blockedAt(8, 30*time.Hour, newLoginName)),
		branch(advanceTo(day-time.Minute), blockedAt(8, 30*time.Hour, newLoginName))),

	says(`A block leaves at most 80 of these slow points.`,
		branch(atOnce(2, pregreetAndDrop), elapse(day), hasPoints(inProtocol, 78)),
		branch(atOnce(10, smtpError), elapse(day), hasPoints(inProtocol, 0)),
		branch(atOnce(20, oldPassword), elapse(day), hasPoints(inBruteForce, 13)),
		atOnce(20, newLoginName), elapse(day), hasPoints(inBruteForce, 78)),

	says(`An attacker that returns within two weeks of the start of its block is therefore blocked again at its second,
		third or fourth new name.`,
		bruteForceAttack,
		branch(blockExpires, blockedAt(2, noPause, newLoginName)),
		branch(elapse(7*day), blockedAt(3, noPause, newLoginName)),
		branch(elapse(14*day), blockedAt(4, noPause, newLoginName))),

	says(`One typo of a user who was given the address causes no block, nor does a device that slowly retries an old
		name.`,
		atOnce(6, newLoginName), oldPassword, blockExpires,
		branch(failAs("anna"), hasBlocks(1)),
		every(5*time.Minute, 500, oldPassword), hasBlocks(1)),

	says(`the client keeps half of the points that it had at its last event, at most 50, which decay as usual.`,
		atOnce(4, spamRejected), atOnce(20, newLoginName), elapse(15*time.Minute), loginAs("anna"), blockIsLifted(true),
		hasPoints(inSpam, 18), hasPoints(inBruteForce, 50),
		elapse(90*time.Minute), hasPoints(inBruteForce, 25)),
}

// hasRetryPoints logs three attempts in one session under the name of oldPassword, and checks their points.
func hasRetryPoints(want float64) logStep {
	return adds(inBruteForce, want, imapSession("Disconnected (auth failed, 3 attempts in 14 secs)", "phone"))
}
