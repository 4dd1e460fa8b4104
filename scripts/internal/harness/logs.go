//go:build linux

package harness

import (
	"errors"
	"os"
	"path/filepath"
)

// SaveLogs copies files to dir, unless that is "". logs maps the names of the copies to the paths of the files.
func SaveLogs(dir string, logs map[string]string) error {
	if dir == "" {
		return nil
	}

	errs := []error{os.MkdirAll(dir, 0o755)}
	for name, path := range logs {
		text, readErr := os.ReadFile(path)
		writeErr := os.WriteFile(filepath.Join(dir, name), text, 0o644)
		errs = append(errs, readErr, writeErr)
	}
	return errors.Join(errs...)
}
