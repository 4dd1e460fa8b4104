// Package pipeline turns log lines into blocks. It parses each line and scores the event. When a score is high enough,
// the scorer proposes a block, called a verdict. The pipeline applies the policy to the verdict, records the block, and
// then notifies its observers. It owns the parser and the scorer, and the lock that guards them.
//
//	lines.go         processes each log line
//	clock.go         dates lines by the trusted clock
//	policy.go        turns verdicts into blocks
//	ptr_lookups.go   delays verdicts that need a reverse DNS lookup
//	dnslists.go      queries DNSBLs and DNSWLs; dnsresults.go scores the results
//	mtareject.go     handles the MTA's own DNSBL rejections
//	stalls.go        scores the sessions that flood control closes
//	peer_updates.go  applies entries and scores from other nodes of the cluster
//	probation.go     ends the block of a known sender whose mail is accepted
//	backfill.go      reads the rotated logs at the first start
//	state.go         loads and saves the scores
//	retention.go     deletes old scores and forgotten logins
//	observer.go      defines the interface for operator features
//	accessors.go     gives read-only access; evidence.go explains blocks
//
// Locks are taken in this order, and some may be skipped: that of datapath.Attachment; the write locks of store.Writer;
// Pipeline.batchMu; those of package replica; Pipeline.mu; the batch lock of store.Writer; those of other components;
// those of package health.
package pipeline

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/probation"
	"github.com/mxshield/mxshield/agent/internal/enforce/proxies"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// Options holds the dependencies of a Pipeline.
type Options struct {
	Config    *config.Config
	Node      string
	StartTime time.Time
	Log       *slog.Logger
	Warnings  *health.Warnings
	Panics    *health.Panics
	State     *store.Writer
	Loaded    *LoadedState // state that Load read from the state file

	MTA          mtaconf.Locator
	Inputs       *inputs.Logs
	KnownSenders *known.Sources
	DNSLists     *DNSLists
	// MTARejects tracks the clients that the MTA rejects because of a DNSBL. It is nil if dns.lists is configured.
	MTARejects        *mtareject.Tracker
	Resolver          *resolve.Resolver // for PTR lookups before blocking; if nil, they are skipped
	DNSAllowlist      *allowlist.DNSEntries
	AllowlistRegistry *allowlist.Registry
	Table             *block.Table
	Ports             *datapath.Ports
	SelfCheck         *datapath.SelfCheck
	Probation         *probation.Tracker // nil in a dry run
	Proxies           *proxies.Tracker   // may be nil
	Cluster           *cluster.Cluster

	OnLines      func(n int) // called with the size of each batch of lines
	RulesChanged func()      // requests a refresh of the allowlist
}

// A Pipeline turns log lines into blocks. It is safe for concurrent use.
type Pipeline struct {
	opts       Options
	ptrLookups *ptrLookupQueue

	batchMu sync.Mutex // held while a batch of lines is processed, and while the state writer collects the results

	mu               sync.Mutex // guards the fields below
	parser           *maillog.Parser
	parserOptions    maillog.Options // options with which parser was created
	datedEvent       maillog.Event   // current event with its time by the trusted clock; a field, to save an allocation
	backfillTime     time.Time       // trusted time of the newest event in the rotated logs so far
	scorer           *score.Scorer
	policy           *policy.Policy
	observers        []Observer
	sampleLines      score.Samples
	loginNames       inputs.LoginNameStats
	savedInstallTime []byte         // encoded install time as last written to the state file
	ownAddrs         []netip.Addr   // this host's addresses and gateways
	pendingResets    []netip.Prefix // networks that peers have unblocked and whose scores are not reset yet
	peerChangeSecond int64          // Unix second for which peerChangeCount counts changes from peers
	peerChangeCount  int
	eventCounts      EventCounts
	blockCounts      [block.Manual + 1]uint64 // number of blocks made, by cause
}

// New returns a Pipeline that continues with the loaded state. The inputs must be open.
func New(o Options) *Pipeline {
	p := &Pipeline{opts: o, scorer: o.Loaded.scorer, savedInstallTime: o.Loaded.savedInstallTime}
	p.ptrLookups = newPTRLookupQueue(p)
	p.policy = p.newPolicy()
	// All inputs share one parser, because a login or a rejection may appear in several logs and must count once.
	p.parserOptions = maillog.Options{
		Seed: o.State.Seed(), MultipleLogs: o.Inputs.HasMultipleLogs(), Formats: o.Config.Formats, Traps: p.validTraps(o.Config),
		Recipients: true, Outgoing: true, Domains: o.Config.OwnDomains, AbuseReportSender: o.Config.Report.From,
	}
	p.newParserLocked(o.State.TakePersistedValue(parserKey))
	return p
}

// Resume restores the work that the previous agent process left unfinished: blocked known senders on probation, and
// blocks that were waiting for a PTR lookup. Call it once, after the observers have subscribed.
func (p *Pipeline) Resume() {
	p.resumeProbations()
	p.ptrLookups.resume()
}

// WithScores calls f with exclusive access to the scorer. f must not call the Pipeline, except for EvaluateLocked.
func (p *Pipeline) WithScores(f func(*score.Scorer)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(p.scorer)
}

// SetOwnAddrs sets the addresses and gateways of this host, and the addresses of the MX hosts of the local domains.
func (p *Pipeline) SetOwnAddrs(own, mxs []netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ownAddrs = own
	p.scorer.SetOwnMX(mxs)
}
