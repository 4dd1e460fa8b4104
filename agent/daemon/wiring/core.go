package wiring

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/flood"
	"github.com/mxshield/mxshield/agent/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/enforce/probation"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// Core holds the components that read logs, block sources and replicate blocks.
type Core struct {
	*Base

	Driver         *pipeline.Driver // passes events to the engine, and carries out its decisions
	Cluster        *cluster.Cluster
	AllowlistRules *allowlist.Rules
	Preaccept      *preaccept.Checker   // queries DNSBLs before a client connects; nil unless dns.before_accept is set
	FloodControl   flood.PortGroups     // nil if limits.flood is off
	Probation      *probation.Listener  // lets blocked clients connect on trial; nil if this node gives no trials
	DropMeter      *probation.DropMeter // detects packet floods; idle in a dry run
	Inputs         *inputs.Logs         // reads the logs
	Pipeline       *pipeline.Pipeline   // parses the lines, and passes the events to Driver

	ContainersChanged wake.Signal // signals that AdoptContainers must be called

	exemptionsMu sync.Mutex    // held by RefreshExemptions
	mtaChanged   wake.Signal   // requests that the process limit is read again
	backfillDone chan struct{} // closed when the rotated logs have been read
}

// NewCore opens the logs and constructs the components of a Core. The observer may be nil. Nothing runs until the
// caller starts the goroutines returned by Core.Tasks.
func NewCore(ctx context.Context, b *Base, observer pipeline.Observer) (*Core, error) {
	cfg := b.Config
	c := &Core{
		Base:              b,
		ContainersChanged: wake.New(),
		mtaChanged:        wake.New(),
		backfillDone:      make(chan struct{}),
	}

	// The driver comes first, because the other components submit events to it.
	awaitsPeers := wake.New()
	c.Driver = pipeline.NewDriver(pipeline.DriverOptions{
		Scoring:      cfg.Scoring,
		FirstStart:   b.FirstStart,
		Log:          b.Log,
		Warnings:     b.Warnings,
		Panics:       b.Panics,
		State:        b.State,
		Table:        b.Table,
		History:      b.History,
		Engine:       b.Engine,
		PTRLookups:   b.PTRLookups,
		Registry:     b.AllowlistRegistry,
		Ports:        b.Ports,
		Observer:     observer,
		NewEntries:   b.newEntries,
		AwaitsPeers:  awaitsPeers,
		RulesChanged: b.RulesChanged,
	})
	submit := c.Driver.Submit

	var err error
	c.Cluster, err = cluster.New(cluster.Options{
		Config:         cfg.Cluster,
		Block:          cfg.Block,
		DryRun:         cfg.DryRun,
		SharesBlocks:   cfg.SharesBlocks(),
		Node:           b.Node,
		Sockets:        b.Sockets,
		Warnings:       b.Warnings,
		Log:            b.Log,
		State:          b.State,
		Table:          b.Table,
		History:        b.History,
		Logins:         b.Logins,
		Engine:         b.Engine,
		Transport:      &b.transport,
		Submit:         submit,
		NewEntries:     b.newEntries,
		AwaitsPeers:    awaitsPeers,
		OnPeerUnblock:  c.Driver.NotifyPeerUnblock,
		OnPeersChanged: b.RulesChanged.Notify,
	})
	if err != nil {
		return nil, err
	}

	// Several components know of addresses that must never be blocked. The rules combine them with the config.
	exemptions := func() []block.Never { return b.Engine.Exemptions(time.Now()) }
	c.AllowlistRules = allowlist.New(allowlist.Options{
		Allow:          cfg.Allow,
		Resolvers:      cfg.DNS.Resolvers,
		IncludePrivate: cfg.Block.IncludePrivate,
		Warnings:       b.Warnings,
		MTA:            b.Containers.MTA,
		Proxies:        b.Proxies.Settings,
		State:          b.State,
		Table:          b.Table,
		DNSEntries:     b.DNSAllowlist,
		OnChange:       func(own, mxs []netip.Addr) { submit(engine.OwnAddrs{Host: own, MX: mxs}) },
		ExtraRules: []func() []block.Never{
			c.Cluster.PeerRules, b.Proxies.LearnedRules, b.OwnMXs.Rules, b.NAT64.Rules, b.DNSAllowlist.Rules,
			exemptions,
		},
	})

	// Construct the components that decide in the kernel which clients may connect.
	c.Preaccept = preaccept.New(preaccept.Options{
		DNS:             cfg.DNS,
		BlockThreshold:  cfg.Block.Threshold,
		Shield:          b.Shield,
		Resolver:        b.Resolver,
		Warnings:        b.Warnings,
		Log:             b.Log,
		State:           b.State,
		Engine:          b.Engine,
		History:         b.History,
		Lists:           b.DNSLists.Engine(),
		DNSAllowlist:    b.DNSAllowlist,
		IsOff:           b.isSwitchedOff,
		Decide:          c.Driver.Decide,
		RetryNameLookup: b.PTRLookups.Retry,
	})

	c.FloodControl = flood.New(flood.Options{
		Enabled:      cfg.Limits.Flood,
		Ports:        cfg.Ports,
		Resolvers:    cfg.DNS.Resolvers,
		Shield:       b.Shield,
		Containers:   b.Containers,
		Warnings:     b.Warnings,
		Panics:       b.Panics,
		Log:          b.Log,
		Table:        b.Table,
		History:      b.History,
		Lists:        b.DNSLists.Engine(),
		Closer:       b.Ports.Closer(),
		IsOff:        b.isSwitchedOff,
		IsResponding: b.redirected.Has,
		MTAChanged:   c.mtaChanged,
		OnStall:      func(s score.Stall) { submit(engine.Stall(s)) },
	})

	c.DropMeter = &probation.DropMeter{Kernel: b.Shield, GivesTrials: cfg.GivesTrials()}
	if b.Shield != nil && cfg.GivesTrials() {
		c.Probation = probation.New(probation.Options{
			MXPorts:         cfg.Ports.MX,
			Kernel:          b.Shield,
			Table:           b.Table,
			Floods:          c.FloodControl,
			Drops:           c.DropMeter,
			Warnings:        b.Warnings,
			OpenConnections: b.Engine.OpenTrialConnections,
			ListSessions:    b.Containers.Sessions().ListAll,
			ProcessLimit:    b.Ports.Closer().ProcessLimit,
			Submit:          submit,
			LookUpListed:    b.PTRLookups.LookUpListed,
		})
	}

	// Open the logs where the previous agent has stopped reading.
	c.Inputs = inputs.New(cfg.Logs, b.Sockets, b.Log, b.Warnings)
	c.Inputs.Open(ctx, b.Checkpoints, b.JournalBackfillPeriod())
	c.Pipeline = pipeline.New(c.Driver, pipeline.Options{
		HasReadRotatedLogs: c.HasReadRotatedLogs,

		Formats:           cfg.Logs.Formats,
		Traps:             cfg.Traps,
		OwnDomains:        cfg.OwnDomains,
		AbuseReportSender: cfg.Report.From,
		OnLocalDomain:     b.OwnMXs.Learn,
		Inputs:            c.Inputs,
		Logins:            b.Logins,
		DNSLists:          b.DNSLists,
		MTARejects:        b.MTARejects,
		SelfCheck:         b.SelfCheck,
		Containers:        b.Containers,
		Proxies:           b.Proxies,
		Cluster:           c.Cluster,
		Floods:            c.FloodControl,
		RefreshExemptions: func() { c.RefreshExemptions(ctx, KeepMyNetworks) },
	})
	return c, nil
}
