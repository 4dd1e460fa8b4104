package replay

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file has the claims on the example of evidence, and on weights.

var (
	twoFormerRecipients = sequence(rcptUnknown("former1"), rcptUnknown("former2"))
	// whyExampleStart is the message and the first ten attempts of the client in the example of `why --long`.
	whyExampleStart = sequence(mailTo("anna"), atOnce(6, newUnknownRcpt), atOnce(2, twoFormerRecipients))
)

var evidenceExampleClaims = []claim{
	says(`This client delivered one message, and then tried 18 unknown recipients at once. Two of the early attempts
		were repeats.`,
		whyExampleStart, atOnce(8, newUnknownRcpt), showsEvidence("18 unknown recipients, 1 message accepted")),

	says(`198.51.100.7 is BLOCKED on port 25 until 2026-12-31 04:20:36 UTC (3d left) because it tried to send mail
		to nonexistent recipients
		entry block 198.51.100.7/32 (dictionary attack, ports: 25) by node mx1, since 2026-12-28 04:20:36 UTC, until
		2026-12-31 04:20:36 UTC
		drops 0 packets
		evidence 15 unknown recipients, 1 message accepted, in 1 s
		score 106 (threshold 100) for 198.51.100.7/32
		dictionary attack, 106 points: earlier credit -24, 13 unknown recipients [unknown-recipient] +130, 2 repeats
		or harmless events not counted
		| Dec 28 04:20:35 mx1 postfix/smtpd[812]: NOQUEUE: reject: RCPT from unknown[198.51.100.7]: 550 5.1.1
		<a***@example.org>: ...
		| Dec 28 04:20:36 mx1 postfix/smtpd[812]: NOQUEUE: reject: RCPT from unknown[198.51.100.7]: 550 5.1.1
		<b***@example.org>: ...
		now 18 unknown recipients, 1 message accepted, in 1 s
		score 136 (threshold 100) for 198.51.100.7/32
		dictionary attack, 136 points: earlier credit -24, 16 unknown recipients [unknown-recipient] +160, 2 repeats
		or harmless events not counted
		activity 1 message accepted (last on 2026-12-28)
		DNS PTR lookup failed temporarily
		trial the next trial is allowed at 2026-12-28 04:35:36 UTC; an accepted message in a trial
		lifts the block
		history 2026-12-28 04:20:36 UTC block 198.51.100.7/32 by agent ("dictionary attack: 15 unknown recipients, 1
		message accepted, in 1 s")
		unblock run mxshieldctl unblock 198.51.100.7 to end the block immediately, reset the score to 0 and start a
		1h grace period without automatic blocks (see --hold)`,
		whyExampleStart, elapse(time.Second), atOnce(5, newUnknownRcpt), blockCloses(block.ScopeMX), blockLasts(3*day),
		showsEvidence("15 unknown recipients, 1 message accepted, in 1 s\ndictionary attack, 106 points: "+
			"earlier credit -24, 13 unknown recipients [unknown-recipient] +130, "+
			"2 repeats or harmless events not counted"),
		atOnce(3, newUnknownRcpt),
		showsEvidence("136 points: earlier credit -24, 16 unknown recipients [unknown-recipient] +160, 2 repeats")),

	says(`| evidence | The events up to the moment of the block, whether or not they added points. The block came at
		the 15th attempt. |
		| score | The highest of the client's scores at that moment. |
		| line below score | How that score adds up. The message had earned 24 points of credit, 13 different
		recipients added 10 points each, and the 2 repeats added nothing. The name in brackets is the rule's key in
		weights. |`,
		whyExampleStart, blockedAt(5, noPause, newUnknownRcpt), hasPoints(inDictionary, 13*10-24)),
}

// turnsOff checks that a series of events causes a block, unless their kind has the weight 0.
func turnsOff(kind string, event logStep) logStep {
	return branch(atOnce(30, event), hasBlocks(1), withConfig("weights: {"+kind+": 0}"), hasBlocks(0))
}

var detectorClaims = []claim{
	says(`set the weight of its event kind to 0 and restart the agent. With this setting, unknown recipients add no
		points: weights: {unknown_recipient: 0}`,
		turnsOff("unknown_recipient", newUnknownRcpt),
		turnsOff("unknown_recipient", rcptUnknown("former")),
		turnsOff("auth_failure", newLoginName),
		turnsOff("auth_failure", authNotOffered),
		turnsOff("relay_denied", newRelayDomain),
		turnsOff("pregreet", pregreetAndDrop),
		turnsOff("protocol_error", smtpError),
		turnsOff("spam_reject", spamRejected),
		turnsOff("dnsbl_reject", dnsblSession)),

	says(`do not depend on points, and continue without a weight for auth_failure.`,
		withConfig("weights: {auth_failure: 0}"), distributedAttack, causesBlock(failAs("anna"))),
}

// unknownRecipientsAdd checks the points for an unknown recipient, for one after a valid recipient, and for a bounce.
func unknownRecipientsAdd(plain, afterValid, bounce float64) logStep {
	return branch(
		adds(inDictionary, plain, newUnknownRcpt),
		adds(inDictionary, afterValid, rcptAfterValid("sender@partner.example")),
		adds(inDictionary, bounce, rcptBounce(anyNew)))
}

var weightClaims = []claim{
	says(`| weights | Unknown recipient | Unknown recipient after a valid one | Bounce to an unknown recipient |
		|---|---|---|---|
		| not set | 10 | 5 | 0.5 |
		| {unknown-recipient: 20} (the rule) | 20 | 5 | 0.5 |
		| {unknown_recipient: 20} (the event kind) | 20 | 10 | 1 |`,
		unknownRecipientsAdd(10, 5, 0.5),
		withConfig("weights: {unknown-recipient: 20}"), unknownRecipientsAdd(20, 5, 0.5),
		withConfig("weights: {unknown_recipient: 20}"), unknownRecipientsAdd(20, 10, 1)),

	says(`if one of them has 0 points, the other rules of its kind add none either.`,
		withConfig("weights: {unknown-beside-good: 0}"), unknownRecipientsAdd(10, 0, 0.5),
		withConfig("weights: {unknown-recipient: 0, relay: 0, wrong-login: 0}"), unknownRecipientsAdd(0, 0, 0),
		addsNothing(atOnce(5, relayAttempt("sender", "other"))), addsNothing(authNotOffered)),

	says(`weights: {unknown-beside-good: 3, unknown_recipient: 20}`,
		withConfig("weights: {unknown-beside-good: 3, unknown_recipient: 20}"),
		adds(inDictionary, 3, rcptAfterValid("sender@partner.example")), adds(inDictionary, 20, newUnknownRcpt),
		adds(inDictionary, 1, rcptBounce(anyNew))),

	says(`auth_failure: 40 doubles the default weight of 20, so a failed login with a new name adds 30 points`,
		withConfig("weights: {auth_failure: 40}"), adds(inBruteForce, 30, newLoginName)),
}
