package oldlogs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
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
	var firstErr error
	modTimes := map[string]time.Time{} // by path
	for _, log := range logs {
		files, err := oldFiles(log)
		firstErr = cmp.Or(firstErr, err)
		for _, file := range files {
			if file.Size() > 0 && !file.ModTime().Before(since) {
				modTimes[file.Path] = file.ModTime()
			}
		}
	}

	// Put the newest file first. Files with the same time stay in alphabetical order.
	paths := slices.Sorted(maps.Keys(modTimes))
	slices.SortStableFunc(paths, func(a, b string) int { return modTimes[b].Compare(modTimes[a]) })
	return paths, firstErr
}

// oldFiles returns the rotated files of a log, and those of Plesk.
func oldFiles(log string) ([]RotatedFile, error) {
	locations := RotatedLocations(log)

	var plesk []RotatedFile
	for _, l := range Locations(log) {
		processed := Location{Dir: l.Dir, Base: l.Base + ProcessedSuffix}
		locations = append(locations, processed)
		if fi, err := os.Lstat(processed.Path()); err == nil && fi.Mode().IsRegular() {
			plesk = append(plesk, RotatedFile{FileInfo: fi, Path: processed.Path()})
		}
	}

	files, err := ListRotated(locations)
	return append(files, plesk...), err
}

// A RotatedFile is a regular file that is named like a rotation of a log. It may be compressed.
type RotatedFile struct {
	fs.FileInfo
	Path   string
	Suffix string // what orders the rotations, see RotationSuffix; without the extension of a compression format
}

// ListRotated returns the rotated files at the locations. It omits a compressed file as long as the file from which it
// is made exists, because it may be incomplete. If a directory cannot be listed, it returns the first such error along
// with the other files.
func ListRotated(locations []Location) (files []RotatedFile, firstErr error) {
	for _, l := range locations {
		entries, err := ReadDir(l.Dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && firstErr == nil {
			firstErr = fmt.Errorf("cannot list the rotated files of %s: %w", l.Base, err)
		}
		if l.naming == anyNaming {
			entries = l.withoutOtherLogs(entries)
		}

		for _, e := range entries {
			suffix := l.suffixOf(e.Name())
			if suffix == "" || !e.Type().IsRegular() {
				continue
			}
			if slices.Contains(locations, Location{Dir: l.Dir, Base: e.Name()}) {
				continue // the log is a link, and its target is named by its date
			}

			fi, err := e.Info()
			if err != nil {
				continue // the file has just been renamed or removed
			}
			file := RotatedFile{FileInfo: fi, Path: filepath.Join(l.Dir, e.Name()), Suffix: suffix}
			if !file.isBeingCompressed() {
				files = append(files, file)
			}
		}
	}
	return files, firstErr
}

// isBeingCompressed reports whether f is compressed, and its original still exists. An uncompressed file that was
// written much later than f only has the same name.
func (f RotatedFile) isBeingCompressed() bool {
	if !IsCompressed(f.Path) {
		return false
	}
	original, err := os.Stat(withoutCompressionExt(f.Path))
	return err == nil && original.ModTime().Sub(f.ModTime()) < time.Minute
}

// withoutCompressionExt returns name without the extension of a compression format.
func withoutCompressionExt(name string) string {
	if !IsCompressed(name) {
		return name
	}
	return strings.TrimSuffix(name, filepath.Ext(name))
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
