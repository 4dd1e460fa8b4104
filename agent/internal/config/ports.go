package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// This file reads which packets are looked at: interfaces, ports, and local addresses that are exempt.

func (c *checker) interfaces(f *file) {
	cfg := c.cfg
	if f.Interfaces != nil {
		if len(f.Interfaces) == 0 {
			c.fault("$.interfaces", "leave the key out for the interfaces of the default route", "an empty list protects nothing")
		}
		for i, n := range f.Interfaces {
			if _, err := filepath.Match(n, "eth0"); err != nil || n == "" || len(n) > 64 || strings.ContainsAny(n, "/ \t") {
				c.fault(fmt.Sprintf("$.interfaces[%d]", i), "for example eth0, or ens* for a glob", "%q is no interface name", n)
			}
		}
		cfg.Interfaces = f.Interfaces
	}
	if f.Attach != "" {
		if !slices.Contains([]string{"auto", "native", "tcx", "clsact", "generic"}, f.Attach) {
			c.fault("$.attach", "one of auto, native, tcx, clsact, generic", "%q is unknown", f.Attach)
		}
		cfg.Attach = f.Attach
	}
}

// ports reads the two groups of ports.
func (c *checker) ports(f *file) {
	if f.Ports == nil {
		return
	}
	cfg := c.cfg
	cfg.PortsNamed = true
	if f.Ports.MX != nil {
		cfg.MXPorts = c.portList("$.ports.mx", f.Ports.MX)
	}
	if f.Ports.Submission != nil {
		cfg.SubmissionPorts = c.portList("$.ports.submission", f.Ports.Submission)
	}
	for _, p := range cfg.SubmissionPorts {
		if slices.Contains(cfg.MXPorts, p) {
			c.fault("$.ports.submission", "a port is in one group: blocks from DNS lists close the mx group only", "port %d is in mx too", p)
		}
	}
	switch n := len(cfg.MXPorts) + len(cfg.SubmissionPorts); {
	case n == 0:
		c.fault("$.ports", "leave the key out for 25, 465 and 587", "no port is protected")
	case n > 16:
		c.fault("$.ports", "the kernel program compares at most 16", "%d ports are too many", n)
	}
}

func (c *checker) portList(path string, list []int) (out []uint16) {
	out = []uint16{}
	for i, p := range list {
		at := fmt.Sprintf("%s[%d]", path, i)
		switch {
		case p < 1 || p > 65535:
			c.fault(at, "1 to 65535", "%d is no port", p)
		case slices.Contains(out, uint16(p)):
			c.fault(at, "take one out", "port %d stands there twice", p)
		default:
			out = append(out, uint16(p))
		}
	}
	return out
}

// maxExempt is how many prefixes of each family the kernel program compares.
const maxExempt = 16

func (c *checker) exempt(list []string) {
	var families [2]int // IPv4, IPv6
	for i, a := range list {
		at := fmt.Sprintf("$.exempt[%d]", i)
		p, err := block.ParsePrefix(a)
		switch {
		case err != nil:
			c.fault(at, "a local address or CIDR such as 192.0.2.26", "%v", err)
			continue
		case p.Bits() == 0:
			c.fault(at, "`mxshieldctl off` switches the shield off", "%s is every address", p)
			continue
		case slices.Contains(c.cfg.Exempt, p):
			c.fault(at, "take one out", "%s stands there twice", p)
			continue
		}
		c.cfg.Exempt = append(c.cfg.Exempt, p)
		families[p.Addr().BitLen()/128]++
	}
	for i, name := range []string{"IPv4", "IPv6"} {
		if families[i] > maxExempt {
			c.fault("$.exempt", "name a CIDR instead of its addresses", "%d %s prefixes are too many: at most %d", families[i], name, maxExempt)
		}
	}
}
