package inputs

import (
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// describeFullDisk returns a warning if one of the logs of an input is on a full file system, and otherwise "".
func describeFullDisk(input string, logs []stream.Status) string {
	for _, l := range logs {
		for _, path := range storagePaths(l.Input) {
			var fs unix.Statfs_t
			if unix.Statfs(path, &fs) != nil {
				continue
			}
			if resource := exhaustedResource(&fs); resource != "" {
				return input + ": the log's file system is full, so new lines may be lost and " +
					"attackers may not be detected; free " + resource + " on the file system of " + path
			}
			break // only the first path that exists applies
		}
	}
	return ""
}

// storagePaths returns the paths at which the log with the given input ID may be stored. The first one that exists
// applies.
func storagePaths(id string) []string {
	switch kind, path, _ := strings.Cut(id, ":"); kind {
	case "file":
		return []string{path, filepath.Dir(path)}
	case "journal":
		dirs := slices.Clone(journal.Dirs)
		slices.Reverse(dirs) // journald prefers the persistent directory
		return dirs
	}
	return nil
}

// exhaustedResource returns "space" or "inodes" if a file system has run out of that, and otherwise "". Space that is
// reserved for root does not count, because most logs are written by other users.
func exhaustedResource(fs *unix.Statfs_t) string {
	// XFS and btrfs reject writes while they still report a few free blocks. A total of 0 means that there is no limit.
	// A very small file system always has few bytes, so it must also be at least 99% full.
	const minFreeBytes = 1 << 20
	fewBytes := fs.Bavail*uint64(fs.Frsize) < minFreeBytes
	switch {
	case fs.Blocks > 0 && fewBytes && fs.Bavail <= fs.Blocks/100:
		return "space"
	case fs.Files > 0 && fs.Ffree == 0:
		return "inodes"
	}
	return ""
}
