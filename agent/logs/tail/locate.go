package tail

import (
	"bytes"
	"errors"
	"io/fs"
	"iter"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// This file finds the rest of a rotated log, both at a start and while running. The rest has two parts:
//
//   - findRest opens the file that now has the text of a read position. That file may have been renamed, copied,
//     compressed, moved to logrotate's olddir, or all of these.
//   - rotatedSince lists the files that were rotated after it.
//
// Both rely on locate, which recognizes a file by the head of its text.

var errRestNotFound = errors.New("no rotated file has the rest of the log")

// locations returns the locations that are known to hold this log's rotated files.
func (fo *follower) locations() []oldlogs.Location {
	locations := oldlogs.RotatedLocations(fo.path)
	for _, oldDir := range fo.oldDirs {
		if !slices.ContainsFunc(locations, oldDir.IsSame) {
			locations = append(locations, oldDir)
		}
	}
	return locations
}

// guessOldDir searches for the olddir of a log that has had no line so far, and therefore no head by which locate could
// find it. changedAt is the last change of the file at the log's path, without which there was no rotation.
func (fo *follower) guessOldDir(changedAt time.Time) {
	hasHadLines := len(fo.files) > 0 || fo.predecessor != nil
	lastCheck := fo.lastRotationCheck.Add(-clockTick)
	mayBeRotated := !fo.unreadSince.IsZero() && changedAt.After(lastCheck)
	if hasHadLines || !mayBeRotated || len(fo.oldDirs) > 0 {
		return
	}

	// The log also changes with its first line. Only a rotation changes the olddir as well.
	for _, oldDir := range oldlogs.GuessOldDir(fo.path) {
		if oldDir.ChangedAfter(lastCheck) {
			fo.oldDirs = append(fo.oldDirs, oldDir)
		}
	}
}

// locate returns all rotated files of the log, and those among them that start like the file of the read position p.
// The best match comes first.
//
// If none matches, it searches the subdirectories of the log's directory and the files with unusual names, because
// logrotate's config may be out of sight. Such files may belong to another log, so a subdirectory or a naming counts
// only once it has a match. The search is limited to the directories that have changed after movedAfter, which is zero
// if the file may be in any of them.
func (fo *follower) locate(p stream.Position, movedAfter time.Time) (all, matches []rotatedFile) {
	known := fo.locations()
	all, matches = fo.locateAt(known, p)
	if len(matches) > 0 {
		return all, matches
	}

	for oldDir := range fo.possibleLocations(known, p, movedAfter) {
		if slices.ContainsFunc(known, oldDir.IsSame) {
			continue
		}
		if _, matches := fo.locateAt([]oldlogs.Location{oldDir}, p); len(matches) > 0 {
			fo.oldDirs = append(fo.oldDirs, oldDir)
			return fo.locateAt(append(known, oldDir), p)
		}
	}
	return all, nil
}

// possibleLocations yields the locations that locate tries besides the known ones: first subdirectories with the usual
// names, and then the naming of any similarly named file that starts like the file of the read position p.
func (fo *follower) possibleLocations(
	known []oldlogs.Location, p stream.Position, movedAfter time.Time,
) iter.Seq[oldlogs.Location] {
	return func(yield func(oldlogs.Location) bool) {
		for _, oldDir := range oldlogs.PossibleOldDirs(fo.path, movedAfter) {
			if !yield(oldDir) {
				return
			}
		}

		for _, l := range slices.Concat(known, oldlogs.Subdirectories(fo.path, movedAfter)) {
			if !l.ChangedAfter(movedAfter) {
				continue
			}
			_, matches := fo.locateAt([]oldlogs.Location{l.WithAnyNaming()}, p)
			if len(matches) > 0 && !yield(l.WithNamingOf(matches[0].path)) {
				return
			}
		}
	}
}

// locateAt is like locate, for the given locations only.
func (fo *follower) locateAt(locations []oldlogs.Location, p stream.Position) (all, matches []rotatedFile) {
	for range maxRenameRetries {
		all = listRotated(locations)
		fo.runTestHook()
		matches = fo.startingLike(all, p)

		// If the files were renamed while their heads were read, a match may have been missed.
		if len(matches) > 0 || sameFiles(all, listRotated(locations)) {
			break
		}
	}
	return all, matches
}

// startingLike returns the files in list that start like the file of the read position p. If that file itself is among
// them, it is the only result. Otherwise the results are its copies, newest first.
func (fo *follower) startingLike(list []rotatedFile, p stream.Position) (copies []rotatedFile) {
	if i := slices.IndexFunc(list, func(r rotatedFile) bool { return r.ino == p.Ino }); i >= 0 {
		if head, err := fo.headOf(list[i]); err == nil && headMatches(head, p) {
			return list[i : i+1]
		}
	}

	list = filterRotated(list, time.Time{}, func(r rotatedFile) bool { return r.size > 0 })
	for _, r := range slices.Backward(list[max(0, len(list)-maxRotatedFiles):]) {
		if head, err := fo.headOf(r); err == nil && isHeadOfCopy(head, p) {
			copies = append(copies, r)
		}
	}
	return copies
}

// isHeadOfCopy reports whether a file that starts with head is a copy of the file of the read position p. A part of the
// first line is no evidence of that.
func isHeadOfCopy(head []byte, p stream.Position) bool {
	firstLine, _, isComplete := bytes.Cut(head[:min(len(head), p.N)], []byte("\n"))
	if len(head) < p.N { // the copy may have been made when the file was shorter
		return isComplete && len(firstLine) > 0 && hashLine(firstLine) == decodeFingerprint(p.Fingerprint).First
	}
	return headMatches(head, p) && (isComplete || p.N == stream.MaxHeadSize)
}

// findRest opens the rotated file that has the text of the read position p, or returns nil if there is none. It ignores
// the files in used. The caller must set the read position.
//
// The result may be a short copy, which ends before the position. The reader has then seen lines that were written
// between logrotate's copy and its truncation or removal of the original.
func (fo *follower) findRest(p stream.Position, used map[fileID]bool) *openFile {
	var previous []rotatedFile
	for range maxRenameRetries {
		renamed := fo.renamedFiles(p.Ino)
		_, matches := fo.locate(p, time.Time{})
		candidates := slices.DeleteFunc(append(renamed, matches...), func(r rotatedFile) bool { return used[r.fileID] })
		if sameFiles(candidates, previous) { // otherwise they may have been renamed before they were opened
			break
		}
		previous = candidates
		fo.runTestHook()

		if f := fo.openFirst(candidates, func(f *openFile) bool { return f.hasTextBefore(p) }); f != nil {
			return f
		}
		if f := fo.openFirst(candidates, func(f *openFile) bool { return fo.markShortCopy(f, p) }); f != nil {
			return f
		}
	}
	return nil
}

// hasTextBefore reports whether f has the text that precedes the read position p. Unlike matchesContent, it accepts a
// copy that is shorter than the head of its original.
func (f *openFile) hasTextBefore(p stream.Position) bool {
	startsAlike := headMatches(f.head, p) || isHeadOfCopy(f.head, p)
	return startsAlike && decodeFingerprint(p.Fingerprint).endsIn(f.text) && f.reaches(p.Offset)
}

// openFirst opens the first file in list that satisfies want, or returns nil.
func (fo *follower) openFirst(list []rotatedFile, want func(*openFile) bool) *openFile {
	for _, r := range list {
		f, err := fo.openRotatedFile(r)
		if err != nil {
			continue
		}
		if want(f) {
			return f
		}
		f.close()
	}
	return nil
}

// markShortCopy reports whether f is a short copy of the file of the read position p, and records that in f.
func (fo *follower) markShortCopy(f *openFile, p stream.Position) bool {
	// An older copy does not show what was written after the position.
	isRecent := f.ino == p.Ino || f.changedAt().After(fo.lastRotationCheck.Add(-rotationTimeTolerance))
	if !isRecent || !isHeadOfCopy(f.head, p) || f.reaches(p.Offset) {
		return false
	}

	// A file that has become shorter by an edit may end with new lines.
	fi, err := f.file.Stat()
	if err != nil {
		return false
	}
	f.pos = f.textSize(fi)
	f.loadFingerprint(fo.opts.ParseTimestamp)
	f.isShortCopy = f.fingerprint.LastTime <= decodeFingerprint(p.Fingerprint).LastTime
	return f.isShortCopy
}

// renamedFiles returns the files in the log's directory that have the given inode, whatever their names. It omits the
// log itself, and compressed files, which may have reused the inode and still be incomplete.
func (fo *follower) renamedFiles(ino uint64) (files []rotatedFile) {
	for _, l := range oldlogs.Locations(fo.path) {
		entries, _ := oldlogs.ReadDir(l.Dir) // the other directory may still have the file
		for _, e := range entries {
			if e.Name() == l.Base || !e.Type().IsRegular() || oldlogs.IsCompressed(e.Name()) {
				continue
			}
			if fi, err := e.Info(); err == nil && sysStat(fi).Ino == ino {
				files = append(files, newRotatedFile(filepath.Join(l.Dir, e.Name()), "", fi))
			}
		}
	}
	return files
}

// rotatedSince returns the files that were rotated after the open files, or after the checkpoint, oldest first. It
// includes empty files as long as they may still be written to.
func (fo *follower) rotatedSince() []rotatedFile {
	idleCutoff := time.Now().Add(-fo.opts.Linger)
	isUnread := changedSince(fo.unreadSince) // true for all files if the time is zero

	if len(fo.files) == 0 {
		if fo.unreadSince.IsZero() {
			return nil // no file has been followed yet, so all rotated files are from before the start
		}
		return filterRotated(listRotated(fo.locations()), idleCutoff, isUnread)
	}

	// If the newest open file had been moved before the last check, its directory would be known by now.
	movedAfter := fo.lastRotationCheck.Add(-rotationTimeTolerance)
	all, matches := fo.locate(fo.files[len(fo.files)-1].position(), movedAfter)
	isNewer := changedSince(fo.lastRotationCheck) // all that is known if the newest open file no longer exists

	// A file that cannot be decompressed may be of any age.
	isUnreadable := func(r rotatedFile) bool { return r.isCompressed() && fo.isEmpty(r) }
	if len(matches) > 0 && !isUnreadable(matches[0]) {
		isNewer = newerThan(matches[0], fo.lastRotationCheck)
	}
	isOpen := fo.openIDs()
	return filterRotated(all, idleCutoff, func(r rotatedFile) bool {
		return !isOpen[r.fileID] && isNewer(r) && isUnread(r)
	})
}

// openRotatedFile opens r for reading its text from the start. It returns errRotationInProgress if r has been renamed
// or removed since it was listed.
func (fo *follower) openRotatedFile(r rotatedFile) (*openFile, error) {
	f, err := newOpenFile(r.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errRotationInProgress
	}
	if err != nil {
		return nil, err
	}
	if f.fileID != r.fileID {
		f.close()
		return nil, errRotationInProgress
	}
	if !r.isCompressed() {
		return f, nil
	}

	// The head and the format are read with a temporary decompressor, because many files may be opened at once.
	f.text = &decompressor{file: f.file, canceled: func() error { return nil }}
	f.head, _ = ReadHead(f.text) // only a cancellation is an error
	if len(f.head) > 0 {
		f.recordFormat(fo.opts.ParseTimestamp)
	}
	f.text = &decompressor{file: f.file, canceled: fo.canceled, firstText: f.head}
	return f, nil
}

// A fileVersion identifies the content of a file.
type fileVersion struct {
	fileID
	size, mtime int64
}

// maxCachedHeads is the number of heads at which the cache of headOf is emptied.
const maxCachedHeads = 4096

// headOf returns the head of the text of r. The heads of compressed files are cached, because each poll needs them
// while the log is empty.
func (fo *follower) headOf(r rotatedFile) ([]byte, error) {
	version := fileVersion{r.fileID, r.size, r.mtime.UnixNano()}
	if head, ok := fo.heads[version]; ok {
		return head, nil
	}

	f, err := fo.openRotatedFile(r)
	if err != nil {
		return nil, err
	}
	f.close()

	if r.isCompressed() {
		if fo.heads == nil || len(fo.heads) == maxCachedHeads {
			fo.heads = map[fileVersion][]byte{}
		}
		fo.heads[version] = f.head
	}
	return f.head, nil
}

// isEmpty reports whether r is known to have no text so far. That includes a file that cannot be decompressed.
func (fo *follower) isEmpty(r rotatedFile) bool {
	if !r.isCompressed() {
		return r.size == 0
	}
	head, err := fo.headOf(r)
	return err == nil && len(head) == 0
}
