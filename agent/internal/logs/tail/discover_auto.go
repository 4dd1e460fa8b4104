package tail

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// AutoOptions configures an AutoDiscovery input. Zero values select the defaults.
type AutoOptions struct {
	Discover    DiscoverOptions
	File        FileOptions
	Journal     JournalOptions
	Checkpoints map[string][]byte // saved read positions by input ID; may include unrelated inputs
	// RescanInterval is the interval between searches for logs. A followed log is replaced by a newly found one only if
	// no lines arrived during the interval. The default is 10 min.
	RescanInterval time.Duration
	// InitialRescanInterval is the delay before the search for logs is first repeated. Each further delay doubles, up
	// to RescanInterval. The default is 15 s.
	InitialRescanInterval time.Duration
	OnChange              func(Discovered) // called when the set of followed logs changes
	Log                   *slog.Logger     // logger; default: discard
}

// AutoDiscovery follows the logs that Discover finds and repeats the discovery periodically, because the agent may have
// started before Docker or the mail server, syslog may have been removed, or a log may have moved. A log that replaces
// another is read from the timestamp at which the old one ended.
//
// While lines are arriving, logs are added but never replaced. For example, Postfix may have been given its own log
// file while Dovecot still logs to syslog.
type AutoDiscovery struct {
	opts    AutoOptions
	batches chan Batch // receives the batches of all followed logs

	caughtUp bool // the initial logs were read to the end and a CaughtUp batch was sent

	mu          sync.Mutex
	followed    []*autoFollowedLog
	checkpoints map[string][]byte
	lastLineAt  time.Time // time at which the last line arrived
}

// autoFollowedLog is one log that an AutoDiscovery input follows.
type autoFollowedLog struct {
	log      DiscoveredLog
	input    Input
	caughtUp bool
	cancel   context.CancelFunc
	done     chan struct{}
}

// NewAutoDiscovery returns an input that starts by following the logs in found.
func NewAutoDiscovery(found Discovered, opts AutoOptions) *AutoDiscovery {
	opts.RescanInterval = positiveOr(opts.RescanInterval, 10*time.Minute)
	opts.InitialRescanInterval = positiveOr(opts.InitialRescanInterval, 15*time.Second)
	if opts.OnChange == nil {
		opts.OnChange = func(Discovered) {}
	}
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	a := &AutoDiscovery{opts: opts, batches: make(chan Batch), checkpoints: map[string][]byte{}}
	for id, m := range opts.Checkpoints {
		a.checkpoints[id] = m
		if k, err := decodeCheckpoint(m); err == nil {
			a.lastLineAt = laterTime(a.lastLineAt, k.timestamp())
		}
	}
	for _, f := range found.Inputs {
		a.followed = append(a.followed, a.newFollowedLog(f))
	}
	return a
}

// ID returns the string "found", which is the input ID of every AutoDiscovery.
func (a *AutoDiscovery) ID() string { return "found" }

// Inputs returns the inputs that are currently followed.
func (a *AutoDiscovery) Inputs() (list []Input) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.followed {
		list = append(list, p.input)
	}
	return list
}

// Parts returns the status of each followed log.
func (a *AutoDiscovery) Parts() (list []Status) {
	for _, in := range a.Inputs() {
		list = append(list, in.Status())
	}
	return list
}

// Status returns the combined status of all followed logs.
func (a *AutoDiscovery) Status() Status {
	s := Status{Input: a.ID(), State: Stopped}
	for i, p := range a.Parts() {
		if i == 0 || p.State == Failed || p.State == Reading && s.State == Following {
			s.State = p.State
		}
		s.Lines, s.Lag, s.LastLineAt = s.Lines+p.Lines, s.Lag+p.Lag, laterTime(s.LastLineAt, p.LastLineAt)
	}
	return s
}

// newFollowedLog creates the input for a discovered log. If the log has no checkpoint, it starts at the time that the
// other logs have reached, so that no line is counted twice.
func (a *AutoDiscovery) newFollowedLog(f DiscoveredLog) *autoFollowedLog {
	fo := a.opts.File
	jo := a.opts.Journal
	fo.SkipBefore = a.lastLineAt
	if !a.lastLineAt.IsZero() {
		jo.Since = min(time.Since(a.lastLineAt)+time.Second, time.Hour)
	}
	return &autoFollowedLog{
		log:   f,
		input: f.Open(fo, GlobOptions{Checkpoints: maps.Clone(a.checkpoints), Log: a.opts.Log}, jo),
		done:  make(chan struct{}),
	}
}

// Run implements Input. It forwards the batches of all followed logs, and sends one extra batch without lines once the
// initial logs have been read to the end.
func (a *AutoDiscovery) Run(ctx context.Context, _ []byte, out chan<- Batch) error {
	ctx, stop := context.WithCancel(ctx)
	defer func() {
		stop()
		for _, p := range a.followed {
			<-p.done
		}
	}()
	for _, p := range a.followed {
		a.startFollowing(ctx, p)
	}
	pause := a.opts.InitialRescanInterval
	timer := time.NewTimer(pause)
	defer timer.Stop()
	results := make(chan Discovered, 1) // discovery runs in the background while reading continues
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
			discovering.Go(func() {
				if found, err := Discover(ctx, a.opts.Discover); err == nil { // Discover fails only if ctx is done
					results <- found
				}
			})
		case found := <-results:
			a.mu.Lock()
			busy := time.Since(a.lastLineAt) < pause
			a.mu.Unlock()
			if !a.updateFollowedLogs(ctx, found, busy, out) {
				return nil
			}
			pause = min(2*pause, a.opts.RescanInterval)
			if busy {
				pause = a.opts.RescanInterval
			}
			timer.Reset(pause)
		}
	}
}

// forward sends the batch of a followed log to out. It returns false when ctx is done.
func (a *AutoDiscovery) forward(ctx context.Context, b Batch, out chan<- Batch) bool {
	if !send(ctx, out, b) {
		return false
	}
	if !a.recordBatch(&b) || a.caughtUp {
		return true
	}
	a.caughtUp = true
	return send(ctx, out, Batch{Input: a.ID(), CaughtUp: true, ReadTime: time.Now()})
}

// recordBatch stores the checkpoint of b and reports whether all logs have been read to the end.
func (a *AutoDiscovery) recordBatch(b *Batch) (all bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(b.Lines) > 0 {
		a.lastLineAt = b.ReadTime
	}
	if b.Checkpoint == nil {
		delete(a.checkpoints, b.Input)
	} else {
		a.checkpoints[b.Input] = b.Checkpoint
	}
	all = true
	for _, p := range a.followed {
		p.caughtUp = p.caughtUp || b.CaughtUp && b.Input == p.input.ID()
		all = all && p.caughtUp
	}
	return all
}

func (a *AutoDiscovery) startFollowing(ctx context.Context, p *autoFollowedLog) {
	ctx, p.cancel = context.WithCancel(ctx)
	checkpointData := a.checkpoints[p.input.ID()]
	go func() {
		defer close(p.done)
		if err := p.input.Run(ctx, checkpointData, a.batches); err != nil { // the input's Status also reports the error
			a.opts.Log.Warn("cannot follow discovered log", "input", p.input.ID(), "error", hint.Text(err))
		}
	}()
}

// updateFollowedLogs replaces the followed logs with the newly discovered ones. If busy is set because lines are
// arriving, it never removes a log. It returns false when ctx is done.
func (a *AutoDiscovery) updateFollowedLogs(ctx context.Context, found Discovered, busy bool, out chan<- Batch) bool {
	same := func(p *autoFollowedLog) func(DiscoveredLog) bool {
		return func(f DiscoveredLog) bool {
			return f.File == p.log.File && f.Container == p.log.Container && slices.Equal(f.Units, p.log.Units)
		}
	}
	a.mu.Lock()
	old := a.followed
	a.mu.Unlock()
	var parts []*autoFollowedLog
	for _, p := range old {
		if slices.ContainsFunc(found.Inputs, same(p)) {
			parts = append(parts, p)
		}
	}
	if len(parts) == len(found.Inputs) && len(parts) == len(old) || busy && len(parts) < len(old) {
		return true
	}
	for _, p := range old {
		if !slices.Contains(parts, p) && !a.stopFollowing(ctx, p, out) {
			return false
		}
	}
	for _, f := range found.Inputs {
		if !slices.ContainsFunc(old, func(p *autoFollowedLog) bool { return same(p)(f) }) {
			p := a.newFollowedLog(f)
			a.startFollowing(ctx, p)
			parts = append(parts, p)
		}
	}
	a.mu.Lock()
	a.followed = parts
	a.mu.Unlock()
	a.opts.OnChange(found)
	return true
}

// stopFollowing stops following a log and waits for its goroutine. It returns false when ctx is done.
func (a *AutoDiscovery) stopFollowing(ctx context.Context, p *autoFollowedLog, out chan<- Batch) bool {
	p.cancel()
	for {
		select {
		case b := <-a.batches: // the batch may belong to another log, so it must not be dropped
			if !a.forward(ctx, b, out) {
				return false
			}
		case <-p.done:
			return true
		}
	}
}
