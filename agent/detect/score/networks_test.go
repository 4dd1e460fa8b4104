package score

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A network is blocked at 400 points, of which one source can add at most 30. It thus takes fourteen sources with three
// offences each, while a single source is blocked only at its tenth unknown recipient.

// hostIn24 returns host i of 198.18.5.0/24.
func hostIn24(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, 5, byte(i)}) }

// subnetIn56 returns an address in /64 number i of 2001:db8:7:100::/56.
func subnetIn56(i int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf("2001:db8:7:1%02x::1", i)) }

// subnetIn48 returns an address in /56 number i of 2001:db8:8::/48.
func subnetIn48(i int) netip.Addr {
	anySubnet := i * 7 % 256
	return netip.MustParseAddr(fmt.Sprintf("2001:db8:8:%02x%02x::1", i, anySubnet))
}

// addrInNth48 returns the first address of /48 number i of 2001:db8::/32.
func addrInNth48(i int) netip.Addr {
	return netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, byte(i >> 8), byte(i)})
}

// firstN returns the first n addresses of a network, which member numbers.
func firstN(n int, member func(int) netip.Addr) []netip.Addr {
	addrs := make([]netip.Addr, n)
	for i := range addrs {
		addrs[i] = member(i)
	}
	return addrs
}

// offendThreeTimesEach generates three offences from each address in turn.
func (srv *server) offendThreeTimesEach(kind maillog.Kind, addrs ...netip.Addr) {
	for _, a := range addrs {
		for range 3 {
			srv.offend(kind, a)
		}
		srv.wait(10 * time.Second)
	}
}

// TestNetworkWithManyOffendersIsBlocked checks that fourteen sources with three offences each get their whole network
// blocked, initially for six hours.
func TestNetworkWithManyOffendersIsBlocked(t *testing.T) {
	for _, tt := range []struct {
		member func(int) netip.Addr
		want   string
		kind   maillog.Kind
		scope  block.Scope
	}{
		{hostIn24, "198.18.5.0/24", maillog.UnknownRecipient, block.ScopeMX},
		{hostIn24, "198.18.5.0/24", maillog.AuthFailure, block.ScopeAll},
		{subnetIn56, "2001:db8:7:100::/56", maillog.UnknownRecipient, block.ScopeMX},
		{subnetIn48, "2001:db8:8::/48", maillog.UnknownRecipient, block.ScopeMX},
	} {
		t.Run(tt.want+" "+tt.kind.String(), func(t *testing.T) {
			srv := newServerWithOtherSenders()
			offenders := firstN(20, tt.member)
			srv.offendThreeTimesEach(tt.kind, offenders[:13]...)
			srv.wantBlocks(t, "after 13 offenders", 0)

			srv.restart(t)
			srv.offendThreeTimesEach(tt.kind, offenders[13:]...)
			srv.wantBlocks(t, "after 20 offenders", 1)

			v := srv.blocks[0]
			wantEqual(t, "prefix", v.Prefix.String(), tt.want)
			wantEqual(t, "scope", v.Scope, tt.scope)
			wantEqual(t, "duration", blockDuration(v), 6*time.Hour)
			wantEqual(t, "time of the first offence", v.Evidence.First, t0)
			if n := v.Evidence.Offenders; n != 14 && n != 15 { // decay may make one more necessary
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
			srv.offendThreeTimesEach(tt.kind, offenders...)
			srv.wantBlocks(t, "after the second attack", 2)
			wantEqual(t, "prior blocks of the second block", srv.blocks[1].PriorBlocks, 1)
			wantEqual(t, "duration of the second block", blockDuration(srv.blocks[1]), 12*time.Hour)

			// A reset clears the network's points.
			srv.now = srv.blocks[1].Until
			srv.Reset(v.Prefix)
			srv.offendThreeTimesEach(tt.kind, offenders[:12]...)
			srv.wantBlocks(t, "after a reset and 12 offenders", 2)
		})
	}
}

// TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked checks that in a network with accepted mail or a login,
// sources are only blocked individually. A network whose sources offend slowly is not blocked either.
func TestNetworkWithLegitimateTrafficOrFewOffencesIsNotBlocked(t *testing.T) {
	for _, member := range []func(int) netip.Addr{hostIn24, subnetIn56, subnetIn48} {
		offenders := firstN(100, member)
		legitimate := member(200)

		for _, kind := range []maillog.Kind{maillog.Delivered, maillog.AuthSuccess} {
			srv := newServerWithOtherSenders()
			srv.observe(maillog.Event{Kind: kind, Source: legitimate, User: nameHash(1)})
			srv.wait(13 * day) // the event protects the network for at least two weeks
			network := fmt.Sprintf("network of %v with an event %v", legitimate, kind)

			srv.offendThreeTimesEach(maillog.UnknownRecipient, offenders[:60]...)
			srv.wantBlocks(t, network+", after 60 offenders", 0)

			for range 4 {
				srv.offendThreeTimesEach(maillog.UnknownRecipient, offenders[:20]...)
			}
			srv.wantBlocks(t, network+", after 20 sources have reached the threshold", 20)
			wantEqual(t, network+": first blocked prefix", srv.blocks[0].Prefix, srv.blocks[0].Source)
		}

		srv := newServerWithOtherSenders()
		for _, offender := range offenders {
			srv.offendThreeTimesEach(maillog.UnknownRecipient, offender)
			srv.wait(20 * time.Minute)
		}
		srv.wantBlocks(t, fmt.Sprintf("network of %v, after 100 slow offenders", offenders[0]), 0)
	}
}

// TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork checks that an attacker that uses all of a /56 does not get the
// rest of the /48 blocked.
func TestAttackFromOneSubnetDoesNotBlockEnclosingNetwork(t *testing.T) {
	srv := newServer()
	inOther48 := subnetIn48(0)
	inSame48 := netip.MustParseAddr("2001:db8:7:200::1")

	srv.offendThreeTimesEach(maillog.UnknownRecipient, firstN(256, subnetIn56)...)
	srv.offendThreeTimesEach(maillog.UnknownRecipient, inOther48, inSame48)

	srv.wantBlocks(t, "after an attack from all of a /56", 1)
	wantEqual(t, "blocked prefix", srv.blocks[0].Prefix.String(), "2001:db8:7:100::/56")
}

// TestNetworkTableKeepsWorstOffender checks that thousands of other networks neither evict the one with many offenders
// nor grow the table.
func TestNetworkTableKeepsWorstOffender(t *testing.T) {
	srv := newServer()
	slots := len(srv.networks.sets)

	const networksPerOffender = 4000
	for i := range 16 {
		srv.offendThreeTimesEach(maillog.UnknownRecipient, hostIn24(i))
		for j := range networksPerOffender {
			other := addrInNth48(i*networksPerOffender + j)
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
	// Offenders give points to twenty /24s in 198.18.0.0/18, and to five /56s in each of three /48s.
	srv := newServer()
	for i := range 600 {
		text := fmt.Sprintf("198.18.%d.%d", i%40, i%256)
		if i%2 == 0 {
			text = fmt.Sprintf("2001:db8:%x:%x%02x::1", i%3, i%5, i%256)
		}
		a := netip.MustParseAddr(text)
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

// For its first 72 hours, an installation blocks no networks. It blocks single sources for the usual duration.
func TestNewInstallationBlocksNoNetworks(t *testing.T) {
	for _, tt := range []struct {
		installed      time.Time
		blocksNetworks bool
	}{
		{installed: t0, blocksNetworks: false},
		{installed: t0.Add(-71 * time.Hour), blocksNetworks: false},
		{installed: t0.Add(-73 * time.Hour), blocksNetworks: true},
		{installed: time.Time{}, blocksNetworks: true}, // unknown
	} {
		srv := newServer()
		if !tt.installed.IsZero() {
			srv.SetInstallTime(tt.installed)
		}

		srv.addBackgroundMail(300)
		srv.offendThreeTimesEach(maillog.AuthFailure, firstN(40, hostIn24)...)
		if got := len(srv.blocks) > 0; got != tt.blocksNetworks {
			t.Errorf("installed %v: a network is blocked: %t, want %t", tt.installed, got, tt.blocksNetworks)
		}

		srv.blocks = nil
		srv.emit(maillog.UnknownRecipient, 20, time.Second)
		if got := blockDuration(srv.blocks[0]).Round(time.Minute); got != 72*time.Hour {
			t.Errorf("installed %v: a source is blocked for %v, want 72h", tt.installed, got)
		}
	}
}

func TestStrayLinesDoNotCountAsOldLogs(t *testing.T) {
	stray := []time.Duration{14 * day, 9 * day, 5 * day}
	dailySessions := slices.Repeat([]time.Duration{5 * day, 4 * day, 3 * day, 2 * day, day}, 3) // three events each
	many := func(age time.Duration) []time.Duration { return slices.Repeat([]time.Duration{age}, 50) }

	for _, tt := range []struct {
		ages []time.Duration // of the events, at the installation
		want time.Duration
	}{
		{stray, 0},
		{dailySessions, 4 * day},
		{slices.Concat(stray, many(time.Hour)), time.Hour},
		{slices.Concat(many(time.Hour), stray), time.Hour},
		{slices.Concat(many(day), many(14*day), many(2*day)), 14 * day},
	} {
		srv := newServer()
		srv.SetInstallTime(t0)

		for _, age := range tt.ages {
			srv.Observe(&maillog.Event{Kind: maillog.Delivered, Source: src, Time: t0.Add(-age), Count: 1}, t0)
		}

		if got := t0.Sub(srv.InstallTime()); got != tt.want {
			t.Errorf("events of the ages %v count as %v of logs, want %v", tt.ages, got, tt.want)
		}
	}
}
