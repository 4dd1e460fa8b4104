package sessions

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file is a small client of sock_diag(7), the netlink interface that ss(8) uses. It makes two requests: a dump,
// for which the kernel sends one message for each matching TCP socket, and SOCK_DESTROY, which resets one connection.

// These constants come from linux/sock_diag.h and linux/inet_diag.h. They are part of the kernel's stable ABI.
const (
	tcpDiagGetSock = 18 // TCPDIAG_GETSOCK, the only request type that covers both IPv4 and IPv6
	sockDestroy    = 21 // SOCK_DESTROY

	offsetSockID   = 4  // offset of struct inet_diag_sockid in inet_diag_req and inet_diag_msg
	sizeofSockID   = 48 // size of struct inet_diag_sockid
	sizeofReq      = 60 // size of struct inet_diag_req
	sizeofReqV2    = 56 // size of struct inet_diag_req_v2
	sizeofDiagMsg  = 72 // size of struct inet_diag_msg
	attrBytecode   = 1  // INET_DIAG_REQ_BYTECODE
	sizeofBytecode = 4  // size of struct inet_diag_bc_op
	opJump         = 1  // INET_DIAG_BC_JMP
	opSourceGE     = 2  // INET_DIAG_BC_S_GE
	opSourceLE     = 3  // INET_DIAG_BC_S_LE
)

// These bit masks select TCP states. Bit n stands for state n in the kernel's include/net/tcp_states.h.
const (
	stateEstablished = 1 << 1
	stateSynRecv     = 1<<3 | 1<<12 // the kernel reports TCP_SYN_RECV, but stores TCP_NEW_SYN_RECV
	stateCloseWait   = 1 << 8
	stateListen      = 1 << 10

	// In stateOpen, a local process has, or will have, a live connection.
	stateOpen = stateEstablished | stateSynRecv | stateCloseWait
	// stateShutDown holds FIN_WAIT1, LAST_ACK and CLOSING: the server has closed the connection, but its last replies
	// may not have arrived. Such a socket must not be destroyed, because kernels before 6.12 may then keep it forever.
	stateShutDown = 1<<4 | 1<<9 | 1<<11
)

// socket describes one TCP socket in a sock_diag dump.
type socket struct {
	family        uint8
	state         uint8          // TCP state
	local, remote netip.AddrPort // IPv4-mapped addresses are converted to IPv4
	id            ID
	receiveQueue  uint32 // unread bytes or, for a listening socket, the length of the accept queue
	sendQueue     uint32 // bytes that the peer has not acknowledged
	inode         uint32 // inode of the socket's file; 0 until a process accepts it

	namespace *Namespace // the socket's container, or nil
	netnsID   int        // see Container.NetnsID
	innerPort uint16     // local port in the container; local has the public port
}

// isShutDown reports whether the server has closed the connection; see stateShutDown.
func (s *socket) isShutDown() bool { return stateShutDown&(1<<s.state) != 0 }

// diagConn is a sock_diag netlink socket in the network namespace of the thread that opened it.
type diagConn struct {
	fd   int
	seq  uint32           // sequence number of the last request
	pool chan<- *diagConn // if set, close returns the socket to this pool
}

// responseTimeout guards against a kernel that does not reply. Normally it replies immediately.
const responseTimeout = 5 * time.Second

// dialDiag opens a sock_diag socket in the network namespace of the calling thread.
func dialDiag() (*diagConn, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, fmt.Errorf("cannot open a sock_diag socket: %w", err)
	}

	c := &diagConn{fd: fd}
	timeout := unix.NsecToTimeval(int64(responseTimeout))
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

func (c *diagConn) close() {
	if c.pool != nil {
		c.pool <- c
	} else {
		unix.Close(c.fd)
	}
}

// request sends one netlink request with the next sequence number, and passes each message of the response to the
// callback.
func (c *diagConn) request(typ, flags uint16, body []byte, each func([]byte)) error {
	c.seq++
	header := unix.NlMsghdr{
		Len:   uint32(unix.SizeofNlMsghdr + len(body)),
		Type:  typ,
		Flags: flags | unix.NLM_F_REQUEST,
		Seq:   c.seq,
	}
	b, _ := binary.Append(nil, binary.NativeEndian, &header) // cannot fail for a struct of fixed size
	err := unix.Sendto(c.fd, append(b, body...), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
	if err != nil {
		return err
	}
	return c.receive(each)
}

var errMalformedResponse = errors.New("malformed sock_diag response")

// receiveBufferPool holds the receive buffers, because clearing a new one takes as long as a small dump.
var receiveBufferPool = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// receive passes every message that responds to the last request to the callback, until the dump ends or an
// acknowledgement arrives.
func (c *diagConn) receive(each func([]byte)) error {
	buf := receiveBufferPool.Get().(*[64 << 10]byte)
	defer receiveBufferPool.Put(buf)

	for {
		n, _, err := unix.Recvfrom(c.fd, buf[:], 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}

		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil {
			return errMalformedResponse
		}
		for _, m := range messages {
			switch {
			case m.Header.Seq != c.seq: // a late response to an abandoned request
			case m.Header.Type == unix.NLMSG_DONE, m.Header.Type == unix.NLMSG_ERROR:
				return parseAck(m.Data)
			default:
				each(m.Data)
			}
		}
	}
}

// parseAck returns the error in a struct nlmsgerr or at the end of a dump, or nil if the request has succeeded. Both
// messages start with the negated error number.
func parseAck(b []byte) error {
	if len(b) < 4 {
		return errMalformedResponse
	}
	if code := int32(binary.NativeEndian.Uint32(b)); code != 0 {
		return unix.Errno(-code)
	}
	return nil
}

// dump passes every TCP socket that is in one of the states and has one of the local ports to the callback, with its
// raw netlink attributes. Unless only listeners are dumped, those include the struct tcp_info. The kernel filters by
// port and covers both IPv4 and IPv6 in one pass over its socket table.
func (c *diagConn) dump(states uint32, ports []uint16, each func(s *socket, attributes []byte)) error {
	// The request is a struct inet_diag_req: family, src_len, dst_len, ext, id, states, dbs. The kernel ignores the
	// family field for this request type.
	body := make([]byte, sizeofReq)
	if states != stateListen {
		body[3] = extInfo
	}
	binary.NativeEndian.PutUint32(body[offsetSockID+sizeofSockID:], states)

	// The port filter follows as a netlink attribute: size, kind, payload.
	code := portFilter(ports)
	body = binary.NativeEndian.AppendUint16(body, uint16(unix.SizeofRtAttr+len(code)))
	body = binary.NativeEndian.AppendUint16(body, attrBytecode)
	body = append(body, code...)

	// Read the whole response even after a malformed message, so that the socket can be used again.
	var s socket
	isMalformed := false
	err := c.request(tcpDiagGetSock, unix.NLM_F_DUMP, body, func(b []byte) {
		if !s.parse(b) {
			isMalformed = true
			return
		}
		each(&s, b[sizeofDiagMsg:])
	})
	if err == nil && isMalformed {
		err = errMalformedResponse
	}
	return err
}

// anyPort in a list of ports selects the sockets of all ports.
const anyPort = 0

// portFilter returns inet_diag bytecode that accepts a socket if its local port is one of ports. Each port p compiles
// to:
//
//	port >= p, else continue with the next port
//	port <= p, else continue with the next port
//	jump to the end, which accepts
//
// The last instruction jumps past the end, which rejects. The operand of a comparison is stored in the
// inet_diag_bc_op.no field of a second, otherwise empty instruction. Two comparisons are needed because only newer
// kernels have one for equality.
func portFilter(ports []uint16) []byte {
	const perPort = 5 * sizeofBytecode // bytecode size per port: two comparisons with their operands, and one jump
	total := len(ports)*perPort + sizeofBytecode

	// An instruction is a struct inet_diag_bc_op. yes and no are the numbers of bytes to advance if its test succeeds
	// and if it fails.
	var program []byte
	op := func(code byte, yes int, no uint16) {
		program = append(program, code, byte(yes))
		program = binary.NativeEndian.AppendUint16(program, no)
	}

	for _, p := range ports {
		last := p
		if p == anyPort {
			last = math.MaxUint16
		}
		op(opSourceGE, 2*sizeofBytecode, perPort)
		op(0, 0, p)
		op(opSourceLE, 2*sizeofBytecode, perPort-2*sizeofBytecode)
		op(0, 0, last)
		// A jump instruction always takes the offset in inet_diag_bc_op.no. Jumping to the end of the program accepts
		// the socket.
		op(opJump, sizeofBytecode, uint16(total-len(program)))
	}
	op(opJump, sizeofBytecode, 2*sizeofBytecode) // jumping 4 bytes past the end rejects the socket
	return program
}

// parse fills s from a struct inet_diag_msg, and reports whether that is complete and describes an IP socket. Its
// fields have these offsets:
//
//	 0  family, state, timer, retrans
//	 4  id: local port (0), remote port (2), local address (4), remote address (20), interface, cookie
//	52  expires
//	56  rqueue
//	60  wqueue
//	64  uid
//	68  inode
func (s *socket) parse(b []byte) bool {
	if len(b) < sizeofDiagMsg {
		return false
	}

	s.family = b[0]
	s.state = b[1]
	copy(s.id[:], b[offsetSockID:])
	s.receiveQueue = binary.NativeEndian.Uint32(b[56:])
	s.sendQueue = binary.NativeEndian.Uint32(b[60:])
	s.inode = binary.NativeEndian.Uint32(b[68:])

	addr := func(b []byte) netip.Addr {
		if s.family == unix.AF_INET {
			return netip.AddrFrom4([4]byte(b[:4]))
		}
		return netip.AddrFrom16([16]byte(b[:16])).Unmap()
	}
	s.local = netip.AddrPortFrom(addr(s.id[4:]), binary.BigEndian.Uint16(s.id[0:]))
	s.remote = netip.AddrPortFrom(addr(s.id[20:]), binary.BigEndian.Uint16(s.id[2:]))
	return s.family == unix.AF_INET || s.family == unix.AF_INET6
}

// destroy closes one connection: its process gets an error and its peer a TCP reset. The cookie in the socket ID
// ensures that this affects the dumped socket and not a later one with the same addresses.
func (c *diagConn) destroy(s *socket) error {
	// The request is a struct inet_diag_req_v2: family, protocol, ext, pad, states, id.
	body := make([]byte, 8, sizeofReqV2)
	body[0] = s.family
	body[1] = unix.IPPROTO_TCP
	binary.NativeEndian.PutUint32(body[4:], math.MaxUint32) // all states
	body = append(body, s.id[:]...)

	return c.request(sockDestroy, unix.NLM_F_ACK, body, func([]byte) {})
}
