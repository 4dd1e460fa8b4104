package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// This file has the claims of scoring.md.

var scoreClaims = []claim{
	says(`keeps a score for each client, which is an IPv4 address or an IPv6 /64.`,
		branch(fromEach("2001:db8::%x", 10, newUnknownRcpt), blockCovers("2001:db8::/64")),
		branch(fromEach("2001:db8:0:%x::1", 10, newUnknownRcpt), hasBlocks(0))),

	says(`A client is blocked when it reaches the threshold of 100 points.`,
		blockedAt(10, noPause, newUnknownRcpt), hasPoints(inDictionary, 100), blockCovers("198.51.100.7/32")),

	says(`## Points, threshold and half-life A client has four separate scores, and any of them can trigger a block.`,
		atOnce(9, newUnknownRcpt, spamRejected, smtpError), atOnce(6, newLoginName), hasBlocks(0),
		branch(newUnknownRcpt, hasBlocks(1)),
		branch(spamRejected, hasBlocks(1)),
		branch(smtpError, hasBlocks(1)),
		branch(newLoginName, hasBlocks(1))),

	says(`| dictionary attack | unknown recipients, spamtraps | 25 |`,
		branch(dictionaryAttack, blockCloses(block.ScopeMX)),
		withSpamtraps, adds(inDictionary, 1000, spamtrapHit), blockCloses(block.ScopeMX)),

	says(`| spam | mail rejected by a content filter such as Rspamd, DNSBL listings, complaints | 25 |`,
		adds(inSpam, 100, atOnce(10, spamRejected)), blockCloses(block.ScopeMX)),

	says(`| protocol violations | pregreet, relay probes, SMTP errors, stalled sessions in a flood | 25 |`,
		adds(inProtocol, 100, pregreetAndDrop, atOnce(2, newRelayDomain, smtpError)), blockCloses(block.ScopeMX)),

	says(`| brute force | failed logins | all protected ports |`, bruteForceAttack, blockCloses(block.ScopeAll)),

	says(`| 10 different unknown recipients | 10 | a minute |`,
		branch(adds(inDictionary, 10, newUnknownRcpt)),
		branch(atOnce(10, rcptUnknown("former")), hasBlocks(0)),
		blockedWithin(10, time.Minute, 2*time.Minute, newUnknownRcpt)),

	says(`| 10 messages that a content filter rejects, or discards as spam | 10 | a minute |`,
		branch(adds(inSpam, 10, spamRejected), adds(inSpam, 10, discardedInQueue)),
		blockedWithin(10, time.Minute, 2*time.Minute, spamRejected)),

	says(`| 10 SMTP protocol errors | 10 | a minute |`,
		branch(adds(inProtocol, 10, smtpError)),
		blockedWithin(10, time.Minute, 2*time.Minute, smtpError)),

	says(`| relay attempts to 7 different domains | 15 | five minutes |`,
		blockedWithin(7, 5*time.Minute, 10*time.Minute, newRelayDomain)),

	says(`| 2 pregreets (commands before the server's greeting) | 50 | one calendar day in UTC |`,
		branch(adds(inProtocol, 50, pregreetAndDrop)),
		blockedWithin(2, day-time.Minute, day, pregreetAndDrop)),

	says(`| talks before your server's greeting three times in three weeks | 25 |`,
		branch(blockedAt(3, 21*day/2, pregreetAndDrop)),
		branch(pregreetAndDrop, elapse(21*day), pregreetAndDrop, causesBlock(pregreetAndDrop)),
		branch(pregreetAndDrop, elapse(day), pregreetAndDrop, elapse(20*day), causesBlock(pregreetAndDrop)),
		advanceTo(day-time.Hour), blockedAt(3, 20*time.Hour, pregreetAndDrop)), // the first two span midnight in UTC

	says(`| 7 AUTH commands on port 25, if AUTH is not offered there | 15 | 48 hours |`,
		branch(adds(inProtocol, 15, authNotOffered)),
		advanceTo(day-time.Minute), blockedWithin(7, 48*time.Hour, 49*time.Hour, authNotOffered)),

	says(`| failed logins under 7 different names | 15 | 48 hours |`,
		branch(adds(inBruteForce, 15, newLoginName)),
		advanceTo(day-time.Minute), blockedWithin(7, 48*time.Hour, 49*time.Hour, newLoginName)),

	says(`| 500 fruitless sessions or rejections (a storm) | 100 for all | five minutes |`,
		blockedWithin(500, 5*time.Minute, 6*time.Minute, hangUp("smtpd"))),

	says(`| 1 message to a spamtrap that you have configured | 1,000 | |`,
		withSpamtraps, causesBlock(spamtrapHit), hasPoints(inDictionary, 1000)),

	says(`Points decay with a half-life of 90 minutes`,
		atOnce(8, newUnknownRcpt, spamRejected, smtpError), atOnce(4, newLoginName), elapse(90*time.Minute),
		hasPoints(inDictionary, 40), hasPoints(inSpam, 40), hasPoints(inProtocol, 40), hasPoints(inBruteForce, 60)),

	says(`One that tries an unknown recipient every 15 minutes is never blocked.`,
		neverBlocked(15*time.Minute, newUnknownRcpt)),

	says(`The points for login names last for weeks`,
		atOnce(4, newLoginName), elapse(14*day), hasPoints(inBruteForce, 32)),

	says(`A first block lasts three days, and each further one twice as long, up to a week.`,
		dictionaryAttack, blockLasts(3*day),
		elapse(3*day), dictionaryAttack, blockLasts(6*day),
		elapse(6*day), dictionaryAttack, blockLasts(7*day)),

	says(`| Time | What the client does | Change | Dictionary score |
		|---|---|---|---|
		| 09:00 | It delivers a message to one recipient. | -24 | -24 |
		| 09:00 | It tries 8 different recipients that do not exist. | +80 | 56 |
		| 09:00 | It tries 2 of them again. Repeats do not count. | 0 | 56 |
		| 10:30 | It has been silent for 90 minutes, so the score has halved. | -28 | 28 |
		| 10:30 | It tries 7 more recipients that do not exist. | +70 | 98 |
		| 10:30 | It tries another. | +10 | 108 |
		The last attempt closes port 25 to this client for three days. If it delivers a message in its first
		trial, which is due at 10:45, the block is lifted.`,
		advanceTo(9*time.Hour), mailTo("anna"), hasPoints(inDictionary, -24),
		atOnce(6, newUnknownRcpt), twoFormerRecipients, hasPoints(inDictionary, 56),
		addsNothing(twoFormerRecipients),
		elapse(90*time.Minute), hasPoints(inDictionary, 28),
		blockedAt(8, noPause, newUnknownRcpt), hasPoints(inDictionary, 108),
		blockCloses(block.ScopeMX), blockLasts(3*day),
		elapse(14*time.Minute), mailTo("ben"), blockIsLifted(false),
		elapse(time.Minute), mailTo("ben"), blockIsLifted(true)),
}

var protectionClaims = []claim{
	says(`An accepted message offsets two spam rejections, and each different valid recipient offsets about two
		unknown ones.`,
		mailTo("anna"), atOnce(2, spamRejected, newUnknownRcpt), hasPoints(inSpam, 0), hasPoints(inDictionary, -4)),

	says(`Each day on which a user logs in offsets about one failed login name.`,
		loginAs("anna"), newLoginName, hasPoints(inBruteForce, -5)),

	says(`Credit halves every week. Mail credit does not offset failed logins.`,
		branch(mailTo("anna"), elapse(7*day), hasPoints(inDictionary, -12)),
		mailToEach(10), blockedAt(7, noPause, newLoginName)),

	says(`A repeated mistake counts once.`,
		branch(adds(inDictionary, 10, atOnce(5, rcptUnknown("former")))),
		branch(adds(inBruteForce, 15, atOnce(5, oldPassword)))),

	says(`a repeated pregreet or protocol error counts once too. Where your users log in, protocol violations and
		relay attempts do not count at all.`,
		branch(mailTo("anna"), adds(inProtocol, 50+10, atOnce(5, pregreetAndDrop, smtpError))),
		loginAs("anna"), addsNothing(pregreetAndDrop, smtpError, newRelayDomain)),

	says(`large providers such as Gmail and Microsoft 365`,
		fromAddr("40.107.0.41", exemptBy(engine.GateNames, dictionaryAttack))), // in a built-in range

	says(`a host that delivers a tenth of your mail, or relays mail for many domains;`,
		branch(hourlyMail(3), otherMail(270), isSharedAddr()),
		branch(relayedMail(15, 15, 3), isSharedAddr())),

	says(`an address from which about five or more of your users log in, although its port 25 can still be blocked.`,
		loginOfEach(5), exemptBy(engine.GateOthers, atOnce(30, newLoginName)),
		dictionaryAttack, blockCloses(block.ScopeMX)),

	says(`An unknown client that your mail server has rejected in two sessions because of a DNSBL, on port 25. |
		three days |`,
		blockedAt(2, time.Minute, dnsblSession), blockCloses(block.ScopeMX), blockLasts(3*day)),

	says(`A whole /24, if at least 14 of its addresses offend together, and it has had no accepted mail or login for
		weeks. | six hours at first |`,
		branch(mailTo("anna"), networkAttack, hasBlocks(0)),
		blocksNetworkAt(14, networkAddrs, "198.51.100.0/24", thirtyPoints),
		networkAttack, blockLasts(6*time.Hour)),

	says(`Once logins to one of your accounts have failed from 80 clients in an hour: each further client that
		fails, on all protected ports. Networks with successful logins get several attempts. | an hour |`,
		fromAddr(distantAddr, loginAs("anna")), fromAddr(neighborAddr, loginAs("ben")),
		fromEach("198.18.%d.1", 70, failAs("anna")), hasBlocks(0), // the clients are counted approximately
		fromEach("198.19.%d.1", 20, failAs("anna")),
		fromAddr("198.19.200.1", causesBlock(failAs("anna"))), blockCloses(block.ScopeAll), blockLasts(time.Hour),
		blockedAt(5, noPause, failAs("anna"))),

	says(`A new installation blocks no networks until it has three days of logs.`,
		branch(advanceTo(-day-time.Second), networkAttack, hasBlocks(0)), // the log starts four days before manualStart
		branch(advanceTo(-day), networkAttack, hasBlocks(1))),
}

// situationClaims has the rows of the table "What to expect".
var situationClaims = []claim{
	says(`| A phone retries an old password. | Not blocked if it retries once a minute, or even every ten seconds
		from a known client. |`,
		neverBlocked(time.Minute, oldPassword),
		loginAs("anna"), neverBlocked(10*time.Second, oldPassword)),

	says(`| A user mistypes a password a few times. | Not blocked, because the login name counts once. |`,
		adds(inBruteForce, 15, every(5*time.Second, 5, failAs("anna"))), hasBlocks(0)),

	says(`| A bot guesses passwords for one name without a pause. | Blocked on all protected ports at the 20th
		attempt. |`,
		blockedAt(20, time.Second, failAs("admin")), blockCloses(block.ScopeAll)),

	says(`| A user sends mail without logging in, and relaying is denied. | Not blocked`,
		neverBlocked(time.Minute, relayAttempt("anna", "first", "second"))),

	says(`The office is blocked on all protected ports when the guesses have used up its credit. A user's login in a
		trial lifts the block. |`,
		loginOfEach(3), blockedAt(11, noPause, newLoginName), blockCloses(block.ScopeAll),
		elapse(15*time.Minute), loginOfEach(1), blockIsLifted(true)),

	says(`| A botnet makes a few attempts from each of many scattered addresses. | Not blocked, unless it
		concentrates on one account. |`,
		fromEach("198.18.%d.1", 200, atOnce(3, newLoginName, newUnknownRcpt)), hasBlocks(0)),

	says(`| A regular newsletter has some deleted mailboxes among its recipients. | Not blocked`,
		every(7*day, 4, mailToList(50), atOnce(30, newUnknownRcpt)), hasBlocks(0)),

	says(`| A first mailing to an old list begins with ten deleted mailboxes. | Blocked on port 25, until it
		delivers a message in a trial. |`,
		blockedAt(10, noPause, newUnknownRcpt), blockCloses(block.ScopeMX),
		elapse(15*time.Minute), mailTo("anna"), blockIsLifted(true)),

	says(`| A server keeps retrying one unknown recipient from its queue. | Not blocked, because the recipient
		counts once. |`,
		neverBlocked(5*time.Minute, rcptUnknown("former"))),

	says(`| A new sender is greylisted, and retries. | No points. |`,
		addsNothing(every(time.Minute, 30, rcptGreylisted("anna")))),

	says(`| A partner that sends you mail gets listed on a DNSBL. | Not blocked, because it is known.`,
		mailTo("anna"), elapse(7*day), neverBlocked(10*time.Minute, dnsblSession)),

	says(`Rarely blocked: a bounce adds only half a point, unless it is part of a burst from a client with little
		accepted mail. |`,
		branch(adds(inDictionary, 0.5, rcptBounce(anyNew))), neverBlocked(time.Minute, rcptBounce(anyNew)),
		branch(atOnce(30, rcptBounce(anyNew)), hasBlocks(1)),
		atOnce(6, mailTo("anna")), atOnce(30, rcptBounce(anyNew)), hasBlocks(0)),

	says(`| A sender hits a spamtrap. | Blocked on port 25, unless it has had about 40 messages accepted. |`,
		withSpamtraps, otherMail(100), // the client would otherwise be exempt as a major sender
		branch(atOnce(39, mailTo("anna")), causesBlock(spamtrapHit), blockCloses(block.ScopeMX)),
		branch(atOnce(40, mailTo("anna")), spamtrapHit, hasBlocks(0))),

	says(`| A monitor connects and quits every few seconds. | No points. |`,
		addsNothing(every(2*time.Second, 600, hangUp("smtpd")))),

	says(`No points for recipients that have had mail in recent weeks.`,
		localMail, elapse(7*day), addsNothing(rcptUnknown("anna"), rcptUnknown("ben"))),
}
