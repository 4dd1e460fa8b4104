// Package wiring constructs the agent's components. Each is built from those before it, in this order:
//
//	base.go       the stored data, the DNS clients, the datapath and the decision engine
//	observers.go  the operator features that are notified of log lines and blocks
//	core.go       the engine's driver, and the components that have inputs for it
//	ops.go        the other operator features, and the control API (ops_api.go)
//
// Base and Core work without the operator features. A component receives only the dependencies that it uses. If it
// produces results in its own goroutine, its Run method may take their receiver as an argument; see Core.Tasks.
//
// # Rules for components
//
// Only the daemon and the commands check and replay work with the whole config. A component receives the sections or
// values that it uses in its Options.
//
// A component passes a fact to the engine with Driver.Submit, and asks History.Activity or History.Standing about a
// client.
//
// A feature that panics is restarted without stopping the agent, so code in agent/ops must release locks with defer and
// start goroutines with task.Group.
package wiring

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/containers"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/enforce/dnszone"
	"github.com/mxshield/mxshield/agent/enforce/proxies"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/fdstore"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// Options holds the dependencies that the process provides to the components.
type Options struct {
	Config     *config.Config
	Node       string // name of this host in blocks and in the cluster
	Log        *slog.Logger
	Warnings   *health.Warnings
	Panics     *health.Panics
	Shield     *bpf.Shield         // the eBPF filter; nil in dry-run mode
	Sink       block.Sink          // for tests without a Shield; otherwise nil
	TuneScores func(*score.Config) // for tests with small tables; otherwise nil
	OffMarker  *control.Marker     // non-nil if an operator switched filtering off before this start
	Sockets    *fdstore.Sockets    // may be nil
	Containers *containers.Tracker // may be nil
	Resolver   *resolve.Resolver
	Querier    dnslist.Resolver // sends the DNSBL queries; usually Resolver
}

// Base holds the components that do not depend on the engine's driver. The engine decides which clients to block, and
// the driver (see Core) passes events to it and carries out its decisions.
type Base struct {
	Options

	// The stored data.
	Table                 *block.Table  // blocks and allowlist entries
	State                 *store.Writer // the state file
	*pipeline.LoadedState               // scores, logins and log positions from that file

	// What exempts clients from blocks.
	AllowlistRegistry *allowlist.Registry
	DNSAllowlist      *allowlist.DNSEntries
	OwnMXs            *allowlist.OwnMXs // MX hosts of the local domains
	NAT64             *allowlist.NAT64  // the provider's prefixes for IPv4 clients
	Proxies           *proxies.Tracker  // proxies in front of the mail server

	// What is known about clients, and the decisions.
	MTARejects *mtareject.Tracker // DNSBLs by which the mail server rejects clients
	DNSLists   *pipeline.DNSLists
	PTRLookups *pipeline.PTRLookups
	Evidence   *evidence.Reader // reads why a client was blocked
	Engine     *engine.Engine

	// The datapath: the eBPF filter's connection to this host.
	Attachment *datapath.Attachment
	Ports      *datapath.Ports
	SelfCheck  *datapath.SelfCheck

	StartTime    time.Time
	RulesChanged wake.Signal // signals that the allowlist needs a refresh

	newEntries    wake.Signal                           // signals that this node has entries for its peers
	blocksChanged wake.Signal                           // signals that the rules in the kernel have changed
	loginHasher   *cluster.LoginHasher                  // nil without a cluster
	hashLogin     func(login string) accounts.LoginHash // nil without a cluster
	transport     cluster.Transport                     // the gossip connection, once the cluster has opened it
	redirected    sessions.Redirected                   // sessions of blocked clients that the SMTP responder answers
}

// NewBase reads the state file and constructs the components of a Base. The caller must close Base.State.
func NewBase(o Options) (*Base, error) {
	cfg := o.Config
	b := &Base{
		Options:       o,
		StartTime:     time.Now(),
		RulesChanged:  wake.New(),
		newEntries:    wake.New(),
		blocksChanged: wake.New(),
	}
	if err := b.loadState(); err != nil {
		return nil, err
	}

	// Construct what exempts clients from blocks.
	b.AllowlistRegistry = allowlist.NewRegistry(b.Node, b.Table, b.State, b.Warnings)
	b.AllowlistRegistry.Load()
	b.OwnMXs = allowlist.NewOwnMXs(cfg.OwnDomains, b.Containers.MTA, b.Resolver, b.State, b.RulesChanged.Notify, b.Log)
	b.NAT64 = allowlist.NewNAT64(b.Resolver, b.State, b.RulesChanged.Notify, b.Log)
	entryResolver := allowlist.EntryResolver{Resolver: b.Resolver, Domains: func() []string {
		domains, _ := b.OwnMXs.DomainsAndAddrs() // unlike Domains, it has a result before the first refresh
		return domains
	}}
	b.DNSAllowlist = allowlist.NewDNSEntries(cfg.DNSAllows, b.AllowlistRegistry, entryResolver, b.State,
		b.RulesChanged.Notify, b.Log)
	b.Proxies = proxies.New(proxies.Options{
		Ports:      cfg.Ports,
		Block:      cfg.Block,
		MTA:        b.Containers.MTA,
		Sessions:   b.Containers.Sessions(),
		State:      b.State,
		Warnings:   b.Warnings,
		Log:        b.Log,
		Table:      b.Table,
		History:    b.History,
		TrustedNow: b.Table.TrustedNow,
		OnChange:   b.RulesChanged.Notify,
	})

	// Construct the DNS clients, and the reader of the evidence, which names their lists.
	b.DNSLists = pipeline.NewDNSLists(pipeline.DNSListsOptions{
		Lists:          cfg.DNS.Lists,
		IncludePrivate: cfg.Block.IncludePrivate,
		Log:            b.Log,
		Warnings:       b.Warnings,
		Panics:         b.Panics,
		Resolver:       b.Resolver,
		Querier:        b.Querier,
		State:          b.State,
		Table:          b.Table,
		History:        b.History,
		Allowlist:      b.DNSAllowlist,
	})
	b.MTARejects = b.setUpMTARejects()
	b.PTRLookups = pipeline.NewPTRLookups(b.DNSLists)
	b.Evidence = &evidence.Reader{
		Node:     b.Node,
		SourceOf: cfg.Block.SourceOf,
		State:    b.State,
		History:  b.History,
		Lists:    []evidence.ListNamer{b.DNSLists.Engine(), b.MTARejects},
	}

	b.Engine = engine.New(engine.Options{
		Scoring:     cfg.Scoring,
		GivesTrials: cfg.GivesTrials(),
		Clustered:   cfg.Cluster != nil,
		Node:        b.Node,
		Table:       b.Table,
		History:     b.History,
		Logins:      b.Logins,
		Trials:      b.Trials,
		Allowlist:   b.DNSAllowlist,
		Listings:    b.DNSLists,
		HashName:    b.hashLogin,
	})

	b.Attachment, b.Ports, b.SelfCheck = datapath.New(datapath.Options{
		Ports:         cfg.Ports,
		Attach:        bpf.Mode(cfg.Attach),
		NoLogs:        cfg.Logs.None,
		StateDir:      filepath.Dir(cfg.StatePath),
		Socket:        cfg.Socket,
		Shield:        b.Shield,
		OffMarker:     b.OffMarker,
		Table:         b.Table,
		State:         b.State,
		Warnings:      b.Warnings,
		Log:           b.Log,
		IsResponding:  b.redirected.Has,
		Sessions:      b.Containers.Sessions(),
		Unprotected:   b.Containers.Unprotected,
		BlocksChanged: b.blocksChanged,
	})
	return b, nil
}

// loadState opens the state file and sets Table, State and LoadedState from it. In a cluster, it also sets loginHasher
// and hashLogin.
func (b *Base) loadState() error {
	cfg := b.Config
	tableOpts := block.Options{
		Origin:   b.Node,
		Sink:     b.Sink,
		Unshared: !cfg.SharesBlocks(),
		NoTrials: !cfg.GivesTrialsToAll(),
	}
	if b.Shield != nil {
		tableOpts.Sink = datapath.Sink{Shield: b.Shield, Changed: b.blocksChanged}
	}
	b.Table = block.New(tableOpts)

	state, isNodeRenamed, err := store.OpenWriter(store.WriterOptions{
		Path:     cfg.StatePath,
		Node:     b.Node,
		Log:      b.Log,
		Warnings: b.Warnings,
		Panics:   b.Panics,
		Table:    b.Table,
		Publish:  b.newEntries.Notify,

		Retention: cfg.Privacy.Retention,
	})
	if err != nil {
		return err
	}
	b.State = state

	loadOpts := pipeline.LoadOptions{
		TuneScores: b.TuneScores,
		StatePath:  cfg.StatePath,
		Scoring:    cfg.Scoring,
		Retention:  cfg.Privacy.Retention,
		State:      state,
		Table:      b.Table,
		Warnings:   b.Warnings,
		Panics:     b.Panics,
		Log:        b.Log,
	}
	if cfg.Cluster != nil {
		b.loginHasher = cluster.NewLoginHasher(cfg.Cluster.KeyFile)
		b.hashLogin = b.loginHasher.Hash
		loadOpts.HashLogin = b.hashLogin
	}

	b.LoadedState, err = pipeline.Load(loadOpts)
	if err != nil {
		state.Close()
		return err
	}

	if isNodeRenamed {
		state.Delete(store.ReplicaKey) // the saved replication state refers to this node's old name
	}
	return nil
}

// setUpMTARejects returns the tracker of the mail server's own DNSBL rejections, connected to the block table and the
// state file.
func (b *Base) setUpMTARejects() *mtareject.Tracker {
	cfg := b.Config
	ownZone := ""
	if cfg.DNS.Publish != nil {
		ownZone = cfg.DNS.Publish.Zone
	}
	tracker := mtareject.New(mtareject.Options{
		Rule:         cfg.RejectionRule(),
		OnlyNamed:    !cfg.DNS.DetectLists,
		Named:        b.DNSLists.Engine(),
		Resolver:     b.Querier,
		QueryPrivate: cfg.Block.IncludePrivate,
		PublishedTXT: dnszone.TestEntryTXT,
		OwnZone:      ownZone,
		Saved:        b.State.TakePersistedValue(store.MTARejectsKey),
		Log:          b.Log,
		Now:          b.trustedNow,
		ReadSettings: func(ctx context.Context) (mtareject.Settings, error) {
			return mtareject.ReadPostfixSettings(ctx, b.Containers.MTA)
		},
		HasAcceptedMail: func(a netip.Addr) bool { return b.History.Activity(a, time.Now()).HasAcceptedMail() },
		HasBlocks:       func(zone string) bool { return b.Table.HasBlocksForList(dnsbl.ListNumber(zone)) },
		OnEnforcedChange: func(zones []string) {
			var numbers []uint16
			for _, zone := range zones {
				numbers = append(numbers, dnsbl.ListNumber(zone))
			}
			b.Table.SetRejectingLists(numbers, time.Now())
		},
	})
	b.State.Register(store.MTARejectsKey, tracker.Save)
	return tracker
}

func (b *Base) trustedNow() time.Time { return b.Table.TrustedNow(time.Now()) }

// isSwitchedOff reports whether an operator has run `mxshieldctl off`.
func (b *Base) isSwitchedOff() bool { return b.Attachment.OffMarker() != nil }
