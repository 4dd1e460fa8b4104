//go:build linux

package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// These are the addresses of the standard topology. They are in documentation and benchmark ranges, because mxshield
// never blocks private addresses.
var (
	MX4         = netip.MustParseAddr("192.0.2.25")        // IPv4 address of the first mail host
	MX6         = netip.MustParseAddr("2001:db8:25::25")   // IPv6 address of the first mail host
	Router4     = netip.MustParseAddr("192.0.2.1")         // IPv4 default gateway of the mail hosts
	Router6     = netip.MustParseAddr("2001:db8:25::1")    // IPv6 default gateway of the mail hosts
	Legitimate4 = netip.MustParseAddr("203.0.113.10")      // IPv4 address of a legitimate sender
	Legitimate6 = netip.MustParseAddr("2001:db8:600d::10") // IPv6 address of a legitimate sender

	// These are the networks of attackers and legitimate senders. Clients in the namespace Topology.Net can bind to any
	// address in them.
	Attack4 = netip.MustParsePrefix("198.18.0.0/16")
	Attack6 = netip.MustParsePrefix("2001:db8:bad::/48")
	// Exim and Sendmail delay their greeting for clients in GreetDelay4, a subnet of the attackers' network.
	GreetDelay4 = netip.MustParsePrefix("198.18.77.0/24")
	Senders4    = netip.MustParsePrefix("203.0.113.0/24")
	Senders6    = netip.MustParsePrefix("2001:db8:600d::/48")
)

// Topology is the standard lab network. The mail hosts share one Ethernet segment, and a single network namespace acts
// as their router and as all clients.
//
// With two mail hosts, it looks like this:
//
//	mx1 (192.0.2.25) --+
//	                   +-- net (192.0.2.1), which also has all addresses of the clients
//	mx2 (192.0.2.26) --+
type Topology struct {
	// MX holds the mail hosts, named "mx" or "mx1", "mx2", and so on. Their addresses on eth0 count up from MX4 and
	// MX6.
	MX  []*Host
	Net *Host // namespace that acts as the router, the legitimate senders and the attackers
}

// StandardTopology creates a topology with a single mail host.
func (l *Lab) StandardTopology() (*Topology, error) { return l.Cluster(1) }

// Cluster creates a topology with n mail hosts (1 to 100). Host i, counted from 0, has the addresses MXAddr4(i) and
// MXAddr6(i) on eth0 and default routes through the router namespace, Topology.Net. A single mail host is connected to
// the router by a veth pair, and several share a bridge there.
func (l *Lab) Cluster(n int) (*Topology, error) {
	if n < 1 || n > 100 {
		return nil, fmt.Errorf("invalid cluster size %d: must be 1 to 100", n)
	}

	netHost, err := l.NewHost("net")
	if err != nil {
		return nil, err
	}
	top := &Topology{Net: netHost}

	for _, sysctl := range [][2]string{
		// IPv4 sockets can bind to any address of a local route (see AddLocalRoute), but IPv6 sockets also need this
		// setting.
		{"net/ipv6/ip_nonlocal_bind", "1"},
		// Allow more source ports and reuse them sooner, because the clients open thousands of short connections per
		// second.
		{"net/ipv4/ip_local_port_range", "1024 65535"},
		{"net/ipv4/tcp_tw_reuse", "1"},
	} {
		if err := netHost.Sysctl(sysctl[0], sysctl[1]); err != nil {
			return nil, err
		}
	}
	for _, p := range []netip.Prefix{Attack4, Attack6, Senders4, Senders6} {
		if err := netHost.AddLocalRoute(p); err != nil {
			return nil, err
		}
	}

	segment := "eth0"
	if n > 1 {
		segment = "br0"
		if err := netHost.addBridge(segment, nil); err != nil {
			return nil, fmt.Errorf("create bridge: %w", err)
		}
		if err := netHost.setLinkUp(segment); err != nil {
			return nil, err
		}
	}

	for i := range n {
		if err := l.addMX(top, i, n); err != nil {
			return nil, err
		}
	}
	return top, errors.Join(
		netHost.AddAddr(segment, netip.PrefixFrom(Router4, 24)),
		netHost.AddAddr(segment, netip.PrefixFrom(Router6, 64)))
}

// addMX adds mail host i of n to the topology.
func (l *Lab) addMX(t *Topology, i, n int) error {
	name := "mx"
	routerPort := "eth0"
	if n > 1 {
		name = fmt.Sprintf("mx%d", i+1)
		routerPort = fmt.Sprintf("mx%d", i+1)
	}

	mx, err := l.NewHost(name)
	if err != nil {
		return err
	}
	t.MX = append(t.MX, mx)

	if err := l.Link(mx, "eth0", t.Net, routerPort); err != nil {
		return err
	}
	if n > 1 {
		if err := t.Net.attachToBridge(routerPort, "br0"); err != nil {
			return fmt.Errorf("add interface to bridge: %w", err)
		}
	}

	err = errors.Join(
		mx.AddAddr("eth0", netip.PrefixFrom(MXAddr4(i), 24)),
		mx.AddAddr("eth0", netip.PrefixFrom(MXAddr6(i), 64)))
	if err != nil {
		return err
	}
	return errors.Join(
		mx.AddRoute("eth0", netip.MustParsePrefix("0.0.0.0/0"), Router4),
		mx.AddRoute("eth0", netip.MustParsePrefix("::/0"), Router6))
}

// MXAddr4 returns the IPv4 address of mail host i, counted from 0. The addresses start at MX4.
func MXAddr4(i int) netip.Addr { return addrAtOffset(MX4, i) }

// MXAddr6 returns the IPv6 address of mail host i, counted from 0. The addresses start at MX6.
func MXAddr6(i int) netip.Addr { return addrAtOffset(MX6, i) }

func addrAtOffset(a netip.Addr, i int) netip.Addr {
	for range i {
		a = a.Next()
	}
	return a
}

// Sources returns up to n attacker addresses from p, spread over as many networks as possible. For IPv4, it takes one
// address from each /24, then a second one from each, and so on. For IPv6, it takes ::1 of consecutive /64s.
//
// For 198.18.0.0/23, the addresses are 198.18.0.1, 198.18.1.1, 198.18.0.2, and so on.
func Sources(p netip.Prefix, n int) []netip.Addr {
	p = p.Masked()
	out := make([]netip.Addr, 0, n)

	if p.Addr().Is4() {
		first := binary.BigEndian.Uint32(p.Addr().AsSlice())
		networkCount := 1 << max(0, 24-p.Bits())
		for i := 0; len(out) < n; i++ {
			network := uint32(i % networkCount)
			host := uint32(i/networkCount) + 1
			var b [4]byte
			binary.BigEndian.PutUint32(b[:], first+network<<8+host)
			addr := netip.AddrFrom4(b)
			if host > 255 || !p.Contains(addr) {
				break
			}
			out = append(out, addr)
		}
		return out
	}

	b := p.Addr().As16()
	for i := range n {
		// Bytes 6 and 7 select the /64 within a /48.
		binary.BigEndian.PutUint16(b[6:], uint16(i))
		b[15] = 1
		addr := netip.AddrFrom16(b)
		if i < 1<<16 && p.Contains(addr) {
			out = append(out, addr)
		}
	}
	return out
}
