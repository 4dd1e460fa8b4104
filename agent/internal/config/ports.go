package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// This file validates the keys that select which packets are filtered: interfaces, ports and exempt local addresses.

func (c *checker) checkInterfaces(f *rawConfig) {
	cfg := c.cfg
	if f.Interfaces != nil {
		if len(f.Interfaces) == 0 {
			c.errorf("$.interfaces", "leave the key out for the interfaces of the default route", "an empty list protects nothing")
		}
		for i, n := range f.Interfaces {
			if _, err := filepath.Match(n, "eth0"); err != nil || n == "" || len(n) > 64 || strings.ContainsAny(n, "/ \t") {
				c.errorf(fmt.Sprintf("$.interfaces[%d]", i), "for example eth0, or ens* for a glob", "%q is no interface name", n)
			}
		}
		cfg.Interfaces = f.Interfaces
	}
	if f.Attach != "" {
		if !slices.Contains([]string{"auto", "native", "tcx", "clsact", "generic"}, f.Attach) {
			c.errorf("$.attach", "one of auto, native, tcx, clsact, generic", "%q is unknown", f.Attach)
		}
		cfg.Attach = f.Attach
	}
}

// checkPorts validates the MX and submission port groups.
func (c *checker) checkPorts(f *rawConfig) {
	if f.Ports == nil {
		return
	}
	cfg := c.cfg
	cfg.PortsExplicit = true
	if f.Ports.MX != nil {
		cfg.MXPorts = c.parsePortList("$.ports.mx", f.Ports.MX)
	}
	if f.Ports.Submission != nil {
		cfg.SubmissionPorts = c.parsePortList("$.ports.submission", f.Ports.Submission)
	}
	for _, p := range cfg.SubmissionPorts {
		if slices.Contains(cfg.MXPorts, p) {
			c.errorf("$.ports.submission", "a port is in one group: blocks from DNS lists close the mx group only", "port %d is in mx too", p)
		}
	}
	switch n := len(cfg.MXPorts) + len(cfg.SubmissionPorts); {
	case n == 0:
		c.errorf("$.ports", "leave the key out for 25, 465 and 587", "no port is protected")
	case n > 16:
		c.errorf("$.ports", "the kernel program compares at most 16", "%d ports are too many", n)
	}
}

func (c *checker) parsePortList(path string, list []int) (out []uint16) {
	out = []uint16{}
	for i, p := range list {
		at := fmt.Sprintf("%s[%d]", path, i)
		switch {
		case p < 1 || p > 65535:
			c.errorf(at, "1 to 65535", "%d is no port", p)
		case slices.Contains(out, uint16(p)):
			c.errorf(at, "take one out", "port %d stands there twice", p)
		default:
			out = append(out, uint16(p))
		}
	}
	return out
}

// maxExemptPrefixes is the maximum number of exempt prefixes per address family that the eBPF program supports.
const maxExemptPrefixes = 16

func (c *checker) checkExempt(list []string) {
	var families [2]int // prefix counts for IPv4 and IPv6
	for i, a := range list {
		at := fmt.Sprintf("$.exempt[%d]", i)
		p, err := block.ParsePrefix(a)
		switch {
		case err != nil:
			c.errorf(at, "a local address or CIDR such as 192.0.2.26", "%v", err)
			continue
		case p.Bits() == 0:
			c.errorf(at, "`mxshieldctl off` switches the shield off", "%s is every address", p)
			continue
		case slices.Contains(c.cfg.Exempt, p):
			c.errorf(at, "take one out", "%s stands there twice", p)
			continue
		}
		c.cfg.Exempt = append(c.cfg.Exempt, p)
		families[p.Addr().BitLen()/128]++
	}
	for i, name := range []string{"IPv4", "IPv6"} {
		if families[i] > maxExemptPrefixes {
			c.errorf("$.exempt", "name a CIDR instead of its addresses", "%d %s prefixes are too many: at most %d", families[i], name, maxExemptPrefixes)
		}
	}
}
