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
	c, err := NewCore(ctx, b, observers.dispatcher)
	if err != nil {
		return nil, nil, err
	}
	o := &c.opts
	cfg := o.Config
	x := &Ops{Observers: observers, core: c, GeoIP: geoip.New(cfg.GeoIP)}
	x.Responder = responder.New(responder.Options{
		TellBlocked: cfg.TellBlocked,
		Block:       cfg.Block,
		MXPorts:     cfg.Ports.MX,
		OwnPrefixes: cfg.DNS.OwnPrefixes,
		Clustered:   cfg.Cluster != nil,
		DryRun:      cfg.DryRun,
		Node:        o.Node,
		Shield:      o.Shield,
		Resolver:    o.Resolver,
		Warnings:    o.Warnings,
		Panics:      o.Panics,
		Log:         o.Log,
		Table:       c.Table,
		History:     c.History,
		Evidence:    c.Evidence,
		MXs:         c.OwnMXs,
		Sessions:    &c.redirected,
		IsShieldOff: c.isSwitchedOff,
		IsFlooded:   c.FloodControl.Active,
		IsTrialDue:  c.Engine.IsTrialDue,
		Peers:       c.Cluster.PeerRules,
		OwnAddrs:    c.Engine.HostAddrs,
		Link:        x.BlockedSenderPage.Link,
	})
	x.ComplaintInbox = complaints.NewInbox(complaints.InboxOptions{
		Block:         cfg.Block,
		Table:         c.Table,
		State:         c.State,
		History:       c.History,
		Accounts:      c.Logins,
		Counter:       x.complaints,
		UserEstimator: &x.readers,
		Warnings:      o.Warnings,
		Log:           o.Log,
		Logs:          c.Inputs.ActiveInputs,
		Submit:        c.Driver.Submit,
		UserName:      func(logged string) string { return string(x.users.Name([]byte(logged))) },
	})
	x.Feeds = feeds.NewStore(feeds.StoreOptions{
		Feeds:       cfg.Feeds,
		Block:       cfg.Block,
		StateDir:    filepath.Dir(cfg.StatePath),
		Frozen:      cfg.Frozen,
		Table:       c.Table,
		State:       c.State,
		Warnings:    o.Warnings,
		Panics:      o.Panics,
		Log:         o.Log,
		Shield:      o.Shield,
		History:     c.History,
		KernelRules: datapath.KernelRules(o.Shield),
		ReadFeed:    store.ReadFeed,
	})
	passes := func() bool { return cfg.DryRun || c.isSwitchedOff() }
	x.DNSBLPublisher = export.NewDNSBLPublisher(
		cfg.DNS.Publish, o.Node, c.Table, c.History.Senders, passes, o.Sockets, o.Log, o.Warnings)
	x.Metrics = export.NewMetricsServer(cfg.Metrics, o.Sockets, o.Log, o.Warnings)
	x.initServer()
	x.OfflineCommands = api.NewOfflineCommands(x.Server.Editor, filepath.Dir(cfg.StatePath), o.Warnings, o.Log)
	return c, x, nil
}

// RespondToPeer is the cluster.QueryHandler for Core.Tasks.
func (x *Ops) RespondToPeer(ctx context.Context, peer string, request []byte) []byte {
	defer x.core.opts.Panics.Recover("request", nil)
	return x.Server.RespondToPeer(ctx, peer, request)
}

// AlertSources returns the components that Alerts polls.
func (x *Ops) AlertSources() notify.Sources {
	return notify.Sources{Status: x.Server.Collect, ListedAddresses: x.Reputation.ListedAddresses}
}

// LoadFeeds restores the saved feeds. It must be called before Core.Resume, which would otherwise remove the exceptions
// for allowlisted addresses inside the feeds' networks from the BPF maps.
func (x *Ops) LoadFeeds() {
	x.core.opts.Panics.Guard("state record", func() { x.Feeds.Load(time.Now()) })
}

// IsLoadingFeeds reports whether the saved feeds are still being read in the background.
func (x *Ops) IsLoadingFeeds() bool { return x.Feeds.IsLoading() }

// Resume applies the commands that were issued while no agent was running. It must be called after Core.Resume.
func (x *Ops) Resume() { x.core.opts.Panics.Guard("state record", x.OfflineCommands.ApplyPending) }

// Tasks returns the goroutines of the operator features, which must run under a health.Supervisor. admin is the
// listener of the control socket.
func (x *Ops) Tasks(admin net.Listener) []Task {
	o := &x.core.opts
	cfg := o.Config
	sockets := api.NewSockets(x.Server, o.Warnings, o.Panics, o.Log)
	socket := func(key, name string, s control.Socket) Task {
		return NewTask(key+" socket", func(ctx context.Context) { sockets.ServeWithRetry(ctx, key, name, s) })
	}
	tasks := []Task{
		{"control socket", func(ctx context.Context) error { return sockets.Serve(ctx, admin, nil) }},
		socket("desk", "the helpdesk socket", control.HelpdeskSocket(cfg.Socket)),
		socket("complain", "the complaint socket", control.ComplainSocket(cfg.Socket)),
		socket("watch", "the socket for `mxshieldctl watch`", control.WatchSocket(cfg.Socket)),
		{"metrics", func(ctx context.Context) error { return x.Metrics.Run(ctx, x.Server.QuickStatus) }},
		NewTask("feeds", func(ctx context.Context) {
			if x.Feeds.FinishLoading(ctx) {
				x.core.Resync(false)
			}
			// Feeds are checked against the known senders, so wait until those have been learned from the rotated logs.
			<-x.core.backfillDone
			if ctx.Err() == nil {
				x.Feeds.Run(ctx)
			}
		}),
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
		tasks = append(tasks, socket("sender", "the socket of the self-service page", control.SenderSocket(cfg.Socket)))
	}
	if o.Shield != nil {
		tasks = append(tasks, NewTask("drop samples", x.Server.RunSamples), NewTask("drop counters", x.Server.RunCounters))
	}
	return tasks
}

// Reload applies a reloaded config.
func (x *Ops) Reload(cfg *config.Config) {
	x.Alerts.SetOwnDomains(cfg.OwnDomains)
	x.core.opts.Panics.Guard("reload of the feeds", func() { x.Feeds.Fetcher.Configure(cfg.Feeds) })
	x.Server.PublicHandler.Configure(publicSettings(cfg))
}

// Flush forces the mail account data, which is normally saved with a delay, into the next commit of the state file.
func (x *Ops) Flush() { x.core.opts.Panics.Guard("state record", x.Accounts.ForceSave) }
