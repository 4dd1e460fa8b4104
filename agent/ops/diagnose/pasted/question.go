// Package pasted parses a helpdesk question, which is the text that support staff enter to find out why mail does not
// arrive. The text may be an IP address, a CIDR prefix, a host name, a mail domain or an email address, or a pasted
// bounce, SMTP reply, message header or log line.
//
// Most of these texts were written by the sender and are untrusted. The parser only extracts what they claim, and makes
// no DNS queries. Parse runs in linear time.
//
//	q := Parse("<joe@example.org>: host mx1.example.org[192.0.2.25] said: 550 5.1.1 User unknown")
//	q.Rejections[0].By     // mx1.example.org, 192.0.2.25
//	q.Rejections[0].Reply  // 550 5.1.1 User unknown
package pasted

import (
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/received"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Kind is the type of input in a helpdesk query, such as an IP address or a pasted bounce.
type Kind uint8

// These are the kinds of input that Parse distinguishes.
const (
	Text    Kind = iota // pasted text, such as a bounce
	Address             // an IP address or a CIDR prefix
	Name                // a host name or a mail domain
	Mailbox             // an email address
)

// Question is the parsed form of a helpdesk query: the address, name or pasted text that support staff want diagnosed.
type Question struct {
	Kind    Kind
	Prefix  netip.Prefix // set if Kind is Address
	Name    string       // host name or domain in lower-case ASCII; set if Kind is Name or Mailbox
	Mailbox string       // the email address as it was written

	// The remaining fields are set if Kind is Text. The length of each list is limited; see maxMatches.
	Rejections   []Rejection
	AcceptedBy   Host         // the host that accepted the message, if the text is a delivery log line
	ReportingMTA string       // the host that generated the bounce
	Hops         []Hop        // the Received headers, most recent first
	From         []string     // email addresses of senders
	To           []string     // email addresses of recipients
	Unclassified []string     // email addresses that may be senders or recipients
	Names        []string     // host and domain names outside email addresses
	Addrs        []netip.Addr // IP addresses outside the returned message

	Report   string // the decoded text before the returned message
	Returned string // the message that a bounce returns, if any
}

// Host is a host mentioned in a text. Its name, its address or both may be missing.
type Host struct {
	Name string
	Addr netip.Addr
}

// Known reports whether the host has a name or an address.
func (h Host) Known() bool { return h != Host{} }

// String returns the name of the host, or else its address, or else "".
func (h Host) String() string {
	if h.Name == "" && h.Addr.IsValid() {
		return h.Addr.String()
	}
	return h.Name
}

// Rejection is an SMTP rejection or connection failure described in a text.
type Rejection struct {
	By          Host         // the rejecting server; zero if the text does not identify it
	Client      Host         // the rejected client, if the text identifies it
	Reply       string       // the server's SMTP reply, including its code
	ReplyAddrs  []netip.Addr // IP addresses in the SMTP reply, usually the client's
	NoResponse  bool         // the server did not respond in time
	Kind        maillog.Kind // reason for the rejection; None unless the text is from the rejecting server's log
	DNSBLFailed bool         // that log shows that a DNSBL returned an error code
}

// Hop is a parsed Received header. The From field is the sending host, and the By field is the receiving host.
type Hop struct{ From, By Host }

const (
	maxMatches       = 20  // elements that one delivery report adds to a list of a Question
	maxMailboxLength = 320 // 64 bytes before the "@" and 255 after it (RFC 5321, section 4.5.3.1)
)

// Parse classifies text and extracts the hosts, addresses and rejections that it mentions.
func Parse(text string) Question {
	text = decodePastedText(text)
	if q, ok := parseSingleValue(text); ok {
		return q
	}

	q, returned := parseText(text)
	if len(q.Rejections) > 0 && !q.isConversation(returned) {
		q.Returned = returned
	}
	q.Report = strings.TrimSuffix(text, q.Returned)
	return q
}

// DomainOf returns the domain of an email address.
func DomainOf(mailbox string) (string, bool) {
	return resolve.NormalizeHostName(mailbox[strings.LastIndexByte(mailbox, '@')+1:])
}

// HostPrefix returns the prefix that contains only a.
func HostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// parseSingleValue parses a text that consists of one IP address, prefix, name or email address.
func parseSingleValue(text string) (q Question, ok bool) {
	word := strings.TrimSpace(text)

	// Drop the display name of "Joe Doe" <joe@example.org>.
	i := strings.LastIndexByte(word, '<')
	if i >= 0 && strings.HasSuffix(word, ">") && !strings.ContainsAny(word[:i], "\r\n<>@:[") {
		word = word[i:]
	}

	word = strings.TrimPrefix(strings.Trim(word, `<>"',;`), "mailto:")
	if len(word) > maxMailboxLength || strings.ContainsAny(word, " \t\r\n") {
		return q, false
	}

	if p, ok := parsePrefix(word); ok {
		return Question{Kind: Address, Prefix: p}, true
	}

	// The domain follows the "@". Without one, at is -1 and the whole word is the name.
	at := strings.LastIndexByte(word, '@')
	name, ok := resolve.NormalizeHostName(word[at+1:])
	switch {
	case !ok:
		return q, false
	case at <= 0:
		return Question{Kind: Name, Name: name}, true
	}
	return Question{Kind: Mailbox, Mailbox: word[:at+1] + name, Name: name}, true
}

// parsePrefix parses a CIDR prefix or an IP address, optionally in brackets as in mail logs.
func parsePrefix(s string) (netip.Prefix, bool) {
	if strings.HasPrefix(s, "[") {
		s = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")
	}
	if a, ok := received.ParseAddr(s); ok {
		return HostPrefix(a), true
	}
	p, err := netip.ParsePrefix(s)
	return p.Masked(), err == nil && !p.Addr().Is4In6()
}
