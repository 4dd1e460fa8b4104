package tail

import (
	"io/fs"
	"path/filepath"
	"slices"
	"sort"
	"time"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
)

// This file lists the rotated files of a log, and puts them in chronological order. For mail.log, these are files such
// as mail.log.1 and mail.log.2.gz, where a higher number is older, or mail.log-20260131, where a later date is newer.

// maxRotatedFiles limits how many rotated files are read after a long downtime. The newest files are preferred.
const maxRotatedFiles = 64

// rotatedFile is a file that may be an older, rotated version of the log.
type rotatedFile struct {
	fileID
	path   string
	suffix string // what the rotation has added to the log's base name
	size   int64
	mtime  time.Time
	ctime  time.Time // time of the last write or rename
}

func newRotatedFile(path, suffix string, fi fs.FileInfo) rotatedFile {
	return rotatedFile{
		fileID: idOf(fi),
		path:   path,
		suffix: suffix,
		size:   fi.Size(),
		mtime:  fi.ModTime(),
		ctime:  ctime(fi),
	}
}

func (r rotatedFile) isCompressed() bool { return oldlogs.IsCompressed(r.path) }

// listRotated returns the rotated files at the locations.
func listRotated(locations []oldlogs.Location) []rotatedFile {
	// A listing taken during a rotation can have duplicates and omissions, so it is repeated until two consecutive
	// results agree.
	const maxListings = 5
	var list []rotatedFile
	for attempt := range maxListings {
		previous := list
		list = nil
		files, _ := oldlogs.ListRotated(locations) // the other directories may still have the files
		for _, file := range files {
			list = append(list, newRotatedFile(file.Path, file.Suffix, file))
		}
		if attempt > 0 && sameFiles(previous, list) {
			break
		}
	}
	return list
}

// sameFiles reports whether two listings have the same files under the same names.
func sameFiles(a, b []rotatedFile) bool {
	return slices.EqualFunc(a, b, func(x, y rotatedFile) bool { return x.path == y.path && x.fileID == y.fileID })
}

// isNewerThan reports whether r was rotated later than other. It compares the suffixes if both are dates, or numbers in
// the same directory. Modification times are only a fallback, because a program may keep writing to an old file.
func (r rotatedFile) isNewerThan(other rotatedFile) bool {
	number, isNumbered := oldlogs.RotationNumber(r.suffix)
	otherNumber, isOtherNumbered := oldlogs.RotationNumber(other.suffix)
	if isNumbered && isOtherNumbered && filepath.Dir(r.path) == filepath.Dir(other.path) {
		return number < otherNumber
	}

	isDated := !isNumbered && r.suffix != ".old"
	isOtherDated := !isOtherNumbered && other.suffix != ".old"
	sameFormat := len(r.suffix) == len(other.suffix)
	if isDated && isOtherDated && sameFormat && r.suffix != other.suffix {
		return r.suffix > other.suffix // date suffixes sort chronologically
	}
	return r.mtime.After(other.mtime)
}

// rotationTimeTolerance is how much older a rotated file may be than its name suggests. After a change of the naming
// scheme, a leftover file can have a name that seems newer than that of the file being read. It is ignored if its last
// change precedes both the last poll and the last write to the file being read by more than this.
const rotationTimeTolerance = time.Minute

// newerThan returns a filter that selects the rotated files that are newer than reference. wasNewestAt is a time at
// which reference was the newest non-empty file.
func newerThan(reference rotatedFile, wasNewestAt time.Time) func(rotatedFile) bool {
	cutoff := earlier(wasNewestAt, reference.mtime).Add(-rotationTimeTolerance)
	return func(r rotatedFile) bool { return r.isNewerThan(reference) && r.changedAt().After(cutoff) }
}

// earlier returns the earlier of two times.
func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// changedSince returns a filter that selects the rotated files that may have changed after t.
func changedSince(t time.Time) func(rotatedFile) bool {
	return func(r rotatedFile) bool { return r.changedAt().After(t.Add(-clockTick)) }
}

// clockTick is how far file timestamps can lag behind the system clock, because the kernel updates the time that it
// uses for them only once per timer tick. On a busy virtual machine, a tick can be late.
const clockTick = 100 * time.Millisecond

// changedAt returns when the file was last written. For an empty file, which may still receive its first line, it
// returns the time of the last rename.
func (r rotatedFile) changedAt() time.Time {
	if r.size == 0 {
		return r.ctime
	}
	return r.mtime
}

// filterRotated returns the rotated files that satisfy want, oldest first. It omits empty files that have not been
// renamed since idleCutoff.
func filterRotated(list []rotatedFile, idleCutoff time.Time, want func(rotatedFile) bool) []rotatedFile {
	var selected []rotatedFile
	for _, r := range list {
		mayHaveLines := r.size > 0 || r.ctime.After(idleCutoff)
		if mayHaveLines && want(r) {
			selected = append(selected, r)
		}
	}
	sort.SliceStable(selected, func(i, j int) bool { return selected[j].isNewerThan(selected[i]) })
	return selected
}

// nonEmptyRotated returns the rotated files of a log that are neither empty nor compressed, oldest first.
func nonEmptyRotated(log string) []rotatedFile {
	hasPlainLines := func(r rotatedFile) bool { return r.size > 0 && !r.isCompressed() }
	return filterRotated(listRotated(oldlogs.RotatedLocations(log)), time.Time{}, hasPlainLines)
}

// NewestRotated returns the path of the newest rotated file of a log that is neither empty nor compressed.
func NewestRotated(path string) (rotated string, ok bool) {
	files := nonEmptyRotated(path)
	if len(files) == 0 {
		return "", false
	}
	return files[len(files)-1].path, true
}
