package score

import (
	"math"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Review compares the offences of a client with its mail and logins. It helps an operator to find false positives,
// and affects no decision.
type Review struct {
	// These counts cover the same period.
	UnknownRecipients int
	FailedLogins      int
	FailedNames       int // distinct login names; 0 if the log does not show them
	OtherOffences     int
	Messages          int // accepted inbound messages
	Recipients        int // their recipients; may be too low

	EarlierMessages int // messages before that period; 0 for a repeat offender, whose earlier offences are forgotten
	Users           int // estimated number of accounts that have logged in
}

// These limits are chosen, not measured.
const (
	minRecipientsPerOffence = 0.75 // a bot has 0.54 if 35% of its addresses exist
	maxEarlierMessages      = 100  // earlier mail must not hide a large attack
	mistakesPerUser         = 10
	failuresPerName         = 5  // assumed if the log shows no names
	minAttackOffences       = 50 // with fewer, the start of a stale list looks the same
)

// review returns the Review for the period of the evidence e. hist may be nil.
func (s *Scorer) review(k sourceKey, r *sourceRecord, hist *offenceHistory, e *Evidence) Review {
	review := Review{FailedNames: e.LoginNames, OtherOffences: int(e.Stalls + e.Storms), Messages: int(e.Accepted)}
	for kind, n := range e.Counts {
		review.AddOffences(maillog.Kind(kind), int(n))
	}
	if e.Logins > 0 {
		review.Users = max(1, s.localUsers(k, r.updatedAt))
	}
	if hist == nil {
		return review
	}

	// The count in the evidence includes older mail. The counts of the credit rules begin with those of the offences.
	count := func(rule rules.Rule) int { return int(hist.ruleCounts[rule]) }
	messages := max(0, count(rules.MessageAccepted)+int(hist.trialMessages)-count(rules.CreditRevoked))
	review.Messages = min(review.Messages, messages+count(rules.AcceptedAwaitingRecipient))
	review.Recipients = min(review.Messages, messages) + count(rules.NewRecipient)
	if r.priorBlocks <= 1 && e.Logins == 0 { // with logins, the rest may be the mail of users
		review.EarlierMessages = int(e.Accepted) - review.Messages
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

// MayBeLegitimate reports whether the client has enough mail or users to explain its offences.
func (r *Review) MayBeLegitimate() bool {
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

// Assessment returns the result of the review as the predicate of a sentence.
func (r *Review) Assessment() string {
	switch {
	case r.MayBeLegitimate():
		return "may be legitimate"
	case r.Offences() < minAttackOffences:
		return "has too little traffic to assess"
	}
	return "looks like an attacker"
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
