// Package rtnl reads rtnetlink dumps that may be very long, such as the routing table of a router. A dump is the
// kernel's reply to a request for all objects of a kind, with one message per object. Unlike package netlink, this
// package can stop early and does not decode the messages.
package rtnl

import (
	"cmp"
	"encoding/binary"
	"errors"
	"iter"
	"os"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Retry repeats a netlink dump until it is consistent. If an object changes during a dump, others may be missing
// from it, which the kernel signals with NLM_F_DUMP_INTR. On a host that constantly starts and stops containers, one
// dump in fifty is affected.
func Retry[T any](dump func() (T, error)) (T, error) {
	for range 20 {
		list, err := dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return list, err
		}
	}
	return dump()
}

// List returns the message bodies of a short dump, which it repeats until it is consistent. The request and each reply
// start with the same kind of header, so replies that are shorter than the filter are skipped.
func List(kind int, filter []byte) ([][]byte, error) {
	return Retry(func() (bodies [][]byte, err error) {
		err = Dump(kind, filter, func(body []byte) bool {
			if len(body) >= len(filter) {
				bodies = append(bodies, slices.Clone(body))
			}
			return true
		})
		return bodies, err
	})
}

// dumpTimeout limits the wait for each part of a netlink dump.
var dumpTimeout = unix.Timeval{Sec: 10}

// Dump requests a dump of the given kind, such as unix.RTM_GETROUTE, and calls f with the body of each message until f
// returns false. The filter is the body of the request. Dump returns netlink.ErrDumpInterrupted if the dump is
// inconsistent; see [Retry].
func Dump(kind int, filter []byte, f func(body []byte) bool) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)

	// NETLINK_GET_STRICT_CHK (since Linux 4.20) makes the kernel apply the filter to routes instead of returning all.
	errStrict := unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_GET_STRICT_CHK, 1)
	errTimeout := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &dumpTimeout)
	if err := errors.Join(errStrict, errTimeout); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}

	request := nl.NewNetlinkRequest(kind, unix.NLM_F_DUMP)
	request.AddRawData(filter)
	if err := unix.Sendto(fd, request.Serialize(), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return os.NewSyscallError("sendto", err)
	}
	return receive(fd, f)
}

// receive calls f for each message of a dump, until the dump ends or f returns false.
func receive(fd int, f func(body []byte) bool) error {
	var interrupted error
	buf := make([]byte, 64<<10)
	for {
		n, _, err := unix.Recvfrom(fd, buf, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return os.NewSyscallError("recvfrom", err)
		}

		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil {
			return errors.New("netlink: truncated message")
		}
		for _, m := range messages {
			if m.Header.Flags&unix.NLM_F_DUMP_INTR != 0 {
				interrupted = netlink.ErrDumpInterrupted
			}
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				return cmp.Or(parseErrno(m.Data), interrupted)
			}
			if !f(m.Data) {
				return interrupted
			}
		}
	}
}

// parseErrno returns the error that the last message of a dump reports, if any. Its body starts with 0 or a negative
// error number.
func parseErrno(body []byte) error {
	if len(body) < 4 {
		return nil
	}
	if errno := -int32(binary.NativeEndian.Uint32(body)); errno > 0 {
		return syscall.Errno(errno)
	}
	return nil
}

// Attrs yields the type, without its flag bits, and the value of each netlink attribute in attrs. An attribute consists
// of a 16-bit length, a 16-bit type, the value, and padding to a multiple of four bytes.
func Attrs(attrs []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		b := attrs
		for len(b) >= unix.SizeofRtAttr {
			size := int(binary.NativeEndian.Uint16(b))
			if size < unix.SizeofRtAttr || size > len(b) {
				return
			}

			kind := binary.NativeEndian.Uint16(b[2:]) &^ (unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
			if !yield(kind, b[unix.SizeofRtAttr:size]) {
				return
			}
			b = b[min((size+3)&^3, len(b)):]
		}
	}
}
