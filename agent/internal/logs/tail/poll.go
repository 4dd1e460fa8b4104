package tail

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// errRotationInProgress means that files are being renamed right now. The next poll may see a consistent state.
var errRotationInProgress = errors.New("log rotation in progress")

// checkRotation checks whether the path still refers to the current file, and otherwise opens the files that have been
// written since. switched reports whether there is more to read.
func (fo *follower) checkRotation() (switched bool, err error) {
	for range 10 {
		started := time.Now()
		if switched, err = fo.checkRotationOnce(started); err == nil {
			fo.lastRotationCheck = started
		}
		if err != errRotationInProgress {
			return switched, err
		}
	}
	return false, nil // a rotation is still in progress; its last rename will trigger another poll
}

func (fo *follower) checkRotationOnce(now time.Time) (switched bool, err error) {
	fi, err := os.Stat(fo.path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return fo.checkRotationWhileMissing(now)
	}
	if err != nil {
		return false, permissionHint(fo.path, err)
	}
	fo.fileMissing = false
	if fo.isAlreadyOpen(fi.Sys().(*syscall.Stat_t)) {
		return false, nil
	}
	next, err := newOpenFile(fo.path)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return false, errRotationInProgress // the file was rotated again just now
		}
		return false, err
	}
	fo.runTestHook()
	nextIno := next.ino
	skip := fo.openInodes()
	if skip[nextIno] { // an open file was moved back to the path just now
		next.close()
		return false, errRotationInProgress
	}
	skip[nextIno] = true
	between := fo.rotatedSince(skip)
	fo.runTestHook()
	first := len(fo.files) == 0 && fo.unreadSince.IsZero()
	if first && fo.freshStart {
		if err := next.seekToLastBytes(fo.opts.MaxBackfill); err != nil {
			next.close()
			return false, err
		}
	}
	fo.seekToFinalPosition(next) // the file may be an old one that was moved back
	if len(next.head) == 0 {
		// logrotate has created the new log file, but the mail server still writes to the old one. The new file is not
		// followed yet, because a checkpoint identifies a file by its first bytes and it has none.
		next.close()
		if first {
			fo.unreadSince = now
			fo.freshStart = false
		}
		next = nil
	}
	// If the log was rotated again after the current file was opened, the list of rotated files may include newer ones,
	// so start over.
	if now, err := statInode(fo.path); err != nil || now != nextIno {
		if next != nil {
			next.close()
		}
		return false, errRotationInProgress
	}
	return fo.addFiles(between, next)
}

// checkRotationWhileMissing searches for rotated files while there is no file at the path.
func (fo *follower) checkRotationWhileMissing(now time.Time) (switched bool, err error) {
	fo.freshStart = false
	fo.fileMissing = true
	if len(fo.files) == 0 {
		if fo.unreadSince.IsZero() { // record the time, because the next file may be rotated before a poll sees it
			fo.unreadSince = now
		}
		if switched, err = fo.addFiles(fo.rotatedSince(nil), nil); !switched && err == nil {
			fo.reportMissing()
		}
		return switched, err
	}
	fo.Status.Update(func(s *stream.Status) {
		s.Detail = "file was moved or deleted; waiting for " + fo.path + " to be recreated"
	})
	// Search for further rotated files, because the log may have been rotated more than once, and it can take hours
	// until a new line recreates the file at the log's path.
	return fo.addFiles(fo.rotatedSince(fo.openInodes()), nil)
}

// isAlreadyOpen reports whether the file at the log's path is already being read. If it is a rotated file that was
// renamed back to that path, it becomes the current file.
func (fo *follower) isAlreadyOpen(at *syscall.Stat_t) bool {
	for i, s := range fo.files {
		if at.Ino != s.ino || uint64(at.Dev) != s.dev {
			continue
		}
		if i < len(fo.files)-1 {
			for _, o := range fo.files[i+1:] {
				o.rotatedAt = time.Now()
				o.drained = false
			}
			fo.files = append(append(fo.files[:i:i], fo.files[i+1:]...), s)
			s.rotatedAt = time.Time{}
			fo.dirty = true
		}
		return true
	}
	return false
}

// openInodes returns the inodes of the files being read.
func (fo *follower) openInodes() map[uint64]bool {
	m := map[uint64]bool{}
	for _, s := range fo.files {
		m[s.ino] = true
	}
	return m
}

// rotatedSince returns the files that were rotated after the open files, or after the checkpoint, oldest first. It
// includes empty files as long as they may still be written to.
func (fo *follower) rotatedSince(skip map[uint64]bool) []rotatedFile {
	idleCutoff := time.Now().Add(-fo.opts.Linger)
	list := listRotated(oldlogs.Locations(fo.path), false)
	if n := len(fo.files); n > 0 {
		newer := newerThan(list, fo.files[n-1].ino, fo.lastRotationCheck)
		later := changedSince(fo.unreadSince)
		return filterRotated(list, idleCutoff, skip, func(r rotatedFile) bool {
			return newer(r) && (fo.unreadSince.IsZero() || later(r))
		})
	}
	if fo.unreadSince.IsZero() {
		return nil
	}
	return filterRotated(list, idleCutoff, skip, changedSince(fo.unreadSince))
}

// addFiles adds the given rotated files to the files being read, followed by the new current file if that is not nil.
// It closes the new current file on failure.
func (fo *follower) addFiles(between []rotatedFile, next *openFile) (switched bool, err error) {
	if next == nil { // trailing empty files have no content to identify them, so a later poll adds them
		for len(between) > 0 && between[len(between)-1].size == 0 {
			between = between[:len(between)-1]
		}
		if len(between) == 0 {
			return false, nil
		}
	}
	if cut := len(between) - maxRotatedFiles; cut > 0 {
		fo.Log.Warn("too many rotated files since the last checkpoint; skipping the oldest", "input", fo.InputID, "skipped", cut)
		between = between[cut:]
	}
	var opened []*openFile
	for _, r := range between {
		s, err := newOpenFile(r.path)
		if errors.Is(err, fs.ErrNotExist) || err == nil && s.ino != r.ino { // the file was renamed before it could be opened
			for _, o := range append(opened, next, s) {
				if o != nil {
					o.close()
				}
			}
			return false, errRotationInProgress
		}
		if err != nil {
			fo.Log.Warn("cannot read rotated log; skipping it", "input", fo.InputID, "error", err)
			continue
		}
		if fo.isCopyOfOpenFile(s, next) { // the original is being read anyway
			s.close()
			continue
		}
		fo.seekToFinalPosition(s)
		_, s.rotatedAt = changeTimes(s)
		opened = append(opened, s)
		fo.runTestHook()
	}
	if next != nil {
		opened = append(opened, next)
	}
	if len(opened) == 0 {
		return false, nil
	}
	if fo.rotationChecked {
		for _, s := range opened { // these files had no content when the previous poll started
			s.unreadSince = fo.prevPollStart
		}
	}
	fo.setPredecessor(opened)
	if n := len(fo.files); n > 0 {
		cur := fo.files[n-1]
		cur.drained = false
		switch {
		case !cur.rotatedAt.IsZero(): // cur is the copy of a truncated file
		case fo.rotationChecked:
			cur.rotatedAt = time.Now()
		default: // cur was rotated while the agent was down, possibly long ago
			_, cur.rotatedAt = changeTimes(cur)
		}
	}
	fo.files = append(fo.files, opened...)
	fo.freshStart = false
	fo.unreadSince = time.Time{}
	return true, nil
}

// setPredecessor prepares newly opened files for the comparison with the file that was the newest one so far.
func (fo *follower) setPredecessor(opened []*openFile) {
	p := fo.predecessor
	fo.predecessor = nil
	if n := len(fo.files); p == nil && n > 0 {
		p = fo.files[n-1].asPredecessor()
	}
	for _, s := range opened {
		s.loadFingerprint(fo.opts.ParseTimestamp)
		if p != nil {
			s.predecessor = &predecessor{file: p.file, at: p.at}
		}
	}
}

// isCopyOfOpenFile reports whether s starts with the same bytes as an open file or as next, the new file at the log's
// path. If so, s is logrotate's copy of a file that is about to be truncated.
func (fo *follower) isCopyOfOpenFile(s, next *openFile) bool {
	for _, o := range append(fo.files[:len(fo.files):len(fo.files)], next) {
		// The copy may still be incomplete, so a common prefix is enough.
		if o != nil && o != s && len(s.head) > 0 && len(o.head) >= len(s.head) && bytes.HasPrefix(o.head, s.head) {
			return true
		}
	}
	return false
}

// recordFinalPosition remembers where reading stopped in a rotated file.
func (fo *follower) recordFinalPosition(s *openFile) {
	if len(s.head) == 0 {
		return
	}
	if len(fo.finalPositions) == maxRotatedFiles {
		fo.finalPositions = append(fo.finalPositions[:0], fo.finalPositions[1:]...)
	}
	fo.finalPositions = append(fo.finalPositions, s.position())
}

// recordOldFileEnds remembers the end positions of the rotated files that are not read at startup. If such a file is
// appended to later, it is read from that position.
func (fo *follower) recordOldFileEnds() {
	list := filterRotated(listRotated(oldlogs.Locations(fo.path), false), time.Time{}, fo.openInodes(), func(r rotatedFile) bool { return r.size > 0 })
	for _, r := range list[max(0, len(list)-maxRotatedFiles):] {
		s, err := newOpenFile(r.path)
		if err != nil {
			continue
		}
		if s.ino == r.ino && !fo.isCopyOfOpenFile(s, nil) && s.seekToLastLineEnd(r.size) == nil {
			fo.recordFinalPosition(s)
		}
		s.close()
	}
}

// seekToFinalPosition moves s to where reading previously stopped in the same file, or in the file of which s is a
// copy.
func (fo *follower) seekToFinalPosition(s *openFile) {
	for _, p := range fo.finalPositions {
		if s.matchesContent(p) {
			s.pos = max(s.pos, p.Offset)
		}
	}
}

// handleTruncation closes fo.files[i], which was truncated or overwritten, and switches to logrotate's copy of it if
// there is one. It reports whether there is now a file to read at index i.
func (fo *follower) handleTruncation(i int) (more bool, err error) {
	s := fo.files[i]
	fo.dirty = true
	s.fingerprint.updateTimes(s.head, fo.opts.ParseTimestamp)
	if i < len(fo.files)-1 { // a file that was rotated and then emptied is finished
		fo.recordFinalPosition(s)
		s.close()
		fo.files = append(fo.files[:i], fo.files[i+1:]...)
		return true, nil
	}
	fo.Log.Info("log file truncated or overwritten; reopening it", "input", fo.InputID)
	used := map[uint64]bool{}
	for _, o := range fo.files {
		used[o.ino] = true
	}
	p := s.position()
	fo.predecessor = cmp.Or(s.predecessor, s.asPredecessor())
	s.close()
	fo.decoder.ForgetPending() // incomplete container lines will be reread from position p
	fo.files = fo.files[:i]
	fo.runTestHook()
	if rest := findCopy(oldlogs.Locations(fo.path), p, used); rest != nil {
		// The copy lingers like any rotated file. If it were closed before an older one, a restart would read it again.
		rest.pos = p.Offset
		rest.rotatedAt = time.Now()
		rest.fingerprint = s.fingerprint
		fo.predecessor = nil
		fo.files = append(fo.files, rest)
	} else if i == 0 {
		fo.unreadSince = fo.prevPollStart
		if fo.lastRotationCheck.Before(fo.unreadSince) {
			fo.unreadSince = fo.lastRotationCheck
		}
	}
	return len(fo.files) > i, nil // checkRotation opens the remaining files
}
