package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// This file validates the allow key, which lists the clients that are never blocked automatically. An entry is an IP
// address, a CIDR range, or a name whose addresses are looked up in the DNS (see DNSAllow):
//
//	allow: [192.0.2.0/24, 198.51.100.7, "spf:example.org"]
//
// Unless big_senders is false, built-in entries for large mailbox providers are added to the list.

// maxDNSAllows limits the number of DNS-based allowlist entries, because each one is either resolved daily or compared
// with every client hostname.
const maxDNSAllows = 100

// checkAllow validates allow and big_senders, and sets c.cfg.Allow and c.cfg.DNSAllows.
func (c *checker) checkAllow(raw *rawConfig) {
	c.cfg.DNSAllows = nil // the default holds the built-in entries, which must come last
	for i, entry := range raw.Allow {
		at := fmt.Sprintf("allow[%d]", i)
		words := strings.Fields(entry)
		switch {
		case len(words) > 1 && isAllowEntry(words[0]): // as in fail2ban's ignoreip
			c.errorf(at, "separate the entries with commas, as in allow: [192.0.2.0/24, 198.51.100.7]",
				"%.80q contains spaces", entry)
		case IsDNSAllow(entry):
			c.checkDNSAllow(at, entry)
		default:
			c.checkAllowedPrefix(at, entry)
		}
	}

	if raw.BigSenders == nil || *raw.BigSenders {
		for _, builtin := range BuiltinDNSAllows() {
			if !slices.ContainsFunc(c.cfg.DNSAllows, builtin.hasSameRule) {
				c.cfg.DNSAllows = append(c.cfg.DNSAllows, builtin)
			}
		}
	}
}

// checkDNSAllow adds an entry such as "spf:example.org" to the config. at is the entry's place, such as "allow[2]".
func (c *checker) checkDNSAllow(at, entry string) {
	allow, err := ParseDNSAllow(entry)
	switch {
	case err != nil:
		const hint = "use spf:example.org (the networks in its SPF record), " +
			"domain:example.org (clients with verified reverse DNS in that domain) " +
			"or host:mx.example.org (its IP addresses)"
		c.errorf(at, hint, "%v", err)
	case slices.Contains(c.cfg.DNSAllows, allow):
		c.errorf(at, duplicateHint, "duplicate entry %s", allow.Rule)
	case len(c.cfg.DNSAllows) >= maxDNSAllows:
		c.errorf(at, "replace some of them with CIDR ranges",
			"too many DNS-based allowlist entries (maximum %d)", maxDNSAllows)
	default:
		c.cfg.DNSAllows = append(c.cfg.DNSAllows, allow)
	}
}

// checkAllowedPrefix adds an IP address or CIDR range to the config.
func (c *checker) checkAllowedPrefix(at, entry string) {
	prefix, err := block.ParsePrefix(entry)
	switch {
	case err != nil:
		c.errorf(at, "use an IP address, a CIDR range such as 192.0.2.0/24, spf:NAME, domain:NAME or host:NAME",
			"%v", err)
	case isTooWideToAllow(prefix):
		c.errorf(at, "list the networks individually", "%s is wider than /%d", prefix, minAllowBits(prefix))
	default:
		c.cfg.Allow = append(c.cfg.Allow, Allow{Prefix: prefix, Line: c.doc.lineForPath(at)})
	}
}

// isAllowEntry reports whether s looks like an IP address, a CIDR range or a DNS-based allowlist entry.
func isAllowEntry(s string) bool {
	addr, _, _ := strings.Cut(s, "/")
	_, addrErr := netip.ParseAddr(addr)
	_, ruleErr := ParseDNSAllow(s)
	return addrErr == nil || ruleErr == nil
}

// isTooWideToAllow reports whether p is so wide that it is probably a typo. A prefix within a range that is exempt from
// blocks by default, such as 10.0.0.0/8, may have any width, because it contains no clients on the Internet.
func isTooWideToAllow(p netip.Prefix) bool {
	if p.Bits() >= minAllowBits(p) {
		return false
	}

	const blocksPrivate = false // as by default, so that the private ranges are among the exempt ones
	for _, exempt := range block.BuiltinNever(blocksPrivate) {
		if exempt.Prefix.Bits() <= p.Bits() && exempt.Prefix.Contains(p.Addr()) {
			return false
		}
	}
	return true
}

// minAllowBits returns the shortest prefix length that an entry in p's address family may have.
func minAllowBits(p netip.Prefix) int {
	if p.Addr().Is4() {
		return block.MinBits4
	}
	return block.MinBits6
}
