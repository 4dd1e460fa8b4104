package tail

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// openCheckpointFiles opens the files in which the checkpoint has positions. ok is false if the call must be retried.
func (fo *follower) openCheckpointFiles(ctx context.Context) (ok bool, err error) {
	at, err := newOpenFile(fo.path)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return false, err
	}
	found, lost, last := fo.openPositions(at)
	var replaced *predecessor
	if n := len(fo.resumePositions); n > 0 && !last {
		replaced = savedPredecessor(fo.resumePositions[n-1], fo.lastRotationCheck)
	}
	var decompressed []*openFile
	if lost > 0 || !last {
		var failed int
		decompressed, failed = fo.openCompressed(ctx, found)
		if len(decompressed) > 0 {
			found = append(decompressed, found...)
			lost = fo.countLostFiles(found)
		}
		lost = max(lost, failed)
	}
	if missing && len(found) == 0 && len(fo.resumePositions) > 0 && len(fo.rotatedSince(nil)) == 0 {
		fo.reportMissing() // the file system may not be mounted yet
		return false, nil
	}
	if replaced != nil && !slices.ContainsFunc(decompressed, func(s *openFile) bool { return s.matchesHead(replaced.at) }) {
		fo.predecessor = replaced
		if at != nil && fo.isCopy(at, replaced) {
			lost--
		}
	}
	if lost > 0 {
		fo.reportLostLines(lost)
	}
	if at != nil && (len(found) == 0 || found[len(found)-1] != at) {
		if slices.Contains(found, at) {
			// The file now at the log's path was a rotated file when the checkpoint was taken, so the checkpoint lists
			// the files in the wrong order. Reading resumes in that file anyway.
			fo.Log.Warn("order of the log files changed since the checkpoint", "input", fo.InputID)
		} else {
			at.close()
		}
	}
	for _, s := range found[:max(0, len(found)-1)] {
		_, s.rotatedAt = changeTimes(s)
	}
	if last {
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
	locations := oldlogs.Locations(fo.path)
	used := map[uint64]bool{}
	var empty []*openFile // files that were empty when the checkpoint was taken
	for i, p := range fo.resumePositions {
		s := fo.openPosition(p, current, locations, used)
		if s == nil {
			if p.N > 0 { // a missing file counts as lost only if it had content
				lost++
			}
			continue
		}
		s.pos = p.Offset
		s.loadFingerprint(fo.opts.ParseTimestamp)
		s.fingerprint.readAt = fo.lastRotationCheck
		used[s.ino] = true
		found = append(found, s)
		if p.N == 0 {
			empty = append(empty, s)
		}
		foundNewest = i == len(fo.resumePositions)-1
	}
	// If the checkpoint's newest file is gone, later files are found by modification time. Files that were empty at the
	// checkpoint are then dropped, because their inodes may have been reused.
	if !foundNewest {
		for _, s := range empty {
			s.close()
			found = slices.DeleteFunc(found, func(o *openFile) bool { return o == s })
		}
	}
	return found, lost, foundNewest
}

// openPosition opens the file that the saved read position p belongs to, which is either the current log file or a
// rotated one. It returns nil if there is none.
func (fo *follower) openPosition(p stream.Position, at *openFile, locations []oldlogs.Location, used map[uint64]bool) *openFile {
	free := at != nil && !used[at.ino]
	if free && p.N > 0 && at.hasPosition(p) { // an empty file cannot be identified by its content
		return at
	}
	if s := fo.findRotated(locations, p, used); s != nil {
		return s
	}
	if free && p.N == stream.MaxHeadSize && at.matchesContent(p) { // same content with a new inode: restored or copied
		return at
	}
	return nil
}

// changeTimes returns when the file was last written, and when it was last written or renamed. Future times are clamped
// to the present.
func changeTimes(s *openFile) (mtime, ctime time.Time) {
	now := time.Now()
	fi, err := s.file.Stat()
	if err != nil {
		return now, now
	}
	mtime, ctime = fi.ModTime(), time.Unix(fi.Sys().(*syscall.Stat_t).Ctim.Unix())
	if mtime.After(now) {
		mtime = now
	}
	if ctime.After(now) {
		ctime = now
	}
	return mtime, ctime
}

// findRotated searches the log's directory for the file that the saved read position p belongs to. It looks for the
// same inode first, and then for a copy of the file. It returns nil if there is none.
func (fo *follower) findRotated(locations []oldlogs.Location, p stream.Position, used map[uint64]bool) *openFile {
	s := openFirstMatch(locations, true, func(r rotatedFile) bool {
		// If p has no content hash, any file that reused the inode would match, so the file must also be named like a
		// rotated log.
		return r.ino == p.Ino && !used[r.ino] && (p.N > 0 || r.suffix != "")
	}, func(s *openFile) bool {
		// If p has no content hash because its file was empty, also check that s is not a copy of another file in the
		// checkpoint.
		return s.hasPosition(p) && (p.N > 0 || !slices.ContainsFunc(fo.resumePositions, func(o stream.Position) bool {
			return o.N > 0 && s.matchesContent(o)
		}))
	})
	if s == nil {
		s = findCopy(locations, p, used)
	}
	return s
}

// findCopy searches for the copy that logrotate made before truncating the file that p belongs to. The copy starts with
// the same bytes and is at least p.Offset bytes long. findCopy returns nil if there is none.
func findCopy(locations []oldlogs.Location, p stream.Position, used map[uint64]bool) *openFile {
	if p.Offset == 0 || p.N == 0 {
		return nil
	}
	return openFirstMatch(locations, false, func(r rotatedFile) bool { return !used[r.ino] && r.size >= p.Offset },
		func(s *openFile) bool { return s.matchesContent(p) })
}

// openFirstMatch opens the first file in the log's directory that satisfies both isCandidate and matches.
func openFirstMatch(locations []oldlogs.Location, all bool, isCandidate func(rotatedFile) bool, matches func(*openFile) bool) *openFile {
	for range 10 {
		moving := false
		for _, r := range listRotated(locations, all) {
			if !isCandidate(r) {
				continue
			}
			s, err := newOpenFile(r.path)
			if err != nil {
				moving = moving || errors.Is(err, fs.ErrNotExist)
				continue
			}
			if matches(s) {
				return s
			}
			moving = moving || s.ino != r.ino
			s.close()
		}
		if !moving { // no file was renamed between listing and opening
			break
		}
	}
	return nil
}
