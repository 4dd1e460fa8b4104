package score

import (
	"math"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A Review compares the offences of a client with its mail and logins. It helps an operator to find false positives,
// and affects no decision.
type Review struct {
	// These counts cover the same period.
	UnknownRecipients int
	Guesses           int // the unknown recipients that are neither bounces nor retries
	FailedLogins      int
	FailedNames       int // distinct login names; 0 if the log does not show them
	OtherOffences     int
	Messages          int // accepted inbound messages
	Recipients        int // their recipients; may be too low

	EarlierMessages int // messages before that period; 0 if forgotten offences may have outweighed them
	Users           int // estimated number of accounts that have logged in

	// IsIncomplete reports that the client has, or may have, mail or logins that the counts of the period omit.
	IsIncomplete bool
	// MayBeGateway reports that the client has the gateway warning, so its offences may be those of other senders.
	MayBeGateway bool
}

// An Assessment is the result of a Review. A higher one makes a false positive more likely.
type Assessment int

// These are the assessments.
const (
	Attacker Assessment = iota
	Unclear
	Legitimate
	Gateway
)

// String returns the assessment as the predicate of a sentence.
func (a Assessment) String() string {
	return [...]string{
		Attacker:   "looks like an attacker",
		Unclear:    "is unclear, so check who operates it",
		Legitimate: "may be legitimate",
		Gateway:    "may be your gateway",
	}[a]
}

// These limits are chosen, not measured. Three valid recipients explain four offences, and each account that has logged
// in explains ten.
const (
	minRecipientsPerOffence = 0.75 // a bot has 0.54 if 35% of its addresses exist
	maxEarlierMessages      = 100  // earlier mail must not hide a large attack
	mistakesPerUser         = 10
	failuresPerName         = 5  // assumed if the log shows no names
	minAttackGuesses        = 50 // with fewer, the start of a stale list looks the same
	minGuessesPerRecipient  = 10
)

// guessRules are the rules for an unknown recipient that is neither a bounce nor a retry.
var guessRules = []rules.Rule{rules.UnknownRecipient, rules.UnknownWithValidRecipient, rules.FormerRecipient}

// reviewCounts holds what only the review needs of a period of offences. It is not persisted.
type reviewCounts struct {
	isFirstPeriod bool   // the source has had no earlier offences
	trialMessages uint16 // messages accepted in trials, which match no rule

	// These are the offences of IPv6 addresses that are blocked individually. They are no evidence against the source.
	unknownRecipients, guesses, failedLogins, otherOffences uint16
}

// addBlockedOffence counts an offence of an IPv6 address that is blocked individually.
func (c *reviewCounts) addBlockedOffence(kind maillog.Kind, o *offence) {
	switch kind {
	case maillog.UnknownRecipient:
		addCapped(&c.unknownRecipients, o.eventCount)
	case maillog.AuthFailure:
		addCapped(&c.failedLogins, o.eventCount)
	default:
		addCapped(&c.otherOffences, o.eventCount)
	}
	if slices.Contains(guessRules, o.rule) {
		addCapped(&c.guesses, int(o.multiplier))
	}
}

// review returns the Review for the period of the evidence e. hist may be nil.
func (s *Scorer) review(k sourceKey, r *sourceRecord, hist *offenceHistory, e *Evidence) Review {
	review := Review{FailedNames: e.LoginNames, OtherOffences: int(e.Stalls + e.Storms), Messages: int(e.Accepted)}
	for i, n := range e.Counts {
		// An event that could have a weight but has none, such as greylisting, is no offence.
		if kind := maillog.Kind(i); s.rules.offences[kind] || !kind.Has(maillog.Weighted) {
			review.AddOffences(kind, int(n))
		}
	}
	if e.Logins > 0 {
		review.Users = max(1, s.localUsers(k, r.updatedAt))
	}
	if hist == nil {
		return review
	}

	review.UnknownRecipients = min(review.UnknownRecipients+int(hist.unknownRecipients), math.MaxUint16)
	review.FailedLogins += int(hist.failedLogins)
	review.OtherOffences += int(hist.otherOffences)

	count := func(rule rules.Rule) int { return int(hist.ruleCounts[rule]) }
	review.Guesses = int(hist.guesses)
	for _, rule := range guessRules {
		review.Guesses += count(rule)
	}

	// The count in the evidence includes older mail. The counts of the credit rules begin with those of the offences.
	messages := max(0, count(rules.MessageAccepted)+int(hist.trialMessages)-count(rules.CreditRevoked))
	review.Messages = min(review.Messages, messages+count(rules.AcceptedAwaitingRecipient))
	review.Recipients = min(review.Messages, messages) + count(rules.NewRecipient)

	// Earlier offences are forgotten, so earlier mail explains nothing if they have used up its credit.
	earlier := int(e.Accepted) - review.Messages
	review.IsIncomplete = earlier > 0
	hadGoodRecord := hist.isFirstPeriod || hist.initialScores[rules.CategoryDictionary] < 0
	if hadGoodRecord && r.priorBlocks <= 1 && e.Logins == 0 { // with logins, the rest may be the mail of users
		review.EarlierMessages = earlier
	}
	return review
}

// AddOffences counts n offences of one kind.
func (r *Review) AddOffences(kind maillog.Kind, n int) {
	switch kind {
	case maillog.UnknownRecipient:
		r.UnknownRecipients += n
	case maillog.AuthFailure:
		r.FailedLogins += n
	default:
		r.OtherOffences += n
	}
}

// Offences returns the number of offences of all kinds.
func (r *Review) Offences() int { return r.UnknownRecipients + r.FailedLogins + r.OtherOffences }

// MayBeLegitimate reports whether the client's mail or users explain its offences, or it may be a gateway.
func (r *Review) MayBeLegitimate() bool { return r.Assessment() >= Legitimate }

// isExplained reports whether the client has enough mail or users to explain its offences.
func (r *Review) isExplained() bool {
	if r.UnknownRecipients == math.MaxUint16 { // the counter has stopped, so the mail would catch up
		return false
	}

	// Names count instead of attempts. A device repeats an old password all day, and a stolen account logs in as often.
	mistakes := r.FailedNames
	if mistakes == 0 {
		mistakes = r.FailedLogins / failuresPerName
	}
	mistakes += r.UnknownRecipients + r.OtherOffences

	recipients := max(r.Messages, r.Recipients) + min(r.EarlierMessages, maxEarlierMessages)
	explained := int(float64(recipients)/minRecipientsPerOffence) + r.Users*mistakesPerUser
	return explained > 0 && explained >= mistakes
}

// isPlainAttack reports whether the client has done little else than guess recipients. Any other offences can also
// come from an office, a forwarder or an old mailing list.
func (r *Review) isPlainAttack() bool {
	if r.IsIncomplete || r.Users > 0 {
		return false
	}
	return r.Guesses >= max(minAttackGuesses, minGuessesPerRecipient*max(r.Messages, r.Recipients))
}

// Assessment returns the result of the review.
func (r *Review) Assessment() Assessment {
	switch {
	case r.MayBeGateway:
		return Gateway
	case r.isExplained():
		return Legitimate
	case r.isPlainAttack():
		return Attacker
	}
	return Unclear
}

// Describe returns the figures, such as "600 unknown recipients, 13 messages accepted".
func (r *Review) Describe() string {
	var parts []string
	add := func(n int, singular, plural string) {
		if n > 0 {
			parts = append(parts, hint.Count(n, singular, plural))
		}
	}

	add(r.UnknownRecipients, "unknown recipient", "unknown recipients")
	add(r.FailedLogins, "failed login", "failed logins")
	if r.FailedLogins > 0 && r.FailedNames > 0 {
		parts[len(parts)-1] += " for " + hint.Count(r.FailedNames, "name", "names")
	}
	if parts == nil {
		parts = append(parts, hint.Count(r.OtherOffences, "offence", "offences"))
	} else {
		add(r.OtherOffences, "other offence", "other offences")
	}

	if r.Messages > 0 || r.Users == 0 {
		parts = append(parts, hint.Count(r.Messages, "message accepted", "messages accepted"))
	}
	if r.Messages > 0 && r.Recipients > r.Messages {
		parts[len(parts)-1] += " for " + hint.Count(r.Recipients, "recipient", "recipients")
	}
	add(r.EarlierMessages, "earlier message", "earlier messages")
	if r.Users > 0 {
		parts = append(parts, "successful logins for about "+hint.Count(r.Users, "account", "accounts"))
	}
	return strings.Join(parts, ", ")
}
