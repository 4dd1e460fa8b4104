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

// maxRotated bounds how many rotated files are read after a long absence; the newest are kept.
const maxRotated = 64

// place is a directory and a base name of the log: those of the path, or those to which its symbolic link leads.
type place struct{ dir, base string }

func placesOf(path string) []place {
	out := []place{{filepath.Dir(path), filepath.Base(path)}}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		if p := (place{filepath.Dir(real), filepath.Base(real)}); p != out[0] {
			out = append(out, p)
		}
	}
	return out
}

// rotated is a file that may be what the log was renamed to.
type rotated struct {
	path   string
	suffix string // behind the base name of the log; "" if the name is not like a rotated log's
	dev    uint64
	ino    uint64
	size   int64
	mtime  time.Time
	ctime  time.Time // of the last change or renaming
}

// listRotated returns the regular, uncompressed files beside the log that have names like rotated logs, or with all whatever
// name. The log itself is left out.
func listRotated(places []place, all bool) []rotated {
	// A list that is made while files are renamed has some twice and lacks others. So it must be the same twice in a row.
	var last []rotated
	for range 5 {
		now := listOnce(places, all)
		if last != nil && slices.EqualFunc(last, now, func(a, b rotated) bool { return a.path == b.path && a.ino == b.ino }) {
			return now
		}
		if last = now; last == nil {
			last = []rotated{}
		}
	}
	return last
}

func listOnce(places []place, all bool) []rotated {
	var out []rotated
	for _, p := range places {
		entries, err := readDir(p.dir)
		if err != nil {
			continue
		}
		for _, e := range entries {
			name := e.Name()
			if slices.Contains(places, place{p.dir, name}) || !e.Type().IsRegular() || compressed(name) {
				continue
			}
			suffix := suffixOf(name, p.base)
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
			if slices.ContainsFunc(out, func(r rotated) bool { return r.path == path }) {
				continue
			}
			out = append(out, rotated{path, suffix, uint64(st.Dev), st.Ino, fi.Size(), fi.ModTime(), time.Unix(st.Ctim.Unix())})
		}
	}
	return out
}

// largeFolder is the number of entries from which on the list of a folder is cached: for each of a thousand files the same folder
// is searched for rotated ones.
const largeFolder = 200

var folderLists struct {
	mu  sync.Mutex
	dir string // the last one
	at  time.Time
	all []os.DirEntry
}

// readDir is os.ReadDir with a cache of the last large folder. New, renamed and removed files change the folder's time.
func readDir(dir string) ([]os.DirEntry, error) {
	k := &folderLists
	k.mu.Lock()
	defer k.mu.Unlock()
	before, err := os.Stat(dir)
	if err != nil {
		return nil, err
	}
	if k.dir == dir && k.at.Equal(before.ModTime()) {
		return k.all, nil
	}
	began := time.Now()
	all, err := os.ReadDir(dir)
	// A change in the same tick of the clock would not show.
	if age := began.Sub(before.ModTime()); err == nil && len(all) >= largeFolder && age > 2*clockTick {
		k.dir, k.at, k.all = dir, before.ModTime(), all
	}
	return all, err
}

func compressed(name string) bool {
	switch filepath.Ext(name) {
	case ".gz", ".xz", ".bz2", ".zst", ".lz4", ".lzma", ".lz", ".Z", ".zip", ".br":
		return true
	}
	return false
}

// suffixOf is rotatedSuffix that also knows names with the suffix before their extension: mail-20260131.log, mail.1.log. There it
// must be a number behind a dot, or a whole date, because mail-2.log may be another log.
func suffixOf(name, base string) string {
	if s := rotatedSuffix(name, base); s != "" {
		return s
	}
	ext := filepath.Ext(base)
	stem, ok := strings.CutSuffix(name, ext)
	if !ok || strings.Trim(ext, ".0123456789") == "" {
		return ""
	}
	s := rotatedSuffix(stem, strings.TrimSuffix(base, ext))
	if s == "" {
		return ""
	}
	digits := len(s) - strings.Count(s, ".") - strings.Count(s, "-") - strings.Count(s, "_")
	if _, ok := (rotated{suffix: s}).number(); ok || digits >= 6 {
		return s
	}
	return ""
}

// rotatedSuffix returns what a rotated log's name has after the base name: ".1", "-20260131", ".2026-01-31_12:00",
// ".old". A name that starts with the base name but goes on with other words ("mail.log.offset") is not one.
func rotatedSuffix(name, base string) string {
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

// number returns N of a suffix ".N". For logrotate, newsyslog and savelog a higher number is an older file.
func (r rotated) number() (int, bool) {
	if len(r.suffix) > 5 || !strings.HasPrefix(r.suffix, ".") {
		return 0, false
	}
	n, err := strconv.Atoi(r.suffix[1:])
	return n, err == nil
}

// newer says whether r was rotated later than o, by their names if both are numbers or both are dates. The time of the last
// change may mislead, because a program may go on writing to an old file.
func (r rotated) newer(o rotated) bool {
	rn, rok := r.number()
	on, ook := o.number()
	switch {
	case rok && ook:
		return rn < on
	case !rok && !ook && len(r.suffix) == len(o.suffix) && r.suffix != o.suffix && r.suffix != ".old" && o.suffix != ".old":
		return r.suffix > o.suffix // dates
	}
	return r.mtime.After(o.mtime)
}

// staleSlack bounds how far a name is trusted. A file with the name of a newer one may be older than the last look, or than the
// file before it, by so much. Beyond that it is left from before the naming was changed.
const staleSlack = time.Minute

// newerThan returns a filter for the files of list that are newer than the one with inode ino. That was the newest one with
// content at the time seen.
func newerThan(list []rotated, ino uint64, seen time.Time) func(rotated) bool {
	for _, self := range list {
		if self.ino != ino {
			continue
		}
		oldest := seen
		if self.mtime.Before(oldest) {
			oldest = self.mtime
		}
		return func(r rotated) bool { return r.newer(self) && r.changed().After(oldest.Add(-staleSlack)) }
	}
	return changedSince(seen) // it is gone
}

func changedSince(t time.Time) func(rotated) bool {
	return func(r rotated) bool { return r.changed().After(t.Add(-clockTick)) }
}

// clockTick is how far the times of a file may be behind the clock, because the kernel takes them from its last tick.
const clockTick = 10 * time.Millisecond

// changed is when the file was last written, or renamed if it is empty: its first line may still come.
func (r rotated) changed() time.Time {
	if r.size == 0 {
		return r.ctime
	}
	return r.mtime
}

// pick returns the rotated files for which want returns true, the oldest first. It leaves out the inodes in skip, and empty files
// that were not renamed since quiet.
func pick(list []rotated, quiet time.Time, skip map[uint64]bool, want func(rotated) bool) []rotated {
	var out []rotated
	for _, r := range list {
		if r.suffix != "" && (r.size > 0 || r.ctime.After(quiet)) && !skip[r.ino] && want(r) {
			out = append(out, r)
		}
	}
	sort.SliceStable(out, func(i, j int) bool { return out[j].newer(out[i]) })
	return out
}
