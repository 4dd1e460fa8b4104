package tail

import (
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// This file reopens a log's files after a restart. The checkpoint has a position for each file that was open, oldest
// first. It identifies the file by its inode and by a hash of its first bytes, but not by its name, because the log may
// have been rotated in the meantime. If the file is no longer at the log's path, findRest searches for it. A file that
// is not found counts as lost. The files that are newer than the checkpoint are left to checkRotation.

// openCheckpointFiles opens the files of fo.resumePositions at those positions, and makes them fo.files. ok is false if
// the next poll must try again.
func (fo *follower) openCheckpointFiles() (ok bool, err error) {
	current, err := newOpenFile(fo.path)
	isMissing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isMissing {
		return false, err
	}

	found, lost, foundNewest := fo.openPositions(current)
	if isMissing && len(found) == 0 && len(fo.rotatedSince()) == 0 {
		fo.reportMissing() // the file system may not be mounted yet
		return false, nil
	}

	// If the newest file was not found, the log may be an edited copy of it. Its lines are then not lost.
	if !foundNewest {
		newest := fo.resumePositions[len(fo.resumePositions)-1]
		fo.predecessor = savedPredecessor(newest, fo.lastRotationCheck)
		if fo.predecessor != nil && current != nil && fo.isCopy(current, fo.predecessor) {
			lost--
		}
	}
	if lost > 0 {
		fo.reportLostLines(errRestNotFound)
	}

	if current != nil {
		i := slices.Index(found, current)
		if i < 0 {
			current.close() // it is newer than the checkpoint; checkRotation opens it after the files that precede it
		} else if i < len(found)-1 {
			// The file now at the log's path was a rotated file when the checkpoint was taken, so the checkpoint lists
			// the files in the wrong order. Reading resumes in that file anyway.
			fo.Log.Warn("order of the log files changed since the checkpoint", "input", fo.InputID)
		}
	}

	// All files but the last have been rotated. The time of the rotation determines when they are closed.
	for _, f := range found[:max(0, len(found)-1)] {
		f.rotatedAt = f.changedAt()
	}
	if foundNewest {
		fo.unreadSince = time.Time{}
	}
	fo.files = found
	fo.resumePositions = nil
	return true, nil
}

// openPositions opens each file of the checkpoint at its saved position. current is the file at the log's path, or nil.
// lost is the number of files that were not found, and foundNewest reports whether the checkpoint's newest file was
// found.
func (fo *follower) openPositions(current *openFile) (found []*openFile, lost int, foundNewest bool) {
	used := map[fileID]bool{}
	for i, p := range fo.resumePositions {
		if p.WasEmpty() {
			continue
		}
		f := fo.openPosition(p, current, used)
		if f == nil {
			lost++
			continue
		}

		f.pos = p.Offset
		f.fingerprint.fingerprintData = *decodeFingerprint(p.Fingerprint) // a short copy lacks the last lines read
		f.loadFingerprint(fo.opts.ParseTimestamp)
		f.fingerprint.readAt = fo.lastRotationCheck
		used[f.fileID] = true
		found = append(found, f)
		foundNewest = i == len(fo.resumePositions)-1
	}

	// If the checkpoint's newest file is gone, the files that were empty are found by their modification times.
	if foundNewest {
		found = slices.Insert(found, len(found)-1, fo.openFormerlyEmpty(found, used)...)
	}
	return found, lost, foundNewest
}

// openPosition opens the file that the saved read position p belongs to, which is either the current log file or a
// rotated one. It returns nil if there is none. used holds the files that belong to other positions.
func (fo *follower) openPosition(p stream.Position, current *openFile, used map[fileID]bool) *openFile {
	isUnused := current != nil && !used[current.fileID]
	if isUnused && current.hasPosition(p) {
		return current
	}
	if f := fo.findRest(p, used); f != nil {
		return f
	}

	// The same content may have a new inode, because the log was restored or copied. Only a hash of the full size is
	// accepted as evidence of that.
	if isUnused && p.N == stream.MaxHeadSize && current.matchesContent(p) {
		return current
	}
	return nil
}

// openFormerlyEmpty opens the rotated files that were empty at the checkpoint. found holds the checkpoint's other
// files, and used their IDs. Only its inode identifies an empty file, and a newer file, a compressed one or a copy may
// have reused that.
func (fo *follower) openFormerlyEmpty(found []*openFile, used map[fileID]bool) (opened []*openFile) {
	wasEmpty := map[uint64]bool{} // by inode
	for _, p := range fo.resumePositions {
		if p.WasEmpty() {
			wasEmpty[p.Ino] = true
		}
	}
	if len(wasEmpty) == 0 {
		return nil
	}

	all, newest := fo.locate(found[len(found)-1].position(), time.Time{})
	for _, r := range all {
		isNewer := len(newest) > 0 && r.isNewerThan(newest[0])
		if !wasEmpty[r.ino] || used[r.fileID] || r.isCompressed() || isNewer {
			continue
		}

		f, err := fo.openRotatedFile(r)
		if err != nil {
			continue
		}
		if f.isCopyOfAny(found) {
			f.close()
			continue
		}
		opened = append(opened, f)
	}
	return opened
}
