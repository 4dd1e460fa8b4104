package stream

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// An Output collects the lines of one call of Input.Run, delivers them in batches, and reports the input's progress and
// errors. It is not safe for concurrent use. An input uses it like this:
//
//	for each line {
//		if !o.Accepts(line, zone) {
//			o.Deliver(ctx, o.TakeBatch(NotAtEnd), checkpoint) // the read position before line
//			o.ReportProgress(...)
//		}
//		o.Add(line, zone)
//	}
type Output struct {
	InputID     string
	out         chan<- Batch
	Log         *slog.Logger
	Status      *StatusHolder
	suppression suppressionMonitor // watches the lines for notices that syslog has dropped messages

	buf      []byte         // lines of the next batch
	lineEnds []int          // end offset of each line in buf
	zone     *time.Location // time zone of the lines' timestamps; nil means the host's zone

	CaughtUp        bool   // the last batch reached the end of the log
	LastLoggedError string // the most recently logged error

	// Counts that are not yet added to Status.
	deliveredLines     uint64
	TruncatedLines     uint64
	suppressedMessages uint64
}

// NewOutput returns an Output that sends the batches of the input with the given ID to out. log may be nil.
func NewOutput(id string, out chan<- Batch, log *slog.Logger, status *StatusHolder) Output {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	return Output{
		InputID:     id,
		out:         out,
		Log:         log,
		Status:      status,
		suppression: suppressionMonitor{log: log, input: id},
	}
}

// PendingLines returns the number of lines in the next batch.
func (o *Output) PendingLines() int { return len(o.lineEnds) }

// PendingBytes returns the size of the lines in the next batch.
func (o *Output) PendingBytes() int { return len(o.buf) }

// HasRoom reports whether a line of n bytes fits into the batch.
func (o *Output) HasRoom(n int) bool {
	if len(o.lineEnds) == 0 {
		return true
	}
	return len(o.lineEnds) < MaxBatchLines && len(o.buf)+n <= MaxBatchBytes
}

// Accepts reports whether a line in the given time zone may be added to the batch. All lines of a batch must have the
// same time zone.
func (o *Output) Accepts(line []byte, zone *time.Location) bool {
	sameZone := len(o.lineEnds) == 0 || o.zone == zone
	return sameZone && o.HasRoom(len(line))
}

// Add copies a line to the next batch. The caller must have checked that the batch has room; see Accepts.
func (o *Output) Add(line []byte, zone *time.Location) {
	o.zone = zone
	o.buf = append(o.buf, line...)
	o.lineEnds = append(o.lineEnds, len(o.buf))
	o.suppressedMessages += o.suppression.checkLine(record.SkipPRI(line), time.Now())
}

// CountSkipped counts a record for which a record.Decoder has returned an error in place of a line.
func (o *Output) CountSkipped(err error) {
	switch err {
	case record.ErrDamaged:
		o.Status.Update(func(s *Status) { s.Truncated++ })
	case record.ErrUntrusted:
		o.Status.Update(func(s *Status) { s.Untrusted++ })
	case record.ErrForgeable:
		o.Status.Update(func(s *Status) { s.LoginIgnoredAt = time.Now() })
	}
}

// These constants name the argument of TakeBatch, and of the inputs' methods that call it.
const (
	AtEnd    = true  // the end of the log was reached
	NotAtEnd = false // more lines may follow at once
)

// TakeBatch returns the collected lines and starts a new batch. atEnd indicates that the end of the log was reached.
func (o *Output) TakeBatch(atEnd bool) Batch {
	b := Batch{Input: o.InputID, CaughtUp: atEnd, ReadTime: time.Now()}
	if o.zone != nil {
		b.ReadTime = b.ReadTime.In(o.zone)
	}

	b.Lines = slices.Grow(b.Lines, len(o.lineEnds))
	start := 0
	for _, lineEnd := range o.lineEnds {
		b.Lines = append(b.Lines, o.buf[start:lineEnd:lineEnd])
		start = lineEnd
	}

	o.buf = nil // the receiver of the batch now owns the memory
	o.lineEnds = o.lineEnds[:0]
	return b
}

// HasNews reports whether b has lines, or is the first batch to reach the end of the log.
func (o *Output) HasNews(b *Batch) bool {
	justCaughtUp := b.CaughtUp && !o.CaughtUp
	return len(b.Lines) > 0 || justCaughtUp
}

// Deliver sends b with the checkpoint that covers its lines. It fails only if ctx is done.
func (o *Output) Deliver(ctx context.Context, b Batch, c Checkpoint) error {
	b.Checkpoint = c.Encode()
	if !Send(ctx, o.out, b) {
		return ctx.Err()
	}

	o.CaughtUp = b.CaughtUp
	o.deliveredLines += uint64(len(b.Lines))
	return nil
}

// DeliverLive sends the collected lines of an input that cannot be reread, if there is anything new. It fails only if
// ctx is done.
func (o *Output) DeliverLive(ctx context.Context, atEnd bool) error {
	b := o.TakeBatch(atEnd)
	if !o.HasNews(&b) {
		return nil
	}
	return o.Deliver(ctx, b, Checkpoint{Time: b.ReadTime.UnixMicro()})
}

// ReportProgress adds the pending counts to Status, and applies update in the same step.
func (o *Output) ReportProgress(update func(*Status)) {
	o.Status.Update(func(s *Status) {
		s.Lines += o.deliveredLines
		s.Truncated += o.TruncatedLines
		s.Suppressed += o.suppressedMessages
		s.SuppressionHint = o.suppression.remedy
		if o.suppressedMessages > 0 {
			s.SuppressedAt = time.Now()
		}
		if o.deliveredLines > 0 {
			s.LastLineAt = time.Now()
		}
		update(s)
	})

	o.deliveredLines = 0
	o.TruncatedLines = 0
	o.suppressedMessages = 0
}

// ReportFailure shows err and detail in Status. It logs message unless err repeats the previous error.
func (o *Output) ReportFailure(message, detail string, err error) {
	text := hint.Text(err)
	if text != o.LastLoggedError {
		o.Log.Warn(message, "input", o.InputID, "error", err, "hint", hint.Of(err))
		o.LastLoggedError = text
	}

	o.Status.Update(func(s *Status) {
		s.State = Failed
		s.Detail = detail
		s.LastError = text
	})
}

// ReportRecovery logs that the input is read again, if a failure was logged before.
func (o *Output) ReportRecovery() {
	if o.LastLoggedError != "" {
		o.Log.Info("following", "input", o.InputID)
		o.LastLoggedError = ""
	}
}

// ReportStop sets the state to Stopped, unless the input has failed or ended.
func (o *Output) ReportStop() {
	o.Status.Update(func(s *Status) {
		if s.State != Failed && s.State != Ended {
			s.State = Stopped
			s.Detail = ""
		}
	})
}
