package tail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// GlobOptions configures a Glob. Zero values select the defaults.
type GlobOptions struct {
	// File holds the options for each file. Its MaxBackfill is divided among the initial files.
	// The Glob also writes its own messages to File.Log.
	File FileOptions

	Checkpoints  map[string][]byte // saved read positions by input ID; may include unrelated inputs
	ScanInterval time.Duration     // interval between scans for new files; default 500 ms
	ForgetAfter  time.Duration     // idle time after which a deleted file is forgotten; default 5 min
	MaxFiles     int               // files followed at once; default 4096, capped at half of RLIMIT_NOFILE

	ID             string                   // input ID to use instead of the pattern if ListFiles is set
	ListFiles      func() []string          // returns the files to follow instead of the pattern's matches
	ProgramForFile func(path string) string // returns FileOptions.program for a file
}

// Glob follows all files that match a [filepath.Match] pattern, such as /var/log/exim4/*log, including files created
// later. It scans for matches periodically, runs a File for each, and forwards their batches of lines.
//
// Each File has its own ID and checkpoint (its saved read position), so it keeps its position if the config later names
// it directly or by another pattern. If more than MaxFiles files match, the most recently written ones are followed.
// Among many files, those that have not been written for a week are closed until they change.
//
// Rotated files that match are read as part of their original log, not separately. These are compressed files, and
// files such as mail.log.1 if mail.log exists. If a file is renamed to another matching name, reading continues at the
// same position, unless the agent is killed at that moment. A symbolic link to another matching file is ignored.
type Glob struct {
	pattern string
	opts    GlobOptions
	status  stream.StatusHolder // status of the glob itself, without its files

	// files holds the followed files by path. Only the goroutine that executes Run changes it, so that goroutine may
	// read it without the lock.
	mu    sync.Mutex
	files map[string]*globFile
}

// globFile is one file that a Glob follows.
type globFile struct {
	path   string
	input  *File
	cancel context.CancelFunc
	done   chan struct{} // closed when input.Run has returned

	inodes       []uint64  // inodes listed in the last checkpoint; initially the inode at path
	checkpoint   []byte    // checkpoint of the last batch
	caughtUp     bool      // the end of the file has been reached at least once
	missingSince time.Time // time at which a scan first found no file at path; zero if there is one
}

// NewGlob returns an input for an absolute glob pattern.
func NewGlob(pattern string, opts GlobOptions) *Glob {
	opts.ScanInterval = cmp.Or(opts.ScanInterval, 500*time.Millisecond)
	opts.ForgetAfter = cmp.Or(opts.ForgetAfter, 5*time.Minute)
	opts.MaxFiles = cmp.Or(opts.MaxFiles, defaultMaxFiles())
	opts.File.MaxBackfill = cmp.Or(opts.File.MaxBackfill, defaultMaxBackfill)
	opts.File.Log = cmp.Or(opts.File.Log, slog.New(slog.DiscardHandler))

	g := &Glob{pattern: filepath.Clean(pattern), opts: opts, files: map[string]*globFile{}}
	g.status.Init(g.ID())
	return g
}

// defaultMaxFiles returns the default limit on followed files. An idle file costs about 20 KiB and one poll per second.
func defaultMaxFiles() int {
	const limit, limitIfUnknown = 4096, 64
	var openFiles unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &openFiles) != nil {
		return limitIfUnknown
	}
	return int(max(1, min(limit, openFiles.Cur/2)))
}

// IsGlob reports whether path contains glob metacharacters.
func IsGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

// ID returns "file:" followed by the pattern.
func (g *Glob) ID() string { return cmp.Or(g.opts.ID, fileIDPrefix+g.pattern) }

// FileOptions returns the options with which each file is read.
func (g *Glob) FileOptions() FileOptions { return g.opts.File }

// Status returns the summed lag and counters of all files, and their worst state. Use Parts for individual files.
func (g *Glob) Status() stream.Status {
	s := g.status.Get()
	for _, part := range g.Parts() {
		s.Merge(part)
	}
	return s
}

// Parts returns the status of each file, sorted by path.
func (g *Glob) Parts() []stream.Status {
	files := g.followedFiles()
	slices.SortFunc(files, func(a, b *globFile) int { return strings.Compare(a.path, b.path) })

	parts := make([]stream.Status, len(files))
	for i, f := range files {
		parts[i] = f.input.Status()
	}
	return parts
}

// Run implements stream.Input. It forwards the batches of all files, with Batch.Parent set to the glob's ID. Once all
// initial files have been read to the end, it sends one empty CaughtUp batch under that ID.
func (g *Glob) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	if err := g.validatePattern(); err != nil {
		return g.status.Fail(err)
	}

	ctx, stop := context.WithCancel(ctx)
	hub, stopHub := pace.StartSharedHub(ctx, g.opts.File.Log)
	defer stopHub()
	defer func() {
		stop()
		for _, f := range g.followedFiles() {
			<-f.done
		}
		g.status.SetState(stream.Stopped, "")
	}()

	runner := g.newRunner(out)
	runner.hub = hub
	scanTimer := time.NewTimer(g.opts.ScanInterval)
	defer scanTimer.Stop()

	// ok becomes false when ctx is done during a send.
	for ok := runner.scan(ctx); ok; {
		select {
		case <-ctx.Done():
			return nil
		case b := <-runner.batches:
			ok = runner.forward(ctx, b)
		case pos := <-runner.closedFiles:
			runner.recordFinalPosition(pos)
		case started := <-scanTimer.C:
			ok = runner.scan(ctx)

			// Scanning thousands of files is slow, so the pause is stretched until scans take at most about 5% of the
			// time.
			earliest := time.Now().Add(20 * time.Since(started))
			next := task.TickAfter(earliest, g.opts.ScanInterval)
			scanTimer.Reset(time.Until(next))
		}
	}
	return nil
}

// validatePattern returns an error unless the pattern is well-formed and absolute.
func (g *Glob) validatePattern() error {
	if g.opts.ListFiles != nil {
		return nil // the pattern is not used
	}
	if _, err := filepath.Match(g.pattern, ""); err != nil || !filepath.IsAbs(g.pattern) {
		return hint.New("use an absolute path, such as /var/log/exim4/*log",
			"cannot follow %.200q: not a valid absolute pattern", g.pattern)
	}
	return nil
}

// globRunner holds the state of one call of Glob.Run.
type globRunner struct {
	*Glob
	out chan<- stream.Batch
	hub *pace.Hub

	// The followed files send to these channels.
	batches     chan stream.Batch
	closedFiles chan stream.Position // where reading stopped in a rotated file that has been closed

	// finalPositions holds, by inode, where reading stopped in files that are no longer read. If such a file appears
	// under another matching name, reading continues there.
	finalPositions map[uint64]stream.Position
	checkpoints    map[string][]byte          // checkpoints of the files that are not followed at present, by input ID
	savedPositions map[uint64][]savedPosition // positions in checkpoints by inode; built on first use
	// excessFiles holds the IDs of the matching files that are not followed, because MaxFiles has been reached or they
	// are dormant. Their checkpoints are kept while the files exist.
	excessFiles map[string]bool
	dormant     map[string]fs.FileInfo // the state in which closeDormant left each file, by path

	isFirstScan        bool // true until the first scan is complete
	caughtUp           bool // the glob's own CaughtUp batch has been sent
	warnedTooManyFiles bool // the warning about too many files has been logged
}

func (g *Glob) newRunner(out chan<- stream.Batch) *globRunner {
	r := &globRunner{
		Glob:           g,
		out:            out,
		batches:        make(chan stream.Batch),
		closedFiles:    make(chan stream.Position, 16),
		finalPositions: map[uint64]stream.Position{},
		checkpoints:    map[string][]byte{},
		excessFiles:    map[string]bool{},
		dormant:        map[string]fs.FileInfo{},
		isFirstScan:    true,
	}
	maps.Copy(r.checkpoints, g.opts.Checkpoints)
	return r
}

// maxFinalPositions is the number of closed files for which a Glob remembers where reading stopped.
const maxFinalPositions = 1024

func (r *globRunner) recordFinalPosition(p stream.Position) {
	if len(r.finalPositions) >= maxFinalPositions {
		for ino := range r.finalPositions { // evict an arbitrary entry
			delete(r.finalPositions, ino)
			break
		}
	}
	r.finalPositions[p.Ino] = p
}

// collectFinalPositions receives and records the offsets at which reading stopped in recently closed files. It must run
// before a scan finds such a file under a new name.
func (r *globRunner) collectFinalPositions() {
	for len(r.closedFiles) > 0 {
		r.recordFinalPosition(<-r.closedFiles)
	}
}

func (g *Glob) followedFiles() []*globFile {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.files))
}

// setCheckpoint records the checkpoint of f and the inodes that it lists.
func (f *globFile) setCheckpoint(data []byte) {
	f.checkpoint = data
	f.inodes = nil
	checkpoint, _ := stream.DecodeCheckpoint(data) // an invalid one lists no files
	for _, pos := range checkpoint.Files {
		f.inodes = append(f.inodes, pos.Ino)
	}
}

// forward passes on a file's batch. It returns false when ctx is done.
func (r *globRunner) forward(ctx context.Context, b stream.Batch) bool {
	f := r.files[strings.TrimPrefix(b.Input, fileIDPrefix)]
	if f == nil {
		return true // unreachable: a file's goroutine ends before the file is removed
	}

	f.setCheckpoint(b.Checkpoint)
	f.caughtUp = f.caughtUp || b.CaughtUp

	b.Parent = r.ID()
	return stream.Send(ctx, r.out, b) && r.sendCaughtUp(ctx)
}

// sendCaughtUp sends a single CaughtUp batch once every file has been read to the end or is unreadable. It returns
// false when ctx is done.
func (r *globRunner) sendCaughtUp(ctx context.Context) bool {
	if r.caughtUp {
		return true
	}

	for _, f := range r.files {
		if f.caughtUp {
			continue
		}
		if state := f.input.Status().State; state != stream.Failed && state != stream.Waiting {
			return true
		}
	}

	r.caughtUp = true
	now := time.Now()
	return stream.Send(ctx, r.out, stream.Batch{
		Input:      r.ID(),
		Parent:     r.ID(),
		Checkpoint: stream.Checkpoint{Time: now.UnixMicro()}.Encode(),
		CaughtUp:   true,
		ReadTime:   now,
	})
}

// Check returns the error that would currently prevent Run from reading, or nil. The error may carry a hint.
func (g *Glob) Check() error {
	paths, err := filepath.Glob(g.pattern)
	if err != nil {
		return err
	}

	noneFollowed := globRunner{Glob: &Glob{}} // recognizes rotated files only by what is on disk
	var errs []error
	matches := 0
	for _, path := range paths {
		fi, err := os.Stat(path)
		if err != nil || !fi.Mode().IsRegular() || noneFollowed.isRotated(path) {
			continue
		}
		matches++
		file := NewFile(path, FileOptions{})
		errs = append(errs, file.Check()) // errors.Join ignores nil
	}

	if matches == 0 {
		return fmt.Errorf("no file matches %s yet: %w", g.pattern, fs.ErrNotExist)
	}
	if matches > g.opts.MaxFiles {
		errs = append(errs, tooManyFilesError(matches-g.opts.MaxFiles, g.opts.MaxFiles))
	}
	return errors.Join(errs...)
}

// tooManyFilesError returns the error for a pattern that matches more files than can be followed.
func tooManyFilesError(excess, limit int) error {
	return hint.New("narrow the pattern, or split it into several patterns",
		"pattern matches too many files (%d over the limit of %d)", excess, limit)
}
