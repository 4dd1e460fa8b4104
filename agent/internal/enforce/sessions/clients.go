package sessions

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Client is a host with an open connection to one of the ports.
type Client struct {
	Port  uint16
	Peer  netip.AddrPort
	Spoke bool // it has sent data
}

// Clients returns the clients with an open connection to one of the ports, in the network namespace of the calling thread.
func Clients(ports []uint16) (list []Client, err error) {
	c, err := dial()
	if err != nil {
		return nil, err
	}
	defer c.close()
	err = c.dumpExt(wantInfo, established|closeWait, ports, func(s *socket, attributes []byte) {
		list = append(list, Client{s.local.Port(), s.remote, spoke(attribute(attributes, attrInfo))})
	})
	return list, err
}

const (
	attrInfo = 2                   // INET_DIAG_INFO: struct tcp_info
	wantInfo = 1 << (attrInfo - 1) // in inet_diag_req.idiag_ext
)

// spoke reports whether data was received, from struct tcp_info. That counts a FIN as one byte, and every command of a mail
// protocol is longer.
func spoke(info []byte) bool {
	const at = int(unsafe.Offsetof(unix.TCPInfo{}.Bytes_received))
	return len(info) >= at+8 && binary.NativeEndian.Uint64(info[at:]) > 1
}

// attribute returns the first attribute of a kind in b, which is a list of attributes. It returns nil if there is none.
func attribute(b []byte, kind uint16) []byte {
	for len(b) >= unix.SizeofRtAttr {
		size := int(binary.NativeEndian.Uint16(b))
		if size < unix.SizeofRtAttr || size > len(b) {
			return nil
		}
		if binary.NativeEndian.Uint16(b[2:]) == kind {
			return b[unix.SizeofRtAttr:size]
		}
		b = b[min((size+3)&^3, len(b)):]
	}
	return nil
}
