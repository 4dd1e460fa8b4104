package pipeline

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/reread"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

const (
	maxBackfillBytes = 512 << 20        // bytes of rotated logs to read; this takes a few seconds
	backfillTimeout  = 30 * time.Second // limits the backfill on a slow disk
)

// These state file keys record how far the agent has read the rotated logs at its first start.
const (
	backfillKey          = "past"           // one byte: backfillBegun or backfillFinished
	backfillPositionsKey = "past positions" // a list of oldlogs.Position until it has finished
)

const (
	backfillBegun    = 0
	backfillFinished = 1
)

// JournalBackfillPeriod returns how far back to read a journal that has no checkpoint. Zero means the default.
func (l *LoadedState) JournalBackfillPeriod() time.Duration {
	if l.FirstStart.IsZero() {
		return 0
	}
	return journal.BackfillPeriod(journal.Dirs, inputs.BackfillPeriod, maxBackfillBytes)
}

// Backfill reads the rotated logs on the agent's first start. (The current log files are read from their beginning by
// the regular inputs.) Without the rotated logs, a new agent would treat long-standing senders as unknown clients. Old
// lines cause no blocks, but their offences count if the attacker returns. Backfill must be called before Run.
//
// The positions in the logs are saved in the same transaction as the results of their lines. If ctx is done or the
// agent is killed, the next start counts as the first one too, and continues at those positions.
func (p *Pipeline) Backfill(ctx context.Context) {
	if p.opts.FirstStart.IsZero() {
		return
	}

	state := p.opts.State
	state.Put(backfillKey, []byte{backfillBegun})

	// The state writer commits nothing between BeginLines and EndLines. Read first measures the logs, which can take
	// seconds, so BeginLines is put off until OnStart. It must be called exactly once before the final EndLines, even
	// if Read never starts.
	beginLines := sync.OnceFunc(state.BeginLines)
	isInterrupted := false
	defer func() {
		beginLines()
		if !isInterrupted {
			state.Put(backfillKey, []byte{backfillFinished})
			state.Put(backfillPositionsKey, nil)
		}
		state.EndLines(backfillKey, nil)
	}()

	opts := p.backfillOptions()
	if len(opts.Files) == 0 {
		return
	}

	_ = json.Unmarshal(p.backfillPositions, &opts.Resume) // there are none unless a backfill was interrupted
	opts.OnStart = func([]string, int64) { beginLines() }
	opts.OnProgress = func(positions []oldlogs.Position) {
		// Save the positions together with the results of the lines so far, and allow a commit.
		saved, _ := json.Marshal(positions)
		state.Put(backfillPositionsKey, saved)
		state.EndLines(backfillKey, nil)
		defer state.BeginLines()
		if p.opts.History.Unsaved() > store.MaxTransactionRecords/2 { // more might not fit into one transaction
			state.WaitForDisk(ctx)
		}
	}

	limited, stop := context.WithTimeout(ctx, backfillTimeout)
	defer stop()
	lines, err := oldlogs.Read(limited, opts)
	isInterrupted = err != nil && ctx.Err() != nil
	if isInterrupted {
		p.opts.Log.Info("reading of rotated logs interrupted; the next start continues it", "lines", lines)
		return
	}

	p.warnAboutRotatedLog(err)
	p.opts.Log.Info("clients with mail credit learned from rotated logs",
		"files", len(opts.Files), "lines", lines, "senders", p.opts.History.SenderCount())
}

// backfillOptions returns the rotated logs, with the callbacks that process their lines.
func (p *Pipeline) backfillOptions() oldlogs.Options {
	opts := oldlogs.Options{
		Opener:     oldlogs.Opener{Programs: map[string]string{}},
		Discovered: true,
		MaxBytes:   maxBackfillBytes,
		OnError:    p.warnAboutRotatedLog,
		OnNote:     func(text string) { p.warnAboutRotatedLog(errors.New(text)) },
	}
	for _, input := range p.opts.Inputs.ActiveInputs() {
		files, err := reread.RotatedLogs(input, p.opts.FirstStart.Add(-inputs.BackfillPeriod))
		p.warnAboutRotatedLog(err)
		opts.Files = append(opts.Files, files...)
		for _, name := range files {
			opts.Programs[name] = reread.ContainerProgram(input)
		}
	}

	p.mu.Lock()
	parsing := p.parserOptions
	p.mu.Unlock()
	parsing.MultipleLogs = len(opts.Files) > 1
	parser := maillog.New(parsing)
	opts.Parser = parser

	// OnEvent scores each event. OnLine shows each line to the observer, with the event dated in the same way.
	clock := p.driver.clock()
	clock.Backfill = true
	var ignored engine.Effects // old lines cause no blocks, queries or warnings
	opts.OnEvent = func(e *maillog.Event) {
		if e.Time.IsZero() {
			return
		}
		defer p.opts.Panics.Recover("log line", nil)
		e.Time = clock.LineTime(e.Time)
		p.opts.MTARejects.Observe(e, clock.Trusted())
		p.opts.Engine.Step(clock, engine.Event{Event: e}, &ignored)
	}

	var dated maillog.Event
	opts.OnLine = func(line *oldlogs.Line) bool {
		e := line.Event
		if e != nil {
			dated = *e
			dated.Time = clock.LineTime(e.Time)
			e = &dated
		}
		p.driver.notify(func(observer Observer) { observer.OnLine(parser, e, clock) })
		return true
	}
	return opts
}

func (p *Pipeline) warnAboutRotatedLog(err error) {
	if err != nil {
		p.opts.Log.Warn("cannot read a rotated log completely", "error", err)
	}
}
