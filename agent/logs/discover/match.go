package discover

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file matches the lines of a syslog file with the journal's records. Their headers differ, and their timestamps
// can differ slightly, so a line is identified by its message.

// A line is a log line from a file or the journal.
type line struct {
	text    []byte
	message string
	time    time.Time

	cursor     string // position in the journal
	bytesAfter int    // position in a file, from the end of its sample
}

// newLine returns a line with a header of RFC 3164 or RFC 5424.
func newLine(text []byte, at time.Time) line {
	header, message, _ := bytes.Cut(text, []byte(": "))
	if i := bytes.Index(header, []byte(" - - ")); i >= 0 {
		message = text[i+len(" - - "):]
	}
	if bytes.HasPrefix(message, []byte("message repeated ")) { // message repeated 2 times: [ MESSAGE]
		_, message, _ = bytes.Cut(message, []byte("["))
	}

	// Keep only what rsyslog neither truncates nor escapes, as in #015.
	const maxLength = 400
	message = bytes.TrimSpace(message)
	message = message[:min(len(message), maxLength)]
	mayBeEscaped := func(b byte) bool { return b < ' ' || b > '~' || b == '#' || b == '\\' }
	if i := slices.IndexFunc(message, mayBeEscaped); i >= 0 {
		message = message[:i]
	}
	return line{text: text, message: string(bytes.TrimRight(message, " ]")), time: at}
}

func (l line) server() int {
	server, _ := daemons.ForLine(l.text)
	return server
}

// lines returns the complete lines of the sample that have a timestamp.
func (s *logSample) lines() (list []line) {
	parser := maillog.New(maillog.Options{})
	left := len(s.text)
	for text := range bytes.Lines(s.text) {
		left -= len(text)
		text, isComplete := bytes.CutSuffix(text, []byte("\n"))
		at, ok := parser.Timestamp(text, s.mtime)
		if !isComplete || !ok {
			continue
		}

		l := newLine(text, at)
		l.bytesAfter = left
		list = append(list, l)
	}

	offset := zoneOffset(endTime(list), s.mtime)
	for i := range list {
		l := &list[i]
		l.time = l.time.Add(-offset)
		if l.time.After(s.mtime.Add(time.Second)) {
			l.time = s.mtime
		}
	}
	return list
}

// zoneOffset returns how far syslog's time zone is ahead of the agent's, given the timestamp of a line and the time at
// which it was written. It returns 0 if time zones do not explain the difference.
func zoneOffset(stamp, written time.Time) time.Duration {
	difference := stamp.Sub(written)
	offset := difference.Round(15 * time.Minute)
	if offset.Abs() >= 24*time.Hour || (difference-offset).Abs() > maxSyslogDelay {
		return 0
	}
	return offset
}

// journalLines returns the last lines of a journal since a time, oldest first, from at most limit records. isComplete
// reports whether they reach back to that time.
func journalLines(ctx context.Context, j *journal.Input, since time.Time, limit int) (list []line, isComplete bool) {
	isComplete = true
	decode := j.NewDecoder()
	for record := range j.Backward(ctx, func(error) { isComplete = false }) {
		if record.Cursor != "" && record.Time.Before(since) {
			break
		}
		limit--
		if limit < 0 {
			isComplete = false
			break
		}

		if decoded, err := decode(record); err == nil {
			l := newLine(slices.Clone(decoded.Text), record.Time)
			l.cursor = record.Cursor
			list = append(list, l)
		}
	}

	slices.Reverse(list)
	return list, isComplete && ctx.Err() == nil
}

// contextLines is the number of lines by which findEnd tells equal messages apart.
const contextLines = 512

// findEnd returns the line of other that is the last one of read, or the last one that both have. Among equal messages,
// it takes the one whose preceding lines and their times agree best, and then the one that is closest in time.
func findEnd(read, other []line) (end line, ok bool) {
	isForeign := func(l line) bool { return l.server() == daemons.None }
	read = slices.DeleteFunc(slices.Clone(read), isForeign)
	read = read[max(0, len(read)-contextLines):]
	other = slices.DeleteFunc(slices.Clone(other), isForeign)

	for i, last := range slices.Backward(read) {
		best := 0
		for j, candidate := range other {
			score := agreement(read[:i+1], other[:j+1])
			isTie := score > 0 && score == best
			if score > best || isTie && candidate.time.Sub(last.time).Abs() < end.time.Sub(last.time).Abs() {
				best = score
				end = candidate
			}
		}
		if best > 0 {
			return end, true
		}
	}
	return line{}, false
}

// agreement returns the number of equal messages at the end of a and b. Those of the same second count twice.
func agreement(a, b []line) (score int) {
	for n := 1; n <= min(len(a), len(b)); n++ {
		x, y := &a[len(a)-n], &b[len(b)-n]
		if x.message != y.message || x.time.Sub(y.time).Abs() > maxSyslogDelay {
			break
		}

		score++
		if x.time.Unix() == y.time.Unix() {
			score++
		}
	}
	return score
}

// maxSyslogDelay is how long syslog may take to receive and write a line.
const maxSyslogDelay = 10 * time.Second
