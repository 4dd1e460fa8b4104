// Package mtareject tracks the DNSBLs that the MTA itself uses and the clients that it rejects because of them. If a
// client returns and is rejected again, the agent queries the same list to confirm the listing:
//
//	log line "blocked using bl.example" -> Observe -> second session -> DNSBL query -> Rejection -> engine
//
// The MTA rejects the client anyway, so a block loses no mail. These rules ensure that:
//
//   - The first rejected session never causes a block, so the sender receives the reason for the rejection.
//   - An answer is interpreted as the MTA interprets it: by the MTA's filter or, without one, as a listing unless it is
//     an error code. If dns.lists is set, only its lists and return codes confirm a rejection; see named_lists.go.
//   - After block.DNSBLTrialInterval, the source gets a trial or its block expires. A delisted source therefore gets
//     through soon, and so does mail to recipients that are exempt from the list.
//   - A list causes no blocks if the MTA accepts mail from sources that it has rejected by that list
//     (exceptions.go). An address that is only listed as residential is not blocked if users log in on port 25.
//   - If a list returns wrong answers, the blocks that it caused are suspended (Options.OnEnforcedChange). If
//     it lists every address, they are also lifted (dnslist.Engine.Wildcards). If it has lost its test entry, they are
//     rechecked after its recovery (recheck.go).
//
// The lists are not queried for any other source, and their health is not checked while they are idle (Tracker.isIdle).
package mtareject

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// Settings holds the MTA's DNSBL configuration.
type Settings = mtaconf.DNSBLSettings

// A Site is a DNSBL in the MTA's configuration.
type Site = mtaconf.DNSBL

// Options configures a Tracker. Rule, OnlyNamed, Named, QueryPrivate, Log and Now are optional.
type Options struct {
	Rule      config.RejectionRule
	OnlyNamed bool            // dns.lists is set, so only the lists of Named are queried
	Named     *dnslist.Engine // engine that scores clients by dns.lists

	Resolver     dnslist.Resolver
	QueryPrivate bool   // also query private addresses
	PublishedTXT string // TXT record that identifies lists published by mxshield; see dnslist.Options
	OwnZone      string // DNSBL zone that this host publishes; it is never used to confirm a rejection
	Saved        []byte // state that Save returned before the restart
	ReadSettings func(context.Context) (Settings, error)
	// HasAcceptedMail serves the circuit breaker, which suspends a list that lists many legitimate clients.
	HasAcceptedMail func(netip.Addr) bool
	// HasBlocks reports whether this node holds a block, its own or a peer's, for a zone named as in Rejection.List.
	HasBlocks func(zone string) bool
	// OnEnforcedChange is called when the set of DNSBLs that may cause blocks changes. The zones are named as in
	// Rejection.List.
	OnEnforcedChange func(zones []string)

	Log *slog.Logger
	Now func() time.Time
}

// Tracker tracks and confirms the MTA's DNSBL rejections. It is safe for concurrent use, and its methods never block.
// The callbacks in Options are called only by New and by the goroutines of Run and RunRechecks.
type Tracker struct {
	opts            Options
	engine          *dnslist.Engine
	confirmRequests chan confirmRequest
	listsChanged    wake.Signal // signals Run that the lists have changed
	settingsChanged wake.Signal // signals Run to reread the MTA's configuration
	listRecovered   wake.Signal // signals RunRechecks that a list needs a recheck
	stopped         atomic.Bool // whether Run has returned

	engineListsMu sync.Mutex // serializes updateEngineLists
	enforceMu     sync.Mutex // serializes OnEnforcedChange, so that its last call reports the current lists

	mu               sync.Mutex
	lists            map[string]*trackedList // indexed by zone
	settings         parsedSettings
	named            []weightedSite // the DNSBLs of dns.lists, with points as weights; replaced, never modified
	sources          sourceCache
	rejectedDomains  recent.Map[uint32, bool] // hashes of the recipient domains in rejections
	lastPort25Login  int64                    // Unix time of the last port 25 login from a public address
	unattributed     unattributedRejections
	lastDeferral     int64    // Unix time of the last temporary rejection
	countersHalvedAt int64    // Unix time at which the lists' counters were last halved
	enforcedZones    []string // zones of the lists that may cause blocks; replaced, never modified

	lastSavedState     string
	savedAt            time.Time
	savedEnforcedZones []string
	budgets            []byte // daily query counts, as last returned by dnslist.Engine.Save
}

// unattributedRejections counts the rejections that could not be attributed to a list.
type unattributedRejections struct {
	sources float32 // halved weekly
	last    int64   // Unix time
}

const day = 24 * time.Hour

// Limits and intervals of a Tracker.
const (
	maxLists           = 32
	maxPendingRequests = 4096
	numWorkers         = 16
	// queryRate is the maximum number of queries per second to each DNSBL. The resolver has usually cached the answer,
	// because the MTA has made the same query.
	queryRate              = 500
	enforceInterval        = 5 * time.Second
	settingsReloadInterval = time.Hour        // how often the MTA's settings are read
	settingsRetryInterval  = time.Minute      // delay after they could not be read
	idleDelay              = 15 * time.Minute // how long after its last rejection a list without blocks becomes idle
	listInUseTTL           = 7 * day          // how long a list counts as in use after its last rejection
)

// New returns a Tracker. It calls Options.OnEnforcedChange with the lists that may cause blocks according to the saved
// state. No queries are made before Run.
func New(o Options) *Tracker {
	if o.Now == nil {
		o.Now = time.Now
	}
	t := &Tracker{
		opts:            o,
		confirmRequests: make(chan confirmRequest, maxPendingRequests),
		listsChanged:    wake.New(),
		settingsChanged: wake.New(),
		listRecovered:   wake.New(),
		lists:           map[string]*trackedList{},
	}

	t.restore(o.Saved)
	if t.countersHalvedAt == 0 {
		t.countersHalvedAt = o.Now().Unix() // the first weekly halving of the counters is a week from now
	}
	t.loadNamedLists()
	t.enforcedZones = t.computeEnforcedZonesLocked()
	t.opts.OnEnforcedChange(t.enforcedZones)

	t.engine = dnslist.NewEngine(dnslist.Options{
		Resolver:     o.Resolver,
		Scoring:      o.Named,
		QueryPrivate: o.QueryPrivate,
		PublishedTXT: o.PublishedTXT,
		Saved:        t.budgets,
		IsIdle:       t.isIdle,
		Log:          o.Log,
		Now:          o.Now,
		// The Tracker queries single lists itself, and does not use the engine's queue and cache.
		Workers:    1,
		QueueSize:  1,
		MaxSources: 1,
	})
	return t
}

// Run confirms rejections and monitors the lists until ctx is done. It passes each confirmed rejection to onConfirmed.
func (t *Tracker) Run(ctx context.Context, onConfirmed func(Rejection)) {
	defer t.stopped.Store(true)
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { _ = t.engine.Run(ctx, nil) })

	// Read the settings before any query, because a name in the log may stand for another list.
	reloadSettings := time.After(t.readSettings(ctx))
	confirm := func(request confirmRequest) { t.confirmRejection(ctx, &request, onConfirmed) }
	for range numWorkers {
		all.Go(func() { task.Consume(ctx, t.confirmRequests, confirm) })
	}

	for {
		t.publishEnforcedLists()
		select {
		case <-ctx.Done():
			return
		case <-task.NextTick(enforceInterval):
		case <-t.listsChanged:
			t.updateEngineLists()
		case <-t.settingsChanged:
			t.loadNamedLists()
			reloadSettings = time.After(t.readSettings(ctx))
		case <-reloadSettings:
			reloadSettings = time.After(t.readSettings(ctx))
		}
	}
}

// Engine returns the engine that tests and queries the Tracker's lists.
func (t *Tracker) Engine() *dnslist.Engine { return t.engine }

// Lists returns the lists that the Tracker queries.
func (t *Tracker) Lists() []dnsbl.List { return t.engine.Lists() }

// Report queries all of the MTA's lists for an address and returns their answers for display. An answer is neutral if
// the MTA's filters ignore its return codes. It returns nil if dns.lists is set.
func (t *Tracker) Report(ctx context.Context, a netip.Addr) []dnslist.Answer {
	if t.opts.OnlyNamed {
		return nil
	}
	answers := t.engine.Report(ctx, a)

	t.mu.Lock()
	defer t.mu.Unlock()
	sites := slices.Concat(t.settings.postscreen.sites, t.settings.smtpd.sites)
	for i, answer := range answers {
		causesRejection := func(s weightedSite) bool { return s.zone == answer.Zone && s.weigh(answer.Codes) > 0 }
		isFilteredOut := t.settings.zones[answer.Zone] && !slices.ContainsFunc(sites, causesRejection)
		if answer.Result == dnslist.Listed && isFilteredOut {
			answers[i].Result = dnslist.Neutral
			answers[i].DelistURL = ""
		}
	}
	return answers
}

// ListByNumber returns the zone and the delisting URL of the MTA's list with number n. See
// [dnslist.Engine.ListByNumber].
func (t *Tracker) ListByNumber(n uint16) (name, delistURL string) {
	if t == nil {
		return "", ""
	}
	return t.engine.ListByNumber(n)
}

// ScheduleSettingsReload makes Run reread the MTA's configuration and the lists of Options.Named.
func (t *Tracker) ScheduleSettingsReload() {
	if t != nil {
		t.settingsChanged.Notify()
	}
}

// isRecent reports whether the Unix time unix is less than maxAge ago.
func (t *Tracker) isRecent(unix int64, maxAge time.Duration) bool {
	return t.opts.Now().Sub(time.Unix(unix, 0)) < maxAge
}
