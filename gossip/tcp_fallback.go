package gossip

import (
	"maps"
	"sync"
	"time"
)

// UDPFault describes why messages to a member are sent by TCP.
type UDPFault string

// These are the ways in which UDP to a peer can fail. They are detected with test pings (probes). A ping and its
// acknowledgement travel in opposite directions, so it is unknown which direction is broken.
const (
	UDPBlocked   UDPFault = "blocked"    // the peer acknowledges no UDP probes
	UDPLargeLost UDPFault = "large_lost" // the peer acknowledges small UDP probes but not large ones
)

const (
	// fullProbeSize is the UDP payload size in bytes of the pings that test whether large packets reach a peer. Every
	// IPv6 path must carry this size.
	fullProbeSize = maxPayloadIPv6
	// maxUnconfirmedBytes limits the size of the datagrams that are kept per peer for resending over TCP. If further
	// datagrams are lost, the peer must request their content again.
	maxUnconfirmedBytes = 64 << 10
	// maxLostProbes is the number of consecutive unanswered UDP pings after which messages to a peer are sent over TCP.
	maxLostProbes = 3
	// firstProbeSeq is the lowest sequence number of this package's UDP test pings. It keeps them apart from
	// memberlist's own pings, which count up from 1.
	firstProbeSeq = 1 << 31
)

// udpMonitor detects peers that are unreachable over UDP by sending them test pings (probes). memberlist does not
// detect this, because it considers a member alive as long as a TCP ping succeeds.
//
// Datagrams to a peer are retained until a later probe of at least their size is acknowledged. If the probe is lost,
// they are resent over TCP. After maxLostProbes lost probes, all messages use TCP until a full-size probe is
// acknowledged. Idle peers are probed at a low rate, so that a fault is detected before it affects traffic.
//
// All timings are multiples of baseInterval, which is memberlist's probe interval of one second.
type udpMonitor struct {
	baseInterval time.Duration
	peers        func() []string
	sendProbe    func(peer string, seq uint32, size int)
	sendTCP      func(peer string, msg []byte) bool

	mu     sync.Mutex
	paths  map[string]*udpPath
	probes map[uint32]pendingProbe // unacknowledged UDP test pings by sequence number
	seq    uint32

	nextIdleProbe time.Time // earliest time for the next periodic maximum-size ping while no pings are being lost
}

type udpPath struct {
	// awaitingAck holds the datagrams sent before the outstanding UDP test ping. They are resent over TCP if the ping
	// is not acknowledged.
	awaitingAck       [][]byte
	sentSinceProbe    [][]byte // datagrams sent after the last UDP test ping
	bytesSinceProbe   int      // total size of sentSinceProbe
	maxSizeSinceProbe int      // size of the largest packet sent since the last UDP test ping

	pendingSeq    uint32 // sequence number of the unacknowledged UDP test ping, or 0
	lastProbe     time.Time
	nextFullProbe time.Time // when the next maximum-size UDP test ping is due
	lostProbes    int       // UDP test pings lost since one of maximum size was acknowledged

	tcpFallbackSince time.Time // start of the TCP fallback, or zero while UDP is in use
	lastSmallAck     time.Time // when a UDP test ping below the maximum size was last acknowledged
}

type pendingProbe struct {
	peer     string
	fullSize bool
	sentAt   time.Time
}

func (u *udpMonitor) pathLocked(peer string) *udpPath {
	p := u.paths[peer]
	if p == nil {
		p = &udpPath{}
		u.paths[peer] = p
	}
	return p
}

// usesTCP reports whether messages to a peer are sent over TCP because UDP does not work.
func (u *udpMonitor) usesTCP(peer string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := u.paths[peer]
	return p != nil && !p.tcpFallbackSince.IsZero()
}

// recordSent records that msg was sent by UDP in a packet of size bytes. It retains msg, so that the message can be
// resent over TCP if UDP turns out not to work.
func (u *udpMonitor) recordSent(peer string, msg []byte, size int) {
	u.mu.Lock()
	defer u.mu.Unlock()

	p := u.pathLocked(peer)
	if p.bytesSinceProbe+len(msg) > maxUnconfirmedBytes {
		return
	}
	p.sentSinceProbe = append(p.sentSinceProbe, msg)
	p.bytesSinceProbe += len(msg)
	p.maxSizeSinceProbe = max(p.maxSizeSinceProbe, size)
}

// recordAck records a peer's response to a UDP test ping. A late response also counts, since it shows that UDP works.
func (u *udpMonitor) recordAck(seq uint32, now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()

	sent, ok := u.probes[seq]
	p := u.paths[sent.peer]
	delete(u.probes, seq)
	if !ok || p == nil {
		return
	}

	if p.pendingSeq == seq {
		p.pendingSeq = 0
		p.awaitingAck = nil
	}
	if sent.fullSize {
		p.lostProbes = 0
		p.tcpFallbackSince = time.Time{}
	} else {
		p.lastSmallAck = now
	}
}

// idleProbeInterval returns the minimum time between maximum-size UDP test pings to one peer. It grows with the cluster
// size, so that a node sends at most seven such pings per second.
func (u *udpMonitor) idleProbeInterval() time.Duration {
	return max(10*u.baseInterval, time.Duration(len(u.paths))*u.baseInterval*3/20)
}

// duePeriodicProbesLocked returns the paths that get their periodic maximum-size ping now. While no pings are being
// lost, the paths take turns at one ping per 2.5 seconds, which limits idle traffic in a cluster of any size. After a
// loss, every path is tested at idleProbeInterval, because the cause may affect other peers too.
func (u *udpMonitor) duePeriodicProbesLocked(now time.Time) map[*udpPath]bool {
	anyLost := false
	for _, p := range u.paths {
		anyLost = anyLost || p.lostProbes > 0
	}

	due := map[*udpPath]bool{}
	var oldest *udpPath
	for _, p := range u.paths {
		switch {
		case now.Before(p.nextFullProbe) || p.pendingSeq != 0:
		case anyLost || p.nextFullProbe.IsZero():
			due[p] = true
		case oldest == nil || p.nextFullProbe.Before(oldest.nextFullProbe):
			oldest = p
		}
	}

	if oldest != nil && !now.Before(u.nextIdleProbe) {
		due[oldest] = true
		u.nextIdleProbe = now.Add(u.baseInterval * 5 / 2)
	}
	return due
}

// tick sends the UDP test pings that are due. If a ping to a peer has timed out, tick resends the recent datagrams for
// that peer over TCP, because they may have been lost too.
func (u *udpMonitor) tick(now time.Time) {
	peers := u.peers()
	u.mu.Lock()

	// Forget the paths to former peers, and the pings that will no longer be acknowledged.
	alive := make(map[string]*udpPath, len(peers))
	for _, peer := range peers {
		alive[peer] = u.pathLocked(peer)
	}
	u.paths = alive
	maps.DeleteFunc(u.probes, func(_ uint32, p pendingProbe) bool { return now.Sub(p.sentAt) > 10*u.baseInterval })

	// Collect what to send, and send it after unlocking.
	var sends []func()
	periodic := u.duePeriodicProbesLocked(now)
	for peer, p := range alive {
		for _, msg := range p.expireProbe(now, u.baseInterval*3/4) {
			sends = append(sends, func() { u.sendTCP(peer, msg) })
		}
		for _, size := range u.dueProbeSizes(p, periodic[p], now) {
			u.seq++
			seq := u.seq | firstProbeSeq
			u.probes[seq] = pendingProbe{peer: peer, fullSize: size >= fullProbeSize, sentAt: now}
			p.pendingSeq = seq
			sends = append(sends, func() { u.sendProbe(peer, seq, size) })
		}
	}
	u.mu.Unlock()

	for _, send := range sends {
		send()
	}
}

// takeSent returns the datagrams sent since the last UDP test ping, and forgets them.
func (p *udpPath) takeSent() [][]byte {
	sent := p.sentSinceProbe
	p.sentSinceProbe = nil
	p.bytesSinceProbe = 0
	p.maxSizeSinceProbe = 0
	return sent
}

// expireProbe abandons the outstanding UDP test ping if it is older than timeout, and returns the recent datagrams,
// which may have been lost too.
func (p *udpPath) expireProbe(now time.Time, timeout time.Duration) (resend [][]byte) {
	if p.pendingSeq == 0 || now.Sub(p.lastProbe) < timeout {
		return nil
	}

	resend = append(p.awaitingAck, p.takeSent()...)
	p.pendingSeq = 0
	p.awaitingAck = nil

	p.lostProbes++
	if p.lostProbes >= maxLostProbes && p.tcpFallbackSince.IsZero() {
		p.tcpFallbackSince = now
	}
	return resend
}

// dueProbeSizes returns the sizes of the UDP test pings to send to a peer now. The last ping is at least as large as
// any datagram sent since the previous ping, so its acknowledgement shows that such datagrams get through.
func (u *udpMonitor) dueProbeSizes(p *udpPath, periodicDue bool, now time.Time) (sizes []int) {
	age := now.Sub(p.lastProbe)
	switch {
	case p.pendingSeq != 0:
	case !p.tcpFallbackSince.IsZero():
		if age >= u.idleProbeInterval()/4 {
			sizes = []int{0, fullProbeSize}
		}
	case p.lostProbes > 0 || periodicDue:
		sizes = []int{max(fullProbeSize, p.maxSizeSinceProbe)}
		p.nextFullProbe = now.Add(u.idleProbeInterval())
	case len(p.sentSinceProbe) > 0 && age >= u.baseInterval/2:
		sizes = []int{p.maxSizeSinceProbe}
	}

	if sizes != nil {
		p.lastProbe = now
		p.awaitingAck = p.takeSent()
	}
	return sizes
}

// pathFault returns the fault of the UDP path to a peer, or "". A fault is reported only after memberlist has had time
// to declare a dead peer failed, so that a dead peer is not mistaken for a UDP problem.
func (u *udpMonitor) pathFault(peer string, now time.Time) UDPFault {
	u.mu.Lock()
	defer u.mu.Unlock()

	p := u.paths[peer]
	switch {
	case p == nil || p.tcpFallbackSince.IsZero() || now.Sub(p.tcpFallbackSince) < 20*u.baseInterval:
		return ""
	case now.Sub(p.lastSmallAck) < u.idleProbeInterval():
		return UDPLargeLost
	}
	return UDPBlocked
}

// batchDelay returns the pause between two TCP connections to peer, which is zero while UDP to the peer works.
// Otherwise the pause lets messages accumulate, and limits a node to about ten connections per second to one peer and
// 200 in total.
func (u *udpMonitor) batchDelay(peer string) time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()

	if p := u.paths[peer]; p == nil || p.tcpFallbackSince.IsZero() {
		return 0
	}

	down := 0
	for _, p := range u.paths {
		if !p.tcpFallbackSince.IsZero() {
			down++
		}
	}
	return max(u.baseInterval/10, time.Duration(down)*u.baseInterval/200)
}
