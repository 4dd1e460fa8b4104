package tail

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// steppedFollower is a follower that a test advances one poll at a time.
type steppedFollower struct {
	t          *testing.T
	path       string
	fo         *follower
	out        chan stream.Batch
	checkpoint []byte
}

// newSteppedFollower returns a follower that keeps rotated files open until a poll simulates the end of Linger.
func newSteppedFollower(t *testing.T, path string, checkpointData []byte) *steppedFollower {
	t.Helper()
	r := &steppedFollower{t: t, path: path, out: make(chan stream.Batch, 64), checkpoint: checkpointData}
	r.fo = NewFile(path, FileOptions{Linger: time.Hour}).newFollower(r.out)
	t.Cleanup(r.fo.close)
	if checkpointData != nil {
		r.fo.restoreCheckpoint(checkpointData)
	}
	return r
}

// wantLines polls once, checks that the poll delivers exactly the wanted lines, and commits them.
func (r *steppedFollower) wantLines(want ...string) {
	r.t.Helper()
	must(r.t, r.fo.poll(r.t.Context()))

	var got []string
	for len(r.out) > 0 {
		b := <-r.out
		for _, line := range b.Lines {
			got = append(got, string(line))
		}
		r.checkpoint = b.Checkpoint
	}
	logtest.WantEqualLines(r.t, got, want)
}

// wantLinesAfterLinger is like wantLines, but polls as if Linger had expired, so that idle rotated files are closed.
func (r *steppedFollower) wantLinesAfterLinger(want ...string) {
	r.t.Helper()
	r.fo.opts.Linger = -1
	r.wantLines(want...)
	r.fo.opts.Linger = time.Hour
}

// wantNoLines polls once, and checks that the poll delivers nothing.
func (r *steppedFollower) wantNoLines() {
	r.t.Helper()
	r.wantLines()
}

// closeIdleFiles polls as if Linger had expired, and checks that the poll delivers nothing.
func (r *steppedFollower) closeIdleFiles() {
	r.t.Helper()
	r.wantLinesAfterLinger()
}

func rename(t *testing.T, from, to string) {
	t.Helper()
	must(t, os.Rename(from, to))
}

// setModTime sets the modification time of a file.
func setModTime(t *testing.T, path string, at time.Time) {
	t.Helper()
	must(t, os.Chtimes(path, time.Time{}, at))
}

// ageCheckpoint returns the checkpoint with its time moved back by d.
func ageCheckpoint(t *testing.T, checkpointData []byte, d time.Duration) []byte {
	t.Helper()
	checkpoint, err := stream.DecodeCheckpoint(checkpointData)
	must(t, err)
	checkpoint.Time -= d.Microseconds()
	return checkpoint.Encode()
}

// logrotate's "extension" directive puts the number or date before the extension. Two such rotations must be read both
// while the agent runs and after a downtime.
func TestFileRotationWithSuffixBeforeExtension(t *testing.T) {
	for _, names := range []struct{ older, newer string }{
		{"mail.2.log", "mail.1.log"},
		{"mail-20260130.log", "mail-20260131.log"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, "mail.log")
		rotateTwice := func(round string) {
			logtest.AppendTo(t, path, "a"+round+"\n")
			must(t, os.Rename(path, filepath.Join(dir, names.older)))
			logtest.AppendTo(t, path, "b"+round+"\n")
			must(t, os.Rename(path, filepath.Join(dir, names.newer)))
			logtest.AppendTo(t, filepath.Join(dir, "mail-2.log"), "another log\n")
			logtest.AppendTo(t, path, "c"+round+"\n")
		}

		logtest.AppendTo(t, path, "one\n")
		r := newSteppedFollower(t, path, nil)
		r.wantLines("one")

		// The log is rotated while the agent runs.
		rotateTwice("1")
		r.wantLines("a1", "b1", "c1")

		// A restart repeats nothing.
		r = newSteppedFollower(t, path, r.checkpoint)
		r.wantNoLines()
		r.closeIdleFiles()

		// The log is rotated during a downtime.
		must(t, os.Remove(filepath.Join(dir, names.older)))
		rotateTwice("2")
		newSteppedFollower(t, path, r.checkpoint).wantLines("a2", "b2", "c2")
	}
}

// The log is missing or empty at startup, and is then written and rotated between two polls.
func TestFileReadsLogRotatedBetweenPolls(t *testing.T) {
	for _, empty := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "mail.log")
		if empty {
			logtest.AppendTo(t, path, "")
		}
		r := newSteppedFollower(t, path, nil)
		r.wantNoLines()

		logtest.AppendTo(t, path, "one\n")
		// The kernel sets file times from its last tick, so they can lag behind the clock.
		setModTime(t, path, r.fo.unreadSince.Add(-clockTick/2))
		rename(t, path, path+".1")
		logtest.AppendTo(t, path, "two\n")
		r.wantLines("one", "two")
	}
}

// A rotated file is read immediately, even if no file is open or at the path, because it may be compressed before the
// next line recreates the log.
func TestFileReadsRotatedFileWhileLogIsMissing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, "2\n")
	rename(t, path, path+".1")
	r.wantLines("2")

	// The same applies if the checkpoint's file has been deleted.
	logtest.AppendTo(t, path, "three\n")
	must(t, os.Remove(path+".1"))
	rename(t, path, path+".1")
	newSteppedFollower(t, path, r.checkpoint).wantLines("three")
}

// After the log is removed, a closed rotated file that has been appended to is read from its final position, not from
// its start.
func TestFileResumesRotatedFileAfterLogRemoval(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "two\n")
	r.wantLines("two")
	r.closeIdleFiles()

	must(t, os.Remove(path))
	logtest.AppendTo(t, path+".1", "late\n")
	logtest.AppendTo(t, path, "three\n")
	r.wantLines("late", "three")

	// A file that was closed long ago and has not changed is not reread either.
	r.closeIdleFiles()
	must(t, os.Remove(path))
	logtest.AppendTo(t, path, "four\n")
	r.wantLines("four")

	// The same applies to a file that was rotated before the agent started.
	logtest.AppendTo(t, path+".1", "unfini")
	setModTime(t, path+".1", time.Now().Add(-time.Minute))
	r = newSteppedFollower(t, path, nil)
	r.wantLines("four")
	must(t, os.Remove(path))
	logtest.AppendTo(t, path, "five\n")
	r.wantLines("five")

	logtest.AppendTo(t, path+".1", "shed\nlater\n")
	must(t, os.Remove(path))
	logtest.AppendTo(t, path, "six\n")
	r.wantLines("unfinished", "later", "six")
}

func TestFileKeepsGrowingRotatedFileOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "two\n")
	r.wantLines("two")

	// The rotated file stays open as long as it grows.
	logtest.AppendTo(t, path+".1", "late\n")
	r.wantLinesAfterLinger("late")
	logtest.AppendTo(t, path+".1", "later\n")
	r.wantLines("later")

	// Once it has been idle, it is closed.
	r.closeIdleFiles()
	logtest.AppendTo(t, path+".1", "too late\n")
	r.wantNoLines()
}

// A file that is moved back to the path while or after it is closed is read from its previous position.
func TestFileResumesClosedFileMovedBack(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "two\n")
	r.wantLines("two")

	// The first file is moved back in the poll that would close it.
	rename(t, path, path+".2")
	rename(t, path+".1", path)
	logtest.AppendTo(t, path, "three\n")
	r.wantLinesAfterLinger("three")
	r.wantNoLines()

	// The second file is moved back.
	rename(t, path, path+".1")
	rename(t, path+".2", path)
	logtest.AppendTo(t, path, "four\n")
	r.wantLines("four")

	// The first file is moved back after it has been closed.
	r.closeIdleFiles()
	rename(t, path, path+".2")
	rename(t, path+".1", path)
	logtest.AppendTo(t, path, "five\n")
	r.wantLines("five")
}

// A writer keeps appending to a rotated file, so its modification time is later than that of the next rotated file.
func TestFileOrdersRotationsByNameNotModTime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	checkpointData := ageCheckpoint(t, r.checkpoint, time.Hour)
	rename(t, path, path+".2")
	logtest.AppendTo(t, path, "three\n")
	setModTime(t, path, time.Now().Add(-30*time.Minute))
	rename(t, path, path+".1")
	logtest.AppendTo(t, path+".2", "two\n")
	logtest.AppendTo(t, path, "four\n")

	newSteppedFollower(t, path, checkpointData).wantLines("two", "three", "four")

	// The newer files are also found if the checkpoint's file has been deleted.
	checkpoint, err := stream.DecodeCheckpoint(r.checkpoint)
	must(t, err)
	must(t, os.Remove(path+".2"))
	setModTime(t, path+".1", checkpoint.Timestamp())
	newSteppedFollower(t, path, r.checkpoint).wantLines("three", "four")

	// They are also found if the clock was set back in the meantime.
	r = newSteppedFollower(t, path, nil)
	r.wantLines("four")
	rename(t, path+".1", path+".3")
	rename(t, path, path+".2")
	setModTime(t, path+".2", time.Now().Add(-2*time.Hour))
	logtest.AppendTo(t, path, "five\n")
	setModTime(t, path, time.Now().Add(-time.Hour))
	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "six\n")
	newSteppedFollower(t, path, r.checkpoint).wantLines("five", "six")
}

// The agent stops in the middle of a long rotated file, before it has searched for newer ones. That file is then
// compressed.
func TestFileFindsNewerRotationsAfterStoppingInOldFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	// The first rotated file takes more than one batch.
	logtest.AppendTo(t, path, logtest.JoinLines(logtest.NumberedLines(0, 2*stream.MaxBatchLines)))
	rename(t, path, path+".2")
	logtest.AppendTo(t, path, "two\n")
	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "three\n")
	setModTime(t, path+".1", time.Now().Add(-time.Minute))

	// Only the first batch is committed.
	r = newSteppedFollower(t, path, ageCheckpoint(t, r.checkpoint, time.Hour))
	must(t, r.fo.poll(t.Context()))
	first := <-r.out
	if first.CaughtUp {
		t.Fatal("test setup: the first batch already reached the end")
	}

	must(t, os.Remove(path+".2"))
	newSteppedFollower(t, path, first.Checkpoint).wantLines("two", "three")
}

// The log was truncated and its newest copy was compressed. Older copies must not be read again.
func TestFileDoesNotRereadOlderCopies(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	copyTruncate := func(to string) {
		b, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path+to, b, 0o640))
		must(t, os.Truncate(path, 0))
	}

	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")
	rename(t, path, path+"-20260101")
	logtest.AppendTo(t, path, "two\n")
	r.wantLines("two")

	copyTruncate("-20260102")
	logtest.AppendTo(t, path, "three\n")
	r.wantLines("three")

	copyTruncate("-20260103")
	must(t, os.Remove(path+"-20260103"))
	logtest.AppendTo(t, path, "4\n")
	setModTime(t, path+"-20260102", time.Now().Add(-time.Second))
	r = newSteppedFollower(t, path, r.checkpoint)
	r.wantLines("4")

	// While the agent runs, an older open file is moved back and truncated.
	rename(t, path, path+"-20260104")
	logtest.AppendTo(t, path, "five\n")
	r.wantLines("five")
	rename(t, path, path+"-20260105")
	rename(t, path+"-20260104", path)
	copyTruncate("-20260106")
	logtest.AppendTo(t, path, "6\n")
	r.wantLines("6")
}

// A file in the checkpoint was empty, and its inode now belongs to another file.
func TestFileHandlesReusedInodeOfEmptyFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")

	checkpoint, err := stream.DecodeCheckpoint(r.checkpoint)
	must(t, err)
	withEmptyFile := func(ino uint64) []byte {
		changed := checkpoint
		changed.Files = append([]stream.Position{{Dev: checkpoint.Files[0].Dev, Ino: ino}}, checkpoint.Files...)
		return changed.Encode()
	}

	// The inode is reused by a copy of data that has been read.
	logtest.AppendTo(t, path+".1", "one\n")
	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, "2\n")
	newSteppedFollower(t, path, withEmptyFile(inode(t, path+".1"))).wantLines("2")

	// The inode is reused by the log itself. The file rotated before it must not be skipped.
	must(t, os.Remove(path))
	must(t, os.Remove(path+".1"))
	logtest.AppendTo(t, path, "three\n")
	rename(t, path, path+".1")
	logtest.AppendTo(t, path, "four\n")
	newSteppedFollower(t, path, withEmptyFile(inode(t, path))).wantLines("three", "four")

	// The inode is reused by an empty file that was rotated after another file.
	must(t, os.Remove(path+".1"))
	rename(t, path, path+".2")
	logtest.AppendTo(t, path+".1", "")
	logtest.AppendTo(t, path, "five\n")
	newSteppedFollower(t, path, withEmptyFile(inode(t, path+".1"))).wantLines("four", "five")
}

// logrotate's copy of the log is still empty when a poll starts, and is filled just before the poll reads it.
func TestFileIgnoresCopyFilledDuringPoll(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "")
	r := newSteppedFollower(t, path, nil)
	r.wantNoLines()

	logtest.AppendTo(t, path+".1", "")
	logtest.AppendTo(t, path, "one\ntwo\n")
	r.wantLines("one", "two")
	wantCheckpointFiles(t, r.checkpoint, 2) // the empty copy is open

	r.fo.opts.testHook = sync.OnceFunc(func() { logtest.AppendTo(t, path+".1", "one\ntwo\n") })
	r.wantNoLines()
	wantCheckpointFiles(t, r.checkpoint, 1)

	must(t, os.Truncate(path, 0))
	logtest.AppendTo(t, path, "three\n")
	r.wantLines("three")
}

// The log is empty at a restart, and is written and rotated at each step of the first poll in turn.
func TestFileReadsLogRotatedDuringFirstPoll(t *testing.T) {
	for rotateAt := 1; ; rotateAt++ {
		path := filepath.Join(t.TempDir(), "mail.log")
		logtest.AppendTo(t, path, "one\n")
		r := newSteppedFollower(t, path, nil)
		r.wantLines("one")
		rename(t, path, path+".1")
		logtest.AppendTo(t, path, "")

		r = newSteppedFollower(t, path, r.checkpoint)
		step := 0
		r.fo.opts.testHook = func() {
			step++
			if step == rotateAt {
				logtest.AppendTo(t, path, "two\n")
				rename(t, path+".1", path+".2")
				rename(t, path, path+".1")
				logtest.AppendTo(t, path, "three\n")
			}
		}
		must(t, r.fo.poll(t.Context()))
		if step < rotateAt {
			return
		}
		r.wantLines("two", "three")
	}
}

// The first poll after a restart gives up its rotation check, because the log is replaced during every attempt.
func TestFileReadsRotatedLogAfterIncompleteFirstCheck(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, "one\n")
	r := newSteppedFollower(t, path, nil)
	r.wantLines("one")
	rename(t, path, path+".2")
	logtest.AppendTo(t, path+".1", "two\n")

	r = newSteppedFollower(t, path, r.checkpoint)
	r.fo.opts.testHook = func() {
		logtest.AppendTo(t, path+".new", "")
		rename(t, path+".new", path)
	}
	r.wantNoLines()

	r.fo.opts.testHook = nil
	r.wantLines("two")
}

// A mail server that does not reopen its log keeps writing to the rotated file.
func TestWritesKeepRotatedFileOpenBeyondLinger(t *testing.T) {
	fileTime := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(fileTime)) // the kernel dates the files by the real clock
		path := filepath.Join(t.TempDir(), "mail.log")
		logtest.AppendTo(t, path, "old\n")
		r := newSteppedFollower(t, path, nil)
		r.wantLines("old")

		rename(t, path, path+".1")
		logtest.AppendTo(t, path, "new\n")
		r.wantLines("new")

		for i := range 6 {
			time.Sleep(r.fo.opts.Linger / 2)
			r.wantNoLines()

			line := fmt.Sprint("late ", i)
			logtest.AppendTo(t, path+".1", line+"\n")
			r.wantLines(line)
		}
	})
}
