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
	"time"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// defaultMaxBackfill is the default of FileOptions.MaxBackfill.
const defaultMaxBackfill = 256 << 20

// fileIDPrefix precedes the path or pattern in the ID of a File or Glob.
const fileIDPrefix = "file:"

// FileOptions configures a File. Zero values select the defaults.
type FileOptions struct {
	MaxBackfill    int64                // bytes of an existing file to read if there is no checkpoint; default 256 MiB
	BackfillSince  time.Time            // if set, MaxBackfill is exceeded to include all lines since then
	SkipBefore     time.Time            // if there is no checkpoint, lines with an older timestamp are skipped
	Linger         time.Duration        // idle time after which a rotated file is closed; default 3 s
	PollInterval   time.Duration        // time between polls of a file that seems unchanged; default 1 s
	Synchronizer   *Synchronizer        // optional; reads the old lines of several files in timestamp order
	ParseTimestamp stream.TimestampFunc // parses timestamps to detect the log's time zone; optional
	Log            *slog.Logger         // logger; default: discard

	HostZone *time.Location // overrides the host's time zone in tests
	testHook func()         // called between file system operations in tests

	// A Glob sets these for each of its files.
	program      string                // program name to insert into container lines without a syslog tag
	hub          *pace.Hub             // inotify instance shared by the files of a glob
	onFileClosed func(stream.Position) // called with the last read position when a rotated file is closed
}

// File follows a log file by name, across rotations.
//
// A checkpoint holds the read positions that a previous run has reached; see stream.Checkpoint.
//
// Without a checkpoint, an existing file is read from its start, limited to its last MaxBackfill bytes. With a
// checkpoint, reading resumes where it stopped. If the file has been rotated since the checkpoint or the last poll, the
// rotated files (mail.log.1, mail.log-20260131, mail-20260131.log, old/mail.log.2.gz and similar) are read first, in
// order. A rotated file is closed once it has been idle for Linger and the new file has lines; until then, both are
// read. A truncated file is read from its start, after the remainder of the copy that logrotate made. If the file is
// replaced by an edited copy of itself, reading continues after the lines that have already been read.
//
// Lines are lost
//   - if they are written to a rotated file that has been idle for Linger while the new file has lines;
//   - if they are written between logrotate's copy and truncate steps (copytruncate);
//   - if they have no newline when their file is copied for a truncation, or is closed after a rotation;
//   - if their file is removed, cannot be decompressed, or is moved where locate does not search, before it is opened;
//   - if an old file is moved back, or then rotated again, before all lines were committed;
//   - if they are new in an edited copy that lacks the last line read, and have the same timestamp as that line.
//
// Lines are read twice
//   - if an edit removes or changes both the first line and the last eight lines read, in a log without timestamps;
//   - if the agent stops, or the editor pauses for Linger, while the file is being overwritten with a copy;
//   - if an old file is moved back, and the agent restarts after it has closed that file or a newer one;
//   - if a closed old file is appended to or copied, and the newer file is missing or emptied at the next start.
type File struct {
	path   string
	opts   FileOptions
	status stream.StatusHolder

	mu   sync.Mutex // guards the fields below, which Run sets for Status
	ino  uint64     // inode of the current file
	size int64      // size of the current file when Status.Lag was computed
}

// NewFile returns an input for the log file at path, which need not exist.
func NewFile(path string, opts FileOptions) *File {
	opts.MaxBackfill = cmp.Or(opts.MaxBackfill, defaultMaxBackfill)
	opts.Linger = cmp.Or(opts.Linger, 3*time.Second)
	opts.PollInterval = cmp.Or(opts.PollInterval, time.Second)

	f := &File{path: filepath.Clean(path), opts: opts}
	f.status.Init(f.ID())
	if opts.Synchronizer != nil {
		opts.Synchronizer.join(f.ID())
	}
	return f
}

// ID returns "file:" followed by the path.
func (f *File) ID() string { return fileIDPrefix + f.path }

// Check returns the error that would currently prevent Run from reading, or nil. The error may carry a hint.
func (f *File) Check() error {
	file, _, err := OpenRegular(f.path)
	if err != nil {
		return err
	}
	return file.Close()
}

// FileOptions returns the options with which the file is read.
func (f *File) FileOptions() FileOptions { return f.opts }

// Status returns the state and the counters of the input. It is safe to call from any goroutine.
func (f *File) Status() stream.Status {
	s := f.status.Get()
	if s.State != stream.Following && s.State != stream.Reading {
		return s
	}

	f.mu.Lock()
	ino := f.ino
	size := f.size
	f.mu.Unlock()

	// The file may have grown while Run was blocked sending a batch, so add the growth to the lag.
	fi, err := os.Stat(f.path)
	if err == nil && sysStat(fi).Ino == ino {
		s.Lag += max(0, fi.Size()-size)
	}
	return s
}

// Run implements stream.Input. It returns an error only if the path refers to something other than a regular file.
func (f *File) Run(ctx context.Context, checkpointData []byte, out chan<- stream.Batch) error {
	fo := f.newFollower(out)
	defer fo.close()
	defer fo.leaveSynchronizer()

	if err := f.Check(); errors.Is(err, errNotRegular) {
		return f.status.Fail(err)
	}
	if checkpointData != nil {
		fo.restoreCheckpoint(checkpointData)
	}

	hub := f.opts.hub
	if hub == nil {
		hub = pace.NewHub(ctx, fo.Log)
		defer hub.Close()
	}
	watch := pace.WatchDir(f.path, hub, f.opts.PollInterval)
	defer watch.Close()

	for ctx.Err() == nil {
		if err := fo.poll(ctx); err != nil && ctx.Err() == nil {
			fo.reportError(err)
		}
		watch.Wait(ctx)
	}

	return nil
}

// A follower holds the state of one call of File.Run. It keeps the log's current file open, along with the rotated
// files that may still be written to. In each poll, it reads them all and then checks for a new file at the path.
type follower struct {
	stream.Output
	file    *File
	path    string
	opts    FileOptions
	readBuf []byte // read buffer set by tests; if nil, one is taken from the pool

	files []*openFile // open files, oldest first; all but the last have been rotated
	// freshStart is true if there was no checkpoint and the log has never been missing or empty. The first file then
	// has lines of unknown age, and only its last MaxBackfill bytes are read.
	freshStart bool
	// resumePositions holds the saved read positions whose files the next poll must open. It is nil once they are open.
	resumePositions []stream.Position
	// unreadSince is the time after which rotated files count as unread. It is set to the checkpoint's timestamp on
	// restore, and cleared once the newest file in the checkpoint has been found.
	unreadSince time.Time

	oldDirs  []oldlogs.Location     // subdirectories and namings that have turned out to be those of this log
	heads    map[fileVersion][]byte // cache of headOf
	canceled func() error           // the Err method of the current poll's context

	predecessor    *predecessor      // the newest file, if it is gone and no other file has been opened since
	finalPositions []stream.Position // offsets at which reading stopped in closed rotated files
	dirty          bool              // a read position has changed since the last batch

	zoneDetector *record.ZoneDetector // detects the time zone of the timestamps
	skipBefore   time.Time            // FileOptions.SkipBefore; cleared once a newer line is read
	decoder      *record.Decoder      // extracts the lines from the records of a container's log

	// synchronizer keeps this file at about the same log time as other logs. It is nil once this file's end is reached.
	synchronizer *Synchronizer
	batchStart   time.Time // timestamp of the batch's first line; set only with a synchronizer

	hasReadBacklog    bool      // a poll has read the log to its end, or has found that it does not exist
	rotationChecked   bool      // the first rotation check is complete
	pollStart         time.Time // start time of the current call of poll
	prevPollStart     time.Time // start time of the previous call of poll
	lastRotationCheck time.Time // start time of the last complete rotation check; initially the checkpoint's time
	fileMissing       bool      // the last rotation check found no file at the path
	loggedMissing     bool      // a warning about the missing file has been logged
}

func (f *File) newFollower(out chan<- stream.Batch) *follower {
	zones := record.NewZoneDetector(f.opts.ParseTimestamp, f.opts.HostZone)
	return &follower{
		Output:       stream.NewOutput(f.ID(), out, f.opts.Log, &f.status),
		file:         f,
		path:         f.path,
		opts:         f.opts,
		freshStart:   true,
		zoneDetector: zones,
		skipBefore:   f.opts.SkipBefore,
		decoder:      record.NewDecoder(zones, record.Options{Program: f.opts.program}),
		synchronizer: f.opts.Synchronizer,
	}
}

// restoreCheckpoint makes the follower resume at an encoded checkpoint.
func (fo *follower) restoreCheckpoint(data []byte) {
	checkpoint, err := stream.DecodeCheckpoint(data)
	if err == nil && checkpoint.Cursor != "" {
		err = fmt.Errorf("%w: belongs to the journal, not to a file", stream.ErrBadCheckpoint)
	}
	if err != nil {
		fo.Log.Warn("starting without a checkpoint; lines may be counted twice", "input", fo.InputID, "error", err)
		return
	}

	fo.resumePositions = checkpoint.Files
	fo.unreadSince = checkpoint.Timestamp()
	fo.lastRotationCheck = checkpoint.Timestamp()
	fo.zoneDetector.Load(checkpoint.Zones)

	fo.freshStart = false
	fo.skipBefore = time.Time{}
}

func (fo *follower) close() {
	for _, f := range fo.files {
		f.close()
	}
	fo.ReportStop()
}

// poll reads all available lines and checks once whether the log was rotated.
func (fo *follower) poll(ctx context.Context) error {
	now := time.Now()
	fo.prevPollStart = cmp.Or(fo.pollStart, now)
	fo.pollStart = now
	fo.canceled = ctx.Err

	if len(fo.resumePositions) > 0 {
		opened, err := fo.openCheckpointFiles()
		if !opened {
			return err
		}
	}

	if err := fo.drainAll(ctx); err != nil {
		return fo.reopen(ctx, err)
	}

	fo.runTestHook()

	// The old files are those that exist before the first rotation check, and that it does not open. A later listing
	// could include a file that was rotated after the check, and whose lines are unread.
	var rotated []rotatedFile
	if !fo.rotationChecked {
		rotated = nonEmptyRotated(fo.path)
	}

	// A failed rotation check is reported last, so that the lines of the open files are still delivered.
	switched, rotationErr := fo.checkRotation()
	fo.runTestHook()
	if rotationErr == errRotationInProgress {
		rotationErr = nil // the last rename will trigger another poll
	} else if rotationErr == nil {
		fo.recordOldFileEnds(rotated)
	}
	fo.rotationChecked = true
	if switched { // drain the old file once more, then read the new one
		if err := fo.drainAll(ctx); err != nil {
			return fo.reopen(ctx, err)
		}
	}

	if err := fo.flush(ctx, stream.AtEnd); err != nil {
		return err
	}
	if rotationErr != nil {
		return rotationErr
	}
	fo.hasReadBacklog = true
	if fo.hasNoFile() {
		return nil
	}

	// The poll has succeeded. If a problem was logged before, log that it is over.
	if fo.LastLoggedError != "" || fo.loggedMissing {
		fo.Log.Info("following", "input", fo.InputID)
		fo.LastLoggedError = ""
		fo.loggedMissing = false
	}
	return nil
}

// runTestHook lets a test change the files between two file system operations.
func (fo *follower) runTestHook() {
	if fo.opts.testHook != nil {
		fo.opts.testHook()
	}
}

// reopen handles a read error, such as a stale NFS handle or a disk failure. It flushes the pending lines, closes the
// files, and makes the next poll open them at the same positions, as after a restart. It always returns cause.
func (fo *follower) reopen(ctx context.Context, cause error) error {
	if err := fo.flush(ctx, stream.NotAtEnd); err != nil || len(fo.files) == 0 {
		return cause
	}

	fo.resumePositions = nil
	for _, f := range fo.files {
		fo.resumePositions = append(fo.resumePositions, f.position())
		f.close()
	}
	fo.files = nil
	fo.unreadSince = fo.lastRotationCheck
	fo.rotationChecked = false
	fo.decoder.ForgetPending() // incomplete container lines will be reread from the checkpoint
	return cause
}

// leaveSynchronizer removes this file from the Synchronizer, so that it no longer waits for other logs or delays them.
func (fo *follower) leaveSynchronizer() {
	if fo.synchronizer != nil {
		fo.synchronizer.leave(fo.InputID)
		fo.synchronizer = nil
	}
}

// reportError logs err and shows it in Status. The next poll retries the read.
func (fo *follower) reportError(err error) {
	fo.leaveSynchronizer()
	fo.ReportFailure("cannot read log; retrying", "retrying", err)
}

// reportLostLines logs why lines may have been missed, and shows that in Status.
func (fo *follower) reportLostLines(cause error) {
	fo.Log.Warn("lines of a rotated log may have been missed", "input", fo.InputID, "error", cause)
	fo.Status.Update(func(s *stream.Status) { s.LossDetectedAt = time.Now() })
}

// reportMissing logs that the file does not exist yet and shows that in Status.
func (fo *follower) reportMissing() {
	fo.leaveSynchronizer()
	if !fo.loggedMissing {
		fo.Log.Warn("log file does not exist; waiting for it to be created", "input", fo.InputID, "path", fo.path)
		fo.loggedMissing = true
	}

	detail := "waiting for " + fo.path + " to be created"
	home := hiddenHome(fo.path)
	if home != "" {
		detail += ": " + ProtectHomeHint(home)
	}
	fo.Status.Update(func(s *stream.Status) {
		s.State = stream.Waiting
		s.Detail = detail
		s.LastError = ""
		s.Missing = true
		s.HiddenByProtectHome = home != ""
	})
}
