package gossip

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"
)

// ethernetMTU is the MTU of a working path, and smallProbeSize roughly the size of a ping without padding.
const ethernetMTU, smallProbeSize = 1500, 100

// simulatedPath drives udpMonitor with a simulated clock. The path carries packets of up to mtu bytes.
type simulatedPath struct {
	*udpMonitor
	now      time.Time
	mtu      int
	probes   int
	streamed []string
}

func newSimulatedPath(peers ...string) *simulatedPath {
	s := &simulatedPath{now: time.Unix(1e9, 0), mtu: ethernetMTU}
	s.udpMonitor = &udpMonitor{
		baseInterval: time.Second,
		paths:        map[string]*udpPath{},
		probes:       map[uint32]pendingProbe{},
		peers:        func() []string { return peers },
		sendTCP: func(_ string, msg []byte) bool {
			s.streamed = append(s.streamed, string(msg))
			return true
		},
		sendProbe: func(_ string, seq uint32, size int) {
			s.probes++
			if max(size, smallProbeSize) <= s.mtu {
				s.recordAck(seq, s.now)
			}
		},
	}
	return s
}

func (s *simulatedPath) advance(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); {
		s.now = s.now.Add(s.baseInterval / 4)
		s.tick(s.now)
	}
}

func (s *simulatedPath) wantTCPFallback(t *testing.T, when string, want bool) {
	t.Helper()
	if got := s.usesTCP("mx2"); got != want {
		t.Errorf("usesTCP %s = %v, want %v", when, got, want)
	}
}

func (s *simulatedPath) wantFault(t *testing.T, when string, want UDPFault) {
	t.Helper()
	if got := s.pathFault("mx2", s.now); got != want {
		t.Errorf("pathFault %s = %q, want %q", when, got, want)
	}
}

func TestBrokenUDPPathFallsBackToTCP(t *testing.T) {
	const noFault UDPFault = ""
	for _, tt := range []struct {
		name       string
		mtu        int
		wantResent []string
		wantTCP    bool
		wantFault  UDPFault
	}{
		{name: "working", mtu: ethernetMTU},
		{name: "blocked", mtu: 0, wantResent: []string{"small", "large"}, wantTCP: true, wantFault: UDPBlocked},
		{name: "small MTU", mtu: 600, wantResent: []string{"large"}, wantTCP: true, wantFault: UDPLargeLost},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := newSimulatedPath("mx2")
			path.advance(time.Second)

			// The path breaks, and the lost datagrams are resent.
			const smallSize, largeSize = 200, 1100
			path.mtu = tt.mtu
			path.recordSent("mx2", []byte("small"), smallSize)
			path.advance(time.Second / 2)
			path.recordSent("mx2", []byte("large"), largeSize)
			path.advance(2 * time.Second)
			if !slices.Equal(path.streamed, tt.wantResent) {
				t.Errorf("resent %q, want %q", path.streamed, tt.wantResent)
			}

			// The fallback begins before the fault is reported.
			path.advance(5 * time.Second)
			path.wantTCPFallback(t, "after 7 s", tt.wantTCP)
			path.wantFault(t, "after 7 s", noFault)

			path.advance(20 * time.Second)
			path.wantTCPFallback(t, "after 27 s", tt.wantTCP)
			path.wantFault(t, "after 27 s", tt.wantFault)

			// Both end when the path works again.
			path.mtu = ethernetMTU
			path.advance(5 * time.Second)
			path.wantTCPFallback(t, "after the path is fixed", false)
			path.wantFault(t, "after the path is fixed", noFault)
		})
	}
}

// In the largest cluster, a fault on an idle path is reported within a minute, at a bounded rate of probes and
// connections.
func TestTCPFallbackIsRateLimitedInLargeCluster(t *testing.T) {
	const clusterSize = 200
	var peers []string
	for i := range clusterSize - 1 {
		peers = append(peers, fmt.Sprint("mx", i))
	}
	path := newSimulatedPath(peers...)
	path.advance(time.Second)

	path.probes = 0
	path.advance(5 * time.Minute)
	if path.probes > 120 {
		t.Errorf("%d probes in five idle minutes, want at most 120", path.probes)
	}

	// UDP fails on all paths. Batches are then delayed so that all peers together get a limited rate of connections.
	const maxConnectionsPerSecond = 200
	path.mtu = 0
	path.advance(time.Minute)
	minDelay := time.Duration(len(peers)) * time.Second / maxConnectionsPerSecond
	for _, peer := range peers {
		if got := path.pathFault(peer, path.now); got != UDPBlocked {
			t.Fatalf("pathFault(%s) after a minute without UDP = %q, want %q", peer, got, UDPBlocked)
		}
		if got := path.batchDelay(peer); got < minDelay {
			t.Fatalf("batchDelay(%s) = %s, want at least %s", peer, got, minDelay)
		}
	}
}

// memberlist answers a padded probe, with and without encryption, and the probe has the requested size.
func TestProbeIsAcknowledged(t *testing.T) {
	t.Parallel()
	for _, key := range []string{noKey, clusterKey} {
		var fullSize atomic.Bool
		a := startNode(t, "a", key, func(o *Options) {
			o.tuning.onPacket = func(packet []byte) {
				if len(packet) == fullProbeSize {
					fullSize.Store(true)
				}
			}
		})
		b := startNode(t, "b", key, withPeer(a))
		waitForMembership(t, a, b)

		waitFor(t, "a full-size probe arrives", fullSize.Load)

		// Keep b in the TCP fallback until one of its small probes has been acknowledged. The fallback must then
		// end by itself.
		waitFor(t, "its acknowledgement ends the fallback", func() bool {
			b.udpMonitor.mu.Lock()
			defer b.udpMonitor.mu.Unlock()
			p := b.udpMonitor.pathLocked("a")
			if p.lastSmallAck.IsZero() {
				p.tcpFallbackSince = time.Now()
			}
			return p.tcpFallbackSince.IsZero()
		})
	}
}
