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
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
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
	var failed atomic.Int32
	work := make(chan uint64)
	for range 8 { // several workers, because they sometimes wait for the disk
		wg.Go(func() {
			for seed := range work {
				sc := newScenario(seed)
				trace, err := sc.run(t)
				if err == nil {
					continue
				}

				sc.shrink(t, func(shorterTrace []string, shorterErr error) {
					trace = shorterTrace
					err = shorterErr
				})
				if failed.Add(1) <= maxReportedScenarios {
					t.Errorf("scenario %d: %v\n  %s", seed, err, strings.Join(trace, "\n  "))
				}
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

	if failed.Load() > maxReportedScenarios {
		t.Errorf("%d scenarios failed, want none", failed.Load())
	}
}

// maxReportedScenarios is the number of failed scenarios whose traces are printed.
const maxReportedScenarios = 5

// rareScenarios holds the seeds of situations that occur about once in 20,000 scenarios.
var rareScenarios = []uint64{
	3876188890635109148, // a file is moved back and rotated again before a crash
	3647774405339548817, // the same, and a writer appends to it afterwards
	8770089197312099449, // a copy is read again after the log was removed
	8837666200409104116, // the log is truncated twice while an older copy is open
	2018000073,          // the log is truncated while a file that cannot be decompressed is open
}

// scenario is a sequence of actions. The random arguments of an action are interpreted relative to the current state,
// so any action can be removed when shrinking.
type scenario struct {
	naming  string // how rotated files are named: "number", "date", either with "+ext", or "link"
	actions []action
}

// An action is one event in a scenario.
type action struct {
	kind string

	// choice and variation are random numbers from 0 to 999, from which each kind derives its arguments. choice
	// mostly selects a writer, a file or an amount, and variation selects the special cases.
	choice, variation int

	duringStep []action // for a race, the actions that occur in the middle of a step
}

// actionWeights lists the kinds of action and their relative frequencies.
var actionWeights = []struct {
	kind   string
	weight int
}{
	{"write", 30}, {"step", 20}, {"commit", 10}, {"crash", 5}, {"start", 8}, {"rotate", 8}, {"copytruncate", 3},
	{"quiet", 3}, {"reopen", 10}, {"compress", 2}, {"delete", 1}, {"remove", 1}, {"olddir", 1}, {"back", 1},
	{"truncate", 1}, {"age", 2}, {"create", 1}, {"burst", 1}, {"fresh", 1}, {"inode", 1}, {"race", 6},
}

func newScenario(seed uint64) scenario {
	rnd := rand.New(rand.NewPCG(seed, 7))
	namings := []string{"number", "number", "date", "date", "number+ext", "date+ext", "link"}
	sc := scenario{naming: namings[rnd.IntN(len(namings))]}

	total := 0
	for _, w := range actionWeights {
		total += w.weight
	}
	draw := func() action {
		rest := rnd.IntN(total)
		for _, w := range actionWeights {
			rest -= w.weight
			if rest < 0 {
				return action{kind: w.kind, choice: rnd.IntN(1000), variation: rnd.IntN(1000)}
			}
		}
		return action{}
	}

	for range 10 + rnd.IntN(60) {
		a := draw()
		// A race has one to three other actions in it.
		for a.kind == "race" && len(a.duringStep) < 1+a.choice%3 {
			switch inner := draw(); inner.kind {
			// Reader actions cannot occur during a step.
			case "step", "commit", "crash", "start", "quiet", "fresh", "age", "race":
			default:
				a.duringStep = append(a.duringStep, inner)
			}
		}
		sc.actions = append(sc.actions, a)
	}
	return sc
}

// shrink removes the actions that are not needed to reproduce a failure. It calls failed for each shorter failing
// scenario.
func (sc scenario) shrink(t *testing.T, failed func([]string, error)) {
	for size := max(1, len(sc.actions)/2); ; {
		shrunk := false
		for i := 0; i+size <= len(sc.actions); {
			shorter := scenario{sc.naming, slices.Delete(slices.Clone(sc.actions), i, i+size)}
			if trace, err := shorter.run(t); err != nil {
				failed(trace, err)
				sc = shorter
				shrunk = true
			} else {
				i += size
			}
		}

		if size == 1 && !shrunk {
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
	trace     []string

	// The files and their writers.
	files   []*modelFile
	writers [2]struct {
		f    *os.File
		file *modelFile
	}
	rotations    int
	movedBack    *modelFile // file that was moved back since the last commit
	wasMovedBack bool       // any file has been moved back

	// The lines that have been written.
	lines            map[string]*modelLine
	allowedFragments map[string]int // line fragments that may be delivered, and how many times
	nextLine         int
	unordered        bool // the lines of a file may be delivered in any order

	// The reader and its consumer.
	reader      *follower // nil while it is down
	generation  int       // number of times the reader has been started
	out         chan stream.Batch
	uncommitted []stream.Batch // batches delivered but not yet committed
	committed   []string       // lines that have been committed
	checkpoint  []byte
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

// modelLine is a line that has been written, and the files that hold it.
type modelLine struct {
	text       string
	required   bool // the line must be delivered exactly once; otherwise it may be lost
	lossReason string
	files      []*modelFile
}

// run performs the scenario in a new directory. It returns a description of each action, and the first violation.
func (sc scenario) run(t *testing.T) (trace []string, err error) {
	dir, err := os.MkdirTemp("", "explore")
	must(t, err)
	defer os.RemoveAll(dir)
	m := &logModel{
		dir:              dir,
		path:             filepath.Join(dir, "mail.log"),
		naming:           sc.naming,
		lines:            map[string]*modelLine{},
		allowedFragments: map[string]int{},
		out:              make(chan stream.Batch, 4096),
	}
	must(t, os.Mkdir(filepath.Join(dir, "old"), 0o755))
	defer m.close()

	m.tracef("naming %s", sc.naming)
	if m.naming == "link" {
		m.switchLink()
	}
	if err := m.write(action{kind: "write", variation: 1}); err != nil {
		return m.trace, err
	}

	for _, a := range append(slices.Clone(sc.actions), action{kind: "end"}) {
		if err := m.do(a); err != nil {
			return m.trace, err
		}
	}
	return m.trace, nil
}

func (m *logModel) close() {
	if m.reader != nil {
		m.reader.close()
	}
	for _, wr := range m.writers {
		if wr.f != nil {
			wr.f.Close()
		}
	}
}

func (m *logModel) tracef(format string, args ...any) {
	m.trace = append(m.trace, fmt.Sprintf(format, args...))
}

// do performs an action on the real files and on the model.
func (m *logModel) do(a action) error {
	switch a.kind {
	case "write", "burst":
		return m.write(a)
	case "reopen":
		m.reopen(a.choice % 2)
	case "step":
		return m.step()
	case "commit":
		n := len(m.uncommitted)
		if a.variation%3 == 0 { // sometimes only the first few batches are committed
			n = min(n, a.choice%3)
		}
		m.commit(n)
	case "race":
		return m.race(a)
	case "crash":
		m.crash()
	case "start":
		return m.start()
	case "fresh":
		m.crash()
		m.checkpoint = nil
		m.tracef("the checkpoint is lost")
		return m.start()
	case "quiet":
		return m.expireRotated()
	case "age":
		m.advanceTime(time.Duration(1+a.choice) * time.Second * 10)
	case "end":
		return m.finish()
	default:
		defer m.advanceTime(time.Second) // later actions get later file times
		return m.doFileAction(a)
	}

	if a.variation%2 == 0 {
		m.advanceTime(time.Second)
	}
	return nil
}

// race runs a step, and performs the actions in a.duringStep between the reader's file system operations.
func (m *logModel) race(a action) error {
	if m.reader == nil {
		return nil
	}

	var actionErr error
	pauses := 0
	remaining := a.duringStep
	m.reader.opts.testHook = func() {
		pauses++
		isLateEnough := pauses > a.variation%7 // the actions begin at one of the first seven pauses
		if isLateEnough && len(remaining) > 0 && actionErr == nil {
			next := remaining[0]
			remaining = remaining[1:]
			m.tracef("during the next step:")
			actionErr = m.do(next)
		}
	}
	stepErr := m.step()
	m.reader.opts.testHook = nil

	m.advanceTime(time.Second)
	return errors.Join(stepErr, actionErr)
}

// fileNamed returns the file in dir with the given name, or nil.
func (m *logModel) fileNamed(name string) *modelFile {
	for _, f := range m.files {
		if f.name == name && name != "" {
			return f
		}
	}
	return nil
}

// current returns the file at the log's path, or nil if there is none.
func (m *logModel) current() *modelFile {
	return m.fileNamed(m.currentName())
}

// currentName returns the name of the file that a write to the log's path would create.
func (m *logModel) currentName() string {
	if m.naming != "link" {
		return "mail.log"
	}
	name, _ := os.Readlink(m.path)
	return name
}

func (m *logModel) newFile(name string) *modelFile {
	f := &modelFile{id: len(m.files), name: name}
	m.files = append(m.files, f)
	return f
}

// rotatedFiles returns the rotated files that satisfy want.
func (m *logModel) rotatedFiles(want func(*modelFile) bool) (out []*modelFile) {
	cur := m.current()
	for _, f := range m.files {
		if f != cur && m.isReachable(f) && (want == nil || want(f)) {
			out = append(out, f)
		}
	}
	return out
}

// reopen makes writer i close its file. Its next write opens the file at the log's path.
func (m *logModel) reopen(i int) {
	wr := &m.writers[i]
	if wr.f != nil {
		m.tracef("writer %d closes file %d", i, wr.file.id)
		wr.f.Close()
		wr.f = nil
		wr.file = nil
	}
}

// write appends a few lines, or many long ones for a burst. It may leave the last line incomplete.
func (m *logModel) write(a action) error {
	i := a.choice % 2
	wr := &m.writers[i]
	if wr.f == nil {
		f := m.current()
		if f == nil {
			f = m.newFile(m.currentName())
			m.tracef("writer %d creates file %d", i, f.id)
		}
		fd, err := os.OpenFile(m.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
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
		m.recordCompleteLine(f, f.partial)
		f.partial = nil
		f.partialLen = 0
	}

	n := 1 + a.choice/2%4 // one to four lines, whichever writer the lowest bit has selected
	size := 0             // bytes of padding in each line
	if a.kind == "burst" {
		n = 30
		size = 40 << 10
	} else if a.variation%4 == 0 {
		size = 300
	}

	from := m.nextLine
	for range n {
		l := m.newLine(size)
		text.WriteString(l.text + "\n")
		m.recordCompleteLine(f, l)
	}

	message := fmt.Sprintf("writer %d writes lines %d to %d to file %d %q", i, from, m.nextLine-1, f.id, f.name)
	if a.variation%7 == 0 { // sometimes the last line is left incomplete
		l := m.newLine(size)
		f.partial = l
		f.partialLen = 1 + a.variation%len(l.text)
		text.WriteString(l.text[:f.partialLen])
		l.files = nil
		message += fmt.Sprintf(" and %d bytes of %d", f.partialLen, m.nextLine-1)
	}

	m.tracef("%s", message)
	_, err := io.WriteString(wr.f, text.String())
	return err
}

// newLine returns a new, unique line with size bytes of padding.
func (m *logModel) newLine(size int) *modelLine {
	l := &modelLine{text: logtest.NumberedLine(m.nextLine), required: true}
	if size > 0 {
		l.text += strings.Repeat(" x", size/2)
	}
	m.nextLine++
	m.lines[l.text] = l
	return l
}

// recordCompleteLine records that l has been completely written to f.
func (m *logModel) recordCompleteLine(f *modelFile, l *modelLine) {
	l.files = append(l.files, f)
	f.lines = append(f.lines, l)
	f.all = append(f.all, l)
	switch {
	case f.closed:
		l.allowLoss("written to a file that was quiet")
	case f.mayBeMissed:
		l.allowLoss("written to a file that was rotated after an older one was moved back")
	case !m.isReachable(f) && !m.isHeld(f):
		l.allowLoss("written to a file that is gone")
	}
}

// allowLoss records that the reader need not deliver l.
func (l *modelLine) allowLoss(why string) {
	if l.required {
		l.required = false
		l.lossReason = why
	}
}

// isReachable reports whether f has a name under which the reader can find it.
func (m *logModel) isReachable(f *modelFile) bool {
	return f.name != "" && !strings.HasPrefix(f.name, "old/")
}

// isHeld reports whether the running reader has f open.
func (m *logModel) isHeld(f *modelFile) bool { return m.reader != nil && f.openedBy == m.generation }

// remove deletes f. The reader may still have it open.
func (m *logModel) remove(f *modelFile, why string) error {
	if err := os.Remove(filepath.Join(m.dir, f.name)); err != nil {
		return err
	}
	f.name = ""
	m.allowLossOfUnread(f, why)
	return nil
}

// allowLossOfUnread allows the loss of the lines of f that the reader has not delivered and can no longer read.
func (m *logModel) allowLossOfUnread(f *modelFile, why string) {
	if m.isHeld(f) {
		return // the lines stay readable until the reader crashes
	}
	seen := m.deliveryCounts()
	for _, l := range f.lines {
		if seen[l.text] == 0 && !m.isReadable(l) {
			l.allowLoss(why)
		}
	}
}

func (m *logModel) isReadable(l *modelLine) bool {
	return slices.ContainsFunc(l.files, func(f *modelFile) bool { return m.isReachable(f) || m.isHeld(f) })
}

// deliveryCounts returns how many times the reader delivered each line.
func (m *logModel) deliveryCounts() map[string]int {
	counts := map[string]int{}
	for _, l := range m.committed {
		counts[l]++
	}
	for _, b := range m.uncommitted {
		for _, l := range b.Lines {
			counts[string(l)]++
		}
	}
	return counts
}

func (m *logModel) checkNoDuplicates() error {
	for text, n := range m.deliveryCounts() {
		l := m.lines[text]
		allowed := m.allowedFragments[text]
		if l != nil {
			allowed++
		}
		if n > allowed {
			if l == nil {
				return fmt.Errorf("%.200q was delivered %d times, but was never written", text, n)
			}
			return fmt.Errorf("line %.80q was delivered %d times, want at most %d", text, n, allowed)
		}
	}
	return nil
}

// doFileAction performs a file operation such as logrotate, a cron job or an operator would.
func (m *logModel) doFileAction(a action) error {
	cur := m.current()
	if cur != nil && m.wasMovedBack && (a.kind == "rotate" || a.kind == "copytruncate") {
		m.allowLossAfterMoveBack(cur)
	}

	switch a.kind {
	case "create":
		if cur == nil {
			m.create()
		}
		return nil
	case "compress", "delete":
		return m.deleteRotated(a)
	case "olddir":
		return m.moveToOldDir(a)
	case "back":
		return m.moveBack(cur, a)
	}

	// The other actions need a file at the log's path.
	if cur == nil {
		return nil
	}
	switch a.kind {
	case "rotate":
		return m.rotate(cur, a)
	case "copytruncate":
		return m.copyTruncate(cur)
	case "truncate":
		m.tracef("file %d is truncated", cur.id)
		return m.truncate(cur)
	case "remove":
		m.tracef("file %d, the log, is removed", cur.id)
		return m.remove(cur, "removed")
	case "inode": // the new file may reuse the inode of the removed one
		m.tracef("file %d, the log, is removed and recreated", cur.id)
		if err := m.remove(cur, "removed"); err != nil {
			return err
		}
		m.reopen(0)
		m.reopen(1)
		return m.write(a)
	}
	return fmt.Errorf("unknown action %q", a.kind)
}

// rotate rotates the log. It may also create a new file and make the writers reopen theirs.
func (m *logModel) rotate(cur *modelFile, a action) error {
	if m.naming == "link" {
		m.switchLink()
	} else if err := m.rotateByRename(cur); err != nil {
		return err
	}

	if a.choice%3 == 0 {
		m.create()
	}
	if a.variation%3 == 0 {
		m.reopen(0)
	}
	if a.variation%5 != 0 {
		m.reopen(1)
	}
	return nil
}

func (m *logModel) copyTruncate(cur *modelFile) error {
	if m.naming == "link" {
		return nil
	}

	name, err := m.nextRotatedName()
	if err != nil {
		return err
	}
	content, err := os.ReadFile(m.path)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(m.dir, name), content, 0o640); err != nil {
		return err
	}

	copied := m.newFile(name)
	copied.copied = true
	copied.lines = slices.Clone(cur.lines)
	copied.all = slices.Clone(cur.lines)
	for _, l := range cur.lines {
		l.files = append(l.files, copied)
	}

	m.tracef("file %d is copied to file %d %q and truncated", cur.id, copied.id, name)
	return m.truncate(cur)
}

// deleteRotated deletes a rotated file. Compression also leaves a file that the reader cannot decompress.
func (m *logModel) deleteRotated(a action) error {
	old := m.rotatedFiles(nil)
	if len(old) == 0 {
		return nil
	}
	f := old[a.choice%len(old)]

	if a.kind == "compress" {
		m.rotations++
		name := fmt.Sprintf("%s.%d.gz", f.name, m.rotations)
		if err := os.WriteFile(filepath.Join(m.dir, name), []byte("not a log"), 0o640); err != nil {
			return err
		}
	}
	m.tracef("%s of file %d %q", a.kind, f.id, f.name)
	return m.remove(f, a.kind)
}

// moveToOldDir moves a rotated file to a subdirectory, under a name by which the reader does not find it.
func (m *logModel) moveToOldDir(a action) error {
	old := m.rotatedFiles(nil)
	if len(old) == 0 {
		return nil
	}
	f := old[a.choice%len(old)]

	m.rotations++
	to := fmt.Sprintf("old/archived-%d", m.rotations)
	m.tracef("file %d %q is moved to %q", f.id, f.name, to)
	if err := os.Rename(filepath.Join(m.dir, f.name), filepath.Join(m.dir, to)); err != nil {
		return err
	}

	f.name = to
	m.allowLossOfUnread(f, "moved to another directory")
	return nil
}

// moveBack puts a rotated file at the log's path again, unless that would overwrite the current file.
func (m *logModel) moveBack(cur *modelFile, a action) error {
	old := m.rotatedFiles(func(f *modelFile) bool { return !f.closed && !f.copied })
	wouldOverwrite := cur != nil && m.naming != "link"
	if wouldOverwrite || len(old) == 0 {
		return nil
	}
	f := old[a.choice%len(old)]

	m.tracef("file %d %q is moved back", f.id, f.name)
	if m.naming == "link" {
		m.recordMoveBack(f)
		return m.linkTo(f.name)
	}

	if err := os.Rename(filepath.Join(m.dir, f.name), m.path); err != nil {
		return err
	}
	f.name = "mail.log"
	m.recordMoveBack(f)
	return nil
}

// allowLossAfterMoveBack models an exception documented at File. The names of files no longer show their order, so the
// reader may miss the rotated file, and with it the lines that are still appended.
func (m *logModel) allowLossAfterMoveBack(rotated *modelFile) {
	for _, l := range rotated.lines {
		if !slices.Contains(m.committed, l.text) {
			l.allowLoss("rotated after an older file was moved back")
		}
	}
	rotated.mayBeMissed = true
}

// recordMoveBack records that f is at the log's path again. Lines in other files that the reader has not opened may
// then be lost.
func (m *logModel) recordMoveBack(f *modelFile) {
	seen := m.deliveryCounts()
	for _, other := range m.files {
		if other == f || m.isHeld(other) {
			continue
		}
		for _, l := range other.lines {
			if seen[l.text] == 0 {
				l.allowLoss("an older file was moved back")
			}
		}
		if other.partial != nil {
			other.partial.allowLoss("an older file was moved back")
		}
		other.closed = true
	}

	m.movedBack = f
	m.wasMovedBack = true
	if f.partial != nil { // the reader may close f before it notices the move
		f.partial.allowLoss("moved back when it was to be given up")
	}
}

// nextRotatedName returns the name to rotate the log to, renaming older files if the name is taken.
func (m *logModel) nextRotatedName() (string, error) {
	m.rotations++
	if strings.HasPrefix(m.naming, "date") {
		if m.naming == "date+ext" {
			return fmt.Sprintf("mail-2026%04d.log", m.rotations), nil
		}
		return fmt.Sprintf("mail.log-2026%04d", m.rotations), nil
	}

	format := "mail.log.%d"
	if m.naming == "number+ext" {
		format = "mail.%d.log"
	}
	n := 1
	for m.fileNamed(fmt.Sprintf(format, n)) != nil {
		n++
	}

	for ; n > 1; n-- {
		f := m.fileNamed(fmt.Sprintf(format, n-1))
		to := fmt.Sprintf(format, n)
		if err := os.Rename(filepath.Join(m.dir, f.name), filepath.Join(m.dir, to)); err != nil {
			return "", err
		}
		f.name = to
	}
	return fmt.Sprintf(format, 1), nil
}

func (m *logModel) rotateByRename(cur *modelFile) error {
	name, err := m.nextRotatedName()
	if err != nil {
		return err
	}
	m.tracef("file %d is rotated to %q", cur.id, name)
	if err := os.Rename(m.path, filepath.Join(m.dir, name)); err != nil {
		return err
	}
	cur.name = name
	return nil
}

// create creates an empty file at the log's path.
func (m *logModel) create() {
	name := m.currentName()
	f := m.newFile(name)
	m.tracef("file %d is created, empty", f.id)
	fd, err := os.OpenFile(m.path, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o640)
	if err == nil {
		fd.Close()
	} else if fd, err = os.OpenFile(filepath.Join(m.dir, name), os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o640); err == nil {
		fd.Close() // the file was created as the target of the symlink
	}
}

// switchLink points the symbolic link at the log's path to a new name.
func (m *logModel) switchLink() error {
	m.rotations++
	to := fmt.Sprintf("mail-2026%04d.log", m.rotations)
	m.tracef("the link is switched to %q", to)
	return m.linkTo(to)
}

func (m *logModel) linkTo(to string) error {
	tmp := filepath.Join(m.dir, "new")
	if err := os.Symlink(to, tmp); err != nil {
		return err
	}
	return os.Rename(tmp, m.path)
}

// truncate empties f. Its unread lines may be lost unless a copy has them.
func (m *logModel) truncate(f *modelFile) error {
	if err := os.Truncate(filepath.Join(m.dir, f.name), 0); err != nil {
		return err
	}

	lines := f.lines
	f.lines = nil
	f.openedBy = 0
	for _, l := range lines {
		l.files = slices.DeleteFunc(l.files, func(o *modelFile) bool { return o == f })
	}

	seen := m.deliveryCounts()
	for _, l := range lines {
		if seen[l.text] == 0 && !m.isReadable(l) {
			l.allowLoss("truncated")
		}
	}

	if f.partial != nil { // the rest of the line looks like a whole one
		f.partial.allowLoss("truncated in the middle")
		rest := &modelLine{text: f.partial.text[f.partialLen:]}
		m.allowedFragments[rest.text]++
		f.partial = rest
		f.partialLen = 0
	}
	return nil
}

// commit commits the first n of the uncommitted batches.
func (m *logModel) commit(n int) {
	if n == 0 {
		return
	}
	m.tracef("commit of %d of %d batches", n, len(m.uncommitted))

	for _, b := range m.uncommitted[:n] {
		for _, l := range b.Lines {
			m.committed = append(m.committed, string(l))
		}
		m.checkpoint = b.Checkpoint
	}

	m.uncommitted = m.uncommitted[n:]
	if len(m.uncommitted) == 0 {
		m.movedBack = nil
	}
}

// crash stops the reader, and discards its uncommitted batches.
func (m *logModel) crash() {
	if m.reader == nil {
		return
	}

	m.tracef("crash; %d batches are lost", len(m.uncommitted))
	m.reader.close()
	m.reader = nil
	m.uncommitted = nil
	if m.movedBack != nil {
		m.recordMoveBack(m.movedBack)
	}

	seen := m.deliveryCounts()
	for text, l := range m.lines {
		if seen[text] > 0 {
			continue
		}
		isPartial := func(f *modelFile) bool { return f.partial == l }
		switch {
		case len(l.files) > 0 && !m.isReadable(l):
			l.allowLoss("gone when the reader crashed")
		case len(l.files) == 0 && !slices.ContainsFunc(m.files, isPartial):
			l.allowLoss("truncated when the reader crashed")
		}
	}
}

// start starts the reader at the committed checkpoint, unless it is running.
func (m *logModel) start() error {
	if m.reader != nil {
		return nil
	}

	f := NewFile(m.path, FileOptions{Linger: time.Hour})
	m.reader = f.newFollower(m.out)
	m.reader.readBuf = make([]byte, 700) // small, so that lines often span two reads
	m.generation++

	if m.checkpoint != nil {
		m.tracef("start with checkpoint %s", m.checkpoint)
		m.allowRereads()
		checkpoint, _ := stream.DecodeCheckpoint(m.checkpoint)
		if slices.ContainsFunc(checkpoint.Files, func(p stream.Position) bool { return p.N == 0 }) {
			m.unordered = true // an empty file is identified only by its inode, which may have been reused
		}
		m.reader.restoreCheckpoint(m.checkpoint)
		return m.step()
	}

	// Without a checkpoint, only the current file is read.
	m.tracef("start without a checkpoint")
	m.committed = nil

	cur := m.current()
	for _, f := range m.files {
		if f != cur {
			f.closed = true
			if f.partial != nil {
				f.partial.allowLoss("start without a checkpoint")
			}
		}
	}

	for _, l := range m.lines {
		if len(l.files) > 0 && !slices.Contains(l.files, cur) {
			l.allowLoss("start without a checkpoint")
		}
		if len(l.files) == 0 && (cur == nil || cur.partial != l) {
			l.allowLoss("start without a checkpoint")
		}
	}
	return m.step()
}

// allowRereads models two exceptions documented at File. Closed files and copies may be read again if the newest file
// is missing, or if an older file was moved back.
func (m *logModel) allowRereads() {
	checkpoint, err := stream.DecodeCheckpoint(m.checkpoint)
	if err != nil {
		return
	}
	if len(checkpoint.Files) > 0 && m.hasFileWith(checkpoint.Files[len(checkpoint.Files)-1]) && !m.wasMovedBack {
		return
	}

	for text := range m.allowedFragments {
		if m.lines[text] == nil { // a copy may end in the middle of a line
			m.allowedFragments[text]++
		}
	}
	for _, f := range m.files {
		for _, l := range f.all {
			if f.closed || f.copied {
				m.allowedFragments[l.text]++
			}
		}
	}
}

// hasFileWith reports whether the file that a position refers to is still reachable.
func (m *logModel) hasFileWith(p stream.Position) bool {
	return slices.ContainsFunc(m.files, func(f *modelFile) bool {
		if !m.isReachable(f) {
			return false
		}
		opened, err := newOpenFile(filepath.Join(m.dir, f.name))
		if err != nil {
			return false
		}
		defer opened.close()
		return opened.hasPosition(p)
	})
}

// step lets the reader poll once, and checks that no line has been delivered too often.
func (m *logModel) step() error {
	if m.reader == nil {
		return nil
	}
	if err := m.reader.poll(context.Background()); err != nil {
		return fmt.Errorf("step: %w", err)
	}

	for len(m.out) > 0 {
		m.uncommitted = append(m.uncommitted, <-m.out)
	}

	n := 0
	for _, b := range m.uncommitted {
		n += len(b.Lines)
	}
	m.tracef("step; %d lines not committed", n)

	for _, f := range m.files {
		if m.isReachable(f) && !f.closed && len(f.lines) > 0 && m.reader.opts.testHook == nil {
			f.openedBy = m.generation
		}
	}
	return m.checkNoDuplicates()
}

// expireRotated advances time far enough for the reader to close its rotated files.
func (m *logModel) expireRotated() error {
	if m.reader == nil {
		return nil
	}

	m.advanceTime(time.Hour)
	cur := m.current()
	m.tracef("quiet")

	for _, f := range m.files {
		if f == cur {
			continue
		}
		f.closed = true
		if f.partial != nil {
			f.partial.allowLoss("unfinished when its file was quiet")
		}
	}

	m.reader.opts.Linger = -time.Second
	for range 2 {
		if err := m.step(); err != nil {
			return err
		}
	}
	m.reader.opts.Linger = time.Hour
	return nil
}

// advanceTime simulates the passing of d by making all times older. Rename times (ctime) cannot be changed.
func (m *logModel) advanceTime(d time.Duration) {
	if m.reader != nil && m.reader.opts.testHook != nil {
		return // a step is in progress and has already read the clock
	}
	if d > time.Second {
		m.tracef("%v pass", d)
	}

	for _, f := range m.files {
		if f.name == "" {
			continue
		}
		path := filepath.Join(m.dir, f.name)
		if fi, err := os.Stat(path); err == nil {
			os.Chtimes(path, time.Time{}, fi.ModTime().Add(-d))
		}
	}

	aged := func(b []byte) []byte {
		checkpoint, err := stream.DecodeCheckpoint(b)
		if err != nil {
			return b
		}
		checkpoint.Time -= d.Microseconds()
		return checkpoint.Encode()
	}
	m.checkpoint = aged(m.checkpoint)
	for i := range m.uncommitted {
		m.uncommitted[i].Checkpoint = aged(m.uncommitted[i].Checkpoint)
	}

	if fo := m.reader; fo != nil {
		for _, at := range []*time.Time{&fo.unreadSince, &fo.lastRotationCheck, &fo.pollStart, &fo.prevPollStart} {
			if !at.IsZero() {
				*at = at.Add(-d)
			}
		}
		for _, open := range fo.files { // deleted files can be reached only through their descriptors
			var st unix.Stat_t
			if unix.Fstat(int(open.file.Fd()), &st) == nil && st.Nlink == 0 {
				at := unix.NsecToTimeval(unix.TimespecToNsec(st.Mtim) - d.Nanoseconds())
				unix.Futimes(int(open.file.Fd()), []unix.Timeval{at, at})
			}
		}
	}
}

// finish lets the reader read everything, and checks that it delivered all required lines.
func (m *logModel) finish() error {
	m.reopen(0)
	if err := m.write(action{kind: "write", variation: 1}); err != nil { // ensure that a file exists at the path
		return err
	}
	if err := m.start(); err != nil {
		return err
	}
	for range 3 {
		if err := m.step(); err != nil {
			return err
		}
	}
	if err := m.expireRotated(); err != nil {
		return err
	}

	m.commit(len(m.uncommitted))

	seen := m.deliveryCounts()
	missing := 0
	first := ""
	for i := range m.files { // files are listed in creation order
		for _, l := range m.files[i].all {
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

	if m.unordered {
		return nil
	}
	return m.checkOrder()
}

// checkOrder verifies that the lines of each file were delivered in the order in which they were written.
func (m *logModel) checkOrder() error {
	at := map[string]int{} // the first delivery of each line; some may be read again
	for i, l := range slices.Backward(m.committed) {
		at[l] = i
	}

	for _, f := range m.files {
		last := -1
		for _, l := range f.all {
			i, ok := at[l.text]
			if !ok || !l.required {
				continue
			}
			if i < last {
				return fmt.Errorf("line %.80q of file %d was delivered before an earlier one", l.text, f.id)
			}
			last = i
		}
	}
	return nil
}
