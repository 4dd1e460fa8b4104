//go:build linux

package e2e

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file sends SYNs to the mail host on a raw socket. They can have any source, and are never retransmitted.

// The lengths of the headers of a SYN without options, and the offsets of two fields in its packet.
const (
	ipHeaderLen  = 20
	tcpHeaderLen = 20

	sourceAddrOffset  = 12
	tcpChecksumOffset = ipHeaderLen + 16
)

// newSYN returns an IPv4 packet with a SYN to mxAddr. Its TCP checksum is not set, so the mail host does not respond.
func newSYN(from netip.Addr, fromPort uint16, seq uint32) []byte {
	packet := make([]byte, ipHeaderLen+tcpHeaderLen)
	ip, tcp := packet[:ipHeaderLen], packet[ipHeaderLen:]

	// The kernel fills in the total length and the checksum.
	ip[0] = 4<<4 | 5 // version and header length
	ip[8] = 64       // TTL
	ip[9] = unix.IPPROTO_TCP
	copy(ip[sourceAddrOffset:], from.AsSlice())
	copy(ip[sourceAddrOffset+4:], mxAddr.Addr().AsSlice())

	binary.BigEndian.PutUint16(tcp[0:], fromPort)
	binary.BigEndian.PutUint16(tcp[2:], mxAddr.Port())
	binary.BigEndian.PutUint32(tcp[4:], seq)
	tcp[12] = 5 << 4                            // header length
	tcp[13] = 0x02                              // SYN
	binary.BigEndian.PutUint16(tcp[14:], 64240) // window
	return packet
}

// withChecksum sets the TCP checksum of a packet from newSYN, and returns the packet.
func withChecksum(packet []byte) []byte {
	// The pseudo-header has the protocol, the TCP length and the addresses, which precede the segment in the packet.
	sum := uint32(unix.IPPROTO_TCP + tcpHeaderLen)
	for i := sourceAddrOffset; i < len(packet); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(packet[i:]))
	}

	// Add the carries, as one's complement arithmetic requires.
	sum = sum>>16 + sum&0xffff
	sum += sum >> 16

	binary.BigEndian.PutUint16(packet[tcpChecksumOffset:], ^uint16(sum))
	return packet
}

// sendRawPackets sends n packets from a host to the mail host. The function packet returns the i-th of them.
func sendRawPackets(from *lab.Host, n int, packet func(i int) []byte) error {
	return from.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)

		for i := range n {
			if err := sendWithRetries(fd, packet(i)); err != nil {
				return err
			}
		}
		return nil
	})
}

// sendWithRetries sends a packet, and tries again while the kernel has no buffer or the call is interrupted.
func sendWithRetries(fd int, packet []byte) error {
	to := &unix.SockaddrInet4{Addr: mxAddr.Addr().As4()}
	for {
		err := unix.Sendto(fd, packet, 0, to)
		if !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.EINTR) {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}
