// Package intake is the way from a log line to a block: tail -> maillog -> verdict -> judge -> block.Table -> bpf. lines.go parses and scores each line,
// judging.go passes verdicts through the gates and records the blocks, dns.go and refusals.go add what DNS lists say, learned.go what other hosts have
// decided, waiting.go has the verdicts that wait for a name, state.go what the state file keeps, past.go reads old logs at the first start. What else wants
// to hear of it implements Desk.
//
// Locks are taken in this order, and some may be left out: mu of shielding.Power; those of persist.Keeper for writing; Taking; the locks of package replica;
// Mu; the lock of persist.Keeper for its batch; the locks of other parts; those of package alarms.
package pipeline

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Pipeline has the parts that the way needs. If a part uses a field that Mu guards, its comment says so.
type Pipeline struct {
	Config   *config.Config // only the housekeeper changes it, and only fields that no other goroutine reads
	Log      *slog.Logger
	Node     string
	Started  time.Time
	Shield   *bpf.Shield // nil in a dry run
	Resolver *resolve.Resolver
	Table    *block.Table

	Alarms   *health.Warnings
	Mishaps  *health.Panics
	Keeper   *store.Writer
	Power    *datapath.Attachment
	Ports    *datapath.Ports
	Sight    *datapath.SelfCheck
	Never    *allowlist.Rules
	Inputs   *inputs.Logs
	Cluster  *cluster.Cluster
	Names    *allowlist.Names
	MXs      *allowlist.OwnMXs
	Waiting  *waiting
	Book     *allowlist.Registry
	Lists    *dnsLists
	Refusals *mtareject.Tracker // nil with dns.lists
	Known    *known.Sources     // who is known to this host; it has a lock of its own
	Parole   *probation.Tracker // nil in a dry run

	Desk       Desk
	ReadOld    ReadOld         // reads logs from before the first start
	Alive      <-chan struct{} // whoever sends wants to know whether lines are read
	News       wake.Bell       // rings when lines come
	FirstStart bool            // see past

	Taking sync.Mutex // held while a batch of lines is processed, and while the keeper collects the results of lines

	Mu        sync.Mutex // guards the fields below
	Scorer    *score.Scorer
	Unnamed   inputs.LoginNames
	Judges    *policy.Policy
	began     []byte // see beganKey, as it was saved last
	Samples   *score.Samples
	Parser    *maillog.Parser
	Own       []netip.Addr   // own addresses and gateways
	cleared   []netip.Prefix // wide prefixes that other members unblocked, and whose scores must be reset
	learnedAt int64          // the second that learnedN counts
	learnedN  int
	Events    [maillog.NumMTAs][maillog.NumKinds]uint64
	Made      [block.Manual + 1]uint64 // number of blocks made, by cause
}

// New creates the parts that need neither the state file nor the DNS. off is the marker that an earlier agent left, or nil.
func New(cfg *config.Config, node string, shield *bpf.Shield, off *control.Marker, log *slog.Logger, board *health.Warnings) *Pipeline {
	d := &Pipeline{
		Config: cfg, Log: log, Node: node, Started: time.Now(), Shield: shield, Alarms: board, Mishaps: health.NewPanics(log),
		Samples: new(score.Samples), Desk: NoDesk{}, News: wake.New(),
	}
	d.Table = newTable(node, shield)
	d.Keeper = store.New(store.WriterOptions{
		Log: log, Warnings: board, Table: d.Table, Reading: &d.Taking, Lock: &d.Mu,
		Changes: d.changesLocked, Unsaved: d.unsaved, Publish: func() { d.Cluster.PublishSoon() },
	})
	d.Power, d.Ports, d.Sight = datapath.New(datapath.Options{
		Config: cfg, Shield: shield, Off: off, Table: d.Table, State: d.Keeper, Warnings: board, Log: log,
		Talks: func(a netip.Addr) bool { return d.Desk.Talks(a) }, Events: d.eventCount, Resync: func() error { return d.Resync(false) },
	})
	d.Book = allowlist.NewRegistry(node, d.Table, d.Keeper, board)
	return d
}

// OpenNeverBlock creates the parts that know who is never blocked, and the verdicts that wait for a name.
func (d *Pipeline) OpenNeverBlock() {
	changed := wake.New()
	d.Names = allowlist.NewNames(d.Config.Senders, d.Book, d.Resolver, d.Keeper, changed.Ring, d.Log)
	d.MXs = allowlist.NewOwnMXs(d.Config.OwnDomains, d.Resolver, d.Keeper, changed.Ring, d.Log)
	d.Never = allowlist.New(allowlist.Options{
		Config: d.Config, Table: d.Table, State: d.Keeper, Warnings: d.Alarms, Names: d.Names, Kick: changed, Changed: d.setOwn,
		Others: []func() []block.Never{d.Cluster.PeerRules, d.MXs.Rules, d.Names.Rules, d.sparedRules, d.Desk.Exceptions},
	})
	d.Waiting = newWaiting(d)
}

// Resync brings the kernel in line with the table.
func (d *Pipeline) Resync(orphans bool) error {
	if d.Shield == nil {
		return nil
	}
	n, err := d.Table.ResyncEach(func(yield func(block.Enforced) bool) error {
		return d.Shield.Each(func(r bpf.Rule) bool {
			return yield(block.Enforced{Prefix: r.Prefix, Scope: r.Scope, Until: r.Until})
		})
	}, time.Now(), orphans)
	if n > 0 {
		d.Log.Info("brought the kernel in line with the table", "changed", n)
	}
	return err
}

// Steady returns the time for everything that forgets by age, see block.Table.Steady. Whatever asks the packages known, accounts, habits,
// history and reputation must use it, because they forget when they are asked too. Blocks begin and end by the wall clock.
func (d *Pipeline) Steady(now time.Time) time.Time { return d.Table.Steady(now) }

// Locked calls f with the lock held. If f panics, the lock is released, so that the rest of the agent continues.
func (d *Pipeline) Locked(f func()) {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	f()
}

func (d *Pipeline) PrefixOf(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, d.Config.Block.IPv6Prefix)
}

// KnownSender reports whether mail of a source was accepted before.
func (d *Pipeline) KnownSender(a netip.Addr) bool {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	acc, ok := d.Scorer.Lookup(a, time.Now())
	return ok && acc.Evidence.Accepted > 0
}

// neverBlocked reports whether a source can never be blocked, so that it would be useless to ask the DNS lists about it.
func (d *Pipeline) neverBlocked(a netip.Addr) bool {
	switch d.Table.Decide(d.PrefixOf(a), time.Now()).Rule {
	case block.RuleNever, block.RuleConfig, block.RuleManualAllow:
		return true
	}
	return false
}

// setOwn sets the own addresses and gateways, and the addresses of our other MXs.
func (d *Pipeline) setOwn(own, mxs []netip.Addr) {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	d.Own = own
	d.Scorer.SetOwnMX(mxs)
}

// WithScores calls f with the scores, which nobody changes meanwhile.
func (d *Pipeline) WithScores(f func(*score.Scorer)) { d.Locked(func() { f(d.Scorer) }) }
