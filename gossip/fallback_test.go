package gossip

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// simulatedPath drives udpPaths with a simulated clock. The path carries packets of up to mtu bytes.
type simulatedPath struct {
	*udpPaths
	now      time.Time
	mtu      int
	probes   int
	streamed []string
}

func newSimulatedPath(peers ...string) *simulatedPath {
	s := &simulatedPath{now: time.Unix(1e9, 0), mtu: 1500}
	s.udpPaths = &udpPaths{
		unit: time.Second, paths: map[string]*udpPath{}, probes: map[uint32]probe{},
		peers:  func() []string { return peers },
		stream: func(_ string, msg []byte) bool { s.streamed = append(s.streamed, string(msg)); return true },
		probe: func(_ string, seq uint32, size int) {
			if s.probes++; max(size, 100) <= s.mtu {
				s.acknowledged(seq, s.now)
			}
		},
	}
	return s
}

func (s *simulatedPath) advance(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); {
		s.now = s.now.Add(s.unit / 4)
		s.step(s.now)
	}
}

func TestFallback(t *testing.T) {
	for _, c := range []struct {
		mtu    int
		resent []string
		fault  UDPFault
	}{{1500, nil, ""}, {0, []string{"small", "large"}, UDPBlocked}, {600, []string{"large"}, UDPLargeLost}} {
		s := newSimulatedPath("mx2")
		s.advance(time.Second)
		s.mtu = c.mtu
		s.sent("mx2", []byte("small"), 200)
		s.advance(time.Second / 2)
		s.sent("mx2", []byte("large"), 1100)
		if s.advance(2 * time.Second); !slices.Equal(s.streamed, c.resent) {
			t.Errorf("MTU %d: sent %q again, want %q", c.mtu, s.streamed, c.resent)
		}
		if s.advance(5 * time.Second); s.usesTCP("mx2") != (c.fault != "") || s.fault("mx2", s.now) != "" {
			t.Errorf("MTU %d: after 7 s, TCP is used: %v, fault %q", c.mtu, s.usesTCP("mx2"), s.fault("mx2", s.now))
		}
		if s.advance(20 * time.Second); s.fault("mx2", s.now) != c.fault {
			t.Errorf("MTU %d: fault %q, want %q", c.mtu, s.fault("mx2", s.now), c.fault)
		}
		s.mtu = 1500
		if s.advance(5 * time.Second); s.usesTCP("mx2") || s.fault("mx2", s.now) != "" {
			t.Errorf("MTU %d: the path does not recover", c.mtu)
		}
	}
}

// In the largest cluster, a fault on an idle path is reported within a minute, at a bounded rate of probes and connections.
func TestFallbackInLargeCluster(t *testing.T) {
	var peers []string
	for i := range 199 {
		peers = append(peers, strings.Repeat("x", i+1))
	}
	s := newSimulatedPath(peers...)
	s.advance(time.Second)
	s.probes = 0
	if s.advance(5 * time.Minute); s.probes > 7*300 {
		t.Errorf("%d probes in five idle minutes", s.probes)
	}
	s.mtu = 0
	s.advance(time.Minute)
	for _, p := range peers {
		if s.fault(p, s.now) != UDPBlocked || s.batchDelay(p) < time.Duration(len(peers))*time.Second/200 {
			t.Fatalf("fault %q, delay %s", s.fault(p, s.now), s.batchDelay(p))
		}
	}
}

// memberlist answers a padded probe, with and without encryption, and the probe has the requested size.
func TestProbeIsAcknowledged(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"", testKey(1)} {
		var fullSize atomic.Bool
		a := open(t, "a", key, func(o *Options) {
			o.tune.tap = func(packet []byte) { fullSize.CompareAndSwap(false, len(packet) == fullProbe) }
		})
		b := open(t, "b", key, func(o *Options) { o.Peers = []string{a.Addr().String()} })
		meet(t, a, b)
		until(t, "a full-size probe arrives", fullSize.Load)
		until(t, "its acknowledgement ends the fallback", func() bool {
			b.udp.mu.Lock()
			defer b.udp.mu.Unlock()
			p := b.udp.pathLocked("a")
			if p.smallAck.IsZero() {
				p.down = time.Now()
			}
			return p.down.IsZero()
		})
	}
}
