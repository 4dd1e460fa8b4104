package maillog

// Kind is the type of an Event, such as a failed login or an unknown recipient. The table in this file is the only
// description of the kinds: scoring, the config, abuse reports and the manual all read it.
type Kind uint8

// These are the event kinds. Other packages persist these numbers, so add new kinds only directly before NumKinds.
//
// Other is an event that has a source but must not count against it. It covers local failures (misconfiguration, failed
// lookups, full disks and mailboxes, an unreachable authentication server), actions that reject nothing
// (reject_warning, hold, filter, discard, ...), and duplicates of another line. Failed verification callouts made by
// this host are also Other. Callouts made by other hosts are UnknownRecipient; see Event.AutomatedSender.
const (
	None Kind = iota
	Connect
	Disconnect
	UnknownRecipient
	DNSBLReject
	RelayDenied
	AuthFailure
	AuthSuccess
	NoRDNS
	HeloReject
	SenderReject
	Pregreet
	ProtocolError
	TooManyErrors
	RateLimit
	Greylisted
	SpamReject
	Delivered
	LostConnection
	Other
	Trap             // the source sent mail to a spamtrap; see Traps
	Recipient        // a message from the source was delivered to one recipient
	DNSListed        // produced by DNSBL lookups, not by the parser
	OutboundDelivery // the source, a remote MTA, accepted a message from a local user
	Complaint        // a user complained about the source's mail; not produced by the parser
	NumKinds
)

// KindInfo describes how the events of one kind are scored, counted and reported.
type KindInfo struct {
	Name string // identifies the kind in the config, format files, metrics and JSON
	Rule string // name of the rule in package score that applies by default, if any
	// Weight is the default of the kind's entry under `weights` in the config. For a new kind, use the points of its
	// rule. Only events with a weight are kept as sample lines, end a blocked client's probation as a failure, and
	// cause its score to be shared with other nodes.
	Weight float64
	Abuse  Abuse // required if the kind has a rule
	Traits Trait
	Label  Label // follows the number of events in the evidence for a block, as in "3 failed logins"
	// Rejection is set if the event means that a message was rejected or deferred. The command `why` then finds
	// the event in a search for the sender, and gives this text as the reason.
	Rejection string
	Meaning   string // description in the manual
}

// A Label is a noun phrase for the events of one kind.
type Label struct{ Singular, Plural string }

// A Trait is a property of an event kind. Traits are combined with the | operator.
type Trait uint8

// These are the traits. The state file numbers the Counted kinds in order, so a released kind must neither gain nor
// lose that trait.
const (
	InFormats        Trait = 1 << iota // a format file may produce the kind
	Weighted                           // the config accepts a weight for the kind
	Counted                            // the events are counted in the offence history of their source
	RejectsCommand                     // `why` explains a pasted log line of this kind although it has no Rejection
	NeverHealthCheck                   // the health check of a proxy cannot cause the event
)

// scoringTraits are the traits of most kinds that can count against a client.
const scoringTraits = InFormats | Weighted | Counted

// Abuse is the type of offence as which an event appears in abuse reports.
type Abuse uint8

// These are the types of abuse. Package abusereport has the wording for each.
const (
	NotReported Abuse = iota + 1
	AbuseLogin
	AbuseRecipient // includes spamtrap hits, because a spammer would remove an identified trap from its list
	AbuseSpam
	AbuseRelay
	AbuseProtocol
	NumAbuses
)

// kinds describes every event kind. The explicit type makes a new constant without a row a compile error.
var kinds [NumKinds]KindInfo = [...]KindInfo{
	None: {Name: "none"},
	Connect: {
		Name:    "connect",
		Traits:  InFormats,
		Label:   Label{"connection", "connections"},
		Meaning: "The client connected.",
	},
	Disconnect: {Name: "disconnect", Traits: InFormats, Meaning: "The client disconnected."},
	UnknownRecipient: {
		Name: "unknown_recipient", Rule: "unknown-recipient", Weight: 10, Abuse: AbuseRecipient,
		Traits:    scoringTraits | NeverHealthCheck,
		Label:     Label{"unknown recipient", "unknown recipients"},
		Rejection: "user unknown",
		Meaning:   "The mail server rejected a recipient that does not exist.",
	},
	DNSBLReject: {
		Name:      "dnsbl_reject",
		Traits:    scoringTraits,
		Label:     Label{"DNSBL rejection", "DNSBL rejections"},
		Rejection: "the sending server is listed on a DNSBL",
		Meaning: "The mail server rejected the client because of a DNSBL. " +
			"This adds no points, but can [cause a block](#dnsbl-rejections).",
	},
	RelayDenied: {
		Name: "relay_denied", Rule: "relay", Weight: 25, Abuse: AbuseRelay,
		Traits:    scoringTraits | NeverHealthCheck,
		Label:     Label{"relay attempt", "relay attempts"},
		Rejection: "relaying denied (this server does not accept mail for that recipient)",
		Meaning:   "The mail server denied a relay attempt.",
	},
	AuthFailure: {
		Name: "auth_failure", Rule: "wrong-login", Weight: 20, Abuse: AbuseLogin,
		Traits:  scoringTraits | RejectsCommand | NeverHealthCheck,
		Label:   Label{"failed login", "failed logins"},
		Meaning: "A login failed.",
	},
	AuthSuccess: {Name: "auth_success", Traits: InFormats, Meaning: "A login succeeded."},
	NoRDNS: {
		Name: "no_rdns", Rule: "name-refused", Abuse: NotReported,
		Traits:    scoringTraits,
		Label:     Label{"connection without a PTR record", "connections without a PTR record"},
		Rejection: "the sending server has no valid reverse DNS (PTR) record",
		Meaning: "The mail server rejected the client because of its PTR record. " +
			"The weight scales the rule `name-refused`.",
	},
	HeloReject: {
		Name: "helo_reject", Rule: "greeting-refused", Weight: 2, Abuse: NotReported,
		Traits:    scoringTraits,
		Label:     Label{"rejected HELO name", "rejected HELO names"},
		Rejection: "the sending server's HELO name was not accepted",
		Meaning:   "The mail server rejected the HELO name.",
	},
	SenderReject: {
		Name: "sender_reject", Rule: "sender-refused", Weight: 2, Abuse: NotReported,
		Traits:    scoringTraits,
		Label:     Label{"rejected sender address", "rejected sender addresses"},
		Rejection: "the sender's email address was not accepted",
		Meaning:   "The mail server rejected the sender address.",
	},
	Pregreet: {
		Name: "pregreet", Rule: "talks-first", Weight: 50, Abuse: AbuseProtocol,
		Traits:  scoringTraits,
		Label:   Label{"pregreet", "pregreets"},
		Meaning: "The client sent data before the server's greeting.",
	},
	ProtocolError: {
		Name: "protocol_error", Rule: "protocol-error", Weight: 10, Abuse: AbuseProtocol,
		Traits:  scoringTraits | RejectsCommand,
		Label:   Label{"protocol error", "protocol errors"},
		Meaning: "The client violated the protocol.",
	},
	TooManyErrors: {
		Name: "too_many_errors", Rule: "too-many-errors", Weight: 20, Abuse: AbuseProtocol,
		Traits:    scoringTraits,
		Label:     Label{"session with too many errors", "sessions with too many errors"},
		Rejection: "too many errors in one session",
		Meaning:   "The mail server disconnected the client after too many errors.",
	},
	RateLimit: {
		Name: "rate_limit", Rule: "over-limit", Weight: 2, Abuse: NotReported,
		Traits:    scoringTraits,
		Label:     Label{"rate limit hit", "rate limit hits"},
		Rejection: "too many connections or messages",
		Meaning:   "The client exceeded a per-client limit of the mail server.",
	},
	Greylisted: {
		Name:      "greylisted",
		Traits:    scoringTraits,
		Label:     Label{"greylisted attempt", "greylisted attempts"},
		Rejection: "greylisting (new senders must retry after a few minutes)",
		Meaning:   "The mail server deferred the client by greylisting.",
	},
	SpamReject: {
		Name: "spam_reject", Rule: "spam", Weight: 10, Abuse: AbuseSpam,
		Traits:    scoringTraits | NeverHealthCheck,
		Label:     Label{"spam rejection", "spam rejections"},
		Rejection: "the message was classified as spam",
		Meaning:   "A content filter rejected or discarded a message.",
	},
	Delivered: {Name: "delivered", Traits: InFormats, Meaning: "The mail server accepted a message."},
	LostConnection: {
		Name:    "lost_connection",
		Traits:  scoringTraits,
		Label:   Label{"lost connection", "lost connections"},
		Meaning: "The connection was lost.",
	},
	Other: {
		Name:    "other",
		Traits:  InFormats | Weighted,
		Meaning: "Any other event that is not the client's fault, such as a local error or a warning.",
	},
	Trap: {
		Name: "trap", Rule: "trap", Weight: 100, Abuse: AbuseRecipient,
		Traits:    Weighted | Counted | NeverHealthCheck,
		Label:     Label{"spamtrap hit", "spamtrap hits"},
		Rejection: "user unknown",
		Meaning:   "The client sent mail to a spamtrap.",
	},
	Recipient: {Name: "recipient", Meaning: "A message from the client was delivered to a recipient."},
	DNSListed: {
		Name:    "dns_listed",
		Traits:  Counted,
		Label:   Label{"DNSBL listing", "DNSBL listings"},
		Meaning: "The agent's own query found the client on a DNSBL.",
	},
	OutboundDelivery: {Name: "written", Meaning: "A remote mail server accepted a message from a local user."},
	Complaint: {
		Name:    "complaint",
		Label:   Label{"complaint", "complaints"},
		Meaning: "A local user reported the client's mail as spam.",
	},
}

// Info returns the description of k. For an undefined kind, it has only the name "unknown".
func (k Kind) Info() KindInfo {
	if k < NumKinds {
		return kinds[k]
	}
	return KindInfo{Name: "unknown"}
}

// Has reports whether k has all the traits in t.
func (k Kind) Has(t Trait) bool { return k < NumKinds && kinds[k].Traits&t == t }

// String returns the kind's name as used in config keys and JSON.
func (k Kind) String() string { return k.Info().Name }

// ParseKind returns the Kind whose String method returns s.
func ParseKind(s string) (Kind, bool) {
	for k := range NumKinds {
		if kinds[k].Name == s {
			return k, true
		}
	}
	return None, false
}
