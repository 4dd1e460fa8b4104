// Package preaccept implements dns.before_accept, a DNSBL check before a connection is accepted. It works as follows:
//
//  1. The BPF program drops ("holds") the first SYN of a source that it has not seen for a day, and reports the source
//     to this package.
//  2. The Checker queries the DNSBLs. If they list the source, the engine decides whether that causes a block, and of
//     which prefix; see engine.ListedSYN.
//  3. After one second, the client's TCP retransmits the SYN, which is now either blocked or admitted.
//
// The check fails open. The BPF program holds SYNs only while the agent keeps renewing a short lease, and the agent
// stops renewing it while no DNS server responds.
//
// SYNs can be spoofed, so the number of held SYNs is limited per second and per day (see limiter.go). The daily count
// is persisted, so that frequent restarts do not raise that limit.
package preaccept

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

const (
	// The lease is the time for which the BPF program keeps holding SYNs after the agent last told it to.
	holdLease          = 2 * time.Second
	leaseRenewInterval = 500 * time.Millisecond

	maxHoldRate          = 200 // maximum number of new sources per second whose first SYN is held
	maxConcurrentLookups = 256 // maximum number of sources that are looked up at the same time
	// lookupDeadlineMargin is how long before the end of a hold its lookup must end, so that a block is still in time.
	lookupDeadlineMargin = 20 * time.Millisecond
	minBlockDuration     = 2 * time.Second // a shorter block would expire before the SYN is retransmitted

	saveInterval       = 10 * time.Second // minimum time between two saves of the limiter's state
	creditSyncInterval = 6 * time.Hour
	maxRetainedResults = 8192 // maximum number of lookup results kept for `mxshieldctl why`
	averagedLookups    = 16   // inverse weight of a new duration in the moving average of the status
)

// Checker looks up new sources in the DNSBLs before their first connection is accepted. It is nil unless
// dns.before_accept is enabled.
type Checker struct {
	opts Options
	wake wake.Signal // wakes Run to tell the BPF program at once to stop delaying SYNs

	mu               sync.Mutex // guards the fields below
	threshold        float64    // DNSBL points at which a source is blocked
	limiter          holdLimiter
	lastSaved        time.Time                              // time at which the limiter's state was last saved
	stopped          bool                                   // whether Checker.Run has returned
	synReportsFailed bool                                   // whether reading the reports of held SYNs has failed
	inFlight         map[netip.Prefix]bool                  // sources that are being looked up
	results          recent.LRU[netip.Prefix, lookupResult] // see retainLocked
	stats            control.PreAcceptStatus
}

// lookupResult is the outcome of the pre-accept check of one source.
type lookupResult struct {
	startedAt time.Time
	duration  time.Duration
	summary   string // the outcome in words, for `mxshieldctl why`
	finding   dnslist.Finding
	block     block.Entry // the resulting block; zero if the source was not blocked
}

// Options holds the dependencies and callbacks of a Checker.
type Options struct {
	DNS            config.DNS
	BlockThreshold float64

	Shield       *bpf.Shield // nil in a dry run
	Lists        *dnslist.Engine
	Resolver     *resolve.Resolver
	DNSAllowlist *allowlist.DNSEntries
	Engine       *engine.Engine
	History      *history.History
	State        *store.Writer
	Warnings     *health.Warnings
	Log          *slog.Logger
	// IsOff reports whether the shield is switched off.
	IsOff func() bool
	// Decide passes an input to Engine, and returns the decisions.
	Decide func(engine.Input) []engine.Decision
	// RetryNameLookup schedules another hostname lookup for a blocked source after a temporary failure.
	RetryNameLookup func(netip.Addr)
}

// New returns a Checker, or nil if dns.before_accept is disabled or in a dry run. It restores the number of SYNs that
// were delayed today before the agent restarted.
func New(o Options) *Checker {
	saved := o.State.TakePersistedValue(limiterKey)
	if !o.DNS.BeforeAccept || o.Shield == nil {
		return nil
	}

	c := &Checker{
		opts:      o,
		wake:      wake.New(),
		threshold: o.DNS.BeforeAcceptThreshold(o.BlockThreshold),
		limiter:   newHoldLimiter(HoldBudget(o.DNS.Lists), time.Now()),
		inFlight:  map[netip.Prefix]bool{},
	}
	c.limiter.load(saved, time.Now())
	o.State.Register(limiterKey, c.save)
	return c
}

// HoldBudget returns how many first SYNs the BPF program may hold (drop until they are retransmitted) per second. It is
// capped by the query rate of the DNSBLs, because any further sources would be delayed without being checked.
func HoldBudget(lists []dnsbl.List) int {
	rate := 0.0
	for _, l := range dnsbl.Scoring(lists) {
		rate = max(rate, l.Rate)
	}
	return int(min(maxHoldRate, max(1, rate)))
}

// limiterKey is the state file key under which the holdLimiter is stored.
const limiterKey = "hold"

// save returns the limiter's state for the state file. It returns false if the state is unchanged or was saved less
// than saveInterval ago.
func (c *Checker) save() ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := time.Now()
	sinceSave := now.Sub(c.lastSaved)
	isTooSoon := !c.stopped && sinceSave >= 0 && sinceSave < saveInterval // the last save must not be skipped
	if !c.limiter.dirty || isTooSoon {
		return nil, false
	}

	state := c.limiter.save()
	c.lastSaved = now
	return state, state != nil
}

// Reconfigure applies the block threshold and the query limits of a new config. It cannot turn the check on or off,
// because that is fixed when the BPF program is loaded.
func (c *Checker) Reconfigure(dns *config.DNS) {
	budget := HoldBudget(dns.Lists)
	err := c.opts.Shield.SetHoldBudget(budget)
	c.opts.Warnings.Check("hold budget", "cannot update the pre-accept lookup rate in the eBPF filter, "+
		"so the previous limit still applies", err)
	if err != nil {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.threshold = dns.BeforeAcceptThreshold(c.opts.BlockThreshold)
	c.limiter.setBudget(budget, time.Now())
}

// sourceOf returns the prefix that the BPF program treats as one source.
func sourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

// Run checks new sources against the DNSBLs until ctx is canceled. If it fails, new sources are accepted unchecked, and
// the rest of the agent keeps running.
func (c *Checker) Run(ctx context.Context) {
	if c == nil {
		return
	}

	var wg sync.WaitGroup
	defer func() {
		wg.Wait()
		c.mu.Lock()
		c.stopped = true
		c.mu.Unlock()
	}()

	// Receive the reports of held SYNs.
	c.syncClientsWithCredit(ctx)
	wg.Go(func() {
		err := c.opts.Shield.FirstSeen(ctx, func(syn bpf.HeldSYN) { c.handleFirstSYN(ctx, &wg, syn) })
		if err != nil {
			c.mu.Lock()
			c.synReportsFailed = true
			c.mu.Unlock()
			c.opts.Warnings.Warn("hold", "the pre-accept DNSBL lookup (dns.before_accept) has stopped, "+
				"so new clients are accepted unchecked", err)
		}
	})

	// Meanwhile, keep renewing the lease.
	renewTicks := time.Tick(leaseRenewInterval)
	syncTicks := time.Tick(creditSyncInterval)
	for {
		c.reviewLeaseAndBlocks()
		select {
		case <-ctx.Done():
			// Ignore the error: the BPF program stops delaying SYNs anyway when its lease expires.
			_ = c.opts.Shield.HoldAlive(time.Time{}, time.Time{})
			return
		case <-renewTicks:
		case <-c.wake:
		case <-syncTicks:
			c.syncClientsWithCredit(ctx)
		}
	}
}

// reviewLeaseAndBlocks extends the time for which the BPF program may hold the first SYNs of new sources, or ends it if
// they cannot be checked now. It also removes the blocks that were caused by a DNSBL that has since been suspended.
func (c *Checker) reviewLeaseAndBlocks() {
	now := time.Now()
	v4, v6, reason := c.canHold(now)
	until := func(canHold bool) time.Time {
		if !canHold {
			return time.Time{} // ends the lease
		}
		return now.Add(holdLease)
	}
	if err := c.opts.Shield.HoldAlive(until(v4), until(v6)); err != nil {
		v4, v6 = false, false
		reason = err.Error()
	}

	// Update the status, and find the blocks whose listing is no longer valid.
	c.mu.Lock()
	previous := c.stats
	c.stats.IPv4, c.stats.IPv6 = v4, v6
	c.stats.Why = reason // empty while the check is active
	var invalid []netip.Prefix
	for _, result := range c.results.All() {
		if now.Before(result.block.Until) && !c.opts.Lists.IsStillValid(&result.finding) {
			invalid = append(invalid, result.block.Prefix)
			result.block = block.Entry{}
			result.summary += "; block lifted because the list was suspended"
		}
	}
	c.mu.Unlock()

	for _, p := range invalid {
		c.opts.Decide(engine.InvalidListing(p))
		c.StopHolding(sourceOf(p.Addr()))
	}

	// Log when the check starts or pauses, and also if it is paused from the start.
	isActive := v4 || v6
	wasActive := previous.IPv4 || previous.IPv6
	hasStarted := isActive && !wasActive
	hasPaused := !isActive && (wasActive || previous.Why == "")
	if hasStarted && c.opts.Warnings.ShouldLog("hold on", time.Minute, now) {
		c.opts.Log.Info("pre-accept DNSBL lookup active", "ipv4", v4, "ipv6", v6)
	}
	if hasPaused && c.opts.Warnings.ShouldLog("hold off", time.Minute, now) {
		c.opts.Log.Info("pre-accept DNSBL lookup paused; new clients are accepted unchecked", "reason", reason)
	}
}

// canHold reports, for IPv4 and for IPv6, whether the first SYNs of new sources may currently be delayed for a DNSBL
// check. If neither may, it also returns the reason.
func (c *Checker) canHold(now time.Time) (v4, v6 bool, reason string) {
	c.mu.Lock()
	readFailed := c.synReportsFailed
	limitReason := c.limiter.suspendReason(now)
	threshold := c.threshold
	lookups := len(c.inFlight)
	c.mu.Unlock()

	switch {
	case readFailed:
		return false, false, "cannot read new connections from the eBPF filter"
	case c.opts.IsOff():
		return false, false, "filtering is off"
	case limitReason != "":
		return false, false, limitReason
	case lookups == maxConcurrentLookups:
		return false, false, "too many lookups are pending"
	case c.allResolversDown():
		return false, false, "no DNS resolver is responding"
	}
	return c.opts.Lists.CanCheckBeforeAccept(threshold)
}

// allResolversDown reports whether all DNS servers are currently marked as down.
func (c *Checker) allResolversDown() bool {
	for _, s := range c.opts.Resolver.Status().Servers {
		if !s.Down {
			return false
		}
	}
	return true
}

// syncClientsWithCredit tells the BPF program never to delay the clients that have credit for accepted mail.
func (c *Checker) syncClientsWithCredit(ctx context.Context) {
	var list []netip.Addr
	for source := range c.opts.History.WithAcceptedMail {
		if len(list) == bpf.KnownSources || ctx.Err() != nil {
			break
		}
		list = append(list, source.Addr())
	}

	err := c.opts.Shield.MarkSeen(list)
	c.opts.Warnings.Check("hold known", "cannot write the clients with mail credit to the eBPF filter, "+
		"so the pre-accept DNSBL lookup may delay them by a second", err)
	if err != nil {
		return
	}

	c.mu.Lock()
	c.stats.Known = len(list)
	c.mu.Unlock()
}

// handleFirstSYN starts the DNSBL lookup for a source whose first SYN the BPF program has dropped. The lookup runs in a
// goroutine of wg.
func (c *Checker) handleFirstSYN(ctx context.Context, wg *sync.WaitGroup, syn bpf.HeldSYN) {
	now := time.Now()
	key := sourceOf(syn.Source)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.stats.Held++
	mustPause := c.limiter.recordHeld(now)
	if mustPause {
		c.wake.Notify()
	}

	if c.inFlight[key] {
		return
	}
	if len(c.inFlight) == maxConcurrentLookups {
		c.stats.Busy++ // sources that are admitted without a lookup
		return
	}

	c.inFlight[key] = true
	wg.Go(func() {
		c.checkSource(ctx, syn)
		c.mu.Lock()
		delete(c.inFlight, key)
		c.mu.Unlock()
	})
}

// checkSource looks up a new source in the DNSBLs and then blocks or admits it.
func (c *Checker) checkSource(ctx context.Context, syn bpf.HeldSYN) {
	start := time.Now()
	result := &lookupResult{startedAt: start, finding: dnslist.Finding{Source: syn.Source}}
	if !c.opts.Engine.CanBlockSYN(syn.Source, start) {
		c.finishLookup(result, &c.stats.Spared, exemptSummary) // Spared counts the sources that may not be blocked
		return
	}

	// A DNS-based allowlist entry may cover the source by its name, so look that up while the DNSBLs are queried.
	deadline := syn.Until.Add(-lookupDeadlineMargin)
	needsNames := c.opts.DNSAllowlist.NeedsReverseDNS()
	var names resolve.Names
	var nameLookup sync.WaitGroup
	defer nameLookup.Wait()
	if needsNames {
		nameLookup.Go(func() {
			ctx, cancel := context.WithDeadline(ctx, deadline)
			defer cancel()
			names = c.opts.Resolver.FCrDNS(ctx, syn.Source)
		})
	}

	c.mu.Lock()
	threshold := c.threshold
	c.mu.Unlock()

	// The callback runs once, as soon as the result is certain or at the deadline.
	nameUnresolved := false
	c.opts.Lists.CheckBeforeAccept(ctx, syn.Source, deadline, threshold, func(found dnslist.Finding, listed bool) {
		if listed && needsNames {
			nameLookup.Wait()
			c.opts.DNSAllowlist.ObserveNames(syn.Source, &names)
			nameUnresolved = names.State == resolve.StateTemporary
		}

		now := time.Now()
		result.finding = found
		result.duration = now.Sub(start)
		switch {
		case !now.Before(syn.Until):
			// The source has already been admitted, so it will be scored from the log like any other.
			c.finishLookup(result, &c.stats.Unanswered, "timed out")
		case !listed && len(found.FailedLists) > 0:
			c.finishLookup(result, &c.stats.Unanswered, "inconclusive: "+found.FailedLists[0])
		case !listed:
			c.finishLookup(result, &c.stats.Clean, "not listed, or below the threshold")
		default:
			c.submitListing(result, nameUnresolved)
		}
	})
}

const exemptSummary = "exempt from DNSBL blocks"

// submitListing lets the engine decide on a listed source, and completes its check. nameUnresolved is set if the lookup
// of the source's name has failed temporarily.
func (c *Checker) submitListing(result *lookupResult, nameUnresolved bool) {
	finding := &result.finding
	decisions := c.opts.Decide(engine.ListedSYN{Client: finding.Source, TTL: max(finding.TTL, minBlockDuration)})
	if len(decisions) == 0 {
		c.finishLookup(result, &c.stats.Spared, exemptSummary)
		return
	}

	decision := &decisions[0]
	switch {
	case decision.Gate != nil: // a rule of the engine prevents the block
		c.finishLookup(result, &c.stats.Spared, "not blocked: "+decision.Reason)
	case decision.Result.Unenforced != "":
		summary := "cannot write the block to the eBPF filter: " + decision.Result.Unenforced
		c.finishLookup(result, &c.stats.Spared, summary)
	default:
		result.block = decision.Result.Entry
		c.opts.Warnings.LogBlock(result.block, "pre-accept DNSBL lookup: "+finding.Describe(), "", time.Now())
		if nameUnresolved { // a later lookup of the source's PTR name may match an allowlist entry and lift the block
			c.opts.RetryNameLookup(finding.Source)
		}
		c.finishLookup(result, &c.stats.Listed, finding.Describe())
	}
}

// finishLookup completes the check of one source. It instructs the BPF program to admit the source or, if it was
// blocked, to report it again after the block expires. It also increments counter, which must be a field of c.stats,
// and retains the result with its summary for `mxshieldctl why`.
func (c *Checker) finishLookup(result *lookupResult, counter *uint64, summary string) {
	updateFilter := c.opts.Shield.Release
	if result.block.Prefix.IsValid() {
		updateFilter = c.opts.Shield.Forget
	}
	result.summary = summary
	if err := updateFilter(result.finding.Source); err != nil {
		result.summary += "; cannot update the eBPF filter: " + err.Error()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	*counter++
	if ms := float64(result.duration) / float64(time.Millisecond); ms > 0 {
		// Move the average duration a little towards this one. The first duration is the initial average.
		average := cmp.Or(c.stats.Millis, ms)
		c.stats.Millis = average + (ms-average)/averagedLookups
	}
	c.retainLocked(result)
}

// retainLocked stores a result for Explain. If there are too many, it discards the oldest.
func (c *Checker) retainLocked(result *lookupResult) {
	// A result is stored under its source, which for IPv6 is a /64. The block of a single address is stored under that
	// address, so that the next lookup in its /64 does not replace it.
	client := result.finding.Source
	key := sourceOf(client)
	address := netip.PrefixFrom(client, client.BitLen())
	if result.block.Prefix == address || c.results.Get(address) != nil {
		key = address
	}

	stored := c.results.Get(key) // a result that is replaced keeps its place in the order
	if stored == nil {
		stored = c.results.Touch(key, maxRetainedResults)
	}
	*stored = *result
}

// StopHolding instructs the BPF program not to delay the SYNs of a source that an operator has unblocked.
func (c *Checker) StopHolding(p netip.Prefix) {
	if c == nil {
		return
	}
	if !p.IsSingleIP() && p != sourceOf(p.Addr()) {
		return // the BPF program tracks only single sources, not networks
	}

	err := c.opts.Shield.MarkSeen([]netip.Addr{p.Addr()})
	if err != nil {
		c.opts.Log.Warn("cannot exempt an unblocked client from the pre-accept DNSBL lookup; "+
			"it may be delayed by a second", "prefix", p, "error", err)
	}
}

// Explain describes the result of the pre-accept check of a source, or returns "" if none is retained. The text is like
// "DNSBLs queried at TIME, before its first connection was accepted (35 ms): not listed, or below the threshold".
func (c *Checker) Explain(p netip.Prefix) string {
	if c == nil {
		return ""
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	result := cmp.Or(c.results.Get(p), c.results.Get(sourceOf(p.Addr())))
	if result == nil {
		return ""
	}

	text := fmt.Sprintf("DNSBLs queried at %s, before its first connection was accepted",
		control.LocalTime(result.startedAt))
	if result.duration > 0 {
		text += fmt.Sprintf(" (%d ms)", result.duration.Milliseconds())
	}
	return text + ": " + result.summary
}

// Status adds the statistics and warnings of the pre-accept check to the status.
func (c *Checker) Status(to *control.Status, warnings map[string]string) {
	if c == nil {
		return
	}
	unreported := c.opts.Shield.UnreportedSYNs()

	c.mu.Lock()
	defer c.mu.Unlock()
	stats := c.stats
	stats.Points = c.threshold
	stats.Budget = int(c.limiter.holdsPerSecond)
	stats.Untold = unreported // new sources that passed because the agent could not keep up
	to.Hold = &stats

	if stats.Why != "" {
		warnings["hold off"] = "the pre-accept DNSBL lookup is paused, " +
			"so new clients are accepted unchecked: " + stats.Why
	}
}

// Describe explains the dns.before_accept setting for `mxshield-agent check`.
func Describe(points float64, lists []dnsbl.List) string {
	return fmt.Sprintf("a client's first connection of the day is delayed by a second to query %s; "+
		"at %g points or more, the client is blocked for as long as it is listed; at most %s delayed per second",
		hint.Count(len(dnsbl.Scoring(lists)), "list", "lists"), points,
		hint.Count(HoldBudget(lists), "connection is", "connections are"))
}
