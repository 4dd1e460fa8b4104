package config

import (
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A DNSAllow is an allowlist entry that names a sender instead of its IP addresses. It has one of three forms:
//
//	spf:example.org        the networks in that domain's SPF record
//	domain:example.org     clients with a verified hostname in that domain
//	host:mx.example.org    the IP addresses of that host
type DNSAllow struct {
	Rule   string // for example spf:google.com, domain:yahoo.com or host:home.example.net
	Preset bool   // whether the rule is built in
}

// IsDNSAllow reports whether s starts with spf:, domain: or host:. It does not validate the rest.
func IsDNSAllow(s string) bool { return control.IsName(s) }

// ParseDNSAllow parses "spf:NAME", "domain:NAME" or "host:NAME".
func ParseDNSAllow(s string) (DNSAllow, error) {
	if !IsDNSAllow(s) {
		return DNSAllow{}, fmt.Errorf("invalid allowlist entry %.80q: expected spf:NAME, domain:NAME or host:NAME", s)
	}

	kind, name, _ := strings.Cut(s, ":")
	name = resolve.NormalizeName(name)
	labelCount, isName := dns.IsDomainName(name)

	switch {
	case !isName || !resolve.HasValidLabels(name):
		return DNSAllow{}, fmt.Errorf("invalid DNS name %.80q", name)
	case labelCount < 2:
		return DNSAllow{}, fmt.Errorf("%q is a top-level domain", name)
	}
	return DNSAllow{Rule: kind + ":" + name}, nil
}

// builtinDNSAllows lists the mailbox providers that send mail for millions of users. Blocking one of their hosts would
// block legitimate mail, even if that host also sends a lot of spam. Bulk mailers and hosting companies are not
// included.
var builtinDNSAllows = []string{
	"spf:_spf.google.com",            // Gmail, Workspace
	"spf:spf.protection.outlook.com", // Microsoft 365
	"spf:outlook.com",                // Outlook.com, Hotmail
	"spf:icloud.com",                 // Apple
	"spf:gmx.net", "spf:web.de",      // United Internet
	"spf:fastmail.com",
	"spf:_spf.protonmail.ch",
	// These two SPF records cover Zoho's mailboxes. The record of zoho.com is not used, because it also includes Zoho's
	// bulk mailer.
	"spf:spf.zoho.com", "spf:spf.zohomail.com",
	"spf:mailbox.org",
	"spf:posteo.de",
	"spf:orange.fr",
	"spf:comcast.net",
	"domain:yahoo.com", // Yahoo and AOL: the SPF record lists no addresses, but the PTR names are in this domain
	// Microsoft and Google send forwarded mail and bounces from ranges that their SPF records omit. Package dnsallow
	// has a list of those ranges, and these entries cover the ones that are added later.
	"domain:outbound.protection.outlook.com",
	"domain:unverified-forwarding.1e100.net",
}

// BuiltinDNSAllows returns the built-in rules for large mailbox providers.
func BuiltinDNSAllows() (list []DNSAllow) {
	for _, rule := range builtinDNSAllows {
		list = append(list, DNSAllow{Rule: rule, Preset: true})
	}
	return list
}

func (a DNSAllow) hasSameRule(other DNSAllow) bool { return a.Rule == other.Rule }

// SPFName returns the name in an spf: rule, and reports whether a is one.
func (a DNSAllow) SPFName() (string, bool) { return strings.CutPrefix(a.Rule, "spf:") }

// HostName returns the name in a host: rule, and reports whether a is one.
func (a DNSAllow) HostName() (string, bool) { return strings.CutPrefix(a.Rule, "host:") }

// DomainName returns the name in a domain: rule, and reports whether a is one.
func (a DNSAllow) DomainName() (string, bool) { return strings.CutPrefix(a.Rule, "domain:") }
