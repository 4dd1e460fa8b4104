package oldlogs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// Options configures Read. Only Files and Parser are required. Callbacks run in the goroutine that calls Read, unless
// their comment says otherwise.
type Options struct {
	Opener
	Files  []string // names of the logs, in any order
	Parser *maillog.Parser
	MTA    maillog.MTA

	// Discovered means that Files comes from a directory listing, after which the logs may have been rotated. A missing
	// file then causes only a note, and a file that is found under two names is read once.
	Discovered bool

	// SkipBefore receives the time of each dated line, and returns a time before which lines are left out unparsed.
	SkipBefore func(reached time.Time) time.Time

	// Resume holds the last positions that OnProgress received in an earlier call of Read. The lines up to them are
	// parsed for the parser's state, but are not passed to OnLine and OnEvent again.
	Resume []Position

	// OnLine is called for each line after it has been parsed. It may change the line's event, and reports whether to
	// pass the event to OnEvent. The Line is valid only during the call. If the parser has held the event, OnLine is
	// called again when it is released, with the file and number of a later line.
	OnLine func(*Line) bool

	// OnEvent is called for each event, in order, in a second goroutine. The times of events that were logged while the
	// clock was briefly wrong have been corrected. The Event is valid only during the call.
	OnEvent func(*maillog.Event)

	// OnError is called for each log that cannot be read to its end, and Read continues with the other logs. If OnError
	// is nil, Read returns the first such error.
	OnError func(error)

	// OnNote receives messages for the operator, for example about a log that no longer exists.
	OnNote func(text string)

	// OnStart is called before the first line, with the logs in chronological order and their total size on disk.
	OnStart func(names []string, size int64)

	// OnRead is called after n bytes have been read from disk, possibly in several goroutines at once.
	OnRead func(n int)

	// OnProgress is called every few thousand lines, and when Read fails after OnStart. Exactly the lines up to the
	// positions have then been passed to OnLine and OnEvent, and neither callback runs until OnProgress returns.
	OnProgress func([]Position)
}

// A Line is a parsed line of a log.
type Line struct {
	File   string
	Number int
	Text   []byte
	Event  *maillog.Event // nil if the line has no event
}

// reader holds the state of one call of Read.
type reader struct {
	opts   Options
	opened []*cursor   // all logs that must be closed
	events *eventQueue // leads to OnEvent

	current   *cursor     // log of the last parsed line
	line      Line        // argument of OnLine, reused for each line
	isRepeat  bool        // an earlier call of Read has passed the current line to the callbacks
	lineCount int         // lines read, in all logs
	positions []*Position // what OnProgress receives
}

// Read parses logs in chronological order and returns the number of lines. Rotated logs are read in sequence, oldest
// first. Logs that cover the same period, such as those of Postfix and Dovecot, are merged line by line. If ctx is done
// before the last line, the error wraps ctx.Err(). Read returns after the last call of OnEvent.
func Read(ctx context.Context, opts Options) (lines int, err error) {
	r := &reader{opts: opts}
	defer func() {
		for _, c := range r.opened {
			c.Close()
		}
	}()

	// Open all logs before reading any. Decompressing their heads can take seconds, and a rotation in that time would
	// give the remaining names to other files.
	for _, name := range opts.Files {
		if err := r.open(name); err != nil && !r.tryReportError(ctx, err) {
			return 0, err
		}
	}

	var logs []*cursor
	for _, c := range r.opened {
		err := c.readHead(ctx)
		if err == nil {
			r.inspectHead(c)
			logs = append(logs, c)
		} else if !r.tryReportError(ctx, err) {
			return 0, err
		}
	}
	if err := ctx.Err(); err != nil {
		return 0, err
	}

	// Put the logs in order, and find out where an earlier call has stopped in each.
	if opts.Year != 0 {
		r.alignYears(logs)
	}
	slices.SortStableFunc(logs, compareFirstTimes)
	r.assignPositions(logs)
	r.startProgress(logs)

	err = r.parseAll(ctx, logs)
	if err != nil && opts.OnProgress != nil {
		r.reportProgress()
	}
	return r.lineCount, err
}

// parseAll parses the logs, and waits until their events have been handled. After an error it leaves out the events
// that the parser still holds, because a resumed Read gets them again.
func (r *reader) parseAll(ctx context.Context, logs []*cursor) error {
	r.events = startEventQueue(r.opts.OnEvent)
	defer r.events.close()

	if err := r.merge(ctx, logs); err != nil {
		return err
	}
	r.releaseAll()
	return nil
}

// open adds the named log to r.opened.
func (r *reader) open(name string) error {
	log, err := r.opts.openUnread(name)
	if r.opts.Discovered && errors.Is(err, os.ErrNotExist) {
		r.notef("skipping %s because it no longer exists", name)
		return nil
	}
	if err != nil {
		return err
	}

	isSameFile := func(other *cursor) bool { return os.SameFile(log.info, other.info) }
	if r.opts.Discovered && slices.ContainsFunc(r.opened, isSameFile) {
		log.Close()
		return nil
	}

	r.opened = append(r.opened, &cursor{Log: log})
	return nil
}

// startProgress calls OnStart and enables OnRead.
func (r *reader) startProgress(logs []*cursor) {
	var names []string
	var size int64
	for _, c := range logs {
		c.onRead = r.opts.OnRead
		names = append(names, c.Name)
		if c.info != nil {
			size += c.info.Size()
		}
	}
	if r.opts.OnStart != nil {
		r.opts.OnStart(names, size)
	}
}

// parseLine parses c.line and passes it to the callbacks.
func (r *reader) parseLine(c *cursor) {
	// A line that an earlier call has passed to the callbacks is parsed only for the parser's state.
	r.isRepeat = c.lineNumber <= c.position.Lines
	c.position.Lines = max(c.position.Lines, c.lineNumber)

	if r.current != c {
		r.current = c
		r.line.File = c.Name
		r.opts.Parser.SwitchLog(c.Name, r.opts.MTA)
	}
	r.noteProblems(c)

	// The parser can hold an event back until later lines have completed it. Deliver those that are due before this
	// line. r.events.next returns the place for an event, which is reused unless deliver submits it.
	for r.opts.Parser.HasHeldEvents() {
		e := r.events.next()
		heldLine := r.opts.Parser.ReleaseBefore(c.line, c.lineRef, e)
		if heldLine == nil {
			break
		}
		r.deliver(heldLine, e)
	}

	e := r.events.next()
	if !r.opts.Parser.Parse(c.line, c.lineRef, e) {
		e = nil
	}
	r.line.Number = c.lineNumber
	r.deliver(c.line, e)
}

// noteProblems sends a note for the first line of a log that has an inner CR, and for each new reason to skip a record.
func (r *reader) noteProblems(c *cursor) {
	if !c.notedCR && HasInnerCR(c.line) {
		c.notedCR = true
		r.notef("%s, line %d: a carriage return (CR) without a line feed does not end a line here; "+
			`if it should, convert the log with: tr '\r' '\n'`, c.Name, c.lineNumber)
	}

	isSkipped := c.skipped != nil && c.skipped != record.ErrNoLine
	if isSkipped && !slices.Contains(c.notedSkips, c.skipped) {
		c.notedSkips = append(c.notedSkips, c.skipped)
		r.notef("%s, line %d: %v", c.Name, c.lineNumber, c.skipped)
	}
}

// releaseAll passes the events that the parser still holds to the callbacks.
func (r *reader) releaseAll() {
	r.isRepeat = false
	for r.opts.Parser.HasHeldEvents() {
		e := r.events.next()
		heldLine := r.opts.Parser.ReleaseAt(time.Time{}, e)
		r.deliver(heldLine, e)
	}
}

// deliver passes a line to OnLine, and queues its event for OnEvent. The event e is nil or the result of r.events.next.
func (r *reader) deliver(text []byte, e *maillog.Event) {
	if r.isRepeat {
		return
	}

	r.line.Text = text
	r.line.Event = e
	if r.opts.OnLine != nil && !r.opts.OnLine(&r.line) {
		return
	}
	if e != nil && r.opts.OnEvent != nil {
		r.events.submit()
	}
}

// tryReportError passes an error in one log to OnError, so that reading can continue with the other logs. It returns
// false if Read must fail instead.
func (r *reader) tryReportError(ctx context.Context, err error) bool {
	if r.opts.OnError == nil || ctx.Err() != nil {
		return false
	}
	r.opts.OnError(err)
	return true
}

// notef passes a message to OnNote.
func (r *reader) notef(format string, args ...any) {
	if r.opts.OnNote != nil {
		r.opts.OnNote(fmt.Sprintf(format, args...))
	}
}
