package export_test

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// The published zone passes the health checks of our own DNSBL client, and lists the blocks of the table. It lists
// nothing while filtering is off or in a dry run.
func TestPublishedZoneWorksAsDNSBL(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) {
		c.DNS.Publish = &config.Publish{Listen: netip.MustParseAddrPort("127.0.0.1:0"), Zone: "bl.mx.example"}
	}))
	now := time.Now()
	for prefix, cause := range map[string]block.Cause{
		"198.18.0.1/32":    block.Dictionary,
		"2001:db8:66::/64": block.Manual,
	} {
		entry := block.Entry{
			Prefix: netip.MustParsePrefix(prefix),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  cause.Scope(),
			Until:  now.Add(time.Hour),
		}
		if _, err := agent.Table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}
	}
	publisher := agent.DNSBLPublisher
	agenttest.Go(t, publisher.Run)
	agenttest.Eventually(t, "the zone is served", func() bool { return publisher.Server.Load() != nil })

	// The client is the one that the agent uses for other DNSBLs.
	var ahead atomic.Int64
	resolver, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{publisher.Server.Load().Addr()},
		Now: func() time.Time {
			return now.Add(time.Duration(ahead.Load()))
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(resolver.Close)
	list, err := dnsbl.ParseSite("bl.mx.example=127.0.0.[3..12]")
	if err != nil {
		t.Fatal(err)
	}
	engine := dnslist.NewEngine(dnslist.Options{Lists: []dnsbl.List{list}, Resolver: resolver})
	agenttest.Go(t, func(ctx context.Context) { _ = engine.Run(ctx, nil) })
	agenttest.Eventually(t, "the zone passes the health checks", func() bool {
		z := engine.Status().Zones[0]
		return z.IPv4.State == dnslist.OK && z.IPv6.State == dnslist.OK
	})

	wantResult := func(when, addr string, want dnslist.Result) {
		t.Helper()
		answers := engine.Report(t.Context(), netip.MustParseAddr(addr))
		if len(answers) != 1 || answers[0].Result != want {
			t.Errorf("%s: Report(%s) = %+v, want the one result %s", when, addr, answers, want)
		}
	}
	check := func(when string, wantIfBlocked dnslist.Result) {
		t.Helper()
		wantResult(when, "198.18.0.1", wantIfBlocked)
		wantResult(when, "2001:db8:66::25", wantIfBlocked)
		wantResult(when, "198.18.0.2", dnslist.Clean)
		wantResult(when, "2001:db8:67::25", dnslist.Clean)
		ahead.Add(int64(2 * time.Minute)) // expires the resolver's cache
	}

	check("at first", dnslist.Listed)
	agent.Attachment.SwitchOff("root", "")
	check("off", dnslist.Clean)
	agent.Attachment.ClearOffMarker()
	check("on", dnslist.Listed)

	var all control.Status
	publisher.Status(&all, nil)
	if s := all.Publish; s.Listed == 0 || s.Queries < s.Listed || s.Zone != "bl.mx.example" {
		t.Errorf("the status is %+v, want the zone bl.mx.example, some hits and at least as many queries", s)
	}

	agent.Commit(t)
	dry := agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	if !dry.Drops("198.18.0.1") {
		t.Fatal("the block was lost in the restart")
	}
	if _, listed := dry.DNSBLPublisher.Lookup(netip.MustParseAddr("198.18.0.1")); listed {
		t.Error("a blocked address is listed in a dry run, want no listing")
	}
}

func TestPublishedZoneListsDNSBLBlockForThreeHours(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	agent.Table.SetRejectingLists([]uint16{7}, now)

	for i, age := range []time.Duration{time.Hour, 4 * time.Hour} {
		client := netip.AddrFrom4([4]byte{198, 18, 0, byte(i)})
		entry := block.Entry{
			Origin: "mx2",
			Epoch:  block.ListEpoch(1),
			Seq:    uint64(i + 1),
			Stamp:  block.StampAt(now.Add(-age)),
			Prefix: netip.PrefixFrom(client, 32),
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			Until:  now.Add(48 * time.Hour),
			List:   7,
		}
		if _, err := agent.Table.Merge(entry, now); err != nil {
			t.Fatal(err)
		}

		wantLeft := 3*time.Hour - age
		listing, isListed := agent.DNSBLPublisher.Lookup(client)
		left := listing.Until.Sub(now).Round(time.Hour)
		if isListed != (wantLeft > 0) || left != wantLeft {
			t.Errorf("a block of age %v is listed: %t, with %v left; want %t and %v",
				age, isListed, left, wantLeft > 0, wantLeft)
		}
	}
}
