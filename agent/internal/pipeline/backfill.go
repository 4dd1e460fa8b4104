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
	ongoingAttackWindow = 10 * time.Minute // an attack within this time before the first start is probably still going on
)

// backfillKey is the state file key that marks the backfill as done.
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

// Backfill reads the rotated logs on the agent's first start; the inputs read the current logs from the beginning.
// Without it, a new agent would treat long-standing senders as unknown clients. The old logs cause no blocks, but the
// offences in them count if the attacker returns. Backfill must be called before Run.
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
		p.notify(observers, func(o Observer) { o.OnLine(parser, e, Clock{Now: time.Now(), Backfill: true}) })
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.scorer.DrainNotices() // discard the notices that the old logs raised
	if err != nil {
		p.opts.Log.Warn("an older log could not be read to its end", "error", err)
	}
	p.opts.Log.Info("read older logs for what speaks for senders", "files", len(files), "lines", lines, "senders", p.scorer.SenderCount())
}

// backfillEvent scores an event of a rotated log.
func (p *Pipeline) backfillEvent(e *maillog.Event) {
	if e.Time.IsZero() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now() // use the current time, because the clock may have been set since startup
	var v score.Verdict
	p.scorer.ObserveInto(e, e.Time, &v)
	p.trackKnownSenderLocked(e, now)
	p.opts.MTARejects.Observe(e, false, e.Time, now)
	p.notifyLocked(func(o Observer) { o.OnEvent(e, Clock{Now: now, Backfill: true}) })
}
