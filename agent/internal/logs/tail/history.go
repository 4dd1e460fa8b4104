package tail

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// unpacked is how many times larger a log is that gzip made small, about.
const unpacked = 10

// Rotated returns what the logs of some inputs were rotated to (mail.log.1, mail.log.2.gz), the oldest first: files that were written
// to after a time, and only the newest of them if all would have more than a number of bytes unpacked. Files and patterns of files
// have such, containers and the journal do not.
func Rotated(inputs []Input, after time.Time, most int64) (paths []string) {
	var logs []string
	for _, in := range inputs {
		if pattern, ok := strings.CutPrefix(in.ID(), "file:"); ok {
			logs = append(logs, newestFirst(pattern)...)
		}
	}
	for _, r := range rotatedAfter(logs, after) {
		if most -= r.size; most < 0 {
			break
		}
		paths = append(paths, r.path)
	}
	slices.Reverse(paths)
	return paths
}

// rotatedAfter lists what some logs were rotated to and were written to after a time, the newest first.
func rotatedAfter(logs []string, after time.Time) (found []rotated) {
	for _, log := range logs {
		found = append(found, rotatedFrom(log)...)
	}
	slices.SortFunc(found, func(a, b rotated) int { return cmp.Or(b.mtime.Compare(a.mtime), strings.Compare(a.path, b.path)) })
	found = slices.CompactFunc(found, func(a, b rotated) bool { return a.path == b.path })
	return slices.DeleteFunc(found, func(r rotated) bool { return r.mtime.Before(after) })
}

// rotatedFrom lists what one log was rotated to, packed by gzip or not. The size is that of the text.
func rotatedFrom(log string) (found []rotated) {
	for _, p := range placesOf(log) {
		entries, _ := readDir(p.dir)
		for _, e := range entries {
			name, packed := strings.CutSuffix(e.Name(), ".gz")
			if !e.Type().IsRegular() || compressed(name) || suffixOf(name, p.base) == "" {
				continue
			}
			fi, err := e.Info()
			if err != nil || fi.Size() == 0 {
				continue
			}
			r := rotated{path: filepath.Join(p.dir, e.Name()), size: fi.Size(), mtime: fi.ModTime()}
			if packed {
				r.size *= unpacked
			}
			found = append(found, r)
		}
	}
	return found
}

// JournalPast returns how far back the journal can be read, at most so long, until that is more than a number of bytes: it is taken
// to be as old as its files are large.
func JournalPast(folders []string, longest time.Duration, most int64) time.Duration {
	var size int64
	for _, f := range folders {
		files, _ := filepath.Glob(filepath.Join(f, "*", "*.journal"))
		for _, name := range files {
			if fi, err := os.Stat(name); err == nil {
				size += fi.Size()
			}
		}
	}
	if size <= most {
		return longest
	}
	return max(time.Hour, time.Duration(float64(longest)*float64(most)/float64(size)))
}
