package score

import (
	"cmp"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Charge is what a source is suspected of. A source has a balance for each charge.
type Charge uint8

// The charges. The first three lead to a block of port 25, the last one to a block of all shielded ports.
const (
	Guesses   Charge = iota // recipients that are not here
	Spams                   // what it sends is refused as spam, or DNS lists name it
	NoServer                // it does not behave as a mail server does
	Passwords               // logins fail
	numCharges
)

var chargeNames = [numCharges]string{"guesses recipients", "sends spam", "is no mail server", "guesses passwords"}

func (c Charge) String() string {
	if c < numCharges {
		return chargeNames[c]
	}
	return "unknown"
}

// A Rule is one thing that a source does, and its points. The table rows has all rules.
type Rule uint8

// The rules, those against a source first. The state file has their numbers, so a new one comes last.
const (
	noRule Rule = iota
	unknownRecipient
	unknownBesideGood
	unknownFormer
	unknownToBounce
	unknownFromFriend
	unknownInRush
	trap
	spam
	listed
	talksFirst
	relay
	relaySameDomain
	relayFormer
	tooManyErrors
	protocolError
	noReverseName
	nameRefused
	greetingRefused
	senderRefused
	overLimit
	loginNotOffered
	loginTooEarly
	weighted
	wrongLogin
	wrongLoginNameless
	hammersName
	hammersRecipient
	elsewhere
	known
	again
	accepted
	acceptedUnnamed
	namedLate
	newReader
	sameReader
	regularReader
	forgiven
	takenBack
	login
	mistyped
	complaint
	numRules
)

type row struct {
	name   string
	points [numCharges]float32 // added to the balances; ten more make it twice as likely that the source is an attacker
	kind   maillog.Kind        // its weight in the config scales the points
	cause  block.Cause         // of the block, if most points are from this rule
	when   string              // for the manual; "..." goes on with the row above
}

// rows is the table of rules. Before you add one, show with `make bench-score` that it helps with three kinds of hosts that have
// nothing to do with each other.
var rows = [numRules]row{
	unknownRecipient:  {"unknown-recipient", on(Guesses, 10), maillog.UnknownRecipient, block.Dictionary, "a recipient does not exist"},
	unknownBesideGood: {"unknown-beside-good", on(Guesses, 5), maillog.UnknownRecipient, block.Dictionary, "... and the message also has a valid recipient"},
	unknownFormer:     {"unknown-former", on(Guesses, 3), maillog.UnknownRecipient, block.Dictionary, "... and a known sender has also written to it (probably a deleted mailbox)"},
	unknownToBounce:   {"unknown-to-bounce", on(Guesses, 0.5), maillog.UnknownRecipient, block.Dictionary, "... in a bounce or a sender verification callout"},
	unknownFromFriend: {"unknown-from-correspondent", on(Guesses, 0.5), maillog.UnknownRecipient, block.Dictionary, "... and three local users have written to the client on three days"},
	unknownInRush:     {"unknown-in-a-rush", on(Guesses, 5), maillog.UnknownRecipient, block.Dictionary, "... from the null sender to more than three different recipients in a burst"},
	trap:              {"trap", on(Guesses, 1000), maillog.Trap, block.Trap, "mail to a spamtrap"},

	spam:   {"spam", on(Spams, 10), maillog.SpamReject, block.ProtocolAbuse, "a content filter rejects or discards a message"},
	listed: {"listed", on(Spams, 1), maillog.None, block.DNSBL, "DNSBL listings, times their configured points"},

	talksFirst:      {"talks-first", on(NoServer, 50), maillog.Pregreet, block.ProtocolAbuse, "pregreet: the client sends before the server's greeting"},
	relay:           {"relay", on(NoServer, 15), maillog.RelayDenied, block.RelayProbe, "a relay attempt"},
	relaySameDomain: {"relay-same-domain", on(NoServer, 0.25), maillog.RelayDenied, block.RelayProbe, "... to the same domain as before, or in the same message"},
	relayFormer:     {"relay-former", on(NoServer, 1), maillog.RelayDenied, block.RelayProbe, "... to a domain that a known sender has also tried (its MX record may still point here)"},
	tooManyErrors:   {"too-many-errors", on(NoServer, 20), maillog.TooManyErrors, block.ProtocolAbuse, "the server disconnects after too many errors outside a mail transaction"},
	protocolError:   {"protocol-error", on(NoServer, 10), maillog.ProtocolError, block.ProtocolAbuse, "a protocol violation"},
	noReverseName:   {"no-reverse-name", on(NoServer, 1), maillog.None, block.ProtocolAbuse, "the agent's own lookup finds no forward-confirmed PTR record (only with `dns.lists`)"},
	nameRefused:     {"name-refused", on(NoServer, 1), maillog.None, block.ProtocolAbuse, "the server rejects the client for its PTR record"},
	greetingRefused: {"greeting-refused", on(NoServer, 1), maillog.HeloReject, block.ProtocolAbuse, "... for its HELO name"},
	senderRefused:   {"sender-refused", on(NoServer, 1), maillog.SenderReject, block.ProtocolAbuse, "... for its sender address"},
	overLimit:       {"over-limit", on(NoServer, 0.5), maillog.RateLimit, block.Flood, "the client exceeds a per-client limit of the server"},
	loginNotOffered: {"login-not-offered", on(NoServer, 15), maillog.AuthFailure, block.ProtocolAbuse, "AUTH where it is not offered; from a client with accepted mail, only within 45 seconds of its last offence"},
	loginTooEarly:   {"login-too-early", on(NoServer, 2), maillog.AuthFailure, block.ProtocolAbuse, "... on a submission port (before STARTTLS), within 45 seconds of the last offence"},
	weighted:        {"weighted", on(NoServer, 1), maillog.None, block.ProtocolAbuse, "an event that has points only in the config"},

	wrongLogin:         {"wrong-login", on(Passwords, 15), maillog.AuthFailure, block.AuthBrute, "a login fails under a name that the client has not tried in the last two to four weeks"},
	wrongLoginNameless: {"wrong-login-nameless", on(Passwords, 0.7), maillog.AuthFailure, block.AuthBrute, "a login fails, and the name is not logged or was tried before"},
	hammersName:        {"hammers-login", on(Passwords, 7), maillog.AuthFailure, block.AuthBrute, "... more than six times without a pause of 45 seconds"},
	hammersRecipient:   {"hammers-recipient", on(Guesses, 5), maillog.UnknownRecipient, block.Dictionary, "the same unknown recipient more than six times without a pause of 45 seconds"},

	elsewhere: {"elsewhere", [numCharges]float32{Guesses: 1, Spams: 1, NoServer: 1}, maillog.None, block.Dictionary, "points from peers in the cluster, added to the highest of these scores: at most 50 from one peer and 75 in all"},
	known:     {"known", on(Guesses, 0), maillog.None, block.NoCause, "the rejected recipient has recently received mail, so the error is the server's"},
	again:     {"again", on(Guesses, 0), maillog.None, block.NoCause, "a repeated mistake, or a mistake of a local user"},

	accepted:        {"accepted", [numCharges]float32{Guesses: -24, Spams: -20, NoServer: -15}, maillog.None, block.NoCause, "a message is accepted"},
	acceptedUnnamed: {"accepted-unnamed", [numCharges]float32{Guesses: -8, Spams: -20}, maillog.None, block.NoCause, "... while the recipients of the last three are not yet logged"},
	namedLate:       {"named-late", on(Guesses, 8), maillog.None, block.NoCause, "... cancels that credit if the recipient has recently had mail from the client"},
	newReader:       {"new-reader", [numCharges]float32{Guesses: -24, NoServer: -15}, maillog.None, block.NoCause, "... for each further recipient"},
	sameReader:      {"same-reader", [numCharges]float32{Guesses: 24, NoServer: 15}, maillog.None, block.NoCause, "... cancels the credit if the recipient has recently had mail from the client"},
	regularReader:   {"regular-reader", [numCharges]float32{Guesses: 22, NoServer: 14}, maillog.None, block.NoCause, "... or most of it, if the client sends to six or more recipients"},
	forgiven:        {"forgiven", on(NoServer, -1), maillog.None, block.NoCause, "an accepted message or a login cancels points for earlier protocol violations"},
	takenBack:       {"taken-back", [numCharges]float32{Guesses: 24, Spams: 20, NoServer: 15}, maillog.None, block.NoCause, "cancels the credit for a message that is discarded later"},
	login:           {"login", on(Passwords, -20), maillog.None, block.NoCause, "a user logs in from a new address, and on each day with a login, for each of the address's users"},
	mistyped:        {"mistyped", on(Passwords, -15), maillog.None, block.NoCause, "... under a name that had failed"},

	complaint: {"complaint", on(Spams, 5), maillog.None, block.Complaint, "a local user [complains](complaints.md) about its mail; at most 50 points for a known sender"},
}

// on returns points for one charge.
func on(c Charge, points float32) (p [numCharges]float32) {
	p[c] = points
	return p
}

func (r Rule) String() string {
	if r < numRules {
		return rows[r].name
	}
	return "unknown"
}

// The other numbers of the score. Points are those of a threshold of 100.
const (
	lowestBalance = -5000     // a host that was good for years and is taken over has five hundred guesses
	memoryDays    = 4         // after so many days it is forgotten who got mail, and which names were tried
	rounding      = 1.0 / 128 // part of the threshold that may be missing

	triesPerName  = 6   // refusals in a row of the same name are a misconfigured client
	familyDevices = 4   // ... and those of so many names: a family has four phones
	rowPause      = 45  // seconds that end a row
	queuePause    = 240 // seconds between two tries of a mail server's queue, or of a monitor
	bouncesInRow  = 3   // bounces or callbacks in a row, each within a second of the last; one more is a guess

	trustedCredit  = 80  // points for a source from which on it is believed who was here once: two messages to new readers
	bringsCredit   = 100 // ... and of accepted mail, from which on it is no stranger: more than five messages, to whomever
	forgivenAtOnce = 50  // points for bad manners that one accepted message forgives
	unnamedCredit  = 3   // accepted messages that have their full credit before the log names a recipient

	fewNames       = 20 // of 64 bits: after more names the set cannot tell whether one was tried before
	regularReaders = 6  // of 128 bits: a source that reaches fewer recipients may have a mailbox or two of its own here
	manyReaders    = 64 // of 128 bits: from about 90 recipients on, each counts as a new one
)

// configured returns the table of rules with the changes of the config. A weight other than the default of 0.1.0 scales the rules of its
// kind. Points by the name of a rule replace those of the rule.
func configured(w [maillog.NumKinds]float64, points map[string]float64) [numRules]row {
	t, was := rows, DefaultWeights()
	for i := range t {
		r := &t[i]
		if r.kind != maillog.None {
			for c := range r.points {
				r.points[c] *= float32(w[r.kind] / was[r.kind])
			}
		}
		p, ok := points[r.name]
		for c, was := range rows[i].points {
			if ok && was != 0 {
				r.points[c] = float32(math.Copysign(p, float64(was)))
			}
		}
	}
	for back, gave := range map[Rule]Rule{sameReader: accepted, regularReader: accepted, takenBack: accepted, namedLate: acceptedUnnamed} {
		for c, p := range t[gave].points { // no more is taken back than was given, else good mail would count against its sender
			t[back].points[c] = min(t[back].points[c], max(0, -p))
		}
	}
	return t
}

// DefaultWeights returns the points of 0.1.0. The weights of a config are relative to them.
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

// ruleOf is the rule for a kind of event, unless a closer look finds another (see offence).
var ruleOf = [maillog.NumKinds]Rule{
	maillog.UnknownRecipient: unknownRecipient, maillog.RelayDenied: relay, maillog.AuthFailure: wrongLogin,
	maillog.Trap: trap, maillog.Pregreet: talksFirst, maillog.TooManyErrors: tooManyErrors, maillog.ProtocolError: protocolError,
	maillog.SpamReject: spam, maillog.SenderReject: senderRefused, maillog.HeloReject: greetingRefused, maillog.NoRDNS: nameRefused,
	maillog.RateLimit: overLimit,
}

// RuleNames returns the names of the rules that have points, for the config.
func RuleNames() (list []string) {
	for _, r := range rows[1:] {
		if r.points != [numCharges]float32{} {
			list = append(list, r.name)
		}
	}
	return list
}

// EffectivePoints returns the points of each rule under a config; of a rule that changes several balances, the largest change. Kinds of
// events without a rule of their own are included by name if they have a weight.
func EffectivePoints(weights [maillog.NumKinds]float64, points map[string]float64) map[string]float64 {
	all := map[string]float64{}
	for i, r := range configured(weights, points) {
		if rows[i].points == [numCharges]float32{} {
			continue
		}
		largest := slices.MaxFunc(r.points[:], func(a, b float32) int { return cmp.Compare(max(a, -a), max(b, -b)) })
		all[r.name] = float64(int64(math.Round(float64(largest)*1e4))) / 1e4 // without the error of float32, and without -0
	}
	for k, w := range weights {
		if ruleOf[k] == noRule && w > 0 {
			all[maillog.Kind(k).String()] = w
		}
	}
	return all
}
