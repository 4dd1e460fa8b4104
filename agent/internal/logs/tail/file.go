package tail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// FileOptions changes how a file is followed. Zero values mean the defaults.
type FileOptions struct {
	Back   int64         // bytes of an existing file to read when there is no mark; default 256 MiB
	After  time.Time     // without a mark: skip lines with an older stamp
	Linger time.Duration // a rotated file is given up once it was quiet for so long; default 3 s
	Poll   time.Duration // look at the file at least this often; default 1 s
	Pace   *Pace         // keeps several files in step at the start; default: none
	Stamp  Stamp         // reads the time of a line, to notice a log in another time zone; default: none
	Log    *slog.Logger  // default: none

	program string         // that a container runs, for lines that do not name it
	hub     *watchHub      // shared by the files of a glob
	host    *time.Location // tests: the time zone of this host
	left    func(position) // is called with the place where the reading of a rotated file ended
	between func()         // tests: what happens between two looks at the files
}

// Lines that come in quick succession share a batch, because each batch costs more than the lines in it. After a large one they do so for longer.
const (
	together   = 5 * time.Millisecond
	longer     = 20 * time.Millisecond
	largeBatch = 10
)

// File follows a log file by name, through rotation.
//
// Without a mark, an existing file is read from its start, but at most its last Back bytes. With a mark, reading goes on where it
// ended. If the file was rotated since, the rotated files (mail.log.1, mail.log-20260131, mail-20260131.log, mail.log.2.gz and the
// like) are read first, in their order. A rotated file is given up when it was quiet for Linger and the new one has lines;
// until then both are read. A file that was truncated is read from its start, after the rest of the copy that logrotate made of
// it.
//
// Lines are lost
//   - if they are written to a rotated file that has been quiet for Linger while the new one has lines;
//   - if they are written between logrotate's copy and its truncate (copytruncate), or the last one has no newline then;
//   - if their file is compressed while the agent is down, and has more than Back bytes of them or cannot be unpacked (xz may be missing);
//   - if the agent is down and files are removed or moved to another directory (olddir);
//   - if an old file is moved back before the lines of the new one were committed.
//
// Lines are read twice
//   - if the file is written anew with the same text (sed -i);
//   - if an old file is moved back after the agent had given it up and was restarted;
//   - if an old file that was given up gets new lines, or is copied, and the newer file is gone at the next start.
type File struct {
	path  string
	opts  FileOptions
	board board

	mu   sync.Mutex
	ino  uint64 // of the current file
	size int64  // of the current file when Status.Lag was computed
}

// NewFile returns the input for the log file at path, which need not exist.
func NewFile(path string, opts FileOptions) *File {
	opts.Back = positive(opts.Back, 256<<20)
	opts.Linger = positive(opts.Linger, 3*time.Second)
	opts.Poll = positive(opts.Poll, time.Second)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	f := &File{path: filepath.Clean(path), opts: opts}
	f.board.s = Status{Input: f.ID(), State: Stopped}
	if opts.Pace != nil {
		opts.Pace.join(f.ID())
	}
	return f
}

// ID is "file:" and the path.
func (f *File) ID() string { return "file:" + f.path }

// Check says what would keep Run from reading now; nil if nothing. The error may have a hint.
func (f *File) Check() error {
	file, _, err := openRegular(f.path)
	if err != nil {
		return err
	}
	return file.Close()
}

// Status is safe to call from any goroutine.
func (f *File) Status() Status {
	s := f.board.get()
	if s.State == Following || s.State == Reading {
		f.mu.Lock()
		ino, size := f.ino, f.size
		f.mu.Unlock()
		// The consumer may have kept us waiting while the file grew.
		if fi, err := os.Stat(f.path); err == nil && fi.Sys().(*syscall.Stat_t).Ino == ino {
			s.Lag += max(0, fi.Size()-size)
		}
	}
	return s
}

// Run implements Input. It returns an error only if there is something at the path that is no regular file.
func (f *File) Run(ctx context.Context, markBytes []byte, out chan<- Batch) error {
	fo := f.newFollower(out)
	defer fo.close()
	defer fo.ownPace()
	if err := f.Check(); errors.Is(err, errKind) {
		fo.board.update(func(s *Status) { s.State, s.LastError = Failed, describe(err) })
		return err
	}
	if markBytes != nil {
		fo.begin(markBytes)
	}
	w := newWatch(f.path, f.opts.hub, fo.log)
	defer w.close()
	for ctx.Err() == nil {
		w.update()
		began := time.Now()
		if err := fo.step(ctx); err != nil {
			if ctx.Err() != nil {
				break
			}
			fo.fail(err)
		}
		pause := together
		if fo.sent >= largeBatch {
			pause = longer
		}
		w.wait(ctx, began.Add(pause), fo.opts.Poll)
	}
	return nil
}

// follower is the state of one Run.
type follower struct {
	file  *File
	path  string
	opts  FileOptions
	log   *slog.Logger
	board *board
	id    string
	out   chan<- Batch
	watch suppressWatch
	chunk []byte // tests: what is read at once; else it is lent for each read

	srcs []*source // files being read, oldest first; the last is the current one, the others have been rotated away
	gather
	fresh    bool       // started without a mark, and the file was never seen missing
	resume   []position // of the mark, until their files are found
	since    time.Time  // of the mark, until its last file is found; files that were rotated later are unread
	left     []position // where the reading of rotated files ended
	caughtUp bool       // the last batch had CaughtUp set
	sent     int        // lines in it
	news     bool       // some source was read on since the last batch
	truncs   uint64     // cut lines that are not in Status yet
	dropped  uint64     // suppressed messages that are not in Status yet

	zones *zones    // of the stamps
	after time.Time // FileOptions.After, until a later line came
	joins joiner    // lines of a container that come in pieces
	pace  *Pace     // nil once the end was reached for the first time
	first time.Time // stamp of the first line of the batch, while there is a pace to keep

	live    bool      // the first look is done
	looked  time.Time // when this step began
	before  time.Time // when the last step began
	seen    time.Time // when the last complete look at the files began; at first the time of the mark
	absent  bool      // there was no file at the path
	missing bool      // the log says that the file does not exist
	problem string    // the last error in the log
}

func (f *File) newFollower(out chan<- Batch) *follower {
	return &follower{
		file: f, path: f.path, opts: f.opts, log: f.opts.Log, board: &f.board, id: f.ID(), out: out,
		watch: suppressWatch{log: f.opts.Log, input: f.ID()},
		fresh: true, pace: f.opts.Pace, zones: newZones(f.opts.Stamp, f.opts.host), joins: joiner{}, after: f.opts.After,
	}
}

// begin makes the follower go on at a mark.
func (fo *follower) begin(markBytes []byte) {
	m, err := decodeMark(markBytes)
	if err == nil && m.Cursor != "" {
		err = fmt.Errorf("%w: it is one of the journal", errMark)
	}
	if err != nil {
		fo.log.Warn("starting without a checkpoint: lines may be counted twice", "input", fo.id, "error", err)
		return
	}
	fo.fresh, fo.resume, fo.since, fo.seen = false, append([]position{}, m.Files...), m.when(), m.when() // never nil: packed files are looked for
	fo.after = time.Time{}
	fo.zones.load(m.Zones)
}

func (fo *follower) close() {
	for _, s := range fo.srcs {
		s.close()
	}
	fo.board.update(func(s *Status) {
		if s.State != Failed {
			s.State, s.Detail = Stopped, ""
		}
	})
}

// step reads everything there is and looks for rotation, once.
func (fo *follower) step(ctx context.Context) error {
	before := fo.looked
	fo.looked = time.Now()
	if before.IsZero() {
		before = fo.looked
	}
	fo.before = before
	if fo.resume != nil {
		if ok, err := fo.find(ctx); !ok {
			return err
		}
	}
	if err := fo.drainAll(ctx); err != nil {
		return fo.reopen(ctx, err)
	}
	fo.pause()
	switched, err := fo.look()
	if !fo.live && err == nil && len(fo.srcs) > 0 {
		fo.leaveOld()
	}
	fo.live = true
	if switched { // the old file to its end once more, then the new one
		if derr := fo.drainAll(ctx); derr != nil {
			return fo.reopen(ctx, derr)
		}
	}
	if ferr := fo.flush(ctx, true); ferr != nil {
		return ferr
	}
	if err != nil || fo.nothing() {
		return err
	}
	if fo.problem != "" || fo.missing {
		fo.log.Info("following", "input", fo.id)
		fo.problem, fo.missing = "", false
	}
	return nil
}

func (fo *follower) pause() {
	if fo.opts.between != nil {
		fo.opts.between()
	}
}

// reopen is called when a file could not be read (a stale NFS handle, a bad disk). It hands over what was gathered, and lets the next step
// open the files anew.
func (fo *follower) reopen(ctx context.Context, cause error) error {
	if err := fo.flush(ctx, false); err != nil || len(fo.srcs) == 0 {
		return cause
	}
	fo.resume = nil
	for _, s := range fo.srcs {
		fo.resume = append(fo.resume, s.position())
		s.close()
	}
	fo.srcs, fo.since, fo.live = nil, fo.seen, false
	clear(fo.joins) // read again from the checkpoint
	return cause
}

// ownPace no longer waits for other files.
func (fo *follower) ownPace() {
	if fo.pace != nil {
		fo.pace.leave(fo.id)
		fo.pace = nil
	}
}

// fail reports an error. The next step tries again.
func (fo *follower) fail(err error) {
	fo.ownPace()
	text := describe(err)
	if text != fo.problem {
		fo.log.Warn("cannot read the log; trying again", "input", fo.id, "error", err, "hint", hint.Of(err))
		fo.problem = text
	}
	fo.board.update(func(s *Status) { s.State, s.Detail, s.LastError = Failed, "trying again", text })
}

// wait reports that there is nothing to read yet.
func (fo *follower) wait() {
	fo.ownPace()
	if !fo.missing {
		fo.log.Warn("the log file does not exist; waiting for it", "input", fo.id, "path", fo.path)
		fo.missing = true
	}
	detail, home := "waiting for "+fo.path+" to appear", hiddenHome(fo.path)
	if home != "" {
		detail += ": " + HomeHint(home)
	}
	fo.board.update(func(s *Status) {
		s.State, s.Detail, s.LastError, s.Missing, s.Hidden = Waiting, detail, "", true, home != ""
	})
}
