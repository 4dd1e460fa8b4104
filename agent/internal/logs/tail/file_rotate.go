package tail

import (
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// maxRotatedFiles limits how many rotated files are read after a long downtime. The newest files are preferred.
const maxRotatedFiles = 64

// logLocation is the directory and base name of a log's path, or of the target of its symbolic link.
type logLocation struct{ dir, base string }

func logLocations(path string) []logLocation {
	out := []logLocation{{filepath.Dir(path), filepath.Base(path)}}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		if p := (logLocation{filepath.Dir(real), filepath.Base(real)}); p != out[0] {
			out = append(out, p)
		}
	}
	return out
}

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
func listRotated(locations []logLocation, all bool) []rotatedFile {
	// A listing taken during a rotation can have duplicates and omissions, so it is repeated until two consecutive
	// results agree.
	var last []rotatedFile
	for range 5 {
		now := listRotatedOnce(locations, all)
		if last != nil && slices.EqualFunc(last, now, func(a, b rotatedFile) bool { return a.path == b.path && a.ino == b.ino }) {
			return now
		}
		if last = now; last == nil {
			last = []rotatedFile{}
		}
	}
	return last
}

func listRotatedOnce(locations []logLocation, all bool) []rotatedFile {
	var out []rotatedFile
	for _, p := range locations {
		entries, err := readDir(p.dir)
		if err != nil {
			continue
		}
		for _, e := range entries {
			name := e.Name()
			if slices.Contains(locations, logLocation{p.dir, name}) || !e.Type().IsRegular() || isCompressed(name) {
				continue
			}
			suffix := rotationSuffix(name, p.base)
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
			path := filepath.Join(p.dir, name)
			if slices.ContainsFunc(out, func(r rotatedFile) bool { return r.path == path }) {
				continue
			}
			out = append(out, rotatedFile{path, suffix, uint64(st.Dev), st.Ino, fi.Size(), fi.ModTime(), time.Unix(st.Ctim.Unix())})
		}
	}
	return out
}

// minCachedDirEntries is the number of entries at which a directory listing is cached. Without the cache, each of a
// thousand logs would list the same directory to find its rotated files.
const minCachedDirEntries = 200

var dirCache struct {
	mu  sync.Mutex
	dir string // path of the cached directory
	at  time.Time
	all []os.DirEntry
}

// readDir is like os.ReadDir but caches the last large directory. The cache is validated by the directory's
// modification time, which changes when files are created, renamed or removed.
func readDir(dir string) ([]os.DirEntry, error) {
	k := &dirCache
	k.mu.Lock()
	defer k.mu.Unlock()
	before, err := os.Stat(dir)
	if err != nil {
		return nil, err
	}
	if k.dir == dir && k.at.Equal(before.ModTime()) {
		return k.all, nil
	}
	started := time.Now()
	all, err := os.ReadDir(dir)
	// A recently modified directory is not cached, because a further change within the same clock tick would go
	// unnoticed.
	if age := started.Sub(before.ModTime()); err == nil && len(all) >= minCachedDirEntries && age > 2*clockTick {
		k.dir, k.at, k.all = dir, before.ModTime(), all
	}
	return all, err
}

func isCompressed(name string) bool {
	switch filepath.Ext(name) {
	case ".gz", ".xz", ".bz2", ".zst", ".lz4", ".lzma", ".lz", ".Z", ".zip", ".br":
		return true
	}
	return false
}

// rotationSuffix returns the part of a file name that log rotation added to base, or "". Besides a trailing suffix, it
// recognizes one before the extension, as in mail-20260131.log and mail.1.log. Such a suffix must be a dot and a
// number, or a full date, because mail-2.log may be a different log.
func rotationSuffix(name, base string) string {
	if s := trailingRotationSuffix(name, base); s != "" {
		return s
	}
	ext := filepath.Ext(base)
	stem, ok := strings.CutSuffix(name, ext)
	if !ok || strings.Trim(ext, ".0123456789") == "" {
		return ""
	}
	s := trailingRotationSuffix(stem, strings.TrimSuffix(base, ext))
	if s == "" {
		return ""
	}
	digits := len(s) - strings.Count(s, ".") - strings.Count(s, "-") - strings.Count(s, "_")
	if _, ok := (rotatedFile{suffix: s}).rotationNumber(); ok || digits >= 6 {
		return s
	}
	return ""
}

// trailingRotationSuffix returns the rotation suffix that follows base in name, such as ".1", "-20260131",
// ".2026-01-31_12:00" or ".old". It returns "" for other names, such as "mail.log.offset".
func trailingRotationSuffix(name, base string) string {
	suffix, ok := strings.CutPrefix(name, base)
	if !ok || len(suffix) < 2 || !strings.ContainsRune(".-_", rune(suffix[0])) {
		return ""
	}
	if s := suffix[1:]; s == "old" || s == "prev" {
		return suffix
	}
	if strings.Trim(suffix, "0123456789.-_:TZ") != "" || !strings.ContainsAny(suffix, "0123456789") {
		return ""
	}
	return suffix
}

// rotationNumber returns N for a suffix of the form ".N". With logrotate, newsyslog and savelog, a higher number means
// an older file.
func (r rotatedFile) rotationNumber() (int, bool) {
	if len(r.suffix) > 5 || !strings.HasPrefix(r.suffix, ".") {
		return 0, false
	}
	n, err := strconv.Atoi(r.suffix[1:])
	return n, err == nil
}

// isNewerThan reports whether r was rotated later than o. It compares the suffixes if both are numbers or both are
// dates. Modification times are only a fallback, because a program may keep writing to an old file.
func (r rotatedFile) isNewerThan(o rotatedFile) bool {
	rn, rok := r.rotationNumber()
	on, ook := o.rotationNumber()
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
// uses for them only once per timer tick.
const clockTick = 10 * time.Millisecond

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
