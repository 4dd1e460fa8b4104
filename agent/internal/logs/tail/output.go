package tail

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// An output collects the lines of one call of Input.Run, delivers them in batches, and reports the input's progress and
// errors.
type output struct {
	id          string
	out         chan<- Batch
	log         *slog.Logger
	status      *statusHolder
	suppression suppressionMonitor

	buf      []byte         // lines of the next batch
	lineEnds []int          // end offset of each line in buf
	zone     *time.Location // time zone of the lines' timestamps; nil means the host's zone

	caughtUp        bool   // the last batch reached the end of the log
	lastLoggedError string // the most recently logged error

	// Counts that are not yet added to Status.
	deliveredLines, truncatedLines, suppressedMessages uint64
}

func newOutput(id string, out chan<- Batch, log *slog.Logger, status *statusHolder) output {
	return output{id: id, out: out, log: log, status: status, suppression: suppressionMonitor{log: log, input: id}}
}

// hasRoom reports whether a line of n bytes fits into the batch.
func (o *output) hasRoom(n int) bool {
	return len(o.lineEnds) < maxBatchLines && (len(o.lineEnds) == 0 || len(o.buf)+n <= maxBatchBytes)
}

// accepts reports whether a line in the given time zone may be added to the batch. All lines of a batch must have the
// same time zone.
func (o *output) accepts(line []byte, zone *time.Location) bool {
	return o.hasRoom(len(line)) && (len(o.lineEnds) == 0 || o.zone == zone)
}

func (o *output) add(line []byte, zone *time.Location) {
	o.zone = zone
	o.buf = append(o.buf, line...)
	o.lineEnds = append(o.lineEnds, len(o.buf))
	o.suppressedMessages += o.suppression.checkLine(record.SkipPRI(line), time.Now())
}

// countSkipped counts a record for which a record.Decoder has returned an error in place of a line.
func (o *output) countSkipped(err error) {
	switch err {
	case record.ErrDamaged:
		o.status.update(func(s *Status) { s.Truncated++ })
	case record.ErrUntrusted:
		o.status.update(func(s *Status) { s.Untrusted++ })
	case record.ErrForgeable:
		o.status.update(func(s *Status) { s.LoginIgnoredAt = time.Now() })
	}
}

// takeBatch returns the collected lines and starts a new batch. end indicates that the end of the log was reached.
func (o *output) takeBatch(end bool) Batch {
	b := Batch{Input: o.id, CaughtUp: end, ReadTime: time.Now()}
	if o.zone != nil {
		b.ReadTime = b.ReadTime.In(o.zone)
	}
	b.Lines = slices.Grow(b.Lines, len(o.lineEnds))
	start := 0
	for _, end := range o.lineEnds {
		b.Lines = append(b.Lines, o.buf[start:end:end])
		start = end
	}
	o.buf = nil
	o.lineEnds = o.lineEnds[:0]
	return b
}

// hasNews reports whether b has lines, or is the first batch to reach the end of the log.
func (o *output) hasNews(b *Batch) bool { return len(b.Lines) > 0 || b.CaughtUp && !o.caughtUp }

// deliver sends b with the checkpoint that covers its lines. It fails only if ctx is done.
func (o *output) deliver(ctx context.Context, b Batch, m checkpoint) error {
	b.Checkpoint = m.encode()
	if !send(ctx, o.out, b) {
		return ctx.Err()
	}
	o.caughtUp = b.CaughtUp
	o.deliveredLines += uint64(len(b.Lines))
	return nil
}

// reportProgress adds the pending counts to Status, and applies update in the same step.
func (o *output) reportProgress(update func(*Status)) {
	o.status.update(func(s *Status) {
		s.Lines += o.deliveredLines
		s.Truncated += o.truncatedLines
		s.Suppressed += o.suppressedMessages
		if o.deliveredLines > 0 {
			s.LastLineAt = time.Now()
		}
		update(s)
	})
	o.deliveredLines = 0
	o.truncatedLines = 0
	o.suppressedMessages = 0
}

// reportFailure shows err and detail in Status. It logs message unless err repeats the previous error.
func (o *output) reportFailure(message, detail string, err error) {
	text := hint.Text(err)
	if text != o.lastLoggedError {
		o.log.Warn(message, "input", o.id, "error", err, "hint", hint.Of(err))
		o.lastLoggedError = text
	}
	o.status.update(func(s *Status) {
		s.State = Failed
		s.Detail = detail
		s.LastError = text
	})
}

// reportRecovery logs that the input is read again, if a failure was logged before.
func (o *output) reportRecovery() {
	if o.lastLoggedError != "" {
		o.log.Info("following", "input", o.id)
		o.lastLoggedError = ""
	}
}

// reportStop sets the state to Stopped, unless the input has failed or ended.
func (o *output) reportStop() {
	o.status.update(func(s *Status) {
		if s.State != Failed && s.State != Ended {
			s.State = Stopped
			s.Detail = ""
		}
	})
}
