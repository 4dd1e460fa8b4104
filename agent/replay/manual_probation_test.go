package replay

import "time"

// This file has the claims on trials.

// trialIsDue waits for the first trial of a block.
var trialIsDue = elapse(15 * time.Minute)

// failsTrialAt checks that a message passes a running trial after n-1 offences, but not after n.
func failsTrialAt(n int, offence logStep) logStep {
	return sequence(
		branch(atOnce(n-1, offence), mailTo("anna"), blockIsLifted(true)),
		branch(atOnce(n, offence), mailTo("anna"), blockIsLifted(false)))
}

var probationClaims = []claim{
	says(`The first trial is due 15 minutes after the block`,
		dictionaryAttack,
		branch(elapse(14*time.Minute), mailTo("anna"), blockIsLifted(false)),
		branch(trialIsDue, mailTo("anna"), blockIsLifted(true))),

	says(`Accepted mail does not lift a block for brute force.`,
		bruteForceAttack, trialIsDue, mailTo("anna"), blockIsLifted(false),
		loginAs("anna"), blockIsLifted(true)),

	says(`That takes 20 unknown recipients, which cost less than usual, or four new login names, five spam rejections,
		one pregreet or one storm.`,
		branch(bruteForceAttack, trialIsDue,
			branch(atOnce(3, newLoginName), loginAs("anna"), blockIsLifted(true)),
			branch(atOnce(4, newLoginName), loginAs("anna"), blockIsLifted(false))),
		dictionaryAttack, trialIsDue,
		failsTrialAt(20, newUnknownRcpt), failsTrialAt(5, spamRejected), failsTrialAt(1, pregreetAndDrop),
		failsTrialAt(500, hangUp("smtpd"))),

	says(`A single guess is enough from a client that has failed under 15 names.`,
		atOnce(14, newLoginName), trialIsDue, newLoginName, loginAs("anna"), blockIsLifted(false)),

	says(`The pause then doubles: 30 minutes, an hour, and so on up to 16 hours.`,
		dictionaryAttack, every(time.Minute, 35*60, failedSession),
		blockHasTrials(15, 30, 60, 2*60, 4*60, 8*60, 16*60)),

	says(`If the client is only greylisted, for example, it can keep retrying.`,
		dictionaryAttack, trialIsDue, every(5*time.Minute, 8, rcptGreylisted("anna")),
		mailTo("anna"), blockIsLifted(true)),

	says(`| Time | What happens |
		|---|---|
		| 10:00 | Ten messages are rejected, and the server is blocked for a dictionary attack. |
		| 10:05 | It connects again. No trial is due yet, so its packets are dropped. |
		| 10:15 | It gets a trial. Twenty more rejections use up the budget, which doubles the pause. |
		| 10:45 | In the next trial, the last ten are rejected and the good message is accepted. The block is
		lifted. |`,
		blockedAt(10, noPause, newUnknownRcpt),
		elapse(5*time.Minute), newUnknownRcpt,
		elapse(10*time.Minute), atOnce(20, newUnknownRcpt),
		branch(elapse(29*time.Minute), mailTo("anna"), blockIsLifted(false)),
		elapse(30*time.Minute), atOnce(10, newUnknownRcpt), mailTo("anna"),
		blockHasTrials(15, 30), blockIsLifted(true)),

	says(`One every three hours. It succeeds when the client has been delisted, and retries.`,
		atOnce(2, dnsblSession),
		branch(elapse(3*time.Hour-time.Minute), mailTo("anna"), blockIsLifted(false)),
		elapse(3*time.Hour), mailTo("anna"), blockIsLifted(false),
		elapse(10*time.Minute), mailTo("anna"), blockIsLifted(true)),

	says(`| For a spamtrap, or for the points of listings on dns.lists | Only for a known client.`,
		withSpamtraps,
		branch(spamtrapHit, trialIsDue, mailTo("anna"), blockIsLifted(false)),
		branch(mailTo("anna"), elapse(day), spamtrapHit, trialIsDue, mailTo("anna"), blockIsLifted(true))),

	says(`After 15 minutes, the first successful login frees the whole office. A device with an old password does
		not lengthen the pause`,
		loginAs("anna"), elapse(time.Hour), oldPassword, atOnce(8, newLoginName), hasBlocks(1),
		every(time.Minute, 120, oldPassword), loginAs("anna"), blockIsLifted(true)),
}
