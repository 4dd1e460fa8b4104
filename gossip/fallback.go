package gossip

import (
	"context"
	"maps"
	"sync"
	"time"
)

// UDPFault describes why messages to a member are sent by TCP.
type UDPFault string

// The faults of a UDP path. A probe needs both directions, so neither says which one is broken.
const (
	UDPBlocked   UDPFault = "blocked"    // no probe is acknowledged
	UDPLargeLost UDPFault = "large_lost" // small probes are acknowledged, and large ones are not
)

const (
	// fullProbe is the UDP payload of a full-size probe, in bytes. Every IPv6 path must carry it.
	fullProbe = packet6
	// maxUnconfirmed limits the bytes that are kept per peer to be sent again. The receiver must request what exceeds it.
	maxUnconfirmed = 64 << 10
	// fallbackAfter is the number of consecutive lost probes after which a peer gets its messages by TCP.
	fallbackAfter = 3
	// firstProbeSeq keeps the sequence numbers of probes apart from memberlist's, which count up from 1.
	firstProbeSeq = 1 << 31
)

// udpPaths finds out which peers cannot be reached by UDP. memberlist does not: it keeps a member alive as long as a TCP ping succeeds.
//
// Datagrams to a peer are kept until a later probe of at least their size is acknowledged. If the probe is lost, they are sent again by
// TCP. After fallbackAfter lost probes all messages use TCP, until a full-size probe is acknowledged. Peers without traffic are probed at
// a low rate, so that a fault is known before it matters.
//
// All times are multiples of unit, memberlist's probe interval of one second.
type udpPaths struct {
	unit   time.Duration
	peers  func() []string
	probe  func(peer string, seq uint32, size int)
	stream func(peer string, msg []byte) bool

	mu     sync.Mutex
	paths  map[string]*udpPath
	probes map[uint32]probe // not yet acknowledged
	seq    uint32
}

type udpPath struct {
	covered  [][]byte // datagrams that precede the outstanding probe
	recent   [][]byte // datagrams sent after the last probe
	bytes    int      // of recent
	largest  int      // the largest packet among recent
	awaited  uint32   // the outstanding probe; 0: none
	probed   time.Time
	fullDue  time.Time // when the next full-size probe is due
	lost     int       // probes lost since the last full-size one was acknowledged
	down     time.Time // when the fallback began; zero: UDP is in use
	smallAck time.Time // when a smaller probe was last acknowledged
}

type probe struct {
	peer string
	full bool
	sent time.Time
}

func (u *udpPaths) run(ctx context.Context) {
	tick := time.NewTicker(u.unit / 4)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			u.step(time.Now())
		}
	}
}

func (u *udpPaths) pathLocked(peer string) *udpPath {
	p := u.paths[peer]
	if p == nil {
		p = &udpPath{}
		u.paths[peer] = p
	}
	return p
}

// usesTCP reports whether the fallback is in effect for peer.
func (u *udpPaths) usesTCP(peer string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := u.paths[peer]
	return p != nil && !p.down.IsZero()
}

// sent records that msg was sent in a packet of size bytes. It keeps msg.
func (u *udpPaths) sent(peer string, msg []byte, size int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if p := u.pathLocked(peer); p.bytes+len(msg) <= maxUnconfirmed {
		p.recent, p.bytes, p.largest = append(p.recent, msg), p.bytes+len(msg), max(p.largest, size)
	}
}

// acknowledged records the response to a probe. A late response counts too, since it shows that the path works.
func (u *udpPaths) acknowledged(seq uint32, now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	sent, ok := u.probes[seq]
	p := u.paths[sent.peer]
	if delete(u.probes, seq); !ok || p == nil {
		return
	}
	if p.awaited == seq {
		p.awaited, p.covered = 0, nil
	}
	if sent.full {
		p.lost, p.down = 0, time.Time{}
	} else {
		p.smallAck = now
	}
}

// idleInterval is the time between two full-size probes to a peer. It grows with the cluster, which limits a node to seven per second.
func (u *udpPaths) idleInterval() time.Duration {
	return max(10*u.unit, time.Duration(len(u.paths))*u.unit*3/20)
}

// step sends the probes that are due, and the datagrams whose probe was lost.
func (u *udpPaths) step(now time.Time) {
	var sends []func()
	peers := u.peers()
	u.mu.Lock()
	alive := make(map[string]*udpPath, len(peers))
	for _, peer := range peers {
		alive[peer] = u.pathLocked(peer)
	}
	u.paths = alive
	maps.DeleteFunc(u.probes, func(_ uint32, p probe) bool { return now.Sub(p.sent) > 10*u.unit })
	for peer, p := range alive {
		for _, msg := range p.expire(now, u.unit*3/4) {
			sends = append(sends, func() { u.stream(peer, msg) })
		}
		for _, size := range u.dueProbes(p, now) {
			u.seq++
			seq := u.seq | firstProbeSeq
			u.probes[seq], p.awaited = probe{peer, size >= fullProbe, now}, seq
			sends = append(sends, func() { u.probe(peer, seq, size) })
		}
	}
	u.mu.Unlock()
	for _, send := range sends {
		send()
	}
}

// expire gives up on a probe that is older than timeout, and returns the datagrams that may be lost.
func (p *udpPath) expire(now time.Time, timeout time.Duration) (resend [][]byte) {
	if p.awaited == 0 || now.Sub(p.probed) < timeout {
		return nil
	}
	resend = append(p.covered, p.recent...)
	p.awaited, p.covered, p.recent, p.bytes, p.largest = 0, nil, nil, 0, 0
	if p.lost++; p.lost >= fallbackAfter && p.down.IsZero() {
		p.down = now
	}
	return resend
}

// dueProbes returns the sizes of the probes to send now. The last one covers the recent datagrams.
func (u *udpPaths) dueProbes(p *udpPath, now time.Time) (sizes []int) {
	age := now.Sub(p.probed)
	switch {
	case p.awaited != 0:
	case !p.down.IsZero():
		if age >= u.idleInterval()/4 {
			sizes = []int{0, fullProbe}
		}
	case p.lost > 0 || !now.Before(p.fullDue):
		sizes, p.fullDue = []int{max(fullProbe, p.largest)}, now.Add(u.idleInterval())
	case len(p.recent) > 0 && age >= u.unit/2:
		sizes = []int{p.largest}
	}
	if sizes != nil {
		p.probed, p.covered, p.recent, p.bytes, p.largest = now, p.recent, nil, 0, 0
	}
	return sizes
}

// fault returns the fault of the path to peer, or "". It waits until memberlist would have declared a dead peer failed.
func (u *udpPaths) fault(peer string, now time.Time) UDPFault {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch p := u.paths[peer]; {
	case p == nil || p.down.IsZero() || now.Sub(p.down) < 20*u.unit:
		return ""
	case now.Sub(p.smallAck) < u.idleInterval():
		return UDPLargeLost
	}
	return UDPBlocked
}

// batchDelay is the pause between two connections to peer. In the fallback it lets messages accumulate, and limits a node to about ten
// connections per second to one peer and 200 to all.
func (u *udpPaths) batchDelay(peer string) time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()
	if p := u.paths[peer]; p == nil || p.down.IsZero() {
		return 0
	}
	down := 0
	for _, p := range u.paths {
		down += btoi(!p.down.IsZero())
	}
	return max(u.unit/10, time.Duration(down)*u.unit/200)
}
