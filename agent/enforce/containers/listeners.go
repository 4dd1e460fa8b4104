package containers

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// This file recognizes SMTP listeners on ports that the config does not list. Blocked clients can still reach those, so
// the status names them. Connecting to a listener would disturb unrelated services, so the decision rests on the port
// number, the process that holds the socket, and Postfix's master.cf.

var (
	// standardSMTPPorts are assigned to SMTP and submission (RFC 5321, 6409 and 8314).
	standardSMTPPorts = []uint16{25, 465, 587}
	// alternativeSMTPPorts are commonly used for SMTP, but also by other programs.
	alternativeSMTPPorts = []uint16{26, 2525}
	// smtpOnlyServers lists the process names of Exim, Sendmail and OpenSMTPD, whose TCP listeners all accept SMTP.
	smtpOnlyServers = slices.Concat(
		daemons.All[daemons.Exim].Processes,
		daemons.All[daemons.Sendmail].Processes,
		daemons.All[daemons.OpenSMTPD].Processes,
	)
)

// onPorts returns the listeners that have one of the ports.
func onPorts(all []sessions.Listener, ports []uint16) []sessions.Listener {
	return filter(all, func(l sessions.Listener) bool { return slices.Contains(ports, l.Port) })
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
func unprotectedListeners(all []sessions.Listener, protected config.Ports) []sessions.Listener {
	candidates := protected.Candidates()
	return filter(all, func(l sessions.Listener) bool {
		return !protected.IsExempt(l.Addr) && !slices.Contains(candidates, l.Port)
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

// unprotectedSMTPPorts returns the ports that are not protected although the group's processes accept SMTP on them. The
// argument all holds the listeners of the group's namespace. The result may contain duplicates.
func (g *processGroup) unprotectedSMTPPorts(
	ctx context.Context, all []sessions.Listener, protected config.Ports,
) []uint16 {
	// A standard SMTP port always counts.
	unprotected := unprotectedListeners(all, protected)
	ports := portsOf(onPorts(unprotected, standardSMTPPorts))

	// So does a port that master.cf assigns to SMTP.
	if snapshot, _ := g.readPostfixConfig(ctx, unprotected); snapshot != nil {
		ports = append(ports, postfixPorts(ctx, unprotected, snapshot)...)
	}

	// So does any port of a server that only accepts SMTP.
	isSMTP := map[uint16]bool{} // a set, because each of many processes may hold the same sockets
	for holder := range g.holders(ctx, smtpOnlyServers, unprotected) {
		for _, l := range holder.listeners {
			isSMTP[l.Port] = true
		}
	}
	ports = slices.AppendSeq(ports, maps.Keys(isSMTP))

	// An alternative port counts if its process also listens on a known SMTP port.
	alternatives := onPorts(unprotected, alternativeSMTPPorts)
	if len(alternatives) == 0 {
		return ports
	}
	knownPorts := slices.Concat(protected.MX, protected.Submission, standardSMTPPorts)
	candidates := slices.Concat(alternatives, onPorts(all, knownPorts))
	for holder := range g.holders(ctx, anyProcess, candidates) {
		heldPorts := portsOf(holder.listeners)
		if overlap(heldPorts, knownPorts) {
			held := onPorts(alternatives, heldPorts)
			ports = append(ports, portsOf(held)...)
		}
	}
	return ports
}

// A publishedPort is a listener on the host whose connections Docker forwards to a container.
type publishedPort struct {
	listener  sessions.Listener
	innerPort uint16
}

// dockerPorts returns those of the listeners that Docker publishes, by the address of the container. Docker runs one
// docker-proxy process for each published port and passes the destination as arguments:
//
//	docker-proxy -proto tcp -host-ip 0.0.0.0 -host-port 25 -container-ip 172.18.0.2 -container-port 25
func (g *processGroup) dockerPorts(ctx context.Context, listeners []sessions.Listener) map[netip.Addr][]publishedPort {
	published := map[netip.Addr][]publishedPort{}
	for proxy := range g.holders(ctx, []string{"docker-proxy"}, listeners) {
		args := readProcList(proxy.procDir, "cmdline")
		destination := net.JoinHostPort(optionValue(args, "-container-ip"), optionValue(args, "-container-port"))
		target, err := netip.ParseAddrPort(destination)
		if err != nil {
			continue
		}

		for _, l := range proxy.listeners {
			published[target.Addr()] = append(published[target.Addr()], publishedPort{l, target.Port()})
		}
	}
	return published
}

// hasOwnAddress reports whether other hosts can connect to all of the container's listeners.
func (c *Container) hasOwnAddress() bool {
	return c.Addr.IsValid() && (c.hasParent() || sessions.IsPublic(c.Addr))
}

// isReachable reports whether other hosts are known to reach some of the container's listeners.
func (c *inspectedContainer) isReachable() bool { return c.hasOwnAddress() || len(c.published) > 0 }

// addUnprotectedOf records the unprotected ports through which other hosts reach the SMTP listeners of a container.
// Mail containers often have internal SMTP ports, so a port counts only if it is published, or if the container is on
// a macvlan or ipvlan network or has a public address.
func (r *Report) addUnprotectedOf(c *inspectedContainer, protected config.Ports) {
	if c.hasOwnAddress() {
		r.addUnprotected(c.Addr, c.otherSMTPPorts)
	}

	// A published port is reported as a port of the host, because that is what the config must list.
	smtpPorts := slices.Concat(protected.MX, standardSMTPPorts, c.otherSMTPPorts)
	var onHost []sessions.Listener
	for _, p := range c.published {
		if slices.Contains(smtpPorts, p.innerPort) {
			onHost = append(onHost, p.listener)
		}
	}
	unprotected := unprotectedListeners(onHost, protected)
	r.addUnprotected(hostKey, portsOf(unprotected))
}

// addUnprotected adds the ports of a container, or of hostKey, to r.Unprotected.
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
