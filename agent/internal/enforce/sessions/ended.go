package sessions

import (
	"errors"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// This file reports connections when they end, as `ss --events` does. Unlike a dump, that includes connections which
// last only for a millisecond. While any socket is subscribed, the kernel builds a message for every TCP socket that it
// frees, so a subscription should exist only where it is needed.

// destroyGroups holds SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY from linux/sock_diag.h.
var destroyGroups = []int{1, 3}

// An Ended describes a connection that has ended.
type Ended struct {
	Local        netip.AddrPort // in a container, the address and port inside it
	Peer         netip.Addr
	PeerSentData bool
	SentSegments int // see Session.SentSegments
}

// An EndWatcher reports the connections to some local ports that have ended. It is not safe for concurrent use.
type EndWatcher struct {
	set   *Set
	ports []uint16
	conns map[*Namespace]*diagConn
}

// WatchEnds returns an EndWatcher for the ports, which in a container are its own ports and not the public ones.
// Closing a Namespace waits for the next call to Read or Close.
func (set *Set) WatchEnds(ports []uint16) *EndWatcher {
	return &EndWatcher{set: set, ports: ports, conns: map[*Namespace]*diagConn{}}
}

// Read returns the connections that have ended since the last call, without waiting. If they did not fit into the
// socket's buffer, it returns the first ones.
func (w *EndWatcher) Read() (list []Ended, err error) {
	members := w.set.members(true)
	for ns, c := range w.conns {
		if ns.isClosed() || !slices.ContainsFunc(members, func(m Container) bool { return m.Namespace == ns }) {
			c.unsubscribe()
			delete(w.conns, ns)
		}
	}
	for _, m := range members {
		if c := w.conns[m.Namespace]; c != nil {
			list = c.appendEnded(list)
		} else if !m.isClosed() {
			err = errors.Join(err, w.subscribe(m.Namespace))
		}
	}
	return list, err
}

// Close ends the subscriptions.
func (w *EndWatcher) Close() {
	for _, c := range w.conns {
		c.unsubscribe()
	}
	clear(w.conns)
}

func (w *EndWatcher) subscribe(ns *Namespace) error {
	c, err := ns.dial()
	if err != nil {
		return err
	}
	filter := localPortFilter(w.ports)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	err = unix.SetsockoptSockFprog(c.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)
	// A socket receives no multicast messages until it has a port ID. EINVAL means that it already has one.
	if bindErr := unix.Bind(c.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); !errors.Is(bindErr, unix.EINVAL) {
		err = errors.Join(err, bindErr)
	}
	for _, group := range destroyGroups {
		err = errors.Join(err, unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, group))
	}
	if err != nil {
		c.unsubscribe()
		return os.NewSyscallError("subscribe to sock_diag", err)
	}
	w.conns[ns] = c
	return nil
}

// unsubscribe closes c. It first restores the socket, because that of a container is used again.
func (c *diagConn) unsubscribe() {
	for _, group := range destroyGroups {
		_ = unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_DROP_MEMBERSHIP, group)
	}
	_ = unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	c.appendEnded(nil)
	c.close()
}

// localPortFilter returns a socket filter that accepts a sock_diag message if its local port is one of ports.
func localPortFilter(ports []uint16) []unix.SockFilter {
	const localPortOffset = unix.SizeofNlMsghdr + 4
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: localPortOffset}}
	for _, port := range ports {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(port), Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)})
	}
	return append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K})
}

// maxEndedPerRead limits the messages that appendEnded reads, so that it returns during a flood.
const maxEndedPerRead = 4096

// appendEnded appends the connections in the queued messages to list. Each datagram holds one message.
func (c *diagConn) appendEnded(list []Ended) []Ended {
	var buf [2048]byte
	for range maxEndedPerRead {
		n, _, err := unix.Recvfrom(c.fd, buf[:], unix.MSG_DONTWAIT)
		if errors.Is(err, unix.ENOBUFS) || errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			break
		}
		var s socket
		body := buf[min(n, unix.SizeofNlMsghdr):n]
		if !s.parse(body) || s.remote.Port() == 0 { // a listening socket has no peer
			continue
		}
		info := findAttribute(body[sizeofDiagMsg:], attrInfo)
		segments, _ := parseSentSegments(info)
		list = append(list, Ended{Local: s.local, Peer: s.remote.Addr(), PeerSentData: hasReceivedData(info), SentSegments: segments})
	}
	return list
}

// isClosed reports whether Close has been called.
func (n *Namespace) isClosed() bool {
	if n == nil {
		return false
	}
	select {
	case <-n.closed:
		return true
	default:
		return false
	}
}

// PublicPorts returns the ports of this host on which connections to the given ports of the mail server arrive.
func (set *Set) PublicPorts(inner []uint16) []uint16 {
	public := slices.Clone(inner)
	for _, m := range set.members(true) {
		for i, port := range inner {
			if forwarded, ok := m.PublicPorts[port]; ok {
				public[i] = forwarded
			}
		}
	}
	return public
}
