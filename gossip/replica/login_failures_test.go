package replica

import (
	"encoding/hex"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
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
	sim := newSimCluster(1, 3)
	sim.hosts[2].wire = 1
	attacked := []LoginFailures{{Mark: [16]byte{1}, Sources: 900}, {Mark: [16]byte{2}, Sources: 30}}
	sim.hosts[0].loginFailures = func() []LoginFailures { return attacked }
	sent := 0
	sim.onWire = func(from, to string, msg []byte, _ bool) {
		if msg[1] == kindLoginFailures {
			sent++
			if from != "mx1" || to != "mx2" {
				t.Errorf("message from %s to %s, want only from mx1 to mx2", from, to)
			}
		}
	}

	sim.startAll()
	sim.run(time.Minute)
	if got := sim.hosts[1].peerLoginFailures["mx1"]; !slices.Equal(got, attacked) {
		t.Errorf("received %v, want %v", got, attacked)
	}

	attacked = nil
	sim.run(time.Minute)
	if got := sim.hosts[1].peerLoginFailures["mx1"]; len(got) > 0 {
		t.Errorf("received %v after the attack ended, want an empty list", got)
	}
	if sent > 14 {
		t.Errorf("%d messages were sent, want at most 14", sent)
	}
	if st := sim.hosts[2].node.Stats(); st.UnknownKind+st.UnknownVersion > 0 {
		t.Errorf("a version 1 node has Stats() = %+v, want no unknown messages", st)
	}
}

// The test checks the version 2 encoding. Messages that are too frequent or come from a suspended member are ignored,
// and random data is harmless.
func TestLoginFailureMessageEncodingAndRateLimit(t *testing.T) {
	list := []LoginFailures{{Mark: [16]byte{0xaa, 15: 0xbb}, Sources: 300}}
	msg := withVersion(encodeLoginFailures(list), 2)
	if got, want := hex.EncodeToString(msg), "020900"+"aa0000000000000000000000000000bb"+"ac02"; got != want {
		t.Errorf("version 2 encoding = %s, want %s", got, want)
	}

	now := simStart.Add(2 * time.Second)
	var received [][]LoginFailures
	n, _ := newStandaloneNode(t, "mx2", &now, Options{HeardGuessed: func(_ string, list []LoginFailures) {
		received = append(received, list)
	}})
	for range 100 {
		n.Receive("mx1", msg)
	}
	if diff := cmp.Diff([][]LoginFailures{list}, received); diff != "" {
		t.Errorf("lists received from 100 messages mismatch (-want +got):\n%s", diff)
	}

	now = now.Add(time.Minute)
	n.table.Suspend("mx1", true, now)
	n.Receive("mx1", msg)
	if len(received) != 1 {
		t.Error("a message from a suspended member was accepted")
	}

	rng := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		now = now.Add(time.Second)
		b := slices.Clone(msg[:rng.IntN(len(msg)+1)])
		for i := 3; i < len(b); i++ {
			b[i] = byte(rng.Uint32())
		}
		n.Receive("mx3", b)
	}
}
