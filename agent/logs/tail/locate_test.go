package tail

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// whileRunningAndStopped runs a test twice, with a follower that has read the lines 0 to 9 of a log. In the second run,
// the follower is restarted before its next poll.
func whileRunningAndStopped(t *testing.T, test func(t *testing.T, r *steppedFollower)) {
	for _, name := range []string{"running", "stopped"} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "mail.log")
			writeLines(t, path, stampedLines(0, 10))
			r := newStampedFollower(t, path, nil)
			r.wantLines(stampedLines(0, 10)...)
			if name == "stopped" {
				r = r.restart()
			}
			test(t, r)
		})
	}
}

// gzippedLines returns the compressed form of some of stampedLines.
func gzippedLines(from, to int) string {
	return string(gzipped([]byte(logtest.JoinLines(stampedLines(from, to)))))
}

func (r *steppedFollower) wantLossReported(want bool) {
	r.t.Helper()
	if got := !r.fo.Status.Get().LossDetectedAt.IsZero(); got != want {
		r.t.Errorf("a loss is reported: %t, want %t", got, want)
	}
}

func TestFileReadsPlainAndCompressedCopiesInOldDir(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		dir := filepath.Dir(r.path)
		must(t, os.Mkdir(dir+"/mx2", 0o755))
		must(t, os.Mkdir(dir+"/old", 0o755))

		logtest.AppendTo(t, dir+"/old/mail.log.4.gz", gzippedLines(-10, 0))
		logtest.AppendTo(t, dir+"/old/mail.log.3.gz", gzippedLines(0, 20))
		logtest.AppendTo(t, dir+"/old/mail.log.2.gz", gzippedLines(20, 30))
		writeLines(t, dir+"/old/mail.log.1", stampedLines(30, 40))
		logtest.AppendTo(t, dir+"/mx2/mail.log.1", "another log\n")
		writeLines(t, r.path, stampedLines(40, 50))

		r.wantLines(stampedLines(10, 50)...)
		r.wantLossReported(false)
		r.restart().wantNoLines()
	})
}

// These names come from logrotate's dateformat, extension and addextension, whose config the follower cannot see.
func TestFileReadsRotationsWithUnusualNames(t *testing.T) {
	for _, names := range [][3]string{ // oldest first
		{"mail.log.10.old", "mail.log.9.old", "mail.log.8.old"},
		{"mail.log-20260129.log", "mail.log-20260130.log", "mail.log-20260131.log"},
		{"mail.log.2026-W03", "mail.log.2026-W04", "mail.log.2026-W05"},
		{"mail.log20260129", "mail.log20260130", "mail.log20260131"},
		{"mail-old-20260129.log", "mail-old-20260130.log", "mail-old-20260131.log"},
		{"old/mail.log.3.bak", "old/mail.log.2.bak", "old/mail.log.1.bak"},
	} {
		t.Run(names[0], func(t *testing.T) {
			whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
				dir := filepath.Dir(r.path) + "/"
				must(t, os.Mkdir(dir+"old", 0o755))
				logtest.AppendTo(t, dir+names[0]+".gz", gzippedLines(-10, 0))
				logtest.AppendTo(t, dir+names[1]+".gz", gzippedLines(0, 20))
				writeLines(t, dir+names[2], stampedLines(20, 30))
				logtest.AppendTo(t, dir+"mail.log.1.other", "another log\n")
				logtest.AppendTo(t, dir+"mail.log-20260201.other", "another log\n")
				writeLines(t, r.path, stampedLines(30, 40))

				r.wantLines(stampedLines(10, 40)...)
				r.wantLossReported(false)
				r.restart().wantNoLines()
			})
		})
	}
}

// A syslog daemon can write the same lines to two logs. The follower would read the later ones twice.
func TestFileIgnoresSimilarLogWithTheSameText(t *testing.T) {
	for _, other := range []string{"mail.log.info", "mail2.log"} {
		whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
			path := filepath.Join(filepath.Dir(r.path), other)
			logtest.AppendTo(t, path+".1.log.gz", gzippedLines(0, 15))
			writeLines(t, path, stampedLines(0, 30))

			must(t, os.Remove(r.path))
			writeLines(t, r.path, stampedLines(20, 30))
			r.wantLines(stampedLines(20, 30)...)
		})
	}
}

func TestFileIgnoresAnotherLogIfItsOwnIsGone(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		subdir := filepath.Join(filepath.Dir(r.path), "old")
		must(t, os.Mkdir(subdir, 0o755))
		logtest.AppendTo(t, subdir+"/mail.log.1", "another log\n")

		must(t, os.Remove(r.path))
		writeLines(t, r.path, stampedLines(20, 30))
		r.wantLines(stampedLines(20, 30)...)
	})
}

// The follower has read the lines that were written between logrotate's copy and its truncation.
func TestFileDoesNotRereadShortCopy(t *testing.T) {
	for _, copiedLines := range []int{1, 8} {
		whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
			logtest.AppendTo(t, r.path+".1.gz", gzippedLines(0, copiedLines))
			writeLines(t, r.path, stampedLines(10, 20))
			r.wantLines(stampedLines(10, 20)...)
			r.wantLossReported(false)
		})
	}
}

// The rotated file is shorter than the read position too, but it has new lines.
func TestFileReadsEditedCopyThatWasRotated(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		writeLines(t, r.path+".1", append(stampedLines(0, 6), stampedLines(9, 10)[0], stampedLines(12, 13)[0]))
		writeLines(t, r.path, nil)
		r.wantLines(stampedLines(12, 13)...)
	})
}

// The compressor writes to the rotated file, and no uncompressed file is left beside it.
func TestFileReadsCompressedFileWhileItIsWritten(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		firstMember := gzippedLines(0, 20)
		compressed := firstMember + gzippedLines(20, 30)
		written := len(firstMember) + 5
		logtest.AppendTo(t, r.path+".1.gz", compressed[:written])
		writeLines(t, r.path, stampedLines(30, 40))
		r.wantLines(append(stampedLines(10, 20), stampedLines(30, 40)...)...)

		logtest.AppendTo(t, r.path+".1.gz", compressed[written:])
		r.wantLines(stampedLines(20, 30)...)
		r.closeIdleFiles()
		r.wantLossReported(false)
	})
}

func TestFileReportsDamageAndDropsTheCutLine(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		text := logtest.JoinLines(stampedLines(0, 20)) + "connect from 192.0.2.1"
		logtest.AppendTo(t, r.path+".1.gz", string(gzipped([]byte(text)))+"\x1f\x8b")
		writeLines(t, r.path, stampedLines(30, 40))
		r.wantLines(append(stampedLines(10, 20), stampedLines(30, 40)...)...)

		r.closeIdleFiles()
		r.wantLossReported(true)
	})
}

func TestFileReportsTruncationOfUnreadLines(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 3*stream.MaxBatchLines))
	r := newStampedFollower(t, path, nil)
	r.fo.readBuf = make([]byte, 1000)
	r.fo.opts.testHook = func() {
		if len(r.out) > 0 {
			must(t, os.Truncate(path, 0))
		}
	}

	must(t, r.fo.poll(t.Context()))
	r.wantLossReported(true)
}

// MaxBackfill limits only a start without a checkpoint.
func TestFileResumesInLargeCompressedFile(t *testing.T) {
	const read, total = 12000, 24000
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, read))
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, read)...)

	logtest.AppendTo(t, path+".1.gz", gzippedLines(0, total))
	writeLines(t, path, nil)
	r = r.restart()
	r.fo.opts.MaxBackfill = 1000
	r.wantLines(stampedLines(read, total)...)
	if lag := r.fo.Status.Get().Lag; lag != 0 {
		t.Errorf("Lag = %d, want 0", lag)
	}
}

// Each directory has its own numbers.
func TestFileFollowsChangeToOldDir(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		oldDir := filepath.Join(filepath.Dir(r.path), "old")
		must(t, os.Mkdir(oldDir, 0o755))
		writeLines(t, r.path+".1", stampedLines(-10, 0))
		oldTime := time.Now().Add(-time.Second)
		setModTime(t, r.path+".1", oldTime)

		rename(t, r.path, oldDir+"/mail.log.2")
		setModTime(t, oldDir+"/mail.log.2", oldTime.Add(time.Second))
		writeLines(t, oldDir+"/mail.log.1", stampedLines(10, 20))
		writeLines(t, r.path, stampedLines(20, 30))
		r.wantLines(stampedLines(10, 30)...)
	})
}

func TestFileFindsOldDirBeforeItsFirstLine(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "mail.log")
		writeLines(t, path, nil)
		r := newStampedFollower(t, path, nil)
		r.wantNoLines()
		if stopped {
			r = r.restart()
		}

		oldDir := filepath.Join(filepath.Dir(path), "old")
		must(t, os.Mkdir(oldDir, 0o755))
		writeLines(t, path, stampedLines(0, 10))
		rename(t, path, oldDir+"/mail.log.1")
		writeLines(t, path, nil)
		r.wantLines(stampedLines(0, 10)...)
	}
}

func TestFileIgnoresIncompleteCompressedFileWithReusedInode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 10))
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 10)...)
	r = r.restart()

	rename(t, path, path+".1.gz")
	writeLines(t, path+".1", stampedLines(0, 20))
	must(t, os.WriteFile(path+".1.gz", []byte(gzippedLines(0, 10)+"\x1f\x8b"), 0o640))
	r.wantLines(stampedLines(10, 20)...)
}

// logrotate's copy is opened while it is empty, and then gets more lines than the follower has seen in the original.
func TestFileIgnoresCopyThatIsAheadOfItsOriginal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, nil)
	r := newStampedFollower(t, path, nil)
	r.wantNoLines()

	writeLines(t, path+".1", nil)
	writeLines(t, path, stampedLines(0, 2))
	r.wantLines(stampedLines(0, 2)...)

	writeLines(t, path+".1", stampedLines(0, 4))
	writeLines(t, path, nil)
	r.wantLines(stampedLines(2, 4)...)
}

// A log server writes another host's lines to a file that is named by its date, and therefore looks rotated.
func TestFileDoesNotTakeItsFirstLineForARotation(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "mail.log")
		otherDir := filepath.Join(filepath.Dir(path), "mx2")
		must(t, os.Mkdir(otherDir, 0o755))
		logtest.AppendTo(t, otherDir+"/mail-20260131.log", "another log\n")
		setModTime(t, otherDir, time.Now().Add(-time.Hour))

		writeLines(t, path, nil)
		r := newStampedFollower(t, path, nil)
		r.wantNoLines()
		if stopped {
			r = r.restart()
		}

		logtest.AppendTo(t, otherDir+"/mail-20260131.log", "more of another log\n")
		writeLines(t, path, stampedLines(0, 10))
		r.wantLines(stampedLines(0, 10)...)
	}
}

// Each poll searches for the open file until the log has a new line, and a log server has thousands of old files.
func TestFileDoesNotSearchUnchangedSubdirectoriesInEachPoll(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	otherDir := filepath.Join(filepath.Dir(path), "mx2")
	must(t, os.Mkdir(otherDir, 0o755))
	logtest.AppendTo(t, otherDir+"/mail.log.1.gz", gzippedLines(20, 30))
	setModTime(t, otherDir, time.Now().Add(-time.Hour))

	writeLines(t, path, stampedLines(0, 10))
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 10)...)

	must(t, os.Remove(path))
	writeLines(t, path, nil)
	r.wantNoLines()
	if n := len(r.fo.heads); n > 0 {
		t.Errorf("the poll has decompressed %d files, want 0", n)
	}
}

// The kubelet, unlike logrotate, does not preserve the modification time of a file that it compresses.
func TestFileIgnoresOldFileThatIsCompressedBeforeItsFirstLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	oldPath := path + ".20260131-120000"
	writeLines(t, oldPath, stampedLines(0, 10))
	setModTime(t, oldPath, time.Now().Add(-time.Hour))
	writeLines(t, path, nil)
	r := newStampedFollower(t, path, nil)
	r.wantNoLines()

	logtest.AppendTo(t, oldPath+".gz", gzippedLines(0, 10))
	must(t, os.Remove(oldPath))
	r.wantNoLines()

	writeLines(t, path, stampedLines(10, 20))
	r.wantLines(stampedLines(10, 20)...)
}

// A decoder notices altered data only at the checksum, after it has returned the text.
func TestFileIgnoresTextOfCorruptFile(t *testing.T) {
	whileRunningAndStopped(t, func(t *testing.T, r *steppedFollower) {
		corrupt := []byte(gzippedLines(0, 20))
		corrupt[len(corrupt)-8] ^= 1 // the checksum
		must(t, os.WriteFile(r.path+".1.gz", corrupt, 0o640))
		writeLines(t, r.path, stampedLines(30, 40))
		r.wantLines(stampedLines(30, 40)...)

		r.closeIdleFiles()
		r.wantLossReported(true)
	})
}

// The log's head has a part of a line that was written after logrotate's copy.
func TestFileFindsCopyThatIsShorterThanTheHead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	writeLines(t, path, stampedLines(0, 2))
	logtest.AppendTo(t, path, "2026-01-31T")
	r := newStampedFollower(t, path, nil)
	r.wantLines(stampedLines(0, 2)...)
	r = r.restart()

	writeLines(t, path+".1", stampedLines(0, 2))
	writeLines(t, path, stampedLines(10, 20))
	r.wantLines(stampedLines(10, 20)...)
	r.wantLossReported(false)
}
