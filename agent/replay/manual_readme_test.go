package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// This file has the claims of the README on detection.

// failedSession is an SMTP session that would fail a trial.
var failedSession = sequence(logLines("postfix/smtpd[7]: connect from CLIENT"), newUnknownRcpt,
	logLines("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4"))

var readmeClaims = []claim{
	says(`detects dictionary attacks, login brute force, relay probes and repeated DNSBL hits`,
		branch(dictionaryAttack, hasBlocks(1)),
		branch(bruteForceAttack, hasBlocks(1)),
		branch(blockedAt(7, noPause, newRelayDomain)),
		branch(blockedAt(2, time.Minute, dnsblSession))),

	says(`Automatic blocks expire within a week`, every(7*day, 10, dictionaryAttack), hasBlocks(10), blockLasts(7*day)),

	says(`Abuse raises the score of an IPv4 address or IPv6 /64, and accepted mail and successful logins lower it.
		At 100 points the client is blocked.`,
		branch(fromEach("2001:db8::%x", 10, newUnknownRcpt), blockCovers("2001:db8::/64")),
		branch(mailTo("anna"), blockedAt(13, noPause, newUnknownRcpt), hasPoints(inDictionary, 130-24)),
		branch(loginAs("anna"), blockedAt(8, noPause, newLoginName), hasPoints(inBruteForce, 120-20))),

	says(`Ten different unknown recipients within a minute, or failed logins under seven names within two days,
		block a new client.`,
		branch(blockedWithin(10, time.Minute, 2*time.Minute, newUnknownRcpt)),
		branch(blockedWithin(7, 2*day, 3*day, newLoginName))),

	says(`At an address with logins or accepted mail, a repeated mistake counts once unless it is as fast as password
		guessing.`,
		branch(loginAs("anna"), every(time.Minute, 60, atOnce(10, oldPassword)),
			showsEvidence("1 failed login with a new name [wrong-login] +15"),
			showsEvidence("599 repeats or harmless events not counted")),
		branch(mailTo("anna"), every(time.Minute, 60, pregreetAndDrop),
			showsEvidence("1 pregreet [talks-first] +50, 59 repeats")),
		branch(loginAs("anna"), every(time.Second, 60, oldPassword), hasBlocks(1))),

	says(`A block closes port 25. A block for brute force also closes the submission, IMAP and POP3 ports.`,
		dictionaryAttack, blockCloses(block.ScopeMX), bruteForceAttack, blockCloses(block.ScopeAll)),

	says(`A block lasts 3 days, and up to 7 for repeat offenders.`,
		branch(dictionaryAttack, blockLasts(3*day)),
		branch(every(7*day, 3, dictionaryAttack), blockLasts(7*day)),
		branch(atOnce(2, dnsblSession), blockLasts(3*day))),

	says(`large providers and your allowlist are never blocked automatically.`,
		fromAddr("40.107.0.41", exemptBy(engine.GateNames, dictionaryAttack)), // in a built-in range
		withConfig("allow: [198.51.100.7]"), exemptBy(engine.GateNever, bruteForceAttack)),

	says(`A block from scoring ends by itself if the client delivers a message or logs in during a trial.`,
		branch(dictionaryAttack, elapse(14*time.Minute), mailTo("anna"), blockIsLifted(false)),
		branch(dictionaryAttack, elapse(15*time.Minute), mailTo("anna"), blockIsLifted(true)),
		branch(bruteForceAttack, elapse(15*time.Minute), loginAs("anna"), blockIsLifted(true))),

	says(`The first trial is due after 15 minutes, and a failed one normally doubles the pause, up to 16 hours.`,
		dictionaryAttack, every(time.Minute, 51*60, failedSession),
		blockHasTrials(15, 30, 60, 2*60, 4*60, 8*60, 16*60, 16*60)),

	says(`Failed logins can block a shared IP address and lock out its users, unless about five or more users log in
		from it.`,
		loginOfEach(4), notExempt(atOnce(30, newLoginName)),
		loginOfEach(5), exemptBy(engine.GateOthers, atOnce(30, newLoginName))),
}
