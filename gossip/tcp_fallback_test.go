package gossip

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// simulatedPath drives udpMonitor with a simulated clock. The path carries packets of up to mtu bytes.
type simulatedPath struct {
	*udpMonitor
	now      time.Time
	mtu      int
	probes   int
	streamed []string
}

func newSimulatedPath(peers ...string) *simulatedPath {
	s := &simulatedPath{now: time.Unix(1e9, 0), mtu: 1500}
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
			if max(size, 100) <= s.mtu {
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

func TestBrokenUDPPathFallsBackToTCP(t *testing.T) {
	for _, tt := range []struct {
		mtu    int
		resent []string
		fault  UDPFault
	}{
		{mtu: 1500},
		{mtu: 0, resent: []string{"small", "large"}, fault: UDPBlocked},
		{mtu: 600, resent: []string{"large"}, fault: UDPLargeLost},
	} {
		path := newSimulatedPath("mx2")
		check := func(when string, wantTCP bool, wantFault UDPFault) {
			t.Helper()
			if got := path.usesTCP("mx2"); got != wantTCP {
				t.Errorf("MTU %d: usesTCP %s = %v, want %v", tt.mtu, when, got, wantTCP)
			}
			if got := path.pathFault("mx2", path.now); got != wantFault {
				t.Errorf("MTU %d: pathFault %s = %q, want %q", tt.mtu, when, got, wantFault)
			}
		}
		path.advance(time.Second)

		// The path breaks, and the lost datagrams are resent.
		path.mtu = tt.mtu
		path.recordSent("mx2", []byte("small"), 200)
		path.advance(time.Second / 2)
		path.recordSent("mx2", []byte("large"), 1100)
		path.advance(2 * time.Second)
		if !slices.Equal(path.streamed, tt.resent) {
			t.Errorf("MTU %d: resent %q, want %q", tt.mtu, path.streamed, tt.resent)
		}

		// The fallback begins before the fault is reported.
		broken := tt.fault != ""
		path.advance(5 * time.Second)
		check("after 7 s", broken, "")
		path.advance(20 * time.Second)
		check("after 27 s", broken, tt.fault)

		path.mtu = 1500
		path.advance(5 * time.Second)
		check("after the path is fixed", false, "")
	}
}

// In the largest cluster, a fault on an idle path is reported within a minute, at a bounded rate of probes and
// connections.
func TestTCPFallbackIsRateLimitedInLargeCluster(t *testing.T) {
	var peers []string
	for i := range 199 {
		peers = append(peers, strings.Repeat("x", i+1))
	}
	path := newSimulatedPath(peers...)
	path.advance(time.Second)

	path.probes = 0
	path.advance(5 * time.Minute)
	if path.probes > 120 {
		t.Errorf("%d probes in five idle minutes, want at most 120", path.probes)
	}

	path.mtu = 0
	path.advance(time.Minute)
	minDelay := time.Duration(len(peers)) * time.Second / 200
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
	for _, key := range []string{"", testKey(1)} {
		var fullSize atomic.Bool
		a := startNode(t, "a", key, func(o *Options) {
			o.tuning.onPacket = func(packet []byte) { fullSize.CompareAndSwap(false, len(packet) == fullProbeSize) }
		})
		b := startNode(t, "b", key, func(o *Options) { o.Peers = []string{a.Addr().String()} })
		waitForMembership(t, a, b)

		waitFor(t, "a full-size probe arrives", fullSize.Load)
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
