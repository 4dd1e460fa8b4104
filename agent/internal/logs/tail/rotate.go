package tail

import (
	"path/filepath"
	"slices"
	"sort"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
)

// maxRotatedFiles limits how many rotated files are read after a long downtime. The newest files are preferred.
const maxRotatedFiles = 64

// rotatedFile is a file in the log's directory that may be an older, rotated version of the log.
type rotatedFile struct {
	path   string
	suffix string // what follows the log's base name; empty if not a rotation suffix
	dev    uint64
	ino    uint64
	size   int64
	mtime  time.Time
	ctime  time.Time // time of the last write or rename
}

// listRotated returns the regular, uncompressed files in the log's directory that are named like rotated logs. If all
// is set, it returns them regardless of name. The log itself is excluded.
func listRotated(locations []oldlogs.Location, all bool) []rotatedFile {
	// A listing taken during a rotation can have duplicates and omissions, so it is repeated until two consecutive
	// results agree.
	var last []rotatedFile
	for range 5 {
		now := listRotatedOnce(locations, all)
		if last != nil && slices.EqualFunc(last, now, func(a, b rotatedFile) bool { return a.path == b.path && a.ino == b.ino }) {
			return now
		}
		last = now
		if last == nil {
			last = []rotatedFile{}
		}
	}
	return last
}

func listRotatedOnce(locations []oldlogs.Location, all bool) []rotatedFile {
	var out []rotatedFile
	for _, p := range locations {
		entries, err := oldlogs.ReadDir(p.Dir)
		if err != nil {
			continue
		}
		for _, e := range entries {
			name := e.Name()
			isLog := slices.Contains(locations, oldlogs.Location{Dir: p.Dir, Base: name})
			if isLog || !e.Type().IsRegular() || oldlogs.IsCompressed(name) {
				continue
			}
			suffix := oldlogs.RotationSuffix(name, p.Base)
			if suffix == "" && !all {
				continue
			}
			fi, err := e.Info()
			if err != nil {
				continue
			}
			st, ok := fi.Sys().(*syscall.Stat_t)
			if !ok {
				continue
			}
			path := filepath.Join(p.Dir, name)
			if slices.ContainsFunc(out, func(r rotatedFile) bool { return r.path == path }) {
				continue
			}
			out = append(out, rotatedFile{path, suffix, uint64(st.Dev), st.Ino, fi.Size(), fi.ModTime(), time.Unix(st.Ctim.Unix())})
		}
	}
	return out
}

// isNewerThan reports whether r was rotated later than o. It compares the suffixes if both are numbers or both are
// dates. Modification times are only a fallback, because a program may keep writing to an old file.
func (r rotatedFile) isNewerThan(o rotatedFile) bool {
	rn, rok := oldlogs.RotationNumber(r.suffix)
	on, ook := oldlogs.RotationNumber(o.suffix)
	switch {
	case rok && ook:
		return rn < on
	case !rok && !ook && len(r.suffix) == len(o.suffix) && r.suffix != o.suffix && r.suffix != ".old" && o.suffix != ".old":
		return r.suffix > o.suffix // date suffixes sort chronologically
	}
	return r.mtime.After(o.mtime)
}

// rotationTimeTolerance is how much older a rotated file may be than its name suggests. A file whose name marks it as
// newer than the file being read is ignored if its last change precedes both the last poll and the last write to that
// file by more than this. It is then a leftover from a previous naming scheme.
const rotationTimeTolerance = time.Minute

// newerThan returns a filter that selects the rotated files that are newer than the file with inode ino. seen is a time
// at which that file was the newest non-empty one.
func newerThan(list []rotatedFile, ino uint64, seen time.Time) func(rotatedFile) bool {
	for _, self := range list {
		if self.ino != ino {
			continue
		}
		oldest := seen
		if self.mtime.Before(oldest) {
			oldest = self.mtime
		}
		return func(r rotatedFile) bool {
			return r.isNewerThan(self) && r.changedAt().After(oldest.Add(-rotationTimeTolerance))
		}
	}
	return changedSince(seen) // the file with inode ino no longer exists
}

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
func filterRotated(list []rotatedFile, idleCutoff time.Time, skip map[uint64]bool, want func(rotatedFile) bool) []rotatedFile {
	var out []rotatedFile
	for _, r := range list {
		if r.suffix != "" && (r.size > 0 || r.ctime.After(idleCutoff)) && !skip[r.ino] && want(r) {
			out = append(out, r)
		}
	}
	sort.SliceStable(out, func(i, j int) bool { return out[j].isNewerThan(out[i]) })
	return out
}

// NewestRotated returns the path of the newest rotated file of a log that is neither empty nor compressed.
func NewestRotated(path string) (rotated string, ok bool) {
	all := listRotated(oldlogs.Locations(path), false)
	files := filterRotated(all, time.Time{}, nil, func(r rotatedFile) bool { return r.size > 0 })
	if len(files) == 0 {
		return "", false
	}
	return files[len(files)-1].path, true
}
