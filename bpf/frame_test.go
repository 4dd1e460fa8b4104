package bpf

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

const tcpSYN, tcpACK, tcpRST, tcpFIN = 2, 16, 4, 1

const (
	protoHopByHop = 0
	protoICMP     = 1
	protoTCP      = 6
	protoUDP      = 17
	protoRouting  = 43
	protoFragment = 44
	protoESP      = 50
	protoAH       = 51
	protoDestOpts = 60
)

// frame describes a well-formed test packet.
type frame struct {
	src   string
	dst   string // destination; defaults to an address of the mail host
	port  uint16
	tags  []uint16    // EtherTypes of the VLAN tags
	ihl   int         // IPv4 header length in words; default 5
	proto byte        // IP protocol; default TCP
	frag  uint16      // IPv4 flags and fragment offset
	flags byte        // TCP flags; default SYN
	exts  []extHeader // IPv6 extension headers
}

type extHeader struct {
	typ  byte
	size int // header size in bytes
	frag uint16
}

// destOptions returns a chain of n headers for destination options.
func destOptions(n int) []extHeader { return slices.Repeat([]extHeader{{typ: protoDestOpts}}, n) }

func (f frame) bytes() []byte {
	be := binary.BigEndian
	src := netip.MustParseAddr(f.src)
	if f.proto == 0 {
		f.proto = protoTCP
	}
	if f.dst == "" {
		f.dst = "198.18.255.1"
		if src.Is6() {
			f.dst = "2001:db8:ffff::25"
		}
	}
	dst := netip.MustParseAddr(f.dst)

	b := []byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2}
	for _, tag := range f.tags {
		b = be.AppendUint16(b, tag)
		b = be.AppendUint16(b, 42)
	}

	l4 := make([]byte, 20)
	be.PutUint16(l4, 40000)
	be.PutUint16(l4[2:], f.port)
	l4[12] = 5 << 4 // header length
	l4[13] = f.flags
	if f.flags == 0 {
		l4[13] = tcpSYN
	}

	if src.Is4() {
		return slices.Concat(be.AppendUint16(b, unix.ETH_P_IP), f.ipv4Header(src, dst, len(l4)), l4)
	}
	return slices.Concat(be.AppendUint16(b, unix.ETH_P_IPV6), f.ipv6Headers(src, dst, len(l4)), l4)
}

func (f frame) ipv4Header(src, dst netip.Addr, payload int) []byte {
	ihl := max(f.ihl, 5)
	ip := make([]byte, ihl*4)
	ip[0] = 4<<4 | byte(ihl)
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)+payload))
	binary.BigEndian.PutUint16(ip[6:], f.frag)
	ip[8] = 64 // TTL
	ip[9] = f.proto
	copy(ip[12:], src.AsSlice())
	copy(ip[16:], dst.AsSlice())

	for i := 20; i < len(ip); i++ {
		ip[i] = 1 // the NOP option
	}
	nettest.SetIPv4Checksum(ip)
	return ip
}

// ipv6Headers returns the IPv6 header and the extension headers.
func (f frame) ipv6Headers(src, dst netip.Addr, payload int) []byte {
	be := binary.BigEndian

	var chain []byte
	next := f.proto
	for _, e := range slices.Backward(f.exts) {
		h := make([]byte, max(e.size, 8))
		h[0] = next
		switch e.typ {
		case protoFragment:
			be.PutUint16(h[2:], e.frag)
		case protoAH:
			h[1] = byte(len(h)/4 - 2)
		default:
			h[1] = byte(len(h)/8 - 1)
		}
		chain = append(h, chain...)
		next = e.typ
	}

	ip := make([]byte, 40)
	ip[0] = 6 << 4
	ip[6] = next
	ip[7] = 64 // hop limit
	be.PutUint16(ip[4:], uint16(len(chain)+payload))
	copy(ip[8:], src.AsSlice())
	copy(ip[24:], dst.AsSlice())
	return append(ip, chain...)
}

func synPacket(src string) []byte { return frame{src: src, port: 25}.bytes() }
