//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// linkQueueLength is the number of packets that a delayed link holds in each direction.
const linkQueueLength = 10_000

// LinkWithDelay connects a host, which owns an IPv4 prefix, to a router until ctx ends. The link has the round-trip
// time rtt. Not every kernel has netem, so each end is a TUN device, and this process delays the packets between them:
//
//	host -- TUN -- relayPackets -- TUN -- router
func LinkWithDelay(ctx context.Context, host, router *lab.Host, prefix netip.Prefix, rtt time.Duration) error {
	hostEnd, hostErr := openTUN(ctx, host, "eth0")
	routerEnd, routerErr := openTUN(ctx, router, host.Name())
	if err := errors.Join(hostErr, routerErr); err != nil {
		return fmt.Errorf("create a TUN device: %w", err)
	}
	go relayPackets(hostEnd, routerEnd, rtt/2)
	go relayPackets(routerEnd, hostEnd, rtt/2)

	routerAddr := netip.MustParsePrefix("10.9.0.1/24")
	hostAddr := netip.MustParsePrefix("10.9.0.2/24")
	return errors.Join(
		router.AddAddr(host.Name(), routerAddr),
		router.AddRoute(host.Name(), prefix, hostAddr.Addr()),
		host.AddAddr("eth0", hostAddr),
		host.AddRoute("eth0", netip.MustParsePrefix("0.0.0.0/0"), routerAddr.Addr()),
		host.AddLocalRoute(prefix),
	)
}

// openTUN creates a TUN device that exists until ctx ends.
func openTUN(ctx context.Context, h *lab.Host, name string) (*os.File, error) {
	device := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: name},
		Mode:       unix.IFF_TUN,
		Flags:      unix.IFF_NO_PI,
		Queues:     1,
		NonPersist: true,
	}
	if err := h.Do(func() error { return netlink.LinkAdd(device) }); err != nil {
		return nil, err
	}
	file := device.Fds[0]
	context.AfterFunc(ctx, func() { file.Close() })

	return file, h.Do(func() error {
		return errors.Join(netlink.LinkSetTxQLen(device, linkQueueLength), netlink.LinkSetUp(device))
	})
}

// relayPackets copies each packet after a delay, until from is closed.
func relayPackets(from, to *os.File, delay time.Duration) {
	type packet struct {
		data   []byte
		sendAt time.Time
	}

	inFlight := make(chan packet, linkQueueLength)
	defer close(inFlight)
	go func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.sendAt))
			_, _ = to.Write(p.data) // TCP retransmits a lost packet
		}
	}()

	const mtu = 1500
	buf := make([]byte, mtu)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		inFlight <- packet{slices.Clone(buf[:n]), time.Now().Add(delay)}
	}
}
