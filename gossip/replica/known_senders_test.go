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
	list = h.knownSenders[min(n*size, len(h.knownSenders)):min((n+1)*size, len(h.knownSenders))]
	if (n+1)*size < len(h.knownSenders) {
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
	w := newSimCluster(1, 4)
	w.hosts[3].wire = 1
	w.hosts[0].setKnownSenders(5000)
	sent, bytes := 0, 0
	w.onWire = func(from, _ string, msg []byte, _ bool) {
		if msg[1] == kindKnownSenders {
			sent = sent + 1
			bytes = bytes + len(msg)
			if from != "mx1" || len(msg) > MaxDatagram {
				t.Errorf("%s sends %d bytes", from, len(msg))
			}
		}
	}
	w.startAll()
	w.run(2 * time.Minute)
	for _, h := range w.hosts[1:3] {
		if n := h.countMissingSenders(w.hosts[0]); n > 0 {
			t.Errorf("%s lacks %d senders", h.name, n)
		}
	}
	if each := float64(bytes) / 10_000; each > 5 || sent > 60 {
		t.Errorf("%.1f bytes per sender, %d messages", each, sent)
	}
	if st := w.hosts[3].node.Stats(); w.hosts[3].peerKnownSenders != nil || st.UnknownKind+st.UnknownVersion > 0 {
		t.Errorf("a version 1 node received known senders: %+v", st)
	}

	late := netip.MustParseAddr("198.51.100.200")
	w.hosts[0].knownSenders = append(w.hosts[0].knownSenders, late)
	was := sent
	w.run(30 * time.Minute)
	if sent != was || w.hosts[1].peerKnownSenders[late] {
		t.Errorf("%d messages before the hour is over", sent-was)
	}
	w.net.lossRate = 0.3
	w.run(time.Hour)
	w.net.lossRate = 0
	if w.hosts[1].countMissingSenders(w.hosts[0]) > 1 {
		t.Error("previously received senders are missing")
	}
	w.run(time.Hour)
	if w.hosts[1].countMissingSenders(w.hosts[0]) > 0 {
		t.Error("a sender that became known later was not replicated")
	}
}

// Two nodes do not learn of each other at the same moment, and a node discards the messages of an unknown one.
func TestKnownSendersWaitUntilPeerKnowsThisNode(t *testing.T) {
	w := newSimCluster(1, 2)
	w.hosts[0].setKnownSenders(10)

	w.net.lossRate = 1
	w.startAll()
	w.run(3 * time.Second)
	w.net.lossRate = 0
	w.run(10 * time.Second)

	if n := w.hosts[1].countMissingSenders(w.hosts[0]); n > 0 {
		t.Errorf("mx2 lacks %d known senders, want 0", n)
	}
}

// Members that do not support the exchange of known senders must not slow it down for those that do.
func TestOldPeersDoNotDelayKnownSenders(t *testing.T) {
	w := newSimCluster(1, 12)
	for _, h := range w.hosts[2:] {
		h.wire = 1
	}
	w.hosts[0].setKnownSenders(5000)
	w.startAll()
	w.run(time.Minute)
	if n := w.hosts[1].countMissingSenders(w.hosts[0]); n > 0 {
		t.Errorf("mx2 lacks %d senders", n)
	}
}

// The test checks the version 2 encoding of a list with both IPv4 and IPv6 addresses.
func TestKnownSendersMessageEncoding(t *testing.T) {
	list := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8:1:2::"), netip.MustParseAddr("192.0.2.9")}
	msg := withVersion(encodeKnownSenders(list), 2)
	if got, want := hex.EncodeToString(msg), "020800"+"02"+"c0000201"+"c0000209"+"20010db800010002"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	now := simStart
	var received []netip.Addr
	n, _ := newStandaloneNode(t, "mx2", &now, Options{HeardKnown: func(list []netip.Addr) { received = list }})
	n.Receive("mx1", msg)
	if !slices.Equal(received, []netip.Addr{list[0], list[2], list[1]}) {
		t.Errorf("received %v", received)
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
	was := received
	n.Receive("mx1", msg)
	n.Receive("mx3", msg)
	if received != was+200 {
		t.Errorf("%d senders were accepted, want 200 from mx3", received-was)
	}
	r := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		now = now.Add(time.Second)
		b := msg[:r.IntN(len(msg))]
		if r.IntN(2) == 0 {
			b = append(appendHeader(nil, kindKnownSenders), binary.AppendUvarint(nil, r.Uint64()>>r.IntN(64))...)
		}
		n.Receive("mx3", b)
	}
}
