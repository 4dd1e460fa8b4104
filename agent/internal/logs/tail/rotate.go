package tail

import (
	"path/filepath"
	"slices"
	"sort"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// This file finds the uncompressed rotated files of a log, and puts them in chronological order. For mail.log, these
// are files such as mail.log.1, where a higher number is older, or mail.log-20260131, where a later date is newer.

// maxRotatedFiles limits how many rotated files are read after a long downtime. The newest files are preferred.
const maxRotatedFiles = 64

// rotatedFile is a file in the log's directory that may be an older, rotated version of the log.
type rotatedFile struct {
	path   string
	suffix string // what follows the log's base name; empty if not a rotation suffix
	ino    uint64
	size   int64
	mtime  time.Time
	ctime  time.Time // time of the last write or rename
}

// A nameFilter selects the files that listRotated returns.
type nameFilter int

const (
	rotatedNames nameFilter = iota // the files that are named like rotated logs
	anyName                        // all files
)

// listRotated returns regular, uncompressed files in the directory of the log. The log itself is excluded.
func listRotated(log string, names nameFilter) []rotatedFile {
	locations := oldlogs.Locations(log)
	sameFile := func(a, b rotatedFile) bool { return a.path == b.path && a.ino == b.ino }

	// A listing taken during a rotation can have duplicates and omissions, so it is repeated until two consecutive
	// results agree.
	const maxListings = 5
	var last []rotatedFile
	for attempt := range maxListings {
		list := listRotatedOnce(locations, names)
		if attempt > 0 && slices.EqualFunc(last, list, sameFile) {
			return list
		}
		last = list
	}
	return last
}

// listRotatedOnce is one attempt of listRotated. A log has two locations if its path is a symbolic link.
func listRotatedOnce(locations []oldlogs.Location, names nameFilter) []rotatedFile {
	var list []rotatedFile
	for _, location := range locations {
		entries, err := oldlogs.ReadDir(location.Dir)
		if err != nil {
			continue
		}

		for _, e := range entries {
			name := e.Name()
			isLog := slices.Contains(locations, oldlogs.Location{Dir: location.Dir, Base: name})
			if isLog || !e.Type().IsRegular() || oldlogs.IsCompressed(name) {
				continue
			}
			suffix := oldlogs.RotationSuffix(name, location.Base)
			if suffix == "" && names == rotatedNames {
				continue
			}

			fi, err := e.Info()
			if err != nil {
				continue
			}
			path := filepath.Join(location.Dir, name)
			if slices.ContainsFunc(list, func(r rotatedFile) bool { return r.path == path }) {
				continue
			}
			list = append(list, rotatedFile{
				path:   path,
				suffix: suffix,
				ino:    sysStat(fi).Ino,
				size:   fi.Size(),
				mtime:  fi.ModTime(),
				ctime:  ctime(fi),
			})
		}
	}
	return list
}

// isNewerThan reports whether r was rotated later than other. It compares the suffixes if both are numbers or both are
// dates. Modification times are only a fallback, because a program may keep writing to an old file.
func (r rotatedFile) isNewerThan(other rotatedFile) bool {
	number, isNumbered := oldlogs.RotationNumber(r.suffix)
	otherNumber, isOtherNumbered := oldlogs.RotationNumber(other.suffix)
	if isNumbered && isOtherNumbered {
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

// newerThan returns a filter that selects the rotated files that are newer than the file with inode ino. wasNewestAt is
// a time at which that file was the newest non-empty one.
func newerThan(list []rotatedFile, ino uint64, wasNewestAt time.Time) func(rotatedFile) bool {
	i := slices.IndexFunc(list, func(r rotatedFile) bool { return r.ino == ino })
	if i < 0 {
		return changedSince(wasNewestAt) // the file with inode ino no longer exists
	}

	reference := list[i]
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

// filterRotated returns the rotated files that satisfy want, oldest first. It omits the inodes in skip, and empty files
// that have not been renamed since idleCutoff.
func filterRotated(
	list []rotatedFile, idleCutoff time.Time, skip map[uint64]bool, want func(rotatedFile) bool,
) []rotatedFile {
	var selected []rotatedFile
	for _, r := range list {
		mayHaveLines := r.size > 0 || r.ctime.After(idleCutoff)
		if mayHaveLines && !skip[r.ino] && want(r) {
			selected = append(selected, r)
		}
	}
	sort.SliceStable(selected, func(i, j int) bool { return selected[j].isNewerThan(selected[i]) })
	return selected
}

// nonEmptyRotated returns the rotated files of a log that are neither empty nor compressed, oldest first.
func nonEmptyRotated(log string) []rotatedFile {
	hasLines := func(r rotatedFile) bool { return r.size > 0 }
	return filterRotated(listRotated(log, rotatedNames), time.Time{}, nil, hasLines)
}

// NewestRotated returns the path of the newest rotated file of a log that is neither empty nor compressed.
func NewestRotated(path string) (rotated string, ok bool) {
	files := nonEmptyRotated(path)
	if len(files) == 0 {
		return "", false
	}
	return files[len(files)-1].path, true
}
