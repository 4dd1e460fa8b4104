package wiring

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/geoip"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/replay"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
)

// Ops holds the operator features, such as the control API, reports and notifications. Core calls them only through
// functions that recover from a panic.
type Ops struct {
	Server            *api.Server
	OfflineCommands   *api.OfflineCommands
	Logins            *accounts.Tracker
	Accounts          *dispatch.AccountMonitor
	Alerts            *notify.Collector
	AbuseReporter     *abusereport.Reporter
	Reputation        *reputation.Monitor
	ComplaintInbox    *complaints.Inbox
	Feeds             *feeds.Store
	GeoIP             *geoip.DB
	Responder         *responder.Responder // SMTP responder for blocked clients; nil unless tell_blocked is set
	BlockedSenderPage *responder.Page      // web page for blocked senders; nil unless blocked_page is set
	DNSBLPublisher    *export.DNSBLPublisher
	Metrics           *export.MetricsServer

	core *Core
}

// NewOps constructs the operator features and connects them to c, whose tasks must not be running yet.
func NewOps(c *Core) (*Ops, error) {
	o := &c.opts
	x := &Ops{core: c, GeoIP: geoip.New(o.Config.GeoIP)}
	users, complained, readers := new(dispatch.LocalUsers), complaints.NewCounter(), new(complaints.UserEstimator)
	x.initAccounts(users)
	x.initResponder()
	if err := x.initReports(); err != nil {
		return nil, err
	}
	x.ComplaintInbox = complaints.NewInbox(complaints.InboxOptions{
		Config: o.Config, Table: c.Table, State: c.State, KnownSenders: c.KnownSenders, Accounts: x.Logins, Counter: complained,
		UserEstimator: readers, Warnings: o.Warnings, Log: o.Log, Logs: c.Inputs.ActiveInputs,
		WithScorer: c.Pipeline.WithScores, ApplyPolicy: c.Pipeline.EvaluateLocked,
		UserName: func(logged string) string { return string(users.Name([]byte(logged))) },
	})
	x.Feeds = feeds.NewStore(feeds.StoreOptions{
		Config: o.Config, Table: c.Table, State: c.State, Warnings: o.Warnings, Panics: o.Panics, Log: o.Log,
		Shield: o.Shield, WithScorer: c.Pipeline.WithScores, KernelRules: datapath.KernelRules(o.Shield), ReadFeed: store.ReadFeed,
	})
	passes := func() bool { return o.Config.DryRun || c.isSwitchedOff() }
	x.DNSBLPublisher = export.NewDNSBLPublisher(o.Config.DNS.Publish, o.Node, c.Table, c.KnownSenders, passes, o.Sockets, o.Log, o.Warnings)
	x.Metrics = export.NewMetricsServer(o.Config.Metrics, o.Sockets, func() control.Status { return x.Server.QuickStatus() }, o.Log, o.Warnings)
	x.initServer()
	x.OfflineCommands = api.NewOfflineCommands(x.Server.Editor, filepath.Dir(o.Config.StatePath), o.Warnings, o.Log)

	c.Pipeline.Subscribe(dispatch.New(dispatch.Options{
		Accounts: x.Accounts, Alerts: x.Alerts, Reporter: x.AbuseReporter, Complaints: complained, UserEstimator: readers,
		Page: x.BlockedSenderPage, CountOwnMail: x.Reputation.MailCounter(),
	}))
	c.callbacks = opsCallbacks{
		isResponding: x.Responder.HasSession, exemptions: x.Accounts.Exemptions, readRotatedLogs: replay.ReadLogs,
		loginFailures: x.Accounts.LoginFailures, mergeLoginFailures: x.Accounts.MergeLoginFailures,
		respondToPeer: func(ctx context.Context, peer string, request []byte) (response []byte) {
			o.Panics.Guard("request", func() { response = x.Server.RespondToPeer(ctx, peer, request) })
			return response
		},
	}
	return x, nil
}

func (x *Ops) initAccounts(users *dispatch.LocalUsers) {
	c, o := x.core, &x.core.opts
	keep := o.Config.Privacy.Retention
	var hasher *dispatch.LoginHasher
	if o.Config.Cluster == nil {
		x.Logins = accounts.New(keep)
	} else {
		hasher = dispatch.NewLoginHasher(o.Config.Cluster.KeyFile)
		x.Logins = accounts.NewShared(keep, hasher.Hash)
	}
	x.Alerts = notify.NewCollector(notify.CollectorOptions{
		Config: o.Config, Node: o.Node, State: c.State, Table: c.Table, Accounts: x.Logins, Log: o.Log,
		Status:          func() (control.Status, map[string]string) { return x.Server.Collect() },
		ListedAddresses: func() []reputation.OwnAddress { return x.Reputation.ListedAddresses() },
		Cluster:         func() *gossip.Cluster { g, _ := c.Cluster.Gossip(); return g },
	})
	x.Accounts = dispatch.NewAccountMonitor(dispatch.AccountOptions{
		Config: o.Config, Table: c.Table, State: c.State, Log: o.Log, Logins: x.Logins, Hasher: hasher,
		Anomalies: anomaly.New(anomaly.Options{Seed: c.State.Seed(), Retention: keep}), Alerts: x.Alerts, Users: users,
		RefreshAllowlist: c.RulesChanged.Notify,
	})
	o.Panics.Guard("state record", func() {
		if err := x.Accounts.Restore(); err != nil {
			o.Warnings.Warn("state", "skipped 1 invalid record in the state file", err)
		}
	})
}

func (x *Ops) initResponder() {
	c, o := x.core, &x.core.opts
	x.BlockedSenderPage = responder.NewPage(responder.PageOptions{
		Config: o.Config, Table: c.Table, State: c.State, Known: c.KnownSenders, Warnings: o.Warnings, IsShieldOff: c.isSwitchedOff,
	})
	x.Responder = responder.New(responder.Options{
		Config: o.Config, Node: o.Node, Shield: o.Shield, Table: c.Table, Resolver: o.Resolver, MXs: c.OwnMXs,
		Warnings: o.Warnings, Panics: o.Panics, Log: o.Log, IsShieldOff: c.isSwitchedOff, IsFlooded: c.FloodControl.Active,
		Peers: c.Cluster.PeerRules, OwnAddrs: c.Pipeline.OwnAddrs, Link: x.BlockedSenderPage.Link, IsKnownSender: c.Pipeline.MayBeKnownSender,
		Rules: func(e *block.Entry, a netip.Addr) string {
			if g := c.Pipeline.ExplainBlock(e, a); g != nil {
				return g.Reason
			}
			return ""
		},
	})
}

func (x *Ops) initReports() (err error) {
	c, o := x.core, &x.core.opts
	now := func() time.Time { return c.Table.TrustedNow(time.Now()) }
	x.AbuseReporter, err = abusereport.New(abusereport.Options{
		Config: o.Config, Node: o.Node, Resolver: o.Resolver, Table: c.Table, State: c.State, Warnings: o.Warnings,
		IsFilteringOff: c.isSwitchedOff, Evidence: c.Pipeline.EvidenceForAddr,
		IsKnownSender: func(a netip.Addr) bool {
			return c.KnownSenders.Lookup(a, now()).KnownLocally() || c.Pipeline.HasAcceptedMail(a)
		},
	})
	if err != nil {
		return err
	}
	x.Reputation, err = reputation.NewMonitor(o.Config, c.DNSLists.Engine(), o.Resolver, c.OwnMXs, c.State, now, x.Alerts.CallListingHook, o.Log)
	return err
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
	sockets := api.NewSockets(x.Server, o.Warnings, o.Panics, o.Log)
	socket := func(key, name string, s control.Socket) Task {
		return NewTask(key+" socket", func(ctx context.Context) { sockets.ServeWithRetry(ctx, key, name, s) })
	}
	tasks := []Task{
		{"control socket", func(ctx context.Context) error { return sockets.Serve(ctx, admin, nil) }},
		socket("desk", "the helpdesk socket", control.HelpdeskSocket(o.Config.Socket)),
		socket("complain", "the complaint socket", control.ComplainSocket(o.Config.Socket)),
		socket("watch", "the socket for `mxshieldctl watch`", control.WatchSocket(o.Config.Socket)),
		{"metrics", x.Metrics.Run},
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
		NewTask("queued commands", x.OfflineCommands.Run),
		NewTask("SMTP responder", x.Responder.Run),
		NewTask("reputation", x.Reputation.Run),
		NewTask("abuse reports", x.AbuseReporter.Run),
		NewTask("complaints", x.ComplaintInbox.Run),
		NewTask("accounts", x.Accounts.Run),
		NewTask("history", x.Server.DropHistory.Run),
		NewTask("geoip", x.Server.Networks.Run),
		NewTask("DNSBL zone", x.DNSBLPublisher.Run),
		NewTask("notifications", x.Alerts.Run),
	}
	if x.BlockedSenderPage != nil {
		tasks = append(tasks, socket("sender", "the socket of the self-service page", control.SenderSocket(o.Config.Socket)))
	}
	if o.Shield != nil {
		tasks = append(tasks, NewTask("drop samples", x.Server.RunSamples), NewTask("drop counters", x.Server.RunCounters))
	}
	return tasks
}

// Reload applies a reloaded config.
func (x *Ops) Reload(cfg *config.Config) {
	x.core.opts.Panics.Guard("reload of the feeds", func() { x.Feeds.Fetcher.Configure(cfg.Feeds) })
}

// Flush forces the mail account data, which is normally saved with a delay, into the next commit of the state file.
func (x *Ops) Flush() { x.core.opts.Panics.Guard("state record", x.Accounts.ForceSave) }
