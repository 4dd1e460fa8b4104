package sessions

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Client is a host with an open connection to one of the ports.
type Client struct {
	Port     uint16
	Peer     netip.AddrPort
	SentData bool // the client has sent data
}

const (
	attrInfo = 2                   // INET_DIAG_INFO: struct tcp_info
	extInfo  = 1 << (attrInfo - 1) // bit in inet_diag_req.idiag_ext that requests struct tcp_info
)

// hasReceivedData reports whether a struct tcp_info shows that data was received. It requires more than one byte,
// because the kernel counts a FIN as one byte and every command of a mail protocol is longer.
func hasReceivedData(info *unix.TCPInfo) bool { return info.Bytes_received > 1 }

// parseTCPInfo decodes a struct tcp_info. The fields that an older kernel does not send are zero.
func parseTCPInfo(b []byte) (info unix.TCPInfo) {
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&info)), unsafe.Sizeof(info)), b)
	return info
}

// findAttribute returns the payload of the first netlink attribute of the given kind in b, or nil if there is none.
func findAttribute(b []byte, kind uint16) []byte {
	for len(b) >= unix.SizeofRtAttr {
		// An attribute begins with its size and its kind, of two bytes each. The size includes that header.
		size := int(binary.NativeEndian.Uint16(b))
		if size < unix.SizeofRtAttr || size > len(b) {
			return nil
		}
		if binary.NativeEndian.Uint16(b[2:])&^unix.NLA_F_NESTED == kind {
			return b[unix.SizeofRtAttr:size]
		}
		padded := (size + 3) &^ 3 // the next attribute is aligned to four bytes
		b = b[min(padded, len(b)):]
	}
	return nil
}
