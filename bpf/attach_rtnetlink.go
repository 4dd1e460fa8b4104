package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// retryDump repeats a netlink dump until it is consistent. If an object changes during a dump, others may be missing
// from it, which the kernel signals with NLM_F_DUMP_INTR. On a host that constantly starts and stops containers, one
// dump in fifty is affected.
func retryDump[T any](dump func() (T, error)) (T, error) {
	for range 20 {
		list, err := dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return list, err
		}
	}
	return dump()
}

// listLinks returns all network interfaces.
func listLinks() ([]netlink.Link, error) {
	links, err := retryDump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return links, nil
}

// dumpTimeout limits the wait for each part of a netlink dump.
var dumpTimeout = unix.Timeval{Sec: 10}

// netlinkDump requests an rtnetlink dump and calls f with the body of each message until f returns false. It is meant
// for dumps that may be very long, which package netlink would read to the end, allocating several objects per entry.
// It returns netlink.ErrDumpInterrupted if the dump is inconsistent.
//
// NETLINK_GET_STRICT_CHK (since Linux 4.20) makes the kernel apply the filter to routes instead of returning all.
func netlinkDump(request uint16, filter []byte, f func(body []byte) bool) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_GET_STRICT_CHK, 1),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &dumpTimeout)); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	req := binary.NativeEndian.AppendUint32(nil, uint32(unix.SizeofNlMsghdr+len(filter)))
	req = binary.NativeEndian.AppendUint16(req, request)
	req = binary.NativeEndian.AppendUint16(req, unix.NLM_F_REQUEST|unix.NLM_F_DUMP)
	// The sequence number and port ID can be 0, because this is the only request on the socket.
	req = append(req, make([]byte, 8)...)
	if err := unix.Sendto(fd, append(req, filter...), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return os.NewSyscallError("sendto", err)
	}
	interrupted := false
	for buf := make([]byte, 64<<10); ; {
		n, _, err := unix.Recvfrom(fd, buf, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return os.NewSyscallError("recvfrom", err)
		}
		done, err := forEachMessage(buf[:n], &interrupted, f)
		switch {
		case err != nil:
			return err
		case done && interrupted:
			return netlink.ErrDumpInterrupted
		case done:
			return nil
		}
	}
}

// forEachMessage calls f for each netlink message in a datagram. The result done is true if the dump has ended or f has
// returned false.
func forEachMessage(b []byte, interrupted *bool, f func(body []byte) bool) (done bool, err error) {
	for len(b) >= unix.SizeofNlMsghdr {
		size := int(binary.NativeEndian.Uint32(b))
		if size < unix.SizeofNlMsghdr || size > len(b) {
			return true, errors.New("netlink: truncated message")
		}
		kind := binary.NativeEndian.Uint16(b[4:])
		flags := binary.NativeEndian.Uint16(b[6:])
		body := b[unix.SizeofNlMsghdr:size]
		if flags&unix.NLM_F_DUMP_INTR != 0 {
			*interrupted = true
		}
		switch {
		case kind == unix.NLMSG_DONE || kind == unix.NLMSG_ERROR:
			if len(body) >= 4 {
				if errno := -int32(binary.NativeEndian.Uint32(body)); errno > 0 {
					return true, syscall.Errno(errno)
				}
			}
			return true, nil
		case !f(body):
			return true, nil
		}
		b = b[min((size+3)&^3, len(b)):]
	}
	return false, nil
}

// forEachAttr calls f for each netlink attribute in b, with the flag bits removed from the attribute type.
func forEachAttr(b []byte, f func(kind uint16, value []byte)) {
	for len(b) >= unix.SizeofRtAttr {
		size := int(binary.NativeEndian.Uint16(b))
		if size < unix.SizeofRtAttr || size > len(b) {
			return
		}
		f(binary.NativeEndian.Uint16(b[2:])&^(unix.NLA_F_NESTED|unix.NLA_F_NET_BYTEORDER), b[unix.SizeofRtAttr:size])
		b = b[min((size+3)&^3, len(b)):]
	}
}

func appendAttr(b []byte, kind uint16, value uint32) []byte {
	b = binary.NativeEndian.AppendUint16(b, 8)
	b = binary.NativeEndian.AppendUint16(b, kind)
	return binary.NativeEndian.AppendUint32(b, value)
}
