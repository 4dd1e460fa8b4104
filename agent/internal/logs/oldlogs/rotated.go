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
	return listRotated(logs, since, func(name, base string) bool {
		processed := base + ProcessedSuffix
		return RotationSuffix(name, base) != "" || name == processed || RotationSuffix(name, processed) != ""
	})
}

// Predecessors is like Rotated, for a reader that follows the log. It omits Plesk's files, because the reader could not
// tell which of their lines it has seen.
func Predecessors(log string) []string {
	paths, _ := listRotated([]string{log}, time.Time{}, func(name, base string) bool {
		return RotationSuffix(name, base) != ""
	})
	return paths
}

// listRotated implements Rotated and Predecessors. isRotated selects the files; see Location.rotatedFiles.
func listRotated(logs []string, since time.Time, isRotated func(name, base string) bool) (paths []string, err error) {
	modTimes := map[string]time.Time{}
	for _, log := range logs {
		for _, location := range Locations(log) {
			files, listErr := location.rotatedFiles(isRotated)
			err = cmp.Or(err, listErr)
			for _, file := range files {
				if file.Size() > 0 && !file.ModTime().Before(since) {
					modTimes[filepath.Join(location.Dir, file.Name())] = file.ModTime()
				}
			}
		}
	}

	newestFirst := func(a, b string) int { return cmp.Or(modTimes[b].Compare(modTimes[a]), strings.Compare(a, b)) }
	return slices.SortedFunc(maps.Keys(modTimes), newestFirst), err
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

// rotatedFiles returns the regular files in l.Dir for which isRotated returns true. isRotated receives a file's name
// without a compression extension, and l.Base: for mail.log.2.gz, these are "mail.log.2" and "mail.log".
func (l Location) rotatedFiles(isRotated func(name, base string) bool) (files []fs.FileInfo, err error) {
	entries, err := ReadDir(l.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot list the rotated files of %s: %w", l.Base, err)
	}

	for _, e := range entries {
		name := e.Name()
		if IsCompressed(name) {
			name = strings.TrimSuffix(name, filepath.Ext(name))
		}
		if !e.Type().IsRegular() || !isRotated(name, l.Base) {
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
	suffix := TrailingRotationSuffix(stem, strings.TrimSuffix(base, ext))
	if suffix == "" {
		return ""
	}

	digits := len(suffix) - strings.Count(suffix, ".") - strings.Count(suffix, "-") - strings.Count(suffix, "_")
	const minDateDigits = len("260131")
	if _, isNumber := RotationNumber(suffix); isNumber || digits >= minDateDigits {
		return suffix
	}
	return ""
}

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
