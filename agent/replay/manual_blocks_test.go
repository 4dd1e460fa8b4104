package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file has the claims on the duration of blocks, on networks and on the evidence.

var durationClaims = []claim{
	says(`The first block lasts three days (block.for), and each further one twice as long, up to one week
		(block.max).`,
		dictionaryAttack, blockLasts(3*day),
		elapse(3*day), dictionaryAttack, blockLasts(6*day),
		elapse(6*day), dictionaryAttack, blockLasts(7*day),
		withConfig("block: {for: 1h, max: 3h}"), blockLasts(3*time.Hour)),

	says(`as do 90 days without activity.`,
		dictionaryAttack,
		branch(elapse(90*day-time.Second), causesBlock(dictionaryAttack), blockLasts(6*day)),
		branch(elapse(90*day), causesBlock(dictionaryAttack), blockLasts(3*day))),

	says(`A DNSBL block does not depend on the score, lasts three days, and never doubles.`,
		blockedAt(2, time.Minute, dnsblSession), blockLasts(3*day), hasPoints(inSpam, 0),
		elapse(3*day), atOnce(2, dnsblSession), hasBlocks(2), blockLasts(3*day)),

	says(`A block for distributed brute force lasts an hour.`,
		distributedAttack, blockLasts(time.Hour)),

	says(`A client that was blocked because of its score gets trials, and the block is lifted if it delivers a
		message or logs in.`,
		branch(dictionaryAttack, elapse(15*time.Minute), mailTo("anna"), blockIsLifted(true)),
		branch(bruteForceAttack, elapse(15*time.Minute), loginAs("anna"), blockIsLifted(true))),

	says(`An unknown client gets no trials after a spamtrap hit.`,
		withSpamtraps, spamtrapHit, elapse(day), mailTo("anna"), blockIsLifted(false)),

	says(`A relapse resumes the lifted block.`,
		dictionaryAttack, elapse(15*time.Minute), mailTo("anna"), elapse(time.Minute),
		dictionaryAttack, hasBlocks(2), blockLasts(3*day-16*time.Minute)),
}

const networkAddrs = "198.51.100.%d"

var (
	thirtyPoints = atOnce(3, newUnknownRcpt)
	// networkAttack just blocks the /24 of manualClient.
	networkAttack = fromEach(networkAddrs, 14, thirtyPoints)
)

// blocksNetworkAt checks that the nth address that runs steps causes a block of prefix, and no earlier one does.
func blocksNetworkAt(n int, format, prefix string, steps ...logStep) logStep {
	return sequence(
		branch(fromEach(format, n-1, steps...), hasBlocks(0)),
		branch(fromEach(format, n, steps...), hasBlocks(1), blockCovers(prefix)))
}

// reblocksNetwork checks the durations of successive blocks of a network, each of which follows the last at once.
func reblocksNetwork(durations ...time.Duration) logStep {
	return numbered(len(durations), func(i int) logStep {
		attack := fromEach(networkAddrs, 20, thirtyPoints)
		return sequence(attack, hasBlocks(i), blockLasts(durations[i-1]), elapse(durations[i-1]))
	})
}

var networkClaims = []claim{
	says(`Each client adds its first 30 points to its /24, or to its /56 and /48. These points decay with the usual
		half-life.`,
		blocksNetworkAt(14, networkAddrs, "198.51.100.0/24", atOnce(9, newUnknownRcpt)),
		fromEach(networkAddrs, 12, thirtyPoints), elapse(90*time.Minute), // 180 points are left
		blocksNetworkAt(8, "198.51.100.10%d", "198.51.100.0/24", thirtyPoints)),

	says(`It has 400 points, from at least 14 addresses of a /24, /64s of a /56, or /56s of a /48.`,
		blocksNetworkAt(40, networkAddrs, "198.51.100.0/24", newUnknownRcpt),
		blocksNetworkAt(14, "2001:db8:1:%x::1", "2001:db8:1::/56", thirtyPoints),
		blocksNetworkAt(14, "2001:db8:1:%x00::1", "2001:db8:1::/48", thirtyPoints),
		fromEach("2001:db8:1:%x01::1", 13, thirtyPoints),
		fromEach("2001:db8:1:%x02::1", 13, thirtyPoints), hasBlocks(0)),

	says(`It has had no accepted mail or login for two weeks. Mail or a login can protect it for up to four weeks.`,
		forTwoToFourWeeks(mailTo("anna"), sequence(networkAttack, hasBlocks(0)),
			sequence(fromEach("198.51.100.1%02d", 14, thirtyPoints), hasBlocks(1))),
		loginAs("anna"), networkAttack, hasBlocks(0)),

	says(`The installation has seen three days of logs, including existing ones.`,
		branch(advanceTo(-day-time.Second), networkAttack, hasBlocks(0)), // the log starts four days before manualStart
		branch(advanceTo(-day), networkAttack, hasBlocks(1))),

	says(`These conditions are checked when an offence adds points to the network. If the network has the points but
		is not blocked, the next check is at least ten minutes later.`,
		advanceTo(-day-time.Minute), fromEach(networkAddrs, 20, thirtyPoints),
		elapse(10*time.Minute-time.Second), fromAddr("198.51.100.100", newUnknownRcpt), hasBlocks(0),
		elapse(time.Second), fromAddr("198.51.100.100", rcptRejected("450 4.2.0 Greylisted")), hasBlocks(0),
		fromAddr("198.51.100.100", newUnknownRcpt), hasBlocks(1)),

	says(`For a network, a name counts once in two to four weeks, however many of its addresses try it. A pool of
		servers that retries one old password or a few deleted mailboxes is therefore not blocked.`,
		branch(fromEach(networkAddrs, 60, oldPassword), hasBlocks(0)),
		branch(fromEach(networkAddrs, 60, rcptUnknown("former1"), rcptUnknown("former2")), hasBlocks(0)),
		forTwoToFourWeeks(fromAddr("198.51.100.100", oldPassword),
			sequence(fromEach(networkAddrs, 13, newLoginName), fromAddr("198.51.100.14", oldPassword), hasBlocks(0)),
			sequence(fromEach(networkAddrs, 13, newLoginName), fromAddr("198.51.100.14", oldPassword), hasBlocks(1)))),

	says(`Recipients and relay domains are recorded only after the network's first 30 points.`,
		branch(fromAddr("198.51.100.100", rcptUnknown("former"), atOnce(2, newUnknownRcpt)),
			fromEach(networkAddrs, 12, thirtyPoints), fromAddr("198.51.100.13", rcptUnknown("former")), hasBlocks(1)),
		branch(fromEach(networkAddrs, 12, thirtyPoints),
			fromAddr("198.51.100.100", rcptUnknown("former"), atOnce(2, newUnknownRcpt)),
			fromAddr("198.51.100.13", rcptUnknown("former")), hasBlocks(0))),

	says(`A login name that is new to the network counts double, so one failed login from each of 14 addresses
		within five minutes is enough if the names differ (password spraying).`,
		fromEach(networkAddrs, 13, newLoginName), hasBlocks(0),
		branch(elapse(5*time.Minute), fromAddr("198.51.100.14", newLoginName), hasBlocks(1)),
		branch(elapse(10*time.Minute), fromAddr("198.51.100.14", newLoginName), hasBlocks(0))),

	says(`A network block closes the same ports as a block for the highest score of its last offender would.`,
		branch(fromEach(networkAddrs, 13, newLoginName), fromAddr("198.51.100.14", thirtyPoints),
			blockCloses(block.ScopeMX)),
		branch(fromEach(networkAddrs, 13, thirtyPoints), fromAddr("198.51.100.14", newLoginName),
			blockCloses(block.ScopeAll))),

	says(`It lasts six hours the first time, and each further one twice as long, up to one week.`,
		reblocksNetwork(6*time.Hour, 12*time.Hour, day, 2*day, 4*day, 7*day, 7*day)),

	says(`Nothing wider is blocked automatically.`,
		fromEach("198.18.%d.1", 250, thirtyPoints), fromEach("2001:db8:%x::1", 250, thirtyPoints), hasBlocks(0)),

	says(`Some providers put many customers in one /64. If a /64 is a known client, or the only evidence is a DNSBL
		listing, the first three offending addresses are blocked individually, and the fourth blocks the /64.`,
		branch(fromEach("2001:db8::%x", 3, atOnce(2, dnsblSession)), hasBlocks(3), blockCovers("2001:db8::3/128"),
			fromAddr("2001:db8::4", atOnce(2, dnsblSession)), blockCovers("2001:db8::/64")),
		fromAddr("2001:db8::25", loginAs("anna")),
		fromEach("2001:db8::%x", 3, dictionaryAttack), hasBlocks(3), blockCovers("2001:db8::3/128"),
		fromAddr("2001:db8::4", dictionaryAttack), blockCovers("2001:db8::/64")),

	says(`Each individual block halves the score of the /64.`,
		fromAddr("2001:db8::25", loginAs("anna")),
		fromAddr("2001:db8::1", dictionaryAttack, hasPoints(inDictionary, 50)),
		fromAddr("2001:db8::2", blockedAt(5, noPause, newUnknownRcpt))),
}

var evidenceClaims = []claim{
	says(`8 failed logins (8 names), 12 messages accepted, in 8 days
		brute force, 102 points: 8 failed logins with new names [wrong-login] +120, decay -18`,
		advanceTo(12*time.Hour), mailToEach(12), every(30*time.Hour, 8, newLoginName),
		showsEvidence("8 failed logins (8 names), 12 messages accepted, in 8 days\n"+
			"brute force, 102 points: 8 failed logins with new names [wrong-login] +120, decay -18")),

	says(`Offences are counted from the client's first offence. The count starts again only after a day without
		offences, and only if no points are left. The time is that from the first offence to the last.`,
		newUnknownRcpt,
		branch(elapse(day), newUnknownRcpt, elapse(time.Hour),
			showsEvidence("2 unknown recipients, 0 messages accepted, in 24 h")),
		branch(elapse(day+time.Second), newUnknownRcpt,
			showsEvidence("1 unknown recipient, 0 messages accepted, in 0 s")),
		branch(newLoginName, elapse(2*day), newUnknownRcpt, showsEvidence("2 unknown recipients"))),

	says(`Accepted messages and successful logins are all that this node has seen from the client, including the
		messages of authenticated users.`,
		mailToEach(2), loginAs("anna"), elapse(60*day), submission("anna"), newUnknownRcpt,
		showsEvidence("3 messages accepted, 2 successful logins")),

	says(`The points add up to the score.`,
		atOnce(8, newUnknownRcpt), elapse(90*time.Minute),
		showsEvidence("dictionary attack, 40 points: 8 unknown recipients [unknown-recipient] +80, decay -40")),

	says(`earlier credit is the credit at the first offence.`,
		loginAs("anna"), atOnce(5, newLoginName), atOnce(3, loginAs("ben")),
		showsEvidence("brute force, 35 points: earlier credit -20, "+
			"5 failed logins with new names [wrong-login] +75, 1 login credit [login] -20"),
		fromAddr(distantAddr, loginAs("anna"), atOnce(3, failAs("anna")),
			showsEvidence("brute force, -20 points: earlier credit -20, 3 repeats or harmless events not counted"))),

	says(`decay includes the points that were removed when a block was lifted.`,
		atOnce(20, newLoginName), elapse(15*time.Minute), loginAs("anna"),
		showsEvidence("brute force, 50 points: 20 failed logins with new names [wrong-login] +300, "+
			"1 login credit [login] -20, decay -230")),

	says(`and replay of 12,500.`,
		newLoginName, elapse(time.Minute), fromEach("2001:db8:%x::1", 12_499, smtpError),
		branch(showsEvidence("1 failed login with a new name [wrong-login] +15")),
		fromAddr(distantAddr, smtpError), showsEvidence("15 points: earlier offences (details not kept) +15")),
}
