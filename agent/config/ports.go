package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// This file validates the keys that select which packets are filtered:
//
//	interfaces: [eth0, "ens*"]
//	attach: native
//	ports: {mx: [25], submission: [465, 587], mailbox: auto}
//	exempt: [192.0.2.26]
//
// Other mail servers deliver to the MX ports, and users log in on the submission ports. The groups are separate because
// most blocks apply only to the MX ports.

// Ports holds the settings that determine which local ports are protected.
type Ports struct {
	MX, Submission []uint16
	MailboxOff     bool           // whether IMAP and POP3 ports are protected only if MX or Submission lists them
	Exempt         []netip.Prefix // local addresses whose ports are not protected
}

// MailboxPorts lists the ports of POP3, IMAP, their implicit TLS variants, and ManageSieve (IANA service names; RFC
// 5804).
var MailboxPorts = []uint16{110, 143, 993, 995, 4190}

// Configured returns the MX and submission ports.
func (p *Ports) Configured() []uint16 { return slices.Concat(p.MX, p.Submission) }

// Detectable returns the mailbox ports that become protected when a server listens on them.
func (p *Ports) Detectable() []uint16 {
	if p.MailboxOff {
		return nil
	}
	configured := p.Configured()
	return slices.DeleteFunc(slices.Clone(MailboxPorts), func(port uint16) bool {
		return slices.Contains(configured, port)
	})
}

// Candidates returns all ports that may be protected, including mailbox ports on which no server listens yet.
func (p *Ports) Candidates() []uint16 { return slices.Concat(p.MX, p.Submission, p.Detectable()) }

// IsExempt reports whether the ports of a local address are not protected.
func (p *Ports) IsExempt(local netip.Addr) bool {
	return slices.ContainsFunc(p.Exempt, func(exempt netip.Prefix) bool { return exempt.Contains(local) })
}

// checkInterfaces validates interfaces, and attach, which selects how the eBPF program is attached to them.
func (c *checker) checkInterfaces(raw *rawConfig) {
	if raw.Interfaces != nil {
		if len(raw.Interfaces) == 0 {
			c.errorf("interfaces", "remove the key to protect the interfaces that have a default route",
				"the list is empty, so no interface would be protected")
		}
		for i, name := range raw.Interfaces {
			_, err := filepath.Match(name, "eth0") // only to check the syntax of the pattern
			isPlausible := name != "" && len(name) <= 64 && !strings.ContainsAny(name, "/ \t")
			if err != nil || !isPlausible {
				c.errorf(fmt.Sprintf("interfaces[%d]", i), "use a name such as eth0, or a pattern such as ens*",
					"invalid interface name %q", name)
			}
		}
		c.cfg.Interfaces = raw.Interfaces
	}

	if raw.Attach != "" {
		if !slices.Contains([]string{"auto", "native", "tcx", "clsact", "generic"}, raw.Attach) {
			c.errorf("attach", "use auto, native, tcx, clsact or generic", "unknown attach mode %q", raw.Attach)
		}
		c.cfg.Attach = raw.Attach
	}
}

// MaxPorts is the number of ports that the eBPF program can protect.
const MaxPorts = 16

// checkPorts validates the port groups.
func (c *checker) checkPorts(raw *rawPorts) {
	if raw == nil {
		return
	}

	ports := &c.cfg.Ports
	if raw.MX != nil {
		ports.MX = c.parsePortList("ports.mx", raw.MX)
	}
	if raw.Submission != nil {
		ports.Submission = c.parsePortList("ports.submission", raw.Submission)
	}

	switch raw.Mailbox {
	case "", "auto":
	case "off":
		ports.MailboxOff = true
	default:
		c.errorf("ports.mailbox", "use auto or off; list other IMAP or POP3 ports in ports.submission",
			"unknown value %q", raw.Mailbox)
	}

	count := len(ports.Configured())
	if count > MaxPorts {
		c.errorf("ports", "list at most 16 ports, which is the limit of the eBPF filter", "too many ports: %d", count)
		return
	}
	if count == 0 {
		c.errorf("ports", "remove the key to protect ports 25, 465 and 587", "no port would be protected")
	}

	for _, port := range ports.Submission {
		if slices.Contains(ports.MX, port) {
			c.errorf("ports.submission", "list each port in one group only; DNSBL blocks apply only to the mx ports",
				"port %d is also in ports.mx", port)
		}
	}
}

// parsePortList returns the valid ports in list, and records an error for each other one.
func (c *checker) parsePortList(path string, list []int) (ports []uint16) {
	ports = []uint16{} // not nil, even if the list is empty
	for i, port := range list {
		at := fmt.Sprintf("%s[%d]", path, i)
		switch {
		case port < 1 || port > 65535:
			c.errorf(at, "use a port from 1 to 65535", "invalid port %d", port)
		case slices.Contains(ports, uint16(port)):
			c.errorf(at, duplicateHint, "duplicate port %d", port)
		default:
			ports = append(ports, uint16(port))
		}
	}
	return ports
}

// maxExemptPrefixes is the maximum number of exempt prefixes per address family that the eBPF program supports.
const maxExemptPrefixes = 16

// checkExempt validates the local addresses whose ports are not protected.
func (c *checker) checkExempt(list []string) {
	countByFamily := map[string]int{}
	seen := map[netip.Prefix]bool{}
	for i, text := range list {
		at := fmt.Sprintf("exempt[%d]", i)
		prefix, err := block.ParsePrefix(text)
		switch {
		case err != nil:
			c.errorf(at, "use a local IP address or CIDR range, such as 192.0.2.26", "%v", err)
		case prefix.Bits() == 0:
			c.errorf(at, "run `mxshieldctl off` to stop filtering altogether",
				"%s would exempt every local IP address", prefix)
		case seen[prefix]:
			c.errorf(at, duplicateHint, "duplicate entry %s", prefix)
		default:
			seen[prefix] = true
			c.cfg.Ports.Exempt = append(c.cfg.Ports.Exempt, prefix)
			if prefix.Addr().Is4() {
				countByFamily["IPv4"]++
			} else {
				countByFamily["IPv6"]++
			}
		}
	}

	for _, family := range []string{"IPv4", "IPv6"} {
		if count := countByFamily[family]; count > maxExemptPrefixes {
			c.errorf("exempt", "use CIDR ranges instead of single IP addresses",
				"too many %s entries: %d (maximum %d)", family, count, maxExemptPrefixes)
		}
	}
}
