package allowance

import (
	"strings"
	"testing"
)

// withMisses gives the client n different misses, the last of them on this node.
func (f *Facts) withMisses(n float64) {
	f.Guesses = n
	f.Use = Use{Used: n, UsedOfMedium: min(n, Medium+1)}
	f.LastMiss = LastMiss{Guesses: n, Use: f.Use}
}

// decisionSteps leads up the list of outcomes. Each step adds to the facts of those before it, so its outcome must take
// precedence over theirs.
var decisionSteps = []struct {
	change func(*Facts)
	want   Decision
	text   string
}{
	{func(f *Facts) { f.withMisses(1200); f.Name = NameMissing; f.Site.HadOtherMail = true },
		Decision{Firewalled, Small}, "1200 unknown recipients count against it. The limit is 50, because hardly any"},
	{func(f *Facts) { f.AwaitsHits = true }, Decision{LimitedAwaitsHits, Small}, "may still have valid recipients"},
	{func(f *Facts) { f.HasManualEntry = true }, Decision{LimitedManualEntry, Small}, "a manual entry"},
	{func(f *Facts) { f.Traits = SeveralDomains; f.Mail.KnowsUsualMail = true },
		Decision{LimitedNoUsualMail, Small}, "your usual mail"},
	{func(f *Facts) { f.Site.HadOtherMail = false }, Decision{LimitedNoOtherMail, Small}, "too little mail"},
	{func(f *Facts) { f.Name = NameFailed },
		Decision{LimitedDNS, Medium}, "The limit is 1000. It does not lose its trials, because the lookup"},
	{func(f *Facts) { f.Guesses = 30; f.Repeats = 12_000 }, Decision{LimitedRepeats, Medium}, "repeats or bounces"},
	{func(f *Facts) { f.Traits |= Established },
		Decision{LimitedIdentified, Medium}, "1001 unknown recipients count against it. The limit is 1000, because"},
	{func(f *Facts) { f.IsBlocked = true; f.Mail.HasMostMail = true }, Decision{Gateway, Medium}, "may be your gateway"},
	{func(f *Facts) { f.withMisses(125); f.Traits = SeveralDomains; f.Name = NameUnproven },
		Decision{WithinMedium, Medium}, "The limit is 1000. The limit of 50 does not apply, because no other client"},
	{func(f *Facts) { f.Name = NamePending }, Decision{AwaitsName, Small}, "yet to be looked up"},
	{func(f *Facts) { f.FirewalledUntil = 1 }, Decision{FirewallResumed, Small}, "firewall has not ended"},
	{func(f *Facts) { f.LastMiss = LastMiss{} }, Decision{AwaitsMiss, Small}, "its next unknown recipient"},
	{func(f *Facts) { f.withMisses(1200); f.Hits = 20_000 },
		Decision{HalfExist, Large}, "1200 unknown recipients count against it. The limit is 10000. This causes no"},
	{func(f *Facts) { f.withMisses(90) }, Decision{Within, Medium}, "The limit is 1000, because it has neither"},
	{func(f *Facts) { f.IsFirewalled = true }, Decision{StillFirewalled, Medium}, "90 unknown recipients"},
}

func TestFirstMatchingOutcomeDecides(t *testing.T) {
	var facts Facts
	for _, step := range decisionSteps {
		step.change(&facts)
		before := facts

		got := Decide(&facts)
		if got != step.want {
			t.Errorf("Decide = %v, want %v", got, step.want)
		}
		if text := Describe(&facts, got); !strings.Contains(text, step.text) {
			t.Errorf("Describe(%v) = %q, want it to contain %q", got, text, step.text)
		}
		if facts != before {
			t.Errorf("%v has changed the facts", got)
		}
	}
}

func TestGatewayOfDirectDomain(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*Facts)
		want   Outcome
	}{
		"no name":           {func(*Facts) {}, Firewalled},
		"no other mail":     {func(f *Facts) { f.Site.HadOtherMail = false }, LimitedNoOtherMail},
		"no other name":     {func(f *Facts) { f.Name = NameUnproven }, LimitedDNS},
		"lookup is due":     {func(f *Facts) { f.Name = NameOutdated }, LimitedDNS},
		"lookup has failed": {func(f *Facts) { f.Name = NameFailed }, Gateway},
		"forwarder":         {func(f *Facts) { f.Traits |= VerifiedName }, Gateway},
		"exempt before":     {func(f *Facts) { f.WasExempt = true }, Gateway},
		"other domain":      {func(f *Facts) { f.Site.IsDirect = false }, Gateway},
	} {
		facts := Facts{Name: NameMissing, Site: SiteAtMiss{HadOtherMail: true, IsDirect: true}, IsExempt: true}
		facts.Traits = SeveralDomains
		facts.Mail.HasMostMail = true
		facts.withMisses(1200)

		tt.change(&facts)
		if got := Decide(&facts).Outcome; got != tt.want {
			t.Errorf("%s: the outcome is %q, want %q", name, got, tt.want)
		}
	}
}

func TestSmallSizeStaysInDoubtAfterTheLastMissIsForgotten(t *testing.T) {
	facts := Facts{Counts: Counts{Guesses: 113}, Name: NameUnproven}
	if got, want := Decide(&facts), (Decision{WithinMedium, Medium}); got != want {
		t.Errorf("Decide = %v, want %v", got, want)
	}
}
