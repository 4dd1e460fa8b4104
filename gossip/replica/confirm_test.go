package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestConfirmed(t *testing.T) {
	w := newWorld(1, 4)
	w.hosts[1].wire = 1
	w.startAll()
	w.run(3 * time.Second)
	origin, isolated := w.hosts[0], w.hosts[3]
	origin.many(t, 0, 5)
	w.run(time.Second)
	isolated.side = 1
	from := origin.node.Position()
	origin.say(t, block.Entry{Prefix: pfx("192.0.2.7/32"), Kind: block.Clear})
	to := origin.node.Position()
	expect := func(want ...string) {
		t.Helper()
		for range 20 {
			origin.node.Confirmed(from, to)
			w.run(beat)
		}
		if got := origin.node.Confirmed(from, to); !slices.Equal(got, want) {
			t.Errorf("confirmed by %q, want %q", got, want)
		}
	}
	if got := origin.node.Confirmed(from, to); len(got) > 0 {
		t.Errorf("confirmed by %q before it was sent", got)
	}
	expect("mx2", "mx3")
	isolated.side = 0
	expect("mx2", "mx3", "mx4")
}

func TestLagAge(t *testing.T) {
	w := newWorld(1, 2)
	w.startAll()
	w.run(3 * time.Second)
	origin, receiver := w.hosts[0], w.hosts[1]
	age := func() (oldest time.Duration) {
		for _, o := range receiver.node.Stats().Origins {
			if !o.LagSince.IsZero() {
				oldest = max(oldest, w.now.Sub(o.LagSince))
			}
		}
		return oldest
	}

	// Under steady traffic with loss, something is missing most of the time, but never for long.
	w.net.loss = 0.2
	for i := range 1000 {
		origin.many(t, i, 1)
		if w.run(200 * time.Millisecond); age() > 30*time.Second {
			t.Fatalf("a lag of %s while entries arrive", age())
		}
	}

	// Datagrams arrive and streams do not, so a large burst is announced and never received.
	w.net.loss, w.net.refuse = 0, 1
	origin.many(t, 1000, 30_000)
	if w.run(70 * time.Second); age() < time.Minute {
		t.Errorf("the lag is %s old, want more than a minute", age())
	}
	w.net.refuse = 0
	if w.run(30 * time.Second); age() != 0 {
		t.Errorf("a lag of %s remains", age())
	}
}
