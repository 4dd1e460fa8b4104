package config

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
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
		if dnsallow.HasRulePrefix(a) {
			snd, err := dnsallow.Parse(a)
			switch {
			case err != nil:
				c.errorf(at, "for example spf:example.org (the ranges of its SPF record), domain:example.org (hosts whose names lie under it) or host:mx.example.org (its addresses)", "%v", err)
			case slices.Contains(cfg.DNSAllows, snd):
				c.errorf(at, "take one out", "%s stands there twice", snd.Rule)
			case len(cfg.DNSAllows) >= maxDNSAllows:
				c.errorf(at, "list ranges instead of names", "more than %d names", maxDNSAllows)
			default:
				cfg.DNSAllows = append(cfg.DNSAllows, snd)
			}
			continue
		}
		p, err := block.ParsePrefix(a)
		if err != nil {
			c.errorf(at, "an address or CIDR such as 192.0.2.0/24, spf:NAME, domain:NAME or host:NAME", "%v", err)
			continue
		}
		if min := minAllowBits(p); p.Bits() < min {
			c.errorf(at, "allow the networks you mean, one by one", "%s is wider than /%d", p, min)
			continue
		}
		cfg.Allow = append(cfg.Allow, Allow{p, c.doc.lineForPath(at)})
	}
	if f.BigSenders == nil || *f.BigSenders {
		cfg.DNSAllows = withBuiltinAllows(cfg.DNSAllows)
	}
}

// withBuiltinAllows appends the built-in allowlist entries that list does not already contain.
func withBuiltinAllows(list []dnsallow.Sender) []dnsallow.Sender {
	for _, p := range dnsallow.Preset() {
		if !slices.ContainsFunc(list, func(s dnsallow.Sender) bool { return s.Rule == p.Rule }) {
			list = append(list, p)
		}
	}
	return list
}

func minAllowBits(p netip.Prefix) int {
	if p.Addr().Is4() {
		return block.MinBits4
	}
	return block.MinBits6
}
