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
	pastBytes = 512 << 20        // how much text of them is read; this takes some seconds
	pastLimit = 30 * time.Second // how long reading may take if the disk is slow
	ongoing   = 10 * time.Minute // a source that attacked in this time before the first start is probably still attacking
)

// ReadOld reads log files in the order of time, until ctx ends. It calls event for each event, and line for each line; the two in goroutines of their own.
type ReadOld func(ctx context.Context, files []string, cfg *config.Config, parser *maillog.Parser, event func(*maillog.Event), line func(p *maillog.Parser, e *maillog.Event, parsed bool)) (lines int, err error)

// Past reads older logs at the first start of the agent. A new agent knows nobody, and would judge senders as strangers that
// have written here for years. So it reads these logs before the first new line, and learns whose mail was accepted. They lead
// to no blocks. But the offences in them count if the attacker comes again.
type Past struct {
	core  *Pipeline
	first bool // this is the first start
}

// pastKey is where the state file says that the older logs have been read.
const pastKey = "past"

// NewPast finds out whether this is the first start.
func NewPast(core *Pipeline, marks map[string][]byte) *Past {
	p := &Past{core: core}
	if core.Keeper.Saved(pastKey) == nil && len(marks) == 0 && core.Scorer.Len() == 0 {
		p.first, core.FirstStart = true, true
	}
	return p
}

// IsPast reports whether something happened so long before the first start of the agent that it must lead to no block. It compares ages,
// because the clock may have been wrong at the start: now.Sub(d.started) is monotonic.
func (d *Pipeline) IsPast(at, now time.Time) bool {
	return d.FirstStart && !at.IsZero() && now.Sub(at) > now.Sub(d.Started)+ongoing
}

// Journal returns how far back to read a journal without a position. 0 means the default.
func (p *Past) Journal() time.Duration {
	if !p.first {
		return 0
	}
	return tail.JournalPast(tail.JournalFolders, inputs.PastSpan, pastBytes)
}

// Read reads the rotated logs. The current logs are read from their beginning by their inputs.
func (p *Past) Read(ctx context.Context) {
	if !p.first {
		return
	}
	p.core.Keeper.Put(pastKey, []byte{1}) // stored first, because a second reading would count everything twice
	files := tail.Rotated(p.core.Inputs.Following(), p.core.Started.Add(-inputs.PastSpan), pastBytes)
	if len(files) == 0 {
		return
	}
	ctx, stop := context.WithTimeout(ctx, pastLimit)
	defer stop()
	lines, err := p.core.ReadOld(ctx, files, p.core.Config, maillog.New(maillog.Options{Seed: p.core.Keeper.Seed, Several: len(files) > 1, Formats: p.core.Config.Formats, Traps: p.core.Traps(), Recipients: true, Outgoing: true, Domains: p.core.Config.OwnDomains, Reporter: p.core.Config.Report.From}), p.take, p.mail)
	p.core.Mu.Lock()
	defer p.core.Mu.Unlock()
	p.core.Scorer.News() // discards notices about the past
	if err != nil {
		p.core.Log.Warn("an older log could not be read to its end", "error", err)
	}
	p.core.Log.Info("read older logs for what speaks for senders", "files", len(files), "lines", lines, "senders", p.core.Scorer.Senders())
}

// mail learns from a line how much mail our own users send. An alarm about the past is no news.
func (p *Past) mail(parser *maillog.Parser, e *maillog.Event, parsed bool) {
	p.core.Desk.Line(parser, e, parsed, true, time.Now())
}

// take scores an event of an older log.
func (p *Past) take(e *maillog.Event) {
	if e.Time.IsZero() {
		return
	}
	p.core.Mu.Lock()
	defer p.core.Mu.Unlock()
	now := time.Now() // not that of the start: the clock may have been set since
	var v score.Verdict
	p.core.Scorer.ObserveInto(e, e.Time, &v)
	p.core.noteKnownLocked(e, now)
	p.core.Refusals.Note(e, false, e.Time, now)
	p.core.Desk.Event(e, true, now)
}
