package pipeline

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

const (
	maxDeferredBytes = 8 << 20         // size of the recent lines that may wait for old ones
	oldLinesTimeout  = 3 * time.Second // limits the wait for an input that is missing or has failed
)

// A pastLogsSignal tells other goroutines when the first start has ended.
type pastLogsSignal struct {
	read chan struct{} // closed when the old lines of all logs have been processed
	once sync.Once
}

// MarkPastLogsRead makes AwaitPastLogs succeed from now on. Run calls it at the end of the first start.
func (p *Pipeline) MarkPastLogsRead() { p.pastLogs.once.Do(func() { close(p.pastLogs.read) }) }

// AwaitPastLogs returns an error if the first start is still reading the old lines of the logs, so that the site's
// senders and users may not be known yet. It first waits a few seconds, which suffices for small or missing logs.
func (p *Pipeline) AwaitPastLogs() error {
	select {
	case <-p.pastLogs.read:
		return nil
	case <-time.After(oldLinesTimeout + 2*time.Second):
		return hint.New("repeat the command in a minute; nothing was changed",
			"the agent is still reading the past logs, so it does not know your senders and users yet")
	}
}

// backfillCurrent is the second part of the first start. It processes batches until all inputs have delivered their old
// lines. Recent lines wait until then, because another log may show that their client is legitimate.
func (p *Pipeline) backfillCurrent(ctx context.Context, lines <-chan stream.Batch, probe <-chan struct{}) {
	var deferred []stream.Batch
	deferredBytes := 0

	// release processes the deferred batches of one log, or of all.
	const allLogs = ""
	release := func(input string) {
		deferred = slices.DeleteFunc(deferred, func(b stream.Batch) bool {
			isDue := input == allLogs || b.Input == input
			if isDue {
				p.processBacklog(ctx, &b)
			}
			return isDue
		})
	}
	defer func() {
		release(allLogs)
		if ctx.Err() == nil {
			p.MarkPastLogsRead()
		}
	}()

	caughtUp := map[string]bool{} // by input ID
	isBehind := func(in stream.Input) bool { return !caughtUp[in.ID()] }
	isReading := func(in stream.Input) bool { return isBehind(in) && in.Status().State == stream.Reading }
	start := time.Now()
	hasTimedOut := false
	timeout := time.NewTimer(oldLinesTimeout)
	for slices.ContainsFunc(p.opts.Inputs.All, isBehind) && !hasTimedOut && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-probe:
		case <-timeout.C:
			isSlow := time.Since(start) < backfillTarget && slices.ContainsFunc(p.opts.Inputs.All, isReading)
			wasSuspended := len(lines) > 0
			hasTimedOut = !isSlow && !wasSuspended
			timeout.Reset(oldLinesTimeout)
		case b := <-lines:
			isLive := caughtUp[b.Input] // even if a wrong clock makes its lines look old
			caughtUp[b.Input] = isLive || b.CaughtUp

			if !isLive && p.driver.clock().IsStale(p.endTime(&b)) {
				release(b.Input) // the batches of one log must stay in order
				p.processBacklog(ctx, &b)
				timeout.Reset(oldLinesTimeout)
				continue
			}

			deferred = append(deferred, b)
			for _, line := range b.Lines {
				deferredBytes += len(line)
			}
			if deferredBytes > maxDeferredBytes {
				release(allLogs)
				deferredBytes = 0
			}
		}
	}

	if ctx.Err() == nil {
		p.opts.State.Put(backfillKey, []byte{backfillFinished})
	}
}

// processBacklog processes a batch at the first start. If the budget leaves it out, only its checkpoint is saved.
func (p *Pipeline) processBacklog(ctx context.Context, b *stream.Batch) {
	end := p.endTime(b)
	if p.driver.clock().IsStale(end) && end.Before(p.skipBefore(b.Input, end)) {
		b.Lines = nil
	}

	p.opts.Floods.ObserveLines(len(b.Lines))
	p.Process(b)
	p.limitUnsaved(ctx)
}

// endTime returns the latest timestamp in a batch, or the zero time.
func (p *Pipeline) endTime(b *stream.Batch) (end time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, line := range b.Lines {
		if t, ok := p.parser.Timestamp(line, b.ReadTime); ok && t.After(end) {
			end = t
		}
	}
	return end
}
