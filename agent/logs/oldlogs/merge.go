package oldlogs

import (
	"bytes"
	"context"
	"io"
	"slices"
	"time"
)

// This file reads several logs as one, in chronological order. Rotated files such as mail.log.2 and mail.log.1 follow
// each other, whereas the logs of Postfix and Dovecot overlap. A log is waiting until the merge reaches its first
// timestamp, and is then active. Only active logs are read, and timestamps are parsed only if there is a choice.

// A cursor is a log with its position in the merge.
type cursor struct {
	*Log
	firstTime time.Time // first timestamp in the log's head, or zero
	position  *Position // how many of its lines have been passed to the callbacks

	line      []byte // line that has been read but not parsed, if hasLine is true
	hasLine   bool
	lineTime  time.Time // latest timestamp up to and including line
	isSkipped bool      // all remaining lines are left out

	notedCR    bool    // a CR within a line has been reported
	notedSkips []error // reasons for skipped records that have been reported
}

// inspectHead detects whether grep or a container runtime has wrapped the lines of a log. It also sets c.firstTime, if
// that is needed to sort the logs or to choose the year.
func (r *reader) inspectHead(c *cursor) {
	c.DetectWrapper(r.opts.Parser, r.opts.MTA)
	needsSorting := len(r.opts.Files) > 1 && c.Name != stdinName
	if r.opts.Year == 0 && !needsSorting {
		return
	}

	for line := range bytes.Lines(c.Head) {
		line = c.unwrap(bytes.TrimRight(line, "\r\n"))
		if at, ok := r.opts.Parser.Timestamp(line, c.lineRef); ok {
			c.firstTime = at
			break
		}
	}
	c.DetectWrapper(r.opts.Parser, r.opts.MTA) // the previous Unwrapper may hold a partial line
}

// compareFirstTimes orders logs by their first timestamp. Logs without one come last.
func compareFirstTimes(a, b *cursor) int {
	if a.firstTime.IsZero() || b.firstTime.IsZero() {
		return b.firstTime.Compare(a.firstTime) // reversed, because the zero time is before all others
	}
	return a.firstTime.Compare(b.firstTime)
}

// merge parses the lines of the waiting logs, which are sorted by compareFirstTimes, oldest line first. A log becomes
// active when the active logs have ended or have reached its first timestamp.
func (r *reader) merge(ctx context.Context, waiting []*cursor) error {
	var active []*cursor
	for len(active) > 0 || len(waiting) > 0 {
		if len(active) == 0 {
			active = append(active, waiting[0])
			waiting = waiting[1:]
		}

		nextIsDated := len(waiting) > 0 && !waiting[0].firstTime.IsZero()
		needsTime := nextIsDated || len(active) > 1 || r.opts.SkipBefore != nil
		if ended, err := r.readAhead(active, needsTime); err != nil {
			if err != io.EOF && !r.tryReportError(ctx, err) {
				return err
			}
			ended.Close()
			active = slices.DeleteFunc(active, func(c *cursor) bool { return c == ended })
			continue
		}

		oldest := slices.MinFunc(active, func(a, b *cursor) int { return a.lineTime.Compare(b.lineTime) })
		if nextIsDated && !oldest.lineTime.Before(waiting[0].firstTime) { // the next log may have an older line
			active = append(active, waiting[0])
			waiting = waiting[1:]
			continue
		}

		oldest.hasLine = false
		r.lineCount++
		if !r.skipLine(oldest) {
			r.parseLine(oldest)
		}

		isProgressDue := r.opts.OnProgress != nil && r.lineCount%progressInterval == 0
		if isProgressDue {
			if allHandled := r.events.drain(); allHandled {
				r.reportProgress()
			}
		}
	}
	return nil
}

// maxUndatedLines limits the search for the first timestamp of a log if Options.SkipBefore is set.
const maxUndatedLines = 100_000

// skipLine reports whether Options.SkipBefore leaves out c.line. If the log was last written before that time too, it
// ends the log, which saves decompressing the rest.
func (r *reader) skipLine(c *cursor) bool {
	if r.opts.SkipBefore == nil {
		return false
	}
	if c.lineTime.IsZero() {
		c.isSkipped = c.lineNumber > maxUndatedLines
		if c.isSkipped {
			r.notef("skipping the rest of %s because its first %d lines have no valid time", c.Name, maxUndatedLines)
		}
		return c.isSkipped
	}

	limit := r.opts.SkipBefore(c.lineTime)
	isTooOld := c.lineTime.Before(limit)
	c.isSkipped = isTooOld && c.RefTime.Before(limit)
	return isTooOld
}

// readAhead reads the next line of each log that has no unparsed line. If a log has ended, it returns that log with
// io.EOF or the read error. Timestamps are parsed only if needsTime is true. A line with a missing or out-of-order
// timestamp gets the time of the previous line.
func (r *reader) readAhead(logs []*cursor, needsTime bool) (ended *cursor, err error) {
	for _, c := range logs {
		if c.hasLine {
			continue
		}

		if c.isSkipped {
			return c, io.EOF
		}

		c.line, err = c.Next()
		if err != nil {
			return c, err
		}
		c.hasLine = true
		if needsTime {
			if at, ok := r.opts.Parser.Timestamp(c.line, c.lineRef); ok && at.After(c.lineTime) {
				// A time long after the last write would hide the times of all later lines from SkipBefore.
				if r.opts.SkipBefore == nil || at.Sub(c.RefTime) < 24*time.Hour {
					c.lineTime = at
				}
			}
		}
	}
	return nil, nil
}
