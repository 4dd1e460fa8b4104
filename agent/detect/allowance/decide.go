package allowance

// This file decides what happens to a client with a ledger. The engine collects the Facts and acts on the Outcome, and
// the explanations print it.

// A NameState is the result of the latest lookup for a client without a verified name.
type NameState int

// These are the states.
const (
	NamePending  NameState = iota
	NameFailed             // the lookup has got no answer
	NameUnproven           // the answer was negative, but nothing shows that the resolver works
	NameOutdated           // the answer was negative, and another lookup is due
	NameMissing
)

// Facts holds the inputs of Decide.
type Facts struct {
	Counts
	Name NameState
	Site SiteAtMiss
	Mail Comparison

	IsBlocked      bool // on the MX ports
	IsFirewalled   bool
	IsExempt       bool // as a major sender or relay
	IsOnDNSWL      bool
	HasManualEntry bool // the block table would not replace it with a firewall
	AwaitsHits     bool // see Table.AwaitsHits
}

// An Outcome names a decision.
type Outcome string

// These are the outcomes. A client that is limited is blocked, but keeps its trials.
const (
	StillFirewalled Outcome = "still firewalled"
	Within          Outcome = "within the allowance"
	HalfExist       Outcome = "half of the recipients exist"
	AwaitsMiss      Outcome = "awaits a new miss"
	FirewallResumed Outcome = "firewall resumed"
	AwaitsName      Outcome = "awaits its name"
	WithinMedium    Outcome = "within 1,000"
	Gateway         Outcome = "gateway"

	LimitedIdentified  Outcome = "limited: identified sender"
	LimitedRepeats     Outcome = "limited: repeats or bounces"
	LimitedDNS         Outcome = "limited: DNS in doubt"
	LimitedNoOtherMail Outcome = "limited: no other mail"
	LimitedNoUsualMail Outcome = "limited: usual mail missing"
	LimitedManualEntry Outcome = "limited: manual entry"
	LimitedAwaitsHits  Outcome = "limited: awaits its hits"

	Firewalled Outcome = "firewalled"
)

// A Decision is an Outcome with the size of the allowance that applies to it.
type Decision struct {
	Outcome Outcome
	Size    float64
}

// IsBeyond reports whether the client has exceeded its allowance with mostly misses.
func (d Decision) IsBeyond() bool {
	return d.Outcome != Within && d.Outcome != WithinMedium && d.Outcome != HalfExist
}

// Decide returns the first outcome that applies. It has no side effects.
func Decide(f *Facts) Decision {
	size := f.Size()
	isSizeInDoubt := size == Small && (f.Name == NameFailed || f.Name == NameUnproven)
	switch {
	case f.IsFirewalled:
		return Decision{StillFirewalled, size}
	case !f.IsExceeded() && f.Spent() <= size:
		return Decision{Within, size}
	case !f.HasMostlyMisses():
		return Decision{HalfExist, Large}
	case !f.IsExceeded() && !isSizeInDoubt:
		return Decision{AwaitsMiss, size}
	case f.IsFrozen() && f.MayBeFirewalled(): // a login has lifted its firewall
		return Decision{FirewallResumed, size}
	case !f.Has(VerifiedName) && f.Name == NamePending:
		return Decision{AwaitsName, size}
	case f.Name != NameMissing && !f.IsUsedUp():
		return Decision{WithinMedium, Medium}
	case f.isGateway():
		return Decision{Gateway, size}
	case f.IsMailServer():
		return Decision{LimitedIdentified, size}
	case !f.MayBeFirewalled():
		return Decision{LimitedRepeats, Medium}
	case f.Name != NameMissing:
		return Decision{LimitedDNS, Medium}
	case !f.Site.HadOtherMail:
		return Decision{LimitedNoOtherMail, size}
	case f.mayCarryUsualMail():
		return Decision{LimitedNoUsualMail, size}
	case f.HasManualEntry:
		return Decision{LimitedManualEntry, size}
	case f.AwaitsHits:
		return Decision{LimitedAwaitsHits, size}
	}
	return Decision{Firewalled, size}
}

// isGateway reports whether the client is let through, because it may pass on the site's mail along with an attack.
func (f *Facts) isGateway() bool {
	hasName := f.Has(VerifiedName)
	hasDomains := f.Has(SeveralDomains)
	switch {
	case f.IsExempt && f.WasExempt, f.IsOnDNSWL && !f.IsBlocked:
		return true
	case !f.mayBeNewGateway():
		return false
	case hasDomains && f.Mail.HasMostMail:
		return f.IsExempt || f.IsBlocked // mail in a trial earns no exemption
	}
	return f.IsExempt && hasName && (hasDomains || f.Mail.HasMostMail)
}

// mayCarryUsualMail reports whether a firewall could stop the site's usual mail, although isGateway is false.
func (f *Facts) mayCarryUsualMail() bool {
	return f.mayBeNewGateway() && f.Has(SeveralDomains) && (f.Mail.HasMostMail || f.Mail.KnowsUsualMail)
}

// mayBeNewGateway reports whether the site may have moved behind the client. A direct domain has no gateway,
// but it can get most of its mail from a forwarder, which has a name. NameUnproven is no doubt here: the resolver has
// answered for the MX records, and a backup MX has no other clients whose names could prove more.
func (f *Facts) mayBeNewGateway() bool {
	isRuledOutByDNS := f.Site.IsDirect && !f.Has(VerifiedName) && f.Name != NameFailed
	return !isRuledOutByDNS && !f.Mail.UsualMailGoesOn
}
