package sessions

import (
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// maxTracked is how many connections Forwarded reads at most, because one takes some 25 microseconds. The bad case: a host with
// more connections finds nobody.
const maxTracked = 1 << 15

const tcpEstablished = 3 // TCP_CONNTRACK_ESTABLISHED in linux/netfilter/nf_conntrack_tcp.h

// Forwarded returns the clients of a mail server in a container, whose connections are in another network namespace. These are
// the clients that are connected to one of the ports of an address that this host translates to another one. The kernel's
// connection tracking does not show whether data was received. But a client that is connected at a random moment is seldom
// idle. A host that only routes translates no addresses.
func Forwarded(ports []uint16) (list []Client, err error) {
	b, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_count")
	if err != nil {
		return nil, nil // nothing is tracked, so no address is translated
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err != nil || n == 0 || n > maxTracked {
		return nil, err
	}
	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, family)
		if err != nil {
			return nil, err
		}
		for _, f := range flows {
			tcp, ok := f.ProtoInfo.(*netlink.ProtoInfoTCP)
			if !ok || tcp.State != tcpEstablished || !slices.Contains(ports, f.Forward.DstPort) || f.Forward.DstIP.Equal(f.Reverse.SrcIP) {
				continue
			}
			if a, ok := netip.AddrFromSlice(f.Forward.SrcIP); ok {
				list = append(list, Client{f.Forward.DstPort, netip.AddrPortFrom(a.Unmap(), f.Forward.SrcPort), true})
			}
		}
	}
	return list, nil
}
