package replay

import (
	"testing"

	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// This file lists the passages that a replay cannot check. See manual_claims_test.go.

// A passage is a quote from a page, and the tests that check it.
type passage struct {
	quote string
	tests []string // each is a directory and the name of a test in it, separated by a dot
}

func checkedBy(quote string, tests ...string) passage { return passage{quote, tests} }

const (
	scoreTests  = "agent/internal/detect/score."
	engineTests = "agent/internal/detect/engine."
	replayTests = "agent/internal/ops/replay."
	parserTests = "agent/internal/parse/maillog."
	e2eTests    = "scripts/e2e."

	outcomesTest = "agent/internal/detect/outcomes.TestOutcomes"
)

var checkedElsewhere = map[string][]passage{
	scoringPage: {
		checkedBy(`## Two promises`, outcomesTest),
		checkedBy(`In 14 simulated days on one node, a bot that goes round 15 or more invented login names gets at most
			80 sessions on one connection, and one with 7 to 14 names or with real ones about 900. A storm of hang-ups
			that lasts a day has at
			most 3,500 sessions served, which is 2% at two a second.`, outcomesTest),
		checkedBy(`retries an old one. In the simulation, queues of 700 to 800 messages and 12 presses of Retry cause no
			block.`, outcomesTest),
		checkedBy(`mxshieldctl why --long 198.51.100.7`, "ctl/internal/commands.TestDocumentedCommandsHaveValidSyntax"),
		checkedBy(`mxshieldctl unblock 198.51.100.7 This clears`, scoreTests+"TestRepeatedBlocksDoubleInDuration"),
		checkedBy(`It also starts a grace period of an hour`, engineTests+"TestEachGateCanExemptClient"),
	},
	rulesPage: {
		// These passages need a running agent or an operator.
		checkedBy(`A log line that is more than 90 minutes old when it is read adds points, but causes no block.`,
			scoreTests+"TestEventTimestampsAffectDecay"),
		checkedBy(`An unblock by an operator clears all points.`, scoreTests+"TestRepeatedBlocksDoubleInDuration"),
		checkedBy(`An unblock by an operator resets this count`, scoreTests+"TestRepeatedBlocksDoubleInDuration"),
		checkedBy(`| Grace period | Recently unblocked clients. |`, engineTests+"TestEachGateCanExemptClient"),
		checkedBy(`It causes no block, and does not lengthen a later one.`, engineTests+"TestEachGateCanExemptClient"),
		checkedBy(`If an IPv6 address is exempt but the rest of its /64 is not, they are not scored at all.`,
			engineTests+"TestExemptClientCausesNoBlock"),
		checkedBy(`An address that was unblocked within a blocked /64 is blocked individually too.`,
			engineTests+"TestAddressUnblockedInBlockedSourceCanBeBlockedAgain"),
		checkedBy(`and check reports an error.`, "agent/internal/daemon.TestCheckRejectsOwnDomainAsSpamtrap"),
		checkedBy(`They survive a restart.`, scoreTests+"TestThresholdsAreExact"),
		checkedBy(`The log lines are up to five, including the one that caused the block.`,
			"agent/internal/detect/history.TestSamplesIncludeLineThatCausedVerdict"),
		checkedBy(`A score is deleted after 90 days without activity.`,
			scoreTests+"TestExpireDeletesDataOfInactiveHost"),

		// These passages need a closed loop, or have a test with all of their boundaries.
		checkedBy(`a storm takes 4,000 of them in an hour`, outcomesTest),
		checkedBy(`also excuses 30 rate limit hits.`, outcomesTest),
		checkedBy(`Postfix logs only one recipient`, outcomesTest),
		checkedBy(`Up to three failed logins in a row therefore count as one attempt, if they have the same name and
			session, are at most 20 seconds apart, and each uses another mechanism than the one before. Dovecot does not
			log each mechanism, so any three failures of one of its sessions count as one,`,
			parserTests+"TestThreeMechanismsInOneSessionAreOnePassword"),
		checkedBy(`at least six other names since its last attempt with this one, and one of these conditions holds:
			- The client has failed under 15 login names that are still on record, and this name has not logged in on this
			host in the last two to four weeks.`, scoreTests+"TestRepeatCountsAmongFifteenNames"),
		checkedBy(`has tried seven or more login names`, scoreTests+"TestSevenOldNamesCountAgainAfterFailedTrials"),
		checkedBy(`or to an unknown recipient that gets a 4xx reply.`, scoreTests+"TestSevenOldNamesCountAgainAfterFailedTrials"),
		checkedBy(`from this very address, or /64, in the last two to four weeks.`,
			scoreTests+"TestOnlyItsOwnAddressMayRetryANameRapidly"),
		checkedBy(`in the last two to four weeks is not blocked for the points of its neighbors. If the last offender in
			its /64 had neither, its own offence blocks it only at twice the threshold.`,
			scoreTests+"TestIPv6SenderIsBlockedForItsNeighborOnlyAtTwiceTheThreshold"),

		// These passages need peers.
		checkedBy(`at most 50 from one peer and 75 from all, and never for brute force. Mail that peers have accepted
			subtracts up to 500 points.`,
			"gossip/replica.TestEvidenceAddsUpAndDecays", scoreTests+"TestPeerScoresCombineWithLocalScore",
			scoreTests+"TestLocalScoreExcludesPeersDNSBLsAndLogins"),
		checkedBy(`It applies only on the node that made it.`, "gossip/replica.TestOverlyWidePrefixesAreRejected"),

		// These passages need a flood, DNS or the settings of the host.
		checkedBy(`A client on a DNSWL needs as many more points as the DNSWL's weight, up to twice the threshold.`,
			"agent/internal/pipeline.TestDNSWLRaisesThreshold"),
		checkedBy(`This host's network as a whole, but not individual clients in it.`,
			engineTests+"TestBlockInOwnNetworkIsNarrowed"),
		checkedBy(`The MX hosts of your domains`, replayTests+"TestReplayAppliesExemptions"),
		checkedBy(`this host's own IP addresses, gateways, resolvers, mynetworks and proxies.`,
			"agent/internal/detect/allowlist.TestRefreshPassesRulesToTable", e2eTests+"TestProxyIsNeverBlocked"),
		checkedBy(`If one of your domains expires, remove it from Postfix and from own_domains.`,
			replayTests+"TestReplayAppliesExemptions"),

		// These passages would need a log with a million clients.
		checkedBy(`The agent keeps the scores of about a million clients, and replay of 400,000.`,
			replayTests+"TestManualStatesTableSizes"),
		checkedBy(`If the table is full, a new client replaces one without accepted mail or logins. Clients with
			accepted mail or logins can take three quarters of the table. Above that, those with the least credit
			can be replaced too.`,
			scoreTests+"TestFloodDoesNotEvictLegitimateClients"),
		checkedBy(`The agent keeps the counts and the last 20 names of 32,768 offenders`,
			replayTests+"TestManualStatesTableSizes", scoreTests+"TestRepeatsAreRecognizedWithoutCompleteList"),
		checkedBy(`The agent keeps the users, sender domains and recipients of 131,072 clients, to recognize shared IP
			addresses. Clients without logins can take 32,768 of these entries. At either limit, the agent drops those
			that are furthest from an exemption.`,
			scoreTests+"TestManualStatesLimits", scoreTests+"TestFullTableOfSharedAddressesKeepsTheClosest"),
		checkedBy(`Each list of the last two to four weeks, such as local recipients, failed login names or networks
			with accepted mail, holds about four million entries. A full list keeps its entries and takes no new
			ones, and `+"`status`"+` warns. No network is blocked while the list of networks is full.`,
			scoreTests+"TestManualStatesLimits", scoreTests+"TestFullRecentSetRenewsItsKeys",
			scoreTests+"TestFullSetOfNetworksPreventsNetworkBlocks"),
		checkedBy(`The lists hold hashes, so on a very large site an unknown recipient occasionally passes as a
			local one.`,
			scoreTests+"TestThresholdsHoldOnLargeSite"),
	},
	readmePage: {
		checkedBy(`replicated to the other MX hosts of a cluster.`,
			"agent/internal/cluster.TestBlocksAndUnblocksAreReplicated"),
		checkedBy(`Only mail ports are filtered, so SSH and HTTP are not affected.`,
			"bpf.TestVerdictPassesUnprotectedPorts"),
		checkedBy(`The kernel enforces blocks and their expiry even if the agent is stopped.`,
			"bpf.TestBlockExpiresOnTime"),
		checkedBy(`The host's own IP addresses, gateways, resolvers, mynetworks, proxies, private ranges, your other
			MX hosts`,
			"agent/internal/detect/allowlist.TestRefreshPassesRulesToTable", e2eTests+"TestProxyIsNeverBlocked"),
		checkedBy(`the filter admits known senders first and other mail servers next. Clients whose sessions keep
			stalling are blocked.`,
			e2eTests+"TestMailServersAreAdmittedFirstInFlood", e2eTests+"TestFloodEndsWhenAttackersAreBlocked"),
	},
}

func TestManualStatesTableSizes(t *testing.T) {
	if maxSources != 400_000 {
		t.Errorf("replay keeps %d clients, but the manual says 400,000", maxSources)
	}

	const clientsPerOffender = maxSources / 12_500 // a claim replays a log with that many offenders
	agentSources := score.DefaultConfig().MaxSources
	if agentSources/clientsPerOffender != 32_768 {
		t.Errorf("the agent keeps %d clients, but the manual says about a million, and 32,768 offenders", agentSources)
	}
}
