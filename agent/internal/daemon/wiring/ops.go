package wiring

import (
	"context"
	"net"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/geoip"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// Ops holds the operator features, such as the control API, reports and notifications. Core calls them only through
// functions that recover from a panic.
type Ops struct {
	*Observers
	GeoIP           *geoip.DB
	Responder       *responder.Responder // SMTP responder for blocked clients; nil unless tell_blocked is set
	ComplaintInbox  *complaints.Inbox
	Feeds           *feeds.Store
	DNSBLPublisher  *export.DNSBLPublisher
	Metrics         *export.MetricsServer
	Server          *api.Server
	OfflineCommands *api.OfflineCommands

	core *Core
}

// NewWithOps constructs a Core together with the operator features.
func NewWithOps(ctx context.Context, b *Base) (*Core, *Ops, error) {
	observers, err := newObservers(b)
	if err != nil {
		return nil, nil, err
	}
	core, err := NewCore(ctx, b, observers.dispatcher)
	if err != nil {
		return nil, nil, err
	}

	cfg := core.Config
	x := &Ops{Observers: observers, core: core, GeoIP: geoip.New(cfg.GeoIP)}

	x.Responder = responder.New(responder.Options{
		TellBlocked: cfg.TellBlocked,
		Block:       cfg.Block,
		MXPorts:     cfg.Ports.MX,
		OwnPrefixes: cfg.DNS.OwnPrefixes,
		Clustered:   cfg.Cluster != nil,
		DryRun:      cfg.DryRun,
		Node:        core.Node,
		Shield:      core.Shield,
		Resolver:    core.Resolver,
		Warnings:    core.Warnings,
		Panics:      core.Panics,
		Log:         core.Log,
		Table:       core.Table,
		History:     core.History,
		Evidence:    core.Evidence,
		MXs:         core.OwnMXs,
		Sessions:    &core.redirected,
		IsShieldOff: core.isSwitchedOff,
		IsFlooded:   core.FloodControl.Active,
		IsTrialDue:  core.Engine.IsTrialDue,
		Peers:       core.Cluster.PeerRules,
		OwnAddrs:    core.Engine.HostAddrs,
		Link:        x.BlockedSenderPage.Link,
	})

	x.ComplaintInbox = complaints.NewInbox(complaints.InboxOptions{
		Block:         cfg.Block,
		Table:         core.Table,
		State:         core.State,
		History:       core.History,
		Accounts:      core.Logins,
		Counter:       x.complaints,
		UserEstimator: &x.readers,
		Warnings:      core.Warnings,
		Log:           core.Log,
		Logs:          core.Inputs.ActiveInputs,
		Submit:        core.Driver.Submit,
		UserName:      func(logged string) string { return string(x.users.Name([]byte(logged))) },
	})

	x.Feeds = feeds.NewStore(feeds.StoreOptions{
		Feeds:       cfg.Feeds,
		Block:       cfg.Block,
		StateDir:    filepath.Dir(cfg.StatePath),
		Frozen:      cfg.Frozen,
		Table:       core.Table,
		State:       core.State,
		Warnings:    core.Warnings,
		Panics:      core.Panics,
		Log:         core.Log,
		Shield:      core.Shield,
		History:     core.History,
		KernelRules: datapath.KernelRules(core.Shield),
		ReadFeed:    store.ReadFeed,
	})

	dropsNothing := func() bool { return cfg.DryRun || core.isSwitchedOff() }
	x.DNSBLPublisher = export.NewDNSBLPublisher(
		cfg.DNS.Publish, core.Node, core.Table, core.History.Senders, dropsNothing, core.Sockets, core.Log, core.Warnings)
	x.Metrics = export.NewMetricsServer(cfg.Metrics, core.Sockets, core.Log, core.Warnings)

	// The control API comes last, because it uses all other components.
	x.initServer()
	x.OfflineCommands = api.NewOfflineCommands(x.Server.Editor, filepath.Dir(cfg.StatePath), core.Warnings, core.Log)
	return core, x, nil
}

// RespondToPeer is the cluster.QueryHandler for Core.Tasks.
func (x *Ops) RespondToPeer(ctx context.Context, peer string, request []byte) []byte {
	defer x.core.Panics.Recover("request", nil)
	return x.Server.RespondToPeer(ctx, peer, request)
}

// AlertSources returns the components that Alerts polls.
func (x *Ops) AlertSources() notify.Sources {
	return notify.Sources{Status: x.Server.Collect, ListedAddresses: x.Reputation.ListedAddresses}
}

// LoadFeeds restores the saved feeds. It must be called before Core.Resume, which would otherwise remove the exceptions
// for allowlisted addresses inside the feeds' networks from the BPF maps.
func (x *Ops) LoadFeeds() {
	x.core.Panics.Guard("state record", func() { x.Feeds.Load(time.Now()) })
}

// Resume applies the commands that were issued while no agent was running. It must be called after Core.Resume.
func (x *Ops) Resume() { x.core.Panics.Guard("state record", x.OfflineCommands.ApplyPending) }

// Tasks returns the goroutines of the operator features, which must run under health.Supervise. admin is the
// listener of the control socket.
func (x *Ops) Tasks(admin net.Listener) []Task {
	cfg := x.core.Config

	sockets := api.NewSockets(x.Server, x.core.Warnings, x.core.Panics, x.core.Log)
	serveSocket := func(key, name string, s control.Socket) Task {
		return NewTask(key+" socket", func(ctx context.Context) { sockets.ServeWithRetry(ctx, key, name, s) })
	}

	tasks := []Task{
		{"control socket", func(ctx context.Context) error { return sockets.Serve(ctx, admin, nil) }},
		serveSocket("desk", "the helpdesk socket", control.HelpdeskSocket(cfg.Socket)),
		serveSocket("complain", "the complaint socket", control.ComplainSocket(cfg.Socket)),
		serveSocket("watch", "the socket for `mxshieldctl watch`", control.WatchSocket(cfg.Socket)),
		{"metrics", func(ctx context.Context) error { return x.Metrics.Run(ctx, x.Server.QuickStatus) }},
		NewTask("feeds", x.runFeeds),
		NewTask("feed expiry", x.Feeds.RunExpiry),
		NewTask("queued commands", x.OfflineCommands.Run),
		NewTask("SMTP responder", x.Responder.Run),
		NewTask("reputation", x.Reputation.Run),
		NewTask("abuse reports", x.AbuseReporter.Run),
		NewTask("complaints", x.ComplaintInbox.Run),
		NewTask("accounts", x.Accounts.Run),
		NewTask("history", x.Server.DropHistory.Run),
		NewTask("geoip", x.Server.Networks.Run),
		NewTask("DNSBL zone", x.DNSBLPublisher.Run),
		NewTask("notifications", func(ctx context.Context) { x.Alerts.Run(ctx, x.AlertSources()) }),
	}

	if x.BlockedSenderPage != nil {
		socket := control.SenderSocket(cfg.Socket)
		tasks = append(tasks, serveSocket("sender", "the socket of the self-service page", socket))
	}
	if x.core.Shield != nil {
		tasks = append(tasks,
			NewTask("drop samples", x.Server.RunSamples),
			NewTask("drop counters", x.Server.RunCounters),
		)
	}
	return tasks
}

// runFeeds finishes loading the saved feeds, and then keeps them current.
func (x *Ops) runFeeds(ctx context.Context) {
	if x.Feeds.FinishLoading(ctx) {
		x.core.Resync(false)
	}

	// Feeds are checked against the known senders, so wait until those have been learned from the rotated logs.
	<-x.core.backfillDone
	if ctx.Err() == nil {
		x.Feeds.Run(ctx)
	}
}

// Reload applies a reloaded config.
func (x *Ops) Reload(cfg *config.Config) {
	x.Alerts.SetOwnDomains(cfg.OwnDomains)
	x.core.Panics.Guard("reload of the feeds", func() { x.Feeds.Fetcher.Configure(cfg.Feeds) })
	x.Server.PublicHandler.Configure(publicSettings(cfg))
}

// Flush forces the mail account data, which is normally saved with a delay, into the next commit of the state file.
func (x *Ops) Flush() { x.core.Panics.Guard("state record", x.Accounts.ForceSave) }
