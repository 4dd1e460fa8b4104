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
)

// GlobOptions changes how a glob of files is followed. Zero values mean the defaults.
type GlobOptions struct {
	File   FileOptions                     // of each file; Back is shared by those that are there at the start
	Marks  map[string][]byte               // committed marks by ID; those of other inputs may be among them
	Scan   time.Duration                   // between looks for new files; default 500 ms
	Forget time.Duration                   // a file is forgotten when its path is gone and it was quiet for so long; default 5 min
	Max    int                             // files followed at once; default 4096, or half of the files that the process may open
	Log    *slog.Logger                    // default: none
	input  func(string, FileOptions) Input // tests

	id      string                   // instead of that of the pattern, with list
	list    func() []string          // the files to follow, instead of those that the pattern matches
	program func(path string) string // see FileOptions
}

// Glob follows all files that match a pattern of [filepath.Match], now and later. Each is a File with its own ID and mark, so it
// keeps its place when the config names it in another way. If more than Max files match, the ones that were written to last are
// followed.
//
// Rotated files that match are not read by themselves, but as part of the log that they were: compressed ones, and those with a
// name like mail.log.1 if there is a mail.log. A file that gets another name that matches is read on where it was left, unless
// the agent is killed just then. A symbolic link to a file that matches too is left out.
type Glob struct {
	pattern string
	opts    GlobOptions

	mu    sync.Mutex
	board Status // of the glob itself
	parts map[string]*part
}

// part is one file that is followed.
type part struct {
	path   string
	in     Input
	cancel context.CancelFunc
	done   chan error
	inos   []uint64 // inodes of the files being read, by the last mark; at first that of the path
	mark   []byte   // of the last batch
	caught bool     // its end was reached once
	gone   time.Time
}

// NewGlob returns the input for an absolute pattern.
func NewGlob(pattern string, opts GlobOptions) *Glob {
	opts.Scan = positive(opts.Scan, 500*time.Millisecond)
	opts.Forget = positive(opts.Forget, 5*time.Minute)
	opts.Max = positive(opts.Max, maxFiles())
	opts.File.Back = positive(opts.File.Back, 256<<20)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	opts.File.Log = opts.Log
	if opts.input == nil {
		opts.input = func(path string, o FileOptions) Input { return NewFile(path, o) }
	}
	g := &Glob{pattern: filepath.Clean(pattern), opts: opts, parts: map[string]*part{}}
	g.board = Status{Input: g.ID(), State: Stopped}
	return g
}

// maxFiles is how many files may be followed. One that is quiet takes about 20 KiB and a look a second.
func maxFiles() int {
	const most = 4096
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 64
	}
	return int(max(1, min(most, l.Cur/2)))
}

// IsGlob tells whether a path is a pattern.
func IsGlob(path string) bool { return strings.ContainsAny(path, "*?[") }

// ID is "file:" and the pattern.
func (g *Glob) ID() string {
	if g.opts.id != "" {
		return g.opts.id
	}
	return "file:" + g.pattern
}

// Status adds up lags and counts of all files, and has the worst state. Parts has the files one by one.
func (g *Glob) Status() Status {
	g.mu.Lock()
	s := g.board
	g.mu.Unlock()
	for _, p := range g.Parts() {
		s.Lag += p.Lag
		s.Lines += p.Lines
		s.Truncated += p.Truncated
		s.Suppressed += p.Suppressed
		s.LastLine = later(s.LastLine, p.LastLine)
		if p.State == Failed || p.State == Reading && s.State == Following {
			s.State = p.State
		}
		if p.LastError != "" {
			s.LastError = p.LastError
		}
	}
	return s
}

// Parts returns the status of each file, in the order of their names.
func (g *Glob) Parts() []Status {
	g.mu.Lock()
	list := make([]*part, 0, len(g.parts))
	for _, p := range g.parts {
		list = append(list, p)
	}
	g.mu.Unlock()
	slices.SortFunc(list, func(a, b *part) int { return strings.Compare(a.path, b.path) })
	out := make([]Status, len(list))
	for i, p := range list {
		out[i] = p.in.Status()
	}
	return out
}

// Run implements Input. The batches are those of the files, with Of set. One more, without lines and with the glob's own ID,
// comes when all files that were there have been read to their ends.
func (g *Glob) Run(ctx context.Context, _ []byte, out chan<- Batch) error {
	if _, err := filepath.Match(g.pattern, ""); g.opts.list == nil && (err != nil || !filepath.IsAbs(g.pattern)) {
		err := hint.New("for example /var/log/exim4/*log", "follow %.200q: not an absolute pattern", g.pattern)
		g.set(func(s *Status) { s.State, s.LastError = Failed, describe(err) })
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	w := &globber{g: g, opts: &g.opts, ctx: ctx, batches: make(chan Batch), lefts: make(chan position, 16), left: map[uint64]position{}, marks: maps.Clone(g.opts.Marks), rests: map[string]bool{}, first: true}
	if w.marks == nil {
		w.marks = map[string][]byte{}
	}
	defer func() {
		stop()
		for _, p := range w.parts() {
			<-p.done
		}
		g.set(func(s *Status) { s.State, s.Detail = Stopped, "" })
	}()
	w.opts.File.hub = newHub(g.opts.Log)
	var hub sync.WaitGroup
	defer hub.Wait()
	hub.Go(func() { w.opts.File.hub.run(ctx) })
	tick := time.NewTimer(g.opts.Scan)
	defer tick.Stop()
	if !w.scan(out) {
		return nil
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case b := <-w.batches:
			if !w.pass(b, out) {
				return nil
			}
		case pos := <-w.lefts:
			w.leave(pos)
		case began := <-tick.C:
			if !w.scan(out) {
				return nil
			}
			// With thousands of files a scan takes long. It gets a twentieth of the time at most.
			tick.Reset(max(g.opts.Scan, 20*time.Since(began)))
		}
	}
}

func (g *Glob) set(fn func(*Status)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fn(&g.board)
}

// globber is the state of one Run.
type globber struct {
	g        *Glob
	opts     *GlobOptions
	ctx      context.Context
	batches  chan Batch
	lefts    chan position
	left     map[uint64]position // where the reading of files ended that nobody reads now, by inode
	marks    map[string][]byte   // of the start, until they are used
	rests    map[string]bool     // IDs of files that there is no room for; their marks are kept while the file is there
	known    map[uint64][]known  // the places in marks by inode; nil until they are needed
	first    bool                // the first scan is not done
	caughtUp bool
	told     bool // the log says that there are too many files
}

// maxLeft bounds globber.left.
const maxLeft = 1024

func (w *globber) leave(p position) {
	if len(w.left) >= maxLeft {
		for ino := range w.left { // any
			delete(w.left, ino)
			break
		}
	}
	w.left[p.Ino] = p
}

// leaveAll takes in where parts have stopped reading. It must know that of a file before a scan finds the file under another name.
func (w *globber) leaveAll() {
	for {
		select {
		case p := <-w.lefts:
			w.leave(p)
		default:
			return
		}
	}
}

func (w *globber) parts() []*part {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	out := make([]*part, 0, len(w.g.parts))
	for _, p := range w.g.parts {
		out = append(out, p)
	}
	return out
}

// pass hands a file's batch on. It returns false when ctx is done.
func (w *globber) pass(b Batch, out chan<- Batch) bool {
	w.g.mu.Lock()
	p := w.g.parts[strings.TrimPrefix(b.Input, "file:")]
	w.g.mu.Unlock()
	if p == nil {
		return true // cannot be: it was waited for when it was forgotten
	}
	p.mark = b.Mark
	p.caught = p.caught || b.CaughtUp
	if m, err := decodeMark(b.Mark); err == nil {
		p.inos = p.inos[:0]
		for _, f := range m.Files {
			p.inos = append(p.inos, f.Ino)
		}
	}
	b.Of = w.g.ID()
	return send(w.ctx, out, b) && w.catchUp(out)
}

// catchUp hands over one batch when all files were read to their ends, or cannot be read.
func (w *globber) catchUp(out chan<- Batch) bool {
	if w.caughtUp {
		return true
	}
	for _, p := range w.parts() {
		if p.caught {
			continue
		}
		if st := p.in.Status().State; st != Failed && st != Waiting {
			return true
		}
	}
	w.caughtUp = true
	now := time.Now()
	return send(w.ctx, out, Batch{Input: w.g.ID(), Of: w.g.ID(), Mark: mark{Time: now.UnixMicro()}.encode(), CaughtUp: true, Read: now})
}

// Check says what would keep Run from reading now; nil if nothing. The error may have a hint.
func (g *Glob) Check() error {
	paths, err := filepath.Glob(g.pattern)
	if err != nil {
		return err
	}
	w := &globber{g: g, opts: &g.opts}
	var all []error
	n := 0
	for _, p := range paths {
		if fi, err := os.Stat(p); err != nil || !fi.Mode().IsRegular() || w.rotated(p) {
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
	if n > g.opts.Max {
		all = append(all, tooMany(n-g.opts.Max, g.opts.Max))
	}
	return errors.Join(all...)
}

// tooMany is the error for a pattern that matches more files than can be followed.
func tooMany(more, limit int) error {
	return hint.New("narrow the pattern, or name several", "%d more files match than the %d that can be followed", more, limit)
}
