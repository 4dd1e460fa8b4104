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

// maxConntrackEntries is the largest conntrack table that ForwardedClients reads, because each entry takes about 25
// microseconds. On a host with more connections, ForwardedClients finds no clients.
const maxConntrackEntries = 1 << 15

const tcpEstablished = 3 // TCP_CONNTRACK_ESTABLISHED in linux/netfilter/nf_conntrack_tcp.h

// ForwardedClients returns the clients of a mail server in a container, whose sockets are in another network namespace.
// It finds them in the conntrack table, as connections to one of the ports whose destination address this host
// translates (DNAT). Purely routed connections are not included. Conntrack does not show whether data was received, so
// ForwardedClients assumes that it was: a client that is connected at a random moment is seldom idle.
func ForwardedClients(ports []uint16) (list []Client, err error) {
	b, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_count")
	if err != nil {
		return nil, nil // without conntrack there is no address translation
	}
	if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err != nil || n == 0 || n > maxConntrackEntries {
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
