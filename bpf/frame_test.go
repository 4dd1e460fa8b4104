package bpf

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// These are bits of the TCP flags.
const (
	tcpFIN = 0x01
	tcpSYN = 0x02
	tcpRST = 0x04
	tcpPSH = 0x08
	tcpACK = 0x10
	tcpECE = 0x40
	tcpCWR = 0x80
)

// These are the sizes of headers without options, in bytes.
const (
	ethHeaderLen  = 14
	vlanTagLen    = 4
	ipv4HeaderLen = 20
	ipv6HeaderLen = 40
	tcpHeaderLen  = 20
)

// These are the EtherTypes of VLAN tags.
const (
	tag8021Q  = 0x8100
	tag8021AD = 0x88a8
	tagQinQ   = 0x9100
)

// These are the flags of frame.frag. Its lower 13 bits are the fragment offset.
const (
	moreFragments = 0x2000
	dontFragment  = 0x4000
)

// Every frame has this TCP source port, and every VLAN tag has this ID.
const (
	frameSourcePort = 40000
	frameVLANID     = 42
)

// maxExtHeaders is the number of IPv6 extension headers that the programs skip to find the port.
const maxExtHeaders = 6

// These are IP protocol numbers.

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
	dst   string      // destination; defaults to an address of the mail host
	port  uint16      // TCP destination port
	tags  []uint16    // EtherTypes of the VLAN tags
	ihl   int         // IPv4 header length in words; default 5
	proto byte        // IP protocol; default TCP
	frag  uint16      // IPv4 flags and fragment offset
	flags byte        // TCP flags; default SYN
	exts  []extHeader // IPv6 extension headers
}

// extHeader describes an IPv6 extension header.
type extHeader struct {
	typ  byte
	size int    // header size in bytes
	frag uint16 // of a fragment header: the offset in bytes, plus 1 if more fragments follow
}

// destOptions returns a chain of n headers for destination options.
func destOptions(n int) []extHeader { return slices.Repeat([]extHeader{{typ: protoDestOpts}}, n) }

// bytes encodes the frame, from the Ethernet header to the TCP header.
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

	packet := []byte{
		2, 0, 0, 0, 0, 1, // destination MAC address
		2, 0, 0, 0, 0, 2, // source MAC address
	}
	for _, tag := range f.tags {
		packet = be.AppendUint16(packet, tag)
		packet = be.AppendUint16(packet, frameVLANID)
	}

	if src.Is4() {
		packet = be.AppendUint16(packet, unix.ETH_P_IP)
		packet = append(packet, f.ipv4Header(src, dst, tcpHeaderLen)...)
	} else {
		packet = be.AppendUint16(packet, unix.ETH_P_IPV6)
		packet = append(packet, f.ipv6Headers(src, dst, tcpHeaderLen)...)
	}
	return slices.Concat(packet, f.tcpHeader())
}

func (f frame) tcpHeader() []byte {
	tcp := make([]byte, tcpHeaderLen)
	binary.BigEndian.PutUint16(tcp, frameSourcePort)
	binary.BigEndian.PutUint16(tcp[2:], f.port)
	tcp[12] = tcpHeaderLen / 4 << 4 // header length in words
	tcp[13] = f.flags
	if f.flags == 0 {
		tcp[13] = tcpSYN
	}
	return tcp
}

func (f frame) ipv4Header(src, dst netip.Addr, payload int) []byte {
	ihl := max(f.ihl, 5)
	ip := make([]byte, ihl*4)
	ip[0] = 4<<4 | byte(ihl)                                    // version and header length
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)+payload)) // total length
	binary.BigEndian.PutUint16(ip[6:], f.frag)
	ip[8] = 64 // TTL
	ip[9] = f.proto
	copy(ip[12:], src.AsSlice())
	copy(ip[16:], dst.AsSlice())

	for i := ipv4HeaderLen; i < len(ip); i++ {
		ip[i] = 1 // the NOP option
	}
	nettest.SetIPv4Checksum(ip)
	return ip
}

// ipv6Headers returns the IPv6 header and the extension headers.
func (f frame) ipv6Headers(src, dst netip.Addr, payload int) []byte {
	be := binary.BigEndian

	// Build the chain from its end, because each header begins with the type of the next.
	var chain []byte
	next := f.proto
	for _, e := range slices.Backward(f.exts) {
		h := make([]byte, max(e.size, 8))
		h[0] = next
		switch e.typ {
		case protoFragment:
			be.PutUint16(h[2:], e.frag)
		case protoAH:
			h[1] = byte(len(h)/4 - 2) // length, as RFC 4302 encodes it
		default:
			h[1] = byte(len(h)/8 - 1) // length, as RFC 8200 encodes it
		}
		chain = append(h, chain...)
		next = e.typ
	}

	ip := make([]byte, ipv6HeaderLen)
	ip[0] = 6 << 4 // version
	ip[6] = next
	ip[7] = 64 // hop limit
	be.PutUint16(ip[4:], uint16(len(chain)+payload))
	copy(ip[8:], src.AsSlice())
	copy(ip[24:], dst.AsSlice())
	return append(ip, chain...)
}

// synPacket returns a SYN from src to port 25.
func synPacket(src string) []byte { return frame{src: src, port: 25}.bytes() }

// nthAddr returns the IPv4 address that is n addresses after first.
func nthAddr(first string, n int) netip.Addr {
	addr := netip.MustParseAddr(first).As4()
	number := binary.BigEndian.Uint32(addr[:]) + uint32(n)
	binary.BigEndian.PutUint32(addr[:], number)
	return netip.AddrFrom4(addr)
}

// nthNetwork returns the IPv4 network of the given length that is n such networks after the one at first.
func nthNetwork(first string, length, n int) netip.Prefix {
	size := 1 << (32 - length)
	return netip.PrefixFrom(nthAddr(first, n*size), length)
}
