// Package rules defines the scoring rules: their names, their default points, and how the weights in the config change
// those points. Package score decides which rule applies to an event.
package rules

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
	NumCategories
)

// categoryNames identifies the categories in JSON, so the values must not change. Users see categoryLabels instead.
var categoryNames = [NumCategories]string{"guesses recipients", "sends spam", "is no mail server", "guesses passwords"}

var categoryLabels = [NumCategories]string{"dictionary attack", "spam", "protocol violations", "brute force"}

// CategoryLabel returns the display name of the category with the given JSON name.
func CategoryLabel(name string) string {
	if i := slices.Index(categoryNames[:], name); i >= 0 {
		return categoryLabels[i]
	}
	return name
}

func (c Category) String() string {
	if c < NumCategories {
		return categoryNames[c]
	}
	return "unknown"
}

// A Rule identifies a client behaviour that adds points to a score or removes them. The Defaults table defines all
// rules.
type Rule uint8

// These constants identify the scoring rules. Their values are stored in the state file, so a new rule must be added at
// the end.
const (
	None Rule = iota
	UnknownRecipient
	UnknownWithValidRecipient
	FormerRecipient
	BounceToUnknown
	UnknownFromCorrespondent
	BounceBurst
	Spamtrap
	Spam
	DNSBLListed
	Pregreet
	RelayAttempt
	RelaySameDomain
	RelayFormerDomain
	TooManyErrors
	ProtocolError
	MissingPTR
	PTRRejected
	HeloRejected
	SenderRejected
	RateLimit
	AuthNotOffered
	AuthBeforeTLS
	CustomWeight
	FailedLogin
	FailedLoginNoName
	RapidLoginRetry
	RapidRecipientRetry
	PeerScore
	RecentRecipient
	RepeatedMistake
	MessageAccepted
	AcceptedAwaitingRecipient
	RecipientLoggedLate
	NewRecipient
	SameRecipient
	RegularRecipient
	ViolationForgiven
	CreditRevoked
	LoginSuccess
	MistypedPassword
	Complaint
	Stalled
	StalledNoName
	StalledSubmission
	Storm
	StormSubmission
	GreylistedRecipient
	OffsetRecipient
	Count
)

// PTRRejectedName is the name of the rule for no_rdns events. That kind is absent from DefaultWeights, because a weight
// also makes its events fail a probation and be shared with peers. The config therefore applies a no_rdns weight as the
// points of this rule.
const PTRRejectedName = "name-refused"

// A Def defines a rule.
type Def struct {
	Name string
	// Points holds what the rule adds to each category. The scale is logarithmic: every ten points double the odds that
	// the source is an attacker.
	Points [NumCategories]float32
	Kind   maillog.Kind // event kind whose configured weight scales the points
	Cause  block.Cause  // block cause if this rule contributes the most points
	// IsForgivable reports whether an accepted message cancels the rule's points in CategoryProtocol.
	IsForgivable bool
	// description says when the rule applies. It is published in the manual.
	description string
}

// These are the values of Def.IsForgivable.
const forgivable, retained = true, false

// Defaults defines all scoring rules. Before adding a rule, use `make bench-score` to show that it improves the
// results for three unrelated kinds of mail host. The explicit type makes a new constant without a row a compile error.
// Each rule also needs a label for text output; see control.DescribeRule.
var Defaults [Count]Def = [...]Def{
	UnknownRecipient:          {"unknown-recipient", PointsIn(CategoryDictionary, 10), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to a recipient that does not exist."},
	UnknownWithValidRecipient: {"unknown-beside-good", PointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to an unknown recipient in a message that also has a valid recipient."},
	FormerRecipient:           {"unknown-former", PointsIn(CategoryDictionary, 3), maillog.UnknownRecipient, block.Dictionary, retained, "The client sends to an unknown recipient that a client with over 80 points of dictionary credit has also tried (probably a deleted mailbox)."},
	BounceToUnknown:           {"unknown-to-bounce", PointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, retained, "A bounce or a sender verification callout is addressed to an unknown recipient."},
	UnknownFromCorrespondent:  {"unknown-from-correspondent", PointsIn(CategoryDictionary, 0.5), maillog.UnknownRecipient, block.Dictionary, retained, "A correspondent (a client to which three local users have sent mail, on three days) sends to an unknown recipient."},
	BounceBurst:               {"unknown-in-a-rush", PointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "A burst of bounces or callouts goes to more than three unknown recipients, and the client has little or no recently accepted mail."},
	Spamtrap:                  {"trap", PointsIn(CategoryDictionary, 1000), maillog.Trap, block.Trap, retained, "The client sends to a spamtrap, and its accepted mail does not [protect it](#spamtraps)."},

	Spam:        {"spam", PointsIn(CategorySpam, 10), maillog.SpamReject, block.ProtocolAbuse, retained, "A content filter rejects or discards a message from the client."},
	DNSBLListed: {"listed", PointsIn(CategorySpam, 1), maillog.None, block.DNSBL, retained, "The client is listed on a DNSBL. The points are multiplied by those of the listing, or by the weight of `dnsbl_reject`."},

	Pregreet:          {"talks-first", PointsIn(CategoryProtocol, 50), maillog.Pregreet, block.ProtocolAbuse, forgivable, "The client sends before the server's greeting (pregreet)."},
	RelayAttempt:      {"relay", PointsIn(CategoryProtocol, 15), maillog.RelayDenied, block.RelayProbe, retained, "The client is denied relaying to a new domain, or tries one recipient with a [series of senders](#relay-attempts)."},
	RelaySameDomain:   {"relay-same-domain", PointsIn(CategoryProtocol, 0.25), maillog.RelayDenied, block.RelayProbe, retained, "A relay attempt is for a domain that the client has already tried, or for a further recipient of the same message."},
	RelayFormerDomain: {"relay-former", PointsIn(CategoryProtocol, 1), maillog.RelayDenied, block.RelayProbe, retained, "A relay attempt is for a domain that a client with over 80 points of dictionary credit has also tried (its MX record may still point here)."},
	TooManyErrors:     {"too-many-errors", PointsIn(CategoryProtocol, 20), maillog.TooManyErrors, block.ProtocolAbuse, forgivable, "The mail server disconnects the client after too many errors outside a mail transaction."},
	ProtocolError:     {"protocol-error", PointsIn(CategoryProtocol, 10), maillog.ProtocolError, block.ProtocolAbuse, forgivable, "The client violates the SMTP protocol."},
	MissingPTR:        {"no-reverse-name", PointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, retained, "The agent's own lookup finds no FCrDNS for the client. The points count five times without a PTR record, and three times for a mismatch. This lookup is made only with `dns.lists`."},
	PTRRejected:       {PTRRejectedName, PointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, forgivable, "The mail server rejects the client because of its PTR record."},
	HeloRejected:      {"greeting-refused", PointsIn(CategoryProtocol, 1), maillog.HeloReject, block.ProtocolAbuse, forgivable, "The mail server rejects the client's HELO name."},
	SenderRejected:    {"sender-refused", PointsIn(CategoryProtocol, 1), maillog.SenderReject, block.ProtocolAbuse, forgivable, "The mail server rejects the sender address."},
	RateLimit:         {"over-limit", PointsIn(CategoryProtocol, 0.5), maillog.RateLimit, block.Flood, forgivable, "The client exceeds a per-client connection or rate limit of the mail server."},
	AuthNotOffered:    {"login-not-offered", PointsIn(CategoryProtocol, 15), maillog.AuthFailure, block.ProtocolAbuse, forgivable, "The client sends AUTH where it is not offered."},
	AuthBeforeTLS:     {"login-too-early", PointsIn(CategoryProtocol, 2), maillog.AuthFailure, block.ProtocolAbuse, retained, "The client sends AUTH on a submission port before STARTTLS, within 45 seconds of its previous offence."},
	CustomWeight:      {"weighted", PointsIn(CategoryProtocol, 1), maillog.None, block.ProtocolAbuse, retained, "An event has no rule of its own, but its kind has a weight in the config. The points are multiplied by that weight."},

	Stalled:           {"stalled", PointsIn(CategoryProtocol, 40), maillog.None, block.Flood, forgivable, "During a [flood](flood.md#stalled-sessions), an unknown client keeps the server waiting, and neither delivers mail nor logs in."},
	StalledNoName:     {"stalled-no-name", PointsIn(CategoryProtocol, 60), maillog.None, block.Flood, forgivable, "Replaces `stalled` if DNS shows that the client has no mail server's name."},
	StalledSubmission: {"stalled-submission", PointsIn(CategoryProtocol, 40), maillog.None, block.Flood, retained, "Replaces `stalled` on a submission port. The block then closes all protected ports."},
	Storm:             {"storm", PointsIn(CategoryProtocol, 100), maillog.None, block.Flood, retained, "A client without accepted mail or logins causes a [storm](#storms) of fruitless sessions or rejections."},
	StormSubmission:   {"storm-submission", PointsIn(CategoryProtocol, 100), maillog.None, block.Flood, retained, "Replaces `storm` on the submission and mailbox ports. The block then closes all protected ports."},

	FailedLogin:         {"wrong-login", PointsIn(CategoryBruteForce, 15), maillog.AuthFailure, block.AuthBrute, retained, "A login fails with a username that the client has not tried in the last 14 days."},
	FailedLoginNoName:   {"wrong-login-nameless", PointsIn(CategoryBruteForce, 0.7), maillog.AuthFailure, block.AuthBrute, retained, "A login fails, and the username is not logged or was tried before. [Repeats](#repeats) has the conditions."},
	RapidLoginRetry:     {"hammers-login", PointsIn(CategoryBruteForce, 7), maillog.AuthFailure, block.AuthBrute, retained, "A login with a repeated or unlogged username fails [rapidly](#repeats)."},
	RapidRecipientRetry: {"hammers-recipient", PointsIn(CategoryDictionary, 5), maillog.UnknownRecipient, block.Dictionary, retained, "An unknown client retries an unknown recipient [rapidly](#repeats)."},

	PeerScore:           {"elsewhere", [NumCategories]float32{CategoryDictionary: 1, CategorySpam: 1, CategoryProtocol: 1}, maillog.None, block.Dictionary, retained, "Cluster peers have scored the client. Their points are added to the highest of these three scores: at most 50 from one peer, and 75 from all peers together."},
	RecentRecipient:     {"known", PointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: the rejected recipient has recently received mail, so the fault is probably the server's."},
	GreylistedRecipient: {"greylisted-valid", PointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "A recipient that is known to exist is greylisted. It offsets the next two unknown recipients."},
	OffsetRecipient:     {"unknown-offset", PointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: a greylisted valid recipient offsets this unknown one."},
	RepeatedMistake:     {"again", PointsIn(CategoryDictionary, 0), maillog.None, block.NoCause, retained, "Not counted: the event repeats an earlier mistake, is the mistake of a local user, or is a temporary rejection of a HELO name, sender or PTR record."},

	MessageAccepted:           {"accepted", [NumCategories]float32{CategoryDictionary: -24, CategorySpam: -20, CategoryProtocol: -15}, maillog.None, block.NoCause, retained, "The mail server accepts a message from the client."},
	AcceptedAwaitingRecipient: {"accepted-unnamed", [NumCategories]float32{CategoryDictionary: -8, CategorySpam: -20}, maillog.None, block.NoCause, retained, "Replaces `accepted` while the recipients of three earlier messages have not been logged yet."},
	RecipientLoggedLate:       {"named-late", PointsIn(CategoryDictionary, 8), maillog.None, block.NoCause, retained, "Cancels the `accepted-unnamed` credit if the recipient has recently had mail from the client."},
	NewRecipient:              {"new-reader", [NumCategories]float32{CategoryDictionary: -24, CategoryProtocol: -15}, maillog.None, block.NoCause, retained, "An accepted message is delivered to a further recipient that has not recently had mail from the client."},
	SameRecipient:             {"same-reader", [NumCategories]float32{CategoryDictionary: 24, CategoryProtocol: 15}, maillog.None, block.NoCause, retained, "Cancels the `accepted` credit if the recipient has recently had mail from the client."},
	RegularRecipient:          {"regular-reader", [NumCategories]float32{CategoryDictionary: 22, CategoryProtocol: 14}, maillog.None, block.NoCause, retained, "Replaces `same-reader` for a client that sends to six or more recipients, so that a small credit remains."},
	ViolationForgiven:         {"forgiven", PointsIn(CategoryProtocol, -1), maillog.None, block.NoCause, retained, "An accepted message cancels the points for earlier protocol violations. The rule applies once per point."},
	CreditRevoked:             {"taken-back", [NumCategories]float32{CategoryDictionary: 24, CategorySpam: 20, CategoryProtocol: 15}, maillog.None, block.NoCause, retained, "Cancels the `accepted` credit if the message is later rejected or discarded."},
	LoginSuccess:              {"login", PointsIn(CategoryBruteForce, -20), maillog.None, block.NoCause, retained, "A user logs in from the client for the first time. The credit is also given once per user on each day with a login."},
	MistypedPassword:          {"mistyped", PointsIn(CategoryBruteForce, -15), maillog.None, block.NoCause, retained, "A login succeeds with a username that failed before."},

	Complaint: {"complaint", PointsIn(CategorySpam, 5), maillog.None, block.Complaint, retained, "A local user [reports](complaints.md) the client's mail as spam. A known sender gets at most 50 points from complaints."},
}

// PointsIn returns a points array in which only category c is set.
func PointsIn(c Category, points float32) (p [NumCategories]float32) {
	p[c] = points
	return p
}

func (r Rule) String() string {
	if r < Count {
		return Defaults[r].Name
	}
	return "unknown"
}

// Configure returns the scoring rules with the config applied. If the weight of an event kind differs from
// DefaultWeights, the points of that kind's rules are scaled by the same ratio. Points that are configured under a
// rule's name replace that rule's points.
func Configure(w [maillog.NumKinds]float64, points map[string]float64) [Count]Def {
	t := Defaults
	was := DefaultWeights()
	for i := range t {
		r := &t[i]
		if r.Kind != maillog.None {
			for c := range r.Points {
				r.Points[c] *= float32(w[r.Kind] / was[r.Kind])
			}
		}
		p, ok := points[r.Name]
		for c, was := range Defaults[i].Points {
			if ok && was != 0 {
				r.Points[c] = float32(math.Copysign(p, float64(was)))
			}
		}
	}
	for back, gave := range map[Rule]Rule{SameRecipient: MessageAccepted, RegularRecipient: MessageAccepted, CreditRevoked: MessageAccepted, RecipientLoggedLate: AcceptedAwaitingRecipient} {
		for c, p := range t[gave].Points { // never cancel more credit than was given, or accepted mail would be penalized
			t[back].Points[c] = min(t[back].Points[c], max(0, -p))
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

// ForKind maps an event kind to the scoring rule that applies unless the scorer selects a more specific one.
var ForKind = func() (byKind [maillog.NumKinds]Rule) {
	for k := range maillog.NumKinds {
		for rule := range Count {
			if Defaults[rule].Name == k.Info().Rule {
				byKind[k] = rule
			}
		}
	}
	return byKind
}()

// Names returns the names of the rules whose points can be set in the config.
func Names() (list []string) {
	for _, r := range Defaults[1:] {
		if r.Points != [NumCategories]float32{} {
			list = append(list, r.Name)
		}
	}
	return list
}

// EffectivePoints returns the points of each rule under a config. For a rule that affects several categories, it
// returns the largest change. Event kinds that have a weight but no rule are included under their own name.
func EffectivePoints(weights [maillog.NumKinds]float64, points map[string]float64) map[string]float64 {
	all := map[string]float64{}
	for i, r := range Configure(weights, points) {
		if Defaults[i].Points == [NumCategories]float32{} {
			continue
		}
		largest := slices.MaxFunc(r.Points[:], func(a, b float32) int { return cmp.Compare(max(a, -a), max(b, -b)) })
		all[r.Name] = float64(int64(math.Round(float64(largest)*1e4))) / 1e4 // removes float32 rounding errors and negative zero
	}
	for k, w := range weights {
		if ForKind[k] == None && w > 0 {
			all[maillog.Kind(k).String()] = w
		}
	}
	return all
}
