// Package pace decides when a log input is read: at once if it has been quiet, and at intervals if it is busy.
//
// A Pacer limits the rate of reads. FDWatch and Pipe apply it to sockets and pipes. Hub and DirWatch apply it to log
// files, whose changes they learn from inotify or by polling.
package pace

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
)

// These constants limit how often an input is read. Waking the agent for a batch takes as much CPU time as processing
// dozens of lines.
const (
	// BatchInterval is the time between reads of an input that is always busy, and thus the longest delay of a line.
	BatchInterval = 50 * time.Millisecond
	// After a quieter period, up to burstReads reads are only burstInterval apart, so that the start of an attack is
	// not delayed.
	burstReads    = 60
	burstInterval = 2 * time.Millisecond
)

// A Readiness reports when an input has something to read.
type Readiness interface {
	// IsReadable reports whether a read would not block.
	IsReadable() bool
	// WaitReadable returns false if the deadline passes first or the input is stopped. A zero deadline never passes.
	WaitReadable(deadline time.Time) bool
}

// A Pacer decides when an input is read. The reader calls Wait, reads, and then calls RecordRead.
//
// It is a token bucket that gains one read per BatchInterval and holds up to burstReads. When a quiet log becomes busy,
// about 60 reads are therefore 2 ms apart, and the later ones 50 ms.
type Pacer struct {
	input Readiness

	credit   time.Duration // content of the bucket; a read costs BatchInterval
	lastRead time.Time
	nextRead time.Time // earliest time of the next read
	busy     bool      // the input last became readable before nextRead
}

// New returns a Pacer for an input that has been quiet.
func New(input Readiness) *Pacer {
	return &Pacer{input: input, credit: burstReads * BatchInterval, lastRead: time.Now()}
}

// Wait blocks until the input is readable and may be read. It returns false if ctx is done or the deadline passes.
func (p *Pacer) Wait(ctx context.Context, deadline time.Time) bool {
	// A busy input is not watched during the pause, because that would take a second wake-up for each batch.
	if p.busy {
		if !task.Sleep(ctx, time.Until(p.nextRead)) {
			return false
		}
		if p.input.IsReadable() {
			return true
		}
	}

	ready := p.input.WaitReadable(deadline)
	p.busy = ready && time.Now().Before(p.nextRead)
	return ready && task.Sleep(ctx, time.Until(p.nextRead))
}

// RecordRead schedules the next read. fill is the fraction of the input's buffer that was in use, or 0 if the input has
// no such limit. The pause is shortened to fill about a third of the buffer, because a full one blocks the writer.
func (p *Pacer) RecordRead(fill float64) {
	now := time.Now()
	elapsed := now.Sub(p.lastRead)
	p.lastRead = now

	// Refill the bucket and take this read from it. If too little is left for another one, wait for the next interval.
	refilled := min(p.credit+elapsed, burstReads*BatchInterval)
	p.credit = max(0, refilled-BatchInterval)
	p.nextRead = now.Add(burstInterval)
	if p.credit < BatchInterval {
		p.nextRead = task.TickAfter(now, BatchInterval)
	}

	// Read earlier if the input's buffer would fill up during the pause.
	switch {
	case fill >= 1: // the writer was blocked, so its rate is unknown
		p.nextRead = now
	case fill > 0 && elapsed < BatchInterval*2:
		toFillThird := time.Duration(float64(elapsed) / fill / 3)
		if limit := now.Add(toFillThird); limit.Before(p.nextRead) {
			p.nextRead = limit
		}
	}
}
