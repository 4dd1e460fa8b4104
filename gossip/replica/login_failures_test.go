package replica

import (
	"encoding/hex"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

func (h *simHost) recordLoginFailures(from string, list []LoginFailures) {
	if h.peerLoginFailures == nil {
		h.peerLoginFailures = map[string][]LoginFailures{}
	}
	h.peerLoginFailures[from] = list
}

// Peers learn which accounts are under attack on one node, and when the attack ends. A node of protocol version 1
// receives none of these messages.
func TestLoginFailuresAreReplicated(t *testing.T) {
	w := newSimCluster(1, 3)
	w.hosts[2].wire = 1
	here := []LoginFailures{{[16]byte{1}, 900}, {[16]byte{2}, 30}}
	w.hosts[0].loginFailures = func() []LoginFailures { return here }
	sent := 0
	w.onWire = func(from, to string, msg []byte, _ bool) {
		if msg[1] == kindLoginFailures {
			sent++
			if from != "mx1" || to != "mx2" {
				t.Errorf("unexpected message from %s to %s", from, to)
			}
		}
	}
	w.startAll()
	w.run(time.Minute)
	if got := w.hosts[1].peerLoginFailures["mx1"]; !slices.Equal(got, here) {
		t.Errorf("received %v, want %v", got, here)
	}
	here = nil
	w.run(time.Minute)
	if got := w.hosts[1].peerLoginFailures["mx1"]; len(got) > 0 || sent > 14 {
		t.Errorf("received %v after the attack ended; %d messages", got, sent)
	}
	if st := w.hosts[2].node.Stats(); st.UnknownKind+st.UnknownVersion > 0 {
		t.Errorf("a version 1 node received unknown messages: %+v", st)
	}
}

// The test checks the version 2 encoding. Messages that are too frequent or come from a suspended member are ignored,
// and random data is harmless.
func TestLoginFailureMessageEncodingAndRateLimit(t *testing.T) {
	list := []LoginFailures{{[16]byte{0xaa, 15: 0xbb}, 300}}
	msg := withVersion(encodeLoginFailures(list), 2)
	if got, want := hex.EncodeToString(msg), "020900"+"aa0000000000000000000000000000bb"+"ac02"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	now := simStart.Add(2 * time.Second)
	var received [][]LoginFailures
	n, _ := newStandaloneNode(t, "mx2", &now, Options{HeardGuessed: func(_ string, list []LoginFailures) {
		received = append(received, list)
	}})
	for range 100 {
		n.Receive("mx1", msg)
	}
	if !reflect.DeepEqual(received, [][]LoginFailures{list}) {
		t.Errorf("received %v", received)
	}
	now = now.Add(time.Minute)
	n.table.Suspend("mx1", true, now)
	n.Receive("mx1", msg)
	if len(received) != 1 {
		t.Error("a message from a suspended member was accepted")
	}
	r := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		now = now.Add(time.Second)
		b := slices.Clone(msg[:r.IntN(len(msg)+1)])
		for i := 3; i < len(b); i++ {
			b[i] = byte(r.Uint32())
		}
		n.Receive("mx3", b)
	}
}
