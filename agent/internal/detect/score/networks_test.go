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

func hostIn24(i int) netip.Addr   { return netip.AddrFrom4([4]byte{198, 18, 5, byte(i)}) }
func subnetIn56(i int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf("2001:db8:7:1%02x::1", i)) }
func subnetIn48(i int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("2001:db8:8:%02x%02x::1", i, i*7%256))
}

// offendFromEach generates three offences from each of the addresses part(from) to part(to-1), in order.
func (x *server) offendFromEach(kind maillog.Kind, from, to int, part func(int) netip.Addr) {
	for i := from; i < to; i++ {
		for range 3 {
			x.nextName++
			x.observe(maillog.Event{Kind: kind, Source: part(i), User: nameHash(x.nextName), Submission: kind == maillog.AuthFailure})
		}
		x.wait(10 * time.Second)
	}
}

// TestNetworkWithManyOffendersIsBlocked checks that fourteen sources with three offences each get their whole network
// blocked, initially for six hours.
func TestNetworkWithManyOffendersIsBlocked(t *testing.T) {
	for _, c := range []struct {
		part  func(int) netip.Addr
		want  string
		kind  maillog.Kind
		scope block.Scope
	}{
		{hostIn24, "198.18.5.0/24", maillog.UnknownRecipient, block.ScopeMX},
		{hostIn24, "198.18.5.0/24", maillog.AuthFailure, block.ScopeAll},
		{subnetIn56, "2001:db8:7:100::/56", maillog.UnknownRecipient, block.ScopeMX},
		{subnetIn48, "2001:db8:8::/48", maillog.UnknownRecipient, block.ScopeMX},
	} {
		t.Run(c.want+" "+c.kind.String(), func(t *testing.T) {
			x := newServer()
			x.addBackgroundMail(300)
			x.offendFromEach(c.kind, 0, 13, c.part)
			if len(x.blocks) > 0 {
				t.Fatalf("blocked too early: %+v", x.blocks)
			}
			x.restart(t)
			x.offendFromEach(c.kind, 13, 20, c.part)
			if len(x.blocks) != 1 {
				t.Fatalf("%d blocks", len(x.blocks))
			}
			v := x.blocks[0]
			if v.Prefix.String() != c.want || v.Scope != c.scope || v.Until.Sub(v.Since).Round(time.Second) != 6*time.Hour || v.Evidence.Offenders < 14 || v.Evidence.Offenders > 15 || v.Evidence.First != t0 || v.Evidence.Counts[c.kind] < 40 || v.Source.Bits() <= v.Prefix.Bits() {
				t.Errorf("%+v: %s", v, v.Evidence.Describe())
			}
			x.now = v.Until.Add(24 * time.Hour)
			x.offendFromEach(c.kind, 0, 20, c.part)
			if len(x.blocks) != 2 || x.blocks[1].PriorBlocks != 1 || x.blocks[1].Until.Sub(x.blocks[1].Since).Round(time.Second) != 12*time.Hour {
				t.Errorf("second block: %+v", x.blocks[1:])
			}
			x.now = x.blocks[1].Until
			x.Reset(v.Prefix)
			x.offendFromEach(c.kind, 0, 12, c.part)
			if len(x.blocks) != 2 {
				t.Errorf("after a reset: %+v", x.blocks[2:])
			}
		})
	}
}

// TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked checks that in a network with accepted mail or a login,
// sources are only blocked individually. A network whose sources offend slowly is not blocked either.
func TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked(t *testing.T) {
	for _, part := range []func(int) netip.Addr{hostIn24, subnetIn56, subnetIn48} {
		for _, k := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
			x := newServer()
			x.addBackgroundMail(300)
			x.observe(maillog.Event{Kind: k, Source: part(200), User: nameHash(1)})
			x.wait(13 * 24 * time.Hour)
			x.offendFromEach(maillog.UnknownRecipient, 0, 60, part)
			if len(x.blocks) > 0 {
				t.Errorf("%v, %v: %+v", part(0), k, x.blocks[0])
			}
			for range 4 {
				x.offendFromEach(maillog.UnknownRecipient, 0, 20, part)
			}
			if len(x.blocks) != 20 || x.blocks[0].Prefix != x.blocks[0].Source {
				t.Errorf("%v, %v: %d of 20 sources blocked individually", part(0), k, len(x.blocks))
			}
		}
		x := newServer()
		x.addBackgroundMail(300)
		for i := range 100 {
			x.offendFromEach(maillog.UnknownRecipient, i, i+1, part)
			x.wait(20 * time.Minute)
		}
		if len(x.blocks) > 0 {
			t.Errorf("%v: slow offenders were blocked: %+v", part(0), x.blocks)
		}
	}
}

// TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork checks that an attacker that uses all of a /56 does not get the
// rest of the /48 blocked.
func TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork(t *testing.T) {
	x := newServer()
	x.offendFromEach(maillog.UnknownRecipient, 0, 256, subnetIn56)
	x.offendFromEach(maillog.UnknownRecipient, 0, 1, subnetIn48)
	x.offendFromEach(maillog.UnknownRecipient, 0, 1, func(int) netip.Addr {
		return netip.MustParseAddr("2001:db8:7:200::1")
	})
	if len(x.blocks) != 1 || x.blocks[0].Prefix.String() != "2001:db8:7:100::/56" {
		t.Errorf("%+v", x.blocks)
	}
}

// TestNetworkTableKeepsWorstOffender checks that thousands of other networks neither evict the one with many offenders
// nor grow the table.
func TestNetworkTableKeepsWorstOffender(t *testing.T) {
	x := newServer()
	slots := len(x.networks.sets)
	for i := range 16 {
		x.offendFromEach(maillog.UnknownRecipient, i, i+1, hostIn24)
		for j := range 4000 {
			n := i*4000 + j
			x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(n >> 8), byte(n)})})
		}
	}
	if len(x.blocks) != 1 || x.blocks[0].Prefix.String() != "198.18.5.0/24" || len(x.networks.sets) != slots {
		t.Errorf("%d sets, previously %d; blocks: %+v", len(x.networks.sets), slots, x.blocks)
	}
}

// TestOverlappingNetworksMatchFullScan checks that the direct lookup for a narrow prefix finds the same networks as a
// scan of the table.
func TestOverlappingNetworksMatchFullScan(t *testing.T) {
	x := newServer()
	for i := range 600 {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i % 40), byte(i)})
		if i%2 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, byte(i % 3), byte(i % 5), byte(i), 15: 1})
		}
		x.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, Count: 5})
	}
	all := x.networks.usedSlots()
	for _, text := range []string{
		"198.18.7.0/24", "198.18.7.128/25", "198.18.7.7/32", "198.18.99.9/32", "2001:db8:1:100::/56", "2001:db8:1:100::/64", "2001:db8:1:104::1/128", "2001:db9::/64",
	} {
		p := netip.MustParsePrefix(text)
		var want []int
		for _, at := range all {
			if x.networks.sets[at/networkCacheWays][at%networkCacheWays].prefix().Overlaps(p) {
				want = append(want, at)
			}
		}
		got, narrow := x.networks.overlappingSlots(p)
		slices.Sort(got)
		if !narrow || !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", p, got, want)
		}
	}
	if _, narrow := x.networks.overlappingSlots(netip.MustParsePrefix("198.18.0.0/23")); narrow {
		t.Error("a /23 counts as narrow, although it contains several networks")
	}
}

// A new installation blocks single sources for the usual duration.
func TestNewInstallationBlocksNoNetworks(t *testing.T) {
	for _, c := range []struct {
		installed time.Time
		networks  bool
	}{{t0, false}, {t0.Add(-71 * time.Hour), false}, {t0.Add(-73 * time.Hour), true}, {time.Time{}, true}} {
		x := newServer()
		if !c.installed.IsZero() {
			x.SetInstallTime(c.installed)
		}
		x.addBackgroundMail(300)
		x.offendFromEach(maillog.AuthFailure, 0, 40, hostIn24)
		if got := len(x.blocks) > 0; got != c.networks {
			t.Errorf("installed %v: a network is blocked: %v", c.installed, got)
		}
		x.blocks = nil
		x.emit(maillog.UnknownRecipient, 20, time.Second)
		if v := x.blocks[0]; v.Until.Sub(v.Since).Round(time.Minute) != 72*time.Hour {
			t.Errorf("installed %v: blocked until %v, since %v", c.installed, v.Until, v.Since)
		}
	}
	x := newServer()
	x.SetInstallTime(t0)
	old := maillog.Event{Kind: maillog.Delivered, Source: src, Time: t0.Add(-14 * 24 * time.Hour), Count: 1}
	x.Observe(&old, t0) // an event from a log that predates the installation
	if x.isNewInstall(unixSeconds(t0)) {
		t.Error("the installation still counts as new after reading two weeks of logs")
	}
}
