package allowlist

import (
	"net/netip"
	"os"
	"slices"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/bpf"
)

// A Host holds the names and addresses by which a host is recognized in the DNS.
type Host struct {
	Names []string     // its host name, and its name in the cluster
	Addrs []netip.Addr // the addresses of its interfaces
}

// ThisHost returns the current names and addresses of this host. It omits those that it cannot read. cluster may be
// nil.
func ThisHost(cluster *config.Cluster) (h Host) {
	h.Addrs, _ = bpf.Addresses() // BaseRules reports the error
	if name, err := os.Hostname(); err == nil {
		h.Names = append(h.Names, resolve.NormalizeName(name))
	}
	if cluster != nil {
		h.Names = append(h.Names, cluster.Name) // the peers recognize this host by it
	}
	return h
}

var (
	// sharedAddresses is the range of RFC 6598, which carrier-grade NAT and some VPNs use.
	sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")
	// clatAddresses is the range of RFC 7335, from which a host in an IPv6-only network takes its IPv4 address.
	clatAddresses = netip.MustParsePrefix("192.0.0.0/29")
)

func isInternal(a netip.Addr) bool { return a.IsPrivate() || sharedAddresses.Contains(a) }

func isPublic(a netip.Addr) bool {
	return a.IsGlobalUnicast() && !isInternal(a) && !clatAddresses.Contains(a)
}

func (h Host) hasPublicIPv4() bool {
	return slices.ContainsFunc(h.Addrs, func(a netip.Addr) bool { return a.Is4() && isPublic(a) })
}

func (h Host) hasPrivateIPv4() bool {
	return slices.ContainsFunc(h.Addrs, func(a netip.Addr) bool { return a.Is4() && isInternal(a) })
}

// hasIPv6 reports whether the host has an IPv6 address that reaches beyond its link.
func (h Host) hasIPv6() bool {
	return slices.ContainsFunc(h.Addrs, func(a netip.Addr) bool { return a.Is6() && a.IsGlobalUnicast() })
}

// mayBeBehindNAT reports whether published can be the addresses of the host behind 1:1 NAT. They then differ from its
// public ones only in one further IPv4 address. Any other difference suggests a gateway that has the host's name.
func (h Host) mayBeBehindNAT(published []netip.Addr) bool {
	isUnpublished := func(a netip.Addr) bool { return isPublic(a) && !slices.Contains(published, a) }
	if !h.hasPrivateIPv4() || slices.ContainsFunc(h.Addrs, isUnpublished) {
		return false
	}

	isOwnIPv6 := func(a netip.Addr) bool { return a.Is6() && slices.Contains(h.Addrs, a) }
	others := slices.DeleteFunc(slices.Clone(published), isOwnIPv6)
	return len(others) == 1 && others[0].Is4() && isPublic(others[0])
}
