package dnsallow

import (
	"net/netip"
	"strings"
)

// builtinRanges is a snapshot of the networks that the largest providers publish. It applies until the first successful
// DNS lookup, so that the agent does not block these providers if DNS fails at startup, or if `replay` may not use DNS.
var builtinRanges = map[string]string{
	"spf:_spf.google.com": `
		74.125.0.0/16 209.85.128.0/17
		2001:4860:4864::/56 2404:6800:4864::/56 2607:f8b0:4864::/56 2800:3f0:4864::/56 2a00:1450:4864::/56
		2c0f:fb50:4864::/56`,
	"spf:spf.protection.outlook.com": `
		40.92.0.0/15 40.107.0.0/16 52.100.0.0/15 52.102.0.0/16 52.103.0.0/17 104.47.0.0/17
		2a01:111:f400::/48 2a01:111:f403::/49 2a01:111:f403:8000::/51 2a01:111:f403:c000::/51 2a01:111:f403:f000::/52`,
}

// builtinRangesFor returns the built-in networks of a rule, sorted.
func builtinRangesFor(rule string) []netip.Prefix {
	var list []netip.Prefix
	for _, s := range strings.Fields(builtinRanges[rule]) {
		list = append(list, netip.MustParsePrefix(s)) // cannot panic: a test parses all of builtinRanges
	}
	return sanitizeRanges(list)
}
