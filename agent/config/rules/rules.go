// Package rules defines the scoring rules: their names, their default points, and how the weights in the config change
// those points. Package score decides which rule applies to an event.
//
// Each client has a score in every Category, and is blocked when one reaches the threshold, 100 by default. A rule for
// an offence adds points, and a rule for legitimate behavior gives credit, which is negative points. For example, ten
// unknown recipients in a row add 100 points for a dictionary attack, but each accepted message takes 24 off.
package rules

import (
	"cmp"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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
	DeferredRecipient
	Count // the number of rules
)

// PTRRejectedName is the name of the rule for no_rdns events. It is a special case: giving that kind a default weight
// would also make its events fail a blocked client's trial, and be shared with peers. So the kind has none to scale by,
// and the config applies a no_rdns weight as the points of this rule.
const PTRRejectedName = "name-refused"

// A Def defines a rule.
type Def struct {
	Name string // as in the weights key of the config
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

// Defaults defines all scoring rules. Before adding a rule, use `make bench-score` to show that it improves the
// results for three unrelated kinds of mail host. The explicit type makes a new constant without a row a compile error.
// Each rule also needs a label for text output; see control.DescribeRule.
var Defaults [Count]Def = [...]Def{
	UnknownRecipient: {
		Name:        "unknown-recipient",
		Points:      PointsIn(CategoryDictionary, 10),
		Kind:        maillog.UnknownRecipient,
		Cause:       block.Dictionary,
		description: "The client sends to a recipient that does not exist.",
	},
	UnknownWithValidRecipient: {
		Name:        "unknown-beside-good",
		Points:      PointsIn(CategoryDictionary, 5),
		Kind:        maillog.UnknownRecipient,
		Cause:       block.Dictionary,
		description: "The client sends to an unknown recipient in a message that also has a valid recipient.",
	},
	FormerRecipient: {
		Name:   "unknown-former",
		Points: PointsIn(CategoryDictionary, 3),
		Kind:   maillog.UnknownRecipient,
		Cause:  block.Dictionary,
		description: "The client sends to an unknown recipient " +
			"that a client with over 80 points of dictionary credit has also tried (probably a deleted mailbox).",
	},
	BounceToUnknown: {
		Name:        "unknown-to-bounce",
		Points:      PointsIn(CategoryDictionary, 0.5),
		Kind:        maillog.UnknownRecipient,
		Cause:       block.Dictionary,
		description: "A bounce or a sender verification callout is addressed to an unknown recipient.",
	},
	UnknownFromCorrespondent: {
		Name:   "unknown-from-correspondent",
		Points: PointsIn(CategoryDictionary, 0.5),
		Kind:   maillog.UnknownRecipient,
		Cause:  block.Dictionary,
		description: "A correspondent (a client to which three local users have sent mail, " +
			"on three days) sends to an unknown recipient.",
	},
	BounceBurst: {
		Name:   "unknown-in-a-rush",
		Points: PointsIn(CategoryDictionary, 5),
		Kind:   maillog.UnknownRecipient,
		Cause:  block.Dictionary,
		description: "A burst of bounces or callouts goes to more than three unknown recipients, " +
			"and the client has little or no recently accepted mail.",
	},
	Spamtrap: {
		Name:        "trap",
		Points:      PointsIn(CategoryDictionary, 1000),
		Kind:        maillog.Trap,
		Cause:       block.Trap,
		description: "The client sends to a spamtrap, and its accepted mail does not [protect it](#spamtraps).",
	},

	Spam: {
		Name:   "spam",
		Points: PointsIn(CategorySpam, 10),
		Kind:   maillog.SpamReject,
		Cause:  block.ProtocolAbuse,
		description: "A content filter discards a message from the client, or rejects one from a client that has not " +
			"delivered mail on two days.",
	},
	DNSBLListed: {
		Name:        "listed",
		Points:      PointsIn(CategorySpam, 1),
		Cause:       block.DNSBL,
		description: "The client is on one of `dns.lists`. The points are multiplied by those of the listing.",
	},

	Pregreet: {
		Name:         "talks-first",
		Points:       PointsIn(CategoryProtocol, 50),
		Kind:         maillog.Pregreet,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The client sends before the server's greeting (pregreet).",
	},
	RelayAttempt: {
		Name:   "relay",
		Points: PointsIn(CategoryProtocol, 15),
		Kind:   maillog.RelayDenied,
		Cause:  block.RelayProbe,
		description: "The client is denied relaying to a new domain, " +
			"or tries one recipient with a [series of senders](#relay-attempts).",
	},
	RelaySameDomain: {
		Name:   "relay-same-domain",
		Points: PointsIn(CategoryProtocol, 0.25),
		Kind:   maillog.RelayDenied,
		Cause:  block.RelayProbe,
		description: "A relay attempt is for a domain that the client has already tried, " +
			"or for a further recipient of the same message.",
	},
	RelayFormerDomain: {
		Name:   "relay-former",
		Points: PointsIn(CategoryProtocol, 1),
		Kind:   maillog.RelayDenied,
		Cause:  block.RelayProbe,
		description: "A relay attempt is for a domain " +
			"that a client with over 80 points of dictionary credit has also tried " +
			"(its MX record may still point here).",
	},
	TooManyErrors: {
		Name:         "too-many-errors",
		Points:       PointsIn(CategoryProtocol, 20),
		Kind:         maillog.TooManyErrors,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description: "The mail server disconnects the client after too many errors outside a mail transaction. " +
			"Repeated RSET commands and a failed STARTTLS do not count.",
	},
	ProtocolError: {
		Name:         "protocol-error",
		Points:       PointsIn(CategoryProtocol, 10),
		Kind:         maillog.ProtocolError,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The client violates the SMTP protocol.",
	},
	MissingPTR: {
		Name:   "no-reverse-name",
		Points: PointsIn(CategoryProtocol, 1),
		Cause:  block.ProtocolAbuse,
		description: "The agent's own lookup finds no verified reverse DNS for the client. " +
			"The points count five times without a PTR record, and three times for a mismatch. " +
			"This lookup is made only with `dns.lists`.",
	},
	PTRRejected: {
		Name:         PTRRejectedName,
		Points:       PointsIn(CategoryProtocol, 1),
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The mail server rejects the client because of its PTR record.",
	},
	HeloRejected: {
		Name:         "greeting-refused",
		Points:       PointsIn(CategoryProtocol, 1),
		Kind:         maillog.HeloReject,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The mail server rejects the client's HELO name.",
	},
	SenderRejected: {
		Name:         "sender-refused",
		Points:       PointsIn(CategoryProtocol, 1),
		Kind:         maillog.SenderReject,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The mail server rejects the sender address.",
	},
	RateLimit: {
		Name:         "over-limit",
		Points:       PointsIn(CategoryProtocol, 0.5),
		Kind:         maillog.RateLimit,
		Cause:        block.Flood,
		IsForgivable: true,
		description:  "Off by default. The client exceeds a per-client connection or rate limit of the mail server.",
	},
	AuthNotOffered: {
		Name:         "login-not-offered",
		Points:       PointsIn(CategoryProtocol, 15),
		Kind:         maillog.AuthFailure,
		Cause:        block.ProtocolAbuse,
		IsForgivable: true,
		description:  "The client sends AUTH where it is not offered.",
	},
	AuthBeforeTLS: {
		Name:   "login-too-early",
		Points: PointsIn(CategoryProtocol, 2),
		Kind:   maillog.AuthFailure,
		Cause:  block.ProtocolAbuse,
		description: "The client sends AUTH on a submission port before STARTTLS, " +
			"within 45 seconds of its previous offence.",
	},
	CustomWeight: {
		Name:   "weighted",
		Points: PointsIn(CategoryProtocol, 1),
		Cause:  block.ProtocolAbuse,
		description: "An event has no rule of its own, but its kind has a weight in the config. " +
			"The points are multiplied by that weight.",
	},

	Stalled: {
		Name:         "stalled",
		Points:       PointsIn(CategoryProtocol, 40),
		Cause:        block.Flood,
		IsForgivable: true,
		description: "During a [flood](flood.md#stalled-sessions), an unknown client keeps the server waiting, " +
			"and neither delivers mail nor logs in.",
	},
	StalledNoName: {
		Name:         "stalled-no-name",
		Points:       PointsIn(CategoryProtocol, 60),
		Cause:        block.Flood,
		IsForgivable: true,
		description:  "Replaces `stalled` if DNS shows that the client lacks non-generic reverse DNS.",
	},
	StalledSubmission: {
		Name:        "stalled-submission",
		Points:      PointsIn(CategoryProtocol, 40),
		Cause:       block.Flood,
		description: "Replaces `stalled` on a submission port. The block then closes all protected ports.",
	},
	Storm: {
		Name:   "storm",
		Points: PointsIn(CategoryProtocol, 100),
		Cause:  block.Flood,
		description: "A client without accepted mail or logins causes a [storm](#storms) of fruitless sessions " +
			"or rejections.",
	},
	StormSubmission: {
		Name:   "storm-submission",
		Points: PointsIn(CategoryProtocol, 100),
		Cause:  block.Flood,
		description: "Replaces `storm` on the submission and mailbox ports. " +
			"The block then closes all protected ports.",
	},

	FailedLogin: {
		Name:   "wrong-login",
		Points: PointsIn(CategoryBruteForce, 15),
		Kind:   maillog.AuthFailure,
		Cause:  block.AuthBrute,
		description: "A login fails with a username that the client has not tried in the last 14 days, " +
			"or with one of [many](#repeats-among-many-names).",
	},
	FailedLoginNoName: {
		Name:   "wrong-login-nameless",
		Points: PointsIn(CategoryBruteForce, 0.7),
		Kind:   maillog.AuthFailure,
		Cause:  block.AuthBrute,
		description: "A login fails, and the username is not logged or was tried before. " +
			"[Repeats](#repeats) has the conditions.",
	},
	RapidLoginRetry: {
		Name:        "hammers-login",
		Points:      PointsIn(CategoryBruteForce, 7),
		Kind:        maillog.AuthFailure,
		Cause:       block.AuthBrute,
		description: "A login with a repeated or unlogged username fails [rapidly](#repeats).",
	},
	RapidRecipientRetry: {
		Name:        "hammers-recipient",
		Points:      PointsIn(CategoryDictionary, 5),
		Kind:        maillog.UnknownRecipient,
		Cause:       block.Dictionary,
		description: "An unknown client retries an unknown recipient [rapidly](#repeats).",
	},

	PeerScore: {
		Name:   "elsewhere",
		Points: [NumCategories]float32{CategoryDictionary: 1, CategorySpam: 1, CategoryProtocol: 1},
		Cause:  block.Dictionary,
		description: "Cluster peers have scored the client. " +
			"Their points are added to the highest of these three scores: " +
			"at most 50 from one peer, and 75 from all peers together. " +
			"An unknown recipient that is tried on several nodes counts about once.",
	},
	RecentRecipient: {
		Name: "known",
		description: "Not counted: the rejected recipient has recently received mail, or all recipients of its " +
			"domain are being rejected, so the fault is probably the server's.",
	},
	GreylistedRecipient: {
		Name:        "greylisted-valid",
		description: "A recipient that is known to exist is deferred. It can offset the next two unknown recipients.",
	},
	DeferredRecipient: {
		Name: "deferred-after-data",
		description: "A message from a client with verified reverse DNS is deferred after DATA. " +
			"Each of its recipients can offset two unknown recipients on that day, unless those bounce.",
	},
	OffsetRecipient: {
		Name:        "unknown-offset",
		description: "Not counted: a greylisted valid recipient offsets this unknown one.",
	},
	RepeatedMistake: {
		Name: "again",
		description: "Not counted: the event repeats an earlier mistake, is the mistake of a local user, " +
			"or is a temporary rejection of a HELO name, sender or PTR record.",
	},

	MessageAccepted: {
		Name:        "accepted",
		Points:      [NumCategories]float32{CategoryDictionary: -24, CategorySpam: -20, CategoryProtocol: -15},
		description: "The mail server accepts a message from the client.",
	},
	AcceptedAwaitingRecipient: {
		Name:   "accepted-unnamed",
		Points: [NumCategories]float32{CategoryDictionary: -8, CategorySpam: -20},
		description: "A message is accepted while three earlier ones still await delivery. It earns less than " +
			"`accepted`, because the log does not show yet whether their recipients are new.",
	},
	RecipientLoggedLate: {
		Name:        "named-late",
		Points:      PointsIn(CategoryDictionary, 8),
		description: "Cancels the `accepted-unnamed` credit if the recipient has recently had mail from the client.",
	},
	NewRecipient: {
		Name:   "new-reader",
		Points: [NumCategories]float32{CategoryDictionary: -24, CategoryProtocol: -15},
		description: "An accepted message is delivered to a further recipient " +
			"that has not recently had mail from the client.",
	},
	SameRecipient: {
		Name:        "same-reader",
		Points:      [NumCategories]float32{CategoryDictionary: 24, CategoryProtocol: 15},
		description: "Cancels the `accepted` credit if the recipient has recently had mail from the client.",
	},
	RegularRecipient: {
		Name:   "regular-reader",
		Points: [NumCategories]float32{CategoryDictionary: 22, CategoryProtocol: 14},
		description: "Replaces `same-reader` for a client that sends to six or more recipients, " +
			"so that a small credit remains.",
	},
	ViolationForgiven: {
		Name:   "forgiven",
		Points: PointsIn(CategoryProtocol, -1),
		description: "An accepted message cancels the points for earlier protocol violations. " +
			"The rule applies once per point.",
	},
	CreditRevoked: {
		Name:   "taken-back",
		Points: [NumCategories]float32{CategoryDictionary: 24, CategorySpam: 20, CategoryProtocol: 15},
		description: "Cancels the `accepted` credit if all recipients bounce or are discarded, " +
			"except for a quota, a user's rule or an alias.",
	},
	LoginSuccess: {
		Name:   "login",
		Points: PointsIn(CategoryBruteForce, -20),
		description: "A user logs in from the client for the first time. " +
			"The credit is also given once per user on each day with a login.",
	},
	MistypedPassword: {
		Name:        "mistyped",
		Points:      PointsIn(CategoryBruteForce, -15),
		description: "A login succeeds with a username that failed before.",
	},

	Complaint: {
		Name:   "complaint",
		Points: PointsIn(CategorySpam, 5),
		Cause:  block.Complaint,
		description: "A local user [reports](abuse.md#complaints) the client's mail as spam. " +
			"A known sender gets at most 50 points from complaints.",
	},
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
// DefaultWeights, the points of that kind's rules are scaled by the same ratio. A value in points, which is keyed by
// rule name, replaces that rule's points in each category that it affects; a credit stays a credit.
func Configure(weights [maillog.NumKinds]float64, points map[string]float64) [Count]Def {
	defs := Defaults
	defaultWeights := DefaultWeights()
	for i := range defs {
		def := &defs[i]
		configured, isConfigured := points[def.Name]
		for category, builtin := range Defaults[i].Points {
			switch {
			case isConfigured && builtin != 0:
				def.Points[category] = float32(math.Copysign(configured, float64(builtin)))
			case def.Kind != maillog.None:
				def.Points[category] *= float32(weights[def.Kind] / defaultWeights[def.Kind])
			}
		}
	}

	// Never cancel more credit than was given, or accepted mail would be penalized.
	for canceling, credit := range canceledCredits {
		for category, creditPoints := range defs[credit].Points { // a credit has negative points
			given := max(0, -creditPoints)
			defs[canceling].Points[category] = min(defs[canceling].Points[category], given)
		}
	}
	return defs
}

// canceledCredits maps each rule that cancels a credit to the rule that gave it.
var canceledCredits = map[Rule]Rule{
	SameRecipient:       MessageAccepted,
	RegularRecipient:    MessageAccepted,
	CreditRevoked:       MessageAccepted,
	RecipientLoggedLate: AcceptedAwaitingRecipient,
}

// DefaultWeights returns the default weight of each event kind. A configured weight scales the rules for its kind by
// its ratio to this default.
func DefaultWeights() (weights [maillog.NumKinds]float64) {
	for kind := range maillog.NumKinds {
		weights[kind] = kind.Info().Weight
	}
	return weights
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

// A KindSet is a set of event kinds.
type KindSet [maillog.NumKinds]bool

// Offences returns the kinds of event that count against a client under a config; see Configure.
func Offences(weights [maillog.NumKinds]float64, points map[string]float64) (offences KindSet) {
	defs := Configure(weights, points)
	for kind, rule := range ForKind {
		offences[kind] = defs[rule].Points != noPoints || rule == None && weights[kind] > 0
	}
	return offences
}

// noPoints are the points of a rule that only explains why an event was not counted.
var noPoints [NumCategories]float32

// Names returns the names of the rules whose points can be set in the config.
func Names() (names []string) {
	for _, def := range Defaults {
		if def.Points != noPoints {
			names = append(names, def.Name)
		}
	}
	return names
}

// EffectivePoints returns the points of each rule under a config. For a rule that affects several categories, it
// returns the largest change. Event kinds that have a weight but no rule are included under their own name.
func EffectivePoints(weights [maillog.NumKinds]float64, points map[string]float64) map[string]float64 {
	byName := map[string]float64{}
	for rule, def := range Configure(weights, points) {
		if Defaults[rule].Points == noPoints {
			continue
		}

		largest := slices.MaxFunc(def.Points[:], compareMagnitudes)

		// Round to four decimals, which hides the errors of float32. The detour through an integer turns -0 into 0.
		tenThousandths := int64(math.Round(float64(largest) * 1e4))
		byName[def.Name] = float64(tenThousandths) / 1e4
	}

	for kind, weight := range weights {
		if ForKind[kind] == None && weight > 0 {
			byName[maillog.Kind(kind).String()] = weight
		}
	}
	return byName
}

func compareMagnitudes(a, b float32) int { return cmp.Compare(max(a, -a), max(b, -b)) }
