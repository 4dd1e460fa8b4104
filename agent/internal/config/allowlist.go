package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// maxDNSAllows limits the number of DNS-based allowlist entries, because each one is either resolved daily or compared
// with every client hostname.
const maxDNSAllows = 100

// checkAllow validates the allow key, which lists the prefixes and DNS names that are never blocked automatically.
func (c *checker) checkAllow(f *rawConfig) {
	cfg := c.cfg
	cfg.DNSAllows = nil
	for i, a := range f.Allow {
		at := fmt.Sprintf("$.allow[%d]", i)
		if words := strings.Fields(a); len(words) > 1 && isAllowEntry(words[0]) { // as in fail2ban's ignoreip
			c.errorf(at, "separate the entries with commas, as in allow: [192.0.2.0/24, 198.51.100.7]", "%.80q contains spaces", a)
			continue
		}
		if IsDNSAllow(a) {
			snd, err := ParseDNSAllow(a)
			switch {
			case err != nil:
				c.errorf(at, "use spf:example.org (the networks in its SPF record), domain:example.org (clients with a verified hostname in that domain) or host:mx.example.org (its IP addresses)", "%v", err)
			case slices.Contains(cfg.DNSAllows, snd):
				c.errorf(at, duplicateHint, "duplicate entry %s", snd.Rule)
			case len(cfg.DNSAllows) >= maxDNSAllows:
				c.errorf(at, "replace some of them with CIDR ranges", "too many DNS-based allowlist entries (maximum %d)", maxDNSAllows)
			default:
				cfg.DNSAllows = append(cfg.DNSAllows, snd)
			}
			continue
		}
		p, err := block.ParsePrefix(a)
		if err != nil {
			c.errorf(at, "use an IP address, a CIDR range such as 192.0.2.0/24, spf:NAME, domain:NAME or host:NAME", "%v", err)
			continue
		}
		if isTooWideToAllow(p) {
			c.errorf(at, "list the networks individually", "%s is wider than /%d", p, minAllowBits(p))
			continue
		}
		cfg.Allow = append(cfg.Allow, Allow{p, c.doc.lineForPath(at)})
	}
	if f.BigSenders == nil || *f.BigSenders {
		cfg.DNSAllows = withBuiltinAllows(cfg.DNSAllows)
	}
}

// isAllowEntry reports whether s looks like an IP address, a CIDR range or a DNS-based allowlist entry.
func isAllowEntry(s string) bool {
	addr, _, _ := strings.Cut(s, "/")
	_, addrErr := netip.ParseAddr(addr)
	_, ruleErr := ParseDNSAllow(s)
	return addrErr == nil || ruleErr == nil
}

// withBuiltinAllows appends the built-in allowlist entries that list does not already contain.
func withBuiltinAllows(list []DNSAllow) []DNSAllow {
	for _, p := range BuiltinDNSAllows() {
		if !slices.ContainsFunc(list, func(s DNSAllow) bool { return s.Rule == p.Rule }) {
			list = append(list, p)
		}
	}
	return list
}

// isTooWideToAllow reports whether p is so wide that it is probably a typo. Private and other built-in ranges may have
// any width, because they contain no clients on the Internet.
func isTooWideToAllow(p netip.Prefix) bool {
	contains := func(n block.Never) bool { return n.Prefix.Bits() <= p.Bits() && n.Prefix.Contains(p.Addr()) }
	return p.Bits() < minAllowBits(p) && !slices.ContainsFunc(block.BuiltinNever(false), contains)
}

func minAllowBits(p netip.Prefix) int {
	if p.Addr().Is4() {
		return block.MinBits4
	}
	return block.MinBits6
}
