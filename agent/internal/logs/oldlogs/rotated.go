package oldlogs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ProcessedSuffix is what Plesk adds to the name of a log for the file that collects its old lines. logrotate then
// rotates that file: maillog, maillog.processed, maillog.processed.1.gz.
const ProcessedSuffix = ".processed"

// Rotated returns the non-empty files with old lines of the logs (mail.log.1, mail.log.2.xz, maillog.processed) that
// were last written at or after since, newest first. If a directory cannot be listed, it returns the first such error
// along with the other files.
func Rotated(logs []string, since time.Time) ([]string, error) {
	return listRotated(logs, since, withPlesk)
}

// Predecessors is like Rotated, for a reader that follows the log. It omits Plesk's files, because the reader could not
// tell which of their lines it has seen.
func Predecessors(log string) []string {
	paths, _ := listRotated([]string{log}, time.Time{}, withoutPlesk)
	return paths
}

// These constants name the last argument of listRotated.
const withPlesk, withoutPlesk = true, false

// listRotated implements Rotated and Predecessors.
func listRotated(logs []string, since time.Time, includePlesk bool) ([]string, error) {
	var firstErr error
	modTimes := map[string]time.Time{} // by path
	for _, log := range logs {
		for _, location := range Locations(log) {
			files, err := location.rotatedFiles(includePlesk)
			firstErr = cmp.Or(firstErr, err)
			for _, file := range files {
				if file.Size() > 0 && !file.ModTime().Before(since) {
					modTimes[filepath.Join(location.Dir, file.Name())] = file.ModTime()
				}
			}
		}
	}

	// Put the newest file first. Files with the same time stay in alphabetical order.
	paths := slices.Sorted(maps.Keys(modTimes))
	slices.SortStableFunc(paths, func(a, b string) int { return modTimes[b].Compare(modTimes[a]) })
	return paths, firstErr
}

// A Location is the directory and base name of a log's path, or of the target of its symbolic link.
type Location struct{ Dir, Base string }

// Locations returns the locations at which the log may have rotated files.
func Locations(log string) []Location {
	locations := []Location{{filepath.Dir(log), filepath.Base(log)}}
	if target, err := filepath.EvalSymlinks(log); err == nil {
		locations = append(locations, Location{filepath.Dir(target), filepath.Base(target)})
	}
	return slices.Compact(locations)
}

// rotatedFiles returns the regular files in l.Dir that are named like rotations of l.Base, compressed or not.
func (l Location) rotatedFiles(includePlesk bool) (files []fs.FileInfo, err error) {
	entries, err := ReadDir(l.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot list the rotated files of %s: %w", l.Base, err)
	}

	processed := l.Base + ProcessedSuffix
	for _, e := range entries {
		name := e.Name()
		if IsCompressed(name) {
			name = strings.TrimSuffix(name, filepath.Ext(name))
		}

		isPlesk := includePlesk && (name == processed || RotationSuffix(name, processed) != "")
		isRotated := isPlesk || RotationSuffix(name, l.Base) != ""
		if !isRotated || !e.Type().IsRegular() {
			continue
		}
		if info, err := e.Info(); err == nil { // otherwise the file has just been removed
			files = append(files, info)
		}
	}
	return files, nil
}

// RotationSuffix returns the part of a file name that log rotation added to base, or "". Besides a trailing suffix, it
// recognizes one before the extension, as in mail-20260131.log and mail.1.log. Such a suffix must be a dot and a
// number, or a full date, because mail-2.log may be a different log.
func RotationSuffix(name, base string) string {
	if suffix := TrailingRotationSuffix(name, base); suffix != "" {
		return suffix
	}

	// For mail-20260131.log, compare the stem mail-20260131 with mail.
	ext := filepath.Ext(base)
	stem, sameExt := strings.CutSuffix(name, ext)
	hasRealExt := strings.Trim(ext, ".0123456789") != "" // neither absent nor a number
	if !sameExt || !hasRealExt {
		return ""
	}
	baseStem := strings.TrimSuffix(base, ext)
	suffix := TrailingRotationSuffix(stem, baseStem)

	_, isNumber := RotationNumber(suffix)
	isFullDate := len(separatorRemover.Replace(suffix)) >= len("YYMMDD")
	if isNumber || isFullDate {
		return suffix
	}
	return ""
}

// separatorRemover turns a suffix such as "-2026-01-31" into "20260131".
var separatorRemover = strings.NewReplacer(".", "", "-", "", "_", "")

// TrailingRotationSuffix returns the rotation suffix that follows base in name, such as ".1", "-20260131",
// ".2026-01-31_12:00" or ".old". It returns "" for other names, such as "mail.log.offset".
func TrailingRotationSuffix(name, base string) string {
	suffix, ok := strings.CutPrefix(name, base)
	if !ok || len(suffix) < 2 || !strings.ContainsRune(".-_", rune(suffix[0])) {
		return ""
	}

	if s := suffix[1:]; s == "old" || s == "prev" {
		return suffix
	}
	// Any other suffix must be a number or a time.
	if strings.Trim(suffix, "0123456789.-_:TZ") != "" || !strings.ContainsAny(suffix, "0123456789") {
		return ""
	}
	return suffix
}

// RotationNumber returns N for a suffix of the form ".N". With logrotate, newsyslog and savelog, a higher number means
// an older file.
func RotationNumber(suffix string) (int, bool) {
	if len(suffix) > len(".9999") || !strings.HasPrefix(suffix, ".") { // a longer number may be a date
		return 0, false
	}
	n, err := strconv.Atoi(suffix[1:])
	return n, err == nil
}
