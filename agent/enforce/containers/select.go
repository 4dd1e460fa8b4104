package containers

import (
	"slices"

	"github.com/mxshield/mxshield/agent/config"
)

// A selection identifies the containers that run the host's mail server. Other containers can listen on a mail port
// too, such as the outgoing relay of a web application.
type selection struct {
	serving []*Container // containers that receive the connections to the protected SMTP ports
	// server is the serving container whose settings apply. It is nil if there is none, or if there are several
	// candidates and no connection has shown yet which is meant.
	server *Container
	proven bool // whether a forwarded connection has shown that the MX port leads to a container
}

// selectServers decides which containers serve the protected SMTP ports. A forwarded connection proves that a container
// does. Until there is one, a container that listens on an MX port is assumed to serve them, if mayAssume agrees.
func selectServers(all []*Container, mayAssume func(*Container) bool, protected config.Ports) (selected selection) {
	listensOnMX := func(c *Container) bool { return overlap(c.Ports, protected.MX) }

	// Find the containers that receive the connections to the MX ports.
	candidates := filter(all, func(c *Container) bool { return c.receivesAny(protected.MX) })
	selected.proven = len(candidates) > 0
	if !selected.proven {
		candidates = filter(all, func(c *Container) bool { return listensOnMX(c) && mayAssume(c) })
		// Clients reach a container on a macvlan or ipvlan network directly, so no forwarded connection will ever prove
		// that it serves. It takes precedence over containers that may not be reachable at all.
		if direct := filter(candidates, (*Container).hasParent); len(direct) > 0 {
			candidates = direct
		}
	}

	if len(candidates) == 1 && candidates[0].IsProxy {
		// The mail server is behind the proxy on a common network, as in Mailu.
		proxy := candidates[0]
		backends := filter(all, func(c *Container) bool {
			return c != proxy && listensOnMX(c) && overlap(c.Bridges, proxy.Bridges)
		})
		candidates = append(candidates, backends...)
	}

	// The settings are taken from the only candidate that is not a proxy.
	servers := filter(candidates, func(c *Container) bool { return !c.IsProxy })
	if len(servers) == 1 {
		selected.server = servers[0]
	}
	selected.serving = filter(all, func(c *Container) bool {
		return slices.Contains(candidates, c) || c.receivesAny(protected.Submission)
	})
	return selected
}

// filter returns a copy of list with the elements for which keep returns true.
func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(x T) bool { return !keep(x) })
}

// overlap reports whether a and b have an element in common.
func overlap[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(x T) bool { return slices.Contains(b, x) })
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
