package sessions

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AcceptQueueLen returns the number of connections to the ports that no mail server process has accepted yet. It is
// cheap, because it dumps only the listening sockets.
func AcceptQueueLen(ports []uint16) (n int, err error) {
	c, err := dialDiag()
	if err != nil {
		return 0, err
	}
	defer c.close()
	err = c.dump(stateListen, ports, func(s *socket) { n += int(s.acceptQueueLen) })
	return n, err
}

// ID identifies a TCP connection. A later connection with the same addresses and ports has a different ID.
type ID [sizeofSockID]byte

// A Session is an open connection to the mail server.
type Session struct {
	ID
	Client
	Local          netip.Addr    // local address to which the client connected
	Accepted       bool          // a server process has accepted the connection; otherwise it is in the accept queue
	QueueTime      time.Duration // time spent in the accept queue; 0 once accepted
	IdleTime       time.Duration // time since the server's last reply; 0 if the client has sent data since
	SinceLastReply time.Duration // time since the server last sent data, or since the connection began

	socket socket
}

// List returns the open connections to the ports in the network namespace of the calling thread.
func List(ports []uint16) (list []Session, err error) {
	c, err := dialDiag()
	if err != nil {
		return nil, err
	}
	defer c.close()
	err = c.dumpWithExtensions(extInfo, stateEstablished|stateCloseWait, ports, func(s *socket, attributes []byte) {
		info := findAttribute(attributes, attrInfo)
		sent, silent := parseIdleTimes(info)
		queued := sent
		if s.inode != 0 {
			queued = 0
		}
		list = append(list, Session{
			ID:        s.id,
			Client:    Client{s.local.Port(), s.remote, hasReceivedData(info)},
			Local:     s.local.Addr(),
			Accepted:  s.inode != 0, // a connection in the accept queue has no inode yet
			QueueTime: queued, IdleTime: silent, SinceLastReply: sent, socket: *s,
		})
	})
	return list, err
}

// parseIdleTimes reads from a struct tcp_info how long ago this host last sent data, and how long the client has been
// idle since then. If no data was sent, the times count from the creation of the connection (see
// tcp_create_openreq_child in the kernel's net/ipv4/tcp_minisocks.c).
func parseIdleTimes(info []byte) (sent, silent time.Duration) {
	var i unix.TCPInfo
	if len(info) < int(unsafe.Offsetof(i.Data_segs_out))+4 { // tcpi_data_segs_out was added in Linux 4.6
		return 0, 0
	}
	field := func(at uintptr) uint32 { return binary.NativeEndian.Uint32(info[at:]) }
	sentAgo, receivedAgo := field(unsafe.Offsetof(i.Last_data_sent)), field(unsafe.Offsetof(i.Last_data_recv))
	sent = time.Duration(sentAgo) * time.Millisecond
	// Determine whether the server sent data last. The send and receive times can be equal, because the kernel's clock
	// ticks in steps of up to 10 ms and a mail server replies faster than that. In that case, compare the segment
	// counts: the server sends the greeting first, so it has sent more segments than the client if it has replied to
	// every command.
	last := sentAgo < receivedAgo || sentAgo == receivedAgo && field(unsafe.Offsetof(i.Data_segs_out)) > field(unsafe.Offsetof(i.Data_segs_in))
	if last {
		silent = sent
	}
	return sent, silent
}

// Close closes the sessions and returns how many it closed. Their processes get an error and their clients a TCP reset.
func Close(list []Session) (n int, err error) {
	if len(list) == 0 {
		return 0, nil
	}
	c, err := dialDiag()
	if err != nil {
		return 0, err
	}
	defer c.close()
	for i := range list {
		switch err := c.destroy(&list[i].socket); {
		case err == nil:
			n++
		case !errors.Is(err, unix.ENOENT): // ENOENT means that the session has already ended
			err, _ = classifyError(err)
			return n, err
		}
	}
	return n, nil
}

// destroyGroups selects the netlink multicast groups that report destroyed TCP sockets: SKNLGRP_INET_TCP_DESTROY and
// SKNLGRP_INET6_TCP_DESTROY in linux/sock_diag.h, available since Linux 4.3.
const destroyGroups = 1<<0 | 1<<2

// WatchEnded calls f for each connection to the ports that ends, until ctx is canceled. The kernel drops notifications
// if f is slow, so some connections may be missed.
func WatchEnded(ctx context.Context, ports []uint16, f func(id ID, peer netip.Addr)) error {
	c, err := dialDiag()
	if err != nil {
		return err
	}
	defer c.close()
	if err := unix.Bind(c.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: destroyGroups}); err != nil {
		return fmt.Errorf("cannot subscribe to connection close events: %w", err)
	}
	tv := unix.NsecToTimeval(int64(watchPollTimeout))
	if err := unix.SetsockoptTimeval(c.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv); err != nil {
		return err
	}
	buf := make([]byte, 16<<10)
	var s socket
	for ctx.Err() == nil {
		n, _, err := unix.Recvfrom(c.fd, buf, 0)
		switch {
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOBUFS):
			continue
		case err != nil:
			return fmt.Errorf("cannot read connection close events: %w", err)
		}
		if n >= unix.SizeofNlMsghdr && s.parse(buf[unix.SizeofNlMsghdr:n]) && slices.Contains(ports, s.local.Port()) {
			f(s.id, s.remote.Addr())
		}
	}
	return nil
}

// watchPollTimeout bounds how long WatchEnded keeps running after its context is canceled.
const watchPollTimeout = 200 * time.Millisecond
