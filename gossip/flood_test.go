package gossip

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/door"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// JoinOnce makes c contact a peer, and does not retry. With retries, a node could get through a flood by chance.
func JoinOnce(c *Cluster, peer netip.AddrPort) error { return c.rejoiner.join("peer", peer) }

// FloodConnections keeps n unauthenticated connections open until the test ends, and reopens any that are closed. Each
// sends a valid frame header, which earns it the longest timeout, and then trickles single bytes. FloodConnections
// returns once all of them have connected.
func FloodConnections(t testing.TB, n int, dial func(i int) (net.Conn, error)) {
	t.Helper()
	flood := &connectionFlood{conns: make([]net.Conn, n), dial: dial}
	if err := flood.refresh(); err != nil {
		t.Fatal(err)
	}

	stop := make(chan struct{})
	done := make(chan error, 1)
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
				return
			case <-time.After(5 * time.Millisecond): // leave CPU time for the nodes under test
			}
			if err := flood.refresh(); err != nil {
				done <- err
				return
			}
		}
	}()

	t.Cleanup(func() {
		close(stop)
		if err := <-done; err != nil {
			t.Errorf("connection flood: %v", err)
		}
		for _, c := range flood.conns {
			c.Close()
		}
	})
}

type connectionFlood struct {
	conns []net.Conn // nil before the first connect
	dial  func(i int) (net.Conn, error)
}

// refresh sends one byte on each open connection, and reopens the others.
func (f *connectionFlood) refresh() error {
	const announcedLength = 4096
	header := binary.BigEndian.AppendUint32([]byte{typeEncrypt}, announcedLength)
	header = withLabel(defaultLabel, header)

	for i, conn := range f.conns {
		if conn != nil {
			if _, err := conn.Write([]byte{0}); err == nil {
				continue
			}
			conn.Close()
		}

		conn, err := f.dial(i)
		if err != nil {
			return fmt.Errorf("connection %d: %w", i, err)
		}
		f.conns[i] = conn
		_, _ = conn.Write(header) // the node may already have closed the connection
	}
	return nil
}

// floodSource returns a different loopback address for each i, with 100 addresses in each /24.
func floodSource(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{127, 99, byte(i / 100), byte(1 + i%100)})
}

// dialFrom opens a TCP connection from the local address a.
func dialFrom(a netip.Addr, to netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{KeepAlive: -1, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(a, 0))}
	return d.Dial("tcp", to.String())
}

// Hundreds of unauthenticated connections from as many addresses lock out neither existing nor new members.
func TestConnectionFloodDoesNotLockOutMembers(t *testing.T) {
	nodes := startCluster(t, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]
	FloodConnections(t, 300, func(i int) (net.Conn, error) { return dialFrom(floodSource(i), a.Addr()) })

	c := startNode(t, "c", clusterKey, nil)
	if err := JoinOnce(c.Cluster, a.Addr()); err != nil {
		t.Fatalf("join during the flood: %v, want success at the first attempt", err)
	}
	waitFor(t, "a receives a message from the new member", func() bool {
		return c.Send("a", []byte("hello")) && a.receivedCount("c: hello") > 0
	})
	expectStreamsDelivered(t, b, a)

	if n := a.transport.nonMemberSlots.InUse(); n > maxNonMemberStreams {
		t.Errorf("%d connections from unknown addresses are open, want at most %d", n, maxNonMemberStreams)
	}
}

// Attackers that share a member's address, for example behind a NAT, occupy the member slots. The member must still get
// through.
func TestMemberSurvivesFloodFromItsOwnAddress(t *testing.T) {
	nodes := startCluster(t, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	FloodConnections(t, 150, func(int) (net.Conn, error) { return dialFrom(b.Addr().Addr(), a.Addr()) })
	waitFor(t, "all member slots are in use", func() bool {
		return a.transport.memberSlots.InUse() == maxMemberStreams
	})

	expectStreamsDelivered(t, b, a)
}

// If a stream is closed unread because no slot is free, the sender notices and retries.
func TestStreamIsRetriedWhenPeerHasNoFreeSlot(t *testing.T) {
	nodes := startClusterWith(t, withoutProbes, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	// Occupy all slots of a.
	var held []*door.Slot
	capacities := map[*door.Limiter]int{
		a.transport.memberSlots:    maxMemberStreams,
		a.transport.nonMemberSlots: maxNonMemberStreams,
	}
	for limiter, n := range capacities {
		for range n {
			held = append(held, holdSlot(t, limiter, b.Addr().Addr()))
		}
	}

	if err := b.transport.sendReliable(a.Addr(), []byte("unread")); err == nil {
		t.Error("sendReliable to a node without a free slot succeeded, want an error")
	}

	busy := a.Counters().Busy
	b.mustStream("a", "hello")
	waitFor(t, "the stream is denied a slot", func() bool { return a.Counters().Busy > busy })

	// Once there is room, the retry succeeds.
	for _, slot := range held {
		slot.Release()
	}
	waitFor(t, "the message is resent", func() bool { return a.receivedCount("b: hello") > 0 })
}

// holdSlot returns a slot from which no new connection can evict the caller. The nodes' own connections compete for it.
func holdSlot(t *testing.T, limiter *door.Limiter, from netip.Addr) (slot *door.Slot) {
	t.Helper()
	waitFor(t, "a slot is free", func() bool {
		var isEvicted atomic.Bool
		slot = limiter.Acquire(door.ClientAt(from), func() { isEvicted.Store(true) })
		if slot == nil {
			return false
		}

		slot.MarkRequestReceived()
		return !isEvicted.Load()
	})
	return slot
}

// expectStreamsDelivered checks that a member can deliver messages over 20 consecutive TCP connections.
func expectStreamsDelivered(t *testing.T, from, to *testNode) {
	t.Helper()
	for i := range 20 {
		from.mustStream(to.Name(), fmt.Sprint(i))
		waitFor(t, "the member's message arrives", func() bool {
			return to.receivedCount(fmt.Sprintf("%s: %d", from.Name(), i)) > 0
		})
	}
}

// Connections that send nothing, or an incomplete header, time out and release their slots.
func TestIdleConnectionsReleaseTheirSlots(t *testing.T) {
	a := startNode(t, "a", clusterKey, nil)

	var open []net.Conn
	defer func() {
		for _, c := range open {
			c.Close()
		}
	}()

	// Each connection sends only the first byte of a header.
	const connections, connectionsPerHost = 100, 3
	for i := range connections {
		c, err := dialFrom(floodSource(i/connectionsPerHost), a.Addr())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write([]byte{typeLabel}) // the node may already have closed the connection
		open = append(open, c)
	}

	// Evicted connections count as Busy, and those that keep their slot until the timeout count as Refused. On a slow
	// machine, the first ones time out before the last ones connect.
	waitFor(t, "all connections are closed", func() bool {
		c := a.Counters()
		return c.Busy+c.Refused == connections
	})
	if c := a.Counters(); c.Refused < maxNonMemberStreams {
		t.Errorf("%d connections timed out, want at least %d", c.Refused, maxNonMemberStreams)
	}

	waitFor(t, "all slots are free", func() bool {
		a.transport.mu.Lock()
		defer a.transport.mu.Unlock()
		return a.transport.nonMemberSlots.InUse() == 0 && len(a.transport.conns) == 0
	})
}

// A UDP flood overflows the socket buffer, so some packets from members are lost too. Members then ping over TCP, so
// none is declared failed and a new member can join.
func TestMembershipSurvivesUDPFlood(t *testing.T) {
	testenv.Require(t, testenv.Slow)

	// The first interval is the production default. The others are for a machine that is too busy to keep it.
	for _, probe := range []time.Duration{time.Second, 3 * time.Second, 9 * time.Second} {
		hasStalled := false
		t.Run(probe.String(), func(t *testing.T) { hasStalled = checkMembershipInUDPFlood(t, probe) })
		if !hasStalled {
			return
		}
	}
	t.Error("a member was declared failed at every probe interval, want both to stay alive")
}

// checkMembershipInUDPFlood floods a cluster with the given probe interval. It returns true instead of failing the test
// if a member was declared failed and the test process itself stalled for longer than the probe timeout.
func checkMembershipInUDPFlood(t *testing.T, probe time.Duration) (hasStalled bool) {
	configure := func(o *Options) {
		withFailureDetection(o)
		o.tuning.probeInterval = probe
	}
	nodes := startClusterWith(t, configure, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	// Flood a until the test ends.
	garbage := withLabel(defaultLabel, append([]byte{encryptionVersion}, make([]byte, 1300)...))
	var senders sync.WaitGroup
	var enough atomic.Bool
	start := time.Now()
	for i := range 3 {
		senders.Go(func() {
			from := &net.UDPAddr{IP: net.IPv4(127, 99, 0, byte(1+i))}
			conn, err := net.DialUDP("udp4", from, net.UDPAddrFromAddrPort(a.Addr()))
			if err != nil {
				t.Errorf("dial from %s: %v", from, err)
				return
			}
			defer conn.Close()

			for !enough.Load() {
				_, _ = conn.Write(garbage) // packets that overflow the buffer are meant to be lost
			}
		})
	}
	defer senders.Wait()
	defer enough.Store(true)

	c := startNodeJoining(t, "c", a)
	waitFor(t, "a receives a message from the new member", func() bool {
		return c.Stream("a", []byte("hello")) && a.receivedCount("c: hello") > 0
	})

	var longestStall time.Duration
	for time.Since(start) < 6*probe { // long enough for an unresponsive member to be declared failed
		hello := append(appendEnvelope(nil, kindMessage, "b"), "hello"...)
		if err := b.transport.sendReliable(a.Addr(), hello); err != nil {
			t.Fatal(err)
		}

		sleptAt := time.Now()
		time.Sleep(10 * time.Millisecond)
		longestStall = max(longestStall, time.Since(sleptAt))
	}

	for _, n := range []*testNode{a, b} {
		if !slices.ContainsFunc([]string{"a failed", "b failed"}, n.sawEvent) {
			continue
		}
		if longestStall > probe/2 { // memberlist's probe timeout
			t.Logf("inconclusive: a sleep of 10ms took %s", longestStall)
			return true
		}
		t.Errorf("%s declared a member failed, want both to stay alive", n.Name())
	}
	t.Logf("%d packets were rejected", a.Counters().Refused)
	return false
}
