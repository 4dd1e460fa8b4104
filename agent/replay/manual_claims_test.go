package replay

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The manual_*_test.go files run the scenarios and numbers of the README and of the manual's pages on scoring. They
// also state the details of the rules that the manual leaves out.
//
// A claim describes a behavior and has the steps that check it. The steps in manual_log_test.go write a log, and those
// in manual_checks_test.go replay the lines so far and check the result. If you must change a claim, check whether
// scoring.md or rules.md says the same.

// A claim is a statement about the product, and the steps that check it.
type claim struct {
	text  string
	steps []logStep
}

func says(text string, steps ...logStep) claim { return claim{text, steps} }

// newManualLog returns the log of an installation that is old enough to block networks.
func newManualLog(t *testing.T) *manualLog {
	t.Setenv("PATH", "") // a replay would otherwise ask this host's postconf for the local domains
	l := &manualLog{t: t, client: manualClient}
	l.run(advanceTo(-4*day), fromAddr("203.0.113.1", loginAs("postmaster")), advanceTo(0))
	return l
}

func TestManualClaimsHoldInReplay(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	claims := slices.Concat(readmeClaims, scoreClaims, protectionClaims, situationClaims, probationClaims,
		weightClaims, thresholdClaims, creditClaims, repeatClaims, relayClaims, slowAttackClaims, notCountedClaims,
		stormClaims, spamtrapClaims, durationClaims, networkClaims, exemptionClaims, evidenceExampleClaims,
		evidenceClaims, detectorClaims, knownClientClaims)

	for _, c := range claims {
		t.Run(subtestName(c.text), func(t *testing.T) {
			newManualLog(t).run(c.steps...)
		})
	}
}

var wordPattern = regexp.MustCompile(`\w+`)

// subtestName returns the first words of a claim, without the characters that are special to go test -run.
func subtestName(text string) string { return strings.Join(wordPattern.FindAllString(text, 8), " ") }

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
