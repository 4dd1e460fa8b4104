package store

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// This file manages the damaged state files that a repair has set aside as PATH.corrupt-TIME. They contain personal
// data that cannot be edited, so they are deleted at an erasure and after the retention period.

const (
	quarantineInfix      = ".corrupt-"
	quarantineTimeLayout = "20060102T150405.000Z"

	// maxQuarantinedFiles is the number of damaged files that are retained. Each may be as large as the state file.
	maxQuarantinedFiles = 3
)

// quarantine renames a damaged file and removes the oldest quarantined files beyond maxQuarantinedFiles.
func quarantine(path string, now time.Time) (quarantined string, err error) {
	quarantined = path + quarantineInfix + now.UTC().Format(quarantineTimeLayout)
	if err := os.Rename(path, quarantined); err != nil {
		return "", fmt.Errorf("cannot rename corrupt state file %s: %w", path, err)
	}

	// A file that cannot be removed here is reported when it expires.
	files, _ := listQuarantined(path)
	excess := max(0, len(files)-maxQuarantinedFiles)
	for _, file := range files[:excess] {
		os.Remove(file.path)
	}
	return quarantined, nil
}

// A quarantinedFile is a damaged state file.
type quarantinedFile struct {
	path  string
	since time.Time
}

// listQuarantined returns the damaged files beside the state file at path, sorted by name and thus by time.
func listQuarantined(path string) (files []quarantinedFile, err error) {
	dir := filepath.Dir(path)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	for _, entry := range entries {
		suffix, ok := strings.CutPrefix(entry.Name(), filepath.Base(path)+quarantineInfix)
		if !ok {
			continue
		}

		// The name has no valid time if an operator has renamed or compressed the file.
		since, parseErr := time.Parse(quarantineTimeLayout, suffix)
		if info, infoErr := entry.Info(); parseErr != nil && infoErr == nil {
			since = info.ModTime()
		}
		files = append(files, quarantinedFile{filepath.Join(dir, entry.Name()), since})
	}
	return files, err
}

// removeQuarantined deletes the damaged files for whose time of quarantine isDue returns true.
func (s *Store) removeQuarantined(isDue func(since time.Time) bool) error {
	target, _ := filepath.EvalSymlinks(s.path) // empty if the state file is missing
	path := cmp.Or(target, s.path)

	files, err := listQuarantined(path)
	for _, file := range files {
		if !isDue(file.since) {
			continue
		}

		removeErr := os.Remove(file.path)
		if removeErr == nil {
			syncParentDir(path)
			s.log.Info("damaged copy of the state file deleted", "file", file.path)
		} else if !errors.Is(removeErr, fs.ErrNotExist) {
			err = cmp.Or(err, removeErr)
		}
	}

	if err != nil {
		return fmt.Errorf("cannot delete the damaged copies of the state file: %w", err)
	}
	return nil
}

// expireQuarantined deletes the damaged files that are older than the retention period, and warns if that fails.
func (w *Writer) expireQuarantined(now time.Time) {
	if w.opts.Retention == 0 {
		return
	}

	// A time far in the future comes from a wrong clock, and must not keep the file forever.
	hasExpired := func(since time.Time) bool { return now.Sub(since).Abs() > w.opts.Retention }
	err := w.file.removeQuarantined(hasExpired)
	w.warnings.Check("damaged copies", "a damaged copy of the state file may be older than privacy.keep", err)
}
