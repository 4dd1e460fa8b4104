package tail

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// AutoOptions changes how logs are found and followed. Zero values mean the defaults.
type AutoOptions struct {
	Discover DiscoverOptions
	File     FileOptions
	Journal  JournalOptions
	Marks    map[string][]byte // committed marks by ID; those of other inputs may be among them
	Quiet    time.Duration     // how often logs are looked for again; without a line for so long, others may take their place; default 10 min
	First    time.Duration     // the same at the start, doubling up to Quiet; default 15 s
	Found    func(Discovered)  // is called when other logs are found
	Log      *slog.Logger      // default: none
}

// Auto follows the logs that Discover finds, and looks for more from time to time: the agent may have started before Docker or the
// mail server, syslog may have been removed, or a log may have moved. A log that replaces another is read from where that one ended, by
// the stamps of its lines.
//
// While lines come, no log is replaced, and new ones are read beside the others: Postfix may have got a log of its own while Dovecot still
// writes to syslog.
type Auto struct {
	opts  AutoOptions
	lines chan Batch // of all parts

	caughtUp bool // the logs of the start were read to their ends, and a batch said so

	mu     sync.Mutex
	parts  []*autoPart
	marks  map[string][]byte
	latest time.Time // when a line last came
}

// autoPart is one log that is followed.
type autoPart struct {
	found  Found
	in     Input
	caught bool
	cancel context.CancelFunc
	done   chan struct{}
}

// NewAuto returns the input for what was found.
func NewAuto(found Discovered, opts AutoOptions) *Auto {
	opts.Quiet = positive(opts.Quiet, 10*time.Minute)
	opts.First = positive(opts.First, 15*time.Second)
	if opts.Found == nil {
		opts.Found = func(Discovered) {}
	}
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	a := &Auto{opts: opts, lines: make(chan Batch), marks: map[string][]byte{}}
	for id, m := range opts.Marks {
		a.marks[id] = m
		if k, err := decodeMark(m); err == nil {
			a.latest = later(a.latest, k.when())
		}
	}
	for _, f := range found.Inputs {
		a.parts = append(a.parts, a.open(f))
	}
	return a
}

// ID is "found".
func (a *Auto) ID() string { return "found" }

// Inputs returns those that are followed now.
func (a *Auto) Inputs() (list []Input) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.parts {
		list = append(list, p.in)
	}
	return list
}

// Parts returns the status of each.
func (a *Auto) Parts() (list []Status) {
	for _, in := range a.Inputs() {
		list = append(list, in.Status())
	}
	return list
}

// Status is that of all together.
func (a *Auto) Status() Status {
	s := Status{Input: a.ID(), State: Stopped}
	for i, p := range a.Parts() {
		if i == 0 || p.State == Failed || p.State == Reading && s.State == Following {
			s.State = p.State
		}
		s.Lines, s.Lag, s.LastLine = s.Lines+p.Lines, s.Lag+p.Lag, later(s.LastLine, p.LastLine)
	}
	return s
}

// open makes an input. Without a mark of its own it goes on where the others are, so that no line counts twice.
func (a *Auto) open(f Found) *autoPart {
	fo, jo := a.opts.File, a.opts.Journal
	fo.After = a.latest
	if !a.latest.IsZero() {
		jo.Since = min(time.Since(a.latest)+time.Second, time.Hour)
	}
	return &autoPart{found: f, in: f.Open(fo, GlobOptions{Marks: maps.Clone(a.marks), Log: a.opts.Log}, jo), done: make(chan struct{})}
}

// Run implements Input. The batches are those of the logs. One more, without lines, comes when the logs of the start have been
// read to their ends.
func (a *Auto) Run(ctx context.Context, _ []byte, out chan<- Batch) error {
	ctx, stop := context.WithCancel(ctx)
	defer func() {
		stop()
		for _, p := range a.parts {
			<-p.done
		}
	}()
	for _, p := range a.parts {
		a.start(ctx, p)
	}
	pause := a.opts.First
	timer := time.NewTimer(pause)
	defer timer.Stop()
	looked := make(chan Discovered, 1) // lines are read on meanwhile
	var looking sync.WaitGroup
	defer looking.Wait()
	for {
		select {
		case <-ctx.Done():
			return nil
		case b := <-a.lines:
			if !a.pass(ctx, b, out) {
				return nil
			}
		case <-timer.C:
			looking.Add(1)
			go func() {
				defer looking.Done()
				if found, err := Discover(ctx, a.opts.Discover); err == nil { // else ctx has ended
					looked <- found
				}
			}()
		case found := <-looked:
			a.mu.Lock()
			busy := time.Since(a.latest) < pause
			a.mu.Unlock()
			if !a.change(ctx, found, busy, out) {
				return nil
			}
			if pause = min(2*pause, a.opts.Quiet); busy {
				pause = a.opts.Quiet
			}
			timer.Reset(pause)
		}
	}
}

// pass hands a part's batch on. It returns false when ctx is done.
func (a *Auto) pass(ctx context.Context, b Batch, out chan<- Batch) bool {
	if !send(ctx, out, b) {
		return false
	}
	if !a.saw(&b) || a.caughtUp {
		return true
	}
	a.caughtUp = true
	return send(ctx, out, Batch{Input: a.ID(), CaughtUp: true, Read: time.Now()})
}

// saw notes the mark of a batch, and says whether all logs have been read to their ends.
func (a *Auto) saw(b *Batch) (all bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(b.Lines) > 0 {
		a.latest = b.Read
	}
	if b.Mark == nil {
		delete(a.marks, b.Input)
	} else {
		a.marks[b.Input] = b.Mark
	}
	all = true
	for _, p := range a.parts {
		p.caught = p.caught || b.CaughtUp && b.Input == p.in.ID()
		all = all && p.caught
	}
	return all
}

func (a *Auto) start(ctx context.Context, p *autoPart) {
	ctx, p.cancel = context.WithCancel(ctx)
	mark := a.marks[p.in.ID()]
	go func() {
		defer close(p.done)
		if err := p.in.Run(ctx, mark, a.lines); err != nil { // its Status has it too
			a.opts.Log.Warn("a log that was found cannot be followed", "input", p.in.ID(), "error", describe(err))
		}
	}()
}

// change follows the logs that were found in place of the old ones. If those are busy it only adds logs. It returns false when ctx is done.
func (a *Auto) change(ctx context.Context, found Discovered, busy bool, out chan<- Batch) bool {
	same := func(p *autoPart) func(Found) bool {
		return func(f Found) bool {
			return f.File == p.found.File && f.Container == p.found.Container && slices.Equal(f.Units, p.found.Units)
		}
	}
	a.mu.Lock()
	old := a.parts
	a.mu.Unlock()
	var parts []*autoPart
	for _, p := range old {
		if slices.ContainsFunc(found.Inputs, same(p)) {
			parts = append(parts, p)
		}
	}
	if len(parts) == len(found.Inputs) && len(parts) == len(old) || busy && len(parts) < len(old) {
		return true
	}
	for _, p := range old {
		if !slices.Contains(parts, p) && !a.end(ctx, p, out) {
			return false
		}
	}
	for _, f := range found.Inputs {
		if !slices.ContainsFunc(old, func(p *autoPart) bool { return same(p)(f) }) {
			p := a.open(f)
			a.start(ctx, p)
			parts = append(parts, p)
		}
	}
	a.mu.Lock()
	a.parts = parts
	a.mu.Unlock()
	a.opts.Found(found)
	return true
}

// end stops a part. It returns false when ctx is done.
func (a *Auto) end(ctx context.Context, p *autoPart, out chan<- Batch) bool {
	p.cancel()
	for {
		select {
		case b := <-a.lines: // it may be from another part
			if !a.pass(ctx, b, out) {
				return false
			}
		case <-p.done:
			return true
		}
	}
}
