package pipeline

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	maxBackfillBytes    = 512 << 20        // bytes of rotated logs to read; this takes a few seconds
	backfillTimeout     = 30 * time.Second // limits the backfill on a slow disk
	ongoingAttackWindow = 10 * time.Minute // attacks this shortly before the first start are assumed to be ongoing
)

// backfillKey is the state file key which records that the rotated logs were read at the agent's first start.
const backfillKey = "past"

// A FileReader reads log files in chronological order until ctx is done. It calls event for each event and line for
// each line, from two different goroutines.
type FileReader func(ctx context.Context, files []string, cfg *config.Config, parser *maillog.Parser, event func(*maillog.Event), line func(p *maillog.Parser, e *maillog.Event, parsed bool)) (lines int, err error)

// JournalBackfillPeriod returns how far back to read a journal that has no checkpoint. Zero means the default.
func (l *LoadedState) JournalBackfillPeriod() time.Duration {
	if !l.isFirstStart {
		return 0
	}
	return tail.JournalBackfillPeriod(tail.JournalDirs, inputs.BackfillPeriod, maxBackfillBytes)
}

// Backfill reads the rotated logs on the agent's first start. (The current log files are read from their beginning by
// the regular inputs.) Without the rotated logs, a new agent would treat long-standing senders as unknown clients. Old
// lines cause no blocks, but their offences count if the attacker returns. Backfill must be called before Run.
func (p *Pipeline) Backfill(ctx context.Context, read FileReader) {
	if !p.opts.Loaded.isFirstStart {
		return
	}
	p.opts.State.Put(backfillKey, []byte{1}) // mark the backfill as done first, because a second one would count events twice
	files := tail.RotatedFiles(p.opts.Inputs.ActiveInputs(), p.opts.StartTime.Add(-inputs.BackfillPeriod), maxBackfillBytes)
	if len(files) == 0 {
		return
	}
	ctx, stop := context.WithTimeout(ctx, backfillTimeout)
	defer stop()
	p.mu.Lock()
	parsing, observers := p.parserOptions, p.observers
	p.mu.Unlock()
	parsing.MultipleLogs = len(files) > 1
	lines, err := read(ctx, files, p.opts.Config, maillog.New(parsing), p.backfillEvent, func(parser *maillog.Parser, e *maillog.Event, parsed bool) {
		if !parsed {
			e = nil
		}
		at := p.backfillClock()
		if parsed {
			dated := *e
			dated.Time = at.LineTime(e.Time)
			e = &dated
		}
		p.notify(observers, func(o Observer) { o.OnLine(parser, e, at) })
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.scorer.DrainNotices() // discard the scorer's warnings about the old logs
	if err != nil {
		p.opts.Log.Warn("cannot read a rotated log completely", "error", err)
	}
	p.opts.Log.Info("known senders learned from rotated logs", "files", len(files), "lines", lines, "senders", p.scorer.SenderCount())
}

// backfillEvent scores an event of a rotated log.
func (p *Pipeline) backfillEvent(e *maillog.Event) {
	if e.Time.IsZero() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	at := p.backfillClock()
	e.Time = at.LineTime(e.Time)
	if e.Time.After(p.backfillTime) {
		p.backfillTime = e.Time.Round(0) // without a monotonic reading, so that it is not converted again
	}
	var v score.Verdict
	p.scorer.ObserveInto(e, p.backfillTime, &v)
	p.trackKnownSenderLocked(e, at.Trusted())
	p.opts.MTARejects.Observe(e, false, e.Time, at.Trusted())
	p.notifyLocked(func(o Observer) { o.OnEvent(e, at) })
}

func (p *Pipeline) backfillClock() Clock {
	at := p.clock(time.Now())
	at.Backfill = true
	return at
}
