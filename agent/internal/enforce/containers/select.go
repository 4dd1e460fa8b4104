package containers

import (
	"slices"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// A selection identifies the containers that run the host's mail server. Other containers can listen on a mail port too,
// such as the outgoing relay of a web application.
type selection struct {
	serving []*Container // containers that receive the connections to the protected SMTP ports
	// server is the serving container whose settings apply. It is nil if there is none, or if there are several
	// candidates and no connection has shown yet which is meant.
	server *Container
}

// selectServers decides which containers serve the protected SMTP ports. A forwarded connection proves that a container
// does. Until there is one, every container that listens on an MX port is assumed to, unless the host serves that port.
func selectServers(all []*Container, hostServes bool, cfg *config.Config) (s selection) {
	filter := func(list []*Container, keep func(*Container) bool) []*Container {
		return slices.DeleteFunc(slices.Clone(list), func(c *Container) bool { return !keep(c) })
	}
	listensOnMX := func(c *Container) bool {
		return slices.ContainsFunc(c.Ports, func(p uint16) bool { return slices.Contains(cfg.MXPorts, p) })
	}
	hasPostfix := func(c *Container) bool { return c.Postfix != nil }
	candidates := filter(all, func(c *Container) bool { return c.receivesAny(cfg.MXPorts) })
	if len(candidates) == 0 && !hostServes {
		candidates = filter(all, listensOnMX)
	}
	if len(candidates) == 1 && !hasPostfix(candidates[0]) {
		// The container may be a proxy for a Postfix on the same network, as in Mailu.
		proxy := candidates[0]
		candidates = append(candidates, filter(all, func(c *Container) bool {
			return hasPostfix(c) && listensOnMX(c) && c.Bridge != 0 && c.Bridge == proxy.Bridge
		})...)
	}
	if postfixes := filter(candidates, hasPostfix); len(postfixes) == 1 {
		s.server = postfixes[0]
	} else if len(candidates) == 1 {
		s.server = candidates[0]
	}
	s.serving = filter(all, func(c *Container) bool { return slices.Contains(candidates, c) || c.receivesAny(cfg.SubmissionPorts) })
	return s
}

// receivesAny reports whether a connection to one of the protected ports has been forwarded to the container.
func (c *Container) receivesAny(ports []uint16) bool {
	for _, public := range c.Forwarded {
		if slices.Contains(ports, public) {
			return true
		}
	}
	return false
}
