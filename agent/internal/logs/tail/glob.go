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

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/pace"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// GlobOptions configures a Glob. Zero values select the defaults.
type GlobOptions struct {
	File         FileOptions                            // options for each file; MaxBackfill is divided among the initial files
	Checkpoints  map[string][]byte                      // saved read positions by input ID; may include unrelated inputs
	ScanInterval time.Duration                          // interval between scans for new files; default 500 ms
	ForgetAfter  time.Duration                          // idle time after which a deleted file is forgotten; default 5 min
	MaxFiles     int                                    // files followed at once; default 4096, capped at half of RLIMIT_NOFILE
	Log          *slog.Logger                           // logger; default: discard
	newInput     func(string, FileOptions) stream.Input // replaces NewFile in tests

	ID             string                   // input ID to use instead of the pattern if ListFiles is set
	ListFiles      func() []string          // returns the files to follow instead of the pattern's matches
	ProgramForFile func(path string) string // returns FileOptions.program for a file
}

// Glob follows all files that match a [filepath.Match] pattern, including files created later. Each file is a File with
// its own ID and checkpoint, so it keeps its read position if the config later names it directly or by another pattern.
// If more than MaxFiles files match, the most recently written ones are followed.
//
// Rotated files that match are read as part of their original log, not separately. These are compressed files, and
// files such as mail.log.1 if mail.log exists. If a file is renamed to another matching name, reading continues at the
// same position, unless the agent is killed at that moment. A symbolic link to another matching file is ignored.
type Glob struct {
	pattern string
	opts    GlobOptions

	mu     sync.Mutex
	status stream.Status // status of the glob itself, without its files
	files  map[string]*globFile
}

// globFile is one file that a Glob follows.
type globFile struct {
	path         string
	input        stream.Input
	cancel       context.CancelFunc
	done         chan error
	inodes       []uint64 // inodes listed in the last checkpoint; initially the inode at path
	checkpoint   []byte   // checkpoint of the last batch
	caughtUp     bool     // the end of the file has been reached at least once
	missingSince time.Time
}

// NewGlob returns an input for an absolute glob pattern.
func NewGlob(pattern string, opts GlobOptions) *Glob {
	opts.ScanInterval = stream.PositiveOr(opts.ScanInterval, 500*time.Millisecond)
	opts.ForgetAfter = stream.PositiveOr(opts.ForgetAfter, 5*time.Minute)
	opts.MaxFiles = stream.PositiveOr(opts.MaxFiles, defaultMaxFiles())
	opts.File.MaxBackfill = stream.PositiveOr(opts.File.MaxBackfill, 256<<20)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	opts.File.Log = opts.Log
	if opts.newInput == nil {
		opts.newInput = func(path string, o FileOptions) stream.Input { return NewFile(path, o) }
	}
	g := &Glob{pattern: filepath.Clean(pattern), opts: opts, files: map[string]*globFile{}}
	g.status = stream.Status{Input: g.ID(), State: stream.Stopped}
	return g
}

// defaultMaxFiles returns the default limit on followed files. An idle file costs about 20 KiB and one poll per second.
func defaultMaxFiles() int {
	const limit = 4096
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 64
	}
	return int(max(1, min(limit, l.Cur/2)))
}

// IsGlob reports whether path contains glob metacharacters.
func IsGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

// ID returns "file:" followed by the pattern.
func (g *Glob) ID() string {
	if g.opts.ID != "" {
		return g.opts.ID
	}
	return "file:" + g.pattern
}

// FileOptions returns the options with which each file is read.
func (g *Glob) FileOptions() FileOptions { return g.opts.File }

// Status returns the summed lag and counters of all files, and their worst state. Use Parts for individual files.
func (g *Glob) Status() stream.Status {
	g.mu.Lock()
	s := g.status
	g.mu.Unlock()
	for _, p := range g.Parts() {
		s.Lag += p.Lag
		s.Lines += p.Lines
		s.Truncated += p.Truncated
		s.Suppressed += p.Suppressed
		s.CRLineEnds = s.CRLineEnds || p.CRLineEnds
		s.LastLineAt = stream.Later(s.LastLineAt, p.LastLineAt)
		if p.State == stream.Failed || p.State == stream.Reading && s.State == stream.Following {
			s.State = p.State
		}
		s.LastError = cmp.Or(p.LastError, s.LastError)
	}
	return s
}

// Parts returns the status of each file, sorted by path.
func (g *Glob) Parts() []stream.Status {
	list := g.followedFiles()
	slices.SortFunc(list, func(a, b *globFile) int { return strings.Compare(a.path, b.path) })
	out := make([]stream.Status, len(list))
	for i, p := range list {
		out[i] = p.input.Status()
	}
	return out
}

// Run implements stream.Input. It forwards the batches of all files, with Batch.Parent set to the glob's ID. Once all initial
// files have been read to the end, it sends one empty CaughtUp batch under that ID.
func (g *Glob) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	if _, err := filepath.Match(g.pattern, ""); g.opts.ListFiles == nil && (err != nil || !filepath.IsAbs(g.pattern)) {
		err := hint.New("use an absolute path, such as /var/log/exim4/*log", "cannot follow %.200q: not a valid absolute pattern", g.pattern)
		g.updateStatus(func(s *stream.Status) { s.State, s.LastError = stream.Failed, hint.Text(err) })
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	w := &globRunner{
		glob:           g,
		opts:           &g.opts,
		ctx:            ctx,
		batches:        make(chan stream.Batch),
		closedFiles:    make(chan stream.Position, 16),
		finalPositions: map[uint64]stream.Position{},
		checkpoints:    maps.Clone(g.opts.Checkpoints),
		excessFiles:    map[string]bool{},
		isFirstScan:    true,
	}
	if w.checkpoints == nil {
		w.checkpoints = map[string][]byte{}
	}
	hub, stopHub := pace.StartSharedHub(ctx, g.opts.Log)
	defer stopHub()
	w.opts.File.hub = hub
	defer func() {
		stop()
		for _, p := range w.glob.followedFiles() {
			<-p.done
		}
		g.updateStatus(func(s *stream.Status) {
			s.State = stream.Stopped
			s.Detail = ""
		})
	}()
	tick := time.NewTimer(g.opts.ScanInterval)
	defer tick.Stop()
	if !w.scan(out) {
		return nil
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case b := <-w.batches:
			if !w.forward(b, out) {
				return nil
			}
		case pos := <-w.closedFiles:
			w.recordFinalPosition(pos)
		case started := <-tick.C:
			if !w.scan(out) {
				return nil
			}
			// Scanning thousands of files is slow, so the pause is stretched until scans take at most about 5% of the
			// time.
			tick.Reset(time.Until(task.TickAfter(time.Now().Add(20*time.Since(started)), g.opts.ScanInterval)))
		}
	}
}

func (g *Glob) updateStatus(fn func(*stream.Status)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fn(&g.status)
}

// globRunner holds the state of one call of Glob.Run.
type globRunner struct {
	glob           *Glob
	opts           *GlobOptions
	ctx            context.Context
	batches        chan stream.Batch
	closedFiles    chan stream.Position
	finalPositions map[uint64]stream.Position // final positions in files that are no longer read, by inode
	checkpoints    map[string][]byte          // initial checkpoints that have not been used yet
	// excessFiles holds the IDs of the matching files that are not followed because MaxFiles has been reached. Their
	// checkpoints are kept while the files exist.
	excessFiles        map[string]bool
	savedPositions     map[uint64][]savedPosition // positions in checkpoints by inode; built on first use
	isFirstScan        bool                       // true until the first scan is complete
	caughtUp           bool
	warnedTooManyFiles bool // the warning about too many files has been logged
}

// maxFinalPositions is the number of closed files for which a Glob remembers where reading stopped.
const maxFinalPositions = 1024

func (w *globRunner) recordFinalPosition(p stream.Position) {
	if len(w.finalPositions) >= maxFinalPositions {
		for ino := range w.finalPositions { // evict an arbitrary entry
			delete(w.finalPositions, ino)
			break
		}
	}
	w.finalPositions[p.Ino] = p
}

// collectFinalPositions receives and records the offsets at which reading stopped in recently closed files. It must run
// before a scan finds such a file under a new name.
func (w *globRunner) collectFinalPositions() {
	for {
		select {
		case p := <-w.closedFiles:
			w.recordFinalPosition(p)
		default:
			return
		}
	}
}

func (g *Glob) followedFiles() []*globFile {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.files))
}

// forward sends a file's batch to out. It returns false when ctx is done.
func (w *globRunner) forward(b stream.Batch, out chan<- stream.Batch) bool {
	w.glob.mu.Lock()
	p := w.glob.files[strings.TrimPrefix(b.Input, "file:")]
	w.glob.mu.Unlock()
	if p == nil {
		return true // unreachable: a file's goroutine ends before the file is removed
	}
	p.checkpoint = b.Checkpoint
	p.caughtUp = p.caughtUp || b.CaughtUp
	if m, err := stream.DecodeCheckpoint(b.Checkpoint); err == nil {
		p.inodes = p.inodes[:0]
		for _, f := range m.Files {
			p.inodes = append(p.inodes, f.Ino)
		}
	}
	b.Parent = w.glob.ID()
	return stream.Send(w.ctx, out, b) && w.sendCaughtUp(out)
}

// sendCaughtUp sends a single CaughtUp batch once every file has been read to the end or is unreadable. It returns
// false when ctx is done.
func (w *globRunner) sendCaughtUp(out chan<- stream.Batch) bool {
	if w.caughtUp {
		return true
	}
	for _, p := range w.glob.followedFiles() {
		if p.caughtUp {
			continue
		}
		if st := p.input.Status().State; st != stream.Failed && st != stream.Waiting {
			return true
		}
	}
	w.caughtUp = true
	now := time.Now()
	return stream.Send(w.ctx, out, stream.Batch{
		Input:      w.glob.ID(),
		Parent:     w.glob.ID(),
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
	w := &globRunner{glob: g, opts: &g.opts}
	var all []error
	n := 0
	for _, p := range paths {
		if fi, err := os.Stat(p); err != nil || !fi.Mode().IsRegular() || w.isRotated(p) {
			continue
		}
		n++
		if err := NewFile(p, FileOptions{}).Check(); err != nil {
			all = append(all, err)
		}
	}
	if n == 0 {
		return fmt.Errorf("no file matches %s yet: %w", g.pattern, fs.ErrNotExist)
	}
	if n > g.opts.MaxFiles {
		all = append(all, tooManyFilesError(n-g.opts.MaxFiles, g.opts.MaxFiles))
	}
	return errors.Join(all...)
}

// tooManyFilesError returns the error for a pattern that matches more files than can be followed.
func tooManyFilesError(more, limit int) error {
	return hint.New("narrow the pattern, or split it into several patterns", "pattern matches too many files (%d over the limit of %d)", more, limit)
}
