package reread

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// RetainedLogs returns the files, newest first, and the journals that still hold lines of an input. For the input
// file:/var/log/mail.log, these may be mail.log, mail.log.1 and mail.log.2.gz. Rotated files are included if they were
// written after the given time.
//
// It returns nothing for an input that retains no lines, such as a socket. If a directory cannot be listed, it returns
// the error along with the logs that it has found.
func RetainedLogs(in stream.Input, after time.Time) (files []string, journals []*journal.Input, err error) {
	logs, journals := backingLogs(in)
	for _, log := range logs {
		if fi, err := os.Stat(log); err == nil && fi.Mode().IsRegular() {
			files = append(files, log)
		}
	}

	rotated, err := oldlogs.Rotated(logs, after)
	for _, path := range rotated {
		if !slices.Contains(files, path) { // a glob pattern may have matched the rotated file already
			files = append(files, path)
		}
	}
	return files, journals, err
}

// RotatedLogs returns only the rotated files of RetainedLogs. The input itself does not read them at its first start.
func RotatedLogs(in stream.Input, after time.Time) ([]string, error) {
	logs, _ := backingLogs(in)
	return oldlogs.Rotated(logs, after)
}

// backingLogs returns the log files and journals on disk from which an input reads its lines.
func backingLogs(in stream.Input) (files []string, journals []*journal.Input) {
	switch in := in.(type) {
	case *journal.Input:
		return nil, []*journal.Input{in}
	case interface {
		Logs() ([]string, []*journal.Input)
	}: // a container, or a journal that syslog copies to files
		return in.Logs()
	}
	if pattern, ok := strings.CutPrefix(in.ID(), "file:"); ok {
		return expandNewestFirst(pattern), nil
	}
	return nil, nil
}

// ContainerProgram returns the program that the container of an input runs, or "" for other inputs. It is the syslog
// tag for the lines that have none; see record.Options.
func ContainerProgram(in stream.Input) string {
	c, ok := in.(*docker.Input)
	if !ok {
		return ""
	}
	return c.Program()
}

// expandNewestFirst returns the files that match a path or pattern, most recently written first.
func expandNewestFirst(path string) []string {
	if !tail.IsGlob(path) {
		return []string{path}
	}

	paths, _ := filepath.Glob(path) // an invalid pattern has been rejected earlier
	modTimes := map[string]time.Time{}
	for _, p := range paths {
		if fi, err := os.Stat(p); err == nil {
			modTimes[p] = fi.ModTime()
		}
	}
	slices.SortFunc(paths, func(a, b string) int { return modTimes[b].Compare(modTimes[a]) })
	return paths
}
