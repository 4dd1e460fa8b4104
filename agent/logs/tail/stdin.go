package tail

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// StdinOptions configures a Stdin input. Zero values select the defaults.
type StdinOptions struct {
	File           *os.File             // file to read; default os.Stdin
	ParseTimestamp stream.TimestampFunc // parses timestamps to detect the log's time zone; optional
	Log            *slog.Logger         // logger; default: discard
}

// Stdin reads lines from standard input, which must be a pipe, a socket or a terminal. Such input cannot be reread, so
// uncommitted lines are lost if the agent is killed. A regular file is rejected, because its lines would be counted
// again after every restart.
type Stdin struct {
	opts   StdinOptions
	status stream.StatusHolder
}

// NewStdin returns an input for standard input. Create only one, because two would compete for the lines.
func NewStdin(opts StdinOptions) *Stdin {
	opts.File = cmp.Or(opts.File, os.Stdin)
	s := &Stdin{opts: opts}
	s.status.Init(s.ID())
	return s
}

// ID returns "stdin".
func (s *Stdin) ID() string { return "stdin" }

// Status returns the state and the counters of the input. It is safe to call from any goroutine.
func (s *Stdin) Status() stream.Status {
	st := s.status.Get()
	if st.State == stream.Following || st.State == stream.Reading {
		// The bytes that wait in the pipe count as lag.
		if n, err := unix.IoctlGetInt(int(s.opts.File.Fd()), unix.TIOCINQ); err == nil {
			st.Lag += int64(n)
		}
	}
	return st
}

// Run implements stream.Input. At the end of the input it delivers the last line, even if incomplete, and returns nil.
func (s *Stdin) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	fi, err := s.opts.File.Stat()
	if err == nil && fi.Mode().IsRegular() {
		err = hint.New("set logs: [{file: PATH}] in the config to follow the file, "+
			"or run `mxshield-agent replay` to analyze it", "standard input is a regular file, not a pipe")
	}
	if err != nil {
		return s.status.Fail(err)
	}

	r := &stdinReader{
		Output:         stream.NewOutput(s.ID(), out, s.opts.Log, &s.status),
		zones:          record.NewZoneDetector(s.opts.ParseTimestamp, nil),
		parseTimestamp: s.opts.ParseTimestamp,
	}
	defer r.ReportStop()

	fd := int(s.opts.File.Fd())
	watch, err := pace.WatchFD(ctx, fd)
	if err != nil {
		return fmt.Errorf("cannot read standard input: %w", err)
	}
	defer watch.Close()
	return r.read(ctx, fd, pace.New(watch))
}

// stdinIdleDelay is the time without input after which the writer is assumed to have sent its old lines.
const stdinIdleDelay = 5 * time.Millisecond

// read delivers the lines from fd until ctx is done or the input ends.
//
// A writer such as `tail -F` first sends old lines as fast as it can, and then new ones as they are logged. A pipe has
// no end that would show the difference, so the input counts as caught up once the writer pauses.
func (r *stdinReader) read(ctx context.Context, fd int, readPacer *pace.Pacer) error {
	buf := make([]byte, pace.PipeCapacity)
	var emptyAt time.Time // last time that the input was empty; data read later was written after it

	deadline := time.Now().Add(20 * stdinIdleDelay) // the writer needs extra time to start
	for ctx.Err() == nil {
		start := time.Now()
		if readPacer.Wait(ctx, deadline) {
			// A writer that still sends old lines would have filled the pipe during such a pause.
			paused := time.Since(start) >= pace.BatchInterval/2
			n, err := unix.Read(fd, buf)
			if err == unix.EINTR || err == unix.EAGAIN {
				continue
			}
			if n <= 0 {
				return r.handleEOF(ctx, err)
			}

			readPacer.RecordRead(pace.PipeFill(n))
			r.zones.RecordArrival(emptyAt, time.Now(), buf[:n])
			if r.addLines(ctx, buf[:n]) != nil {
				return nil
			}

			// If more data is likely to follow at once, wait for it before reporting the end.
			mayHaveOldLines := !r.CaughtUp && !paused
			wasFull := pace.PipeFill(n) >= 1
			if mayHaveOldLines || wasFull {
				deadline = time.Now().Add(stdinIdleDelay)
				continue
			}
		}

		// The input is empty, so deliver the batch as caught up.
		emptyAt = time.Now().Add(-stdinIdleDelay)
		if r.flush(ctx, stream.AtEnd) != nil {
			return nil
		}
		deadline = task.TickAfter(time.Now(), time.Second)
	}
	return nil
}

// stdinReader holds the state of one call of Stdin.Run.
type stdinReader struct {
	stream.Output
	zones          *record.ZoneDetector
	parseTimestamp stream.TimestampFunc
	head           []byte // the first lines, until they have shown the format
	format         record.Format
	decoder        *record.Decoder // nil until the format is known
	lineBuf        openFile        // used only to buffer the incomplete line
}

// addLines adds the lines in chunk to the batch. It fails only if ctx is done.
func (r *stdinReader) addLines(ctx context.Context, chunk []byte) error {
	for len(chunk) > 0 {
		line, rest, size, ok := r.lineBuf.nextLine(chunk)
		if !ok {
			return nil
		}
		if err := r.addLine(ctx, line, size); err != nil {
			return err
		}
		chunk = rest
	}
	return nil
}

// addLine decodes a line and adds it to the batch. size is its length in the input. It fails only if ctx is done.
func (r *stdinReader) addLine(ctx context.Context, line []byte, size int64) error {
	line, zone, err := r.decode(bytes.TrimSuffix(line, []byte("\r")))
	if err != nil {
		r.CountSkipped(err)
		r.lineBuf.advance(size)
		return nil
	}

	if !r.Accepts(line, zone) {
		if err := r.flush(ctx, stream.NotAtEnd); err != nil {
			return err
		}
	}
	r.Add(line, zone)
	if truncated := r.lineBuf.advance(size); truncated {
		r.TruncatedLines++
	}
	return nil
}

// decode returns the log line in a line of input, and the time zone of its timestamp.
func (r *stdinReader) decode(b []byte) ([]byte, *time.Location, error) {
	if r.decoder == nil {
		r.head = append(append(r.head, b...), '\n')
		var isFinal bool
		if r.format, isFinal = record.DetectGrowing(r.head, r.parseTimestamp); isFinal {
			r.head = nil
			r.decoder = record.NewDecoder(r.zones, record.Options{})
		}
	}
	if r.format == record.Plain {
		return b, r.zones.ZoneForLine(b), nil
	}

	line, err := r.decoder.Decode(r.format, b)
	return line.Text, line.RefTime.Location(), err
}

// handleEOF delivers the remaining lines and reports that the input has ended. cause is the read error, if any.
func (r *stdinReader) handleEOF(ctx context.Context, cause error) error {
	if last := r.lineBuf.partialLine; len(last) > 0 { // the last line has no newline
		if r.addLine(ctx, last, r.lineBuf.partialSize()) != nil {
			return nil
		}
	}
	r.CaughtUp = false // makes flush send a last batch, even without lines
	if r.flush(ctx, stream.AtEnd) != nil {
		return nil
	}

	text := "standard input was closed, so no more log lines are read"
	if cause != nil {
		text = "cannot read standard input: " + cause.Error()
	}
	r.Log.Warn(text, "input", r.InputID, "hint", "restart the agent together with the command that pipes the log to it")
	r.Status.SetState(stream.Ended, text)
	return nil
}

// flush sends the pending lines and updates the status. It fails only if ctx is done.
func (r *stdinReader) flush(ctx context.Context, atEnd bool) error {
	if err := r.DeliverLive(ctx, atEnd); err != nil {
		return err
	}

	r.ReportProgress(func(st *stream.Status) {
		st.State = stream.Reading
		if atEnd {
			st.State = stream.Following
		}
		st.TimeZoneNote = r.zones.Describe(time.Now())
		st.CRLineEnds = r.lineBuf.hasCRLineEnds()
	})
	return nil
}
