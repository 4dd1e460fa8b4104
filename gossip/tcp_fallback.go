package gossip

import (
	"maps"
	"sync"
	"time"
)

// UDPFault describes why messages to a member are sent by TCP.
type UDPFault string

// These are the ways in which UDP to a peer can fail. They are detected with test pings, called probes. A probe and its
// acknowledgement travel in opposite directions, so it is unknown which direction is broken.
const (
	UDPBlocked   UDPFault = "blocked"    // the peer acknowledges no UDP probes
	UDPLargeLost UDPFault = "large_lost" // the peer acknowledges small UDP probes but not large ones
)

const (
	// fullProbeSize is the UDP payload size in bytes of a full probe, which tests whether large packets reach a peer.
	// Every IPv6 path must carry this size.
	fullProbeSize = maxPayloadIPv6
	unpaddedProbe = 0 // the size to ask for to get the smallest possible probe

	// maxUnconfirmedBytes limits the size of the datagrams that are kept per peer for resending over TCP. If further
	// datagrams are lost, the peer must request their content again.
	maxUnconfirmedBytes = 64 << 10
	// maxLostProbes is the number of consecutive lost probes after which messages to a peer are sent over TCP.
	maxLostProbes = 3

	// These two times are multiples of udpMonitor.baseInterval.
	lateAckIntervals     = 10 // how long the acknowledgement of a probe still counts
	faultReportIntervals = 20 // how long a path must have used TCP before its fault is reported

	// firstProbeSeq is the lowest sequence number of a probe. It keeps probes apart from memberlist's own pings, which
	// count up from 1.
	firstProbeSeq = 1 << 31
	noProbe       = 0 // sequence number that stands for no probe
)

// udpMonitor detects peers that UDP does not reach, for example because of a firewall or a tunnel with a small MTU.
// memberlist does not detect this, because it considers a member alive as long as a TCP ping succeeds.
//
// The monitor keeps each datagram that is sent to a peer, and follows it with a probe of at least the same size:
//
//   - If the probe is acknowledged, the datagram has presumably arrived too, and is forgotten.
//   - If the probe is lost, the datagram is sent again over TCP.
//   - After maxLostProbes lost probes, all messages use TCP until a full probe is acknowledged.
//
// Idle peers get a full probe now and then, so that a fault is detected before it affects traffic.
//
// All timings are multiples of baseInterval, which is memberlist's probe interval of one second. The owner must call
// tick four times per baseInterval.
type udpMonitor struct {
	baseInterval time.Duration
	peers        func() []string
	sendProbe    func(peer string, seq uint32, size int)
	sendTCP      func(peer string, msg []byte) bool

	mu     sync.Mutex
	paths  map[string]*udpPath     // by peer
	probes map[uint32]pendingProbe // unacknowledged probes by sequence number
	seq    uint32                  // number of probes sent

	nextIdleProbe time.Time // earliest time for the next periodic probe to any peer, while no probes are being lost
}

// udpPath is the state of UDP to one peer.
type udpPath struct {
	pendingSeq  uint32   // sequence number of the probe that awaits its acknowledgement, or noProbe
	awaitingAck [][]byte // datagrams sent before that probe

	sentSinceProbe    [][]byte // datagrams sent after the last probe
	bytesSinceProbe   int      // their total size
	maxSizeSinceProbe int      // size of the largest of their packets

	lastProbe     time.Time
	nextFullProbe time.Time // when the next periodic probe is due; zero before the first
	lostProbes    int       // probes lost since a full one was acknowledged
	lastSmallAck  time.Time // when a probe below the full size was last acknowledged

	tcpFallbackSince time.Time // start of the TCP fallback, or zero while UDP is in use
}

// usesTCP reports whether the path has fallen back to TCP. p may be nil.
func (p *udpPath) usesTCP() bool { return p != nil && !p.tcpFallbackSince.IsZero() }

type pendingProbe struct {
	peer     string
	fullSize bool
	sentAt   time.Time
}

// tick sends the probes that are due. If a probe to a peer has timed out, tick resends the recent datagrams for that
// peer over TCP, because they may have been lost too.
func (u *udpMonitor) tick(now time.Time) {
	peers := u.peers()
	u.mu.Lock()

	// Forget the paths to former peers, and the probes that will no longer be acknowledged.
	alive := make(map[string]*udpPath, len(peers))
	for _, peer := range peers {
		alive[peer] = u.pathLocked(peer)
	}
	u.paths = alive
	maxProbeAge := lateAckIntervals * u.baseInterval
	maps.DeleteFunc(u.probes, func(_ uint32, p pendingProbe) bool { return now.Sub(p.sentAt) > maxProbeAge })

	// Collect what to send, and send it after unlocking.
	var sends []func()
	periodicDue := u.schedulePeriodicProbesLocked(now)
	probeTimeout := u.baseInterval * 3 / 4
	for peer, p := range alive {
		for _, msg := range p.expireProbe(now, probeTimeout) {
			sends = append(sends, func() { u.sendTCP(peer, msg) })
		}
		for _, size := range u.startProbesLocked(p, periodicDue[p], now) {
			u.seq++
			seq := u.seq | firstProbeSeq
			u.probes[seq] = pendingProbe{peer: peer, fullSize: size >= fullProbeSize, sentAt: now}
			p.pendingSeq = seq // of two probes, the path waits for the second, which is the larger
			sends = append(sends, func() { u.sendProbe(peer, seq, size) })
		}
	}
	u.mu.Unlock()

	for _, send := range sends {
		send()
	}
}

// pathLocked returns the path to a peer, and creates it if necessary.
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
	return u.paths[peer].usesTCP()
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

// recordAck records the acknowledgement of a probe. A late one also counts, since it shows that UDP works.
func (u *udpMonitor) recordAck(seq uint32, now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()

	probe, ok := u.probes[seq]
	p := u.paths[probe.peer]
	delete(u.probes, seq)
	if !ok || p == nil {
		return
	}

	if p.pendingSeq == seq {
		p.pendingSeq = noProbe
		p.awaitingAck = nil
	}
	if probe.fullSize {
		p.lostProbes = 0
		p.tcpFallbackSince = time.Time{}
	} else {
		p.lastSmallAck = now
	}
}

// idleProbeInterval returns the minimum time between periodic probes to one peer. It is 10 seconds, or 150 ms per peer
// in a large cluster, so that a node sends at most seven such probes per second.
func (u *udpMonitor) idleProbeInterval() time.Duration {
	return max(10*u.baseInterval, time.Duration(len(u.paths))*u.baseInterval*3/20)
}

// schedulePeriodicProbesLocked chooses the paths that get their periodic full probe now. While no probes are being
// lost, the paths take turns at one probe per 2.5 seconds, which limits idle traffic in a cluster of any size. After a
// loss, every path is tested at idleProbeInterval, because the cause may affect other peers too.
func (u *udpMonitor) schedulePeriodicProbesLocked(now time.Time) map[*udpPath]bool {
	anyLost := false
	for _, p := range u.paths {
		anyLost = anyLost || p.lostProbes > 0
	}

	due := map[*udpPath]bool{}
	var oldest *udpPath // of the paths that must take turns, the one that has waited longest
	for _, p := range u.paths {
		if now.Before(p.nextFullProbe) || p.pendingSeq != noProbe {
			continue
		}
		switch {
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

// takeSent returns the datagrams sent since the last probe, and forgets them.
func (p *udpPath) takeSent() [][]byte {
	sent := p.sentSinceProbe
	p.sentSinceProbe = nil
	p.bytesSinceProbe = 0
	p.maxSizeSinceProbe = 0
	return sent
}

// expireProbe counts the pending probe as lost if it is older than timeout. It then returns the recent datagrams, which
// may have been lost too.
func (p *udpPath) expireProbe(now time.Time, timeout time.Duration) (resend [][]byte) {
	if p.pendingSeq == noProbe || now.Sub(p.lastProbe) < timeout {
		return nil
	}

	resend = append(p.awaitingAck, p.takeSent()...)
	p.pendingSeq = noProbe
	p.awaitingAck = nil

	p.lostProbes++
	if p.lostProbes >= maxLostProbes && !p.usesTCP() {
		p.tcpFallbackSince = now
	}
	return resend
}

// startProbesLocked returns the sizes of the probes to send on a path now, and records them as sent. The last probe is
// at least as large as any datagram since the previous one, so its acknowledgement shows that they get through.
func (u *udpMonitor) startProbesLocked(p *udpPath, periodicDue bool, now time.Time) (sizes []int) {
	if p.pendingSeq != noProbe {
		return nil // wait for the acknowledgement or the timeout
	}

	sinceLastProbe := now.Sub(p.lastProbe)
	switch {
	case p.usesTCP():
		if sinceLastProbe < u.idleProbeInterval()/4 {
			return nil
		}
		// The full probe detects a recovery. The small one tells UDPLargeLost from UDPBlocked.
		sizes = []int{unpaddedProbe, fullProbeSize}
	case p.lostProbes > 0 || periodicDue:
		sizes = []int{max(fullProbeSize, p.maxSizeSinceProbe)}
		p.nextFullProbe = now.Add(u.idleProbeInterval())
	case len(p.sentSinceProbe) > 0 && sinceLastProbe >= u.baseInterval/2:
		// Confirm the recent datagrams.
		sizes = []int{p.maxSizeSinceProbe}
	default:
		return nil
	}

	p.lastProbe = now
	p.awaitingAck = p.takeSent()
	return sizes
}

// pathFault returns the fault of the UDP path to a peer, or "". A fault is reported only after memberlist has had time
// to declare a dead peer failed, so that a dead peer is not mistaken for a UDP problem.
func (u *udpMonitor) pathFault(peer string, now time.Time) UDPFault {
	u.mu.Lock()
	defer u.mu.Unlock()

	p := u.paths[peer]
	switch {
	case !p.usesTCP() || now.Sub(p.tcpFallbackSince) < faultReportIntervals*u.baseInterval:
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

	if !u.paths[peer].usesTCP() {
		return 0
	}

	tcpPeers := 0
	for _, p := range u.paths {
		if p.usesTCP() {
			tcpPeers++
		}
	}
	return max(u.baseInterval/10, time.Duration(tcpPeers)*u.baseInterval/200)
}
