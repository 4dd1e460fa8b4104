package tail

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestFileReadsEachLineOnceUnderLogrotate interleaves the single file operations of logrotate, in a random
// configuration, with writes, polls and crashes. Each line that is in any of the log's files at the end must have been
// committed exactly once. A line that the rotation has destroyed may have been committed once. Unlike
// TestFileRandomRotationScenarios, the test has no operator, and therefore allows no exceptions.
func TestFileReadsEachLineOnceUnderLogrotate(t *testing.T) {
	seed := seeds.ForTest(t)
	n := 150
	if testenv.Long.IsMet() {
		n = 10000
	}

	for i := 0; i < n && !t.Failed(); i++ {
		h := newRotatingHost(t, seed*1_000_000+uint64(i))
		h.run()
		h.close()
	}
}

// rotationConfig has logrotate's directives, and the properties of the log.
type rotationConfig struct {
	method        string // "create", "nocreate", "copytruncate" or "renamecopy"
	compress      bool
	delayCompress bool
	dateExt       bool
	addExtension  string
	oldDir        string
	reopensLate   bool // the writer reopens the log only after the compression
	linesPerStamp int  // number of lines with the same timestamp
}

// A rotatingHost has a log, its writer, logrotate and the reader.
type rotatingHost struct {
	t      *testing.T
	rnd    *rand.Rand
	config rotationConfig
	path   string
	trace  []string

	writer   *os.File // nil until the next write opens the log
	numLines int

	rotations int
	pending   []func() // the remaining operations of the current rotation

	reader      *follower // nil while it is down
	out         chan stream.Batch
	uncommitted []stream.Batch
	checkpoint  []byte
	committed   map[string]int
	sawLoss     bool
}

func newRotatingHost(t *testing.T, seed uint64) *rotatingHost {
	dir, err := os.MkdirTemp("", "logrotate")
	must(t, err)

	rnd := rand.New(rand.NewPCG(seed, 11))
	methods := []string{"create", "nocreate", "copytruncate", "copytruncate", "renamecopy"}
	h := &rotatingHost{
		t:   t,
		rnd: rnd,
		config: rotationConfig{
			method:        methods[rnd.IntN(len(methods))],
			compress:      rnd.IntN(4) > 0,
			delayCompress: rnd.IntN(3) == 0,
			dateExt:       rnd.IntN(2) == 0,
			addExtension:  []string{"", "", ".old"}[rnd.IntN(3)],
			oldDir:        []string{"", "old"}[rnd.IntN(2)],
			reopensLate:   rnd.IntN(5) == 0,
			linesPerStamp: []int{1, 5, 1000}[rnd.IntN(3)],
		},
		path:      filepath.Join(dir, "mail.log"),
		out:       make(chan stream.Batch, 4096),
		committed: map[string]int{},
	}
	h.tracef("scenario %d: %+v", seed, h.config)

	for _, subdir := range []string{"another-host", "old"} {
		must(t, os.Mkdir(filepath.Join(dir, subdir), 0o755))
	}
	return h
}

func (h *rotatingHost) close() {
	h.crash()
	h.reopen()
	os.RemoveAll(filepath.Dir(h.path))
}

func (h *rotatingHost) tracef(format string, args ...any) {
	h.trace = append(h.trace, fmt.Sprintf(format, args...))
}

func (h *rotatingHost) run() {
	h.write()
	h.poll()
	h.commit(len(h.uncommitted))

	for range 20 + h.rnd.IntN(60) {
		switch choice := h.rnd.IntN(20); {
		case choice < 11:
			h.changeFiles()
		case choice < 14:
			h.poll()
		case choice < 16:
			h.pollDuringChanges()
		case choice < 17:
			h.pollAfterLinger()
		case choice < 19:
			h.commit(h.rnd.IntN(len(h.uncommitted) + 1))
		default:
			h.crash()
		}
	}

	h.advanceRotation(len(h.pending))
	h.write()
	h.poll()
	h.pollAfterLinger()
	h.commit(len(h.uncommitted))
	h.check()
}

// changeFiles lets the writer, logrotate or the other host's logger act.
func (h *rotatingHost) changeFiles() {
	switch choice := h.rnd.IntN(10); {
	case choice < 4:
		h.write()
	case choice < 5:
		logtest.AppendTo(h.t, filepath.Join(filepath.Dir(h.path), "another-host", "mail.log.1"), "another host\n")
	case len(h.pending) == 0:
		h.planRotation()
		h.advanceRotation(h.rnd.IntN(2) * len(h.pending))
	default:
		h.advanceRotation(1 + h.rnd.IntN(min(3, len(h.pending))))
	}
}

// write appends a few lines to the file that the writer has open.
func (h *rotatingHost) write() {
	if h.writer == nil {
		var err error
		h.writer, err = os.OpenFile(h.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
		must(h.t, err)
	}

	var text []byte
	first := h.numLines
	for range 1 + h.rnd.IntN(8) {
		at := time.Date(2026, 1, 31, 12, 0, h.numLines/h.config.linesPerStamp, 0, time.UTC)
		text = fmt.Appendf(text, "%s mx1 postfix/smtpd[7]: line %d\n", at.Format(time.RFC3339), h.numLines)
		h.numLines++
	}
	h.tracef("write lines %d to %d", first, h.numLines-1)
	_, err := h.writer.Write(text)
	must(h.t, err)
}

// reopen makes the writer close its file.
func (h *rotatingHost) reopen() {
	if h.writer != nil {
		h.writer.Close()
		h.writer = nil
	}
}

// rotatedPath returns the path of the uncompressed file that is the given number of rotations old.
func (h *rotatingHost) rotatedPath(age int) string {
	name := fmt.Sprintf("mail.log.%d", age)
	if h.config.dateExt {
		name = fmt.Sprintf("mail.log-2026%04d", h.rotations+1-age)
	}
	return filepath.Join(filepath.Dir(h.path), h.config.oldDir, name+h.config.addExtension)
}

// plan adds an operation to the current rotation.
func (h *rotatingHost) plan(description string, operation func()) {
	h.pending = append(h.pending, func() {
		h.tracef("logrotate: %s", strings.ReplaceAll(description, filepath.Dir(h.path)+"/", ""))
		operation()
	})
}

func (h *rotatingHost) advanceRotation(operations int) {
	for range operations {
		h.pending[0]()
		h.pending = h.pending[1:]
	}
}

// planRotation plans the operations of one rotation, in logrotate's order.
func (h *rotatingHost) planRotation() {
	fi, err := os.Stat(h.path)
	if err != nil {
		return
	}

	// If copytruncate destroys all lines of a file, only modification times show which files are newer. They cannot
	// order the rotations of this test, which are less than clockTick apart.
	if fi.Size() == 0 && h.config.method == "copytruncate" {
		return
	}
	h.rotations++

	h.planOlderFiles()
	newest := h.rotatedPath(1)
	switch h.config.method {
	case "copytruncate":
		h.planCopy(h.path, newest, bytes.Clone)
		h.plan("truncate", func() { must(h.t, os.Truncate(h.path, 0)) })
	case "renamecopy":
		h.planRename(h.path, h.path+".tmp")
		h.plan("reopen", h.reopen)
		h.planCopy(h.path+".tmp", newest, bytes.Clone)
		h.planRemoval(h.path + ".tmp")
	case "create":
		h.planRename(h.path, newest)
		h.plan("create", func() { logtest.AppendTo(h.t, h.path, "") })
	default:
		h.planRename(h.path, newest)
	}

	if !h.config.reopensLate {
		h.plan("reopen", h.reopen)
	}
	if h.config.compress && !h.config.delayCompress {
		h.planCompression(newest)
	}
	h.plan("reopen", h.reopen)
}

// planOlderFiles plans the delayed compression and the renumbering of the earlier rotations.
func (h *rotatingHost) planOlderFiles() {
	ext := ""
	if h.config.compress {
		ext = ".gz"
	}

	if h.config.compress && h.config.delayCompress && h.rotations > 1 {
		previous := h.rotatedPath(1) // it has not been renumbered yet
		if h.config.dateExt {
			previous = h.rotatedPath(2)
		}
		h.planCompression(previous)
	}
	for age := h.rotations - 1; age > 0 && !h.config.dateExt; age-- {
		h.planRename(h.rotatedPath(age)+ext, h.rotatedPath(age+1)+ext)
	}
}

func (h *rotatingHost) planRename(from, to string) {
	h.plan("rename "+from+" to "+to, func() { rename(h.t, from, to) })
}

func (h *rotatingHost) planRemoval(path string) {
	h.plan("remove "+path, func() { must(h.t, os.Remove(path)) })
}

// planCopy plans to create a file, and to write the encoded content of another to it in two parts.
func (h *rotatingHost) planCopy(from, to string, encode func([]byte) []byte) {
	var content []byte
	h.plan("create "+to, func() { logtest.AppendTo(h.t, to, "") })
	h.plan("write the start of "+to, func() {
		text, err := os.ReadFile(from)
		must(h.t, err)
		content = encode(text)

		start := h.rnd.IntN(len(content) + 1)
		logtest.AppendTo(h.t, to, string(content[:start]))
		content = content[start:]
	})
	h.plan("write the rest of "+to, func() { logtest.AppendTo(h.t, to, string(content)) })
}

func (h *rotatingHost) planCompression(path string) {
	h.planCopy(path, path+".gz", gzipped)
	h.plan("set the time of "+path+".gz", func() {
		fi, err := os.Stat(path)
		must(h.t, err)
		setModTime(h.t, path+".gz", fi.ModTime())
	})
	h.planRemoval(path)
}

func gzipped(text []byte) []byte {
	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid, and a buffer has no errors
	w.Write(text)
	w.Close()
	return compressed.Bytes()
}

// startReader starts the reader at the committed checkpoint, unless it is running.
func (h *rotatingHost) startReader() {
	if h.reader != nil {
		return
	}

	h.tracef("start at %s", h.checkpoint)
	h.reader = NewFile(h.path, FileOptions{Linger: time.Hour, ParseTimestamp: parseISOTimestamp}).newFollower(h.out)
	h.reader.readBuf = make([]byte, 200) // small, so that lines often span two reads
	if h.checkpoint != nil {
		h.reader.restoreCheckpoint(h.checkpoint)
	}
}

func (h *rotatingHost) poll() {
	h.startReader()
	h.tracef("poll")
	must(h.t, h.reader.poll(h.t.Context()))
	h.sawLoss = h.sawLoss || !h.reader.Status.Get().LossDetectedAt.IsZero()

	for len(h.out) > 0 {
		b := <-h.out
		h.uncommitted = append(h.uncommitted, b)
		h.tracef("  batch of %d lines", len(b.Lines))
	}
}

// pollDuringChanges changes the files between the reader's file system operations.
func (h *rotatingHost) pollDuringChanges() {
	h.startReader()
	changes := 1 + h.rnd.IntN(6)
	h.reader.opts.testHook = func() {
		for changes > 0 && h.rnd.IntN(3) == 0 {
			changes--
			h.tracef("  during the poll:")
			h.changeFiles()
		}
	}
	h.poll()
	h.reader.opts.testHook = nil
}

// pollAfterLinger polls as if the rotated files had been idle for long enough to be closed.
func (h *rotatingHost) pollAfterLinger() {
	h.startReader()
	h.tracef("the rotated files are idle")
	h.reader.opts.Linger = -time.Second
	h.poll()
	h.reader.opts.Linger = time.Hour
}

// commit commits the first n of the uncommitted batches.
func (h *rotatingHost) commit(n int) {
	h.tracef("commit %d of %d batches", n, len(h.uncommitted))
	for _, b := range h.uncommitted[:n] {
		for _, line := range b.Lines {
			h.committed[string(line)]++
		}
		h.checkpoint = b.Checkpoint
	}
	h.uncommitted = h.uncommitted[n:]
}

// crash stops the reader, and discards its uncommitted batches.
func (h *rotatingHost) crash() {
	if h.reader != nil {
		h.tracef("crash")
		h.reader.close()
		h.reader = nil
		h.uncommitted = nil
	}
}

// retainedLines returns the lines in the log and its rotated files.
func (h *rotatingHost) retainedLines() (lines []string) {
	rotated, err := filepath.Glob(filepath.Join(filepath.Dir(h.path), h.config.oldDir, "mail.log?*"))
	must(h.t, err)

	for _, path := range append(rotated, h.path) {
		text, err := os.ReadFile(path)
		must(h.t, err)
		if strings.HasSuffix(path, ".gz") {
			r, err := gzip.NewReader(bytes.NewReader(text))
			must(h.t, err)
			text, err = io.ReadAll(r)
			must(h.t, err)
		}
		for line := range strings.Lines(string(text)) {
			lines = append(lines, strings.TrimSuffix(line, "\n"))
		}
	}
	return lines
}

func (h *rotatingHost) check() {
	var problems []string
	retained := h.retainedLines()
	for _, line := range retained {
		if h.committed[line] == 0 {
			problems = append(problems, fmt.Sprintf("%q is missing", line))
		}
	}
	for line, n := range h.committed {
		if n > 1 {
			problems = append(problems, fmt.Sprintf("%q was committed %d times", line, n))
		}
		if !strings.Contains(line, ": line ") {
			problems = append(problems, fmt.Sprintf("%q is not a line of this log", line))
		}
	}
	if h.sawLoss && len(retained) == h.numLines {
		problems = append(problems, "a loss was reported, although no line was destroyed")
	}

	if len(problems) > 0 {
		h.t.Errorf("%d problems, such as: %s\n  %s", len(problems), slices.Min(problems), strings.Join(h.trace, "\n  "))
	}
}
