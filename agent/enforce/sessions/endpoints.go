package sessions

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Endpoints is a list of local addresses and ports. The zero Addr stands for all addresses, and an unspecified one for
// all of its family.
type Endpoints []netip.AddrPort

// Contains reports whether a connection to local arrives at one of the endpoints.
func (list Endpoints) Contains(local netip.AddrPort) bool {
	return slices.ContainsFunc(list, func(e netip.AddrPort) bool {
		addr := e.Addr()
		coversFamily := addr.IsUnspecified() && addr.Is4() == local.Addr().Is4()
		coversAddr := !addr.IsValid() || coversFamily || addr == local.Addr()
		return coversAddr && e.Port() == local.Port()
	})
}

// OnPorts returns the endpoints that have one of the ports.
func (list Endpoints) OnPorts(ports []uint16) Endpoints {
	return slices.DeleteFunc(slices.Clone(list), func(e netip.AddrPort) bool {
		return !slices.Contains(ports, e.Port())
	})
}

// String returns text such as "192.0.2.25:25, port 587".
func (list Endpoints) String() string {
	texts := make([]string, len(list))
	for i, e := range list {
		texts[i] = e.String()
		if !e.Addr().IsValid() {
			texts[i] = fmt.Sprint("port ", e.Port())
		}
	}
	return strings.Join(texts, ", ")
}

// PublicListeners returns the addresses and ports of this host on which connections to the given listeners of the mail
// server arrive. Without a container, those are the listeners themselves. If port 25 is forwarded to a container's
// listener 172.18.0.2:2525, the result is port 25 on all addresses, because it is not known which one is forwarded.
func (set *Set) PublicListeners(inner Endpoints) Endpoints {
	public := slices.Clone(inner)
	for _, container := range set.members(servingMembers)[1:] { // the first member is the host
		for i, listener := range inner {
			port := cmp.Or(container.PublicPorts[listener.Port()], public[i].Port())
			public[i] = netip.AddrPortFrom(netip.Addr{}, port)
		}
	}
	return public
}
