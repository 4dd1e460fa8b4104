//go:build linux

package delivery

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	senderName   = "mail.example.net"
	formerDomain = "former.example" // its MX record still points to the site
)

// The sender's addresses are not private, because those are never blocked.
var (
	sender4 = netip.MustParsePrefix("198.51.100.2/24")
	sender6 = netip.MustParsePrefix("2001:db8:5e::2/64")
)

func (s Situation) senderAddr() netip.Addr {
	if s.IPv6 {
		return sender6.Addr()
	}
	return sender4.Addr()
}

func (s Situation) mxAddr(i int) netip.AddrPort {
	if s.IPv6 {
		return netip.AddrPortFrom(lab.MXAddr6(i), 25)
	}
	return netip.AddrPortFrom(lab.MXAddr4(i), 25)
}

func mxName(i int) string { return fmt.Sprintf("mx%d.example.org", i+1) }

// createNetwork creates the MX hosts and the sender's host, with a router between them.
func (r *rig) createNetwork() (err error) {
	mxCount := 1
	if r.TwoMX {
		mxCount = 2
	}
	r.topology, err = r.lab.Cluster(mxCount)
	if err != nil {
		return err
	}
	r.senderHost, err = r.lab.NewHost("sender")
	if err != nil {
		return err
	}

	router := r.topology.Net

	// addSubnet gives the sender the address in p, and a default route through the router, which takes the address
	// before it.
	addSubnet := func(p netip.Prefix) error {
		gateway := p.Addr().Prev()
		return errors.Join(
			router.AddAddr("sender", netip.PrefixFrom(gateway, p.Bits())),
			r.senderHost.AddAddr("eth0", p),
			r.senderHost.AddRoute("eth0", netip.PrefixFrom(gateway, 0).Masked(), gateway),
		)
	}
	return errors.Join(
		r.lab.Link(r.senderHost, "eth0", router, "sender"),
		addSubnet(sender4),
		addSubnet(sender6),
		router.Sysctl("net/ipv4/ip_forward", "1"),
		router.Sysctl("net/ipv6/conf/all/forwarding", "1"),
	)
}

// serveDNS serves the MX records and the senders' forward-confirmed names on the router, until ctx ends.
func (r *rig) serveDNS(ctx context.Context) error {
	addrType := "A"
	if r.IPv6 {
		addrType = "AAAA"
	}

	zone := ""
	if !r.Nameless {
		zone = harness.VerifiedName(r.senderAddr(), senderName)
	}
	for i := range r.topology.MX {
		zone += fmt.Sprintf("example.org MX %d %s\n%[2]s %s %s\n", 10*(i+1), mxName(i), addrType, r.mxAddr(i).Addr())
	}
	zone += fmt.Sprintf("%s MX 10 %s\n", formerDomain, mxName(0))
	for n := range r.Backlog.Senders {
		zone += harness.VerifiedName(harness.QueueAddr(n), harness.QueueName(n))
	}
	return harness.ServeZone(ctx, r.topology.Net, zone)
}
