package allowance

import (
	"fmt"
	"math"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// explanations has a sentence, without its period, for each outcome that needs one.
var explanations = map[Outcome]string{
	HalfExist:       "This causes no block while about half of its recipients or more exist",
	AwaitsMiss:      "This has no effect until its next unknown recipient on this node",
	FirewallResumed: "The period of its firewall has not ended",
	AwaitsName:      "Its reverse DNS has yet to be looked up",
	WithinMedium:    "The limit of 50 does not apply, because ",
	Gateway:         "It is let through, because it may be your gateway",

	LimitedRepeats:     keepsTrials + "many of those recipients were repeats or bounces",
	LimitedDNS:         keepsTrials,
	LimitedNoOtherMail: keepsTrials + "other clients delivered too little mail to show that your user table works",
	LimitedNoUsualMail: keepsTrials + "your usual mail may now come through it",
	LimitedManualEntry: "It is not firewalled, because a manual entry covers it",
	LimitedAwaitsHits:  keepsTrials + "its last message may still have valid recipients",
}

const keepsTrials = "It does not lose its trials, because "

// doubts completes the explanations of WithinMedium and LimitedDNS.
var doubts = map[NameState]string{
	NameFailed:   "the lookup of its reverse DNS has failed",
	NameOutdated: "its reverse DNS is being looked up again",
	NameUnproven: "no other client has recently had reverse DNS, so the resolver may be broken",
}

// Explain returns a sentence about the outcome of a decision, without its period, or "" if the numbers explain it.
func Explain(f *Facts, d Decision) string {
	switch {
	case d.Outcome == WithinMedium, d.Outcome == LimitedDNS:
		return explanations[d.Outcome] + doubts[f.Name]
	case d.Outcome == Within && !f.HasHardlyAnyHits() && !f.HasMostlyMisses():
		return explanations[HalfExist]
	}
	return explanations[d.Outcome]
}

// Describe tells how much of its allowance a client has used, and explains the decision.
func Describe(f *Facts, d Decision) string {
	spent := hint.Count(int(math.Round(f.spentOf(d.Size))), "unknown recipient counts", "unknown recipients count")
	text := fmt.Sprintf("%s against it. The limit is %.0f", spent, d.Size)
	if d.Size == f.Size() {
		text += ", because " + f.describeCell()
	}
	if explanation := Explain(f, d); explanation != "" {
		text += ". " + explanation
	}
	return text + "."
}

// DescribeRefill returns sentences to follow those of Describe, or "" if the allowance does not grow back.
func DescribeRefill(f *Facts, d Decision) string {
	if d.Size == Small || f.IsFrozen() {
		return ""
	}
	return fmt.Sprintf(" The count falls by %d a day. Old log lines do not add to it.", PerDay)
}

// describeCell returns the reason for the client's Size.
func (c *Counts) describeCell() string {
	switch {
	case c.Size() == Large:
		return "it has verified reverse DNS or earlier mail"
	case c.Size() == Small:
		return "hardly any of its recipients exist and it has neither verified reverse DNS nor earlier mail"
	case c.HasHardlyAnyHits():
		return "hardly any of its recipients exist"
	}
	return "it has neither verified reverse DNS nor earlier mail"
}
