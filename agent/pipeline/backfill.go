package pipeline

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
)

// maxJournalBytes limits the part of the journal that the first start reads. Unlike the lines of a file, its records
// are slow to skip.
const maxJournalBytes = 512 << 20

// These state file keys record how far the agent has read the logs at its first start.
const (
	backfillKey          = "past"           // one byte: one of the stages below
	backfillPositionsKey = "past positions" // a list of oldlogs.Position until it has finished
	backfillOmissionsKey = "past omissions" // see omissions
)

const (
	backfillBegun         = 0 // the rotated logs are being read
	backfillFinished      = 1
	backfillInCurrentLogs = 2 // the current logs are being read
)

// JournalBackfillPeriod returns how far back to read a journal that has no checkpoint. Zero means the default.
func (l *LoadedState) JournalBackfillPeriod() time.Duration {
	if l.FirstStart.IsZero() {
		return 0
	}
	return journalPeriod()
}

func journalPeriod() time.Duration {
	return max(alwaysReadPeriod, journal.BackfillPeriod(journal.Dirs, inputs.BackfillPeriod, maxJournalBytes))
}

// Backfill reads the rotated logs on the agent's first start; Run continues with the current ones. Without the old
// lines, a new agent would treat long-standing senders as unknown clients. They cause no blocks, but their offences
// count if the attacker returns. Backfill must be called before Run, and answers the same probe.
//
// The positions in the logs are saved in the same transaction as the results of their lines. If ctx is done or the
// agent is killed, the next start counts as the first one too, and continues at those positions.
func (p *Pipeline) Backfill(ctx context.Context, probe <-chan struct{}) {
	if p.opts.FirstStart.IsZero() || p.opts.HasReadRotatedLogs {
		return
	}
	p.readsRotatedLogs.Store(true)
	defer p.readsRotatedLogs.Store(false)

	state := p.opts.State
	state.Put(backfillKey, []byte{backfillBegun})

	// The state writer commits nothing between BeginLines and EndLines. Read first opens the logs, which can take
	// seconds, so BeginLines is put off until OnStart. It must be called exactly once before the final EndLines, even
	// if Read never starts.
	beginLines := sync.OnceFunc(state.BeginLines)
	isInterrupted := false
	defer func() {
		beginLines()
		if !isInterrupted {
			state.Put(backfillKey, []byte{backfillInCurrentLogs})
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
		p.limitUnsaved(ctx)
	}
	opts.OnRead = func(int) { // unlike OnProgress, it is also called within a huge line
		select {
		case <-probe:
		default:
		}
	}

	lines, err := oldlogs.Read(ctx, opts)
	isInterrupted = err != nil && ctx.Err() != nil
	if isInterrupted {
		p.opts.Log.Info("reading of rotated logs interrupted; the next start continues it", "lines", lines)
		return
	}

	p.warnAboutRotatedLog(err)
	p.opts.Log.Info("known clients learned from rotated logs",
		"files", len(opts.Files), "lines", lines, "senders", p.opts.History.SenderCount())
}

// limitUnsaved waits for the disk only if more changes might not fit into one transaction. Large transactions make the
// first start faster.
func (p *Pipeline) limitUnsaved(ctx context.Context) {
	if p.opts.History.Unsaved() > store.MaxTransactionRecords/2 {
		p.opts.State.WaitForDisk(ctx)
	}
}

// skipBefore records that a log has been read up to lineTime, and returns the time before which lines are left out.
func (p *Pipeline) skipBefore(log string, lineTime time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.budget.advance(log, lineTime, p.now())
}

// omitsLocked reports whether the first start has no time to score an event. The offences of a known client always
// count, because its accepted mail or logins alone would make an attacker look legitimate.
func (p *Pipeline) omitsLocked(e *maillog.Event, clock *engine.Clock) bool {
	isOld := e.Time.Before(p.budget.omitted.OffencesAt) && clock.IsStale(e.Time)
	isOffence := p.opts.Engine.IsOffence(e.Kind) && !e.RevokesDelivery
	return isOld && isOffence && !p.opts.History.Activity(e.Source, clock.Now).IsKnown()
}

func (p *Pipeline) saveOmissions() ([]byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.savedOmissions == p.budget.omitted {
		return nil, false
	}

	p.savedOmissions = p.budget.omitted
	saved, _ := json.Marshal(p.savedOmissions)
	return saved, true
}

// backfillOptions returns the rotated logs, with the callbacks that process their lines.
func (p *Pipeline) backfillOptions() oldlogs.Options {
	opts := oldlogs.Options{
		Opener:     oldlogs.Opener{Programs: map[string]string{}},
		Discovered: true,
		SkipBefore: func(reached time.Time) time.Time { return p.skipBefore("rotated", reached) },
		OnError:    p.warnAboutRotatedLog,
		OnNote:     func(text string) { p.warnAboutRotatedLog(errors.New(text)) },
	}
	readsJournal := false
	for _, input := range p.opts.Inputs.ActiveInputs() {
		_, journals, _ := reread.RetainedLogs(input, p.opts.FirstStart)
		readsJournal = readsJournal || len(journals) > 0

		files, err := reread.RotatedLogs(input, p.opts.FirstStart.Add(-inputs.BackfillPeriod))
		p.warnAboutRotatedLog(err)
		opts.Files = append(opts.Files, files...)
		for _, name := range files {
			opts.Programs[name] = reread.ContainerProgram(input)
		}
	}

	p.mu.Lock()
	if period := journalPeriod(); readsJournal && period < inputs.BackfillPeriod {
		p.budget.omitted.JournalBefore = p.opts.FirstStart.Add(-period)
	}
	parsing := p.parserOptions
	p.mu.Unlock()
	parsing.MultipleLogs = len(opts.Files) > 1
	parser := maillog.New(parsing)
	parser.SetReadsRejectLog(slices.ContainsFunc(opts.Files, p.opts.Inputs.ReadsRejectLog))
	opts.Parser = parser

	// OnEvent scores each event. OnLine shows each line to the observer, with the event dated in the same way.
	clock := p.driver.clock()
	clock.Backfill = true
	clock.IsBacklog = true
	var ignored engine.Effects // old lines cause no blocks, queries or warnings
	opts.OnEvent = func(e *maillog.Event) {
		if e.Time.IsZero() {
			return
		}
		defer p.opts.Panics.Recover("log line", nil)
		clock.DateEvent(e)

		p.mu.Lock()
		isOmitted := p.omitsLocked(e, clock)
		p.mu.Unlock()
		if isOmitted {
			return
		}

		p.opts.MTARejects.Observe(e, clock.Trusted())
		p.opts.Engine.Step(clock, engine.Event{Event: e}, &ignored)
	}

	var dated maillog.Event
	opts.OnLine = func(line *oldlogs.Line) bool {
		e := line.Event
		if e != nil {
			dated = *e
			clock.DateEvent(&dated)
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
