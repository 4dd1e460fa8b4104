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
func (h *Host) NewSpoofer() (*Spoofer, error) {
	// IPPROTO_RAW implies IP_HDRINCL, so the caller supplies the IP header.
	fd, err := h.openSocket(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_RAW)
	if err != nil {
		return nil, fmt.Errorf("open a raw socket: %w", err)
	}
	return &Spoofer{fd}, nil
}

// Close closes the raw socket.
func (s *Spoofer) Close() error { return unix.Close(s.fd) }

// Send sends an IPv4 UDP datagram of at most 1400 bytes. The source address need not belong to the host.
func (s *Spoofer) Send(from, to netip.AddrPort, payload []byte) error {
	if !from.Addr().Is4() || !to.Addr().Is4() || len(payload) > 1400 {
		return errors.New("a spoofed datagram must be IPv4 and at most 1400 bytes")
	}

	const headerLen = 20 + 8 // IPv4 and UDP
	packet := make([]byte, headerLen, headerLen+len(payload))

	// The kernel fills in the length, ID and checksum of the IP header.
	packet[0] = 4<<4 | 5 // version and header length
	packet[8] = 64       // TTL
	packet[9] = unix.IPPROTO_UDP
	src := from.Addr().As4()
	dst := to.Addr().As4()
	copy(packet[12:], src[:])
	copy(packet[16:], dst[:])

	binary.BigEndian.PutUint16(packet[20:], from.Port())
	binary.BigEndian.PutUint16(packet[22:], to.Port())
	binary.BigEndian.PutUint16(packet[24:], uint16(8+len(payload))) // the UDP checksum is optional in IPv4

	for {
		err := unix.Sendto(s.fd, append(packet, payload...), 0, &unix.SockaddrInet4{Addr: dst})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
