package allowance

import "fmt"

// explanations has a clause for each outcome that needs one.
var explanations = map[Outcome]string{
	StillFirewalled: "it is firewalled",
	HalfExist:       "this causes no block while about half of its recipients or more exist",
	AwaitsMiss:      "this has no effect until its next nonexistent recipient on this node",
	FirewallResumed: "the period of its firewall has not ended",
	AwaitsName:      "its reverse DNS has yet to be looked up",
	WithinMedium:    "the allowance of 50 does not apply, because ",
	Gateway:         "it is let through, because it may be your gateway",

	LimitedMailServer:  notFirewalled + "it has verified reverse DNS or earlier mail",
	LimitedRepeats:     notFirewalled + "many of them were repeats or bounces",
	LimitedDNS:         notFirewalled,
	LimitedNoOtherMail: notFirewalled + "other clients delivered too little mail before the last of them",
	LimitedNoUsualMail: notFirewalled + "your usual mail may now come through it",
	LimitedManualEntry: notFirewalled + "a manual entry covers it",
	LimitedAwaitsHits:  notFirewalled + "its last message may still have valid recipients",
}

const notFirewalled = "it is not firewalled, because "

// doubts completes the explanations of WithinMedium and LimitedDNS.
var doubts = map[NameState]string{
	NameFailed:   "the lookup of its reverse DNS has failed",
	NameOutdated: "its reverse DNS is being looked up again",
	NameUnproven: "no other client has recently had reverse DNS, so the resolver may be broken",
}

// Explain returns a clause about the outcome of a decision, or "" if the numbers explain it.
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
	text := fmt.Sprintf("nonexistent recipients: %.0f used of %.0f", f.spentOf(d.Size), d.Size)
	if d.Size == f.Size() {
		text += ", the size for " + f.describeCell()
	}
	if explanation := Explain(f, d); explanation != "" {
		text += "; " + explanation
	}

	if d.Size != Small && !f.IsFrozen() {
		text += fmt.Sprintf("; old log lines use none, and %d grow back each day", PerDay)
	}
	return text
}

// describeCell describes the clients that have the same Size.
func (c *Counts) describeCell() string {
	text := "a client without verified reverse DNS or earlier mail"
	if c.IsMailServer() {
		text = "a mail server"
	}
	if c.HasHardlyAnyHits() {
		text += " that has ten or more of them for each valid one"
	}
	return text
}
