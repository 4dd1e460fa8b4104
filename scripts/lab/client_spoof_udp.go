//go:build linux

package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Spoofer sends UDP datagrams with arbitrary source addresses.
type Spoofer struct{ fd int }

// NewSpoofer opens a Spoofer on the host. The caller must close it.
func (h *Host) NewSpoofer() (f *Spoofer, err error) {
	err = h.Do(func() error {
		// IPPROTO_RAW implies IP_HDRINCL, so the caller supplies the IP header.
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		f = &Spoofer{fd}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open a raw socket: %w", err)
	}
	return f, nil
}

// Close closes the raw socket.
func (f *Spoofer) Close() error { return unix.Close(f.fd) }

// Send sends an IPv4 UDP datagram of at most 1400 bytes. The source address need not belong to the host.
func (f *Spoofer) Send(from, to netip.AddrPort, payload []byte) error {
	if !from.Addr().Is4() || !to.Addr().Is4() || len(payload) > 1400 {
		return errors.New("a spoofed datagram must be IPv4 and at most 1400 bytes")
	}
	const head = 20 + 8
	b := make([]byte, head, head+len(payload))
	b[0], b[8], b[9] = 4<<4|5, 64, unix.IPPROTO_UDP // the kernel fills in the length, ID and checksum
	src := from.Addr().As4()
	dst := to.Addr().As4()
	copy(b[12:], src[:])
	copy(b[16:], dst[:])
	binary.BigEndian.PutUint16(b[20:], from.Port())
	binary.BigEndian.PutUint16(b[22:], to.Port())
	binary.BigEndian.PutUint16(b[24:], uint16(8+len(payload))) // the UDP checksum is optional in IPv4
	for {
		err := unix.Sendto(f.fd, append(b, payload...), 0, &unix.SockaddrInet4{Addr: dst})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
