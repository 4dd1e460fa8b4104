package pipeline

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// FirstRetry is the delay before the first retry of a failed PTR lookup.
var FirstRetry = retryDelays[0]

// Pending returns the number of verdicts that wait for a lookup.
func (q *PTRLookups) Pending() int { return int(q.pending.Load()) }

// Retries returns the number of blocked sources whose reverse lookup will be repeated.
func (q *PTRLookups) Retries() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.retries)
}

// RetryLookups repeats the reverse lookups that are due at now.
func (q *PTRLookups) RetryLookups(ctx context.Context, now time.Time) {
	for _, a := range q.claimDueRetries(now) {
		q.retryLookup(ctx, a)
	}
}

// WithoutEngine calls f while p has no engine, so that every event causes a panic.
func (p *Pipeline) WithoutEngine(f func()) {
	p.driver.opts.Engine = nil
	defer func() { p.driver.opts.Engine = p.opts.Engine }()
	f()
}

// Parse parses a line of input without scoring it.
func (p *Pipeline) Parse(input, line string, read time.Time, e *maillog.Event) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.SwitchLog(input, maillog.Auto)
	return p.parser.Parse([]byte(line), read, e)
}

// SetLineCost makes the clock of the first start's budget advance by cost for each parsed line. It also calls hook.
func (p *Pipeline) SetLineCost(cost time.Duration, hook func()) {
	now := time.Now()
	p.now = func() time.Time { return now }
	p.OnLine(func() {
		now = now.Add(cost)
		hook()
	})
}

// BackfillCurrent is the part of Run that ends the first start.
func (p *Pipeline) BackfillCurrent(ctx context.Context, lines <-chan stream.Batch) {
	p.backfillCurrent(ctx, lines, nil)
}

// lineHook is an Observer that calls a function for each line.
type lineHook struct {
	Observer
	hook func()
}

func (h lineHook) OnLine(*maillog.Parser, *maillog.Event, *engine.Clock) { h.hook() }

// OnLine makes p call hook for each line, in place of its observer.
func (p *Pipeline) OnLine(hook func()) { p.driver.opts.Observer = lineHook{p.opts.Observer, hook} }

// SetOmissions makes the first start skip all lines before one time, and the offences before another.
func (p *Pipeline) SetOmissions(lines, offences time.Time) {
	p.budget.omitted = omissions{Before: lines, OffencesAt: offences}
}

// The tests refer to these limits and state file keys.
const (
	BacklogWarnThreshold = backlogWarnThreshold
	FirstRecheckDelay    = firstRecheckDelay
	MaxDeferredBytes     = maxDeferredBytes
	MaxRecheckLookups    = maxRecheckLookups
	MaxRetries           = len(retryDelays)
	MaxRetriesPerTick    = maxRetriesPerTick
	MaxRetrySources      = maxRetrySources
	OldLinesTimeout      = oldLinesTimeout

	BackfillPositionsKey = backfillPositionsKey
	OldParserKey         = oldParserKey
	OldHeldKey           = oldHeldKey
	ParserKeyPrefix      = parserKeyPrefix
)

// SetObserver replaces the observer of d.
func (d *Driver) SetObserver(o Observer) { d.opts.Observer = o }

// Options returns the dependencies of d.
func (d *Driver) Options() DriverOptions { return d.opts }

// ClaimDueRetries returns the clients that Run would look up at now.
func (q *PTRLookups) ClaimDueRetries(now time.Time) []netip.Addr { return q.claimDueRetries(now) }

// RecheckSharers returns the nodes that divide the blocks of absent nodes among them.
func (p *Pipeline) RecheckSharers(ctx context.Context) []string {
	return p.findRecheckDuty(ctx).sharing
}

// RecheckBlocks runs one round of RunRechecks.
func (p *Pipeline) RecheckBlocks(ctx context.Context) { p.recheckBlocks(ctx) }
