package mtaconf

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file finds the IP addresses of a listener that the mail server's configuration gives by name, as in Postfix's
// "inet_interfaces = mx.example.org" or OpenSMTPD's "listen on eth0".
//
// A result may be a wildcard. The zero Addr stands for all addresses of this host, and 0.0.0.0 or :: for all addresses
// of one family.

const lookupTimeout = 5 * time.Second

var errUnknownAddrs = errors.New("the addresses cannot be looked up")

// listenAddrs returns the addresses on which a server that listens on host can be reached from other hosts. The host is
// an IP address, a host name, the name of an interface, or "all", for which the result is the zero Addr.
func (o *DiscoverOptions) listenAddrs(ctx context.Context, host string) ([]netip.Addr, error) {
	if strings.EqualFold(host, "all") {
		return []netip.Addr{{}}, nil
	}
	if strings.EqualFold(host, "localhost") || strings.EqualFold(host, "loopback-only") {
		return nil, nil
	}
	if addr, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return reachableAddrs([]netip.Addr{addr}), nil
	}

	// The host is a name.
	if o.Container != nil || o.NoLookups {
		return nil, errUnknownAddrs
	}
	addrs, err := o.hostNetwork().lookUp(ctx, host)
	return reachableAddrs(addrs), err
}

// withoutAddrs returns addrs, a result of listenAddrs, without those in remove. An address cannot be removed from a
// wildcard, so it first replaces each wildcard with the addresses of this host.
func (o *DiscoverOptions) withoutAddrs(addrs, remove []netip.Addr) (rest []netip.Addr, err error) {
	for _, addr := range addrs {
		if !isWildcard(addr) {
			rest = append(rest, addr)
			continue
		}
		if o.Container != nil {
			return nil, errUnknownAddrs
		}

		ownAddrs, err := o.hostNetwork().allAddrs()
		if err != nil {
			return nil, err
		}
		for _, own := range reachableAddrs(ownAddrs) {
			coversBothFamilies := !addr.IsValid()
			if coversBothFamilies || addr.Is4() == own.Is4() {
				rest = append(rest, own)
			}
		}
	}
	return slices.DeleteFunc(rest, func(own netip.Addr) bool { return slices.Contains(remove, own) }), nil
}

func isWildcard(a netip.Addr) bool { return !a.IsValid() || a.IsUnspecified() }

// reachableAddrs returns the addresses in order, without the loopback and link-local ones.
func reachableAddrs(addrs []netip.Addr) (list []netip.Addr) {
	for _, a := range addrs {
		if !a.IsLoopback() && !a.IsLinkLocalUnicast() {
			list = append(list, a.Unmap())
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// A hostNetwork knows the names and addresses of this host. Tests replace it.
type hostNetwork interface {
	lookUp(ctx context.Context, name string) ([]netip.Addr, error) // name is that of an interface or a host
	allAddrs() ([]netip.Addr, error)
}

func (o *DiscoverOptions) hostNetwork() hostNetwork {
	if o.network == nil {
		return systemNetwork{}
	}
	return o.network
}

// systemNetwork uses the system's resolver and /etc/hosts, as the mail server does, and not the agent's resolver.
type systemNetwork struct{}

func (systemNetwork) lookUp(ctx context.Context, name string) ([]netip.Addr, error) {
	if device, err := net.InterfaceByName(name); err == nil {
		return parseInterfaceAddrs(device.Addrs())
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
}

func (systemNetwork) allAddrs() ([]netip.Addr, error) {
	return parseInterfaceAddrs(net.InterfaceAddrs())
}

// parseInterfaceAddrs converts the results of net.InterfaceAddrs or net.Interface.Addrs.
func parseInterfaceAddrs(list []net.Addr, err error) ([]netip.Addr, error) {
	var addrs []netip.Addr
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs, err
}

// portNames maps the mail service names in /etc/services to their ports.
var portNames = map[string]uint16{"smtp": 25, "submission": 587, "smtps": 465, "submissions": 465, "urd": 465}

// servicePort returns the port of an inet service, whose name has the form [ADDRESS:]PORT.
func servicePort(service string) (port uint16, ok bool) {
	name := service[strings.LastIndex(service, ":")+1:]
	if p, err := strconv.ParseUint(name, 10, 16); err == nil {
		return uint16(p), true
	}
	port, ok = portNames[name]
	return port, ok
}
