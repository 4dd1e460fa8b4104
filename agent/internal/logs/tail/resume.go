package tail

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// This file reopens a log's files after a restart. The checkpoint has a position for each file that was open, oldest
// first. It identifies the file by its inode and by a hash of its first bytes, but not by its name, because the log may
// have been rotated in the meantime. The file is searched for
//
//  1. at the log's path;
//  2. under another name in the log's directory, such as mail.log.1;
//  3. as the copy that logrotate's copytruncate has made, which has another inode;
//  4. among the compressed files, such as mail.log.2.gz.
//
// A file that is not found counts as lost. The files that are newer than the checkpoint are left to checkRotation.

// openCheckpointFiles opens the files of fo.resumePositions at those positions, and makes them fo.files. ok is false if
// the next poll must try again.
func (fo *follower) openCheckpointFiles(ctx context.Context) (ok bool, err error) {
	current, err := newOpenFile(fo.path)
	isMissing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isMissing {
		return false, err
	}

	found, lost, foundNewest := fo.openPositions(current)
	var lostNewest *predecessor // the checkpoint's newest file, if it was not found and has a fingerprint
	if n := len(fo.resumePositions); n > 0 && !foundNewest {
		lostNewest = savedPredecessor(fo.resumePositions[n-1], fo.lastRotationCheck)
	}

	// Files that were not found may have been compressed.
	var decompressed []*openFile
	if lost > 0 || !foundNewest {
		var failed int
		decompressed, failed = fo.openCompressed(ctx, found)
		if len(decompressed) > 0 {
			found = append(decompressed, found...)
			lost = fo.countLostFiles(found)
		}
		lost = max(lost, failed)
	}

	noFileFound := isMissing && len(found) == 0 && len(fo.resumePositions) > 0
	if noFileFound && len(fo.rotatedSince(nil)) == 0 {
		fo.reportMissing() // the file system may not be mounted yet
		return false, nil
	}

	// If the newest file was not found in any form, the log may be an edited copy of it. Its lines are then not lost.
	isNewest := func(f *openFile) bool { return f.matchesHead(lostNewest.position) }
	if lostNewest != nil && !slices.ContainsFunc(decompressed, isNewest) {
		fo.predecessor = lostNewest
		if current != nil && fo.isCopy(current, lostNewest) {
			lost--
		}
	}
	if lost > 0 {
		fo.reportLostLines(lost)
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
	used := map[uint64]bool{}
	var empty []*openFile // files that were empty when the checkpoint was taken
	for i, p := range fo.resumePositions {
		f := fo.openPosition(p, current, used)
		if f == nil {
			if !p.WasEmpty() { // a missing file counts as lost only if it had content
				lost++
			}
			continue
		}

		f.pos = p.Offset
		f.loadFingerprint(fo.opts.ParseTimestamp)
		f.fingerprint.readAt = fo.lastRotationCheck
		used[f.ino] = true
		found = append(found, f)
		if p.WasEmpty() {
			empty = append(empty, f)
		}
		foundNewest = i == len(fo.resumePositions)-1
	}

	// If the checkpoint's newest file is gone, later files are found by modification time. Files that were empty at the
	// checkpoint are then dropped, because their inodes may have been reused.
	if !foundNewest {
		for _, f := range empty {
			f.close()
			found = slices.DeleteFunc(found, func(other *openFile) bool { return other == f })
		}
	}
	return found, lost, foundNewest
}

// openPosition opens the file that the saved read position p belongs to, which is either the current log file or a
// rotated one. It returns nil if there is none. used holds the inodes that belong to other positions.
func (fo *follower) openPosition(p stream.Position, current *openFile, used map[uint64]bool) *openFile {
	isUnused := current != nil && !used[current.ino]
	if isUnused && !p.WasEmpty() && current.hasPosition(p) { // an empty file cannot be identified by its content
		return current
	}
	if f := fo.findRotated(p, used); f != nil {
		return f
	}

	// The same content may have a new inode, because the log was restored or copied. Only a hash of the full size is
	// accepted as evidence of that.
	if isUnused && p.N == stream.MaxHeadSize && current.matchesContent(p) {
		return current
	}
	return nil
}

// changedAt returns when the file was last written or renamed, but no time in the future.
func (f *openFile) changedAt() time.Time {
	fi, err := f.file.Stat()
	if err != nil {
		return time.Now()
	}
	return earlier(ctime(fi), time.Now())
}

// findRotated searches the log's directory for the file that the saved read position p belongs to. It looks for the
// same inode first, and then for a copy of the file. It returns nil if there is none.
func (fo *follower) findRotated(p stream.Position, used map[uint64]bool) *openFile {
	isCandidate := func(r rotatedFile) bool {
		// Without a content hash, any file that reused the inode would match, so the file must also be named like a
		// rotated log.
		if p.WasEmpty() && r.suffix == "" {
			return false
		}
		return r.ino == p.Ino && !used[r.ino]
	}
	matches := func(f *openFile) bool {
		if !f.hasPosition(p) {
			return false
		}
		// Without a content hash, f may also be a copy of another file in the checkpoint.
		isCopyOf := func(other stream.Position) bool { return !other.WasEmpty() && f.matchesContent(other) }
		return !p.WasEmpty() || !slices.ContainsFunc(fo.resumePositions, isCopyOf)
	}

	if f := fo.openFirstMatch(anyName, isCandidate, matches); f != nil {
		return f
	}
	return fo.findCopy(p, used)
}

// findCopy searches for the copy that logrotate made before truncating the file that p belongs to. The copy starts with
// the same bytes and is at least p.Offset bytes long. findCopy returns nil if there is none.
func (fo *follower) findCopy(p stream.Position, used map[uint64]bool) *openFile {
	if p.Offset == 0 || p.WasEmpty() {
		return nil
	}
	isCandidate := func(r rotatedFile) bool { return !used[r.ino] && r.size >= p.Offset }
	matches := func(f *openFile) bool { return f.matchesContent(p) }
	return fo.openFirstMatch(rotatedNames, isCandidate, matches)
}

// openFirstMatch opens the first file in the log's directory that satisfies both isCandidate and matches, or returns
// nil. isCandidate sees only the directory entry, and so saves opening most files.
func (fo *follower) openFirstMatch(
	names nameFilter, isCandidate func(rotatedFile) bool, matches func(*openFile) bool,
) *openFile {
	for range maxRenameRetries {
		sawRename := false // a file was renamed between listing and opening, so the listing must be repeated
		for _, r := range listRotated(fo.path, names) {
			if !isCandidate(r) {
				continue
			}

			f, err := newOpenFile(r.path)
			if err != nil {
				sawRename = sawRename || errors.Is(err, fs.ErrNotExist)
				continue
			}
			if matches(f) {
				return f
			}
			sawRename = sawRename || f.ino != r.ino
			f.close()
		}
		if !sawRename {
			break
		}
	}
	return nil
}
