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
	for _, c := range []struct {
		mtu    int
		resent []string
		fault  UDPFault
	}{{1500, nil, ""}, {0, []string{"small", "large"}, UDPBlocked}, {600, []string{"large"}, UDPLargeLost}} {
		s := newSimulatedPath("mx2")
		s.advance(time.Second)
		s.mtu = c.mtu
		s.recordSent("mx2", []byte("small"), 200)
		s.advance(time.Second / 2)
		s.recordSent("mx2", []byte("large"), 1100)
		s.advance(2 * time.Second)
		if !slices.Equal(s.streamed, c.resent) {
			t.Errorf("MTU %d: resent %q, want %q", c.mtu, s.streamed, c.resent)
		}
		s.advance(5 * time.Second)
		if s.usesTCP("mx2") != (c.fault != "") || s.pathFault("mx2", s.now) != "" {
			t.Errorf("MTU %d: after 7 s, TCP is used: %v, fault %q", c.mtu, s.usesTCP("mx2"), s.pathFault("mx2", s.now))
		}
		s.advance(20 * time.Second)
		if s.pathFault("mx2", s.now) != c.fault {
			t.Errorf("MTU %d: fault %q, want %q", c.mtu, s.pathFault("mx2", s.now), c.fault)
		}
		s.mtu = 1500
		s.advance(5 * time.Second)
		if s.usesTCP("mx2") || s.pathFault("mx2", s.now) != "" {
			t.Errorf("MTU %d: the path does not recover", c.mtu)
		}
	}
}

// In the largest cluster, a fault on an idle path is reported within a minute, at a bounded rate of probes and
// connections.
func TestTCPFallbackIsRateLimitedInLargeCluster(t *testing.T) {
	var peers []string
	for i := range 199 {
		peers = append(peers, strings.Repeat("x", i+1))
	}
	s := newSimulatedPath(peers...)
	s.advance(time.Second)
	s.probes = 0
	s.advance(5 * time.Minute)
	if s.probes > 120 {
		t.Errorf("%d probes in five idle minutes, want at most 120", s.probes)
	}
	s.mtu = 0
	s.advance(time.Minute)
	for _, p := range peers {
		if s.pathFault(p, s.now) != UDPBlocked || s.batchDelay(p) < time.Duration(len(peers))*time.Second/200 {
			t.Fatalf("fault %q, delay %s", s.pathFault(p, s.now), s.batchDelay(p))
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
