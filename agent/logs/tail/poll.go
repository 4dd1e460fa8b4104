package tail

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// This file lets the follower of a log keep up with rotations. Between two polls, the log may have been rotated any
// number of times:
//
//	previous poll    mail.log = A (open)
//	this poll        mail.log = C, mail.log.1 = B, mail.log.2 = A
//
// The follower then adds B and C to its open files, in that order. A lingers: it stays open until it has been idle for
// FileOptions.Linger, because the mail server may still write to it. Files can be renamed at any moment during the
// check, so the check verifies what it has seen, and starts over if something has moved.
//
// With logrotate's copytruncate, the file stays at the path and is emptied; see handleTruncation.

// errRotationInProgress means that files are being renamed right now. The next poll may see a consistent state.
var errRotationInProgress = errors.New("log rotation in progress")

// maxRenameRetries limits how often a search for files is repeated because they were renamed during the search.
const maxRenameRetries = 10

// checkRotation checks whether the path still refers to the current file, and otherwise opens the files that have been
// written since. switched reports whether it has added files to fo.files. It returns errRotationInProgress if files
// were renamed during every attempt.
func (fo *follower) checkRotation() (switched bool, err error) {
	for range maxRenameRetries {
		started := time.Now()
		switched, err = fo.checkRotationOnce(started)
		if err == nil {
			fo.lastRotationCheck = started
		}
		if err != errRotationInProgress {
			return switched, err
		}
	}
	return false, errRotationInProgress
}

// checkRotationOnce is one attempt of checkRotation. It returns errRotationInProgress if the attempt must be repeated.
func (fo *follower) checkRotationOnce(now time.Time) (switched bool, err error) {
	fi, err := os.Stat(fo.path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return fo.checkRotationWhileMissing(now)
	}
	if err != nil {
		return false, permissionHint(fo.path, err)
	}
	fo.fileMissing = false
	if fo.makeCurrentIfOpen(idOf(fi)) {
		return false, nil
	}

	// Open the new file before listing the rotated ones, so that the list has all files that precede it.
	next, err := newOpenFile(fo.path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, errRotationInProgress // the file was rotated again just now
	}
	if err != nil {
		return false, err
	}
	fo.runTestHook()

	// List the files that were current after the newest open file and before the new one.
	isMovedBack := fo.openIDs()[next.fileID] // an open file was moved back to the path just now
	if isMovedBack || fo.isRenameCopyInProgress() {
		next.close()
		return false, errRotationInProgress
	}
	fo.guessOldDir(ctime(fi))
	between := fo.rotatedSince()
	fo.runTestHook()

	// Choose where to start in the new file.
	isFirstFile := len(fo.files) == 0 && fo.unreadSince.IsZero()
	if isFirstFile && fo.freshStart {
		if err := fo.seekToBackfill(next); err != nil {
			next.close()
			return false, err
		}
	}
	fo.seekToFinalPosition(next) // the file may be an old one that was moved back

	// An empty file is not followed yet, because a checkpoint identifies a file by its first bytes. logrotate creates
	// such a file while the mail server still writes to the old one.
	isEmpty := len(next.head) == 0
	if isEmpty && isFirstFile {
		fo.unreadSince = now
		fo.freshStart = false
	}

	// If the log was rotated again after the current file was opened, the list of rotated files may include newer ones,
	// or a copy of lines that the head does not show. Start over.
	if !next.isUnchangedAt(fo.path) {
		next.close()
		return false, errRotationInProgress
	}

	if isEmpty {
		next.close()
		return fo.addFiles(between, nil)
	}
	return fo.addFiles(between, next)
}

// isRenameCopyInProgress reports whether logrotate's renamecopy has moved the log to its temporary name, and has yet to
// copy it to a rotated file. It ignores a temporary file that a failed rotation has left.
func (fo *follower) isRenameCopyInProgress() bool {
	fi, err := os.Stat(fo.path + ".tmp")
	return err == nil && time.Since(ctime(fi)).Abs() < rotationTimeTolerance
}

// isUnchangedAt reports whether f is still the file at path, and has the same head.
func (f *openFile) isUnchangedAt(path string) bool {
	current, err := newOpenFile(path)
	if err != nil {
		return false
	}
	defer current.close()
	return current.fileID == f.fileID && bytes.Equal(current.head, f.head)
}

// seekToBackfill moves f to its last MaxBackfill bytes, or further back until it has passed BackfillSince.
func (fo *follower) seekToBackfill(f *openFile) error {
	for size := fo.opts.MaxBackfill; ; size *= 2 {
		f.pos = 0
		if err := f.seekToLastBytes(size); err != nil {
			return err
		}
		if f.pos == 0 || fo.opts.BackfillSince.IsZero() || fo.nextTimestamp(f).Before(fo.opts.BackfillSince) {
			return nil
		}
	}
}

// nextTimestamp returns the first timestamp after the read position of f, or the zero time if none is near.
func (fo *follower) nextTimestamp(f *openFile) (at time.Time) {
	format := f.recordFormat(fo.opts.ParseTimestamp)
	defer fo.decoder.ForgetPending()

	_ = scanLines(f.file, f.pos, func(line []byte, end int64) bool { // the next read reports any error
		if format == record.Plain {
			at, _ = fo.opts.ParseTimestamp(line, time.Now())
		} else if decoded, err := fo.decoder.Decode(format, line); err == nil {
			at = decoded.RefTime
		}
		return at.IsZero() && end < f.pos+stream.MaxLine
	})
	return at
}

// checkRotationWhileMissing searches for rotated files while there is no file at the path.
func (fo *follower) checkRotationWhileMissing(now time.Time) (switched bool, err error) {
	fo.freshStart = false
	fo.fileMissing = true
	if fo.isRenameCopyInProgress() {
		return false, errRotationInProgress
	}

	if len(fo.files) == 0 {
		if fo.unreadSince.IsZero() { // record the time, because the next file may be rotated before a poll sees it
			fo.unreadSince = now
		}
		switched, err = fo.addFiles(fo.rotatedSince(), nil)
		if !switched && err == nil {
			fo.reportMissing()
		}
		return switched, err
	}

	fo.Status.Update(func(s *stream.Status) {
		s.Detail = "file was moved or deleted; waiting for " + fo.path + " to be recreated"
	})
	// Search for further rotated files, because the log may have been rotated more than once, and it can take hours
	// until a new line recreates the file at the log's path.
	return fo.addFiles(fo.rotatedSince(), nil)
}

// makeCurrentIfOpen reports whether the file at the log's path, which has the given ID, is open. If that is a
// rotated file that was renamed back, it becomes the current file, and the newer files count as rotated.
func (fo *follower) makeCurrentIfOpen(id fileID) bool {
	i := slices.IndexFunc(fo.files, func(f *openFile) bool { return f.fileID == id })
	if i < 0 {
		return false
	}
	if i == len(fo.files)-1 {
		return true // it is the current file already
	}

	for _, newer := range fo.files[i+1:] {
		newer.rotatedAt = time.Now()
		newer.drained = false
	}
	f := fo.files[i]
	f.rotatedAt = time.Time{}
	fo.files = slices.Delete(fo.files, i, i+1)
	fo.files = append(fo.files, f)
	fo.dirty = true
	return true
}

// openIDs returns the IDs of the files being read.
func (fo *follower) openIDs() map[fileID]bool {
	ids := map[fileID]bool{}
	for _, f := range fo.files {
		ids[f.fileID] = true
	}
	return ids
}

// addFiles opens the rotated files in between and appends them to fo.files, followed by next, the new current file, if
// that is not nil. switched reports whether it has added any file. It closes next on failure.
func (fo *follower) addFiles(between []rotatedFile, next *openFile) (switched bool, err error) {
	listed := between

	// Trailing empty files have no content to identify them, so a later poll adds them.
	for next == nil && len(between) > 0 && fo.isEmpty(between[len(between)-1]) {
		between = between[:len(between)-1]
	}

	if excess := len(between) - maxRotatedFiles; excess > 0 {
		fo.reportLostLines(fmt.Errorf("too many rotated files; skipping the oldest %d", excess))
		between = between[excess:]
	}

	// After a further rotation, another file may have both the name and the inode of a listed one.
	opened, err := fo.openRotated(between, next)
	if err == nil && len(between) > 0 && !sameFiles(listed, fo.rotatedSince()) {
		err = errRotationInProgress
	}
	if err != nil {
		for _, f := range opened {
			f.close()
		}
		return false, err
	}
	if len(opened) == 0 {
		return false, nil
	}

	if fo.rotationChecked {
		for _, f := range opened { // these files had no content when the previous poll started
			f.unreadSince = fo.prevPollStart
		}
	}
	fo.setPredecessor(opened)

	// The file that was the newest so far starts to linger.
	if n := len(fo.files); n > 0 {
		previous := fo.files[n-1]
		previous.drained = false
		switch {
		case !previous.rotatedAt.IsZero(): // it is the copy of a truncated file, and lingers already
		case fo.rotationChecked:
			previous.rotatedAt = time.Now()
		default: // it was rotated while the agent was down, possibly long ago
			previous.rotatedAt = previous.changedAt()
		}
	}

	fo.files = append(fo.files, opened...)
	fo.freshStart = false
	fo.unreadSince = time.Time{}
	return true, nil
}

// openRotated opens the rotated files that need to be read, and returns them followed by next, if that is not nil. If
// one of them has been renamed since it was listed, openRotated omits it and also returns errRotationInProgress.
func (fo *follower) openRotated(list []rotatedFile, next *openFile) (opened []*openFile, renamed error) {
	for _, r := range list {
		f, err := fo.openRotatedFile(r)
		if err == errRotationInProgress {
			renamed = err
			continue
		}
		if err != nil {
			fo.reportLostLines(err)
			continue
		}
		if f.isCopyOfAny(slices.Concat(fo.files, opened, []*openFile{next})) { // the original is being read anyway
			f.close()
			continue
		}

		fo.seekToFinalPosition(f)
		f.rotatedAt = f.changedAt()
		opened = append(opened, f)
		fo.runTestHook()
	}

	if next != nil {
		opened = append(opened, next)
	}
	return opened, renamed
}

// setPredecessor gives each newly opened file the file that was the newest one so far as its predecessor. Before a file
// is read, the two are compared, in case the new file is an edited copy; see skipCopiedLines.
func (fo *follower) setPredecessor(opened []*openFile) {
	previous := fo.predecessor
	fo.predecessor = nil
	if n := len(fo.files); previous == nil && n > 0 {
		previous = fo.files[n-1].asPredecessor()
	}

	for _, f := range opened {
		f.loadFingerprint(fo.opts.ParseTimestamp)
		if previous != nil {
			f.predecessor = &predecessor{file: previous.file, position: previous.position}
		}
	}
}

// isCopyOfAny reports whether f starts with the same bytes as another of the files, which may be nil. If so, f is
// logrotate's copy of a file that is about to be truncated, or the compressed form of a file.
func (f *openFile) isCopyOfAny(files []*openFile) bool {
	isOriginal := func(other *openFile) bool {
		if other == nil || other == f {
			return false
		}
		// The copy may still be incomplete, or have lines that have not been read from the original yet.
		hasWholeLine := bytes.Contains(other.head, []byte("\n"))
		return bytes.HasPrefix(other.head, f.head) || hasWholeLine && bytes.HasPrefix(f.head, other.head)
	}
	return len(f.head) > 0 && slices.ContainsFunc(files, isOriginal)
}

// recordFinalPosition remembers where reading stopped in a rotated file that is being closed. If the file or a copy of
// it is opened again, seekToFinalPosition finds that position.
func (fo *follower) recordFinalPosition(f *openFile) {
	if len(f.head) == 0 {
		return // an empty file cannot be recognized
	}
	if len(fo.finalPositions) == maxRotatedFiles {
		fo.finalPositions = slices.Delete(fo.finalPositions, 0, 1)
	}
	fo.finalPositions = append(fo.finalPositions, f.position())
}

// recordOldFileEnds remembers the end positions of the rotated files in list that are not being read. If such a file is
// appended to later, it is read from that position.
func (fo *follower) recordOldFileEnds(list []rotatedFile) {
	isOpen := fo.openIDs()
	list = slices.DeleteFunc(list, func(r rotatedFile) bool { return isOpen[r.fileID] })
	for _, r := range list[max(0, len(list)-maxRotatedFiles):] {
		f, err := fo.openRotatedFile(r)
		if err != nil {
			continue
		}
		if !f.isCopyOfAny(fo.files) && f.seekToLastLineEnd(r.size) == nil {
			fo.recordFinalPosition(f)
		}
		f.close()
	}
}

// seekToFinalPosition moves f to where reading previously stopped in the same file, or in the file of which f is a
// copy.
func (fo *follower) seekToFinalPosition(f *openFile) {
	for _, p := range fo.finalPositions {
		if f.matchesContent(p) {
			f.pos = max(f.pos, p.Offset)
		}
	}
}

// handleTruncation closes fo.files[i], which was truncated or overwritten. With copytruncate, the lines that had not
// been read yet are now in a copy such as mail.log.1.gz. That copy then takes the file's place in fo.files, at the
// same offset. The next checkRotation opens the truncated file as a new one.
func (fo *follower) handleTruncation(i int) {
	f := fo.files[i]
	f.fingerprint.updateTimes(f.head, fo.opts.ParseTimestamp)
	if i < len(fo.files)-1 { // a file that was rotated and then emptied is finished
		fo.recordFinalPosition(f)
		fo.removeFile(i)
		return
	}

	fo.Log.Info("log file truncated or overwritten; reopening it", "input", fo.InputID)
	used := map[fileID]bool{}
	for _, open := range fo.files {
		used[open.fileID] = len(open.head) > 0 // a file that was opened while empty may have become the copy
	}
	stoppedAt := f.position()
	fo.predecessor = cmp.Or(f.predecessor, f.asPredecessor())
	fo.removeFile(i)
	fo.decoder.ForgetPending() // incomplete container lines will be reread from stoppedAt
	fo.runTestHook()

	if copied := fo.findRest(stoppedAt, used); copied != nil {
		// The copy lingers like any rotated file. If it were closed before an older one, a restart would read it again.
		copied.pos = stoppedAt.Offset
		copied.rotatedAt = time.Now()
		copied.fingerprint = f.fingerprint
		fo.predecessor = nil
		fo.files = append(fo.files, copied)
		return
	}

	if f.size > f.readOffset() { // the last batch has seen lines that are still unread
		fo.reportLostLines(errRestNotFound)
	}
	if len(fo.files) == 0 {
		// No file is open now, so later rotated files can be recognized only by the time of their last change.
		fo.unreadSince = earlier(fo.prevPollStart, fo.lastRotationCheck)
	}
}
