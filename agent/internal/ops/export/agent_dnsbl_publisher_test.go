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
	for a, c := range map[string]block.Cause{"198.18.0.1/32": block.Dictionary, "2001:db8:66::/64": block.Manual} {
		if _, err := agent.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(a), Kind: block.Block, Cause: c, Scope: c.Scope(), Until: now.Add(time.Hour)}, now); err != nil {
			t.Fatal(err)
		}
	}
	p := agent.DNSBLPublisher
	agenttest.Go(t, p.Run)
	agenttest.Eventually(t, "the zone is served", func() bool { return p.Server.Load() != nil })

	var ahead atomic.Int64
	r, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{p.Server.Load().Addr()},
		Now: func() time.Time {
			return now.Add(time.Duration(ahead.Load()))
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	l, err := dnsbl.ParseSite("bl.mx.example=127.0.0.[3..12]")
	if err != nil {
		t.Fatal(err)
	}
	e := dnslist.NewEngine(dnslist.Options{Lists: []dnsbl.List{l}, Resolver: r})
	agenttest.Go(t, func(ctx context.Context) { _ = e.Run(ctx, nil) })
	agenttest.Eventually(t, "the zone passes the health checks", func() bool {
		z := e.Status().Zones[0]
		return z.IPv4.State == dnslist.OK && z.IPv6.State == dnslist.OK
	})
	lookup := func(a string) dnslist.Result {
		t.Helper()
		list := e.Report(t.Context(), netip.MustParseAddr(a))
		if len(list) != 1 {
			t.Fatalf("%s: %+v", a, list)
		}
		return list[0].Result
	}
	check := func(what string, want dnslist.Result) {
		t.Helper()
		for _, a := range []string{"198.18.0.1", "2001:db8:66::25"} {
			if got := lookup(a); got != want {
				t.Errorf("%s: %s is %s", what, a, got)
			}
		}
		for _, a := range []string{"198.18.0.2", "2001:db8:67::25"} {
			if got := lookup(a); got != dnslist.Clean {
				t.Errorf("%s: %s is %s", what, a, got)
			}
		}
		ahead.Add(int64(2 * time.Minute)) // expires the resolver's cache
	}
	check("at first", dnslist.Listed)
	agent.Attachment.SwitchOff("root", "")
	check("off", dnslist.Clean)
	agent.Attachment.ClearOffMarker()
	check("on", dnslist.Listed)
	var all control.Status
	p.Status(&all, nil)
	if s := all.Publish; s.Listed == 0 || s.Queries < s.Listed || s.Zone != "bl.mx.example" {
		t.Errorf("%+v", s)
	}
	agent.Commit(t)
	dry := agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	if !dry.Drops("198.18.0.1") {
		t.Fatal("the block was lost in the restart")
	}
	if _, listed := dry.DNSBLPublisher.Lookup(netip.MustParseAddr("198.18.0.1")); listed {
		t.Error("listed in a dry run")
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
			t.Errorf("a block of age %v is listed: %t, with %v left; want %t and %v", age, isListed, left, wantLeft > 0, wantLeft)
		}
	}
}
