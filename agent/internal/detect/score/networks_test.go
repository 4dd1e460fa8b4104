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
func (srv *server) offendFromEach(kind maillog.Kind, from, to int, part func(int) netip.Addr) {
	for i := from; i < to; i++ {
		for range 3 {
			srv.offend(kind, part(i))
		}
		srv.wait(10 * time.Second)
	}
}

// TestNetworkWithManyOffendersIsBlocked checks that fourteen sources with three offences each get their whole network
// blocked, initially for six hours.
func TestNetworkWithManyOffendersIsBlocked(t *testing.T) {
	for _, tt := range []struct {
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
		t.Run(tt.want+" "+tt.kind.String(), func(t *testing.T) {
			srv := newServer()
			srv.addBackgroundMail(300)
			srv.offendFromEach(tt.kind, 0, 13, tt.part)
			srv.wantBlocks(t, "after 13 offenders", 0)

			srv.restart(t)
			srv.offendFromEach(tt.kind, 13, 20, tt.part)
			srv.wantBlocks(t, "after 20 offenders", 1)

			v := srv.blocks[0]
			wantEqual(t, "prefix", v.Prefix.String(), tt.want)
			wantEqual(t, "scope", v.Scope, tt.scope)
			wantEqual(t, "duration", blockDuration(v), 6*time.Hour)
			wantEqual(t, "time of the first offence", v.Evidence.First, t0)
			if n := v.Evidence.Offenders; n != 14 && n != 15 {
				t.Errorf("the evidence has %d offenders, want 14 or 15", n)
			}
			if n := v.Evidence.Counts[tt.kind]; n < 40 {
				t.Errorf("the evidence has %d events, want at least 40", n)
			}
			if v.Source.Bits() <= v.Prefix.Bits() {
				t.Errorf("the verdict has the source %s, want one that is narrower than %s", v.Source, v.Prefix)
			}

			// The second block lasts twice as long.
			srv.now = v.Until.Add(day)
			srv.offendFromEach(tt.kind, 0, 20, tt.part)
			srv.wantBlocks(t, "after the second attack", 2)
			wantEqual(t, "prior blocks of the second block", srv.blocks[1].PriorBlocks, 1)
			wantEqual(t, "duration of the second block", blockDuration(srv.blocks[1]), 12*time.Hour)

			// A reset clears the network's points.
			srv.now = srv.blocks[1].Until
			srv.Reset(v.Prefix)
			srv.offendFromEach(tt.kind, 0, 12, tt.part)
			srv.wantBlocks(t, "after a reset and 12 offenders", 2)
		})
	}
}

// TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked checks that in a network with accepted mail or a login,
// sources are only blocked individually. A network whose sources offend slowly is not blocked either.
func TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked(t *testing.T) {
	for _, part := range []func(int) netip.Addr{hostIn24, subnetIn56, subnetIn48} {
		for _, k := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
			srv := newServer()
			srv.addBackgroundMail(300)
			srv.observe(maillog.Event{Kind: k, Source: part(200), User: nameHash(1)})
			srv.wait(13 * day)
			network := fmt.Sprintf("network of %v with an event %v", part(0), k)

			srv.offendFromEach(maillog.UnknownRecipient, 0, 60, part)
			srv.wantBlocks(t, network+", after 60 offenders", 0)

			for range 4 {
				srv.offendFromEach(maillog.UnknownRecipient, 0, 20, part)
			}
			srv.wantBlocks(t, network+", after 20 sources have reached the threshold", 20)
			wantEqual(t, network+": first blocked prefix", srv.blocks[0].Prefix, srv.blocks[0].Source)
		}

		srv := newServer()
		srv.addBackgroundMail(300)
		for i := range 100 {
			srv.offendFromEach(maillog.UnknownRecipient, i, i+1, part)
			srv.wait(20 * time.Minute)
		}
		srv.wantBlocks(t, fmt.Sprintf("network of %v, after 100 slow offenders", part(0)), 0)
	}
}

// TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork checks that an attacker that uses all of a /56 does not get the
// rest of the /48 blocked.
func TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork(t *testing.T) {
	srv := newServer()
	srv.offendFromEach(maillog.UnknownRecipient, 0, 256, subnetIn56)
	srv.offendFromEach(maillog.UnknownRecipient, 0, 1, subnetIn48)
	srv.offendFromEach(maillog.UnknownRecipient, 0, 1, func(int) netip.Addr {
		return netip.MustParseAddr("2001:db8:7:200::1")
	})

	srv.wantBlocks(t, "after an attack from all of a /56", 1)
	wantEqual(t, "blocked prefix", srv.blocks[0].Prefix.String(), "2001:db8:7:100::/56")
}

// TestNetworkTableKeepsWorstOffender checks that thousands of other networks neither evict the one with many offenders
// nor grow the table.
func TestNetworkTableKeepsWorstOffender(t *testing.T) {
	srv := newServer()
	slots := len(srv.networks.sets)

	for i := range 16 {
		srv.offendFromEach(maillog.UnknownRecipient, i, i+1, hostIn24)
		for j := range 4000 {
			n := i*4000 + j
			other := netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, byte(n >> 8), byte(n)})
			srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: other})
		}
	}

	srv.wantBlocks(t, "after 16 offenders among 64,000 other networks", 1)
	wantEqual(t, "blocked prefix", srv.blocks[0].Prefix.String(), "198.18.5.0/24")
	wantEqual(t, "number of cache sets", len(srv.networks.sets), slots)
}

// TestOverlappingNetworksMatchFullScan checks that the direct lookup for a narrow prefix finds the same networks as a
// scan of the table.
func TestOverlappingNetworksMatchFullScan(t *testing.T) {
	srv := newServer()
	for i := range 600 {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i % 40), byte(i)})
		if i%2 == 0 {
			a = netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, byte(i % 3), byte(i % 5), byte(i), 15: 1})
		}
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, Source: a, Count: 5})
	}

	all := srv.networks.usedSlots()
	for _, text := range []string{
		"198.18.7.0/24", "198.18.7.128/25", "198.18.7.7/32", "198.18.99.9/32",
		"2001:db8:1:100::/56", "2001:db8:1:100::/64", "2001:db8:1:104::1/128", "2001:db9::/64",
	} {
		p := netip.MustParsePrefix(text)
		var want []int
		for _, slot := range all {
			if srv.networks.scoreAt(slot).prefix().Overlaps(p) {
				want = append(want, slot)
			}
		}

		got, narrow := srv.networks.overlappingSlots(p)
		slices.Sort(got)
		if !narrow || !slices.Equal(got, want) {
			t.Errorf("overlappingSlots(%s) = %v, %t; want %v, true", p, got, narrow, want)
		}
	}

	if _, narrow := srv.networks.overlappingSlots(netip.MustParsePrefix("198.18.0.0/23")); narrow {
		t.Error("overlappingSlots of a /23 is narrow, want a scan, because it contains several networks")
	}
}

// A new installation blocks single sources for the usual duration.
func TestNewInstallationBlocksNoNetworks(t *testing.T) {
	for _, tt := range []struct {
		installed time.Time
		networks  bool
	}{
		{installed: t0, networks: false},
		{installed: t0.Add(-71 * time.Hour), networks: false},
		{installed: t0.Add(-73 * time.Hour), networks: true},
		{installed: time.Time{}, networks: true},
	} {
		srv := newServer()
		if !tt.installed.IsZero() {
			srv.SetInstallTime(tt.installed)
		}

		srv.addBackgroundMail(300)
		srv.offendFromEach(maillog.AuthFailure, 0, 40, hostIn24)
		if got := len(srv.blocks) > 0; got != tt.networks {
			t.Errorf("installed %v: a network is blocked: %t, want %t", tt.installed, got, tt.networks)
		}

		srv.blocks = nil
		srv.emit(maillog.UnknownRecipient, 20, time.Second)
		if got := blockDuration(srv.blocks[0]).Round(time.Minute); got != 72*time.Hour {
			t.Errorf("installed %v: a source is blocked for %v, want 72h", tt.installed, got)
		}
	}

	srv := newServer()
	srv.SetInstallTime(t0)
	old := maillog.Event{Kind: maillog.Delivered, Source: src, Time: t0.Add(-14 * day), Count: 1}
	srv.Observe(&old, t0) // an event from a log that predates the installation
	if srv.isNewInstall(unixSeconds(t0)) {
		t.Error("after reading two weeks of logs, isNewInstall = true, want false")
	}
}
