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

// Run processes batches of lines until ctx is done. The watchdog sends on probe to check that the loop is running.
func (p *Pipeline) Run(ctx context.Context, lines <-chan tail.Batch, probe <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-probe:
		case b := <-lines:
			p.o.OnLines()
			p.Process(&b)
			p.o.State.WaitForDisk(ctx)
		}
	}
}

// linesPerLock is the number of lines that are processed before waiting requests can take the lock.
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
	p.o.State.PutCheckpoint(b.Input, b.Checkpoint)
	p.o.Inputs.RecordBatch(b, last)
	if p.o.Lists.collector != nil {
		p.o.Lists.collector.Flush()
	}
}

// processChunk handles some lines of b and returns the time of their last event, or the zero time if there was none.
func (p *Pipeline) processChunk(b *tail.Batch, lines [][]byte, at Clock) (last time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.SwitchLog(b.Input, p.o.Inputs.MTA(b))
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
	p.o.SelfCheck.CountLines(b.Input, len(lines), recognized)
	return last
}

// processLineLocked handles one line and reports whether it was an event. A line that causes a panic is skipped;
// otherwise a restarted agent would read it and crash again.
func (p *Pipeline) processLineLocked(line []byte, read time.Time, e *maillog.Event, at Clock) bool {
	defer p.o.Panics.Recover("log line", line)
	if !p.parser.Parse(line, read, e) {
		p.notifyLocked(func(o Observer) { o.OnLine(p.parser, nil, at) })
		return false
	}
	p.countLocked(line, e, at.Now)
	if !p.queryListsLocked(e, at.Now) {
		if v, ok := p.scorer.Observe(e, at.Now); ok && !at.Stale(e.Time) {
			p.EvaluateLocked(&v, e.Source, at.Now) // applies the policy and may block the source
		}
		p.trackSourceLocked(e, at.Now)
		p.notifyEventLocked(e, at)
	}
	p.notifyLocked(func(o Observer) { o.OnLine(p.parser, e, at) })
	return true
}

// countLocked records an event before it is scored. It updates the counters, the self-check, the sample lines and the
// tracker of the MTA's DNSBL rejections.
func (p *Pipeline) countLocked(line []byte, e *maillog.Event, now time.Time) {
	p.events[e.MTA][e.Kind] += uint64(e.Count)
	p.loginNames.Observe(e)
	p.o.SelfCheck.ObserveSession(e, now)
	if p.o.Config.Weights[e.Kind] > 0 {
		p.samples.Add(p.o.Config.SourceOf(e.Source), line)
	}
	p.o.MTARejects.Observe(e, e.MTA == maillog.Postfix || e.MTA == maillog.OpenSMTPD, e.Time, now)
}

// trackSourceLocked passes a scored event to the known senders, the probation tracker and the cluster.
func (p *Pipeline) trackSourceLocked(e *maillog.Event, now time.Time) {
	p.observeKnownLocked(e, now)
	p.o.Probation.ObserveEvent(e, p.o.Config.Weights[e.Kind] > 0, now)
	if source, ok := p.o.Cluster.Share(e, p.scorer, now); ok {
		p.applyRemoteLocked(source, now)
	}
	p.logNoticesLocked()
}

// logNoticesLocked logs the scorer's new notices. The status shows each for as long as it applies.
func (p *Pipeline) logNoticesLocked() {
	for _, n := range p.scorer.DrainNotices() {
		p.o.Log.Warn(n.Text, "notice", n.Key)
	}
}

// parserKey is the state file key of the parser's open sessions and messages.
const parserKey = "parser"

// newParserLocked creates the parser, and restores its state from saved if that is not nil.
func (p *Pipeline) newParserLocked(saved []byte) {
	p.parser = maillog.New(p.parserOptions)
	if saved != nil {
		if err := p.parser.RestoreState(saved); err != nil {
			p.o.Log.Warn("restore what the parser knew", "error", err)
		}
	}
}

// validTraps returns the spamtraps of cfg without the local domains, and warns if it removed any.
func (p *Pipeline) validTraps(cfg *config.Config) *maillog.Traps {
	traps, localDomains, err := allowlist.ValidTraps(cfg)
	if err != nil {
		p.o.Log.Info("Postfix did not tell its domains: traps are compared with own_domains only", "error", err)
	}
	if len(localDomains) > 0 {
		p.o.Warnings.Warn("traps", allowlist.TrapWarning(localDomains), nil)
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

// ForgetLogins removes login names from the parser and from its saved state.
func (p *Pipeline) ForgetLogins(names []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.ForgetSenders(names...)
	p.o.State.Put(parserKey, p.parser.MarshalState())
}
