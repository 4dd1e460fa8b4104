package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file processes log lines: it parses each line, scores the event, and passes it to the parts that need it.

// NewParser creates the parser of all inputs, with the state that was stored together with the positions in the logs. There is
// one parser for all, because one login or refusal may be in several logs and must count once.
func (d *Pipeline) NewParser() { d.MakeParser(d.Traps(), d.Keeper.Saved("parser")) }

// MakeParser creates a parser that continues with the state of another one.
func (d *Pipeline) MakeParser(traps *maillog.Traps, known []byte) {
	d.Parser = maillog.New(maillog.Options{Seed: d.Keeper.Seed, Several: d.Inputs.Several(), Formats: d.Config.Formats, Traps: traps, Recipients: true, Outgoing: true, Domains: d.Config.OwnDomains, Reporter: d.Config.Report.From})
	if known != nil {
		if err := d.Parser.Restore(known); err != nil {
			d.Log.Warn("restore what the parser knew", "error", err)
		}
	}
}

// eventCount returns how many events were read.
func (d *Pipeline) eventCount() (n uint64) {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	for _, kinds := range d.Events {
		for _, k := range kinds {
			n += k
		}
	}
	return n
}

// ReadLines processes lines until ctx ends.
func (d *Pipeline) ReadLines(ctx context.Context, lines <-chan tail.Batch) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.Alive:
		case b := <-lines:
			d.News.Ring()
			d.Take(&b)
			d.Keeper.WaitForDisk(ctx)
		}
	}
}

// linesAtOnce is how many lines are processed before waiting requests can have the lock.
const linesAtOnce = 64

// Take processes a batch of lines. The position in the log is saved in the same transaction as the results of the lines.
func (d *Pipeline) Take(b *tail.Batch) {
	d.Taking.Lock()
	defer d.Taking.Unlock()
	now := time.Now()
	var at time.Time
	for lines := range slices.Chunk(b.Lines, linesAtOnce) {
		if t := d.takeSome(b, lines, now); !t.IsZero() {
			at = t
		}
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	d.Keeper.Mark(b.Input, b.Mark)
	d.Inputs.Read(b, at)
	if d.Lists.seen != nil {
		d.Lists.seen.Flush()
	}
}

// takeSome processes some lines and returns the time of their last event, or the zero time if there was none.
func (d *Pipeline) takeSome(b *tail.Batch, lines [][]byte, now time.Time) (at time.Time) {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	d.Parser.Switch(b.Input, d.Inputs.MTA(b))
	var e maillog.Event // reused for all lines
	events := 0
	for _, line := range lines {
		if d.takeLineLocked(line, b.Read, &e, now) {
			at = e.Time
			events++
		} else if d.Parser.Helps() {
			events++ // so it is a log of this host's mail
		}
	}
	d.Sight.Lines(b.Input, len(lines), events)
	return at
}

// takeLineLocked processes a line and reports whether it was an event. If the line causes a panic, it is skipped. Otherwise a
// restarted agent would read it again and crash again.
func (d *Pipeline) takeLineLocked(line []byte, read time.Time, e *maillog.Event, now time.Time) (told bool) {
	defer d.Mishaps.Recover("log line", line)
	parsed := d.Parser.Parse(line, read, e)
	d.Desk.Line(d.Parser, e, parsed, false, now)
	if !parsed {
		return false
	}
	d.Events[e.MTA][e.Kind] += uint64(e.Count)
	d.Unnamed.Note(e)
	d.Sight.Session(e, now)
	if d.Config.Weights[e.Kind] > 0 {
		d.Samples.Add(d.PrefixOf(e.Source), line)
	}
	d.Refusals.Note(e, e.MTA == maillog.Postfix || e.MTA == maillog.OpenSMTPD, e.Time, now)
	if d.Lists.queueLocked(e, now) {
		return true
	}
	if v, ok := d.Scorer.Observe(e, now); ok && !d.IsPast(e.Time, now) {
		d.JudgeLocked(&v, e.Source, now)
	}
	d.Desk.Event(e, false, now)
	d.noteKnownLocked(e, now)
	d.Parole.Event(e, d.Config.Weights[e.Kind] > 0, now)
	if p, ok := d.Cluster.Share(e, d.Scorer, now); ok {
		d.elsewhereLocked(p, now)
	}
	for _, n := range d.Scorer.News() {
		d.Log.Warn(n.Text, "notice", n.Key) // status shows it as long as it is true
	}
	return true
}

// Traps returns the traps of the config without our own domains, and warns of those.
func (d *Pipeline) Traps() *maillog.Traps {
	traps, ours, err := allowlist.SoundTraps(d.Config)
	if err != nil {
		d.Log.Info("Postfix did not tell its domains: traps are compared with own_domains only", "error", err)
	}
	if len(ours) > 0 {
		d.Alarms.Warn("traps", allowlist.TrapWarning(ours), nil)
	}
	return traps
}

// ChangeTraps gives the traps of a new config to the parser, which keeps what it knows of sessions and messages.
func (d *Pipeline) ChangeTraps() {
	traps := d.Traps() // this asks Postfix, which takes time
	d.Taking.Lock()
	defer d.Taking.Unlock()
	d.Mu.Lock()
	defer d.Mu.Unlock()
	d.MakeParser(traps, d.Parser.Pending())
}
