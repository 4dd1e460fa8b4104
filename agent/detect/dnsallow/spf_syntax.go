package dnsallow

import (
	"errors"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file parses the parts of an SPF term (RFC 7208 section 12).

const maxDomainLen = 253

// cutQualifier returns the mechanism of a term, and reports whether its qualifier is "+", which is the default.
func cutQualifier(term string) (mechanism string, isPass bool) {
	if strings.ContainsAny(term[:1], "-~?") {
		return term[1:], false
	}
	return strings.TrimPrefix(term, "+"), true
}

// parseIPTerm parses the argument of ip4: or ip6:. It masks host bits, because large senders publish prefixes that have
// them set.
func parseIPTerm(s string, wantIPv4 bool) (netip.Prefix, error) {
	var p netip.Prefix
	if strings.Contains(s, "/") {
		var err error
		if p, err = netip.ParsePrefix(s); err != nil {
			return p, errors.New("invalid CIDR range")
		}
	} else {
		a, err := netip.ParseAddr(s)
		if err != nil || a.Zone() != "" {
			return p, errors.New("invalid IP address")
		}
		p = netip.PrefixFrom(a, a.BitLen())
	}

	if p.Addr().Is4() != wantIPv4 || p.Addr().Is4In6() {
		return p, errors.New("wrong address family")
	}
	return p.Masked(), nil
}

// parseDualCIDR splits ":host/24//64" into the host and the prefix lengths for IPv4 and IPv6 (RFC 7208 section 5.6).
func parseDualCIDR(arg string) (spec string, bits4, bits6 int, err error) {
	arg, bits6, err = cutPrefixLen(arg, "//", 128)
	if err != nil {
		return "", 0, 0, err
	}
	arg, bits4, err = cutPrefixLen(arg, "/", 32)
	if err != nil {
		return "", 0, 0, err
	}

	if arg == ":" {
		return "", 0, 0, errors.New("missing domain")
	}
	return strings.TrimPrefix(arg, ":"), bits4, bits6, nil
}

// cutPrefixLen splits s into the text before sep and the prefix length after it, which defaults to maxBits.
func cutPrefixLen(s, sep string, maxBits int) (before string, bits int, err error) {
	before, after, found := strings.Cut(s, sep)
	if !found {
		return s, maxBits, nil
	}

	bits, err = strconv.Atoi(after)
	if err != nil || bits < 0 || bits > maxBits || strconv.Itoa(bits) != after {
		return "", 0, errors.New("invalid prefix length")
	}
	return before, bits, nil
}

// expandDomainSpec expands the macros in an SPF domain-spec. It supports only %{d}, the domain of the record, because
// the other macros depend on the message being evaluated.
func expandDomainSpec(spec, domain string) (string, bool) {
	spec = strings.NewReplacer("%{d}", domain, "%{D}", domain).Replace(spec)
	spec = resolve.NormalizeName(spec)
	if strings.Contains(spec, "%") || spec == "" || len(spec) > maxDomainLen {
		return "", false
	}

	_, ok := dns.IsDomainName(spec)
	return spec, ok
}

// cutPrefixFold is like strings.CutPrefix, but ignores case and returns "" if s lacks the prefix.
func cutPrefixFold(s, prefix string) (string, bool) {
	if len(s) < len(prefix) || !strings.EqualFold(s[:len(prefix)], prefix) {
		return "", false
	}
	return s[len(prefix):], true
}
