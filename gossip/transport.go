package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/lib/door"
)

const (
	// The initiator of a stream must send its frame header within headerTimeout, and the rest within frameTimeout.
	headerTimeout = 3 * time.Second
	frameTimeout  = 15 * time.Second
	dialTimeout   = 10 * time.Second

	// These constants limit the open incoming TCP connections from addresses of members, and from addresses that belong
	// to no member.
	maxMemberStreams    = 64
	maxNonMemberStreams = 32

	errorPause       = 100 * time.Millisecond // keeps a read loop from spinning after a socket error
	socketBufferSize = 4 << 20
)

// transport owns the cluster's sockets, and implements memberlist's Transport interface on them. It silently drops
// anything that is not encrypted with a cluster key or that no member would send.
//
// memberlist uses UDP packets for pings and gossip, and TCP connections, called streams, for larger exchanges. A stream
// carries one frame (an encrypted message) from the side that opened it, and at most one in response. The transport
// reads and validates each packet or frame completely, and then hands memberlist the original bytes.
type transport struct {
	codec    *frameCodec
	counters *counters
	panics   *panicHandler

	isKnownAddr     func(netip.Addr) bool // reports whether a member or a configured peer has the address
	onAuthenticated func(netip.Addr)      // called with each address that sent a stream encrypted with a cluster key
	// onUserMessage is called with each application message received over UDP. msg is valid only during the call.
	onUserMessage func(msg []byte)
	onProbeAck    func(seq uint32)    // called with the sequence number of each acknowledged probe (see udpMonitor)
	onPacket      func(packet []byte) // test hook that sees each incoming packet; nil in production

	tcp           *net.TCPListener
	udp           *net.UDPConn
	sourceAddr    net.Addr // source address of outgoing streams, or nil to let the kernel choose
	advertiseAddr netip.AddrPort

	packets chan *memberlist.Packet // validated input for memberlist
	streams chan net.Conn

	ctx    context.Context // canceled by Shutdown
	cancel context.CancelFunc
	wg     sync.WaitGroup

	memberSlots, nonMemberSlots *door.Limiter // limit the accepted streams; see acquireSlot

	mu    sync.Mutex
	conns map[*streamConn]struct{} // open streams, dialed and accepted
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// listen opens TCP and UDP sockets on the same port. For port 0 it picks a port that is free for both.
func (o *Options) listen(bind netip.AddrPort) (tcp *net.TCPListener, udp *net.UDPConn, err error) {
	tcpNetwork, udpNetwork := "tcp4", "udp4"
	if bind.Addr().Is6() {
		tcpNetwork, udpNetwork = "tcp", "udp" // [::] also accepts IPv4
	}

	const maxAttempts = 10
	for range maxAttempts {
		tcp, err = o.ListenTCP(tcpNetwork, net.TCPAddrFromAddrPort(bind))
		if err != nil {
			return nil, nil, err
		}

		port := tcp.Addr().(*net.TCPAddr).AddrPort().Port()
		at := netip.AddrPortFrom(bind.Addr(), port)
		udp, err = o.ListenUDP(udpNetwork, net.UDPAddrFromAddrPort(at))
		if err == nil {
			// The kernel may grant smaller buffers. More packets are then lost in a burst, which replication repairs.
			_ = udp.SetReadBuffer(socketBufferSize)
			_ = udp.SetWriteBuffer(socketBufferSize)
			return tcp, udp, nil
		}

		tcp.Close()
		if bind.Port() != 0 {
			break // only a port that the kernel chose can be exchanged for another
		}
	}
	return nil, nil, err
}

// init makes the transport ready for memberlist. Its codec, callbacks and sockets must already be set.
func (t *transport) init() {
	t.packets = make(chan *memberlist.Packet, 64)
	t.streams = make(chan net.Conn)
	t.conns = map[*streamConn]struct{}{}
	t.memberSlots = door.New(maxMemberStreams)
	t.nonMemberSlots = door.New(maxNonMemberStreams)
	t.ctx, t.cancel = context.WithCancel(context.Background())
}

// start launches the UDP and TCP read loops. Call it only after memberlist has created this node's own record. Gossip
// about a previous run could otherwise take the place of that record, and the node would consider itself dead.
func (t *transport) start() {
	t.wg.Go(t.readPackets)
	t.wg.Go(t.acceptLoop)
}

// readPackets handles the incoming UDP packets until Shutdown.
func (t *transport) readPackets() {
	buf := make([]byte, 64<<10)
	scratch := make([]byte, 0, maxUDPPayload)
	for t.ctx.Err() == nil {
		n, from, err := t.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			// The cause is a shutdown or unknown, since an unconnected socket receives no ICMP errors.
			sleep(t.ctx, errorPause)
			continue
		}
		t.handlePacket(buf[:n], scratch, from)
	}
}

// handlePacket validates a packet and passes it to the application or to memberlist. It decrypts into scratch.
func (t *transport) handlePacket(packet, scratch []byte, from netip.AddrPort) {
	defer t.panics.recoverPanic()
	receivedAt := time.Now()
	if t.onPacket != nil {
		t.onPacket(packet)
	}

	msg, err := t.codec.openPacket(scratch, packet)
	if err != nil {
		t.countRejected(err)
		return
	}
	t.counters.packets.Add(1)

	if msg[0] == typeUser {
		t.onUserMessage(msg[1:]) // bypasses memberlist's queue, which would reorder messages and drop some
		return
	}
	if seq, ok := parseAckSeq(msg); ok && seq >= firstProbeSeq {
		// This acknowledges one of udpMonitor's probes. The packet is still passed to memberlist, which ignores the
		// acknowledgement but needs any broadcasts attached to it.
		t.onProbeAck(seq)
	}

	p := &memberlist.Packet{Buf: bytes.Clone(packet), From: net.UDPAddrFromAddrPort(from), Timestamp: receivedAt}
	select {
	case t.packets <- p:
	case <-t.ctx.Done():
	}
}

// countRejected counts a packet or stream that was dropped because of err.
func (t *transport) countRejected(err error) {
	switch {
	case errors.Is(err, net.ErrClosed):
		// The connection was closed to make room for another one, which acquireSlot has already counted.
	case errors.Is(err, errMalformed):
		t.counters.malformed.Add(1)
	default:
		t.counters.rejected.Add(1)
	}
}

// acceptLoop starts a goroutine for each incoming TCP connection that gets a slot, until Shutdown.
func (t *transport) acceptLoop() {
	for t.ctx.Err() == nil {
		conn, err := t.tcp.AcceptTCP()
		if err != nil {
			sleep(t.ctx, errorPause)
			continue
		}

		stream := &streamConn{Conn: conn, transport: t}
		admitted := t.acquireSlot(stream)
		if !admitted {
			stream.reset()
			stream.Close()
			continue
		}
		t.wg.Go(func() { t.receive(stream) })
	}
}

// acquireSlot reserves a connection slot for an accepted stream, and reports whether it got one.
//
// Members have a pool of slots of their own, so that a flood of connections from unknown hosts does not keep them out.
// That pool can still be exhausted, for example by unknown hosts behind the same NAT as a member. The stream then uses
// the pool for non-members, where newer connections can evict it until its first frame has arrived.
func (t *transport) acquireSlot(stream *streamConn) bool {
	defer t.panics.recoverPanic()

	addr := door.Addr(stream.Conn.RemoteAddr())
	onEvict := func() {
		t.counters.overLimit.Add(1)
		stream.reset() // the stream's reader gets an error and calls Close
	}

	if t.isKnownAddr(addr) {
		stream.slot = t.memberSlots.Acquire(door.ClientAt(addr), onEvict)
		if stream.slot != nil {
			stream.slot.MarkRequestReceived() // protects the stream from eviction by later ones
		}
	}
	if stream.slot == nil {
		stream.slot = t.nonMemberSlots.Acquire(door.ClientAt(addr), onEvict)
	}
	if stream.slot == nil {
		t.counters.overLimit.Add(1)
		return false
	}

	return t.track(stream)
}

// track records an open stream, so that Shutdown closes it. It returns false if Shutdown has already been called.
func (t *transport) track(stream *streamConn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.conns[stream] = struct{}{}
	return true
}

// receive reads and validates the first frame of an accepted stream, and then passes the stream to memberlist.
func (t *transport) receive(stream *streamConn) {
	passed := false
	defer func() {
		if !passed {
			stream.reset()
			stream.Close()
		}
	}()
	defer t.panics.recoverPanic()

	_ = stream.Conn.SetReadDeadline(time.Now().Add(headerTimeout))
	if err := t.readRequest(stream); err != nil {
		t.countRejected(err)
		return
	}

	if stream.slot != nil {
		stream.slot.MarkRequestReceived() // the peer is authenticated, so unknown hosts can no longer evict it
	}
	t.counters.streams.Add(1)
	t.onAuthenticated(door.Addr(stream.RemoteAddr()))

	_ = stream.Conn.SetWriteDeadline(time.Now().Add(frameTimeout))
	select {
	case t.streams <- stream:
		passed = true
	case <-t.ctx.Done():
	}
}

// readRequest reads and validates the first frame of an accepted TCP stream, and buffers it for memberlist.
func (t *transport) readRequest(stream *streamConn) error {
	if t.codec.unencrypted {
		// An unencrypted frame has no length field, so only its header is validated and its size is capped. Unencrypted
		// traffic is allowed on loopback only.
		head, err := t.codec.readPlainHeader(stream.Conn)
		if err != nil {
			return err
		}
		stream.reader = io.MultiReader(&frameReader{head}, io.LimitReader(stream.Conn, maxFrame))
		return nil
	}

	extendDeadline := func() { _ = stream.Conn.SetReadDeadline(time.Now().Add(frameTimeout)) }
	frame, err := t.codec.readFrame(stream.Conn, requestFrame, extendDeadline)
	if err != nil {
		return err
	}
	stream.reader = &frameReader{frame}
	return nil
}

// FinalAdvertiseAddr tells memberlist at which address peers reach this node.
func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertiseAddr.Addr().AsSlice(), int(t.advertiseAddr.Port()), nil
}

// WriteToAddress sends a UDP packet, and returns the time at which it did.
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (at time.Time, err error) {
	err = errPanicked // returned after a panic, since a member may have advertised a bad address
	defer t.panics.recoverPanic()

	to, parseErr := netip.ParseAddrPort(a.Addr) // host names are rejected so that this never blocks on DNS
	if parseErr != nil {
		return time.Time{}, parseErr
	}

	// A socket that listens on [::] needs an IPv4 destination in the form ::ffff:192.0.2.7.
	isIPv6Socket := t.udp.LocalAddr().(*net.UDPAddr).IP.To4() == nil
	if isIPv6Socket && to.Addr().Is4() {
		to = netip.AddrPortFrom(netip.AddrFrom16(to.Addr().As16()), to.Port())
	}
	_, err = t.udp.WriteToUDPAddrPort(b, to)
	return time.Now(), err
}

func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// DialAddressTimeout opens a stream to an IP address and port.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if _, err := netip.ParseAddrPort(a.Addr); err != nil {
		return nil, err
	}
	if timeout <= 0 {
		return nil, fmt.Errorf("dial %s: %w", a.Addr, context.DeadlineExceeded)
	}

	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1, LocalAddr: t.sourceAddr}
	conn, err := dialer.DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}

	// memberlist does not set a deadline itself.
	_ = conn.SetDeadline(time.Now().Add(frameTimeout))
	stream := &streamConn{Conn: conn, transport: t, awaitingResponse: !t.codec.unencrypted}
	if t.codec.unencrypted {
		stream.reader = io.LimitReader(conn, maxFrame)
	}

	if tracked := t.track(stream); !tracked {
		conn.Close()
		return nil, net.ErrClosed
	}
	return stream, nil
}

func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// sendReliable sends an application message over TCP and returns nil once the peer has read it. In contrast,
// memberlist's SendReliable returns as soon as the kernel has the data, although an overloaded peer may close the
// stream unread.
//
// A peer that has read the whole message closes the stream normally; otherwise it resets the stream.
func (t *transport) sendReliable(to netip.AddrPort, msg []byte) error {
	plain := append(encodeMessage(typeUser, userHeader{len(msg)}), msg...)
	frame := t.codec.encodeFrame(plain)

	conn, err := t.DialTimeout(to.String(), dialTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()

	if _, err := conn.Write(frame); err != nil {
		return err
	}

	// Wait until the peer closes or resets the stream.
	raw := conn.(*streamConn).Conn
	_, err = raw.Read(make([]byte, 1))
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err == nil:
		return errMalformed // members never respond to a user message
	}
	return err
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

// Shutdown closes the sockets and all streams, and waits for the readers.
func (t *transport) Shutdown() error {
	t.mu.Lock()
	t.cancel()
	open := slices.Collect(maps.Keys(t.conns))
	t.mu.Unlock()

	tcpErr := t.tcp.Close()
	udpErr := t.udp.Close()
	for _, stream := range open {
		stream.Conn.Close() // the goroutine using the stream gets an error and calls Close
	}
	t.wg.Wait()

	err := errors.Join(tcpErr, udpErr)
	if errors.Is(err, net.ErrClosed) {
		return nil // Shutdown was called before
	}
	return err
}
