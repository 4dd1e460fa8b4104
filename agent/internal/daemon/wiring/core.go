// Package wiring constructs the agent's components and connects them. core.go builds the components that read logs,
// block sources and replicate blocks. ops.go adds the operator features; Core works without that file.
//
// Each component receives only the dependencies that it uses, and none has access to a Core or an Ops. Where two
// components depend on each other, the first receives a function that calls the second, and must not call it during its
// own construction.
package wiring

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/containers"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/dnszone"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/enforce/proxies"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/gossip/replica"
)

// Options holds the dependencies that the process provides to the components.
type Options struct {
	Config     *config.Config
	Node       string
	Log        *slog.Logger
	Warnings   *health.Warnings
	Panics     *health.Panics
	Shield     *bpf.Shield         // nil in dry-run mode
	OffMarker  *control.Marker     // non-nil if an operator switched filtering off before this start
	Sockets    *fdstore.Sockets    // may be nil
	Containers *containers.Tracker // may be nil
	Resolver   *resolve.Resolver
	Querier    dnslist.Resolver // sends the DNSBL queries; usually Resolver
}

// Core holds the components that read logs, block sources and replicate blocks.
type Core struct {
	Table        *block.Table
	State        *store.Writer
	Inputs       *inputs.Logs
	Pipeline     *pipeline.Pipeline
	KnownSenders *known.Sources
	DNSLists     *pipeline.DNSLists
	// MTARejects tracks the clients that the MTA rejects because of a DNSBL.
	MTARejects        *mtareject.Tracker
	AllowlistRules    *allowlist.Rules
	AllowlistRegistry *allowlist.Registry
	DNSAllowlist      *allowlist.DNSEntries
	OwnMXs            *allowlist.OwnMXs
	Proxies           *proxies.Tracker
	Attachment        *datapath.Attachment
	Ports             *datapath.Ports
	SelfCheck         *datapath.SelfCheck
	Preaccept         *preaccept.Checker // checks clients before the MTA accepts them; nil unless dns.before_accept is set
	FloodControl      flood.PortGroups   // nil if limits.flood is off
	Probation         *probation.Tracker // nil in dry-run mode
	Cluster           *cluster.Cluster

	StartTime         time.Time
	RulesChanged      wake.Signal // signals that the allowlist needs a refresh
	ContainersChanged wake.Signal // signals that AdoptContainers must be called
	Containers        *containers.Tracker

	opts         Options
	loadedState  *pipeline.LoadedState
	callbacks    opsCallbacks
	mtaChanged   wake.Signal   // tells flood control to reread the process limit
	backfillDone chan struct{} // closed when the rotated logs have been read
}

// opsCallbacks holds the functions through which Core calls the operator features (see Ops). Each may be nil. Log
// events reach those features separately, through Pipeline.Subscribe.
type opsCallbacks struct {
	isResponding       func(netip.Addr) bool // reports whether the SMTP responder has a session with a blocked source
	exemptions         func() []block.Never
	loginFailures      func() []replica.LoginFailures
	mergeLoginFailures func(node string, list []replica.LoginFailures)
	respondToPeer      cluster.QueryHandler
	readRotatedLogs    pipeline.FileReader
}

// NewCore reads the state file, opens the logs and constructs the components of a Core. Nothing runs until the caller
// starts the goroutines returned by Core.Tasks.
func NewCore(ctx context.Context, o Options) (*Core, error) {
	c := &Core{opts: o, StartTime: time.Now(), RulesChanged: wake.New(), mtaChanged: wake.New(), ContainersChanged: wake.New(), Containers: o.Containers,
		backfillDone: make(chan struct{})}
	table := block.Options{Origin: o.Node}
	if o.Shield != nil {
		table.Sink = datapath.Sink{Shield: o.Shield}
	}
	c.Table = block.New(table)
	var renamed bool
	var err error
	c.State, renamed, err = store.OpenWriter(store.WriterOptions{
		Path: o.Config.StatePath, Node: o.Node, Log: o.Log, Warnings: o.Warnings, Panics: o.Panics, Table: c.Table,
		Source: func() store.ChangeSource { return c.Pipeline }, Publish: func() { c.Cluster.SchedulePublish() },
	})
	if err != nil {
		return nil, err
	}
	if err = c.loadState(renamed); err == nil {
		err = c.initCluster()
	}
	if err != nil {
		c.State.Close()
		return nil, err
	}
	c.initAllowlist()
	c.initDNSBL()
	c.initEnforcement()
	c.Inputs = inputs.New(o.Config, o.Sockets, o.Log, o.Warnings)
	c.Inputs.Open(ctx, c.loadedState.Checkpoints, c.loadedState.JournalBackfillPeriod())
	c.Pipeline = pipeline.New(pipeline.Options{
		Config: o.Config, Node: o.Node, StartTime: c.StartTime, Log: o.Log, Warnings: o.Warnings, Panics: o.Panics,
		State: c.State, Loaded: c.loadedState, Inputs: c.Inputs, KnownSenders: c.KnownSenders, DNSLists: c.DNSLists, MTARejects: c.MTARejects,
		Resolver: o.Resolver, DNSAllowlist: c.DNSAllowlist, AllowlistRegistry: c.AllowlistRegistry, Table: c.Table, Ports: c.Ports,
		MTA: o.Containers.MTA, SelfCheck: c.SelfCheck, Probation: c.Probation, Proxies: c.Proxies, Cluster: c.Cluster,
		OnLines: c.FloodControl.ObserveLines, RulesChanged: c.RulesChanged.Notify,
	})
	return c, nil
}

func (c *Core) loadState(renamed bool) (err error) {
	o := &c.opts
	c.loadedState, err = pipeline.Load(pipeline.LoadOptions{
		Config: o.Config, State: c.State, Table: c.Table, Warnings: o.Warnings, Log: o.Log,
		ShouldWaitForPeers: func(source netip.Prefix, now time.Time) bool { return c.Cluster.ShouldDelayVerdict(source, now) },
	})
	if err != nil {
		return err
	}
	c.KnownSenders = c.loadedState.KnownSenders
	if renamed {
		c.State.Delete(cluster.ReplicaKey) // the saved replication state refers to this node's old name
	}
	return nil
}

func (c *Core) initCluster() (err error) {
	o := &c.opts
	c.Cluster, err = cluster.New(cluster.Options{
		Config: o.Config, Node: o.Node, Sockets: o.Sockets, Table: c.Table, State: c.State, Known: c.KnownSenders,
		Warnings: o.Warnings, Log: o.Log, WithScorer: c.withScores, OnPeersChanged: c.RulesChanged.Notify,
		Accepted:        func(p netip.Prefix) replica.MailVolume { return c.Pipeline.AcceptedMailVolume(p) },
		Senders:         func() int { return c.Pipeline.SenderCount() },
		OnRemoteEntries: func(list []block.Entry) { c.Pipeline.OnRemoteEntries(list) },
		Reevaluate:      func(p netip.Prefix) { c.Pipeline.ApplyPeerScores(p) },
		ResetScores:     func() { c.Pipeline.ResetAllScores() },
		OnBulkBlock:     func() { c.Ports.CloseBlockedSessions() },
		LoginFailures: func() (list []replica.LoginFailures) {
			c.callOps(c.callbacks.loginFailures != nil, func() { list = c.callbacks.loginFailures() })
			return list
		},
		MergeLoginFailures: func(node string, list []replica.LoginFailures) {
			c.callOps(c.callbacks.mergeLoginFailures != nil, func() { c.callbacks.mergeLoginFailures(node, list) })
		},
	})
	return err
}

func (c *Core) initAllowlist() {
	o := &c.opts
	c.AllowlistRegistry = allowlist.NewRegistry(o.Node, c.Table, c.State, o.Warnings)
	c.AllowlistRegistry.Load()
	c.DNSAllowlist = allowlist.NewDNSEntries(o.Config.DNSAllows, c.AllowlistRegistry, o.Resolver, c.State, c.RulesChanged.Notify, o.Log)
	c.OwnMXs = allowlist.NewOwnMXs(o.Config.OwnDomains, o.Containers.MTA, o.Resolver, c.State, c.RulesChanged.Notify, o.Log)
	c.Proxies = proxies.New(proxies.Options{
		MTA: o.Containers.MTA, Sessions: o.Containers.Sessions(), State: c.State, Warnings: o.Warnings, Log: o.Log,
		TrustedNow: c.Table.TrustedNow, OnChange: c.RulesChanged.Notify,
	})
	shared := func() []block.Never { return c.Pipeline.SharedSourceRules() }
	exemptions := func() (list []block.Never) {
		c.callOps(c.callbacks.exemptions != nil, func() { list = c.callbacks.exemptions() })
		return list
	}
	c.AllowlistRules = allowlist.New(allowlist.Options{
		Config: o.Config, Table: c.Table, State: c.State, Warnings: o.Warnings, DNSEntries: c.DNSAllowlist, RefreshSignal: c.RulesChanged,
		MTA:        o.Containers.MTA,
		OnChange:   func(own, mxs []netip.Addr) { c.Pipeline.SetOwnAddrs(own, mxs) },
		ExtraRules: []func() []block.Never{c.Cluster.PeerRules, c.Proxies.Rules, c.OwnMXs.Rules, c.DNSAllowlist.Rules, shared, exemptions},
	})
}

// MTARejectsKey is the state file key under which mtareject.Tracker saves what it has learned about the MTA's DNSBLs.
const MTARejectsKey = "refusals"

func (c *Core) initDNSBL() {
	o, cfg := &c.opts, c.opts.Config
	c.DNSLists = pipeline.NewDNSLists(pipeline.DNSListsOptions{
		Config: cfg, State: c.State, Log: o.Log, Warnings: o.Warnings, Resolver: o.Resolver, Querier: o.Querier,
		NeedsReverseDNS: c.DNSAllowlist.NeedsReverseDNS(),
		OnFinding:       func(f dnslist.Finding) { c.Pipeline.OnDNSFinding(f) },
		HasAcceptedMail: func(a netip.Addr) bool { return c.Pipeline.HasAcceptedMail(a) },
		IsAllowlisted:   func(a netip.Addr) bool { return c.Pipeline.Allowlisted(a) },
	})
	if !cfg.DNS.DetectLists || cfg.Weights[maillog.DNSBLReject] == 0 {
		c.MTARejects = mtareject.New(mtareject.Options{RecordOnly: true})
		c.Table.SetRejectingLists(nil, time.Now())
		return
	}
	own := ""
	if cfg.DNS.Publish != nil {
		own = cfg.DNS.Publish.Zone
	}
	c.MTARejects = mtareject.New(mtareject.Options{
		Resolver: o.Querier, QueryPrivate: cfg.Block.IncludePrivate, PublishedTXT: dnszone.TestEntryTXT, OwnZone: own,
		Saved: c.State.TakePersistedValue(MTARejectsKey), Log: o.Log,
		Now: func() time.Time { return c.Table.TrustedNow(time.Now()) },
		ReadSettings: func(ctx context.Context) (mtareject.Settings, error) {
			return mtareject.ReadPostfixSettings(ctx, o.Containers.MTA)
		},
		IsKnownSender: func(a netip.Addr) bool { return c.Pipeline.HasLegitimateHistory(a) },
		OnConfirmed:   func(r mtareject.Rejection) { c.Pipeline.OnMTAReject(r) },
		OnEnforcedChange: func(zones []string) {
			var numbers []uint16
			for _, z := range zones {
				numbers = append(numbers, dnslist.ListNumber(z))
			}
			c.Table.SetRejectingLists(numbers, time.Now())
		},
	})
	c.State.Register(MTARejectsKey, c.MTARejects.Save)
}

func (c *Core) initEnforcement() {
	o := &c.opts
	responding := func(a netip.Addr) (yes bool) {
		c.callOps(c.callbacks.isResponding != nil, func() { yes = c.callbacks.isResponding(a) })
		return yes
	}
	c.Attachment, c.Ports, c.SelfCheck = datapath.New(datapath.Options{
		Config: o.Config, Shield: o.Shield, OffMarker: o.OffMarker, Table: c.Table, State: c.State, Warnings: o.Warnings,
		Log: o.Log, IsResponding: responding, Sessions: o.Containers.Sessions(), Unprotected: o.Containers.Unprotected,
		Resync: func() error { return datapath.Resync(o.Shield, c.Table, false, o.Log) },
	})
	c.Preaccept = preaccept.New(preaccept.Options{
		Config: o.Config, Shield: o.Shield, Lists: c.DNSLists.Engine(), Resolver: o.Resolver, DNSAllowlist: c.DNSAllowlist,
		Table: c.Table, State: c.State, Warnings: o.Warnings, Log: o.Log,
		IsOff: c.isSwitchedOff, OnBlock: c.Ports.CloseSessions, WithScorer: c.withScores,
		IsExempt:        func(a netip.Addr) bool { return c.Pipeline.Allowlisted(a) || c.Pipeline.HasAcceptedMail(a) },
		ContainsOwnAddr: func(p netip.Prefix) bool { return slices.ContainsFunc(c.Pipeline.OwnAddrs(), p.Contains) },
		RetryNameLookup: func(a netip.Addr) { c.Pipeline.RetryPTRLookup(a) },
	})
	c.FloodControl = flood.New(flood.Options{
		Config: o.Config, Shield: o.Shield, Table: c.Table, KnownSenders: c.KnownSenders, Warnings: o.Warnings, Log: o.Log,
		IsOff: c.isSwitchedOff, IsResponding: responding, WithScorer: c.withScores,
		Containers: o.Containers, MTAChanged: c.mtaChanged, Lists: c.DNSLists.Engine(), Panics: o.Panics,
		OnStall: func(s score.Stall) { c.Pipeline.OnStall(s) },
	})
	if o.Shield == nil {
		return
	}
	c.Probation = probation.New(probation.Options{
		Kernel: o.Shield, Log: o.Log, IsFlooded: c.FloodControl.Active, CloseSessions: c.Ports.CloseSessions,
		LiftBlock: func(p netip.Prefix, now time.Time) { c.Pipeline.EndProbationLocked(p, now) },
		AcceptedDays: func(a netip.Addr, now time.Time) int {
			return c.KnownSenders.EarlierMailDays(a, c.Table.TrustedNow(now))
		},
		LookupBlock: func(p netip.Prefix, now time.Time) (*block.Entry, bool) {
			return c.Pipeline.LookupBlockForProbation(p, now)
		},
		BlockCount: func(a netip.Addr, now time.Time) int {
			acc, _ := c.Pipeline.LookupScore(a, now)
			return acc.PriorBlocks
		},
	})
}

func (c *Core) withScores(f func(*score.Scorer)) { c.Pipeline.WithScores(f) }

func (c *Core) isSwitchedOff() bool { return c.Attachment.OffMarker() != nil }

// callOps calls f, a callback into the operator features, if isSet is true. It recovers a panic in f so that the core
// keeps running.
func (c *Core) callOps(isSet bool, f func()) {
	if isSet {
		c.opts.Panics.Guard("call of an operator feature", f)
	}
}
