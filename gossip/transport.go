package gossip

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/door"
)

const (
	// A caller must send the header of its frame within headerTimeout, and the rest within frameTimeout.
	headerTimeout = 3 * time.Second
	frameTimeout  = 15 * time.Second
	dialTimeout   = 10 * time.Second

	// How many streams may be open from addresses of members, and from all other addresses.
	maxKnown   = 64
	maxUnknown = 32

	socketBuffer = 4 << 20
)

// Counters are totals of what was received, dropped and sent.
type Counters struct {
	Packets      uint64 `json:"packets"`       // received, opened and sane
	Streams      uint64 `json:"streams"`       // likewise
	Refused      uint64 `json:"refused"`       // packets and streams that no key of ours opens, of another label, or cut short
	Malformed    uint64 `json:"malformed"`     // opened by a key of ours, but nothing a member sends
	Busy         uint64 `json:"busy"`          // streams closed because too many were open: see package door for which
	Stranger     uint64 `json:"stranger"`      // messages of nodes that are no members, or share no wire version with us
	InboxFull    uint64 `json:"inbox_full"`    // messages dropped because the handler is slower than they come
	SentPackets  uint64 `json:"sent_packets"`  //
	SentMessages uint64 `json:"sent_messages"` // by stream
	SentBatches  uint64 `json:"sent_batches"`  // streams they went in
	QueueFull    uint64 `json:"queue_full"`    // stream messages not taken because the peer's queue was full
	Unsent       uint64 `json:"unsent"`        // stream messages dropped after they were queued: the peer left, or took none
	SendErrors   uint64 `json:"send_errors"`   // packets the kernel did not take
	LogDropped   uint64 `json:"log_dropped"`   // lines of memberlist's log, for their number
	Crashed      uint64 `json:"crashed"`       // messages dropped because of a fault of ours that they brought out
}

type counters struct {
	packets, streams, refused, malformed, busy, stranger, inboxFull, sentPackets, sentMessages, sentBatches, queueFull,
	unsent, sendErrors, logDropped, crashed atomic.Uint64
}

func (c *counters) read() Counters {
	return Counters{c.packets.Load(), c.streams.Load(), c.refused.Load(), c.malformed.Load(), c.busy.Load(), c.stranger.Load(),
		c.inboxFull.Load(), c.sentPackets.Load(), c.sentMessages.Load(), c.sentBatches.Load(), c.queueFull.Load(),
		c.unsent.Load(), c.sendErrors.Load(), c.logDropped.Load(), c.crashed.Load()}
}

// transport connects memberlist with the network, and guards it. It drops what is not encrypted with one of our keys, and what
// no member would send, without an answer.
type transport struct {
	seal  *seal
	count *counters
	crash *crashes
	known func(netip.Addr) bool // reports whether a member or a configured peer has the address
	prove func(netip.Addr)      // is told each address that sent a stream encrypted with one of our keys
	user  func(msg []byte)      // gets user messages from packets; msg is valid only during the call
	acked func(seq uint32)      // gets the sequence numbers of acknowledged probes
	tap   func(packet []byte)   // shows tests what comes in; nil otherwise

	tcp       *net.TCPListener
	udp       *net.UDPConn
	source    *net.TCPAddr // source address of outgoing streams; nil: the kernel chooses
	advertise netip.AddrPort

	packets chan *memberlist.Packet
	streams chan net.Conn

	ctx  context.Context // ends with Shutdown
	stop context.CancelFunc
	wg   sync.WaitGroup

	members, strangers *door.Places

	mu    sync.Mutex
	conns map[*conn]struct{} // open streams, dialed and accepted
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// listen opens TCP and UDP on the same port. Port 0 takes one that is free for both.
func (o *Options) listen(bind netip.AddrPort) (tcp *net.TCPListener, udp *net.UDPConn, err error) {
	network := [2]string{"tcp4", "udp4"}
	if bind.Addr().Is6() {
		network = [2]string{"tcp", "udp"} // [::] takes IPv4 too
	}
	for range 10 {
		if tcp, err = o.ListenTCP(network[0], net.TCPAddrFromAddrPort(bind)); err != nil {
			return nil, nil, err
		}
		at := netip.AddrPortFrom(bind.Addr(), tcp.Addr().(*net.TCPAddr).AddrPort().Port())
		if udp, err = o.ListenUDP(network[1], net.UDPAddrFromAddrPort(at)); err == nil {
			// The kernel may give less. Then more packets are lost in a burst, which the replication repairs.
			_ = udp.SetReadBuffer(socketBuffer)
			_ = udp.SetWriteBuffer(socketBuffer)
			return tcp, udp, nil
		}
		tcp.Close()
		if bind.Port() != 0 {
			break
		}
	}
	return nil, nil, err
}

// start starts the readers. All fields of the first two groups must be set before.
func (t *transport) start() {
	t.packets = make(chan *memberlist.Packet, 64)
	t.streams = make(chan net.Conn)
	t.conns = map[*conn]struct{}{}
	t.members, t.strangers = door.New(maxKnown), door.New(maxUnknown)
	t.ctx, t.stop = context.WithCancel(context.Background())
	t.wg.Add(2)
	go t.readPackets()
	go t.accept()
}

func (t *transport) readPackets() {
	defer t.wg.Done()
	buf := make([]byte, 64<<10)
	space := make([]byte, 0, maxPacket)
	for {
		n, from, err := t.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			if t.ctx.Err() != nil {
				return
			}
			// An unconnected socket gets no ICMP errors. Whatever this error is, the loop must not spin.
			if !t.pause(100 * time.Millisecond) {
				return
			}
			continue
		}
		t.packet(buf[:n], space, from)
	}
}

func (t *transport) packet(b, space []byte, from netip.AddrPort) {
	defer t.crash.catch()
	at := time.Now()
	if t.tap != nil {
		t.tap(b)
	}
	msg, err := t.seal.openPacket(space, b)
	if err != nil {
		t.refuse(err)
		return
	}
	t.count.packets.Add(1)
	if msg[0] == typeUser {
		t.user(msg[1:]) // memberlist's own queue would reorder user messages and drop some
		return
	}
	if seq, ok := ackSeq(msg); ok && seq >= firstProbeSeq {
		t.acked(seq) // memberlist ignores the acknowledgement, but needs the broadcasts that may come with it
	}
	p := &memberlist.Packet{Buf: append([]byte(nil), b...), From: net.UDPAddrFromAddrPort(from), Timestamp: at}
	select {
	case t.packets <- p:
	case <-t.ctx.Done():
	}
}

func (t *transport) refuse(err error) {
	switch {
	case errors.Is(err, net.ErrClosed): // admit closed it to make room, and counted it
	case errors.Is(err, errShape):
		t.count.malformed.Add(1)
	default:
		t.count.refused.Add(1)
	}
}

func (t *transport) pause(d time.Duration) bool {
	select {
	case <-t.ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (t *transport) accept() {
	defer t.wg.Done()
	for {
		c, err := t.tcp.AcceptTCP()
		if err != nil {
			if t.ctx.Err() != nil || !t.pause(100*time.Millisecond) {
				return
			}
			continue
		}
		g := &conn{Conn: c, t: t}
		if !t.admit(g) {
			g.reset()
			g.Close()
			continue
		}
		t.wg.Add(1)
		go func() {
			defer t.wg.Done()
			t.receive(g)
		}()
	}
}

// admit gives an accepted stream one of a limited number of places. Addresses of members have places of their own. If these are
// taken, for example by strangers behind the same NAT, a member gets a place among the strangers. It keeps that place if
// its first frame arrives before newcomers need the place.
func (t *transport) admit(g *conn) bool {
	defer t.crash.catch()
	addr := door.Addr(g.Conn.RemoteAddr())
	end := func() {
		t.count.busy.Add(1)
		g.reset() // its reader gets an error and calls g.Close
	}
	if t.known(addr) {
		if g.place = t.members.Enter(door.At(addr), end); g.place != nil {
			g.place.Asked() // later streams of members do not push out earlier ones
		}
	}
	if g.place == nil {
		g.place = t.strangers.Enter(door.At(addr), end)
	}
	if g.place == nil {
		t.count.busy.Add(1)
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.conns[g] = struct{}{}
	return true
}

// receive reads and checks the frame that a caller sends, and then hands the stream to memberlist.
func (t *transport) receive(g *conn) {
	passed := false
	defer func() {
		if !passed {
			g.reset()
			g.Close()
		}
	}()
	defer t.crash.catch()
	_ = g.Conn.SetReadDeadline(time.Now().Add(headerTimeout))
	if err := t.readCall(g); err != nil {
		t.refuse(err)
		return
	}
	if g.place != nil {
		g.place.Asked() // the caller has our key: strangers cannot push it out any more
	}
	t.count.streams.Add(1)
	t.proved(g)
	_ = g.Conn.SetWriteDeadline(time.Now().Add(frameTimeout))
	select {
	case t.streams <- g:
		passed = true
	case <-t.ctx.Done():
	}
}

// readCall reads a caller's frame and keeps it for memberlist.
func (t *transport) readCall(g *conn) error {
	if t.seal.plain {
		// An unencrypted frame does not say how long it is. So only its beginning is checked and its length limited. This
		// happens on loopback only.
		head, err := t.seal.readPlain(g.Conn)
		if err == nil {
			g.rest = io.MultiReader(&frameReader{head}, io.LimitReader(g.Conn, maxFrame))
		}
		return err
	}
	frame, err := t.seal.readFrame(g.Conn, true, func() { _ = g.Conn.SetReadDeadline(time.Now().Add(frameTimeout)) })
	if err == nil {
		g.take(frame)
	}
	return err
}

// proved reports the address of a stream that one of our keys decrypted.
func (t *transport) proved(g *conn) {
	if ap, err := netip.ParseAddrPort(g.Conn.RemoteAddr().String()); err == nil {
		t.prove(ap.Addr())
	}
}

// conn is a stream from which memberlist reads one frame, which was checked before, and then the end.
type conn struct {
	net.Conn
	t     *transport
	rest  io.Reader
	place *door.Place // nil: dialed
	open  bool        // dialed, and the answer was not read yet
}

func (g *conn) take(frame []byte) { g.rest = &frameReader{frame} }

type frameReader struct{ b []byte }

func (r *frameReader) Read(p []byte) (int, error) {
	if len(r.b) == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.b)
	if r.b = r.b[n:]; len(r.b) == 0 {
		r.b = nil // free the memory: the stream may stay open
	}
	return n, nil
}

// Read is called by one goroutine only, after Dial or from StreamCh.
func (g *conn) Read(p []byte) (n int, err error) {
	err = errCrashed // returned if read panics
	defer g.t.crash.catch()
	return g.read(p)
}

func (g *conn) read(p []byte) (int, error) {
	if g.open {
		g.open = false
		frame, err := g.t.seal.readFrame(g.Conn, false, nil)
		if err != nil {
			g.rest = &frameReader{}
			if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
				return 0, errHungUp // the other side's guard closes a stream that it cannot decrypt
			}
			g.t.refuse(err)
			return 0, err
		}
		g.t.proved(g)
		g.take(frame)
	}
	return g.rest.Read(p)
}

// reset closes the connection so that the caller notices that its message was not taken: see deliver.
func (g *conn) reset() {
	if c, ok := g.Conn.(*net.TCPConn); ok {
		_ = c.SetLinger(0) // the kernel sends RST instead of FIN
	}
	g.Conn.Close()
}

func (g *conn) Close() error {
	if g.place != nil {
		g.place.Leave()
	}
	g.t.mu.Lock()
	delete(g.t.conns, g)
	g.t.mu.Unlock()
	return g.Conn.Close()
}

func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertise.Addr().AsSlice(), int(t.advertise.Port()), nil
}

func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (at time.Time, err error) {
	err = errCrashed // returned if writeTo panics: a member may have sent us a bad address
	defer t.crash.catch()
	return t.writeTo(b, a)
}

func (t *transport) writeTo(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := netip.ParseAddrPort(a.Addr) // names are refused: this must not wait for DNS
	if err != nil {
		return time.Time{}, err
	}
	if t.udp.LocalAddr().(*net.UDPAddr).IP.To4() == nil && to.Addr().Is4() {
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
	d := net.Dialer{Timeout: timeout, KeepAlive: -1}
	if t.source != nil {
		d.LocalAddr = t.source
	}
	c, err := d.DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}
	// memberlist sets no deadline itself.
	_ = c.SetDeadline(time.Now().Add(frameTimeout))
	g := &conn{Conn: c, t: t, open: !t.seal.plain}
	if t.seal.plain {
		g.rest = io.LimitReader(c, maxFrame)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		c.Close()
		return nil, net.ErrClosed
	}
	t.conns[g] = struct{}{}
	return g, nil
}

// deliver sends a user message by stream, and returns nil when the peer has it. memberlist's SendReliable returns as soon as the
// kernel has the message. But the peer's guard may close the stream before it reads it, if too many are open.
//
// A peer that has read the whole message closes the stream. If it did not take the message, it resets the stream. In release 0.1.0
// the kernel does that, because a stream with unread data is reset when it is closed (RFC 1122, 4.2.2.13).
func (t *transport) deliver(to netip.AddrPort, msg []byte) error {
	frame, err := t.seal.callFrame(msg)
	if err != nil {
		return err
	}
	c, err := t.DialTimeout(to.String(), dialTimeout)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Write(frame); err != nil {
		return err
	}
	switch _, err = c.(*conn).Conn.Read(make([]byte, 1)); {
	case errors.Is(err, io.EOF):
		return nil
	case err == nil:
		return errShape // nobody answers a user message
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
	t.stop()
	var open []*conn
	for g := range t.conns {
		open = append(open, g)
	}
	t.mu.Unlock()
	err := errors.Join(t.tcp.Close(), t.udp.Close())
	for _, g := range open {
		g.Conn.Close() // its user gets an error and calls g.Close
	}
	t.wg.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
