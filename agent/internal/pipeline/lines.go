package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Run processes batches of lines until ctx is done. The watchdog sends on the channel named probe to check that the
// loop is running.
func (p *Pipeline) Run(ctx context.Context, lines <-chan tail.Batch, probe <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-probe:
		case b := <-lines:
			p.opts.OnLines(len(b.Lines))
			p.Process(&b)
			p.opts.State.WaitForDisk(ctx)
		}
	}
}

// linesPerLock is the number of log lines processed per acquisition of Pipeline.mu, so that other goroutines can take
// the lock in between.
const linesPerLock = 64

// Process handles a batch of log lines. The log checkpoint is saved in the same transaction as their results.
func (p *Pipeline) Process(b *tail.Batch) {
	p.batchMu.Lock()
	defer p.batchMu.Unlock()
	at := p.clock(time.Now())
	var last time.Time
	for lines := range slices.Chunk(b.Lines, linesPerLock) {
		if t := p.processChunk(b, lines, at); !t.IsZero() {
			last = t
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.opts.State.PutCheckpoint(b.Input, b.Checkpoint)
	p.opts.Inputs.RecordBatch(b, last)
	if p.opts.DNSLists.collector != nil {
		p.opts.DNSLists.collector.Flush()
	}
}

// processChunk handles some lines of b and returns the time of their last event, or the zero time if there was none.
func (p *Pipeline) processChunk(b *tail.Batch, lines [][]byte, at Clock) (last time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.SwitchLog(b.Input, p.opts.Inputs.MTA(b))
	var e maillog.Event // reused for all lines
	recognized := 0
	for _, line := range lines {
		if p.processLineLocked(line, b.ReadTime, &e, at) {
			last = e.Time
			recognized++
		} else if p.parser.LastLineUseful() {
			recognized++ // the line is not an event, but shows that the input is a mail log
		}
	}
	p.opts.SelfCheck.CountLines(b.Input, len(lines), recognized)
	return last
}

// processLineLocked handles one line and reports whether it was an event. A line that causes a panic is skipped;
// otherwise a restarted agent would read it and crash again.
func (p *Pipeline) processLineLocked(line []byte, read time.Time, e *maillog.Event, at Clock) bool {
	defer p.opts.Panics.Recover("log line", line)
	if !p.parser.Parse(line, read, e) {
		p.notifyLocked(func(o Observer) { o.OnLine(p.parser, nil, at) })
		return false
	}
	dated := &p.datedEvent
	*dated = *e
	dated.Time = at.LineTime(e.Time)
	p.countEventLocked(line, e, at.Now)
	logsSessionEnd := e.MTA == maillog.Postfix || e.MTA == maillog.OpenSMTPD
	p.opts.MTARejects.Observe(dated, logsSessionEnd, dated.Time, at.Trusted())
	if !p.queryListsLocked(e, at.Now) {
		if v, ok := p.scorer.Observe(dated, at.Now); ok && !at.IsStale(dated.Time) {
			p.EvaluateLocked(&v, e.Source, at.Now) // applies the policy and may block the source
		}
		p.trackKnownSenderLocked(dated, at.Trusted())
		p.trackSourceLocked(e, at.Now)
		p.notifyEventLocked(dated, at)
	}
	p.notifyLocked(func(o Observer) { o.OnLine(p.parser, dated, at) })
	return true
}

// countEventLocked records an event before it is scored. It updates the event counters and the source's sample log
// lines, and checks that no blocked source has bypassed the BPF program.
func (p *Pipeline) countEventLocked(line []byte, e *maillog.Event, now time.Time) {
	p.eventCounts[e.MTA][e.Kind] += uint64(e.Count)
	p.loginNames.Observe(e)
	p.opts.SelfCheck.ObserveSession(e, now)
	p.opts.Proxies.ObserveEvent(e, now)
	if p.opts.Config.Weights[e.Kind] > 0 {
		p.sampleLines.Add(p.opts.Config.SourceOf(e.Source), line)
	}
}

// trackSourceLocked passes a scored event to the probation tracker, and shares the source's score with the cluster.
func (p *Pipeline) trackSourceLocked(e *maillog.Event, now time.Time) {
	p.opts.Probation.ObserveEvent(e, p.opts.Config.Weights[e.Kind] > 0, now)
	if source, ok := p.opts.Cluster.Share(e, p.scorer, now); ok {
		p.applyPeerScoresLocked(source, now)
	}
	p.logNoticesLocked()
}

// logNoticesLocked logs the scorer's new warnings. The agent's status also shows each warning for as long as it
// applies.
func (p *Pipeline) logNoticesLocked() {
	for _, n := range p.scorer.DrainNotices() {
		p.opts.Log.Warn(n.Text, "notice", n.Key)
	}
}

// parserKey is the state file key of the parser's open sessions and messages.
const parserKey = "parser"

// newParserLocked creates the parser, and restores its state from saved if that is not nil.
func (p *Pipeline) newParserLocked(saved []byte) {
	p.parser = maillog.New(p.parserOptions)
	if saved != nil {
		if err := p.parser.RestoreState(saved); err != nil {
			p.opts.Log.Warn("cannot restore the log parser state", "error", err)
		}
	}
}

// validTraps returns the configured spamtraps, except those that cover one of this host's own mail domains. It warns if
// it removed any.
func (p *Pipeline) validTraps(cfg *config.Config) *maillog.Traps {
	traps, localDomains, err := allowlist.ValidTraps(cfg, p.opts.MTA)
	if err != nil {
		p.opts.Log.Info("cannot get the local domains from Postfix; checking spamtraps against own_domains only", "error", err)
	}
	if len(localDomains) > 0 {
		p.opts.Warnings.Warn("traps", allowlist.TrapWarning(localDomains), nil)
	}
	return traps
}

// SetTraps applies the spamtraps and own domains of a reloaded config. The parser keeps its open sessions and messages.
func (p *Pipeline) SetTraps(cfg *config.Config) {
	traps := p.validTraps(cfg) // runs postconf, so no lock may be held
	p.batchMu.Lock()
	defer p.batchMu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parserOptions.Traps, p.parserOptions.Domains = traps, cfg.OwnDomains
	p.newParserLocked(p.parser.MarshalState())
}
