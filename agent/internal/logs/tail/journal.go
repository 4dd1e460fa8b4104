package tail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// JournalFolders are where journald keeps its files.
var JournalFolders = []string{"/run/log/journal", "/var/log/journal"}

// JournalOptions changes how the journal is followed. Zero values mean the defaults.
type JournalOptions struct {
	Name      string        // makes the ID "journal:NAME", which stays the same with other units; default: the units
	Command   []string      // how journalctl is called, e.g. with --directory; default {"journalctl"}
	Since     time.Duration // how far to go back when there is no mark; default 1 h
	Trusted   []uint32      // numbers of the users whose records count; default: root and Users
	Users     []string      // are looked up in Passwd when Run starts; default: those of all mail servers
	Passwd    string        // default /etc/passwd
	Container string        // follow the container of this name instead of units, as the journald drivers of Docker and podman write it
	Stamp     Stamp         // reads the time of a container's line; default: none
	Folders   []string      // where journald keeps its files; default JournalFolders
	Silence   time.Duration // without a record for so long, journalctl is started anew; default 10 min
	Backoff   time.Duration // first pause before a journalctl that ended is started again, doubling up to 30 s; default 250 ms
	Log       *slog.Logger  // default: none

	program func() string // what the container runs
}

// Journal follows the records of some units in the systemd journal. It runs journalctl.
//
// Only records of root and of the mail server's user are handed over. journald has the user from the kernel. Anybody else can write records
// under the name postfix/smtpd, even in Postfix's unit, where local(8) runs programs for users. Status.Untrusted counts those.
//
// journalctl misses new records without an error when the journal gets another folder, such as when it is made persistent
// (systemd issues 1282 and 8262). So it is started anew then, and when nothing has come for long.
//
// The mark has the journal's cursor. If the journal has deleted that record, reading goes on with the next one. CaughtUp is a
// guess: the last record is recent, or nothing came for half a second.
type Journal struct {
	units []string
	opts  JournalOptions
	board board
}

// NewJournal returns the input for the given units, e.g. "postfix@-.service". They need not exist. Patterns are allowed, but
// journalctl ends (and is tried again) while they match nothing.
func NewJournal(units []string, opts JournalOptions) *Journal {
	if len(opts.Command) == 0 {
		opts.Command = []string{"journalctl"}
	}
	opts.Since = positive(opts.Since, time.Hour)
	opts.Passwd = cmp.Or(opts.Passwd, "/etc/passwd")
	if opts.Users == nil {
		opts.Users = mailUsers()
	}
	if opts.Folders == nil {
		opts.Folders = JournalFolders
	}
	opts.Silence = positive(opts.Silence, 10*time.Minute)
	opts.Backoff = positive(opts.Backoff, 250*time.Millisecond)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	j := &Journal{units: slices.Clone(units), opts: opts}
	j.board.s = Status{Input: j.ID(), State: Stopped}
	return j
}

// ID is "journal:" and the name, or the units in order.
func (j *Journal) ID() string {
	if j.opts.Name != "" {
		return "journal:" + j.opts.Name
	}
	if j.opts.Container != "" {
		return "journal:" + j.match()
	}
	units := slices.Clone(j.units)
	slices.Sort(units)
	return "journal:" + strings.Join(units, ",")
}

func (j *Journal) match() string { return "CONTAINER_NAME=" + j.opts.Container }

// Status is safe to call from any goroutine.
func (j *Journal) Status() Status { return j.board.get() }

// Pauses of the journal reader.
const (
	maxBackoff  = 30 * time.Second
	gatherPause = 2 * time.Millisecond   // without a record for so long, a batch is handed over
	idlePause   = 500 * time.Millisecond // without a record for so long, the end is reached
	recent      = 5 * time.Second        // a record younger than this is near the end
	killPause   = 2 * time.Second        // from SIGTERM to SIGKILL
)

// Run implements Input. It returns nil when ctx is done; an error only if no unit is given.
func (j *Journal) Run(ctx context.Context, markBytes []byte, out chan<- Batch) error {
	if len(j.units) == 0 && j.opts.Container == "" { // journalctl would show everything
		return hint.New("name the MTA's unit, for example postfix@-.service", "follow the journal: no unit given")
	}
	r := &reader{j: j, out: out, log: j.opts.Log, id: j.ID(), trusted: j.trusted(),
		watch: suppressWatch{log: j.opts.Log, input: j.ID()}, zones: newZones(j.opts.Stamp, nil), joins: joiner{}}
	r.mark = mark{Time: time.Now().Add(-j.opts.Since).UnixMicro()}
	if markBytes != nil {
		m, err := decodeMark(markBytes)
		if err == nil && len(m.Files) > 0 {
			err = fmt.Errorf("%w: it is one of a file", errMark)
		}
		if err != nil {
			r.log.Warn("starting without a checkpoint: lines may be counted twice", "input", r.id, "error", err)
		} else {
			r.mark = m
		}
	}
	defer j.board.update(func(s *Status) {
		if s.State != Failed {
			s.State, s.Detail = Stopped, ""
		}
	})
	pause := j.opts.Backoff
	for {
		began := r.records
		err := r.follow(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if r.anew = err == errAnew; r.anew {
			continue
		}
		if r.records > began {
			pause = j.opts.Backoff
		} else if r.mark.Cursor != "" && strings.Contains(strings.ToLower(err.Error()), "cursor") {
			r.log.Warn("the journal does not take the checkpoint's cursor; reading on behind its time", "input", r.id,
				"time", r.mark.when(), "error", err)
			r.mark.Cursor = ""
		}
		r.fail(err, pause)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		pause = min(2*pause, maxBackoff)
	}
}

// trusted are the numbers of the users whose records count.
func (j *Journal) trusted() []uint32 {
	if j.opts.Trusted != nil {
		return j.opts.Trusted
	}
	return append(lookupUsers(j.opts.Passwd, j.opts.Users), 0)
}

// lookupUsers returns the numbers of the users that are in the file passwd.
func lookupUsers(passwd string, names []string) []uint32 {
	b, err := os.ReadFile(passwd)
	if err != nil {
		return nil
	}
	var out []uint32
	for line := range strings.Lines(string(b)) {
		f := strings.Split(line, ":")
		if len(f) < 3 || !slices.Contains(names, f[0]) {
			continue
		}
		if uid, err := strconv.ParseUint(f[2], 10, 32); err == nil {
			out = append(out, uint32(uid))
		}
	}
	return out
}

// reader is the state of one Run.
type reader struct {
	j       *Journal
	out     chan<- Batch
	log     *slog.Logger
	id      string
	trusted []uint32
	watch   suppressWatch
	zones   *zones // of containers
	joins   joiner // lines of containers that come in pieces

	gather
	mark     mark // after the lines in gather
	ignored  int  // records without a line since the last batch
	caughtUp bool // the last batch had CaughtUp set
	records  uint64
	problem  string // the last error in the log
	anew     bool   // journalctl is being started anew, and nothing is wrong
}

// errAnew says that journalctl is to be started anew.
var errAnew = errors.New("the journal's folders have changed")

func (r *reader) fail(err error, pause time.Duration) {
	text := describe(err)
	if text != r.problem {
		r.log.Warn("cannot follow the journal; trying again", "input", r.id, "error", err, "hint", hint.Of(err))
		r.problem = text
	}
	r.j.board.update(func(s *Status) {
		s.State, s.Detail, s.LastError = Failed, fmt.Sprintf("trying again in %v", pause), text
	})
}

// args are journalctl's arguments for going on behind the mark.
func (r *reader) args() []string {
	args := append(slices.Clone(r.j.opts.Command), "--follow", "--no-tail", "--output=json", "--no-pager",
		"--output-fields="+journalFields)
	if r.mark.Cursor != "" {
		// Not --after-cursor, which always skips the first record, even if it is another one because the cursor's is gone.
		args = append(args, "--cursor="+r.mark.Cursor)
	} else {
		since := r.mark.Time + 1
		args = append(args, fmt.Sprintf("--since=@%d.%06d", since/1e6, since%1e6))
	}
	for _, u := range r.j.units {
		args = append(args, "--unit="+u)
	}
	if r.j.opts.Container != "" {
		args = append(args, r.j.match())
	}
	return args
}

// follow runs journalctl once and hands over its records, until it ends or ctx is done.
func (r *reader) follow(ctx context.Context) error {
	cctx, cancel := context.WithCancel(ctx)
	entries := make(chan entry, 256)
	c := &journalctl{args: r.args()}
	ended := make(chan error, 1)
	go func() { ended <- c.run(cctx, entries) }() // closes entries
	defer func() {
		cancel()
		for range entries {
		}
	}()

	if !r.anew {
		r.j.board.update(func(s *Status) { s.State, s.Detail = Reading, "" })
		r.caughtUp = false
	}
	folders, began, last := foldersOf(r.j.opts.Folders), time.Now(), time.Now()
	look := time.NewTicker(min(time.Second, r.j.opts.Silence))
	defer look.Stop()
	timer := time.NewTimer(2 * idlePause) // journalctl takes its time to open everything
	defer timer.Stop()
	for {
		select {
		case e, ok := <-entries:
			if !ok {
				if err := r.flush(ctx, false); err != nil {
					return err
				}
				return <-ended
			}
			if err := r.add(ctx, e); err != nil {
				return err
			}
			last = time.Now()
			timer.Reset(gatherPause)
		case now := <-look.C:
			// Also once an hour: patterns of units match what there was when journalctl started.
			if foldersOf(r.j.opts.Folders).within(folders) && now.Sub(last) < r.j.opts.Silence && now.Sub(began) < max(time.Hour, r.j.opts.Silence) {
				continue
			}
			if err := r.flush(ctx, false); err != nil {
				return err
			}
			return errAnew
		case <-timer.C:
			pending := len(r.ends) > 0
			near := time.Since(r.mark.when()) < recent
			if err := r.flush(ctx, !pending || near); err != nil {
				return err
			}
			if pending && !near {
				timer.Reset(idlePause)
			} else {
				r.settled(c)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// settled is called when the end was reached.
func (r *reader) settled(c *journalctl) {
	if text := c.stderr.String(); r.records == 0 && strings.Contains(text, "not seeing messages") {
		err := hint.New("make the agent's user a member of group systemd-journal, or run the agent as root", "follow the journal: may not read it")
		if describe(err) != r.problem {
			r.log.Warn("may not read the journal", "input", r.id, "hint", hint.Of(err))
			r.problem = describe(err)
		}
		r.j.board.update(func(s *Status) { s.State, s.LastError = Failed, describe(err) })
		return
	}
	if r.problem != "" {
		r.log.Info("following", "input", r.id)
		r.problem = ""
	}
}

func (r *reader) add(ctx context.Context, e entry) error {
	rec := e.record
	if rec.cursor != "" && sameRecord(rec.cursor, r.mark.Cursor) {
		return nil // the one that the mark is behind
	}
	r.records++
	switch {
	case e.err != nil && rec.cursor == "":
		r.j.board.update(func(s *Status) { s.Truncated++ })
		return nil // the cursor of the next record covers it
	case rec.uid < 0 || !slices.Contains(r.trusted, uint32(rec.uid)):
		r.j.board.update(func(s *Status) { s.Untrusted++ })
		r.ignored++
	case e.err != nil:
		r.j.board.update(func(s *Status) { s.Truncated++ })
		r.ignored++
		if rec.container != "" {
			r.joins.lose(rec.container)
		}
	default:
		line, zone, whole := r.lineOf(&rec)
		if !whole {
			r.ignored++
			break
		}
		if !r.room(len(line)) || !r.suits(zone) {
			if err := r.flush(ctx, false); err != nil {
				return err
			}
		}
		r.zone = zone
		r.gather.add(line)
		if n := r.watch.line(line, time.Now()); n > 0 {
			r.j.board.update(func(s *Status) { s.Suppressed += n })
		}
	}
	if r.joins.waits(rec.time) {
		return nil // the checkpoint stays in front of a line that is not finished
	}
	r.mark.Cursor, r.mark.Time = rec.cursor, rec.time.UnixMicro()
	if r.ignored >= maxBatchLines { // let the mark get on
		return r.flush(ctx, false)
	}
	return nil
}

// lineOf returns the line of a record. That of a container may lack a header, or come in pieces.
func (r *reader) lineOf(rec *record) (line []byte, zone *time.Location, whole bool) {
	if rec.container == "" {
		return rec.line, nil, true
	}
	text, whole := r.joins.add(wrapped{at: rec.time, stream: rec.container, text: rec.text, more: rec.more})
	if !whole {
		return nil, nil, false
	}
	program := rec.name
	if r.j.opts.program != nil {
		program = r.j.opts.program()
	}
	line, zone = r.zones.inner(text, rec.time, program)
	return line, zone, true
}

// flush hands over what was gathered. Without lines it does so only if the mark has moved far, or the end was just reached.
func (r *reader) flush(ctx context.Context, end bool) error {
	lines := r.take()
	if len(lines) > 0 || r.ignored >= maxBatchLines || end && !r.caughtUp {
		b := Batch{Input: r.id, Lines: lines, Mark: r.mark.encode(), CaughtUp: end, Read: r.in(time.Now())}
		if !send(ctx, r.out, b) {
			return ctx.Err()
		}
		r.caughtUp, r.ignored = end, 0
	}
	r.j.board.update(func(s *Status) {
		s.Lines += uint64(len(lines))
		if len(lines) > 0 {
			s.LastLine = time.Now()
		}
		s.State, s.Detail = Reading, ""
		if end {
			s.State = Following
		}
		if s.Untrusted > 0 {
			s.Detail = fmt.Sprintf("ignored %s that other users wrote", hint.Count(s.Untrusted, "record", "records"))
		}
	})
	return nil
}
