package sessions

import (
	"errors"
	"math"
	"net/netip"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// This file reports connections when they end, as `ss --events` does. Unlike a dump, that includes connections which
// last only for a millisecond. While any socket is subscribed, the kernel builds a message for every TCP socket that it
// frees, so a subscription should exist only where it is needed.

// destroyGroups holds the netlink multicast groups in which the kernel announces the TCP sockets that it frees:
// SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY from linux/sock_diag.h.
var destroyGroups = []int{1, 3}

// An Ended describes a connection that has ended.
type Ended struct {
	Local         netip.AddrPort // in a container, the address inside it; the port is one of those being watched
	Peer          netip.Addr
	PeerPort      uint16
	PeerSentData  bool
	SentSegments  int    // see Session.SentSegments
	SentBytes     uint64 // data from the server, including retransmissions
	ReceivedBytes uint64 // data from the client; a FIN counts as one byte
	PeerSegments  int    // TCP segments with data from the client
}

// An EndWatcher reports the connections to some local ports that have ended. It is safe for concurrent use.
type EndWatcher struct {
	set    *Set // the network namespaces to watch
	ports  []uint16
	public bool // ports are those of this host, which may be forwarded to other ports in a container

	mu            sync.Mutex
	subscriptions map[*Namespace]*subscription // the nil key is the host's namespace
}

// A subscription receives the ended connections of one namespace.
type subscription struct {
	conn     *diagConn
	ports    []uint16
	canceled chan struct{}
}

// WatchEnds returns an EndWatcher for the ports, which in a container are its own ports and not the public ones.
func (set *Set) WatchEnds(ports []uint16) *EndWatcher {
	return &EndWatcher{set: set, ports: ports, subscriptions: map[*Namespace]*subscription{}}
}

// WatchPublicEnds is like WatchEnds, but takes and reports public ports.
func (set *Set) WatchPublicEnds(ports []uint16) *EndWatcher {
	w := set.WatchEnds(ports)
	w.public = true
	return w
}

// Read returns the connections that have ended since the last call, without waiting. If they did not fit into the
// socket's buffer, it returns the first ones. The first call only subscribes, as does the first after a container has
// started.
func (w *EndWatcher) Read() (list []Ended, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// End the subscriptions of containers that have stopped or changed their ports.
	members := w.set.members(servingMembers)
	for ns, sub := range w.subscriptions {
		isCurrent := func(m Container) bool { return m.Namespace == ns && slices.Equal(sub.ports, w.localPorts(&m)) }
		if !slices.ContainsFunc(members, isCurrent) {
			w.cancelLocked(ns)
		}
	}

	// Read the subscriptions of the others, and subscribe where there is none yet.
	for _, m := range members {
		sub := w.subscriptions[m.Namespace]
		if sub == nil {
			if !m.isClosed() {
				err = errors.Join(err, w.subscribeLocked(m.Namespace, w.localPorts(&m)))
			}
			continue
		}

		for _, ended := range sub.conn.readEnded() {
			if port, ok := m.PublicPorts[ended.Local.Port()]; ok && w.public {
				ended.Local = netip.AddrPortFrom(ended.Local.Addr(), port)
			}
			list = append(list, ended)
		}
	}
	return list, err
}

// localPorts returns the ports to watch in the namespace of m, in order.
func (w *EndWatcher) localPorts(m *Container) []uint16 {
	ports := w.ports
	if w.public {
		ports = m.innerPorts(ports)
	}
	return slices.Sorted(slices.Values(ports))
}

// Close ends the subscriptions.
func (w *EndWatcher) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ns := range w.subscriptions {
		w.cancelLocked(ns)
	}
}

// cancelLocked ends the subscription of a namespace, if it has one.
func (w *EndWatcher) cancelLocked(ns *Namespace) {
	if s := w.subscriptions[ns]; s != nil {
		s.conn.unsubscribe()
		close(s.canceled)
		delete(w.subscriptions, ns)
	}
}

// cancelOnClose ends the subscription s when its namespace is closed, because Namespace.Close waits for the socket.
func (w *EndWatcher) cancelOnClose(ns *Namespace, s *subscription) {
	select {
	case <-s.canceled:
	case <-ns.closed:
		w.mu.Lock()
		defer w.mu.Unlock()
		w.cancelLocked(ns)
	}
}

// subscribeLocked subscribes to the ends of the connections to the ports in a namespace.
func (w *EndWatcher) subscribeLocked(ns *Namespace, ports []uint16) error {
	c, err := ns.dial()
	if err != nil {
		return err
	}

	filter := localPortFilter(ports)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	err = unix.SetsockoptSockFprog(c.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)

	// A socket receives no multicast messages until it has a port ID. EINVAL means that it already has one.
	bindErr := unix.Bind(c.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
	if !errors.Is(bindErr, unix.EINVAL) {
		err = errors.Join(err, bindErr)
	}
	for _, group := range destroyGroups {
		err = errors.Join(err, unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, group))
	}
	if err != nil {
		c.unsubscribe()
		return os.NewSyscallError("subscribe to sock_diag", err)
	}

	s := &subscription{conn: c, ports: ports, canceled: make(chan struct{})}
	w.subscriptions[ns] = s
	if ns != nil {
		go w.cancelOnClose(ns, s)
	}
	return nil
}

// unsubscribe closes c. It first undoes the subscription, because the socket of a container returns to a pool.
func (c *diagConn) unsubscribe() {
	for _, group := range destroyGroups {
		_ = unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_DROP_MEMBERSHIP, group)
	}
	_ = unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	c.readEnded() // discard the queued messages
	c.close()
}

// localPortFilter returns a classic BPF socket filter that accepts a sock_diag message if its local port is one of
// ports. The filter loads the port, returns the whole message if it equals one of ports, and otherwise returns nothing.
func localPortFilter(ports []uint16) []unix.SockFilter {
	const localPortOffset = unix.SizeofNlMsghdr + offsetSockID
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: localPortOffset}}
	for _, port := range ports {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(port), Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32})
	}
	return append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K})
}

// maxEndedPerRead limits the messages that readEnded reads, so that it returns during a flood.
const maxEndedPerRead = 4096

// readEnded returns the connections in the queued messages. Each datagram holds one message.
func (c *diagConn) readEnded() (list []Ended) {
	var buf [2048]byte
	for range maxEndedPerRead {
		n, _, err := unix.Recvfrom(c.fd, buf[:], unix.MSG_DONTWAIT)
		if errors.Is(err, unix.ENOBUFS) || errors.Is(err, unix.EINTR) {
			continue // ENOBUFS means that messages were lost, but the queued ones can still be read
		}
		if err != nil {
			break // the queue is empty
		}

		var s socket
		body := buf[min(n, unix.SizeofNlMsghdr):n]
		if !s.parse(body) || s.remote.Port() == 0 { // a listening socket has no peer
			continue
		}

		info := parseTCPInfo(findAttribute(body[sizeofDiagMsg:], attrInfo))
		list = append(list, Ended{
			Local:         s.local,
			Peer:          s.remote.Addr(),
			PeerPort:      s.remote.Port(),
			PeerSentData:  hasReceivedData(&info),
			SentSegments:  parseSentSegments(&info),
			SentBytes:     info.Bytes_sent,
			ReceivedBytes: info.Bytes_received,
			PeerSegments:  int(info.Data_segs_in),
		})
	}
	return list
}
