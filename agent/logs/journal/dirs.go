package journal

import (
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Dirs lists the directories in which journald stores its files.
var Dirs = []string{"/run/log/journal", "/var/log/journal"}

// dirSet maps the paths of journald's directories to their identities. A running journalctl misses the records in a
// directory that was created after it started, so the reader compares these sets and restarts it. The inode number
// alone does not identify a directory, because a new directory may reuse it.
type dirSet map[string]dirID

type dirID struct {
	devMajor, devMinor uint32
	ino                uint64
	birthTime          unix.StatxTimestamp // zero if the file system does not record when the directory was created
}

// listDirs returns the given journal directories, such as /var/log/journal, and their per-machine
// subdirectories.
func listDirs(roots []string) dirSet {
	dirs := dirSet{}
	for _, root := range roots {
		if id, ok := statDirID(root); ok {
			dirs[root] = id
		}

		entries, _ := os.ReadDir(root)
		for _, e := range entries {
			path := filepath.Join(root, e.Name())
			if id, ok := statDirID(path); ok && e.IsDir() {
				dirs[path] = id
			}
		}
	}
	return dirs
}

func statDirID(path string) (dirID, bool) {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
		return dirID{}, false
	}

	id := dirID{devMajor: st.Dev_major, devMinor: st.Dev_minor, ino: st.Ino}
	if st.Mask&unix.STATX_BTIME != 0 {
		id.birthTime = st.Btime
	}
	return id, true
}

// isSubsetOf reports whether old contains all directories in s.
func (s dirSet) isSubsetOf(old dirSet) bool {
	for path, id := range s {
		if old[path] != id {
			return false
		}
	}
	return true
}

// BackfillPeriod returns how far back the journal can be read without exceeding maxPeriod or about maxBytes. It
// assumes that the size of the journal files is proportional to the period that they cover. For example, files of twice
// maxBytes yield half of maxPeriod. Files that were last written before maxPeriod do not count.
func BackfillPeriod(dirs []string, maxPeriod time.Duration, maxBytes int64) time.Duration {
	var size int64
	for _, dir := range dirs {
		files, _ := filepath.Glob(filepath.Join(dir, "*", "*.journal"))
		for _, name := range files {
			if fi, err := os.Stat(name); err == nil && time.Since(fi.ModTime()) < maxPeriod {
				size += fi.Size()
			}
		}
	}

	if size <= maxBytes {
		return maxPeriod
	}
	return time.Duration(float64(maxPeriod) * float64(maxBytes) / float64(size))
}

// UnreadableFile returns a system journal file that the caller has no permission to read, or "" if there is
// none. To such a caller, journalctl shows an empty journal without an error.
func UnreadableFile(dirs []string) string {
	for _, dir := range dirs {
		files, _ := filepath.Glob(filepath.Join(dir, "*", "system*.journal"))
		for _, name := range files {
			f, err := os.Open(name)
			if os.IsPermission(err) {
				return name
			}
			f.Close() // does nothing if Open has failed
		}
	}
	return ""
}
