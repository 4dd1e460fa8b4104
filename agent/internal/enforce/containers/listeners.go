package containers

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// This file recognizes SMTP listeners on ports that the config does not list. It does not connect to them, because that
// would disturb unrelated services. It uses the port number, the process that holds the socket, and master.cf.

var (
	// standardSMTPPorts are assigned to SMTP and submission (RFC 5321, 6409 and 8314).
	standardSMTPPorts = []uint16{25, 465, 587}
	// alternativeSMTPPorts are commonly used for SMTP, but also by other programs.
	alternativeSMTPPorts = []uint16{26, 2525}
	// smtpOnlyServers lists the process names of Exim, Sendmail and OpenSMTPD, whose TCP listeners all accept SMTP.
	smtpOnlyServers = []string{"exim", "exim4", "sendmail", "sendmail-mta", "smtpd"}
)

// onPorts returns the listeners that have one of the ports.
func onPorts(all []sessions.Listener, ports []uint16) []sessions.Listener {
	return slices.DeleteFunc(slices.Clone(all), func(l sessions.Listener) bool { return !slices.Contains(ports, l.Port) })
}

// portsOf returns the distinct ports of the listeners in ascending order.
func portsOf(listeners []sessions.Listener) (ports []uint16) {
	for _, l := range listeners {
		ports = append(ports, l.Port)
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// unprotectedListeners returns the listeners whose port is not protected. It omits those on an address that the config
// exempts, because protecting their port would have no effect.
func unprotectedListeners(all []sessions.Listener, cfg *config.Config) []sessions.Listener {
	protected := cfg.CandidatePorts()
	return slices.DeleteFunc(slices.Clone(all), func(l sessions.Listener) bool {
		isExempt := slices.ContainsFunc(cfg.Exempt, func(p netip.Prefix) bool { return p.Contains(l.Addr) })
		return isExempt || slices.Contains(protected, l.Port)
	})
}

// postfixPorts returns the ports of those listeners that are SMTP services of Postfix. If snapshot is nil, it queries
// the host's Postfix.
func postfixPorts(ctx context.Context, listeners []sessions.Listener, snapshot *mtaconf.Snapshot) []uint16 {
	if len(listeners) == 0 {
		return nil
	}
	// The readers of Postfix's other settings report a failure of postconf.
	ports, _ := mtaconf.SMTPPorts(ctx, mtaconf.DiscoverOptions{Container: snapshot})
	return portsOf(onPorts(listeners, ports))
}

// unprotectedSMTPPorts returns the ports that are not protected although the group accepts SMTP on them. The argument
// all holds the listeners of the group's namespace. The result may contain duplicates.
func (g *processGroup) unprotectedSMTPPorts(all []sessions.Listener, cfg *config.Config) []uint16 {
	unprotected := unprotectedListeners(all, cfg)
	ports := portsOf(onPorts(unprotected, standardSMTPPorts))
	if snapshot, _ := g.readPostfixConfig(unprotected); snapshot != nil {
		ports = append(ports, postfixPorts(context.Background(), unprotected, snapshot)...)
	}
	knownSMTP := onPorts(all, slices.Concat(cfg.MXPorts, cfg.SubmissionPorts, standardSMTPPorts))
	for _, p := range g.processes {
		if slices.Contains(smtpOnlyServers, p.name) {
			ports = append(ports, portsOf(p.heldListeners(unprotected))...)
		}
	}
	if alternatives := onPorts(unprotected, alternativeSMTPPorts); len(alternatives) > 0 {
		for _, p := range g.processes {
			if held := p.heldListeners(alternatives); len(held) > 0 && len(p.heldListeners(knownSMTP)) > 0 {
				ports = append(ports, portsOf(held)...)
			}
		}
	}
	return ports
}

// dockerPorts maps the ports of those listeners that Docker publishes to their destinations in containers. Docker runs
// one docker-proxy process for each published port and passes the destination as arguments.
func (g *processGroup) dockerPorts(listeners []sessions.Listener) map[uint16]netip.AddrPort {
	published := map[uint16]netip.AddrPort{}
	for _, p := range g.processes {
		if p.name != "docker-proxy" {
			continue
		}
		cmdline, _ := os.ReadFile(p.path("cmdline")) // empty if the process has exited
		args := strings.Split(string(cmdline), "\x00")
		option := func(name string) string {
			if i := slices.Index(args, name); i >= 0 && i+1 < len(args) {
				return args[i+1]
			}
			return ""
		}
		target, err := netip.ParseAddrPort(net.JoinHostPort(option("-container-ip"), option("-container-port")))
		if err != nil {
			continue
		}
		for _, l := range p.heldListeners(listeners) {
			published[l.Port] = target
		}
	}
	return published
}

// addUnprotectedOf records the unprotected ports through which other hosts reach the SMTP listeners of a container.
// Mail containers often have internal SMTP ports, so a port counts only if it is published, or if the container is on
// a macvlan or ipvlan network or has a public address. The argument published is the result of dockerPorts.
func (r *Report) addUnprotectedOf(c *inspectedContainer, published map[uint16]netip.AddrPort, cfg *config.Config) {
	if c.Addr.IsValid() && (c.hasParent() || sessions.IsPublic(c.Addr)) {
		r.addUnprotected(c.Addr, c.otherSMTPPorts)
	}
	smtpPorts := slices.Concat(cfg.MXPorts, standardSMTPPorts, c.otherSMTPPorts)
	for port, target := range published {
		if slices.Contains(c.addrs, target.Addr()) && slices.Contains(smtpPorts, target.Port()) {
			r.addUnprotected(netip.Addr{}, []uint16{port})
		}
	}
}

// addUnprotected adds ports to r.Unprotected.
func (r *Report) addUnprotected(container netip.Addr, ports []uint16) {
	if len(ports) == 0 {
		return
	}
	if r.Unprotected == nil {
		r.Unprotected = map[netip.Addr][]uint16{}
	}
	all := append(r.Unprotected[container], ports...)
	slices.Sort(all)
	r.Unprotected[container] = slices.Compact(all)
}
