package sessions

import (
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// This file finds the connections that this host forwards to a container with destination NAT. Their sockets are in
// another network namespace, but the kernel's connection tracking table (conntrack) has both directions of each:
//
//	original (Forward)   198.51.100.7:40000 -> 192.0.2.25:25     as the client sees it
//	reply (Reverse)      172.18.0.2:2525 -> 198.51.100.7:40000   as the container sees it

// maxConntrackEntries is the largest conntrack table that is read, because each entry takes about 25 microseconds. On a
// host with more connections, no forwarded connections are found.
const maxConntrackEntries = 1 << 15

// These states are from enum tcp_conntrack in linux/netfilter/nf_conntrack_tcp.h. The states between them are those of
// a connection that is being closed.
const (
	tcpEstablished = 3
	tcpTimeWait    = 7
)

// ForwardedClients returns the clients of a mail server in a container, whose sockets are in another network namespace.
// Conntrack does not show whether data was received, so ForwardedClients assumes that it was: a client that is
// connected at a random moment is seldom idle.
func ForwardedClients(ports []uint16) ([]Client, error) {
	return forwardedClients(ports, tcpEstablished)
}

// RecentForwardedClients is like ForwardedClients, but includes the connections that were closed without a reset.
// Conntrack keeps them for two minutes by default.
func RecentForwardedClients(ports []uint16) ([]Client, error) {
	return forwardedClients(ports, tcpTimeWait)
}

// forwardedClients returns the clients of the forwarded connections in the states from tcpEstablished to lastState.
func forwardedClients(ports []uint16, lastState uint8) (list []Client, err error) {
	err = forEachForwardedFlow(ports, func(flow *netlink.ConntrackFlow) {
		tcp, isTCP := flow.ProtoInfo.(*netlink.ProtoInfoTCP)
		if !isTCP || tcp.State < tcpEstablished || tcp.State > lastState {
			return
		}
		if addr, ok := netip.AddrFromSlice(flow.Forward.SrcIP); ok {
			peer := netip.AddrPortFrom(addr.Unmap(), flow.Forward.SrcPort)
			list = append(list, Client{Port: flow.Forward.DstPort, Peer: peer, SentData: true})
		}
	})
	return list, err
}

// ForwardingTargets returns the destinations to which this host has recently forwarded connections, each with the port
// to which the client connected. It ignores private clients, such as a pod that connects to a Kubernetes service.
func ForwardingTargets(ports []uint16) (map[netip.AddrPort]uint16, error) {
	targets := map[netip.AddrPort]uint16{}
	err := forEachForwardedFlow(ports, func(flow *netlink.ConntrackFlow) {
		client, _ := netip.AddrFromSlice(flow.Forward.SrcIP)
		target, ok := netip.AddrFromSlice(flow.Reverse.SrcIP)
		if ok && IsPublic(client) {
			targets[netip.AddrPortFrom(target.Unmap(), flow.Reverse.SrcPort)] = flow.Forward.DstPort
		}
	})
	return targets, err
}

var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10") // RFC 6598

// IsPublic reports whether a is outside the private and shared ranges, which container networks use.
func IsPublic(a netip.Addr) bool { return !a.IsPrivate() && !sharedAddressSpace.Contains(a.Unmap()) }

// forEachForwardedFlow calls visit for each TCP connection to one of the ports whose destination address this host
// translates (DNAT). Purely routed connections are not included.
func forEachForwardedFlow(ports []uint16, visit func(*netlink.ConntrackFlow)) error {
	b, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_count")
	if err != nil {
		return nil // without conntrack there is no address translation
	}
	count, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return err
	}
	if count == 0 || count > maxConntrackEntries {
		return nil
	}

	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, family)
		if err != nil {
			return err
		}
		for _, flow := range flows {
			isToPorts := flow.Forward.Protocol == unix.IPPROTO_TCP && slices.Contains(ports, flow.Forward.DstPort)
			if isToPorts && !flow.Forward.DstIP.Equal(flow.Reverse.SrcIP) {
				visit(flow)
			}
		}
	}
	return nil
}

// PublicAddr returns the local address to which the client connected. For a session in a container, it differs from
// Local, and is looked up in this host's conntrack table.
func (s *Session) PublicAddr() netip.Addr {
	if s.socket.namespace == nil {
		return s.Local
	}

	// Ask for the entry whose reply direction leads from the socket to the client.
	family := uint8(unix.AF_INET)
	src := nl.CTA_IP_V4_SRC
	dst := nl.CTA_IP_V4_DST
	if s.Local.Is6() {
		family = unix.AF_INET6
		src = nl.CTA_IP_V6_SRC
		dst = nl.CTA_IP_V6_DST
	}

	tuple := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_REPLY, nil)
	addrs := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	addrs.AddRtAttr(src, s.Local.AsSlice())
	addrs.AddRtAttr(dst, s.Peer.Addr().AsSlice())
	ports := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{unix.IPPROTO_TCP})
	ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, nl.BEUint16Attr(s.socket.innerPort))
	ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, nl.BEUint16Attr(s.Peer.Port()))

	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_ACK)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: family, Version: nl.NFNETLINK_V0})
	request.AddData(tuple)
	replies, err := request.Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil || len(replies) == 0 || len(replies[0]) < nl.SizeofNfgenmsg {
		return s.Local // the connection is not tracked, so it is not translated either
	}

	// The destination of the entry's original direction is the public one.
	original := findAttribute(replies[0][nl.SizeofNfgenmsg:], nl.CTA_TUPLE_ORIG)
	originalAddrs := findAttribute(original, nl.CTA_TUPLE_IP)
	public, ok := netip.AddrFromSlice(findAttribute(originalAddrs, uint16(dst)))
	if !ok {
		return s.Local
	}
	return public
}
