package config

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
)

// maxSenders bounds the allows by name: each is asked for every day, or compared with every name.
const maxSenders = 100

// allow reads who is never blocked automatically: prefixes, and senders by name.
func (c *checker) allow(f *file) {
	cfg := c.cfg
	cfg.Senders = nil
	for i, a := range f.Allow {
		at := fmt.Sprintf("$.allow[%d]", i)
		if dnsallow.Named(a) {
			snd, err := dnsallow.Parse(a)
			switch {
			case err != nil:
				c.fault(at, "for example spf:example.org (the ranges of its SPF record), domain:example.org (hosts whose names lie under it) or host:mx.example.org (its addresses)", "%v", err)
			case slices.Contains(cfg.Senders, snd):
				c.fault(at, "take one out", "%s stands there twice", snd.Rule)
			case len(cfg.Senders) >= maxSenders:
				c.fault(at, "list ranges instead of names", "more than %d names", maxSenders)
			default:
				cfg.Senders = append(cfg.Senders, snd)
			}
			continue
		}
		p, err := block.ParsePrefix(a)
		if err != nil {
			c.fault(at, "an address or CIDR such as 192.0.2.0/24, spf:NAME, domain:NAME or host:NAME", "%v", err)
			continue
		}
		if min := minAllow(p); p.Bits() < min {
			c.fault(at, "allow the networks you mean, one by one", "%s is wider than /%d", p, min)
			continue
		}
		cfg.Allow = append(cfg.Allow, Allow{p, c.tree.line(at)})
	}
	if f.Big == nil || *f.Big {
		cfg.Senders = withPreset(cfg.Senders)
	}
}

// withPreset adds the shipped senders that are missing in the list.
func withPreset(list []dnsallow.Sender) []dnsallow.Sender {
	for _, p := range dnsallow.Preset() {
		if !slices.ContainsFunc(list, func(s dnsallow.Sender) bool { return s.Rule == p.Rule }) {
			list = append(list, p)
		}
	}
	return list
}

func minAllow(p netip.Prefix) int {
	if p.Addr().Is4() {
		return block.MinBits4
	}
	return block.MinBits6
}
