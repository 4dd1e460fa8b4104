package discover

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// AutoOptions configures an Auto input. Zero values select the defaults.
type AutoOptions struct {
	Discover    Options
	File        tail.FileOptions
	Journal     journal.Options
	Checkpoints map[string][]byte // saved read positions by input ID; may include unrelated inputs

	// RescanInterval is the interval between searches for logs. The default is 10 min.
	RescanInterval time.Duration

	// InitialRescanInterval is the delay before the search for logs is first repeated. Each further delay doubles, up
	// to RescanInterval. The default is 15 s.
	InitialRescanInterval time.Duration

	OnChange func(Result) // called when the set of followed logs changes
	Log      *slog.Logger // logger; default: discard
}

// Auto is the input that is used if the config names no logs. It follows the logs that Logs finds, and forwards their
// batches of lines. It repeats the discovery periodically, because the agent may have started before Docker or the mail
// server, syslog may have been removed, or a log may have moved. A log that replaces another is read from the timestamp
// at which the old one ended.
//
// A log that is no longer found is kept while it has new lines, unless another log continues it. A quiet one is kept
// until its mail server has another log, or all logs are quiet. See auto_update.go.
type Auto struct {
	opts    AutoOptions
	batches chan stream.Batch // receives the batches of all followed logs

	// Only the goroutine that executes Run uses these fields.
	caughtUp    bool              // the initial logs were read to the end and a CaughtUp batch was sent
	checkpoints map[string][]byte // latest checkpoint by input ID, in case a log is followed again later
	lastLineAt  time.Time         // time at which the last line arrived

	// Only that goroutine changes followed, so it may read the field without the lock.
	mu       sync.Mutex
	followed []*autoFollowedLog
}

// autoFollowedLog is one log that an Auto input follows.
type autoFollowedLog struct {
	log        Log
	input      stream.Input
	caughtUp   bool               // the end of the log has been reached at least once
	lastLineAt time.Time          // time at which its last line arrived, or from which it is read
	cancel     context.CancelFunc // stops input.Run
	done       chan struct{}      // closed when input.Run has returned
}

// follows reports whether f follows the given log.
func (f *autoFollowedLog) follows(log Log) bool {
	isSameJournal := slices.Equal(log.Units, f.log.Units) && slices.Equal(log.Copies, f.log.Copies)
	return log.File == f.log.File && log.Container == f.log.Container && isSameJournal
}

// NewAuto returns an input that starts by following the logs in found.
func NewAuto(found Result, opts AutoOptions) *Auto {
	opts.RescanInterval = cmp.Or(opts.RescanInterval, 10*time.Minute)
	opts.InitialRescanInterval = cmp.Or(opts.InitialRescanInterval, 15*time.Second)
	if opts.OnChange == nil {
		opts.OnChange = func(Result) {}
	}
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))

	a := &Auto{opts: opts, batches: make(chan stream.Batch), checkpoints: map[string][]byte{}}
	// The newest checkpoint shows up to which time the previous run has read.
	for id, data := range opts.Checkpoints {
		a.checkpoints[id] = data
		if checkpoint, err := stream.DecodeCheckpoint(data); err == nil {
			a.lastLineAt = stream.Later(a.lastLineAt, checkpoint.Timestamp())
		}
	}
	for _, log := range found.Inputs {
		a.followed = append(a.followed, a.newFollowedLog(log, a.lastLineAt))
	}
	return a
}

// ID returns the string "found", which is the input ID of every Auto.
func (a *Auto) ID() string { return "found" }

// Inputs returns the inputs that are currently followed.
func (a *Auto) Inputs() (list []stream.Input) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, f := range a.followed {
		list = append(list, f.input)
	}
	return list
}

// Parts returns the status of each followed log.
func (a *Auto) Parts() (list []stream.Status) {
	for _, in := range a.Inputs() {
		list = append(list, in.Status())
	}
	return list
}

// Status returns the combined status of all followed logs.
func (a *Auto) Status() stream.Status {
	s := stream.Status{Input: a.ID(), State: stream.Stopped}
	for i, part := range a.Parts() {
		if i == 0 {
			s.State = part.State
		}
		s.Merge(part)
	}
	return s
}

// newFollowedLog creates the input for a discovered log. If the log has no checkpoint, it is read from the time start,
// so that no line is counted twice.
func (a *Auto) newFollowedLog(log Log, start time.Time) *autoFollowedLog {
	if a.hasOutdatedCheckpoint(log) {
		delete(a.checkpoints, log.Name())
	}

	fileOpts := a.opts.File
	fileOpts.SkipBefore = start
	globOpts := tail.GlobOptions{Checkpoints: maps.Clone(a.checkpoints)}
	journalOpts := a.opts.Journal
	if !start.IsZero() {
		elapsed := time.Since(start) + time.Second
		journalOpts.Since = min(max(0, elapsed), time.Hour) // 0 selects the default
	}

	input := log.Open(fileOpts, globOpts, journalOpts)
	return &autoFollowedLog{log: log, input: input, lastLineAt: start, done: make(chan struct{})}
}

// Run implements stream.Input. It forwards the batches of all followed logs, and sends one extra batch without lines
// once the initial logs have been read to the end.
func (a *Auto) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	ctx, stop := context.WithCancel(ctx)
	defer func() {
		stop()
		for _, f := range a.followed {
			<-f.done
		}
	}()

	for _, f := range a.followed {
		a.startFollowing(ctx, f)
	}
	if !a.deleteReplacedCheckpoints(ctx, out) {
		return nil
	}

	wasWaiting := false // the last search found a log that could not be followed yet
	pause := a.opts.InitialRescanInterval
	timer := time.NewTimer(pause)
	defer timer.Stop()

	results := make(chan Result, 1) // discovery runs in the background while reading continues
	var discovering sync.WaitGroup
	defer discovering.Wait()

	for {
		select {
		case <-ctx.Done():
			return nil
		case b := <-a.batches:
			if !a.forward(ctx, b, out) {
				return nil
			}
		case <-timer.C:
			opts := a.opts.Discover
			for _, f := range a.followed {
				opts.followed = append(opts.followed, f.log)
			}
			discovering.Go(func() {
				if found, err := Logs(ctx, opts); err == nil { // Logs fails only if ctx is done
					results <- found
				}
			})
		case found := <-results:
			busySince := time.Now().Add(-pause)
			isWaiting := a.updateFollowedLogs(ctx, found, busySince)
			if !a.deleteReplacedCheckpoints(ctx, out) {
				return nil
			}

			// Search less and less often. If lines are arriving, go straight to the longest interval.
			switch {
			case isWaiting && !wasWaiting:
				pause = a.opts.InitialRescanInterval
			case a.lastLineAt.After(busySince):
				pause = a.opts.RescanInterval
			default:
				pause = min(2*pause, a.opts.RescanInterval)
			}
			wasWaiting = isWaiting
			timer.Reset(pause)
		}
	}
}

// forward sends the batch of a followed log to out. It returns false when ctx is done.
func (a *Auto) forward(ctx context.Context, b stream.Batch, out chan<- stream.Batch) bool {
	if !stream.Send(ctx, out, b) {
		return false
	}
	a.recordBatch(&b)

	// Report once that all logs have been read to the end.
	isBehind := func(f *autoFollowedLog) bool {
		return !f.caughtUp && (!f.log.mayBeMissing || matchesAnyFile(f.log.File))
	}
	if a.caughtUp || slices.ContainsFunc(a.followed, isBehind) {
		return true
	}
	a.caughtUp = true
	return stream.Send(ctx, out, stream.Batch{Input: a.ID(), CaughtUp: true, ReadTime: time.Now()})
}

// recordBatch records how far the log of b has been read.
func (a *Auto) recordBatch(b *stream.Batch) {
	if len(b.Lines) > 0 {
		a.lastLineAt = b.ReadTime
	}
	if b.Checkpoint == nil {
		delete(a.checkpoints, b.Input)
	} else {
		a.checkpoints[b.Input] = b.Checkpoint
	}

	for _, f := range a.followed {
		if b.CaughtUp && b.Input == f.input.ID() {
			f.caughtUp = true
		}
		if len(b.Lines) > 0 && cmp.Or(b.Parent, b.Input) == f.input.ID() {
			f.lastLineAt = b.ReadTime
		}
	}
}

// startFollowing runs the input of f in the background, from its latest checkpoint.
func (a *Auto) startFollowing(ctx context.Context, f *autoFollowedLog) {
	ctx, f.cancel = context.WithCancel(ctx)
	checkpointData := a.checkpoints[f.input.ID()]
	go func() {
		defer close(f.done)
		if err := f.input.Run(ctx, checkpointData, a.batches); err != nil { // the input's Status also reports the error
			a.opts.Log.Warn("cannot follow discovered log", "input", f.input.ID(), "error", hint.Text(err))
		}
	}()
}
