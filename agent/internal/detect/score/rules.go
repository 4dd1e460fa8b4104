package score

import (
	"cmp"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Category is a kind of abuse. A source has a separate score in each category.
type Category uint8

// Dictionary attacks, spam and protocol violations lead to a block of port 25. Brute force leads to a block of all
// protected ports.
const (
	CategoryDictionary Category = iota // mail to unknown recipients
	CategorySpam                       // mail rejected as spam, and DNSBL listings
	CategoryProtocol                   // SMTP protocol violations, relay attempts and similar misbehaviour
	CategoryBruteForce                 // failed logins
	numCategories
)

var categoryNames = [numCategories]string{"guesses recipients", "sends spam", "is no mail server", "guesses passwords"}

func (c Category) String() string {
	if c < numCategories {
		return categoryNames[c]
	}
	return "unknown"
}

// A Rule identifies a client behaviour that adds points to a score or removes them. The defaultRules table defines all
// rules.
type Rule uint8

// These constants identify the scoring rules. Their values are stored in the state file, so a new rule must be added at
// the end.
const (
	noRule Rule = iota
	ruleUnknownRecipient
	ruleUnknownWithValidRecipient
	ruleFormerRecipient
	ruleBounceToUnknown
	ruleUnknownFromCorrespondent
	ruleBounceBurst
	ruleSpamtrap
	ruleSpam
	ruleDNSBLListed
	rulePregreet
	ruleRelayAttempt
	ruleRelaySameDomain
	ruleRelayFormerDomain
	ruleTooManyErrors
	ruleProtocolError
	ruleMissingPTR
	rulePTRRejected
	ruleHeloRejected
	ruleSenderRejected
	ruleRateLimit
	ruleAuthNotOffered
	ruleAuthBeforeTLS
	ruleCustomWeight
	ruleFailedLogin
	ruleFailedLoginNoName
	ruleRapidLoginRetry
	ruleRapidRecipientRetry
	rulePeerScore
	ruleRecentRecipient
	ruleRepeatedMistake
	ruleMessageAccepted
	ruleAcceptedAwaitingRecipient
	ruleRecipientLoggedLate
	ruleNewRecipient
	ruleSameRecipient
	ruleRegularRecipient
	ruleViolationForgiven
	ruleCreditRevoked
	ruleLoginSuccess
	ruleMistypedPassword
	ruleComplaint
	numRules
)

type ruleDef struct {
	name string
	// points holds what the rule adds to each category. The scale is logarithmic: every ten points double the odds that
	// the source is an attacker.
	points [numCategories]float32
	kind   maillog.Kind // event kind whose configured weight scales the points
	cause  block.Cause  // block cause if this rule contributes the most points
	// description is the rule's text in the manual. A leading "..." continues the previous rule's text.
	description string
}

// defaultRules defines all scoring rules. Before adding a rule, use `make bench-score` to show that it improves the
// results for three unrelated kinds of mail host.
var defaultRules = [numRules]ruleDef{
	ruleUnknownRecipient:          {"unknown-recipient", pointsIn(CategoryDictionary, 10), maillog.UnknownRecipient, block.Dictionary, "a recipient does not exist"},
	ruleUnknownWithValidRecipient: {"unknown-beside-good", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, "... and the message also has a valid recipient"},
	ruleFormerRecipient:           {"unknown-former", pointsIn(CategoryDictionary, 3), maillog.UnknownRecipient, block.Dictionary, "... and a known sender has also written to it (probably a deleted mailbox)"},
	ruleBounceToUnknown:           {"unknown-to-bounce", pointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, "... in a bounce or a sender verification callout"},
	ruleUnknownFromCorrespondent:  {"unknown-from-correspondent", pointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, "... and three local users have written to the client on three days"},
	ruleBounceBurst:               {"unknown-in-a-rush", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, "... from the null sender to more than three different recipients in a burst"},
	ruleSpamtrap:                  {"trap", pointsIn(CategoryDictionary, 1000), maillog.Trap, block.Trap, "mail to a spamtrap"},

	ruleSpam:        {"spam", pointsIn(CategorySpam, 10), maillog.SpamReject, block.ProtocolAbuse, "a content filter rejects or discards a message"},
	ruleDNSBLListed: {"listed", pointsIn(CategorySpam, 1), maillog.None, block.DNSBL, "DNSBL listings, times their configured points"},

	rulePregreet:          {"talks-first", pointsIn(CategoryProtocol, 50), maillog.Pregreet, block.ProtocolAbuse, "pregreet: the client sends before the server's greeting"},
	ruleRelayAttempt:      {"relay", pointsIn(CategoryProtocol, 15), maillog.RelayDenied, block.RelayProbe, "a relay attempt"},
	ruleRelaySameDomain:   {"relay-same-domain", pointsIn(CategoryProtocol, 0.25), maillog.RelayDenied, block.RelayProbe, "... to the same domain as before, or in the same message"},
	ruleRelayFormerDomain: {"relay-former", pointsIn(CategoryProtocol, 1), maillog.RelayDenied, block.RelayProbe, "... to a domain that a known sender has also tried (its MX record may still point here)"},
	ruleTooManyErrors:     {"too-many-errors", pointsIn(CategoryProtocol, 20), maillog.TooManyErrors, block.ProtocolAbuse, "the server disconnects after too many errors outside a mail transaction"},
	ruleProtocolError:     {"protocol-error", pointsIn(CategoryProtocol, 10), maillog.ProtocolError, block.ProtocolAbuse, "a protocol violation"},
	ruleMissingPTR:        {"no-reverse-name", pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, "the agent's own lookup finds no forward-confirmed PTR record (only with `dns.lists`)"},
	rulePTRRejected:       {"name-refused", pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, "the server rejects the client for its PTR record"},
	ruleHeloRejected:      {"greeting-refused", pointsIn(CategoryProtocol, 1), maillog.HeloReject, block.ProtocolAbuse, "... for its HELO name"},
	ruleSenderRejected:    {"sender-refused", pointsIn(CategoryProtocol, 1), maillog.SenderReject, block.ProtocolAbuse, "... for its sender address"},
	ruleRateLimit:         {"over-limit", pointsIn(CategoryProtocol, 0.5), maillog.RateLimit, block.Flood, "the client exceeds a per-client limit of the server"},
	ruleAuthNotOffered:    {"login-not-offered", pointsIn(CategoryProtocol, 15), maillog.AuthFailure, block.ProtocolAbuse, "AUTH where it is not offered; from a client with accepted mail, only within 45 seconds of its last offence"},
	ruleAuthBeforeTLS:     {"login-too-early", pointsIn(CategoryProtocol, 2), maillog.AuthFailure, block.ProtocolAbuse, "... on a submission port (before STARTTLS), within 45 seconds of the last offence"},
	ruleCustomWeight:      {"weighted", pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, "an event that has points only in the config"},

	ruleFailedLogin:         {"wrong-login", pointsIn(CategoryBruteForce, 15), maillog.AuthFailure, block.AuthBrute, "a login fails under a name that the client has not tried in the last two to four weeks"},
	ruleFailedLoginNoName:   {"wrong-login-nameless", pointsIn(CategoryBruteForce, 0.7), maillog.AuthFailure, block.AuthBrute, "a login fails, and the name is not logged or was tried before"},
	ruleRapidLoginRetry:     {"hammers-login", pointsIn(CategoryBruteForce, 7), maillog.AuthFailure, block.AuthBrute, "... more than six times without a pause of 45 seconds"},
	ruleRapidRecipientRetry: {"hammers-recipient", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, "the same unknown recipient more than six times without a pause of 45 seconds"},

	rulePeerScore:       {"elsewhere", [numCategories]float32{CategoryDictionary: 1, CategorySpam: 1, CategoryProtocol: 1}, maillog.None, block.Dictionary, "points from peers in the cluster, added to the highest of these scores: at most 50 from one peer and 75 in all"},
	ruleRecentRecipient: {"known", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, "the rejected recipient has recently received mail, so the error is the server's"},
	ruleRepeatedMistake: {"again", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, "a repeated mistake, or a mistake of a local user"},

	ruleMessageAccepted:           {"accepted", [numCategories]float32{CategoryDictionary: -24, CategorySpam: -20, CategoryProtocol: -15}, maillog.None, block.NoCause, "a message is accepted"},
	ruleAcceptedAwaitingRecipient: {"accepted-unnamed", [numCategories]float32{CategoryDictionary: -8, CategorySpam: -20}, maillog.None, block.NoCause, "... while the recipients of the last three are not yet logged"},
	ruleRecipientLoggedLate:       {"named-late", pointsIn(CategoryDictionary, 8), maillog.None, block.NoCause, "... cancels that credit if the recipient has recently had mail from the client"},
	ruleNewRecipient:              {"new-reader", [numCategories]float32{CategoryDictionary: -24, CategoryProtocol: -15}, maillog.None, block.NoCause, "... for each further recipient"},
	ruleSameRecipient:             {"same-reader", [numCategories]float32{CategoryDictionary: 24, CategoryProtocol: 15}, maillog.None, block.NoCause, "... cancels the credit if the recipient has recently had mail from the client"},
	ruleRegularRecipient:          {"regular-reader", [numCategories]float32{CategoryDictionary: 22, CategoryProtocol: 14}, maillog.None, block.NoCause, "... or most of it, if the client sends to six or more recipients"},
	ruleViolationForgiven:         {"forgiven", pointsIn(CategoryProtocol, -1), maillog.None, block.NoCause, "an accepted message or a login cancels points for earlier protocol violations"},
	ruleCreditRevoked:             {"taken-back", [numCategories]float32{CategoryDictionary: 24, CategorySpam: 20, CategoryProtocol: 15}, maillog.None, block.NoCause, "cancels the credit for a message that is discarded later"},
	ruleLoginSuccess:              {"login", pointsIn(CategoryBruteForce, -20), maillog.None, block.NoCause, "a user logs in from a new address, and on each day with a login, for each of the address's users"},
	ruleMistypedPassword:          {"mistyped", pointsIn(CategoryBruteForce, -15), maillog.None, block.NoCause, "... under a name that had failed"},

	ruleComplaint: {"complaint", pointsIn(CategorySpam, 5), maillog.None, block.Complaint, "a local user [complains](complaints.md) about its mail; at most 50 points for a known sender"},
}

// pointsIn returns a points array in which only category c is set.
func pointsIn(c Category, points float32) (p [numCategories]float32) {
	p[c] = points
	return p
}

func (r Rule) String() string {
	if r < numRules {
		return defaultRules[r].name
	}
	return "unknown"
}

// These constants tune the scoring. Values in points assume a block threshold of 100.
const (
	// minScore is the lowest possible score, and thus limits a source's credit. That credit offsets 500 unknown
	// recipients, so a long-trusted host can still be blocked if it is compromised.
	minScore          = -5000
	nameRetentionDays = 4 // days after which a source's accepted recipients and rejected names are cleared
	// thresholdTolerance is the fraction by which a score may fall short of the block threshold and still count as
	// reaching it. It allows for rounding errors.
	thresholdTolerance = 1.0 / 128

	// maxRetriesPerName is the number of rapid retries of one recipient or login name that are not penalized.
	maxRetriesPerName = 6
	// maxDevicesPerSource limits how many different rejected names from one source each get their own allowance of
	// unpenalized rapid retries. It is 4, because a household may have four misconfigured phones.
	maxDevicesPerSource = 4
	burstGapSeconds     = 45  // seconds without an event that end a burst of retries
	queueRetrySeconds   = 240 // typical seconds between two retries by an MTA or a monitoring system
	// maxBounceBurst is the number of rejected bounces or sender verification callouts that a source may send at most a
	// second apart. Further ones count as a dictionary attack.
	maxBounceBurst = 3

	// minTrustedCredit is the credit above which a source is trusted. Two messages to new recipients earn that much.
	minTrustedCredit = 80
	// minActiveSenderCredit is the credit above which a source counts as having recently delivered mail. Exceeding it
	// takes more than five accepted messages.
	minActiveSenderCredit = 100
	maxForgivenPerMessage = 50 // most protocol violation points that one accepted message cancels
	// maxAdvanceCredits is the number of accepted messages that can get full credit before their recipients are logged.
	maxAdvanceCredits = 3

	// maxTriedNameBits is the number of set bits above which the 64-bit bitmap of rejected names gives too many false
	// positives.
	maxTriedNameBits = 20
	// minRegularRecipientBits is the number of bits that must be set in a source's 128-bit recipient bitmap before
	// repeated mail to a recipient earns credit. A source with fewer recipients may be sending to its own mailboxes.
	minRegularRecipientBits = 6
	// saturatedRecipientBits is the number of set bits at which the 128-bit recipient bitmap counts as full, and every
	// recipient is treated as new. It takes about 90 recipients to set that many.
	saturatedRecipientBits = 64
)

// configuredRules returns the scoring rules with the config applied. If the weight of an event kind differs from
// DefaultWeights, the points of that kind's rules are scaled by the same ratio. Points that are configured under a
// rule's name replace that rule's points.
func configuredRules(w [maillog.NumKinds]float64, points map[string]float64) [numRules]ruleDef {
	t, was := defaultRules, DefaultWeights()
	for i := range t {
		r := &t[i]
		if r.kind != maillog.None {
			for c := range r.points {
				r.points[c] *= float32(w[r.kind] / was[r.kind])
			}
		}
		p, ok := points[r.name]
		for c, was := range defaultRules[i].points {
			if ok && was != 0 {
				r.points[c] = float32(math.Copysign(p, float64(was)))
			}
		}
	}
	for back, gave := range map[Rule]Rule{ruleSameRecipient: ruleMessageAccepted, ruleRegularRecipient: ruleMessageAccepted, ruleCreditRevoked: ruleMessageAccepted, ruleRecipientLoggedLate: ruleAcceptedAwaitingRecipient} {
		for c, p := range t[gave].points { // never cancel more credit than was given, or accepted mail would be penalized
			t[back].points[c] = min(t[back].points[c], max(0, -p))
		}
	}
	return t
}

// DefaultWeights returns the points that release 0.1.0 gave to each event kind. A configured weight scales the rules
// for its kind by its ratio to this default.
func DefaultWeights() (w [maillog.NumKinds]float64) {
	w[maillog.Trap] = 100
	w[maillog.Pregreet] = 50
	w[maillog.RelayDenied] = 25
	w[maillog.AuthFailure] = 20
	w[maillog.TooManyErrors] = 20
	w[maillog.UnknownRecipient] = 10
	w[maillog.ProtocolError] = 10
	w[maillog.SpamReject] = 10
	w[maillog.SenderReject] = 2
	w[maillog.HeloReject] = 2
	w[maillog.RateLimit] = 2
	return w
}

// defaultRuleFor maps an event kind to the scoring rule that applies unless siteProfile.classify selects a more
// specific one.
var defaultRuleFor = [maillog.NumKinds]Rule{
	maillog.UnknownRecipient: ruleUnknownRecipient, maillog.RelayDenied: ruleRelayAttempt, maillog.AuthFailure: ruleFailedLogin,
	maillog.Trap: ruleSpamtrap, maillog.Pregreet: rulePregreet, maillog.TooManyErrors: ruleTooManyErrors, maillog.ProtocolError: ruleProtocolError,
	maillog.SpamReject: ruleSpam, maillog.SenderReject: ruleSenderRejected, maillog.HeloReject: ruleHeloRejected, maillog.NoRDNS: rulePTRRejected,
	maillog.RateLimit: ruleRateLimit,
}

// RuleNames returns the names of the rules whose points can be set in the config.
func RuleNames() (list []string) {
	for _, r := range defaultRules[1:] {
		if r.points != [numCategories]float32{} {
			list = append(list, r.name)
		}
	}
	return list
}

// EffectivePoints returns the points of each rule under a config. For a rule that affects several categories, it
// returns the largest change. Event kinds that have a weight but no rule are included under their own name.
func EffectivePoints(weights [maillog.NumKinds]float64, points map[string]float64) map[string]float64 {
	all := map[string]float64{}
	for i, r := range configuredRules(weights, points) {
		if defaultRules[i].points == [numCategories]float32{} {
			continue
		}
		largest := slices.MaxFunc(r.points[:], func(a, b float32) int { return cmp.Compare(max(a, -a), max(b, -b)) })
		all[r.name] = float64(int64(math.Round(float64(largest)*1e4))) / 1e4 // removes float32 rounding errors and negative zero
	}
	for k, w := range weights {
		if defaultRuleFor[k] == noRule && w > 0 {
			all[maillog.Kind(k).String()] = w
		}
	}
	return all
}
