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

// Waiting returns how many connections to the ports wait in the queue of a listening socket, because no process of the mail
// server has taken them yet. It walks over the listening sockets only, which costs next to nothing.
func Waiting(ports []uint16) (n int, err error) {
	c, err := dial()
	if err != nil {
		return 0, err
	}
	defer c.close()
	err = c.dump(listening, ports, func(s *socket) { n += int(s.queue) })
	return n, err
}

// ID tells a connection from all others, also from later ones with the same addresses.
type ID [sizeofSockID]byte

// A Session is an open connection to the mail server.
type Session struct {
	ID
	Client
	Local    netip.Addr    // that the client has called
	Accepted bool          // by a process of the mail server; else it waits in the queue
	Queued   time.Duration // since the client connected, if it waits in the queue; else 0
	Silent   time.Duration // since the mail server spoke, if the client has not spoken since; else 0
	Answered time.Duration // since the mail server spoke last, or since the client connected if it never has

	socket socket
}

// Sessions returns the open connections to the ports, in the network namespace of the calling thread.
func Sessions(ports []uint16) (list []Session, err error) {
	c, err := dial()
	if err != nil {
		return nil, err
	}
	defer c.close()
	err = c.dumpExt(wantInfo, established|closeWait, ports, func(s *socket, attributes []byte) {
		info := attribute(attributes, attrInfo)
		sent, silent := quiet(info)
		queued := sent
		if s.inode != 0 {
			queued = 0
		}
		list = append(list, Session{
			ID:       s.id,
			Client:   Client{s.local.Port(), s.remote, spoke(info)},
			Local:    s.local.Addr(),
			Accepted: s.inode != 0, // a connection in the queue belongs to no file yet
			Queued:   queued, Silent: silent, Answered: sent, socket: *s,
		})
	})
	return list, err
}

// quiet reads from struct tcp_info when this host sent data last, and for how long the client owes an answer. A connection without data
// counts from its beginning (tcp_create_openreq_child in the kernel's net/ipv4/tcp_minisocks.c).
func quiet(info []byte) (sent, silent time.Duration) {
	var i unix.TCPInfo
	if len(info) < int(unsafe.Offsetof(i.Data_segs_out))+4 { // since Linux 4.6
		return 0, 0
	}
	field := func(at uintptr) uint32 { return binary.NativeEndian.Uint32(info[at:]) }
	sentAgo, receivedAgo := field(unsafe.Offsetof(i.Last_data_sent)), field(unsafe.Offsetof(i.Last_data_recv))
	sent = time.Duration(sentAgo) * time.Millisecond
	// Both times may be the same: the kernel's clock has steps of up to ten milliseconds, and a mail server is faster. It speaks first, so it
	// has sent more often than the client when it has answered everything.
	last := sentAgo < receivedAgo || sentAgo == receivedAgo && field(unsafe.Offsetof(i.Data_segs_out)) > field(unsafe.Offsetof(i.Data_segs_in))
	if last {
		silent = sent
	}
	return sent, silent
}

// End ends sessions: their processes see an error, their clients a reset. It returns how many it has ended.
func End(list []Session) (n int, err error) {
	if len(list) == 0 {
		return 0, nil
	}
	c, err := dial()
	if err != nil {
		return 0, err
	}
	defer c.close()
	for i := range list {
		switch err := c.destroy(&list[i].socket); {
		case err == nil:
			n++
		case !errors.Is(err, unix.ENOENT): // it has ended by itself
			err, _ = explain(err)
			return n, err
		}
	}
	return n, nil
}

// The kernel's groups for news of TCP sockets that end: SKNLGRP_INET_TCP_DESTROY and SKNLGRP_INET6_TCP_DESTROY in
// linux/sock_diag.h, since Linux 4.3.
const endedGroups = 1<<0 | 1<<2

// Ended calls f with each connection to the ports that ends, until ctx ends. While f is slow the kernel drops news, so the number
// is a lower bound.
func Ended(ctx context.Context, ports []uint16, f func(id ID, peer netip.Addr)) error {
	c, err := dial()
	if err != nil {
		return err
	}
	defer c.close()
	if err := unix.Bind(c.fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: endedGroups}); err != nil {
		return fmt.Errorf("ask the kernel for connections that end: %w", err)
	}
	tv := unix.NsecToTimeval(int64(endedPatience))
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
			return fmt.Errorf("read which connections end: %w", err)
		}
		if n >= unix.SizeofNlMsghdr && s.parse(buf[unix.SizeofNlMsghdr:n]) && slices.Contains(ports, s.local.Port()) {
			f(s.id, s.remote.Addr())
		}
	}
	return nil
}

// endedPatience is how long Ended goes on after ctx has ended.
const endedPatience = 200 * time.Millisecond
