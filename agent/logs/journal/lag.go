package journal

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

const lagCheckInterval = 40 * time.Second

// watchLag updates Status.Delay until ctx is done.
func (r *reader) watchLag(ctx context.Context) {
	for task.Sleep(ctx, lagCheckInterval) {
		delay := r.journal.delayAt(ctx, r.delivered.Load().(stream.Checkpoint))
		r.Status.Update(func(s *stream.Status) { s.Delay = delay })
	}
}

// delayAt returns the age of the first record after a checkpoint, or 0 if there is none. It runs a second journalctl,
// because the reader cannot tell a stalled one from an idle journal.
func (j *Input) delayAt(ctx context.Context, checkpoint stream.Checkpoint) time.Duration {
	now := time.Now()
	next := firstTimeAfter(ctx, j.commandLine(startOption(checkpoint)), checkpoint.Timestamp())
	return max(0, now.Sub(next))
}
