package tail

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestFileRandomRotationScenarios runs random actions of two writers, a log rotator and a crashing reader on real
// files. It compares the delivered lines with a model that tracks which lines must arrive and which may be lost (see
// File); none may arrive twice. The reader is stepped manually, so the result does not depend on machine speed. The
// test runs 100 scenarios, or 20000 with MXSHIELD_TEST_LONG=1.
func TestFileRandomRotationScenarios(t *testing.T) {
	seed := seeds.ForTest(t)
	n := 100
	if testenv.Long.IsMet() {
		n = 20000
	}
	var wg sync.WaitGroup
	work := make(chan uint64)
	var mu sync.Mutex
	failed := 0
	for range 8 { // several workers, because they sometimes wait for the disk
		wg.Go(func() {
			for s := range work {
				h := newScenario(s)
				trace, err := h.run(t)
				if err == nil {
					continue
				}
				h.shrink(t, func(lessTrace []string, lessErr error) {
					trace = lessTrace
					err = lessErr
				})
				mu.Lock()
				failed++
				if failed <= 5 {
					t.Errorf("scenario %d: %v\n  %s", s, err, strings.Join(trace, "\n  "))
				}
				mu.Unlock()
			}
		})
	}
	for _, s := range rareScenarios {
		work <- s
	}
	for i := range n {
		work <- seed*1_000_000 + uint64(i)
	}
	close(work)
	wg.Wait()
	if failed > 5 {
		t.Errorf("%d scenarios failed", failed)
	}
}

// rareScenarios holds the seeds of situations that occur about once in 20,000 scenarios.
var rareScenarios = []uint64{
	3876188890635109148, // a file is moved back and rotated again before a crash
	3647774405339548817, // the same, and a writer appends to it afterwards
	8770089197312099449, // a copy is read again after the log was removed
	8837666200409104116, // the log is truncated twice while an older copy is open
}

// scenario is a sequence of actions. The random arguments of an action are interpreted relative to the current state,
// so any action can be removed when shrinking.
type scenario struct {
	naming  string
	actions []action
}

type action struct {
	kind       string
	a, b       int
	duringStep []action // for a race, the actions that occur in the middle of a step
}

// actionWeights lists the kinds of action and their relative frequencies.
var actionWeights = []struct {
	do string
	n  int
}{
	{"write", 30}, {"step", 20}, {"commit", 10}, {"crash", 5}, {"start", 8}, {"rotate", 8}, {"copytruncate", 3}, {"quiet", 3},
	{"reopen", 10}, {"compress", 2}, {"delete", 1}, {"remove", 1}, {"olddir", 1}, {"back", 1}, {"truncate", 1}, {"age", 2},
	{"create", 1}, {"burst", 1}, {"fresh", 1}, {"inode", 1}, {"race", 6},
}

func newScenario(seed uint64) scenario {
	rnd := rand.New(rand.NewPCG(seed, 7))
	h := scenario{naming: []string{"number", "number", "date", "date", "number+ext", "date+ext", "link"}[rnd.IntN(7)]}
	total := 0
	for _, w := range actionWeights {
		total += w.n
	}
	draw := func() action {
		k := rnd.IntN(total)
		for _, w := range actionWeights {
			k -= w.n
			if k < 0 {
				return action{kind: w.do, a: rnd.IntN(1000), b: rnd.IntN(1000)}
			}
		}
		return action{}
	}
	for range 10 + rnd.IntN(60) {
		a := draw()
		for a.kind == "race" && len(a.duringStep) < 1+a.a%3 {
			switch in := draw(); in.kind {
			// Reader actions cannot occur during a step.
			case "step", "commit", "crash", "start", "quiet", "fresh", "age", "race":
			default:
				a.duringStep = append(a.duringStep, in)
			}
		}
		h.actions = append(h.actions, a)
	}
	return h
}

// shrink removes the actions that are not needed to reproduce a failure. It calls failed for each shorter failing
// scenario.
func (h scenario) shrink(t *testing.T, failed func([]string, error)) {
	for size := max(1, len(h.actions)/2); ; {
		cut := false
		for i := 0; i+size <= len(h.actions); {
			less := scenario{h.naming, slices.Delete(slices.Clone(h.actions), i, i+size)}
			if trace, err := less.run(t); err != nil {
				failed(trace, err)
				h = less
				cut = true
			} else {
				i += size
			}
		}
		if size == 1 && !cut {
			return
		}
		if size > 1 {
			size /= 2
		}
	}
}

// logModel tracks the expected state of the real files in dir.
type logModel struct {
	dir, path string
	naming    string
	files     []*modelFile
	writers   [2]struct {
		f    *os.File
		file *modelFile
	}
	lines            map[string]*modelLine
	allowedFragments map[string]int // line fragments that may be delivered, and how many times
	nextLine         int
	rotations        int
	trace            []string
	fo               *follower
	out              chan stream.Batch
	generation       int // number of times the reader has been started
	checkpoint       []byte
	unordered        bool
	movedBack        *modelFile     // file that was moved back since the last commit
	wasMovedBack     bool           // any file has been moved back
	committed        []string       // lines that have been committed
	uncommitted      []stream.Batch // batches delivered but not yet committed
}

// modelFile models one inode, regardless of its name.
type modelFile struct {
	id          int
	name        string       // empty if the file has been deleted
	lines       []*modelLine // lines currently in the file
	all         []*modelLine // all lines ever written to the file
	partial     *modelLine   // incomplete line at the end of the file
	partialLen  int          // bytes of the incomplete line that have been written
	copied      bool         // the file was created by copytruncate
	closed      bool         // idle for so long that the reader may have closed the file
	mayBeMissed bool         // see allowLossAfterMoveBack
	openedBy    int          // generation of the reader that has the file open
}

type modelLine struct {
	text       string
	required   bool // the line must be delivered exactly once; otherwise it may be lost
	lossReason string
	files      []*modelFile
}

var errModel = errors.New("model")

func (h scenario) run(t *testing.T) (trace []string, err error) {
	dir, err := os.MkdirTemp("", "explore")
	must(t, err)
	defer os.RemoveAll(dir)
	w := &logModel{
		dir:              dir,
		path:             filepath.Join(dir, "mail.log"),
		naming:           h.naming,
		lines:            map[string]*modelLine{},
		allowedFragments: map[string]int{},
		out:              make(chan stream.Batch, 4096),
	}
	must(t, os.Mkdir(filepath.Join(dir, "old"), 0o755))
	defer w.close()
	w.tracef("naming %s", h.naming)
	if w.naming == "link" {
		w.switchLink()
	}
	if err := w.write(action{b: 1}, false); err != nil {
		return w.trace, err
	}
	for _, a := range append(slices.Clone(h.actions), action{kind: "end"}) {
		if err := w.do(a); err != nil {
			return w.trace, err
		}
	}
	return w.trace, nil
}

func (w *logModel) close() {
	if w.fo != nil {
		w.fo.close()
	}
	for _, wr := range w.writers {
		if wr.f != nil {
			wr.f.Close()
		}
	}
}

func (w *logModel) tracef(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

func (w *logModel) do(a action) error {
	switch a.kind {
	case "write":
		return w.write(a, false)
	case "burst":
		return w.write(a, true)
	case "reopen":
		w.reopen(a.a % 2)
	case "step":
		return w.step()
	case "commit":
		n := len(w.uncommitted)
		if a.b%3 == 0 {
			n = min(n, a.a%3)
		}
		w.commit(n)
	case "race":
		if w.fo == nil {
			return nil
		}
		pauses := 0
		amid := a.duringStep
		err := error(nil)
		w.fo.opts.testHook = func() {
			pauses++
			if pauses > a.b%7 && len(amid) > 0 && err == nil {
				now := amid[0]
				amid = amid[1:]
				w.tracef("amid the next step:")
				err = w.do(now)
			}
		}
		serr := w.step()
		w.fo.opts.testHook = nil
		w.advanceTime(time.Second)
		return errors.Join(serr, err)
	case "crash":
		w.crash()
	case "start":
		return w.start()
	case "fresh":
		w.crash()
		w.checkpoint = nil
		w.tracef("the mark is lost")
		return w.start()
	case "quiet":
		return w.expireRotated()
	case "age":
		w.advanceTime(time.Duration(1+a.a) * time.Second * 10)
	case "end":
		return w.finish()
	default:
		defer w.advanceTime(time.Second) // later actions get later file times
		return w.doFileAction(a)
	}
	if a.b%2 == 0 {
		w.advanceTime(time.Second)
	}
	return nil
}

// fileNamed returns the file in dir with the given name, or nil.
func (w *logModel) fileNamed(name string) *modelFile {
	for _, f := range w.files {
		if f.name == name && name != "" {
			return f
		}
	}
	return nil
}

// current returns the file at the log's path, or nil if there is none.
func (w *logModel) current() *modelFile {
	if w.naming != "link" {
		return w.fileNamed("mail.log")
	}
	to, err := os.Readlink(w.path)
	if err != nil {
		return nil
	}
	return w.fileNamed(to)
}

func (w *logModel) newFile(name string) *modelFile {
	f := &modelFile{id: len(w.files), name: name}
	w.files = append(w.files, f)
	return f
}

// rotatedFiles returns the rotated files that satisfy want.
func (w *logModel) rotatedFiles(want func(*modelFile) bool) (out []*modelFile) {
	cur := w.current()
	for _, f := range w.files {
		if f != cur && f.name != "" && !strings.HasPrefix(f.name, "old/") && (want == nil || want(f)) {
			out = append(out, f)
		}
	}
	return out
}

func (w *logModel) reopen(i int) {
	wr := &w.writers[i]
	if wr.f != nil {
		w.tracef("writer %d closes file %d", i, wr.file.id)
		wr.f.Close()
		wr.f = nil
		wr.file = nil
	}
}

func (w *logModel) write(a action, burst bool) error {
	i := a.a % 2
	wr := &w.writers[i]
	if wr.f == nil {
		f := w.current()
		if f == nil {
			name := "mail.log"
			if w.naming == "link" {
				name, _ = os.Readlink(w.path)
			}
			f = w.newFile(name)
			w.tracef("writer %d makes file %d", i, f.id)
		}
		fd, err := os.OpenFile(w.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
		if err != nil {
			return err
		}
		wr.f = fd
		wr.file = f
	}
	f := wr.file
	var text strings.Builder
	if f.partial != nil {
		text.WriteString(f.partial.text[f.partialLen:] + "\n")
		w.recordCompleteLine(f, f.partial)
		f.partial = nil
		f.partialLen = 0
	}
	n := 1 + a.a/2%4
	size := 0
	if burst {
		n = 30
		size = 40 << 10
	} else if a.b%4 == 0 {
		size = 300
	}
	from := w.nextLine
	for range n {
		l := w.newLine(size)
		text.WriteString(l.text + "\n")
		w.recordCompleteLine(f, l)
	}
	message := fmt.Sprintf("writer %d writes lines %d to %d to file %d %q", i, from, w.nextLine-1, f.id, f.name)
	if a.b%7 == 0 {
		l := w.newLine(size)
		f.partial = l
		f.partialLen = 1 + a.b%len(l.text)
		text.WriteString(l.text[:f.partialLen])
		l.files = nil
		message += fmt.Sprintf(" and %d bytes of %d", f.partialLen, w.nextLine-1)
	}
	w.tracef("%s", message)
	_, err := io.WriteString(wr.f, text.String())
	return err
}

func (w *logModel) newLine(size int) *modelLine {
	l := &modelLine{text: logtest.NumberedLine(w.nextLine), required: true}
	if size > 0 {
		l.text += strings.Repeat(" x", size/2)
	}
	w.nextLine++
	w.lines[l.text] = l
	return l
}

// recordCompleteLine records that l has been completely written to f.
func (w *logModel) recordCompleteLine(f *modelFile, l *modelLine) {
	l.files = append(l.files, f)
	f.lines = append(f.lines, l)
	f.all = append(f.all, l)
	switch {
	case f.closed:
		l.allowLoss("written to a file that was quiet")
	case f.mayBeMissed:
		l.allowLoss("written to a file that was rotated after an older one was moved back")
	case !w.isReachable(f) && !w.isHeld(f):
		l.allowLoss("written to a file that is gone")
	}
}

func (l *modelLine) allowLoss(why string) {
	if l.required {
		l.required = false
		l.lossReason = why
	}
}

func (w *logModel) isReachable(f *modelFile) bool {
	return f.name != "" && !strings.HasPrefix(f.name, "old/")
}

func (w *logModel) isHeld(f *modelFile) bool { return w.fo != nil && f.openedBy == w.generation }

// recordDeletion records that f has been deleted. The reader may still have it open.
func (w *logModel) recordDeletion(f *modelFile, why string) {
	f.name = ""
	w.allowLossOfUnread(f, why)
}

func (w *logModel) allowLossOfUnread(f *modelFile, why string) {
	if w.isHeld(f) {
		return // the lines stay readable until the reader crashes
	}
	seen := w.deliveryCounts()
	for _, l := range f.lines {
		if seen[l.text] == 0 && !w.isReadable(l) {
			l.allowLoss(why)
		}
	}
}

func (w *logModel) isReadable(l *modelLine) bool {
	return slices.ContainsFunc(l.files, func(f *modelFile) bool { return w.isReachable(f) || w.isHeld(f) })
}

// deliveryCounts returns how many times the reader delivered each line.
func (w *logModel) deliveryCounts() map[string]int {
	m := map[string]int{}
	for _, l := range w.committed {
		m[l]++
	}
	for _, b := range w.uncommitted {
		for _, l := range b.Lines {
			m[string(l)]++
		}
	}
	return m
}

func (w *logModel) checkNoDuplicates() error {
	for text, n := range w.deliveryCounts() {
		l := w.lines[text]
		allowed := w.allowedFragments[text]
		if l != nil {
			allowed++
		}
		if n > allowed {
			if l == nil {
				return fmt.Errorf("what nobody wrote, %d times: %.200q", n, text)
			}
			return fmt.Errorf("line %.80q came %d times", text, n)
		}
	}
	return nil
}

// doFileAction performs a file operation such as logrotate, a cron job or an operator would.
func (w *logModel) doFileAction(a action) error {
	cur := w.current()
	if cur != nil && w.wasMovedBack && (a.kind == "rotate" || a.kind == "copytruncate") {
		w.allowLossAfterMoveBack(cur)
	}

	switch a.kind {
	case "rotate":
		if cur == nil {
			return nil
		}
		if w.naming == "link" {
			w.switchLink()
		} else {
			if err := w.rotateByRename(cur, a); err != nil {
				return err
			}
		}
		if a.a%3 == 0 {
			w.create()
		}
		if a.b%3 == 0 {
			w.reopen(0)
		}
		if a.b%5 != 0 {
			w.reopen(1)
		}
	case "create":
		if cur == nil {
			w.create()
		}
	case "copytruncate":
		if cur == nil || w.naming == "link" {
			return nil
		}
		name, err := w.nextRotatedName()
		if err != nil {
			return err
		}
		b, err := os.ReadFile(w.path)
		if err != nil {
			return err
		}
		c := w.newFile(name)
		if err := os.WriteFile(filepath.Join(w.dir, name), b, 0o640); err != nil {
			return err
		}
		c.copied = true
		c.lines, c.all = slices.Clone(cur.lines), slices.Clone(cur.lines)
		for _, l := range cur.lines {
			l.files = append(l.files, c)
		}
		w.tracef("file %d is copied to file %d %q and truncated", cur.id, c.id, name)
		return w.truncate(cur)
	case "truncate":
		if cur == nil {
			return nil
		}
		w.tracef("file %d is truncated", cur.id)
		return w.truncate(cur)
	case "compress", "delete":
		old := w.rotatedFiles(nil)
		if len(old) == 0 {
			return nil
		}
		f := old[a.a%len(old)]
		if a.kind == "compress" {
			w.rotations++
			if err := os.WriteFile(filepath.Join(w.dir, fmt.Sprintf("%s.%d.gz", f.name, w.rotations)), []byte("not a log"), 0o640); err != nil {
				return err
			}
		}
		w.tracef("%s of file %d %q", a.kind, f.id, f.name)
		if err := os.Remove(filepath.Join(w.dir, f.name)); err != nil {
			return err
		}
		w.recordDeletion(f, a.kind)
	case "remove":
		if cur == nil {
			return nil
		}
		w.tracef("file %d, the log, is removed", cur.id)
		if err := os.Remove(filepath.Join(w.dir, cur.name)); err != nil {
			return err
		}
		w.recordDeletion(cur, "removed")
	case "inode": // the new file may reuse the inode of the removed one
		if cur == nil {
			return nil
		}
		w.tracef("file %d, the log, is removed and recreated", cur.id)
		if err := os.Remove(filepath.Join(w.dir, cur.name)); err != nil {
			return err
		}
		w.recordDeletion(cur, "removed")
		w.reopen(0)
		w.reopen(1)
		return w.write(a, false)
	case "olddir":
		old := w.rotatedFiles(nil)
		if len(old) == 0 {
			return nil
		}
		f := old[a.a%len(old)]
		w.rotations++
		to := fmt.Sprintf("old/%s.%d", f.name, w.rotations)
		w.tracef("file %d %q is moved to %q", f.id, f.name, to)
		if err := os.Rename(filepath.Join(w.dir, f.name), filepath.Join(w.dir, to)); err != nil {
			return err
		}
		f.name = to
		w.allowLossOfUnread(f, "moved to another directory")
	case "back":
		old := w.rotatedFiles(func(f *modelFile) bool { return !f.closed && !f.copied })
		if cur != nil && w.naming != "link" || len(old) == 0 {
			return nil
		}
		f := old[a.a%len(old)]
		w.tracef("file %d %q is moved back", f.id, f.name)
		if w.naming == "link" {
			w.recordMoveBack(f)
			return w.linkTo(f.name)
		}
		if err := os.Rename(filepath.Join(w.dir, f.name), w.path); err != nil {
			return err
		}
		f.name = "mail.log"
		w.recordMoveBack(f)
	default:
		return fmt.Errorf("%w: %q", errModel, a.kind)
	}
	return nil
}

// allowLossAfterMoveBack models an exception documented at File. The names of files no longer show their order, so the
// reader may miss the rotated file, and with it the lines that are still appended.
func (w *logModel) allowLossAfterMoveBack(rotated *modelFile) {
	for _, l := range rotated.lines {
		if !slices.Contains(w.committed, l.text) {
			l.allowLoss("rotated after an older file was moved back")
		}
	}
	rotated.mayBeMissed = true
}

// recordMoveBack records that f is at the log's path again. Lines in other files that the reader has not opened may
// then be lost.
func (w *logModel) recordMoveBack(f *modelFile) {
	seen := w.deliveryCounts()
	for _, o := range w.files {
		if o == f || w.isHeld(o) {
			continue
		}
		for _, l := range o.lines {
			if seen[l.text] == 0 {
				l.allowLoss("an older file was moved back")
			}
		}
		if o.partial != nil {
			o.partial.allowLoss("an older file was moved back")
		}
		o.closed = true
	}
	w.movedBack = f
	w.wasMovedBack = true
	if f.partial != nil { // the reader may close f before it notices the move
		f.partial.allowLoss("moved back when it was to be given up")
		w.allowedFragments[f.partial.text[:f.partialLen]]++
		w.allowedFragments[f.partial.text[f.partialLen:]]++
	}
}

// nextRotatedName returns the name to rotate the log to, renaming older files if the name is taken.
func (w *logModel) nextRotatedName() (string, error) {
	w.rotations++
	if strings.HasPrefix(w.naming, "date") {
		if w.naming == "date+ext" {
			return fmt.Sprintf("mail-2026%04d.log", w.rotations), nil
		}
		return fmt.Sprintf("mail.log-2026%04d", w.rotations), nil
	}
	format := "mail.log.%d"
	if w.naming == "number+ext" {
		format = "mail.%d.log"
	}
	n := 1
	for w.fileNamed(fmt.Sprintf(format, n)) != nil {
		n++
	}
	for ; n > 1; n-- {
		f := w.fileNamed(fmt.Sprintf(format, n-1))
		to := fmt.Sprintf(format, n)
		if err := os.Rename(filepath.Join(w.dir, f.name), filepath.Join(w.dir, to)); err != nil {
			return "", err
		}
		f.name = to
	}
	return fmt.Sprintf(format, 1), nil
}

func (w *logModel) rotateByRename(cur *modelFile, a action) error {
	name, err := w.nextRotatedName()
	if err != nil {
		return err
	}
	w.tracef("file %d is rotated to %q", cur.id, name)
	if err := os.Rename(w.path, filepath.Join(w.dir, name)); err != nil {
		return err
	}
	cur.name = name
	return nil
}

func (w *logModel) create() {
	name := "mail.log"
	if w.naming == "link" {
		name, _ = os.Readlink(w.path)
	}
	f := w.newFile(name)
	w.tracef("file %d is made, empty", f.id)
	fd, err := os.OpenFile(w.path, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o640)
	if err == nil {
		fd.Close()
	} else if fd, err = os.OpenFile(filepath.Join(w.dir, name), os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o640); err == nil {
		fd.Close() // the file was created as the target of the symlink
	}
}

// switchLink points the symbolic link at the log's path to a new name.
func (w *logModel) switchLink() error {
	w.rotations++
	to := fmt.Sprintf("mail-2026%04d.log", w.rotations)
	w.tracef("the link is switched to %q", to)
	return w.linkTo(to)
}

func (w *logModel) linkTo(to string) error {
	tmp := filepath.Join(w.dir, "new")
	if err := os.Symlink(to, tmp); err != nil {
		return err
	}
	return os.Rename(tmp, w.path)
}

func (w *logModel) truncate(f *modelFile) error {
	if err := os.Truncate(filepath.Join(w.dir, f.name), 0); err != nil {
		return err
	}
	lines := f.lines
	f.lines = nil
	f.openedBy = 0
	for _, l := range lines {
		l.files = slices.DeleteFunc(l.files, func(o *modelFile) bool { return o == f })
	}
	seen := w.deliveryCounts()
	for _, l := range lines {
		if seen[l.text] == 0 && !w.isReadable(l) {
			l.allowLoss("truncated")
		}
	}
	if f.partial != nil { // the line is split into two fragments, both optional
		f.partial.allowLoss("truncated in the middle")
		w.allowedFragments[f.partial.text[:f.partialLen]]++
		rest := &modelLine{text: f.partial.text[f.partialLen:]}
		w.allowedFragments[rest.text]++
		f.partial = rest
		f.partialLen = 0
	}
	return nil
}

func (w *logModel) commit(n int) {
	if n == 0 {
		return
	}
	w.tracef("commit of %d of %d batches", n, len(w.uncommitted))
	for _, b := range w.uncommitted[:n] {
		for _, l := range b.Lines {
			w.committed = append(w.committed, string(l))
		}
		w.checkpoint = b.Checkpoint
	}
	w.uncommitted = w.uncommitted[n:]
	if len(w.uncommitted) == 0 {
		w.movedBack = nil
	}
}

func (w *logModel) crash() {
	if w.fo == nil {
		return
	}
	w.tracef("crash; %d batches are lost", len(w.uncommitted))
	w.fo.close()
	w.fo = nil
	w.uncommitted = nil
	if w.movedBack != nil {
		w.recordMoveBack(w.movedBack)
	}
	seen := w.deliveryCounts()
	for text, l := range w.lines {
		if seen[text] == 0 && len(l.files) > 0 && !w.isReadable(l) {
			l.allowLoss("gone when the reader crashed")
		} else if seen[text] == 0 && len(l.files) == 0 && !slices.ContainsFunc(w.files, func(f *modelFile) bool { return f.partial == l }) {
			l.allowLoss("truncated when the reader crashed")
		}
	}
}

func (w *logModel) start() error {
	if w.fo != nil {
		return nil
	}
	f := NewFile(w.path, FileOptions{Linger: time.Hour})
	w.fo = f.newFollower(w.out)
	w.fo.readBuf = make([]byte, 700)
	w.generation++
	if w.checkpoint != nil {
		w.tracef("start with mark %s", w.checkpoint)
		w.allowRereads()
		if m, err := stream.DecodeCheckpoint(w.checkpoint); err == nil && slices.ContainsFunc(m.Files, func(p stream.Position) bool { return p.N == 0 }) {
			w.unordered = true // an empty file is identified only by its inode, which may have been reused
		}
		w.fo.restoreCheckpoint(w.checkpoint)
		return w.step()
	}
	w.tracef("start without a mark")
	w.committed = nil
	cur := w.current()
	for _, f := range w.files {
		if f != cur {
			f.closed = true
			if f.partial != nil {
				f.partial.allowLoss("start without a mark")
			}
		}
	}
	for _, l := range w.lines {
		if len(l.files) > 0 && !slices.Contains(l.files, cur) {
			l.allowLoss("start without a mark")
		}
		if len(l.files) == 0 && (cur == nil || cur.partial != l) {
			l.allowLoss("start without a mark")
		}
	}
	return w.step()
}

// allowRereads models two exceptions documented at File. Closed files and copies may be read again if the newest file is
// missing, or if an older file was moved back.
func (w *logModel) allowRereads() {
	m, err := stream.DecodeCheckpoint(w.checkpoint)
	if err != nil {
		return
	}
	if len(m.Files) > 0 && w.hasFileWith(m.Files[len(m.Files)-1]) && !w.wasMovedBack {
		return
	}

	for text := range w.allowedFragments {
		if w.lines[text] == nil { // a copy may end in the middle of a line
			w.allowedFragments[text]++
		}
	}
	for _, f := range w.files {
		for _, l := range f.all {
			if f.closed || f.copied {
				w.allowedFragments[l.text]++
			}
		}
	}
}

func (w *logModel) hasFileWith(p stream.Position) bool {
	return slices.ContainsFunc(w.files, func(f *modelFile) bool {
		if !w.isReachable(f) {
			return false
		}
		s, err := newOpenFile(filepath.Join(w.dir, f.name))
		if err != nil {
			return false
		}
		defer s.close()
		return s.hasPosition(p)
	})
}

func (w *logModel) step() error {
	if w.fo == nil {
		return nil
	}
	if err := w.fo.poll(context.Background()); err != nil {
		return fmt.Errorf("step: %w", err)
	}
	for len(w.out) > 0 {
		w.uncommitted = append(w.uncommitted, <-w.out)
	}
	n := 0
	for _, b := range w.uncommitted {
		n += len(b.Lines)
	}
	w.tracef("step; %d lines not committed", n)
	for _, f := range w.files {
		if w.isReachable(f) && !f.closed && len(f.lines) > 0 && w.fo.opts.testHook == nil {
			f.openedBy = w.generation
		}
	}
	return w.checkNoDuplicates()
}

// expireRotated advances time far enough for the reader to close its rotated files.
func (w *logModel) expireRotated() error {
	if w.fo == nil {
		return nil
	}
	w.advanceTime(time.Hour)
	cur := w.current()
	w.tracef("quiet")
	for _, f := range w.files {
		if f == cur {
			continue
		}
		f.closed = true
		if f.partial != nil {
			f.partial.allowLoss("unfinished when its file was quiet")
			w.allowedFragments[f.partial.text[:f.partialLen]]++
			w.allowedFragments[f.partial.text[f.partialLen:]]++ // the rest may be delivered if the file is moved back
		}
	}
	w.fo.opts.Linger = -time.Second
	for range 2 {
		if err := w.step(); err != nil {
			return err
		}
	}
	w.fo.opts.Linger = time.Hour
	return nil
}

// advanceTime simulates the passing of d by making all times older. Rename times (ctime) cannot be changed.
func (w *logModel) advanceTime(d time.Duration) {
	if w.fo != nil && w.fo.opts.testHook != nil {
		return // a step is in progress and has already read the clock
	}
	if d > time.Second {
		w.tracef("%v pass", d)
	}
	for _, f := range w.files {
		if f.name == "" {
			continue
		}
		path := filepath.Join(w.dir, f.name)
		if fi, err := os.Stat(path); err == nil {
			os.Chtimes(path, time.Time{}, fi.ModTime().Add(-d))
		}
	}
	old := func(b []byte) []byte {
		m, err := stream.DecodeCheckpoint(b)
		if err != nil {
			return b
		}
		m.Time -= d.Microseconds()
		return m.Encode()
	}
	w.checkpoint = old(w.checkpoint)
	for i := range w.uncommitted {
		w.uncommitted[i].Checkpoint = old(w.uncommitted[i].Checkpoint)
	}
	if fo := w.fo; fo != nil {
		for _, at := range []*time.Time{&fo.unreadSince, &fo.lastRotationCheck, &fo.pollStart, &fo.prevPollStart} {
			if !at.IsZero() {
				*at = at.Add(-d)
			}
		}
		for _, s := range fo.files { // deleted files can be reached only through their descriptors
			if st := (unix.Stat_t{}); unix.Fstat(int(s.file.Fd()), &st) == nil && st.Nlink == 0 {
				at := unix.NsecToTimeval(unix.TimespecToNsec(st.Mtim) - d.Nanoseconds())
				unix.Futimes(int(s.file.Fd()), []unix.Timeval{at, at})
			}
		}
	}
}

// finish lets the reader read everything, and checks that it delivered all required lines.
func (w *logModel) finish() error {
	w.reopen(0)
	if err := w.write(action{b: 1}, false); err != nil { // ensure that a file exists at the path
		return err
	}
	if err := w.start(); err != nil {
		return err
	}
	for range 3 {
		if err := w.step(); err != nil {
			return err
		}
	}
	if err := w.expireRotated(); err != nil {
		return err
	}
	w.commit(len(w.uncommitted))
	seen := w.deliveryCounts()
	missing := 0
	first := ""
	for i := range w.files { // files are listed in creation order
		for _, l := range w.files[i].all {
			if l.required && seen[l.text] == 0 {
				missing++
				if missing == 1 {
					first = fmt.Sprintf("%.80q of file %d", l.text, i)
				}
			}
		}
	}
	if missing > 0 {
		return fmt.Errorf("%d lines are missing, first %s", missing, first)
	}
	if w.unordered {
		return nil
	}
	return w.checkOrder()
}

// checkOrder verifies that the lines of each file were delivered in the order in which they were written.
func (w *logModel) checkOrder() error {
	at := map[string]int{} // the first delivery of each line; some may be read again
	for i, l := range slices.Backward(w.committed) {
		at[l] = i
	}
	for _, f := range w.files {
		last := -1
		for _, l := range f.all {
			i, ok := at[l.text]
			if !ok || !l.required {
				continue
			}
			if i < last {
				return fmt.Errorf("line %.80q of file %d came before those before it", l.text, f.id)
			}
			last = i
		}
	}
	return nil
}
