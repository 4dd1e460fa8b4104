package block

import (
	"testing"
	"time"
)

// TestPeerCannotBlockLocalNetwork checks both orders in which the peer's block and the local address can become known.
// Peer blocks of single hosts in the local network, and this node's own blocks, still apply.
func TestPeerCannotBlockLocalNetwork(t *testing.T) {
	own := []Never{{Prefix: mustPrefix("2001:db8:1::5/128"), Rule: "own address", Own: true}, {Prefix: mustPrefix("198.18.1.5"), Rule: "own address", Own: true}}
	for _, late := range []bool{false, true} {
		sink := newFakeSink()
		x := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})
		other := New(Options{Origin: "mx2", Epoch: 8})
		never := func() {
			if err := x.SetNever(own, t0); err != nil {
				t.Fatal(err)
			}
		}
		if !late {
			never()
		}
		for _, p := range []string{"2001:db8:1::/64", "2001:db8:2::/64", "198.18.1.0/24", "198.18.1.77/32"} {
			r, err := other.Apply(autoBlock(p, Dictionary, time.Hour, t0), t0)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := x.Merge(r.Entry, t0); err != nil {
				t.Fatal(err)
			}
		}
		if late {
			if sink.scope(mustPrefix("2001:db8:1::9/128").Addr(), t0) == 0 {
				t.Error("precondition failed: the network is not blocked before SetNever")
			}
			never()
		}
		for a, want := range map[string]bool{"2001:db8:1::9/128": false, "2001:db8:2::9/128": true, "198.18.1.9/32": false, "198.18.1.77/32": true} {
			if d, k := x.Decide(mustPrefix(a), t0), sink.scope(mustPrefix(a).Addr(), t0) != 0; d.Drop != want || k != want {
				t.Errorf("late %v: %s: table %v (%s), kernel %v, want %v", late, a, d.Drop, d.Rule, k, want)
			}
		}
		if d := x.Decide(mustPrefix("2001:db8:1::9/128"), t0); d.By == nil || d.By.Origin != "mx2" || d.Never == nil {
			t.Errorf("the decision does not explain the exemption: %+v", d)
		}
		if _, err := x.Apply(autoBlock("2001:db8:1::9/128", Dictionary, time.Hour, t0), t0); err != nil {
			t.Fatal(err)
		}
		if !x.Decide(mustPrefix("2001:db8:1::9/128"), t0).Drop || x.Decide(mustPrefix("2001:db8:1::10/128"), t0).Drop {
			t.Error("this node's block of one host is not enforced, or also affects its neighbour")
		}
		if err := x.SetNever(nil, t0); err != nil { // simulate a change of this host's address
			t.Fatal(err)
		}
		if !x.Decide(mustPrefix("2001:db8:1::10/128"), t0).Drop || sink.scope(mustPrefix("2001:db8:1::10/128").Addr(), t0) == 0 {
			t.Error("the peer's block is not enforced after this host left the network")
		}
	}
}
