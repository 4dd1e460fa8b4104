package integration_test

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// startDNSBLClient runs the agent's own DNSBL client against the zone bl.mx.example on a server, and waits until the
// zone has passed its health checks. now is the clock of the resolver's cache.
func startDNSBLClient(t *testing.T, server netip.AddrPort, now func() time.Time) *dnslist.Engine {
	t.Helper()
	resolver, err := resolve.New(resolve.Options{Servers: []netip.AddrPort{server}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(resolver.Close)

	list, err := dnsbl.ParseSite("bl.mx.example=127.0.0.[3..12]")
	if err != nil {
		t.Fatal(err)
	}
	client := dnslist.NewEngine(dnslist.Options{Lists: []dnsbl.List{list}, Resolver: resolver})
	agenttest.Go(t, func(ctx context.Context) { _ = client.Run(ctx, nil) })

	agenttest.Eventually(t, "the zone passes the health checks", func() bool {
		z := client.Status().Zones[0]
		return z.IPv4.State == dnslist.OK && z.IPv6.State == dnslist.OK
	})
	return client
}

func wantResult(t *testing.T, when string, client *dnslist.Engine, want dnslist.Result, addrs ...string) {
	t.Helper()
	for _, addr := range addrs {
		answers := client.Report(t.Context(), netip.MustParseAddr(addr))
		if len(answers) != 1 || answers[0].Result != want {
			t.Errorf("%s: Report(%s) = %+v, want the one result %s", when, addr, answers, want)
		}
	}
}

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
	blocked := []string{"198.18.0.1", "2001:db8:66::25"}
	others := []string{"198.18.0.2", "2001:db8:67::25"}

	publisher := agent.DNSBLPublisher
	agenttest.Go(t, publisher.Run)
	agenttest.Eventually(t, "the zone is served", func() bool { return publisher.Server.Load() != nil })

	var elapsed atomic.Int64
	clock := func() time.Time { return now.Add(time.Duration(elapsed.Load())) }
	expireCache := func() { elapsed.Add(int64(2 * time.Minute)) }
	client := startDNSBLClient(t, publisher.Server.Load().Addr(), clock)

	wantResult(t, "at first", client, dnslist.Listed, blocked...)
	wantResult(t, "at first", client, dnslist.Clean, others...)

	agent.Attachment.SwitchOff("root", "")
	expireCache()
	wantResult(t, "off", client, dnslist.Clean, blocked...)
	wantResult(t, "off", client, dnslist.Clean, others...)

	agent.Attachment.ClearOffMarker()
	expireCache()
	wantResult(t, "on again", client, dnslist.Listed, blocked...)
	wantResult(t, "on again", client, dnslist.Clean, others...)

	var status control.Status
	publisher.Status(&status, nil)
	if got := status.Publish.Zone; got != "bl.mx.example" {
		t.Errorf("the status has the zone %s, want bl.mx.example", got)
	}
	if s := status.Publish; s.Listed == 0 || s.Queries < s.Listed {
		t.Errorf("the status has %d hits in %d queries, want some hits and no fewer queries", s.Listed, s.Queries)
	}

	// The agent restarts in a dry run.
	agent.Commit(t)
	dry := agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	if !dry.Drops("198.18.0.1") {
		t.Fatal("the block was lost in the restart")
	}
	if _, listed := dry.DNSBLPublisher.Lookup(netip.MustParseAddr("198.18.0.1")); listed {
		t.Error("a blocked address is listed in a dry run, want no listing")
	}
}

// A peer's DNSBL block lasts for two more days, but is published only for three hours after it was made.
func TestPublishedZoneListsDNSBLBlockForThreeHours(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	const listNumber = 7 // identifies some DNSBL
	agent.Table.SetRejectingLists([]uint16{listNumber}, now)

	for i, tt := range []struct {
		client     string
		age        time.Duration
		wantListed bool
		wantLeft   time.Duration
	}{
		{client: "198.18.0.1", age: time.Hour, wantListed: true, wantLeft: 2 * time.Hour},
		{client: "198.18.0.2", age: 4 * time.Hour, wantListed: false, wantLeft: -time.Hour},
	} {
		client := netip.MustParseAddr(tt.client)
		entry := block.Entry{
			Origin: "mx2",
			Epoch:  block.ListEpoch(1),
			Seq:    uint64(i + 1),
			Stamp:  block.StampAt(now.Add(-tt.age)),
			Prefix: netip.PrefixFrom(client, 32),
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			Until:  now.Add(48 * time.Hour),
			List:   listNumber,
		}
		if _, err := agent.Table.Merge(entry, now); err != nil {
			t.Fatal(err)
		}

		listing, isListed := agent.DNSBLPublisher.Lookup(client)
		if isListed != tt.wantListed {
			t.Errorf("a block of age %v is listed: %t, want %t", tt.age, isListed, tt.wantListed)
		}
		if left := listing.Until.Sub(now).Round(time.Hour); left != tt.wantLeft {
			t.Errorf("the listing of a block of age %v ends in %v, want %v", tt.age, left, tt.wantLeft)
		}
	}
}
