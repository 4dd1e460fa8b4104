package daemon

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
)

// TestPublishedListIsRight: our own DNS list engine uses the zone that the agent serves. The engine tests each list before it
// uses it, and accepts this one. It gets the blocks of the table. While the shield is off, and in a dry run, it gets none.
func TestPublishedListIsRight(t *testing.T) {
	d := bareDaemon(t, nil)
	d.Config.DNS.Publish = &config.Publish{Listen: netip.MustParseAddrPort("127.0.0.1:0"), Zone: "bl.mx.example"}
	now := time.Now()
	for a, c := range map[string]block.Cause{"198.18.0.1/32": block.Dictionary, "2001:db8:66::/64": block.Manual} {
		if _, err := d.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(a), Kind: block.Block, Cause: c, Scope: c.Scope(), Until: now.Add(time.Hour)}, now); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	p := export.NewPublisher(d.Config.DNS.Publish, d.Node, d.Table, d.Known, func() bool { return d.Config.DryRun || d.Power.Off() != nil }, nil, d.Log, d.Alarms)
	go func() { p.Run(ctx); close(done) }()
	defer stop()
	eventually(t, "it is served", func() bool { return p.Server.Load() != nil })

	var ahead atomic.Int64
	r, err := resolve.New(resolve.Options{Servers: []netip.AddrPort{p.Server.Load().Addr()}, Now: func() time.Time { return now.Add(time.Duration(ahead.Load())) }})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	l, err := dnslist.ParseSite("bl.mx.example=127.0.0.[3..12]")
	if err != nil {
		t.Fatal(err)
	}
	e := dnslist.NewEngine(dnslist.Options{Lists: []dnslist.List{l}, Resolver: r})
	ended := make(chan struct{})
	go func() { _ = e.Run(ctx); close(ended) }()
	defer func() { stop(); <-ended }()
	eventually(t, "it has passed its tests", func() bool {
		z := e.Status().Zones[0]
		return z.IPv4.State == dnslist.OK && z.IPv6.State == dnslist.OK
	})
	says := func(a string) dnslist.Says {
		t.Helper()
		list := e.Report(ctx, netip.MustParseAddr(a))
		if len(list) != 1 {
			t.Fatalf("%s: %+v", a, list)
		}
		return list[0].Says
	}
	check := func(what string, want dnslist.Says) {
		t.Helper()
		for _, a := range []string{"198.18.0.1", "2001:db8:66::25"} {
			if got := says(a); got != want {
				t.Errorf("%s: %s is %s", what, a, got)
			}
		}
		for _, a := range []string{"198.18.0.2", "2001:db8:67::25"} {
			if got := says(a); got != dnslist.Clean {
				t.Errorf("%s: %s is %s", what, a, got)
			}
		}
		ahead.Add(int64(2 * time.Minute)) // the resolver no longer remembers the answer
	}
	check("at first", dnslist.Listed)
	d.Power.SwitchOff("root", "")
	check("off", dnslist.Clean)
	d.Power.AllowOn()
	check("on", dnslist.Listed)
	var all control.Status
	p.Status(&all, nil)
	if s := all.Publish; s.Listed == 0 || s.Queries < s.Listed || s.Zone != "bl.mx.example" {
		t.Errorf("%+v", s)
	}
	stop()
	<-done
	d.Config.DryRun = true
	if _, listed := p.Lookup(netip.MustParseAddr("198.18.0.1")); listed {
		t.Error("listed in a dry run")
	}
}
