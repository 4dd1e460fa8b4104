package diagnose

import (
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file determines what a text from a helpdesk asks about. The text may be an address, a CIDR, a host name, a mail
// domain or a mail address, or a pasted bounce, SMTP reply, message header or log line.
//
// It asks nobody, and believes nobody: who sends mail wrote most of these texts. So it only tells what they say.
// ParseQuestion takes linear time.
//
//	q := ParseQuestion("<joe@example.org>: host mx1.example.org[192.0.2.25] said: 550 5.1.1 User unknown")
//	q.Refusals[0].By     // mx1.example.org, 192.0.2.25
//	q.Refusals[0].Reply  // 550 5.1.1 User unknown

// Kind says what was asked about.
type Kind uint8

// The kinds of questions.
const (
	Text    Kind = iota // pasted
	Address             // an address or a CIDR
	Name                // of a host, or a mail domain
	Mailbox             // a mail address
)

// Question is what a text asks about.
type Question struct {
	Kind    Kind
	Prefix  netip.Prefix // of an Address
	Name    string       // of a Name, and the domain of a Mailbox; in lower case, as the DNS has it
	Mailbox string       // the mail address as it was written

	// The rest is about a Text. Each list has at most maxFinds.
	Refusals []Refusal
	Taken    Host         // the host that took the message, if the text is a log that says so
	Reporter string       // the host that wrote the bounce
	Hops     []Hop        // the hosts that passed the message on, the last one first
	From     []string     // mail addresses of senders
	To       []string     // mail addresses of recipients
	Others   []string     // mail addresses of which the text does not say whether they send or receive
	Names    []string     // of hosts and domains, but for those of the mail addresses
	Addrs    []netip.Addr // all addresses in it
}

// Host is a host as a text names it. Either may be missing.
type Host struct {
	Name string
	Addr netip.Addr
}

// Known says whether the text names the host at all.
func (h Host) Known() bool { return h.Name != "" || h.Addr.IsValid() }

func (h Host) String() string {
	if h.Name != "" {
		return h.Name
	}
	if h.Addr.IsValid() {
		return h.Addr.String()
	}
	return ""
}

// Refusal is a refusal that a text tells of.
type Refusal struct {
	By     Host         // who refused; not known: the text does not say
	Whom   Host         // whose connection was refused, if the text says so
	Reply  string       // what By answered, with its code
	Named  []netip.Addr // addresses in Reply: mostly that of the client
	Silent bool         // By did not answer in time
	Kind   maillog.Kind // why; None: this is no line of By's own log
}

// Hop is a Received header: By got the message from From.
type Hop struct{ From, By Host }

const maxFinds = 20

// ParseQuestion finds out what a text asks about.
func ParseQuestion(text string) Question {
	text = decode(text)
	if q, ok := single(text); ok {
		return q
	}
	return readText(text)
}

// single reads a text that is one thing.
func single(text string) (q Question, ok bool) {
	word := strings.TrimSpace(text)
	if i := strings.LastIndexByte(word, '<'); i >= 0 && strings.HasSuffix(word, ">") && !strings.ContainsAny(word[:i], "\r\n<>@:[") {
		word = word[i:] // "Joe Doe" <joe@example.org>
	}
	word = strings.TrimPrefix(strings.Trim(word, `<>"',;`), "mailto:")
	if len(word) > 320 || strings.ContainsAny(word, " \t\r\n") {
		return q, false
	}
	if p, ok := prefix(word); ok {
		return Question{Kind: Address, Prefix: p}, true
	}
	if name, ok := resolve.HostName(word); ok {
		return Question{Kind: Name, Name: name}, true
	}
	if i := strings.LastIndexByte(word, '@'); i >= 0 {
		if name, ok := resolve.HostName(word[i+1:]); ok {
			if i == 0 {
				return Question{Kind: Name, Name: name}, true
			}
			return Question{Kind: Mailbox, Mailbox: word[:i+1] + name, Name: name}, true
		}
	}
	return q, false
}

// prefix reads an address, also as logs write it in brackets, or a CIDR.
func prefix(s string) (netip.Prefix, bool) {
	if strings.HasPrefix(s, "[") {
		s = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")
	}
	if a, ok := address(s); ok {
		return netip.PrefixFrom(a, a.BitLen()), true
	}
	p, err := netip.ParsePrefix(s)
	return p.Masked(), err == nil && !p.Addr().Is4In6()
}

func address(s string) (netip.Addr, bool) {
	if len(s) > 5 && strings.EqualFold(s[:5], "IPv6:") { // RFC 5321, section 4.1.3
		s = s[5:]
	}
	a, err := netip.ParseAddr(s)
	return a.Unmap().WithZone(""), err == nil
}
