package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file is the path of each log line. Run receives batches of lines, and the parser turns some lines into events.
// Each event is counted and then passed to the engine, which may block its client or ask for DNS queries.

// Run processes batches of lines until ctx is done. The watchdog sends on the channel named probe to check that the
// loop is running.
func (p *Pipeline) Run(ctx context.Context, lines <-chan stream.Batch, probe <-chan struct{}) {
	isFirstStart := !p.opts.FirstStart.IsZero()
	if isFirstStart {
		p.backfillCurrent(ctx, lines, probe)
	}

	var idle <-chan time.Time // fires when no lines arrive, to release the events that the parser holds back
	if isFirstStart || p.hasRestoredEvents {
		idle = time.After(heldEventInterval)
	}

	for ctx.Err() == nil { // no line may be processed after an interrupted backfill
		select {
		case <-ctx.Done():
			return
		case <-probe:
		case <-idle:
			hasMore := p.releaseWhileIdle()
			if hasMore {
				idle = time.After(heldEventInterval)
			}
		case b := <-lines:
			p.opts.Floods.ObserveLines(len(b.Lines))
			p.Process(&b)
			p.opts.State.WaitForDisk(ctx)
			idle = time.After(heldEventInterval)
		}
	}
}

// linesPerLock is the number of log lines processed per acquisition of Pipeline.mu, so that other goroutines can take
// the lock in between.
const linesPerLock = 64

// Process handles a batch of log lines. The log checkpoint is saved in the same transaction as their results.
func (p *Pipeline) Process(batch *stream.Batch) {
	p.opts.State.BeginLines()
	defer p.opts.State.EndLines(batch.Input, batch.Checkpoint)

	clock := p.driver.clock()
	clock.IsBacklog = batch.IsBacklog
	readsRejectLog := p.opts.Inputs.ReadsRejectLog(batch.Input)
	var lastEventTime time.Time
	for lines := range slices.Chunk(batch.Lines, linesPerLock) {
		if t := p.processChunk(batch, lines, readsRejectLog, clock); !t.IsZero() {
			lastEventTime = t
		}
	}
	if batch.EndsWrite && len(batch.Lines) > 0 {
		p.endWrite(batch)
	}

	p.opts.Inputs.RecordBatch(batch, lastEventTime)
	if p.opts.DNSLists.collector != nil {
		p.opts.DNSLists.collector.Flush()
	}
}

// endWrite tells the parser that the batch that it has just parsed has ended a write.
func (p *Pipeline) endWrite(batch *stream.Batch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.EndWrite(batch.ReadTime)
}

// processChunk handles some lines of a batch. It returns the time of their last event, or the zero time.
func (p *Pipeline) processChunk(
	batch *stream.Batch, lines [][]byte, readsRejectLog bool, clock *engine.Clock,
) (lastEventTime time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parserUnsaved = true
	p.parser.SwitchLog(batch.Input, p.opts.Inputs.MTA(batch))
	p.parser.SetReadsRejectLog(readsRejectLog)
	lines = p.dropRepeatedLocked(batch, lines)

	var e maillog.Event // reused for all lines
	var coverage maillog.Coverage
	for _, line := range lines {
		if p.parser.HasHeldEvents() {
			p.releaseBeforeLocked(line, batch.ReadTime, &e, clock)
		}
		isEvent := p.processLineLocked(line, batch.ReadTime, &e, clock)
		if isEvent {
			lastEventTime = e.Time
		}
		coverage |= p.parser.Coverage()
	}

	if coverage.Has(maillog.CoversMail) {
		p.recordLogTimeLocked(batch, lines[len(lines)-1])
	}
	p.releaseDueLocked(batch.ReadTime, &e, clock)
	p.recordCoverageLocked(batch.Input, len(lines), coverage, clock.Now)
	return lastEventTime
}

// processLineLocked handles one line and reports whether it was an event, which it then leaves in e. A line that causes
// a panic is skipped; otherwise a restarted agent would read it and crash again.
func (p *Pipeline) processLineLocked(line []byte, readTime time.Time, e *maillog.Event, clock *engine.Clock) bool {
	defer p.opts.Panics.Recover("log line", line)
	isEvent := p.parser.Parse(line, readTime, e)
	if isEvent {
		p.processEventLocked(line, e, clock)
	} else {
		p.driver.notify(func(o Observer) { o.OnLine(p.parser, nil, clock) })
	}

	if delivery, ok := p.parser.Delivery(); ok {
		p.driver.step(clock, engine.Delivery(delivery), &p.effects)
	}
	return isEvent
}

// processEventLocked counts and scores the event of a line, and passes it to the observers.
func (p *Pipeline) processEventLocked(line []byte, e *maillog.Event, clock *engine.Clock) {
	// Decisions use the trusted time, which does not follow jumps of the system clock. e keeps the logged time.
	dated := &p.datedEvent
	*dated = *e
	clock.DateEvent(dated)
	if p.omitsLocked(dated, clock) {
		return
	}

	if !e.IsPendingMarker() && !p.parser.IsPlaceholder() {
		p.eventCounts[e.MTA][e.Kind] += uint64(e.Count)
	}
	if thefts := p.opts.History.Thefts(); thefts != nil && p.isByThiefLocked(dated, thefts) {
		p.driver.notify(func(o Observer) { o.OnLine(p.parser, nil, clock) })
		return
	}

	p.observeEventLocked(line, e, clock.Now)
	p.opts.MTARejects.Observe(dated, clock.Trusted())
	p.driver.step(clock, engine.Event{Event: dated}, &p.effects)

	// step has left the engine's requests in p.effects.
	p.startQueriesLocked(e, clock.Now)
	p.opts.SelfCheck.ObserveSession(e, p.effects.InTrial, clock.Now)
	p.driver.notify(func(o Observer) { o.OnLine(p.parser, dated, clock) })
}

// startQueriesLocked asks the DNSBLs about the client of an event and tells the peers, as requested in p.effects.
func (p *Pipeline) startQueriesLocked(e *maillog.Event, now time.Time) {
	lists := p.opts.DNSLists
	if p.effects.QueryLists && lists.collector != nil {
		lists.collector.Add(e.Source, now.Unix())
	}
	if p.effects.ShareScore {
		p.opts.Cluster.ShareScore(e.Source, now)
	}
	if p.effects.ShareKnownSender {
		p.opts.Cluster.ShareKnownSender(e.Source)
	}
	if p.effects.ShareUsers {
		p.opts.Cluster.ShareUsers(e.Source, now)
	}
}

// observeEventLocked shows an event to the components that watch the log, before it is scored. It also keeps the
// line as a sample for its source.
func (p *Pipeline) observeEventLocked(line []byte, e *maillog.Event, now time.Time) {
	p.loginNames.Observe(e)
	p.opts.Containers.ObserveEvent(e, now)
	endsExemption := p.opts.Proxies.ObserveEvent(e, now)
	if endsExemption {
		p.opts.RefreshExemptions()
	}
	p.opts.Floods.ObserveEvent(e, now)

	// Keep the line of an offence as evidence for a later block.
	if p.opts.Engine.IsOffence(e.Kind) && len(line) > 0 {
		p.opts.History.AddSample(p.opts.Scoring.Block.SourceOf(e.Source), maillog.MaskLogin(line, e.Login))
	}
}
