package tail

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// globRun is a running Glob, with lines and checkpoints that are carried over to the next run.
type globRun struct {
	t           *testing.T
	g           *Glob
	out         chan stream.Batch
	cancel      context.CancelFunc
	done        chan error
	lines       map[string][]string // lines from all runs, by base name of the file
	checkpoints map[string][]byte
	caughtUp    bool
}

// startGlob runs a Glob until the test ends. The functions in changes modify its options.
func startGlob(t *testing.T, pattern string, changes ...func(*GlobOptions)) *globRun {
	t.Helper()
	return resumeGlob(t, pattern, nil, changes...)
}

// resumeGlob is like startGlob, but continues with the lines and checkpoints of previous, unless that is nil.
func resumeGlob(t *testing.T, pattern string, previous *globRun, changes ...func(*GlobOptions)) *globRun {
	t.Helper()
	r := &globRun{
		t:           t,
		out:         make(chan stream.Batch),
		done:        make(chan error, 1),
		lines:       map[string][]string{},
		checkpoints: map[string][]byte{},
	}
	if previous != nil {
		r.lines = previous.lines
		r.checkpoints = previous.checkpoints
	}

	opts := GlobOptions{
		File:         FileOptions{Linger: 50 * time.Millisecond, PollInterval: 10 * time.Millisecond},
		Checkpoints:  r.checkpoints,
		ScanInterval: 10 * time.Millisecond,
	}
	for _, change := range changes {
		change(&opts)
	}

	r.g = NewGlob(pattern, opts)
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() { r.done <- r.g.Run(ctx, nil, r.out) }()
	t.Cleanup(r.stop)
	return r
}

func (r *globRun) stop() {
	if r.cancel == nil {
		return
	}
	r.cancel()
	r.cancel = nil
	select {
	case err := <-r.done:
		if err != nil {
			r.t.Errorf("Run: %v", err)
		}
	case <-time.After(logtest.Timeout):
		r.t.Error("Run did not return")
	}
}

// commit validates a batch, and records its lines and its checkpoint.
func (r *globRun) commit(b stream.Batch) {
	r.t.Helper()
	if b.Parent != r.g.ID() {
		r.t.Fatalf("Batch.Parent = %q, want %q", b.Parent, r.g.ID())
	}
	if b.ReadTime.IsZero() {
		r.t.Fatal("Batch.ReadTime is zero, want the time of the read")
	}

	if b.Input == r.g.ID() {
		if r.caughtUp || len(b.Lines) > 0 || !b.CaughtUp {
			r.t.Fatalf("got the batch %+v under the glob's ID, want only one empty CaughtUp batch", b)
		}
		r.caughtUp = true
		return
	}

	name := filepath.Base(strings.TrimPrefix(b.Input, "file:"))
	for _, line := range b.Lines {
		r.lines[name] = append(r.lines[name], string(line))
	}
	if b.Checkpoint == nil {
		delete(r.checkpoints, b.Input)
	} else {
		r.checkpoints[b.Input] = b.Checkpoint
	}
}

// waitFor receives and commits batches until ok returns true.
func (r *globRun) waitFor(what string, ok func() bool) {
	r.t.Helper()
	deadline := time.Now().Add(logtest.Timeout)
	for !ok() {
		if time.Now().After(deadline) {
			r.t.Fatalf("timed out waiting for %s: %v, status %+v, %+v", what, r.lines, r.g.Status(), r.g.Parts())
		}
		select {
		case b := <-r.out:
			r.commit(b)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// wantLines waits until the expected number of lines has been read from a file, and compares them.
func (r *globRun) wantLines(name string, want ...string) {
	r.t.Helper()
	r.waitFor(fmt.Sprintf("%d lines of %s", len(want), name), func() bool { return len(r.lines[name]) >= len(want) })
	logtest.WantEqualLines(r.t, r.lines[name], want)
}

// countLines returns the number of lines that have been read under the given names.
func (r *globRun) countLines(names ...string) (n int) {
	for _, name := range names {
		n += len(r.lines[name])
	}
	return n
}

// wantNoDuplicates receives batches for several scan intervals and checks that no line was delivered twice.
func (r *globRun) wantNoDuplicates() {
	r.t.Helper()
	end := time.Now().Add(150 * time.Millisecond)
	r.waitFor("the idle period to end", func() bool { return time.Now().After(end) })

	var all []string
	for _, lines := range r.lines {
		all = append(all, lines...)
	}
	slices.Sort(all)
	for i := 1; i < len(all); i++ {
		if all[i] == all[i-1] {
			r.t.Fatalf("%q was read twice: %v", all[i], r.lines)
		}
	}
}

func TestGlobFollowsNewAndRotatedFiles(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("mainlog"), "m1\n")
	logtest.AppendTo(t, at("mainlog.1"), "old\n")
	logtest.AppendTo(t, at("mainlog.2.gz"), "older\n")
	logtest.AppendTo(t, at("other"), "x\n")
	must(t, os.Mkdir(at("dirlog"), 0o755))

	r := startGlob(t, at("*log*"))
	r.wantLines("mainlog", "m1")
	r.waitFor("caught up", func() bool { return r.caughtUp })

	// A second file appears, and then both files are rotated.
	logtest.AppendTo(t, at("rejectlog"), "r1\n")
	r.wantLines("rejectlog", "r1")
	for _, name := range []string{"mainlog", "rejectlog"} {
		must(t, os.Rename(at(name), at(name+".1")))
		logtest.AppendTo(t, at(name+".1"), name+" after the renaming\n")
	}
	r.wantLines("mainlog", "m1", "mainlog after the renaming")
	r.wantNoDuplicates() // no file exists at either path now
	logtest.AppendTo(t, at("mainlog"), "m2\n")
	r.wantLines("mainlog", "m1", "mainlog after the renaming", "m2")
	r.wantLines("rejectlog", "r1", "rejectlog after the renaming")
	r.wantNoDuplicates()

	parts := r.g.Parts()
	if want := "file:" + at("mainlog"); len(parts) != 2 || parts[0].Input != want {
		t.Errorf("Parts() = %+v, want two files, starting with %s", parts, want)
	}
	if got := r.g.Status().Lines; got != 5 {
		t.Errorf("Lines = %d, want 5, three of mainlog and two of rejectlog", got)
	}
	r.waitFor("the status to count the rotated files", func() bool { // updated by the next scan
		s := r.g.Status()
		return s.State == stream.Following && strings.Contains(s.Detail, "2 files; 3 rotated")
	})

	// Restart, with a rotation and a new file during the downtime.
	r.stop()
	logtest.AppendTo(t, at("mainlog"), "m3\n")
	must(t, os.Rename(at("mainlog.1"), at("mainlog.3")))
	must(t, os.Rename(at("mainlog"), at("mainlog.1")))
	logtest.AppendTo(t, at("mainlog"), "m4\n")
	logtest.AppendTo(t, at("newlog"), "n1\n")
	r = resumeGlob(t, at("*log*"), r)
	r.wantLines("mainlog", "m1", "mainlog after the renaming", "m2", "m3", "m4")
	r.wantLines("newlog", "n1")
	r.waitFor("caught up", func() bool { return r.caughtUp })
	r.wantNoDuplicates()
}

// TestGlobResumesRenamedFile renames a file to another matching name that does not look like a rotation. Reading must
// continue at the same position, also across a restart.
func TestGlobResumesRenamedFile(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("a.log"), "1\n2\n")
	r := startGlob(t, at("*.log"))
	r.wantLines("a.log", "1", "2")

	// The file is renamed while the glob runs.
	must(t, os.Rename(at("a.log"), at("b.log")))
	logtest.AppendTo(t, at("a.log"), "3\n")
	r.wantLines("a.log", "1", "2", "3")
	logtest.AppendTo(t, at("b.log"), "4\n") // delivered once, under either name
	r.waitFor("four lines", func() bool { return r.countLines("a.log", "b.log") == 4 })
	r.waitFor("followed under its new name", func() bool { return r.checkpoints["file:"+at("b.log")] != nil })
	logtest.AppendTo(t, at("b.log"), "5\n")
	r.waitFor("five lines", func() bool { return r.countLines("a.log", "b.log") == 5 })
	r.wantNoDuplicates()

	// The file is renamed while the glob is stopped, leaving no file at the old path.
	r.stop()
	must(t, os.Rename(at("b.log"), at("c.log")))
	logtest.AppendTo(t, at("c.log"), "6\n")
	r = resumeGlob(t, at("*.log"), r, func(o *GlobOptions) { o.ForgetAfter = 100 * time.Millisecond })
	r.waitFor("six lines", func() bool { return r.countLines("a.log", "b.log", "c.log") == 6 })
	r.waitFor("followed under its newest name", func() bool { return r.checkpoints["file:"+at("c.log")] != nil })
	logtest.AppendTo(t, at("c.log"), "7\n")
	r.waitFor("the seventh line", func() bool { return len(r.lines["c.log"]) > 0 })
	r.wantNoDuplicates()
	if got := r.checkpoints["file:"+at("b.log")]; got != nil {
		t.Errorf("checkpoint of the old path = %s, want none", got)
	}
}

func TestGlobReadsSymlinkedFileOnce(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("today.log"), "1\n")
	must(t, os.Symlink("today.log", at("current.log")))

	r := startGlob(t, at("*.log"))
	r.waitFor("the first line", func() bool { return len(r.lines) > 0 })
	logtest.AppendTo(t, at("today.log"), "2\n")
	r.waitFor("both lines", func() bool { return r.countLines("current.log", "today.log") == 2 })
	r.wantNoDuplicates()
}

func TestGlobForgetsDeletedFile(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("a.log"), "1\n")
	r := startGlob(t, at("*.log"), func(o *GlobOptions) { o.ForgetAfter = 50 * time.Millisecond })
	r.wantLines("a.log", "1")

	must(t, os.Remove(at("a.log")))
	r.waitFor("the file to be forgotten", func() bool {
		return len(r.g.Parts()) == 0 && len(r.checkpoints) == 0 && r.g.Status().State == stream.Waiting
	})
	logtest.AppendTo(t, at("a.log"), "2\n")
	r.wantLines("a.log", "1", "2")
}

func TestGlobPrefersNewestFilesWhenTooManyMatch(t *testing.T) {
	// Of ten files, 9.log was modified last.
	dir := t.TempDir()
	base := time.Now().Add(-time.Hour)
	for i := range 10 {
		path := filepath.Join(dir, fmt.Sprintf("%d.log", i))
		logtest.AppendTo(t, path, "x\n")
		must(t, os.Chtimes(path, base, base.Add(time.Duration(i)*time.Minute)))
	}

	r := startGlob(t, filepath.Join(dir, "*.log"), func(o *GlobOptions) { o.MaxFiles = 3 })
	r.waitFor("three files to be read", func() bool { return len(r.lines) == 3 })
	for _, name := range []string{"7.log", "8.log", "9.log"} {
		r.wantLines(name, "x")
	}

	s := r.g.Status()
	logtest.WantContains(t, "LastError", s.LastError, "7 over the limit", "narrow")
	if s.ExcessFiles != 7 {
		t.Errorf("ExcessFiles = %d, want 7", s.ExcessFiles)
	}
}

// TestGlobScalesToThousandFiles checks that all matching files are followed with little memory per file, on the first
// start and after a restart.
func TestGlobScalesToThousandFiles(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: measures memory")
	}
	const n = 1000
	dir := t.TempDir()
	for i := range n {
		logtest.AppendTo(t, filepath.Join(dir, fmt.Sprintf("%d.log", i)), "x\n")
	}

	var r *globRun
	for _, what := range []string{"first", "second"} {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		started := time.Now()

		r = resumeGlob(t, filepath.Join(dir, "*.log"), r, func(o *GlobOptions) {
			o.File.PollInterval = 0
			o.ScanInterval = 0
		})
		r.waitFor("all files to be read to the end", func() bool { return r.caughtUp && len(r.lines) == n })
		took := time.Since(started)

		// A sync.Pool releases its unused read buffers only at the second collection.
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&after)
		usedBefore := int64(before.HeapInuse + before.StackInuse)
		usedAfter := int64(after.HeapInuse + after.StackInuse)
		each := (usedAfter - usedBefore) / n
		t.Logf("%s start: %s, %d bytes for each file", what, took, each)
		if each > 40<<10 {
			t.Errorf("%s start: %d bytes for each file, want at most 40 KiB", what, each)
		}

		last := fmt.Sprintf("%d.log", n-1)
		logtest.AppendTo(t, filepath.Join(dir, last), what+"\n")
		r.waitFor("a new line", func() bool { return slices.Contains(r.lines[last], what) })
		if s := r.g.Status(); s.ExcessFiles != 0 || s.LastError != "" {
			t.Errorf("%s start: ExcessFiles = %d, LastError = %q; want neither", what, s.ExcessFiles, s.LastError)
		}
		r.stop()
	}
	r.wantLines("0.log", "x")
}

// TestGlobEvictsIdlestFileAtLimit checks that a new file replaces the longest idle one at the limit. The evicted file
// is resumed when it is written again, also after a restart.
func TestGlobEvictsIdlestFileAtLimit(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	for i, name := range []string{"a.log", "b.log"} {
		logtest.AppendTo(t, at(name), name+" 1\n")
		setModTime(t, at(name), time.Now().Add(-time.Hour+time.Duration(i)*time.Minute))
	}
	limitToTwo := func(o *GlobOptions) { o.MaxFiles = 2 }

	r := startGlob(t, at("*.log"), limitToTwo)
	r.wantLines("a.log", "a.log 1")
	r.wantLines("b.log", "b.log 1")

	// A third file evicts a.log, which has been idle the longest.
	logtest.AppendTo(t, at("c.log"), "c.log 1\n")
	r.wantLines("c.log", "c.log 1")
	r.waitFor("a.log to be evicted", func() bool {
		p := r.g.Parts()
		return len(p) == 2 && p[0].Input == "file:"+at("b.log") && r.checkpoints["file:"+at("a.log")] != nil
	})

	// An evicted file is resumed when it grows, before and after a restart.
	logtest.AppendTo(t, at("a.log"), "a.log 2\n")
	r.wantLines("a.log", "a.log 1", "a.log 2")
	r.stop()
	logtest.AppendTo(t, at("b.log"), "b.log 2\n")
	r = resumeGlob(t, at("*.log"), r, limitToTwo)
	r.wantLines("b.log", "b.log 1", "b.log 2")
	r.wantNoDuplicates()

	// Deleting an evicted file also deletes its checkpoint.
	if parts := r.g.Parts(); len(parts) != 2 || len(r.checkpoints) != 3 {
		t.Fatalf("got %d followed files and %d checkpoints, want 2 and 3", len(parts), len(r.checkpoints))
	}
	evicted := ""
	for id := range r.checkpoints {
		if !slices.ContainsFunc(r.g.Parts(), func(s stream.Status) bool { return s.Input == id }) {
			evicted = id
		}
	}
	must(t, os.Remove(strings.TrimPrefix(evicted, "file:")))
	r.waitFor("its checkpoint to be deleted", func() bool { return r.checkpoints[evicted] == nil })

	// The checkpoints of files that have been deleted are dropped after a restart too.
	for _, name := range []string{"a.log", "b.log", "c.log"} {
		os.Remove(at(name))
	}
	r.stop()
	r = resumeGlob(t, at("*.log"), r, func(o *GlobOptions) { o.ForgetAfter = 50 * time.Millisecond })
	r.waitFor("all checkpoints to be deleted", func() bool { return len(r.checkpoints) == 0 })
}

// TestGlobSymlinkSwitchedToNextFile switches a matching symlink from one day's file to the next day's, which also
// matches and already exists.
func TestGlobSymlinkSwitchedToNextFile(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	must(t, os.Symlink("day1.log", at("current.log")))
	logtest.AppendTo(t, at("day1.log"), "1\n")
	r := startGlob(t, at("*.log"))
	r.wantLines("day1.log", "1")

	logtest.AppendTo(t, at("day2.log"), "2\n")
	r.wantLines("day2.log", "2")

	must(t, os.Remove(at("current.log")))
	must(t, os.Symlink("day2.log", at("current.log")))
	logtest.AppendTo(t, at("day2.log"), "3\n")
	logtest.AppendTo(t, at("day1.log"), "late\n")
	r.wantLines("day2.log", "2", "3")
	r.wantLines("day1.log", "1", "late")
	r.wantNoDuplicates()
	if parts := r.g.Parts(); len(parts) != 2 {
		t.Errorf("Parts() = %+v, want only the two targets", parts)
	}

	// A link to a file outside the pattern is followed like any other log.
	must(t, os.Mkdir(at("else"), 0o755))
	logtest.AppendTo(t, at("else/where"), "4\n")
	must(t, os.Symlink("else/where", at("linked.log")))
	r.wantLines("linked.log", "4")

	// That also holds if the link is switched to a matching file that has not been scanned yet.
	must(t, os.Remove(at("linked.log")))
	must(t, os.Symlink("new.log", at("linked.log")))
	logtest.AppendTo(t, at("new.log"), "5\n")
	r.waitFor("the fifth line", func() bool { return r.countLines("linked.log", "new.log") == 2 })
	r.wantNoDuplicates()

	// A link to a file with a rotation suffix is followed too.
	logtest.AppendTo(t, at("dated.log-20260131"), "6\n")
	must(t, os.Symlink("dated.log-20260131", at("dated.log")))
	r.stop()
	r = resumeGlob(t, at("dated.log*"), r)
	r.wantLines("dated.log", "6")
}

// newManualGlobRunner returns a globRunner that the test scans manually. The batches of its files are never received.
func newManualGlobRunner(t *testing.T, pattern string) *globRunner {
	runner := NewGlob(pattern, GlobOptions{}).newRunner(make(chan stream.Batch, 1))
	t.Cleanup(func() {
		for _, f := range runner.followedFiles() {
			runner.stopFile(f)
		}
	})
	return runner
}

// TestGlobSkipsNewTargetOfFollowedSymlink switches a followed symlink to a new file just before a scan, before its
// follower has noticed.
func TestGlobSkipsNewTargetOfFollowedSymlink(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("elsewhere"), "1\n")
	must(t, os.Symlink("elsewhere", at("linked.log")))
	runner := newManualGlobRunner(t, at("*.log"))
	runner.scan(t.Context())

	must(t, os.Remove(at("linked.log")))
	must(t, os.Symlink("new.log", at("linked.log")))
	logtest.AppendTo(t, at("new.log"), "2\n")
	runner.scan(t.Context())

	if parts := runner.Parts(); len(parts) != 1 || parts[0].Input != "file:"+at("linked.log") {
		t.Errorf("Parts() = %+v, want only linked.log", parts)
	}
}

// TestGlobResumesFileRenamedJustBeforeScan checks that a scan uses a file's final position even if that is still
// queued. Final positions and batches travel on separate channels.
func TestGlobResumesFileRenamedJustBeforeScan(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logtest.AppendTo(t, at("b.log"), "1\n")
	runner := newManualGlobRunner(t, at("*.log"))

	// A follower has just closed the file after its first line.
	f, err := newOpenFile(at("b.log"))
	must(t, err)
	f.pos = int64(len("1\n"))
	runner.closedFiles <- f.position()
	f.close()

	if !runner.scan(t.Context()) {
		t.Fatal("scan() = false, want true")
	}

	checkpoint, err := stream.DecodeCheckpoint(runner.followedFiles()[0].checkpoint)
	must(t, err)
	if len(checkpoint.Files) != 1 || checkpoint.Files[0].Offset != 2 {
		t.Errorf("the file starts at %+v, want one position after the first line, at offset 2", checkpoint.Files)
	}
}

func TestGlobWaitsForFirstMatch(t *testing.T) {
	dir := t.TempDir()
	r := startGlob(t, filepath.Join(dir, "*", "log"))
	r.waitFor("caught up", func() bool { return r.caughtUp })
	s := r.g.Status()
	if s.State != stream.Waiting {
		t.Errorf("State = %q, want %q", s.State, stream.Waiting)
	}
	logtest.WantContains(t, "Detail", s.Detail, "waiting")

	must(t, os.Mkdir(filepath.Join(dir, "mx1"), 0o755))
	logtest.AppendTo(t, filepath.Join(dir, "mx1", "log"), "1\n")
	r.wantLines("log", "1")
}

func TestGlobRejectsInvalidPattern(t *testing.T) {
	for _, pattern := range []string{"relative*", "/a["} {
		if err := NewGlob(pattern, GlobOptions{}).Run(context.Background(), nil, nil); err == nil {
			t.Errorf("Run with the pattern %q succeeded, want an error", pattern)
		}
	}
}

func TestGlobFollowsNumberedLogBesideSimilarOne(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"mail.log", "mail-587.log", "mail-587.1.log", "mail.1.log", "mail-20260131.log"} {
		logtest.AppendTo(t, filepath.Join(dir, name), "line of "+name+"\n")
	}

	r := startGlob(t, filepath.Join(dir, "*.log"))
	r.waitFor("caught up", func() bool { return r.caughtUp })

	got := slices.Sorted(maps.Keys(r.lines))
	if want := []string{"mail-587.log", "mail.log"}; !slices.Equal(got, want) {
		t.Errorf("read the files %q, want %q", got, want)
	}
}

func TestRotatedBasesRecoversOriginalName(t *testing.T) {
	for name, want := range map[string]string{
		"mail.log.1":            "mail.log",
		"mail.log-20260131":     "mail.log",
		"mail-20260131.log":     "mail.log",
		"mail.1.log":            "mail.log",
		"mail.log.1.old":        "mail.log",
		"mail.log-20260131.log": "mail.log",
		"mail.log.old":          "mail.log",
		"mail.log":              "",
		"mainlog":               "",
		"mail.log.offset":       "",
		"x-y.log":               "",
	} {
		got := rotatedBases(name)
		if want == "" && len(got) > 0 {
			t.Errorf("rotatedBases(%q) = %q, want none", name, got)
		}
		if want != "" && !slices.Contains(got, want) {
			t.Errorf("rotatedBases(%q) = %q, want it to include %q", name, got, want)
		}
	}
}

// TestGlobDeliversExactlyOnceAcrossCrashes writes and rotates two logs while the reader is repeatedly stopped with
// uncommitted batches.
func TestGlobDeliversExactlyOnceAcrossCrashes(t *testing.T) {
	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	dir := t.TempDir()
	logs := []*logWriter{{path: filepath.Join(dir, "a.log")}, {path: filepath.Join(dir, "b.log")}}
	for _, w := range logs {
		must(t, w.write(1))
	}

	// rotateAndRemove leaves no file at the path until the next line is written.
	rotateAndRemove := func(w *logWriter) {
		must(t, w.rotate())
		must(t, w.f.Close())
		must(t, os.Remove(w.path))
		w.f = nil
	}

	r := startGlob(t, filepath.Join(dir, "*.log"))
	r.waitFor("the first lines", func() bool { return len(r.checkpoints) == 2 && len(r.lines) == 2 })

	for range 60 {
		// Write and sometimes rotate while the reader runs, and commit only some of its batches.
		for range rnd.IntN(20) {
			w := logs[rnd.IntN(2)]
			must(t, w.write(1+rnd.IntN(20)))
			switch rnd.IntN(40) {
			case 0:
				must(t, w.rotate())
			case 1:
				rotateAndRemove(w)
			}
			if rnd.IntN(3) == 0 {
				select {
				case b := <-r.out:
					r.commit(b)
				case <-time.After(time.Duration(rnd.IntN(20)) * time.Millisecond):
				}
			}
		}

		// Write and sometimes rotate while it is down.
		r.stop()
		for range rnd.IntN(3) {
			w := logs[rnd.IntN(2)]
			must(t, w.write(1))
			if rnd.IntN(4) == 0 {
				rotateAndRemove(w)
			}
		}
		r = resumeGlob(t, filepath.Join(dir, "*.log"), r)
	}

	for i, name := range []string{"a.log", "b.log"} {
		r.wantLines(name, logtest.NumberedLines(0, logs[i].next)...)
		t.Logf("%s: %d lines, %d rotations", name, logs[i].next, logs[i].rotations)
	}
}

// TestGlobCheckReportsNoMatchOrTooManyFiles also checks that rotated files do not count towards the limit.
func TestGlobCheckReportsNoMatchOrTooManyFiles(t *testing.T) {
	dir := t.TempDir()
	pattern := filepath.Join(dir, "*log*")
	glob := func() *Glob { return NewGlob(pattern, GlobOptions{MaxFiles: 2}) }

	err := glob().Check()
	if err == nil {
		t.Fatal("Check() without a file succeeded, want an error")
	}
	logtest.WantContains(t, "error without a file", hint.Text(err), "no file matches")

	for _, name := range []string{"mail.log", "mail.log.1", "mail.log.2.gz", "exim.log"} {
		logtest.AppendTo(t, filepath.Join(dir, name), "x\n")
	}
	if err := glob().Check(); err != nil {
		t.Errorf("Check() with two logs = %v, want nil", err)
	}

	logtest.AppendTo(t, filepath.Join(dir, "dovecot.log"), "x\n")
	err = glob().Check()
	if err == nil {
		t.Fatal("Check() with three logs succeeded, want an error")
	}
	logtest.WantContains(t, "error with three logs", hint.Text(err), "too many files (1 over the limit of 2)")
}

func TestGlobClosesDormantFilesUntilTheyChange(t *testing.T) {
	dir := t.TempDir()
	old := time.Now().Add(-dormantAfter)
	var names []string
	for i := range minOpenFiles + 5 {
		name := fmt.Sprintf("day%03dx.log", i)
		names = append(names, name)
		logtest.AppendTo(t, filepath.Join(dir, name), "old\n")
		must(t, os.Chtimes(filepath.Join(dir, name), old, old))
	}

	r := startGlob(t, filepath.Join(dir, "*.log"))
	r.waitFor("dormant files to be closed", func() bool { return r.caughtUp && len(r.g.Parts()) == minOpenFiles })

	for _, name := range names {
		logtest.AppendTo(t, filepath.Join(dir, name), "new\n")
	}
	for _, name := range names {
		r.wantLines(name, "old", "new")
	}
}
