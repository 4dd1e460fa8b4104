package dnsallow

import "net/netip"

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
