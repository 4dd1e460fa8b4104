package tail

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newFastFile returns a File with short linger and poll intervals.
func newFastFile(path string) *File {
	return NewFile(path, FileOptions{Linger: 50 * time.Millisecond, PollInterval: 50 * time.Millisecond})
}

func TestFileDeliversAppendedLines(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\r\ntwo\n\nfour\n")

	// With a poll interval of an hour, only inotify can wake the follower.
	r := logtest.Start(t, NewFile(path, FileOptions{PollInterval: time.Hour}), nil)
	r.WantLines("one", "two", "", "four")

	logtest.AppendTo(t, path, "fi")
	logtest.AppendTo(t, path, "ve")
	logtest.AppendTo(t, path, "!\nsix\nsev")
	r.WantLines("one", "two", "", "four", "five!", "six")
	// Status is updated only after a batch has been received, so the test must wait for it.
	s := r.WaitStatus("following with 6 lines and an incomplete one", func(s stream.Status) bool {
		return s.State == stream.Following && s.Lines == 6 && s.Lag == int64(len("sev"))
	})
	if s.LastLineAt.IsZero() {
		t.Error("LastLineAt is zero, want the time of the last line")
	}
	if want := "file:" + path; s.Input != want {
		t.Errorf("Input = %q, want %q", s.Input, want)
	}

	r.Stop()
	if s := r.Input.Status(); s.State != stream.Stopped {
		t.Errorf("State after Stop = %q, want %q", s.State, stream.Stopped)
	}

	// The next run delivers the incomplete line once it has been completed.
	logtest.AppendTo(t, path, "en\n")
	r = logtest.Start(t, r.Input, r.Checkpoint)
	r.WantLines("seven")
}

func TestFileLimitsBatchSize(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	lines := logtest.NumberedLines(0, 3*stream.MaxBatchLines+5)
	for i := range 100 { // add lines that fill a batch by size instead of by count
		letter := string(rune('a' + i%26))
		lines = append(lines, strings.Repeat(letter, 40<<10))
	}
	logtest.AppendTo(t, path, logtest.JoinLines(lines))

	r := logtest.Start(t, newFastFile(path), nil)
	b := r.CommitNext()
	if len(b.Lines) != stream.MaxBatchLines || b.CaughtUp {
		t.Errorf("first batch: %d lines, CaughtUp %v; want %d, false", len(b.Lines), b.CaughtUp, stream.MaxBatchLines)
	}
	if s := r.Input.Status(); s.Lag <= 0 {
		t.Errorf("Lag after the first batch = %d, want more than 0", s.Lag)
	}

	// The receiver owns the memory, so appending to a line must not overwrite the next one.
	keep := string(b.Lines[1])
	_ = append(b.Lines[0], "xxxxxxxxxxxxxxxxxxx"...)
	if got := string(b.Lines[1]); got != keep {
		t.Errorf("after an append to the first line, the second is %q, want %q", got, keep)
	}
	r.WantLines(lines...)
}

func TestFileLimitsBackfill(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	lines := logtest.NumberedLines(0, 1000)
	logtest.AppendTo(t, path, logtest.JoinLines(lines))
	size := int64(len(lines[999]) + len("\n")) // of each of the last lines

	for _, tt := range []struct {
		maxBackfill int64
		want        []string
	}{
		{1 << 20, lines},          // more than the whole file
		{2 * size, lines[998:]},   // exactly at a line start
		{2*size - 1, lines[999:]}, // in the middle of a line
		{1, nil},
	} {
		r := logtest.Start(t, NewFile(path, FileOptions{MaxBackfill: tt.maxBackfill}), nil)
		r.WantLines(tt.want...)
		r.Stop()
	}
}

func TestFileExceedsMaxBackfillForRecentLines(t *testing.T) {
	for _, format := range []string{"plain", "container"} {
		t.Run(format, func(t *testing.T) {
			now := time.Now()
			path := filepath.Join(t.TempDir(), "mail.log")
			for hours := 100; hours > 0; hours-- {
				at := now.Add(-time.Duration(hours) * time.Hour)
				line := logtest.SyslogLine(at, "text") + "\n"
				if format == "container" {
					line = logtest.JSONLine(line, "stdout", at)
				}
				logtest.AppendTo(t, path, line)
			}

			r := logtest.Start(t, NewFile(path, FileOptions{
				MaxBackfill:    400,
				BackfillSince:  now.Add(-30 * time.Hour),
				ParseTimestamp: logtest.ParseTimestamp,
			}), nil)
			for !r.Last.CaughtUp {
				r.CommitNext()
			}
			if got := len(r.Lines); got < 30 || got > 64 {
				t.Errorf("read the last %d hours, want from 30 to about twice as many", got)
			}
		})
	}
}

// MaxBackfill applies only to a file that exists at startup.
func TestFileReadsLogThatAppearsLaterInFull(t *testing.T) {
	path := filepath.Join(t.TempDir(), "prepared")
	lines := logtest.NumberedLines(0, 1000)
	logtest.AppendTo(t, path, logtest.JoinLines(lines))

	late := filepath.Join(t.TempDir(), "mail.log")
	r := logtest.Start(t, NewFile(late, FileOptions{MaxBackfill: 1, PollInterval: 20 * time.Millisecond}), nil)
	r.WaitState(stream.Waiting)
	must(t, os.Rename(path, late))
	r.WantLines(lines...)
}

func TestFileWaitsForLogToAppear(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "postfix") // even the directory is missing
	path := filepath.Join(dir, "mail.log")
	var logOutput logtest.SyncBuffer
	f := NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Log: testLog(&logOutput)})
	r := logtest.Start(t, f, nil)

	s := r.WaitState(stream.Waiting)
	if want := "waiting for " + path + " to be created"; s.Detail != want {
		t.Errorf("Detail = %q, want %q", s.Detail, want)
	}

	must(t, os.Mkdir(dir, 0o755))
	logtest.AppendTo(t, path, "one\n")
	r.WantLines("one")

	logged := logOutput.String()
	if got := strings.Count(logged, "waiting for it"); got != 1 {
		t.Errorf("got %d warnings about the missing file, want 1:\n%s", got, logged)
	}
	logtest.WantContains(t, "log", logged, path)
}

func TestFileAcceptsOnlyRegularFilesAndSymlinks(t *testing.T) {
	dir := t.TempDir()
	fifo := filepath.Join(dir, "fifo")
	must(t, syscall.Mkfifo(fifo, 0o600))
	for path, want := range map[string]string{dir: "is a directory", fifo: "named pipe", "/dev/null": "device"} {
		err := NewFile(path, FileOptions{}).Run(t.Context(), nil, nil)
		if err == nil || hint.Of(err) == "" {
			t.Fatalf("Run on %s = %v, want an error with a hint", path, err)
		}
		logtest.WantContains(t, "error for "+path, err.Error(), want)
	}
}

func TestFileFollowsRotationAtSymlinkTarget(t *testing.T) {
	dir := t.TempDir()
	target := filepath.Join(dir, "real.log")
	link := filepath.Join(dir, "mail.log")
	logtest.AppendTo(t, target, "one\n")
	must(t, os.Symlink(target, link))
	r := logtest.Start(t, newFastFile(link), nil)
	r.WantLines("one")

	// The rotation takes place at the target of the link.
	must(t, os.Rename(target, target+".1"))
	logtest.AppendTo(t, target+".1", "two\n")
	logtest.AppendTo(t, target, "three\n")
	r.WantLines("one", "two", "three")

	// The same applies to a rotation during a downtime.
	checkpointData := r.Checkpoint
	r.Stop()
	logtest.AppendTo(t, target, "four\n")
	must(t, os.Rename(target, target+"-20260131"))
	logtest.AppendTo(t, target, "five\n")
	r = logtest.Start(t, newFastFile(link), checkpointData)
	r.WantLines("four", "five")
}

// TestFileRecoversFromNonRegularFileAtPath replaces the log with something other than a regular file. Status must
// report it, and reading must resume when the log is back.
func TestFileRecoversFromNonRegularFileAtPath(t *testing.T) {
	for name, tt := range map[string]struct {
		put     func(path string) error
		wantErr string
	}{
		"directory":           {func(p string) error { return os.Mkdir(p, 0o755) }, "is a directory"},
		"pipe":                {func(p string) error { return syscall.Mkfifo(p, 0o600) }, "is a named pipe"},
		"link to a device":    {func(p string) error { return os.Symlink("/dev/zero", p) }, "device"},
		"link to a directory": {func(p string) error { return os.Symlink("/", p) }, "is a directory"},
		"link to itself":      {func(p string) error { return os.Symlink(filepath.Base(p), p) }, "too many levels"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			logtest.AppendTo(t, path, "one\n")
			r := logtest.Start(t, newFastFile(path), nil)
			r.WantLines("one")

			must(t, os.Rename(path, path+".1"))
			logtest.AppendTo(t, path+".1", "two\n")
			must(t, tt.put(path))
			r.WaitStatus("failed", func(s stream.Status) bool {
				return s.State == stream.Failed && strings.Contains(s.LastError, tt.wantErr)
			})
			r.WantLines("one", "two") // the old file is still read

			must(t, os.Remove(path))
			logtest.AppendTo(t, path, "three\n")
			r.WantLines("one", "two", "three")
			r.WaitState(stream.Following)

			// A symbolic link to a regular file is followed normally.
			target := filepath.Join(t.TempDir(), "real.log")
			must(t, os.Rename(path, path+".2"))
			must(t, os.Symlink(target, path))
			logtest.AppendTo(t, target, "four\n")
			r.WantLines("one", "two", "three", "four")
		})
	}
}

func TestFileRecoversFromPermissionErrors(t *testing.T) {
	testenv.Require(t, testenv.Root)
	if dir := os.Getenv("TAIL_TEST_DENIED"); dir != "" {
		return // the child process runs only TestPermissionHelperProcess
	}

	// The child runs as nobody, so it needs a copy of the test binary in a directory that it can reach.
	dir, err := os.MkdirTemp("/tmp", "tail")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	must(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, "mail.log")
	logtest.AppendTo(t, path, "one\n")
	must(t, os.Chmod(path, 0o600))
	exe := filepath.Join(dir, "test")
	self, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	must(t, os.WriteFile(exe, self, 0o755))

	cmd := exec.Command(exe, "-test.run=^TestPermissionHelperProcess$", "-test.v")
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), "TAIL_TEST_DENIED="+path)
	const nobodyID = 65534
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobodyID, Gid: nobodyID}}
	stdin, err := cmd.StdinPipe()
	must(t, err)
	var out logtest.SyncBuffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	must(t, cmd.Start())
	defer cmd.Process.Kill()

	waitForOutput := func(what string) {
		t.Helper()
		deadline := time.Now().Add(logtest.Timeout)
		for !strings.Contains(out.String(), what) {
			if time.Now().After(deadline) {
				t.Fatalf("the child did not print %q:\n%s", what, out.String())
			}
			time.Sleep(10 * time.Millisecond)
		}
	}

	// The log is unreadable at first. Reading must recover without a restart.
	waitForOutput("denied:")
	logtest.WantContains(t, "output of the child", out.String(), "permission denied", "group adm", path)
	must(t, os.Chmod(path, 0o644))
	waitForOutput("read one\n")

	// Permission is revoked while the file is open, and then the log is rotated to an unreadable new file.
	must(t, os.Chmod(path, 0o600))
	logtest.AppendTo(t, path, "two\n")
	waitForOutput("read two\n")
	must(t, os.Rename(path, path+".1"))
	logtest.AppendTo(t, path, "three\n")
	must(t, os.Chmod(path, 0o600))
	waitForOutput("denied again: ")
	logtest.AppendTo(t, path, "four\n")
	must(t, os.Chmod(path, 0o644))
	waitForOutput("read three four\n")

	stdin.Close()
	if err := cmd.Wait(); err != nil {
		t.Errorf("child: %v\n%s", err, out.String())
	}
}

// TestPermissionHelperProcess is the part of TestFileRecoversFromPermissionErrors that runs as another user.
func TestPermissionHelperProcess(t *testing.T) {
	path := os.Getenv("TAIL_TEST_DENIED")
	if path == "" {
		return // this is not the child process of another test
	}

	r := logtest.Start(t, newFastFile(path), nil)
	s := r.WaitState(stream.Failed)
	fmt.Printf("denied: %s\n", s.LastError)
	r.WantLines("one")
	fmt.Println("read one")
	r.WantLines("one", "two")
	fmt.Println("read two")

	s = r.WaitState(stream.Failed)
	fmt.Printf("denied again: %s\n", s.LastError)
	r.WantLines("one", "two", "three", "four")
	fmt.Println("read three four")
	io.Copy(io.Discard, os.Stdin)
}

func TestFileTruncatesLongLines(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	exact := strings.Repeat("e", stream.MaxLine)
	long := strings.Repeat("0123456789", 1<<20)
	logtest.AppendTo(t, path, "one\n"+exact+"\n"+exact+"x\n"+long+"\nlast\n")

	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines("one", exact, exact, long[:stream.MaxLine], "last")
	if s := r.Input.Status(); s.Truncated != 2 {
		t.Errorf("Truncated = %d, want 2, the lines that are longer than MaxLine", s.Truncated)
	}

	// An unterminated line is buffered only up to the line limit.
	logtest.AppendTo(t, path, long)
	r.WaitStatus("behind", func(s stream.Status) bool { return s.Lag == int64(len(long)) })
	logtest.AppendTo(t, path, "\nend\n")
	r.WantLines("one", exact, exact, long[:stream.MaxLine], "last", long[:stream.MaxLine], "end")
}

func TestPartialLineBufferIsBounded(t *testing.T) {
	f := &openFile{}
	chunk := bytes.Repeat([]byte("x"), 256<<10)

	const chunks = 1000
	for range chunks {
		f.appendPartial(chunk)
	}

	if got := cap(f.partialLine); got > 2*stream.MaxLine {
		t.Errorf("the buffer holds %d bytes, want at most %d", got, 2*stream.MaxLine)
	}
	if got, want := f.readOffset(), int64(chunks*len(chunk)); got != want {
		t.Errorf("readOffset() = %d, want %d", got, want)
	}
}

func TestFileSkipsHolesInSparseFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	f, err := os.Create(path) // opened without O_APPEND
	must(t, err)
	defer f.Close()
	first := logtest.NumberedLines(0, 100)
	io.WriteString(f, logtest.JoinLines(first))

	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines(first...)

	// After truncation the writer continues at its old offset, and everything before that reads as NULs.
	must(t, f.Truncate(0))
	r.WaitStatus("at the start again", func(s stream.Status) bool { return s.Lag == 0 })
	io.WriteString(f, "after\n")
	r.WantLines(append(first, "after")...)

	// A huge hole is skipped without being read.
	const terabyte = 1 << 40
	_, err = f.Seek(terabyte, io.SeekStart)
	must(t, err)
	io.WriteString(f, "far\n")
	r.WantLines(append(first, "after", "far")...)

	checkpointData := r.Checkpoint
	r.Stop()
	r = logtest.Start(t, newFastFile(path), checkpointData)
	io.WriteString(f, "on\n")
	r.WantLines("on")

	// Holes are also skipped when starting without a checkpoint.
	r.Stop()
	r = logtest.Start(t, NewFile(path, FileOptions{MaxBackfill: 1024 * terabyte}), nil)
	r.WantLines("after", "far", "on")
}

// A log of numbered lines is written and rotated by renaming, with both of logrotate's naming schemes, while it is
// followed.
func TestFileFollowsRenameRotation(t *testing.T) {
	for _, dates := range []bool{false, true} {
		t.Run(fmt.Sprintf("dates=%v", dates), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			const total = 20000
			w := &logWriter{path: path, dateSuffixes: dates}
			must(t, w.write(1)) // without a checkpoint, files rotated before startup are not read
			r := logtest.Start(t, NewFile(path, FileOptions{}), nil)
			r.WantLines(logtest.NumberedLines(0, 1)...)

			wrote := make(chan error, 1)
			go func() { wrote <- w.writeAndRotate(total) }()

			r.CommitUntil(total)
			must(t, <-wrote)
			r.CommitUntil(w.next)
			logtest.WantEqualLines(t, r.Lines, logtest.NumberedLines(0, w.next))
		})
	}
}

// writeAndRotate writes lines until there are at least total, and rotates the log about every 1500 lines.
func (w *logWriter) writeAndRotate(total int) error {
	const maxBurst = 7
	for w.next < total {
		if err := w.write(1 + w.next%maxBurst); err != nil {
			return err
		}
		if w.next%1500 < maxBurst {
			if err := w.rotate(); err != nil {
				return err
			}
		}
	}
	return nil
}

// logWriter writes numbered lines to a log and rotates it.
type logWriter struct {
	path         string
	dateSuffixes bool
	linger       int // number of lines that may still go to the old file after a rotation

	next            int // number of the next line
	rotations       int
	f, old          *os.File // the current file, and the previous one while it is still written to
	lingerRemaining int
}

// write appends the next n lines.
func (w *logWriter) write(n int) error {
	var text []byte
	for range n {
		text = append(append(text, logtest.NumberedLine(w.next)...), '\n')
		w.next++
	}

	if w.f == nil {
		f, err := os.OpenFile(w.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
		if err != nil {
			return err
		}
		w.f = f
	}

	// After a rotation, some writes still go to the old file.
	f := w.f
	if w.lingerRemaining > 0 {
		w.lingerRemaining -= n
		if w.lingerRemaining%2 == 0 {
			f = w.old
		}
	} else if w.old != nil {
		w.old.Close()
		w.old = nil
	}

	_, err := f.Write(text)
	return err
}

// rotate renames the log and creates a new, empty one.
func (w *logWriter) rotate() error {
	w.rotations++
	rotated := fmt.Sprintf("%s-2026%04d", w.path, w.rotations)
	if !w.dateSuffixes {
		rotated = w.path + ".1"
		if err := w.renumber(); err != nil {
			return err
		}
	}
	if err := os.Rename(w.path, rotated); err != nil {
		return err
	}

	if w.old != nil {
		w.old.Close()
	}
	w.old = w.f
	w.f = nil
	w.lingerRemaining = w.linger
	if w.linger == 0 {
		w.old.Close()
		w.old = nil
	}

	f, err := os.OpenFile(w.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
	w.f = f
	return err
}

// renumber adds one to the number of each file from an earlier rotation.
func (w *logWriter) renumber() error {
	for i := w.rotations - 1; i >= 1; i-- {
		if err := os.Rename(w.path+"."+strconv.Itoa(i), w.path+"."+strconv.Itoa(i+1)); err != nil {
			return err
		}
	}
	return nil
}

// copyTruncate rotates the log like logrotate's copytruncate, while the writer is paused.
func (w *logWriter) copyTruncate() error {
	w.rotations++
	if err := w.renumber(); err != nil {
		return err
	}

	b, err := os.ReadFile(w.path)
	if err != nil {
		return err
	}
	if err := os.WriteFile(w.path+".1", b, 0o640); err != nil {
		return err
	}
	return os.Truncate(w.path, 0)
}

// wantCheckpointFiles checks that a checkpoint has positions in the given number of files.
func wantCheckpointFiles(t *testing.T, data []byte, want int) {
	t.Helper()
	checkpoint, err := stream.DecodeCheckpoint(data)
	must(t, err)
	if got := len(checkpoint.Files); got != want {
		t.Fatalf("the checkpoint has %d files, want %d: %s", got, want, data)
	}
}

// The writer keeps using the old file after the new one has content, and the reader is restarted in between.
func TestFileReadsLateWritesToRotatedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	old, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
	must(t, err)
	defer old.Close()
	io.WriteString(old, logtest.JoinLines(logtest.NumberedLines(0, 10)))

	f := NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Linger: time.Hour})
	r := logtest.Start(t, f, nil)
	r.WantLines(logtest.NumberedLines(0, 10)...)

	// Both files are read after the rotation.
	must(t, os.Rename(path, path+".1"))
	io.WriteString(old, logtest.JoinLines(logtest.NumberedLines(10, 12)))
	r.WantLines(logtest.NumberedLines(0, 12)...)
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(12, 14)))
	r.WantLines(logtest.NumberedLines(0, 14)...)
	io.WriteString(old, logtest.JoinLines(logtest.NumberedLines(14, 16)))
	r.WantLines(logtest.NumberedLines(0, 16)...)
	wantCheckpointFiles(t, r.Checkpoint, 2)
	logtest.WantContains(t, "Detail", r.Input.Status().Detail, "finishing 1 ")

	// Both files are resumed after a restart.
	r.Stop()
	io.WriteString(old, logtest.JoinLines(logtest.NumberedLines(16, 18))+"rip=198.18.17.1")
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(18, 20)))
	r = logtest.Start(t, f, r.Checkpoint)
	r.WantLines(append(logtest.NumberedLines(16, 18), logtest.NumberedLines(18, 20)...)...)
	checkpointData := r.Checkpoint
	r.Stop()

	// Once the old file is idle, it is removed from the checkpoint. Its incomplete line is dropped.
	f = NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Linger: time.Millisecond})
	r = logtest.Start(t, f, checkpointData)
	for isFinishing := true; isFinishing; {
		checkpoint, err := stream.DecodeCheckpoint(r.CommitNext().Checkpoint)
		must(t, err)
		isFinishing = len(checkpoint.Files) > 1
	}
	logtest.WantEqualLines(t, r.Lines, nil)
	wantCheckpointFiles(t, r.Checkpoint, 1)
}

func TestFileReadsRotationsAfterDowntime(t *testing.T) {
	for _, tt := range []struct {
		name      string
		rotations int
		dates     bool
	}{
		{name: "once", rotations: 1},
		{name: "twice", rotations: 2},
		{name: "ten times", rotations: 10},
		{name: "once, dates", rotations: 1, dates: true},
		{name: "twice, dates", rotations: 2, dates: true},
		{name: "five times, dates", rotations: 5, dates: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			// The directory also contains compressed files, leftovers and unrelated files.
			for _, other := range []string{".gz", ".2.gz", "-20250101.xz", ".offset", ".swp", "rotate.conf", ".99"} {
				logtest.AppendTo(t, path+other, "not this\n")
			}
			must(t, os.Chtimes(path+".99", time.Now(), time.Now().AddDate(0, 0, -9)))

			w := &logWriter{path: path, dateSuffixes: tt.dates}
			must(t, w.write(50))

			r := logtest.Start(t, newFastFile(path), nil)
			r.WantLines(logtest.NumberedLines(0, 50)...)
			r.Stop()

			must(t, w.write(5)) // these lines are still unread when the log is rotated
			for range tt.rotations {
				must(t, w.rotate())
				must(t, w.write(5))
			}
			r = logtest.Start(t, newFastFile(path), r.Checkpoint)
			r.WantLines(logtest.NumberedLines(50, w.next)...)

			// A second restart repeats nothing.
			r.Stop()
			r = logtest.Start(t, newFastFile(path), r.Checkpoint)
			must(t, w.write(1))
			r.WantLines(logtest.NumberedLine(w.next - 1))
		})
	}
}

// The log was rotated several times and has not been recreated, which can take hours.
func TestFileReadsRotationsWhenLogIsNotRecreated(t *testing.T) {
	for _, dates := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "mail.log")
		w := &logWriter{path: path, dateSuffixes: dates}
		must(t, w.write(50))
		r := logtest.Start(t, newFastFile(path), nil)
		r.WantLines(logtest.NumberedLines(0, 50)...)
		r.Stop()

		for range 3 {
			must(t, w.write(5))
			must(t, w.rotate())
		}
		must(t, os.Remove(path)) // the removed file was empty
		r = logtest.Start(t, newFastFile(path), r.Checkpoint)
		r.WantLines(logtest.NumberedLines(50, 65)...)
		r.Stop()

		// After another restart, the recreated log is read.
		w.f.Close()
		w.f = nil
		must(t, w.write(5))
		r = logtest.Start(t, newFastFile(path), r.Checkpoint)
		r.WantLines(logtest.NumberedLines(65, 70)...)
	}
}

// The log was rotated while still empty. Its writer appended to it only after another writer had written to the new
// file.
func TestFileReadsLateWritesToEmptyRotatedFile(t *testing.T) {
	newInput := func(path string) *File {
		return NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Linger: time.Hour})
	}

	// rotateTwice leaves an empty file between the old log and the new one, which gets two lines.
	rotateTwice := func(t *testing.T, w *logWriter) {
		must(t, w.rotate())
		must(t, w.rotate())
		must(t, w.write(2))
	}

	// checkLateWrites appends to the empty file, before and after a restart of r.
	checkLateWrites := func(t *testing.T, w *logWriter, r *logtest.Run) {
		empty := w.path + ".1"
		want := append(slices.Clone(r.Lines), "late 0", "late 1", "late 2")
		for _, line := range []string{"late 0\n", "late 1\n", "late 2\n"} {
			logtest.AppendTo(t, empty, line)
		}
		r.WantLines(want...)

		// The checkpoint includes the position in the formerly empty file.
		r.Stop()
		logtest.AppendTo(t, empty, "later\n")
		must(t, w.write(1))
		r = logtest.Start(t, newInput(w.path), r.Checkpoint)
		r.WantLines("later", logtest.NumberedLine(w.next-1))
	}

	t.Run("while following", func(t *testing.T) {
		w := &logWriter{path: filepath.Join(t.TempDir(), "mail.log")}
		must(t, w.write(3))
		r := logtest.Start(t, newInput(w.path), nil)
		r.WantLines(logtest.NumberedLines(0, 3)...)

		rotateTwice(t, w)
		r.WantLines(logtest.NumberedLines(0, 5)...)
		checkLateWrites(t, w, r)
	})

	t.Run("before the first line", func(t *testing.T) {
		w := &logWriter{path: filepath.Join(t.TempDir(), "mail.log")}
		logtest.AppendTo(t, w.path, "")
		r := logtest.Start(t, newInput(w.path), nil)
		r.WaitState(stream.Following)

		rotateTwice(t, w)
		r.WantLines(logtest.NumberedLines(0, 2)...)
		checkLateWrites(t, w, r)
	})

	t.Run("during a downtime", func(t *testing.T) {
		w := &logWriter{path: filepath.Join(t.TempDir(), "mail.log")}
		must(t, w.write(3))
		r := logtest.Start(t, newInput(w.path), nil)
		r.WantLines(logtest.NumberedLines(0, 3)...)
		r.Stop()

		rotateTwice(t, w)
		r = logtest.Start(t, newInput(w.path), r.Checkpoint)
		r.WantLines(logtest.NumberedLines(3, 5)...)
		checkLateWrites(t, w, r)
	})
}

// A copy that logrotate has not filled yet must not be mistaken for a log that was rotated while empty.
func TestFileIgnoresInitiallyEmptyCopy(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "")
	in := NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Linger: time.Hour})
	r := logtest.Start(t, in, nil)
	r.WaitState(stream.Following)

	logtest.AppendTo(t, path+".1", "")
	logtest.AppendTo(t, path, "one\ntwo\n")
	r.WantLines("one", "two")
	wantCheckpointFiles(t, r.Checkpoint, 2) // the empty copy is open

	logtest.AppendTo(t, path+".1", "one\n") // the copy is only half complete at first
	r.WaitStatus("done with the copy", func(s stream.Status) bool { return s.Detail == "" })
	logtest.AppendTo(t, path+".1", "two\n")
	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, "three\n")
	r.WantLines("one", "two", "three")
}

// The log was rotated and compressed one or more times while the agent was down, with or without delaycompress.
func TestFileReadsCompressedRotationsAfterDowntime(t *testing.T) {
	for _, tt := range []struct {
		rotations int
		plain     int // number of rotated files that stay uncompressed
		first     int // number of lines read before the downtime
	}{
		{rotations: 1, plain: 0, first: 50},
		{rotations: 2, plain: 0, first: 50},
		{rotations: 2, plain: 1, first: 50},
		{rotations: 5, plain: 1, first: 50},
		{rotations: 3, plain: 0, first: 2},
		{rotations: 1, plain: 0, first: 0},
	} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			w := &logWriter{path: path}
			logtest.AppendTo(t, path, "")
			must(t, w.write(tt.first))

			r := logtest.Start(t, newFastFile(path), nil)
			r.WantLines(logtest.NumberedLines(0, tt.first)...)
			r.Stop()

			// The pauses give each file a later modification time than the one before.
			time.Sleep(2 * clockTick)
			must(t, w.write(5))
			for range tt.rotations {
				must(t, w.rotate())
				must(t, w.write(5))
				time.Sleep(2 * clockTick)
			}

			for i := tt.plain + 1; i <= tt.rotations; i++ {
				out, err := exec.Command("gzip", fmt.Sprintf("%s.%d", path, i)).CombinedOutput()
				if err != nil {
					t.Fatalf("gzip: %v %s", err, out)
				}
			}

			in := newFastFile(path)
			r = logtest.Start(t, in, r.Checkpoint)
			r.WantLines(logtest.NumberedLines(tt.first, w.next)...)
			if at := in.Status().LossDetectedAt; !at.IsZero() {
				t.Errorf("LossDetectedAt = %v, want zero", at)
			}

			// A second restart repeats nothing.
			r.Stop()
			r = logtest.Start(t, newFastFile(path), r.Checkpoint)
			must(t, w.write(1))
			r.WantLines(logtest.NumberedLine(w.next - 1))
		})
	}
}

func TestFileReportsLossForCorruptCompressedLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	w := &logWriter{path: path}
	must(t, w.write(50))
	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines(logtest.NumberedLines(0, 50)...)
	r.Stop()

	// The log is replaced by an archive that cannot be decompressed, and a new log is started.
	must(t, os.Remove(path))
	w.f = nil
	logtest.AppendTo(t, path+".1.gz", "no gzip")
	must(t, w.write(5))

	in := newFastFile(path)
	r = logtest.Start(t, in, r.Checkpoint)
	r.WantLines(logtest.NumberedLines(50, 55)...)
	if in.Status().LossDetectedAt.IsZero() {
		t.Error("LossDetectedAt is zero after a corrupt file was skipped, want a time")
	}
}

func TestFileContinuesWhenCheckpointFileIsDeleted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	w := &logWriter{path: path}
	must(t, w.write(50))
	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines(logtest.NumberedLines(0, 50)...)
	r.Stop()

	// The log is rotated twice, and the file that the checkpoint refers to is deleted.
	inAnHour := time.Now().Add(time.Hour)
	must(t, w.rotate())
	must(t, w.write(5))
	must(t, w.rotate())
	must(t, w.write(5))
	must(t, os.Remove(path+".2"))
	must(t, os.Chtimes(path+".1", inAnHour, inAnHour)) // later than the checkpoint at any clock resolution

	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WantLines(logtest.NumberedLines(50, 60)...)
}

// A file that is removed and recreated often gets the same inode. The test empties the file, which always has that
// result.
func TestFileDetectsInodeReuse(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(0, 100)))
	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines(logtest.NumberedLines(0, 100)...)
	r.Stop()

	// The new content extends beyond the old offset.
	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(500, 700)))
	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WantLines(logtest.NumberedLines(500, 700)...)
	r.Stop()

	// A shorter file that starts like the old one is a copy of it.
	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(500, 510)))
	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WantLines()
}

func inode(t *testing.T, path string) uint64 {
	t.Helper()
	fi, err := os.Stat(path)
	must(t, err)
	return fi.Sys().(*syscall.Stat_t).Ino
}

func TestFileFollowsCopyTruncateRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	w := &logWriter{path: path}
	r := logtest.Start(t, newFastFile(path), nil)

	for range 5 { // rotations while the reader is running
		must(t, w.write(100))
		r.WantLines(logtest.NumberedLines(0, w.next)...)
		must(t, w.write(3))
		must(t, w.copyTruncate())
		must(t, w.write(100)) // the reader may see the file shorter or longer than before
		r.WantLines(logtest.NumberedLines(0, w.next)...)
	}

	r.Stop()
	must(t, w.write(50)) // these lines are unread and exist only in the copy
	must(t, w.copyTruncate())
	must(t, w.write(150))
	must(t, w.copyTruncate())
	must(t, w.write(10))
	before := len(r.Lines)
	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WantLines(logtest.NumberedLines(before, w.next)...)
}

func TestFileRestartsAfterTruncation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(0, 10)))
	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines(logtest.NumberedLines(0, 10)...)

	must(t, os.WriteFile(path, []byte("new one\n"), 0o640)) // shorter than before, with different content
	r.WantLines(append(logtest.NumberedLines(0, 10), "new one")...)

	r.Stop()
	must(t, os.WriteFile(path, []byte("x\n"), 0o640))
	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WantLines("x")
}

func TestFileDoesNotRereadFileMovedBack(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := logtest.Start(t, NewFile(path, FileOptions{PollInterval: 20 * time.Millisecond, Linger: time.Hour}), nil)
	r.WantLines("one")

	must(t, os.Rename(path, path+".1"))
	logtest.AppendTo(t, path, "two\n")
	r.WantLines("one", "two")

	must(t, os.Rename(path+".1", path))
	logtest.AppendTo(t, path, "three\n")
	r.WantLines("one", "two", "three")
}

func TestFileIgnoresInvalidCheckpoint(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	for _, bad := range []string{"", "nonsense", `{"v":2}`, `{"v":1,"time":5,"cursor":"s=1"}`} {
		var logOutput logtest.SyncBuffer
		in := NewFile(path, FileOptions{Log: testLog(&logOutput)})
		r := logtest.Start(t, in, []byte(bad))
		r.WantLines("one")
		logtest.WantContains(t, "log for the checkpoint "+bad, logOutput.String(), "without a checkpoint")
		r.Stop()
	}
}

// The checkpoint is kept while there is nothing to read, because the log's file system may be mounted later.
func TestFileKeepsCheckpointUntilLogReturns(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	path := filepath.Join(dir, "mail.log")
	must(t, os.Mkdir(dir, 0o755))
	logtest.AppendTo(t, path, "one\n")
	r := logtest.Start(t, newFastFile(path), nil)
	r.WantLines("one")
	r.Stop()

	must(t, os.Rename(dir, dir+".away"))
	r = logtest.Start(t, newFastFile(path), r.Checkpoint)
	r.WaitState(stream.Waiting)

	logtest.AppendTo(t, filepath.Join(dir+".away", "mail.log"), "two\n")
	must(t, os.Rename(dir+".away", dir))
	r.WantLines("two")
}

// The committed batches must contain every line exactly once. A writer writes and rotates the log in every mode while
// the reader is stopped at random, with its last batch uncommitted.
func TestFileDeliversExactlyOnceAcrossCrashes(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	for _, mode := range []string{"rename", "dates", "linger", "copytruncate"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			checkCrashes(t, mode, seeds.ForTest(t))
		})
	}
}

// checkCrashes runs TestFileDeliversExactlyOnceAcrossCrashes for one mode of rotation.
func checkCrashes(t *testing.T, mode string, seed uint64) {
	rnd := rand.New(rand.NewPCG(seed, 1))
	path := filepath.Join(t.TempDir(), "mail.log")
	w := &logWriter{path: path, dateSuffixes: mode == "dates"}
	if mode == "linger" {
		w.linger = 60
	}
	const rotations, total = 12, 6000
	must(t, w.write(1))

	holdRotation := false // if set, the log is not rotated
	// step writes some lines, and rotates the log once in 40 times.
	step := func() {
		must(t, w.write(1+rnd.IntN(20)))
		mayRotate := !holdRotation && w.lingerRemaining <= 0 && w.rotations < rotations
		if !mayRotate || rnd.IntN(40) > 0 {
			return
		}

		if mode == "copytruncate" {
			must(t, w.copyTruncate())
			must(t, w.write(10)) // otherwise two copies could both be empty and look alike
		} else {
			must(t, w.rotate())
		}
	}

	first := logtest.Start(t, newFastFile(path), nil) // without a checkpoint, files rotated before startup are not read
	first.WantLines(logtest.NumberedLines(0, 1)...)
	first.Stop()
	got := first.Lines
	checkpointData := first.Checkpoint
	crashes := 0

	// In each round, the reader starts at the last checkpoint, delivers a few batches and is stopped.
	for w.next < total || len(got) < w.next {
		linger := 50 * time.Millisecond
		if mode == "linger" {
			// To be independent of machine speed, a file must not be closed while it may still be written. Files are
			// therefore closed only between rotations.
			holdRotation = w.old == nil && rnd.IntN(2) == 0
			if !holdRotation {
				linger = time.Hour
			}
		}

		in := NewFile(path, FileOptions{Linger: linger, PollInterval: 10 * time.Millisecond})
		r := logtest.Start(t, in, checkpointData)
		for batches := rnd.IntN(8); batches >= 0; batches-- {
			for range rnd.IntN(3) {
				if w.next < total {
					step()
				}
			}
			if len(got) >= w.next {
				break
			}
			if rnd.IntN(3) == 0 && w.next < total { // sometimes write on without waiting for the reader
				continue
			}

			b, ok := r.Receive()
			if !ok {
				t.Fatalf("timed out waiting for a batch after %d of %d lines; status %+v\ncheckpoint %s",
					len(got), w.next, r.Input.Status(), checkpointData)
			}
			if batches == 0 && rnd.IntN(2) == 0 && w.next < total {
				break // simulate a crash between receiving and committing the batch
			}
			r.Commit(b)
			for _, line := range b.Lines {
				got = append(got, string(line))
			}
			checkpointData = b.Checkpoint
		}

		r.Stop()
		crashes++
		holdRotation = false
		for range rnd.IntN(3) { // write while the reader is down
			if w.next < total {
				step()
			}
		}
	}

	t.Logf("%d lines, %d rotations, %d restarts", w.next, w.rotations, crashes)
	want := logtest.NumberedLines(0, w.next)
	if mode == "linger" { // two files are written alternately, so their relative order is undefined
		slices.Sort(got)
		slices.Sort(want)
	}
	logtest.WantEqualLines(t, got, want)
}

func testLog(w io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(w, nil)) }

// TestFileDecodesCRIFormat checks a Kubernetes container log that is configured as a plain file. In its records, P
// marks a fragment of a line, and F a whole line or its last part.
func TestFileDecodesCRIFormat(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	at := time.Date(2026, 12, 10, 8, 0, 0, 0, time.UTC)
	stamp := at.Format(time.RFC3339Nano)
	one := logtest.SyslogLine(at, "one")
	two := logtest.SyslogLine(at, "two stdout F x")
	logtest.AppendTo(t, path, logtest.JoinLines([]string{
		stamp + " stdout F " + one,
		stamp + " stdout P " + two,
		stamp + " stderr F ",
		stamp + " stdout F  end",
		"nonsense",
		stamp + " stdout F lost", // dropped, because it may continue the malformed record
		stamp + " stdout F " + one,
	}))

	r := logtest.Start(t, NewFile(path, FileOptions{ParseTimestamp: logtest.ParseTimestamp}), nil)
	r.WantLines(one, "2026-12-10T08:00:00.000000Z localhost container: ", two+" end", one)
}

// With a poll interval of an hour, only inotify can wake the follower.
func TestFileFollowsSymlinkIntoAnotherDirectory(t *testing.T) {
	link := filepath.Join(t.TempDir(), "mail.log")
	first := filepath.Join(t.TempDir(), "a.log")
	second := filepath.Join(t.TempDir(), "b.log")
	logtest.AppendTo(t, first, "one\n")
	must(t, os.Symlink(first, link))
	r := logtest.Start(t, NewFile(link, FileOptions{PollInterval: time.Hour}), nil)
	r.WantLines("one")

	logtest.AppendTo(t, second, "two\n")
	must(t, os.Symlink(second, link+".new"))
	must(t, os.Rename(link+".new", link))
	r.WantLines("one", "two")
	logtest.AppendTo(t, second, "three\n")
	r.WantLines("one", "two", "three")
}

func TestFileDecodesRecordsAfterCutLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal.json")
	record := logtest.JournalJSON() // has the message "hello"
	logtest.AppendTo(t, path, record[40:]+record)

	r := logtest.Start(t, NewFile(path, FileOptions{ParseTimestamp: logtest.ParseTimestamp}), nil)
	r.WantLines("2026-11-22T03:07:00.774834Z mx1 postfix/smtpd[4711]: hello")
}
