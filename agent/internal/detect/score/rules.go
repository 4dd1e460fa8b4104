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

// categoryNames identifies the categories in JSON, so the values must not change. Users see categoryLabels instead.
var categoryNames = [numCategories]string{"guesses recipients", "sends spam", "is no mail server", "guesses passwords"}

var categoryLabels = [numCategories]string{"dictionary attack", "spam", "protocol violations", "brute force"}

// categoryLabel returns the display name of the category with the given JSON name.
func categoryLabel(name string) string {
	if i := slices.Index(categoryNames[:], name); i >= 0 {
		return categoryLabels[i]
	}
	return name
}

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
	ruleStalled
	ruleStalledNoName
	ruleStalledSubmission
	ruleStorm
	ruleStormSubmission
	ruleGreylistedRecipient
	ruleOffsetRecipient
	numRules
)

// PTRRejectedRule is the name of the rule for no_rdns events. That kind is absent from DefaultWeights, because a weight
// also makes its events fail a probation and be shared with peers. The config therefore applies a no_rdns weight as the
// points of this rule.
const PTRRejectedRule = "name-refused"

type ruleDef struct {
	name string
	// points holds what the rule adds to each category. The scale is logarithmic: every ten points double the odds that
	// the source is an attacker.
	points [numCategories]float32
	kind   maillog.Kind // event kind whose configured weight scales the points
	cause  block.Cause  // block cause if this rule contributes the most points
	// isForgivable reports whether an accepted message cancels the rule's points in CategoryProtocol.
	isForgivable bool
	// description says when the rule applies. It is published in the manual.
	description string
}

// These are the values of ruleDef.isForgivable.
const forgivable, retained = true, false

// defaultRules defines all scoring rules. Before adding a rule, use `make bench-score` to show that it improves the
// results for three unrelated kinds of mail host. The explicit type makes a new constant without a row a compile error.
// Each rule also needs a label for text output; see control.DescribeRule.
var defaultRules [numRules]ruleDef = [...]ruleDef{
	ruleUnknownRecipient:          {"unknown-recipient", pointsIn(CategoryDictionary, 10), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to a recipient that does not exist."},
	ruleUnknownWithValidRecipient: {"unknown-beside-good", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to an unknown recipient in a message that also has a valid recipient."},
	ruleFormerRecipient:           {"unknown-former", pointsIn(CategoryDictionary, 3), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to an unknown recipient that a client with over 80 points of dictionary credit has also tried (probably a deleted mailbox)."},
	ruleBounceToUnknown:           {"unknown-to-bounce", pointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, retained, "A bounce or a sender verification callout is addressed to an unknown recipient."},
	ruleUnknownFromCorrespondent:  {"unknown-from-correspondent", pointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, retained, "A correspondent (a client to which three local users have sent mail, on three days) sends to an unknown recipient."},
	ruleBounceBurst:               {"unknown-in-a-rush", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "A burst of bounces or callouts goes to more than three unknown recipients, and the client has little or no recently accepted mail."},
	ruleSpamtrap:                  {"trap", pointsIn(CategoryDictionary, 1000), maillog.Trap, block.Trap, retained, "The client sends to a spamtrap, and its accepted mail does not [protect it](#spamtraps)."},

	ruleSpam:        {"spam", pointsIn(CategorySpam, 10), maillog.SpamReject, block.ProtocolAbuse, retained, "A content filter rejects or discards a message from the client."},
	ruleDNSBLListed: {"listed", pointsIn(CategorySpam, 1), maillog.None, block.DNSBL, retained, "The client is listed on a DNSBL. The points are multiplied by those of the listing, or by the weight of `dnsbl_reject`."},

	rulePregreet:          {"talks-first", pointsIn(CategoryProtocol, 50), maillog.Pregreet, block.ProtocolAbuse, forgivable, "The client sends before the server's greeting (pregreet)."},
	ruleRelayAttempt:      {"relay", pointsIn(CategoryProtocol, 15), maillog.RelayDenied, block.RelayProbe, retained, "The client is denied relaying to a new domain, or tries one recipient with a [series of senders](#relay-attempts)."},
	ruleRelaySameDomain:   {"relay-same-domain", pointsIn(CategoryProtocol, 0.25), maillog.RelayDenied, block.RelayProbe, retained, "A relay attempt is for a domain that the client has already tried, or for a further recipient of the same message."},
	ruleRelayFormerDomain: {"relay-former", pointsIn(CategoryProtocol, 1), maillog.RelayDenied, block.RelayProbe, retained, "A relay attempt is for a domain that a client with over 80 points of dictionary credit has also tried (its MX record may still point here)."},
	ruleTooManyErrors:     {"too-many-errors", pointsIn(CategoryProtocol, 20), maillog.TooManyErrors, block.ProtocolAbuse, forgivable, "The mail server disconnects the client after too many errors outside a mail transaction."},
	ruleProtocolError:     {"protocol-error", pointsIn(CategoryProtocol, 10), maillog.ProtocolError, block.ProtocolAbuse, forgivable, "The client violates the SMTP protocol."},
	ruleMissingPTR:        {"no-reverse-name", pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, retained, "The agent's own lookup finds no FCrDNS for the client. The points count five times without a PTR record, and three times for a mismatch. This lookup is made only with `dns.lists`."},
	rulePTRRejected:       {PTRRejectedRule, pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, forgivable, "The mail server rejects the client because of its PTR record."},
	ruleHeloRejected:      {"greeting-refused", pointsIn(CategoryProtocol, 1), maillog.HeloReject, block.ProtocolAbuse, forgivable, "The mail server rejects the client's HELO name."},
	ruleSenderRejected:    {"sender-refused", pointsIn(CategoryProtocol, 1), maillog.SenderReject, block.ProtocolAbuse, forgivable, "The mail server rejects the sender address."},
	ruleRateLimit:         {"over-limit", pointsIn(CategoryProtocol, 0.5), maillog.RateLimit, block.Flood, forgivable, "The client exceeds a per-client connection or rate limit of the mail server."},
	ruleAuthNotOffered:    {"login-not-offered", pointsIn(CategoryProtocol, 15), maillog.AuthFailure, block.ProtocolAbuse, forgivable, "The client sends AUTH where it is not offered."},
	ruleAuthBeforeTLS:     {"login-too-early", pointsIn(CategoryProtocol, 2), maillog.AuthFailure, block.ProtocolAbuse, retained, "The client sends AUTH on a submission port before STARTTLS, within 45 seconds of its previous offence."},
	ruleCustomWeight:      {"weighted", pointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, retained, "An event has no rule of its own, but its kind has a weight in the config. The points are multiplied by that weight."},

	ruleStalled:           {"stalled", pointsIn(CategoryProtocol, 40), maillog.None, block.Flood, forgivable, "During a [flood](flood.md#stalled-sessions), an unknown client keeps the server waiting, and neither delivers mail nor logs in."},
	ruleStalledNoName:     {"stalled-no-name", pointsIn(CategoryProtocol, 60), maillog.None, block.Flood, forgivable, "Replaces `stalled` if DNS shows that the client has no mail server's name."},
	ruleStalledSubmission: {"stalled-submission", pointsIn(CategoryProtocol, 40), maillog.None, block.Flood, retained, "Replaces `stalled` on a submission port. The block then closes all protected ports."},
	ruleStorm:             {"storm", pointsIn(CategoryProtocol, 100), maillog.None, block.Flood, retained, "A client without accepted mail or logins causes a [storm](#storms) of fruitless sessions or rejections."},
	ruleStormSubmission:   {"storm-submission", pointsIn(CategoryProtocol, 100), maillog.None, block.Flood, retained, "Replaces `storm` on the submission and mailbox ports. The block then closes all protected ports."},

	ruleFailedLogin:         {"wrong-login", pointsIn(CategoryBruteForce, 15), maillog.AuthFailure, block.AuthBrute, retained, "A login fails with a username that the client has not tried in the last 14 days."},
	ruleFailedLoginNoName:   {"wrong-login-nameless", pointsIn(CategoryBruteForce, 0.7), maillog.AuthFailure, block.AuthBrute, retained, "A login fails, and the username is not logged or was tried before. [Repeats](#repeats) has the conditions."},
	ruleRapidLoginRetry:     {"hammers-login", pointsIn(CategoryBruteForce, 7), maillog.AuthFailure, block.AuthBrute, retained, "A login with a repeated or unlogged username fails [rapidly](#repeats)."},
	ruleRapidRecipientRetry: {"hammers-recipient", pointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "An unknown client retries an unknown recipient [rapidly](#repeats)."},

	rulePeerScore:           {"elsewhere", [numCategories]float32{CategoryDictionary: 1, CategorySpam: 1, CategoryProtocol: 1}, maillog.None, block.Dictionary, retained, "Cluster peers have scored the client. Their points are added to the highest of these three scores: at most 50 from one peer, and 75 from all peers together."},
	ruleRecentRecipient:     {"known", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: the rejected recipient has recently received mail, so the fault is probably the server's."},
	ruleGreylistedRecipient: {"greylisted-valid", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "A recipient that is known to exist is greylisted. It offsets the next two unknown recipients."},
	ruleOffsetRecipient:     {"unknown-offset", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: a greylisted valid recipient offsets this unknown one."},
	ruleRepeatedMistake:     {"again", pointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: the event repeats an earlier mistake, is the mistake of a local user, or is a temporary rejection of a HELO name, sender or PTR record."},

	ruleMessageAccepted:           {"accepted", [numCategories]float32{CategoryDictionary: -24, CategorySpam: -20, CategoryProtocol: -15}, maillog.None, block.NoCause, retained, "The mail server accepts a message from the client."},
	ruleAcceptedAwaitingRecipient: {"accepted-unnamed", [numCategories]float32{CategoryDictionary: -8, CategorySpam: -20}, maillog.None, block.NoCause, retained, "Replaces `accepted` while the recipients of three earlier messages have not been logged yet."},
	ruleRecipientLoggedLate:       {"named-late", pointsIn(CategoryDictionary, 8), maillog.None, block.NoCause, retained, "Cancels the `accepted-unnamed` credit if the recipient has recently had mail from the client."},
	ruleNewRecipient:              {"new-reader", [numCategories]float32{CategoryDictionary: -24, CategoryProtocol: -15}, maillog.None, block.NoCause, retained, "An accepted message is delivered to a further recipient that has not recently had mail from the client."},
	ruleSameRecipient:             {"same-reader", [numCategories]float32{CategoryDictionary: 24, CategoryProtocol: 15}, maillog.None, block.NoCause, retained, "Cancels the `accepted` credit if the recipient has recently had mail from the client."},
	ruleRegularRecipient:          {"regular-reader", [numCategories]float32{CategoryDictionary: 22, CategoryProtocol: 14}, maillog.None, block.NoCause, retained, "Replaces `same-reader` for a client that sends to six or more recipients, so that a small credit remains."},
	ruleViolationForgiven:         {"forgiven", pointsIn(CategoryProtocol, -1), maillog.None, block.NoCause, retained, "An accepted message cancels the points for earlier protocol violations. The rule applies once per point."},
	ruleCreditRevoked:             {"taken-back", [numCategories]float32{CategoryDictionary: 24, CategorySpam: 20, CategoryProtocol: 15}, maillog.None, block.NoCause, retained, "Cancels the `accepted` credit if the message is later rejected or discarded."},
	ruleLoginSuccess:              {"login", pointsIn(CategoryBruteForce, -20), maillog.None, block.NoCause, retained, "A user logs in from the client for the first time. The credit is also given once per user on each day with a login."},
	ruleMistypedPassword:          {"mistyped", pointsIn(CategoryBruteForce, -15), maillog.None, block.NoCause, retained, "A login succeeds with a username that failed before."},

	ruleComplaint: {"complaint", pointsIn(CategorySpam, 5), maillog.None, block.Complaint, retained, "A local user [reports](complaints.md) the client's mail as spam. A known sender gets at most 50 points from complaints."},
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
	minScore           = -5000
	nameRetentionDays  = 4  // days after which a source's accepted recipients and rejected names are cleared
	loginRetentionDays = 14 // days after which a login name that failed counts as new again
	// thresholdTolerance is the fraction by which a score may fall short of the block threshold and still count as
	// reaching it. It allows for rounding errors.
	thresholdTolerance = 1.0 / 128

	queueRetrySeconds = 240 // typical seconds between two retries by an MTA or a monitoring system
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
	t := defaultRules
	was := DefaultWeights()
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

// DefaultWeights returns the default weight of each event kind. A configured weight scales the rules for its kind by
// its ratio to this default.
func DefaultWeights() (w [maillog.NumKinds]float64) {
	for k := range maillog.NumKinds {
		w[k] = k.Info().Weight
	}
	return w
}

// defaultRuleFor maps an event kind to the scoring rule that applies unless siteProfile.classify selects a more
// specific one.
var defaultRuleFor = func() (rules [maillog.NumKinds]Rule) {
	for k := range maillog.NumKinds {
		for rule := range numRules {
			if defaultRules[rule].name == k.Info().Rule {
				rules[k] = rule
			}
		}
	}
	return rules
}()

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
