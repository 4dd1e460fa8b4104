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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/door"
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

// Counters holds the totals of received, dropped and sent traffic.
type Counters struct {
	Packets      uint64 `json:"packets"`       // packets received, decrypted and validated
	Streams      uint64 `json:"streams"`       // streams received, decrypted and validated
	Refused      uint64 `json:"refused"`       // packets and streams that were truncated or had a wrong key or label
	Malformed    uint64 `json:"malformed"`     // messages that were decrypted but failed validation
	Busy         uint64 `json:"busy"`          // TCP streams closed because too many were open
	Stranger     uint64 `json:"stranger"`      // messages from non-members or from incompatible nodes
	InboxFull    uint64 `json:"inbox_full"`    // messages dropped because the handler could not keep up
	SentPackets  uint64 `json:"sent_packets"`  // messages sent over UDP
	SentMessages uint64 `json:"sent_messages"` // messages sent over TCP
	SentBatches  uint64 `json:"sent_batches"`  // TCP connections used to send batches of messages
	QueueFull    uint64 `json:"queue_full"`    // stream messages rejected because the peer's queue was full
	Unsent       uint64 `json:"unsent"`        // stream messages dropped because the peer left or accepted nothing
	SendErrors   uint64 `json:"send_errors"`   // packets that the kernel failed to send
	LogDropped   uint64 `json:"log_dropped"`   // memberlist log lines suppressed by the rate limit
	Crashed      uint64 `json:"crashed"`       // messages dropped because handling them caused a panic
}

type counters struct {
	packets, streams                                         atomic.Uint64
	rejected, malformed, overLimit, unknownSender, inboxFull atomic.Uint64
	sentPackets, sentMessages, sentBatches                   atomic.Uint64
	queueFull, unsent, sendErrors                            atomic.Uint64
	logDropped, panics                                       atomic.Uint64
}

func (c *counters) snapshot() Counters {
	return Counters{
		Packets:      c.packets.Load(),
		Streams:      c.streams.Load(),
		Refused:      c.rejected.Load(),
		Malformed:    c.malformed.Load(),
		Busy:         c.overLimit.Load(),
		Stranger:     c.unknownSender.Load(),
		InboxFull:    c.inboxFull.Load(),
		SentPackets:  c.sentPackets.Load(),
		SentMessages: c.sentMessages.Load(),
		SentBatches:  c.sentBatches.Load(),
		QueueFull:    c.queueFull.Load(),
		Unsent:       c.unsent.Load(),
		SendErrors:   c.sendErrors.Load(),
		LogDropped:   c.logDropped.Load(),
		Crashed:      c.panics.Load(),
	}
}

// transport implements memberlist's network transport and validates its input. It silently drops anything that is not
// encrypted with a cluster key or that no member would send.
type transport struct {
	codec    *frameCodec
	counters *counters
	panics   *panicHandler

	isKnownAddr     func(netip.Addr) bool // reports whether a member or a configured peer has the address
	onAuthenticated func(netip.Addr)      // called with each address that sent a stream encrypted with a cluster key
	// onUserMessage is called with each application message received over UDP. msg is valid only during the call.
	onUserMessage func(msg []byte)
	onProbeAck    func(seq uint32)    // called with the sequence number of each acknowledged UDP test ping
	onPacket      func(packet []byte) // test hook that sees each incoming packet; nil in production

	tcp           *net.TCPListener
	udp           *net.UDPConn
	sourceAddr    net.Addr // source address of outgoing streams, or nil to let the kernel choose
	advertiseAddr netip.AddrPort

	packets chan *memberlist.Packet
	streams chan net.Conn

	ctx    context.Context // canceled by Shutdown
	cancel context.CancelFunc
	wg     sync.WaitGroup

	memberSlots, nonMemberSlots *door.Limiter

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
			break
		}
	}
	return nil, nil, err
}

// start launches the UDP and TCP read loops. The codec, callbacks and sockets of the transport must already be set.
func (t *transport) start() {
	t.packets = make(chan *memberlist.Packet, 64)
	t.streams = make(chan net.Conn)
	t.conns = map[*streamConn]struct{}{}
	t.memberSlots = door.New(maxMemberStreams)
	t.nonMemberSlots = door.New(maxNonMemberStreams)
	t.ctx, t.cancel = context.WithCancel(context.Background())

	t.wg.Go(t.readPackets)
	t.wg.Go(t.acceptLoop)
}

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

func (t *transport) handlePacket(b, scratch []byte, from netip.AddrPort) {
	defer t.panics.recoverPanic()
	at := time.Now()
	if t.onPacket != nil {
		t.onPacket(b)
	}

	msg, err := t.codec.openPacket(scratch, b)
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
		// This acknowledges one of this package's UDP test pings. The packet is still passed to memberlist, which
		// ignores the acknowledgement but needs any broadcasts attached to it.
		t.onProbeAck(seq)
	}

	p := &memberlist.Packet{Buf: bytes.Clone(b), From: net.UDPAddrFromAddrPort(from), Timestamp: at}
	select {
	case t.packets <- p:
	case <-t.ctx.Done():
	}
}

func (t *transport) countRejected(err error) {
	switch {
	// The connection was closed to make room for another one, which acquireSlot has already counted.
	case errors.Is(err, net.ErrClosed):
	case errors.Is(err, errMalformed):
		t.counters.malformed.Add(1)
	default:
		t.counters.rejected.Add(1)
	}
}

// sleep waits until d has passed or ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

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

// acquireSlot reserves a connection slot for an accepted TCP stream. There is one pool of slots for member addresses
// and one for non-members. If the member pool is exhausted, for example by unknown hosts behind the same NAT, the
// stream uses the non-member pool, where newer connections can evict it until its first frame has arrived.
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
	frame, err := t.codec.readFrame(stream.Conn, true, extendDeadline)
	if err != nil {
		return err
	}
	stream.reader = &frameReader{frame}
	return nil
}

// streamConn is a TCP stream from which memberlist reads one validated frame, followed by EOF.
type streamConn struct {
	net.Conn
	transport        *transport
	reader           io.Reader
	slot             *door.Slot // connection limiter slot; nil for an outgoing stream
	awaitingResponse bool       // true for an outgoing stream whose response has not been read yet
}

// frameReader is like bytes.Reader, but releases the frame once it has been read.
type frameReader struct{ unread []byte }

func (r *frameReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		return 0, io.EOF
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	if len(r.unread) == 0 {
		r.unread = nil // free the memory: the stream may stay open
	}
	return n, nil
}

// Read returns the bytes of the validated frame. It needs no lock, because only the goroutine that dialed the stream or
// received it from StreamCh calls it.
func (s *streamConn) Read(p []byte) (n int, err error) {
	err = errPanicked // returned if read panics
	defer s.transport.panics.recoverPanic()
	return s.read(p)
}

func (s *streamConn) read(p []byte) (int, error) {
	if s.awaitingResponse {
		s.awaitingResponse = false
		frame, err := s.transport.codec.readFrame(s.Conn, false, nil)
		if err != nil {
			s.reader = &frameReader{}
			if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
				return 0, errHungUp // the remote transport closes a stream that it cannot decrypt
			}
			s.transport.countRejected(err)
			return 0, err
		}

		s.transport.onAuthenticated(door.Addr(s.RemoteAddr()))
		s.reader = &frameReader{frame}
	}
	return s.reader.Read(p)
}

// reset aborts the connection, so that the sender notices that its message was not accepted. See
// transport.sendReliable.
func (s *streamConn) reset() {
	if c, ok := s.Conn.(*net.TCPConn); ok {
		_ = c.SetLinger(0) // the kernel sends RST instead of FIN
	}
	s.Conn.Close()
}

func (s *streamConn) Close() error {
	if s.slot != nil {
		s.slot.Release()
	}
	s.transport.mu.Lock()
	delete(s.transport.conns, s)
	s.transport.mu.Unlock()
	return s.Conn.Close()
}

func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertiseAddr.Addr().AsSlice(), int(t.advertiseAddr.Port()), nil
}

func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (at time.Time, err error) {
	err = errPanicked // returned after a panic, since a member may have advertised a bad address
	defer t.panics.recoverPanic()

	to, parseErr := netip.ParseAddrPort(a.Addr) // host names are rejected so that this never blocks on DNS
	if parseErr != nil {
		return time.Time{}, parseErr
	}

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

// sendReliable sends an application message over TCP and returns nil once the peer has read it. In contrast,
// memberlist's SendReliable returns as soon as the kernel has the data, although an overloaded peer may close the
// stream unread.
//
// A peer that has read the whole message closes the stream normally; otherwise it resets the stream. Release 0.1.0
// relies on the kernel for this, which resets a stream that is closed with unread data (RFC 1122, 4.2.2.13).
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

func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

// Shutdown closes the sockets and all streams, and waits for the readers.
func (t *transport) Shutdown() error {
	t.mu.Lock()
	t.cancel()
	open := slices.Collect(maps.Keys(t.conns))
	t.mu.Unlock()

	err := errors.Join(t.tcp.Close(), t.udp.Close())
	for _, stream := range open {
		stream.Conn.Close() // the goroutine using the stream gets an error and calls Close
	}
	t.wg.Wait()

	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
