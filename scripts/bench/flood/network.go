//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file assigns the addresses of the simulated clients, and builds the network, in which each host is a namespace:
//
//	senders (legitimate clients) --- bots (also the router) --- mx (mail server and defense)
//
// The two client hosts each use whole prefixes as local addresses, so that they can connect from thousands of sources.

// All addresses are in reserved ranges that are not private, because mxshield never blocks private addresses.
var (
	bots4    = lab.Attack4
	bots6    = netip.MustParsePrefix("2001:db8:8000::/34")
	senders4 = netip.MustParsePrefix("198.19.0.0/18")
	senders6 = netip.MustParsePrefix("2001:db8:2000::/35")
	spoofed4 = netip.MustParsePrefix("240.0.0.0/5") // so large that hardly any source repeats
	spoofed6 = lab.Spoofed6

	// probeAddr tests a defense before the flood. It is neither a bot nor a legitimate sender.
	probeAddr = lab.Legitimate4
)

const maxSources = 60_000

// botAddr returns the source of the n-th attempt. Consecutive attempts come from different /24s or /48s.
func (f flood) botAddr(n int) netip.Addr {
	if f.IPv6 {
		// The low 14 bits of n select the /48 within the /34, and the others select the /64.
		b := bots6.Addr().As16()
		b[4] |= byte(n>>8) & 0x3f
		b[5] = byte(n)
		b[6] = byte(n >> 22)
		b[7] = byte(n >> 14)
		b[15] = 1
		return netip.AddrFrom16(b)
	}

	// The third byte changes fastest: x.x.0.1, x.x.1.1, ..., x.x.255.1, x.x.0.2.
	n %= f.Sources
	b := bots4.Addr().As4()
	b[2] = byte(n)
	b[3] = byte(1 + n/256)
	return netip.AddrFrom4(b)
}

// senderAddr returns the address of the n-th legitimate client, for n below 8,192. The clients are spread over 64 /24s,
// or have a /48 each. They use the bots' address family, because the MTA has an accept queue for each family.
func (f flood) senderAddr(n int) netip.Addr {
	if f.IPv6 {
		b := senders6.Addr().As16()
		b[4] += byte(n >> 8)
		b[5] = byte(n)
		b[15] = 1
		return netip.AddrFrom16(b)
	}

	b := senders4.Addr().As4()
	b[2] = byte(n % 64)
	b[3] = byte(1 + n/64)
	return netip.AddrFrom4(b)
}

// target returns the address and port under attack.
func (f flood) target() netip.AddrPort {
	if f.IPv6 {
		return netip.AddrPortFrom(lab.MX6, uint16(f.Port))
	}
	return netip.AddrPortFrom(lab.MX4, uint16(f.Port))
}

func (f flood) spoofedPrefix() netip.Prefix {
	if f.IPv6 {
		return spoofed6
	}
	return spoofed4
}

// A network is the lab's standard topology with a further host for the legitimate clients.
type network struct {
	mx      *lab.Host
	bots    *lab.Host // also the router
	senders *lab.Host
}

func newNetwork(l *lab.Lab) (*network, error) {
	top, err := l.StandardTopology()
	if err != nil {
		return nil, err
	}
	senders, err := l.NewHost("senders")
	if err != nil {
		return nil, err
	}
	n := &network{mx: top.MX[0], bots: top.Net, senders: senders}

	// Legitimate clients retransmit a SYN after 1, 3, 7 and 15 s. Bots keep the default, which since Linux 6.5 is
	// 1, 2, 3, 4, 5, 7, 11 and 19 s. Older kernels lack the setting.
	_ = senders.Sysctl("net/ipv4/tcp_syn_linear_timeouts", "0")
	return n, errors.Join(
		l.Link(senders, "eth0", n.bots, "senders"),
		n.routeToSenders("10.0.0.1/24", "0.0.0.0/0", senders4, spoofed4),
		n.routeToSenders("fd00::1/64", "::/0", senders6, spoofed6),
		n.bots.AddLocalRoute(bots6),
		n.bots.Sysctl("net/ipv4/ip_forward", "1"),
		n.bots.Sysctl("net/ipv6/conf/all/forwarding", "1"),
		senders.Sysctl("net/ipv6/ip_nonlocal_bind", "1"),
	)
}

// routeToSenders configures one address family on the link to the senders' host. That host also gets the replies to
// spoofed SYNs, and discards them. Without a route for them, the router would respond with ICMP errors, which remove
// the half-open connections from the mail host.
func (n *network) routeToSenders(routerAddr, defaultRoute string, senders, spoofed netip.Prefix) error {
	router := netip.MustParsePrefix(routerAddr)
	host := netip.PrefixFrom(router.Addr().Next(), router.Bits())
	return errors.Join(
		n.bots.AddAddr("senders", router),
		n.senders.AddAddr("eth0", host),
		n.senders.AddRoute("eth0", netip.MustParsePrefix(defaultRoute), router.Addr()),
		n.senders.AddLocalRoute(senders),
		n.bots.AddRoute("senders", senders, host.Addr()),
		n.bots.AddRoute("senders", spoofed, host.Addr()),
	)
}

// verifySpoofing checks that spoofed SYNs reach the mail host, and that no other packet follows from their sources.
func (n *network) verifySpoofing(ctx context.Context, f flood) error {
	capture, err := n.mx.Capture(f.target().Port())
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	sent, sendErr := n.bots.SendSpoofedSYNs(ctx, f.spoofedPrefix(), f.target(), 20)
	segments, captureErr := capture.Stop()
	if err := errors.Join(sendErr, captureErr); err != nil {
		return err
	}

	var syns, others int
	for _, s := range segments {
		switch {
		case !f.spoofedPrefix().Contains(s.From.Addr()): // not from a spoofed source
		case s.SYN:
			syns++
		default:
			others++
		}
	}
	if syns == 0 || others > 0 {
		return fmt.Errorf("of %d spoofed SYNs, %d arrived, followed by %d other packets", sent, syns, others)
	}
	return nil
}
