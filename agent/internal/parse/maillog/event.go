package maillog

import (
	"net/netip"
	"time"
)

// Kind says what a source did.
type Kind uint8

// The kinds of event. Packages store these numbers: append before NumKinds, never insert.
//
// Other has a source, and nothing may be held against it. It is what our own faults are (a wrong configuration, failed
// lookups, full disks and mailboxes, a lost authentication server), what refuses nothing (reject_warning, hold, filter,
// discard, ...), and what another line has told already. Our own verification callbacks are Other too if they fail. Those
// of others are an UnknownRecipient like any other, see Event.Automatic.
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
	Trap      // the source wrote to a trap, see Traps
	Recipient // one recipient got a message from the source, see Options.Recipients
	DNSListed // from DNS lists, not from lines
	Written   // the source got a message that one of our own users wrote, see Options.Recipients
	Complaint // of a user about mail of the source, not from lines
	NumKinds
)

var kindNames = [NumKinds]string{
	None: "none", Connect: "connect", Disconnect: "disconnect", UnknownRecipient: "unknown_recipient",
	DNSBLReject: "dnsbl_reject", RelayDenied: "relay_denied", AuthFailure: "auth_failure", AuthSuccess: "auth_success",
	NoRDNS: "no_rdns", HeloReject: "helo_reject", SenderReject: "sender_reject", Pregreet: "pregreet",
	ProtocolError: "protocol_error", TooManyErrors: "too_many_errors", RateLimit: "rate_limit", Greylisted: "greylisted",
	SpamReject: "spam_reject", Delivered: "delivered", LostConnection: "lost_connection", Other: "other",
	Trap: "trap", Recipient: "recipient",
	DNSListed: "dns_listed", Written: "written",
	Complaint: "complaint",
}

// String returns the kind's name as it stands in config keys and JSON.
func (k Kind) String() string {
	if k < NumKinds {
		return kindNames[k]
	}
	return "unknown"
}

// ParseKind is the reverse of String.
func ParseKind(s string) (Kind, bool) {
	for k, n := range kindNames {
		if n == s {
			return Kind(k), true
		}
	}
	return None, false
}

// An Event is one thing that one source did.
type Event struct {
	Kind   Kind
	Source netip.Addr // IPv4-mapped addresses are unmapped, and there is no zone
	Time   time.Time  // when the mail server wrote the line
	Count  int        // how many events the line stands for, at least 1
	MTA    MTA        // whose line it is
	// Submission says that it happened on a service where users log in (465, 587), or is about a message of somebody who logged in.
	Submission bool
	loginOnMX  bool // Submission is set only because the client logged in; the port is 25 or was not logged
	mailbox    bool // the line is from the IMAP or POP3 server of Courier or Cyrus
	// WithMessage reports that an AuthSuccess also stands for an accepted message. Exim and Courier log both in one
	// line, so no Delivered follows.
	WithMessage bool
	// SameMessage reports that a RelayDenied is for a further recipient of a message that already had one.
	SameMessage bool
	// Automatic reports that an UnknownRecipient or DNSBLReject is about a bounce or a sender verification callout. It
	// may be false for these too: Sendmail and OpenSMTPD do not always log the sender.
	Automatic bool
	// Temporary reports that Postfix or Sendmail replied with 4xx, so that the client tries again.
	Temporary bool
	// Midway says that another recipient of the same message was accepted before. Only Postfix tells.
	Midway bool
	// Undone says that the last Delivered of the source was none: the message was refused or thrown away later. Sendmail
	// tells of a message before its milters have read it, Postfix before a filter behind its queue has. Exim has access
	// lists that throw mail away.
	Undone bool
	// Untried says of an AuthFailure that no password was looked at: the server takes no logins there, or none before
	// STARTTLS. Password bots do that all day, printers and old clients whenever they have something to send.
	Untried bool
	// User is a hash of whom the event is about, 0 if the line does not say:
	//
	//	AuthFailure, AuthSuccess       the login name
	//	UnknownRecipient, RelayDenied  the recipient; of a RelayDenied the lower half is that of its domain
	//	Recipient                      the mailbox
	//	Delivered                      the sender's domain
	//	Written                        who wrote: a login if Submission is set, else a sender's address
	//
	// The client wrote the name itself, and it goes no further than this.
	User uint64
	// Login is the login name of an AuthFailure or AuthSuccess, nil if the line does not say it or may have cut it. It lies in
	// the line or in the parser's memory, and is valid until the next Parse. It may hold any byte, because anybody may fail to
	// log in under any name. A line that sums up several failures of a session names only the last.
	//
	// An Other with a Login names Count failures that an earlier line of another program has told without a name.
	Login []byte
	// List is the zone of the DNS list by which the mail server refused the client, as the server itself writes it. It may
	// hold a key, which is a secret. Where the administrator hides the key, it may be any other name of the list, see
	// mtaconf.RefusingLists. nil: the line names none. Valid until the next Parse, as Login is.
	//
	// Only a DNSBLReject has a List, and only if the server itself found the client's address in it and refused for good
	// (5xx). A temporary refusal has none. If Failed is set, the event is an Other.
	List []byte
	// Failed says that the List answered Postfix with an error, and Postfix took that for a listing. It refuses everybody then.
	Failed bool
	// Rank says of a DNSBLReject that it is postscreen's sum over all its lists ("DNSBL rank"). The line is the same for each
	// postscreen_dnsbl_action: ignore refuses nobody, enforce writes the refusals with a List afterwards, drop hangs up and
	// writes nothing more. mtaconf.RefusingLists tells whether postscreen refuses.
	Rank bool
	// Asked is a hash of the recipient as the sender wrote it, in front of any alias. The upper half equals that of User
	// when the same address is refused, the lower half is the domain's. A Written has only the lower half.
	Asked uint64
}

// A Service is the group of ports on which an event happened.
type Service uint8

// The services. Blocks close them separately.
const (
	ServiceMX         Service = iota // port 25, or an SMTP port that the log does not name
	ServiceSubmission                // ports 465 and 587
	ServiceMailbox                   // IMAP, POP3 and ManageSieve
)

// Service returns the service that the client was connected to. Dovecot's auth process does not log it, so its lines
// count as ServiceMailbox even if it checked a password for the MTA.
func (e *Event) Service() Service {
	switch {
	case e.Submission && !e.loginOnMX:
		return ServiceSubmission
	case e.mailbox || e.MTA == Dovecot:
		return ServiceMailbox
	}
	return ServiceMX
}
