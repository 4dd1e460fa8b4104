package replay

import "time"

// This file has the claims on the kinds of known client, the threshold and credit.

var (
	// mailWithoutCredit is an accepted message, followed by offences that use up its credit.
	mailWithoutCredit = sequence(mailTo("anna"), atOnce(3, newUnknownRcpt), atOnce(2, spamRejected))
	// loginWithoutCredit is a login, followed by offences that use up its credit.
	loginWithoutCredit = sequence(loginAs("anna"), atOnce(2, newLoginName))
	// mailFromThreeUsers makes the client a host to which local users send mail.
	mailFromThreeUsers = sequence(
		outboundMail("anna"), elapse(day), outboundMail("ben"), elapse(day), outboundMail("cleo"))
)

var knownClientClaims = []claim{
	says(`A client has users while it has credit for a login.`,
		isUnknown(), loginAs("anna"), elapse(30*day), hasUsers()),

	says(`| known client | This node has accepted its mail or seen a login from it in the last 30 days, or it has mail
		credit or users, or it is a known sender.`,
		branch(mailWithoutCredit, newRelayDomain,
			advanceTo(31*day-time.Second), isKnown(),
			advanceTo(31*day), isUnknown()),
		branch(mailTo("anna"), elapse(75*day), otherTraffic, isKnown()),
		branch(outboundMail("anna"), isKnown()),
		fromAddr(neighborAddr, mailTo("anna"), loginAs("ben")), isUnknown()),
}

var thresholdClaims = []claim{
	says(`A score that is up to a minute of decay below the threshold counts as having reached it.`,
		// A minute of decay is 0.78 points.
		newUnknownRcpt,
		withConfig("weights: {unknown-recipient: 99.21}"), hasBlocks(0),
		withConfig("weights: {unknown-recipient: 99.22}"), hasBlocks(1)),

	says(`One new unknown recipient every 13 minutes leads to a block at the 30th, and one every 14 minutes never
		does.`,
		branch(blockedAt(30, 13*time.Minute, newUnknownRcpt)),
		every(14*time.Minute, 300, newUnknownRcpt), hasBlocks(0)),

	says(`| The message also has a valid recipient (Postfix only), so that a new client is blocked at the 20th
		within a minute. | 5 |`,
		branch(adds(inDictionary, 5, rcptAfterValid("sender@partner.example"))),
		blockedWithin(20, time.Minute, 2*time.Minute, rcptAfterValid("sender@partner.example"))),

	says(`| A sender with more than 80 points of dictionary credit has tried it in the last two to four weeks, so it is
		probably a deleted mailbox. | 3 |`,
		branch(fromAddr(distantAddr, mailTo("anna"), rcptUnknown("former")), rcptUnknown("former"),
			withConfig("weights: {accepted: 80}"), hasPoints(inDictionary, 10),
			withConfig("weights: {accepted: 81}"), hasPoints(inDictionary, 3)),
		forTwoToFourWeeks(fromAddr(distantAddr, mailToEach(5), rcptUnknown("former")),
			adds(inDictionary, 3, rcptUnknown("former")), adds(inDictionary, 10, rcptUnknown("former")))),

	says(`| The message is a bounce, such as backscatter, or a sender verification callout, and has no valid
		recipient so far. | 0.5 |`,
		adds(inDictionary, 0.5, rcptBounce(anyNew)), adds(inDictionary, 0.5, rcptCallout(anyNew)),
		adds(inDictionary, 5, rcptAfterValid(""))),

	says(`| The same, from the fourth recipient of a burst with at most a second between them, unless the client has
		credit for more than five messages. Bursts of backscatter from such a sender stay at 0.5. | 5 |`,
		branch(every(time.Second, 3, rcptBounce(anyNew)), hasPoints(inDictionary, 1.5),
			branch(elapse(time.Second), adds(inDictionary, 5, rcptBounce(anyNew))),
			branch(elapse(2*time.Second), adds(inDictionary, 0.5, rcptBounce(anyNew)))),
		branch(atOnce(5, mailTo("anna")), adds(inDictionary, 3*0.5+7*5+0.5, atOnce(10, rcptBounce(anyNew)),
			elapse(2*time.Second), rcptBounce(anyNew))),
		branch(atOnce(6, mailTo("anna")), adds(inDictionary, 10*0.5, atOnce(10, rcptBounce(anyNew))))),

	says(`| Three of your users have sent mail to the client, on three different days of the last two to four weeks.
		Mail within ten minutes after a message from the same domain is a reply, and does not count. | 0.5 |`,
		branch(mailFromThreeUsers,
			branch(advanceTo(28*day-time.Minute), otherTraffic, adds(inDictionary, 0.5, newUnknownRcpt)),
			branch(advanceTo(28*day), otherTraffic, adds(inDictionary, 10, newUnknownRcpt))),
		outboundMail("anna"), elapse(day), outboundMail("ben"),
		branch(outboundMail("cleo"), adds(inDictionary, 10, newUnknownRcpt)),
		elapse(day),
		branch(outboundMail("ben"), adds(inDictionary, 10, newUnknownRcpt)),
		fromAddr(distantAddr, mailTo("cleo")),
		branch(elapse(10*time.Minute-time.Second), outboundMail("cleo"), adds(inDictionary, 10, newUnknownRcpt)),
		branch(elapse(10*time.Minute), outboundMail("cleo"), adds(inDictionary, 0.5, newUnknownRcpt))),

	says(`A client can also be blocked below the threshold: for a DNSBL listing, as part of a network, or for
		distributed brute force on one account.`,
		branch(blockedAt(2, time.Minute, dnsblSession), hasPoints(inSpam, 0)),
		branch(networkAttack, blockCovers("198.51.100.0/24"), hasPoints(inDictionary, 30)),
		distributedAttack, causesBlock(failAs("anna")), hasPoints(inBruteForce, 15)),
}

// distributedAttack is a distributed brute-force attack on the account anna, in which manualClient takes no part.
var distributedAttack = sequence(fromAddr(distantAddr, loginAs("anna")), fromEach("198.18.%d.1", 200, failAs("anna")))

var creditClaims = []claim{
	says(`Credit halves every week, and is at most 5,000 points in each score.`,
		branch(mailTo("anna"), elapse(7*day), hasPoints(inDictionary, -12), hasPoints(inSpam, -10)),
		atOnce(400, mailTo(anyNew), loginAs(anyNew)),
		hasPoints(inDictionary, -5000), hasPoints(inSpam, -5000),
		hasPoints(inProtocol, -5000), hasPoints(inBruteForce, -5000)),

	says(`Unless offences use it up, the credit for a single message or login lasts about 11 weeks.`,
		branch(mailTo("anna"), advanceTo(75*day), otherTraffic, isKnown(), advanceTo(79*day), isUnknown()),
		branch(loginAs("anna"), advanceTo(75*day), otherTraffic, hasUsers(), advanceTo(79*day), isUnknown())),

	says(`| An accepted message | | -20 | | |`,
		adds(inSpam, -20, mailTo("anna", "ben")), adds(inSpam, -20, mailTo("anna")), hasPoints(inBruteForce, 0)),

	says(`| A recipient that has had no mail from the client recently | -24 | | -15 | |`,
		mailTo("anna"), hasPoints(inDictionary, -24), hasPoints(inProtocol, -15),
		mailTo("anna", "ben", "cleo"), hasPoints(inDictionary, -3*24), hasPoints(inProtocol, -3*15)),

	says(`| A message to a repeated recipient, if the client sends to about six recipients or more | -2 | | -1 | |`,
		branch(mailToEach(5), adds(inDictionary, 0, mailToEach(1)), adds(inProtocol, 0, mailToEach(1))),
		branch(mailToEach(6), adds(inDictionary, -2, mailToEach(1)), adds(inProtocol, -1, mailToEach(1)))),

	says(`| The client's first login of a day in UTC, for each user who has logged in from it in the last 64 to 128
		hours | | | | -20 |`,
		forPeriods(64*time.Hour, loginOfEach(3),
			adds(inBruteForce, -3*20, loginOfEach(1)), adds(inBruteForce, -20, loginOfEach(1))),
		loginAs("anna"), advanceTo(day-time.Second), addsNothing(loginAs("anna")),
		advanceTo(day), adds(inBruteForce, -20, loginAs("anna"))),

	says(`| A later login on that day, by a user who is new to the client | | | | -20 |`,
		loginAs("anna"), adds(inBruteForce, -20, loginAs("ben")), addsNothing(loginAs("ben"))),

	says(`| A successful login under a name that added points when it failed, if the score is still positive | | | |
		-15 |`,
		branch(atOnce(3, newLoginName), failAs("anna"), adds(inBruteForce, -15-20, loginAs("anna"))),
		branch(loginAs("ben"), failAs("anna"), adds(inBruteForce, -20, loginAs("anna")))),

	says(`The client's recipients and users are forgotten every four days, and then count as new.`,
		mailTo("anna"), loginOfEach(2),
		branch(advanceTo(4*day-time.Minute), adds(inDictionary, 0, mailTo("anna")),
			loginOfEach(1), adds(inBruteForce, 0, loginOfEach(2))),
		branch(advanceTo(4*day), adds(inDictionary, -24, mailTo("anna")),
			loginOfEach(1), adds(inBruteForce, -20, loginOfEach(2)))),

	says(`after about 90 recipients all count as new.`,
		branch(mailToEach(70), adds(inDictionary, -2, mailToEach(1))),
		branch(mailToEach(110), adds(inDictionary, -24, mailToEach(1)))),

	says(`While the recipients of three messages are not in the log yet, a further message earns only 8 points of
		dictionary credit and its spam credit.`,
		atOnce(3, queuedMessage), hasPoints(inDictionary, -3*24),
		queuedMessage, hasPoints(inDictionary, -3*24-8), hasPoints(inSpam, -4*20), hasPoints(inProtocol, -3*15)),

	says(`A message that is rejected or discarded after it was accepted loses its credit.`,
		discardedInQueue, hasPoints(inDictionary, 0), hasPoints(inProtocol, 0), hasPoints(inSpam, 10)),

	says(`Mail from authenticated users earns none.`, loginAs("anna"), addsNothing(submission("anna"))),

	says(`An accepted message also cancels up to 50 points for earlier protocol violations, except for relay
		attempts and AUTH before STARTTLS.`,
		branch(atOnce(9, smtpError), adds(inProtocol, -50-15, mailTo("anna"))),
		branch(atOnce(4, newRelayDomain), atOnce(10, authBeforeTLS), adds(inProtocol, -15, mailTo("anna")))),

	says(`a mailing list that has just delivered to 100 recipients has credit for about 200 stale subscribers.`,
		mailToList(100), blockedBetween(180, 220, noPause, newUnknownRcpt)),

	says(`After a week of daily logins, a block takes about 14 failed login names for an IP address with one user, and
		about 30 with three.`,
		branch(every(day, 7, loginOfEach(1)), blockedBetween(13, 15, noPause, newLoginName)),
		branch(every(day, 7, loginOfEach(3)), blockedBetween(27, 33, noPause, newLoginName))),
}

// queuedMessage is an accepted message whose recipients are not logged.
var queuedMessage = logLines("postfix/smtpd[7]: NEWID: client=CLIENT",
	"postfix/qmgr[8]: NEWID: from=<sender@partner.example>, size=900, nrcpt=1 (queue active)")
