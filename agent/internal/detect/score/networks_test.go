package score

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func host24(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 5, byte(i)}) }
func net56(i int) netip.Addr  { return netip.MustParseAddr(fmt.Sprintf("2001:db8:7:1%02x::1", i)) }
func net48(i int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("2001:db8:8:%02x%02x::1", i, i*7%256))
}

// offend lets the parts of a network offend three times each, one after the other.
func (x *server) offend(kind maillog.Kind, from, to int, part func(int) netip.Addr) {
	for i := from; i < to; i++ {
		for range 3 {
			x.next++
			x.see(maillog.Event{Kind: kind, Source: part(i), User: name(x.next), Submission: kind == maillog.AuthFailure})
		}
		x.wait(10 * time.Second)
	}
}

// TestNetworks: fourteen sources of a network with three guesses each are enough to block all of it, for six hours at first.
func TestNetworks(t *testing.T) {
	for _, c := range []struct {
		part  func(int) netip.Addr
		want  string
		kind  maillog.Kind
		scope block.Scope
	}{
		{host24, "198.18.5.0/24", maillog.UnknownRecipient, block.ScopeMX},
		{host24, "198.18.5.0/24", maillog.AuthFailure, block.ScopeAll},
		{net56, "2001:db8:7:100::/56", maillog.UnknownRecipient, block.ScopeMX},
		{net48, "2001:db8:8::/48", maillog.UnknownRecipient, block.ScopeMX},
	} {
		t.Run(c.want+" "+c.kind.String(), func(t *testing.T) {
			x := newServer()
			x.others(300)
			x.offend(c.kind, 0, 12, c.part) // two of them may have names that share a bit
			if len(x.blocks) > 0 {
				t.Fatalf("too early: %+v", x.blocks)
			}
			x.restart(t)
			x.offend(c.kind, 12, 20, c.part)
			if len(x.blocks) != 1 {
				t.Fatalf("%d blocks", len(x.blocks))
			}
			v := x.blocks[0]
			if v.Prefix.String() != c.want || v.Scope != c.scope || v.Until.Sub(v.Since).Round(time.Second) != 6*time.Hour || v.Evidence.Parts < 14 || v.Evidence.Parts > 15 || v.Evidence.First != t0 || v.Evidence.Counts[c.kind] < 40 || v.Source.Bits() <= v.Prefix.Bits() {
				t.Errorf("%+v: %s", v, v.Evidence.Words())
			}
			x.now = v.Until.Add(24 * time.Hour)
			if x.offend(c.kind, 0, 20, c.part); len(x.blocks) != 2 || x.blocks[1].Repeat != 1 || x.blocks[1].Until.Sub(x.blocks[1].Since).Round(time.Second) != 12*time.Hour {
				t.Errorf("the second time: %+v", x.blocks[1:])
			}
			x.now = x.blocks[1].Until
			x.Reset(v.Prefix)
			if x.offend(c.kind, 0, 12, c.part); len(x.blocks) != 2 {
				t.Errorf("after a reset: %+v", x.blocks[2:])
			}
		})
	}
}

// TestNetworksOfOthers: a network from which mail or a login came is never blocked as a whole; its sources are, one by one. Nor is one in
// which only few offend, or too slowly.
func TestNetworksOfOthers(t *testing.T) {
	for _, part := range []func(int) netip.Addr{host24, net56, net48} {
		for _, k := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
			x := newServer()
			x.others(300)
			x.see(maillog.Event{Kind: k, Source: part(200), User: name(1)})
			x.wait(13 * 24 * time.Hour)
			x.offend(maillog.UnknownRecipient, 0, 60, part)
			if len(x.blocks) > 0 {
				t.Errorf("%v, %v: %+v", part(0), k, x.blocks[0])
			}
			for range 4 {
				x.offend(maillog.UnknownRecipient, 0, 20, part)
			}
			if len(x.blocks) != 20 || x.blocks[0].Prefix != x.blocks[0].Source {
				t.Errorf("%v, %v: %d of 20 blocked one by one", part(0), k, len(x.blocks))
			}
		}
		x := newServer()
		x.others(300)
		for i := range 100 {
			x.offend(maillog.UnknownRecipient, i, i+1, part)
			x.wait(20 * time.Minute)
		}
		if len(x.blocks) > 0 {
			t.Errorf("%v, slowly: %+v", part(0), x.blocks)
		}
	}
}

// TestNetworkOfOneCustomer: who has a /56 and attacks from all of it does not shut out the others of the /48.
func TestNetworkOfOneCustomer(t *testing.T) {
	x := newServer()
	x.offend(maillog.UnknownRecipient, 0, 256, net56)
	x.offend(maillog.UnknownRecipient, 0, 1, net48)
	x.offend(maillog.UnknownRecipient, 0, 1, func(int) netip.Addr { return netip.MustParseAddr("2001:db8:7:200::1") })
	if len(x.blocks) != 1 || x.blocks[0].Prefix.String() != "2001:db8:7:100::/56" {
		t.Errorf("%+v", x.blocks)
	}
}

// TestNetworksBounded: thousands of other networks do not push out the one in which many offend, nor fill the memory.
func TestNetworksBounded(t *testing.T) {
	x := newServer()
	places := len(x.networks.sets)
	for i := range 16 {
		x.offend(maillog.UnknownRecipient, i, i+1, host24)
		for j := range 4000 {
			n := i*4000 + j
			x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(n >> 8), byte(n)})})
		}
	}
	if len(x.blocks) != 1 || x.blocks[0].Prefix.String() != "198.18.5.0/24" || len(x.networks.sets) != places {
		t.Errorf("%d places, before %d; %+v", len(x.networks.sets), places, x.blocks)
	}
}

// TestResetNetworks: the networks of a narrow prefix are found without a look at all of them, and they are the same.
func TestResetNetworks(t *testing.T) {
	x := newServer()
	for i := range 600 {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i % 40), byte(i)})
		if i%2 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, byte(i % 3), byte(i % 5), byte(i), 15: 1})
		}
		x.see(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, Count: 5})
	}
	all := x.networks.taken()
	for _, text := range []string{
		"198.18.7.0/24", "198.18.7.128/25", "198.18.7.7/32", "198.18.99.9/32", "2001:db8:1:100::/56", "2001:db8:1:100::/64", "2001:db8:1:104::1/128", "2001:db9::/64",
	} {
		p := netip.MustParsePrefix(text)
		var want []int
		for _, at := range all {
			if x.networks.sets[at/networkWays][at%networkWays].prefix().Overlaps(p) {
				want = append(want, at)
			}
		}
		got, narrow := x.networks.around(p)
		if slices.Sort(got); !narrow || !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", p, got, want)
		}
	}
	if _, narrow := x.networks.around(netip.MustParsePrefix("198.18.0.0/23")); narrow {
		t.Error("a /23 has several networks inside")
	}
}

// TestFirstDays: a new installation blocks no network for three days, and a source for three hours. One that was there before blocks as ever.
func TestFirstDays(t *testing.T) {
	for _, c := range []struct {
		installed time.Time
		networks  bool
		first     time.Duration
	}{{t0, false, 3 * time.Hour}, {t0.Add(-71 * time.Hour), false, 3 * time.Hour}, {t0.Add(-73 * time.Hour), true, 72 * time.Hour}, {time.Time{}, true, 72 * time.Hour}} {
		x := newServer()
		if !c.installed.IsZero() {
			x.Installed(c.installed)
		}
		x.others(300)
		x.offend(maillog.AuthFailure, 0, 40, host24)
		if got := len(x.blocks) > 0; got != c.networks {
			t.Errorf("installed %v: a network is blocked: %v", c.installed, got)
		}
		x.blocks = nil
		x.do(maillog.UnknownRecipient, 20, time.Second)
		if v := x.blocks[0]; v.Until.Sub(v.Since).Round(time.Minute) != c.first {
			t.Errorf("installed %v: blocked until %v, since %v", c.installed, v.Until, v.Since)
		}
	}
	x := newServer()
	x.Installed(t0)
	old := maillog.Event{Kind: maillog.Delivered, Source: src, Time: t0.Add(-14 * 24 * time.Hour), Count: 1}
	x.Observe(&old, t0) // of a log from before the installation
	if x.young(unix(t0)) {
		t.Error("it has read two weeks, and is still careful")
	}
}
