package replica

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// knownSendersPart implements Options.Known with parts of 300 addresses.
func (h *simHost) knownSendersPart(n int) (list []netip.Addr, next int) {
	const size = 300
	start := min(n*size, len(h.knownSenders))
	end := min(start+size, len(h.knownSenders))
	list = h.knownSenders[start:end]
	if end < len(h.knownSenders) {
		next = n + 1
	}
	return list, next
}

func (h *simHost) recordKnownSenders(list []netip.Addr) {
	if h.peerKnownSenders == nil {
		h.peerKnownSenders = map[netip.Addr]bool{}
	}
	for _, a := range list {
		h.peerKnownSenders[a] = true
	}
}

func (h *simHost) setKnownSenders(n int) {
	h.knownSenders = nil
	for i := range n {
		a := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
		if i%5 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 6: byte(i >> 8), 7: byte(i)})
		}
		h.knownSenders = append(h.knownSenders, a)
	}
}

func (h *simHost) countMissingSenders(of *simHost) (n int) {
	for _, a := range of.knownSenders {
		if !h.peerKnownSenders[a] {
			n++
		}
	}
	return n
}

// Peers receive a node's known senders at one datagram per second, and lost parts are resent an hour later. A node of
// protocol version 1 receives none of these messages.
func TestKnownSendersAreReplicated(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	sim := newSimCluster(1, 4)
	sim.hosts[3].wire = 1
	sim.hosts[0].setKnownSenders(5000)
	sent, bytes := 0, 0
	sim.onWire = func(from, _ string, msg []byte, _ bool) {
		if msg[1] == kindKnownSenders {
			sent++
			bytes += len(msg)
			if from != "mx1" || len(msg) > MaxDatagram {
				t.Errorf("%s sends %d bytes, want only mx1 and at most %d", from, len(msg), MaxDatagram)
			}
		}
	}

	sim.startAll()
	sim.run(2 * time.Minute)

	for _, h := range sim.hosts[1:3] {
		if n := h.countMissingSenders(sim.hosts[0]); n > 0 {
			t.Errorf("%s lacks %d senders, want 0", h.name, n)
		}
	}
	if each := float64(bytes) / 10_000; each > 5 || sent > 60 {
		t.Errorf("%.1f bytes per sender, %d messages, want at most 5 and 60", each, sent)
	}
	old := sim.hosts[3]
	if old.peerKnownSenders != nil {
		t.Errorf("a version 1 node received %d known senders, want none", len(old.peerKnownSenders))
	}
	if st := old.node.Stats(); st.UnknownKind+st.UnknownVersion > 0 {
		t.Errorf("a version 1 node has Stats() = %+v, want no unknown messages", st)
	}

	// A new sender is not sent before the next pass.
	late := netip.MustParseAddr("198.51.100.200")
	sim.hosts[0].knownSenders = append(sim.hosts[0].knownSenders, late)
	sentBefore := sent
	sim.run(30 * time.Minute)
	if sent != sentBefore || sim.hosts[1].peerKnownSenders[late] {
		t.Errorf("%d messages before the hour is over, want 0 and the new sender unknown", sent-sentBefore)
	}

	// The second pass suffers from packet loss, which the third one repairs.
	sim.net.lossRate = 0.3
	sim.run(time.Hour)
	sim.net.lossRate = 0
	if sim.hosts[1].countMissingSenders(sim.hosts[0]) > 1 {
		t.Error("previously received senders are missing")
	}
	sim.run(time.Hour)
	if sim.hosts[1].countMissingSenders(sim.hosts[0]) > 0 {
		t.Error("a sender that became known later was not replicated")
	}
}

// Two nodes do not learn of each other at the same moment, and a node discards the messages of an unknown one.
func TestKnownSendersWaitUntilPeerKnowsThisNode(t *testing.T) {
	sim := newSimCluster(1, 2)
	sim.hosts[0].setKnownSenders(10)

	sim.net.lossRate = 1
	sim.startAll()
	sim.run(3 * time.Second)
	sim.net.lossRate = 0
	sim.run(10 * time.Second)

	if n := sim.hosts[1].countMissingSenders(sim.hosts[0]); n > 0 {
		t.Errorf("mx2 lacks %d known senders, want 0", n)
	}
}

// Members that do not support the exchange of known senders must not slow it down for those that do.
func TestOldPeersDoNotDelayKnownSenders(t *testing.T) {
	sim := newSimCluster(1, 12)
	for _, h := range sim.hosts[2:] {
		h.wire = 1
	}
	sim.hosts[0].setKnownSenders(5000)

	sim.startAll()
	sim.run(time.Minute)
	if n := sim.hosts[1].countMissingSenders(sim.hosts[0]); n > 0 {
		t.Errorf("mx2 lacks %d senders, want 0", n)
	}
}

func TestKnownSendersMessageEncoding(t *testing.T) {
	list := []netip.Addr{
		netip.MustParseAddr("192.0.2.1"),
		netip.MustParseAddr("2001:db8:1:2::"),
		netip.MustParseAddr("192.0.2.9"),
	}
	msg := withVersion(encodeKnownSenders(list), 2)
	if got, want := hex.EncodeToString(msg), "020800"+"02"+"c0000201"+"c0000209"+"20010db800010002"; got != want {
		t.Errorf("version 2 encoding = %s, want %s", got, want)
	}

	now := simStart
	var received []netip.Addr
	n, _ := newStandaloneNode(t, "mx2", &now, Options{HeardKnown: func(list []netip.Addr) { received = list }})
	n.Receive("mx1", msg)
	if want := []netip.Addr{list[0], list[2], list[1]}; !slices.Equal(received, want) {
		t.Errorf("received %v, want %v", received, want)
	}
}

// Messages beyond the rate limit or from a suspended member are ignored, and random data is harmless.
func TestKnownSendersMessagesAreRateLimited(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	received := 0
	n, _ := newStandaloneNode(t, "mx2", &now, Options{HeardKnown: func(list []netip.Addr) { received += len(list) }})
	h := new(simHost)
	h.setKnownSenders(200)
	msg := encodeKnownSenders(h.knownSenders)

	for range 1000 {
		n.Receive("mx1", msg)
	}
	if want := 200 * int(knownSendersBurstWindow/minKnownSendersInterval+1); received != want {
		t.Errorf("%d senders at once, want %d", received, want)
	}

	now = now.Add(time.Minute)
	n.table.Suspend("mx1", true, now)
	before := received
	n.Receive("mx1", msg)
	n.Receive("mx3", msg)
	if received != before+200 {
		t.Errorf("%d senders were accepted, want 200 from mx3", received-before)
	}

	rng := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		now = now.Add(time.Second)
		b := msg[:rng.IntN(len(msg))]
		if rng.IntN(2) == 0 {
			b = append(appendHeader(nil, kindKnownSenders), binary.AppendUvarint(nil, rng.Uint64()>>rng.IntN(64))...)
		}
		n.Receive("mx3", b)
	}
}
