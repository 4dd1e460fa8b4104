package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Run processes batches of lines until ctx is done. The watchdog sends on the channel named probe to check that the
// loop is running.
func (p *Pipeline) Run(ctx context.Context, lines <-chan stream.Batch, probe <-chan struct{}) {
	var idle <-chan time.Time // nil until the first batch
	for ctx.Err() == nil {    // no line may be processed after an interrupted backfill
		select {
		case <-ctx.Done():
			return
		case <-probe:
		case <-idle:
			if p.releaseWhileIdle() {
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

	at := p.driver.clock()
	var last time.Time
	for lines := range slices.Chunk(batch.Lines, linesPerLock) {
		if t := p.processChunk(batch, lines, at); !t.IsZero() {
			last = t
		}
	}

	p.opts.Inputs.RecordBatch(batch, last)
	if p.opts.DNSLists.collector != nil {
		p.opts.DNSLists.collector.Flush()
	}
}

// processChunk handles some lines of a batch. It returns the time of their last event, or the zero time.
func (p *Pipeline) processChunk(batch *stream.Batch, lines [][]byte, at *engine.Clock) (last time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parserUnsaved = true
	p.parser.SwitchLog(batch.Input, p.opts.Inputs.MTA(batch))

	var e maillog.Event // reused for all lines
	recognized := 0
	for _, line := range lines {
		if p.parser.HasHeldEvents() {
			p.releaseBeforeLocked(line, batch.ReadTime, &e, at)
		}
		if p.processLineLocked(line, batch.ReadTime, &e, at) {
			last = e.Time
			recognized++
		} else if p.parser.LastLineUseful() {
			recognized++ // the line is not an event, but shows that the input is a mail log
		}
	}

	p.releaseDueLocked(batch.ReadTime, &e, at)
	p.opts.SelfCheck.CountLines(batch.Input, len(lines), recognized)
	return last
}

// processLineLocked handles one line and reports whether it was an event. A line that causes a panic is skipped;
// otherwise a restarted agent would read it and crash again.
func (p *Pipeline) processLineLocked(line []byte, read time.Time, e *maillog.Event, at *engine.Clock) bool {
	defer p.opts.Panics.Recover("log line", line)
	if !p.parser.Parse(line, read, e) {
		p.driver.notify(func(o Observer) { o.OnLine(p.parser, nil, at) })
		return false
	}
	p.processEventLocked(line, e, at)
	return true
}

// processEventLocked counts and scores the event of a line, and passes it to the observers.
func (p *Pipeline) processEventLocked(line []byte, e *maillog.Event, at *engine.Clock) {
	dated := &p.datedEvent
	*dated = *e
	dated.Time = at.LineTime(e.Time)

	p.countEventLocked(line, e, at.Now)
	p.opts.MTARejects.Observe(dated, at.Trusted())
	p.driver.step(at, engine.Event{Event: dated}, &p.effects)

	p.startQueriesLocked(e, at.Now)
	p.opts.SelfCheck.ObserveSession(e, p.effects.InTrial, at.Now)
	p.driver.notify(func(o Observer) { o.OnLine(p.parser, dated, at) })
}

// startQueriesLocked asks the DNSBLs and the peers about the client of an event, as the engine has requested.
func (p *Pipeline) startQueriesLocked(e *maillog.Event, now time.Time) {
	lists := p.opts.DNSLists
	if p.effects.QueryLists && lists.collector != nil {
		lists.collector.Add(e.Source, now.Unix())
	}
	if p.effects.ConfirmRejection && lists.HasLists() && lists.engine.ConfirmReject(e.Source, e.Count) {
		p.driver.Submit(engine.ConfirmedRejections{Client: e.Source, Count: e.Count})
	}
	if p.effects.ShareScore {
		p.opts.Cluster.ShareScore(e.Source, now)
	}
}

// countEventLocked records an event before it is scored. It updates the event counters and the source's sample log
// lines.
func (p *Pipeline) countEventLocked(line []byte, e *maillog.Event, now time.Time) {
	p.eventCounts[e.MTA][e.Kind] += uint64(e.Count)

	p.loginNames.Observe(e)
	p.opts.Containers.ObserveEvent(e)
	if p.opts.Proxies.ObserveEvent(e, now) {
		p.opts.RefreshExemptions()
	}
	p.opts.Floods.ObserveEvent(e, now)

	if p.opts.Scoring.Weights[e.Kind] > 0 || e.Kind == maillog.NoRDNS { // no_rdns is scored without a weight
		p.opts.History.AddSample(p.opts.Scoring.Block.SourceOf(e.Source), line)
	}
}
