package tail

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// gzipRatio is the approximate compression ratio of a gzipped log.
const gzipRatio = 10

// RotatedFiles returns the rotated files of the inputs (mail.log.1, mail.log.2.gz) that were written after the given
// time, oldest first. If their total uncompressed size exceeds maxBytes, only the newest are returned. Only file and
// glob inputs have rotated files.
func RotatedFiles(inputs []Input, after time.Time, maxBytes int64) (paths []string) {
	var logs []string
	for _, in := range inputs {
		if pattern, ok := strings.CutPrefix(in.ID(), "file:"); ok {
			logs = append(logs, expandNewestFirst(pattern)...)
		}
	}
	for _, r := range rotatedAfter(logs, after) {
		if maxBytes -= r.size; maxBytes < 0 {
			break
		}
		paths = append(paths, r.path)
	}
	slices.Reverse(paths)
	return paths
}

// rotatedAfter returns the rotated files of the logs that were written after the given time, newest first.
func rotatedAfter(logs []string, after time.Time) (found []rotatedFile) {
	for _, log := range logs {
		found = append(found, rotationsOf(log)...)
	}
	slices.SortFunc(found, func(a, b rotatedFile) int { return cmp.Or(b.mtime.Compare(a.mtime), strings.Compare(a.path, b.path)) })
	found = slices.CompactFunc(found, func(a, b rotatedFile) bool { return a.path == b.path })
	return slices.DeleteFunc(found, func(r rotatedFile) bool { return r.mtime.Before(after) })
}

// rotationsOf returns the plain and gzipped rotated files of one log. Their sizes are estimates of the uncompressed
// size.
func rotationsOf(log string) (found []rotatedFile) {
	for _, p := range logLocations(log) {
		entries, _ := readDir(p.dir)
		for _, e := range entries {
			name, isGzip := strings.CutSuffix(e.Name(), ".gz")
			if !e.Type().IsRegular() || isCompressed(name) || rotationSuffix(name, p.base) == "" {
				continue
			}
			fi, err := e.Info()
			if err != nil || fi.Size() == 0 {
				continue
			}
			r := rotatedFile{path: filepath.Join(p.dir, e.Name()), size: fi.Size(), mtime: fi.ModTime()}
			if isGzip {
				r.size *= gzipRatio
			}
			found = append(found, r)
		}
	}
	return found
}

// JournalBackfillPeriod returns how far back the journal can be read without exceeding maxPeriod or about maxBytes. It
// assumes that the size of the journal files is proportional to the period that they cover.
func JournalBackfillPeriod(dirs []string, maxPeriod time.Duration, maxBytes int64) time.Duration {
	var size int64
	for _, f := range dirs {
		files, _ := filepath.Glob(filepath.Join(f, "*", "*.journal"))
		for _, name := range files {
			if fi, err := os.Stat(name); err == nil {
				size += fi.Size()
			}
		}
	}
	if size <= maxBytes {
		return maxPeriod
	}
	return max(time.Hour, time.Duration(float64(maxPeriod)*float64(maxBytes)/float64(size)))
}
