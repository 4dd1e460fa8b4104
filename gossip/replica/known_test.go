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

// partKnown tells who is known to a host in parts of 300.
func (h *simHost) partKnown(n int) (list []netip.Addr, next int) {
	const size = 300
	if list = h.known[min(n*size, len(h.known)):min((n+1)*size, len(h.known))]; (n+1)*size < len(h.known) {
		next = n + 1
	}
	return list, next
}

func (h *simHost) hearKnown(list []netip.Addr) {
	if h.told == nil {
		h.told = map[netip.Addr]bool{}
	}
	for _, a := range list {
		h.told[a] = true
	}
}

func (h *simHost) knows(n int) {
	h.known = nil
	for i := range n {
		a := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
		if i%5 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 6: byte(i >> 8), 7: byte(i)})
		}
		h.known = append(h.known, a)
	}
}

func (h *simHost) lacks(of *simHost) (n int) {
	for _, a := range of.known {
		if !h.told[a] {
			n++
		}
	}
	return n
}

// TestKnown: all members hear who is known to one of them, with a datagram a second. What a bad network loses comes an hour later. A
// node of version 1 gets nothing of this.
func TestKnown(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	w := newWorld(1, 4)
	w.hosts[3].wire = 1
	w.hosts[0].knows(5000)
	sent, bytes := 0, 0
	w.onWire = func(from, _ string, msg []byte, _ bool) {
		if msg[1] == kindKnown {
			sent, bytes = sent+1, bytes+len(msg)
			if from != "mx1" || len(msg) > MaxDatagram {
				t.Errorf("%s sends %d bytes", from, len(msg))
			}
		}
	}
	w.startAll()
	w.run(2 * time.Minute)
	for _, h := range w.hosts[1:3] {
		if n := h.lacks(w.hosts[0]); n > 0 {
			t.Errorf("%s lacks %d senders", h.name, n)
		}
	}
	if each := float64(bytes) / 10_000; each > 5 || sent > 60 {
		t.Errorf("%.1f bytes for a sender, %d messages", each, sent)
	}
	if st := w.hosts[3].node.Stats(); w.hosts[3].told != nil || st.UnknownKind+st.UnknownVersion > 0 {
		t.Errorf("a node of version 1 heard of it: %+v", st)
	}

	late := netip.MustParseAddr("198.51.100.200")
	w.hosts[0].known = append(w.hosts[0].known, late)
	was := sent
	w.run(30 * time.Minute)
	if sent != was || w.hosts[1].told[late] {
		t.Errorf("%d messages before the hour is over", sent-was)
	}
	w.net.loss = 0.3
	w.run(time.Hour)
	if w.net.loss = 0; w.hosts[1].lacks(w.hosts[0]) > 1 {
		t.Error("what was heard once is lost")
	}
	w.run(time.Hour)
	if w.hosts[1].lacks(w.hosts[0]) > 0 {
		t.Error("who became known later is not heard of")
	}
}

// TestKnownBesideOld: members that cannot hear of known senders do not take the turns of those that can.
func TestKnownBesideOld(t *testing.T) {
	w := newWorld(1, 12)
	for _, h := range w.hosts[2:] {
		h.wire = 1
	}
	w.hosts[0].knows(5000)
	w.startAll()
	w.run(time.Minute)
	if n := w.hosts[1].lacks(w.hosts[0]); n > 0 {
		t.Errorf("it lacks %d senders", n)
	}
}

// TestKnownMessage: version 2 writes this. Addresses of both families may be mixed in the list.
func TestKnownMessage(t *testing.T) {
	list := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8:1:2::"), netip.MustParseAddr("192.0.2.9")}
	msg := inVersion(knownMessage(list), 2)
	if got, want := hex.EncodeToString(msg), "020800"+"02"+"c0000201"+"c0000209"+"20010db800010002"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	now := epoch0
	var heard []netip.Addr
	n, _ := lone(t, "mx2", &now, Options{HeardKnown: func(list []netip.Addr) { heard = list }})
	if n.Receive("mx1", msg); !slices.Equal(heard, []netip.Addr{list[0], list[2], list[1]}) {
		t.Errorf("heard %v", heard)
	}
}

// TestKnownLiar: a member that says too much is not heard to the end, nor is one that was suspended. Noise does no harm.
func TestKnownLiar(t *testing.T) {
	now := epoch0.Add(2 * time.Second)
	heard := 0
	n, _ := lone(t, "mx2", &now, Options{HeardKnown: func(list []netip.Addr) { heard += len(list) }})
	h := new(simHost)
	h.knows(200)
	msg := knownMessage(h.known)
	for range 1000 {
		n.Receive("mx1", msg)
	}
	if most := 200 * int(knownAhead/knownLeast+1); heard != most {
		t.Errorf("%d senders at once, want %d", heard, most)
	}
	now = now.Add(time.Minute)
	n.table.Suspend("mx1", true, now)
	was := heard
	n.Receive("mx1", msg)
	if n.Receive("mx3", msg); heard != was+200 {
		t.Errorf("%d senders were heard of, want 200 from mx3", heard-was)
	}
	r := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		now = now.Add(time.Second)
		b := msg[:r.IntN(len(msg))]
		if r.IntN(2) == 0 {
			b = append(header(nil, kindKnown), binary.AppendUvarint(nil, r.Uint64()>>r.IntN(64))...)
		}
		n.Receive("mx3", b)
	}
}
