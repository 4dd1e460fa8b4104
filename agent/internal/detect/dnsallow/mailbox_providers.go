package dnsallow

import "net/netip"

// presetRules lists the mailbox providers that send mail for millions of users. Blocking one of their hosts would block
// legitimate mail, even if that host also sends a lot of spam. Bulk mailers and hosting companies are not included.
var presetRules = []string{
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
	// These cover the pools for forwarded mail and bounces that forwardingRanges lacks, such as those added later.
	"domain:outbound.protection.outlook.com",
	"domain:unverified-forwarding.1e100.net",
}

// forwardingRanges lists, for a provider's SPF rule, the networks from which the provider forwards mail that it could
// not authenticate. They are left out of the SPF record on purpose, so that such mail does not pass SPF. They carry the
// spam that users forward to themselves, along with their legitimate mail.
var forwardingRanges = map[string][]netip.Prefix{
	// "IP address ranges for unverified forwarding", https://support.google.com/a/answer/60764
	"spf:_spf.google.com": {
		netip.MustParsePrefix("108.177.16.0/23"),
		netip.MustParsePrefix("142.250.220.0/23"),
		netip.MustParsePrefix("2600:1901:101::/48"),
	},
	// the relay pool in "Outbound delivery pools", in the documentation of Microsoft Defender for Office 365
	"spf:spf.protection.outlook.com": {netip.MustParsePrefix("40.95.0.0/16")},
}

// Preset returns the built-in rules for large mailbox providers.
func Preset() []Sender {
	list := make([]Sender, 0, len(presetRules))
	for _, p := range presetRules {
		s, err := Parse(p)
		if err != nil {
			panic(err) // unreachable: a test parses every preset
		}
		s.Preset = true
		list = append(list, s)
	}
	return list
}
