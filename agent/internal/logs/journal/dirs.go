package journal

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// journalDirSet maps the paths of journald's directories to their identities. The inode number alone does not identify
// a directory, because a new directory may reuse it.
type journalDirSet map[string]dirID

type dirID struct {
	dev, ino  uint64
	birthTime int64 // creation time in nanoseconds; 0 if the file system does not record it
}

// listJournalDirs returns the given journal directories, such as /var/log/journal, and their per-machine
// subdirectories.
func listJournalDirs(roots []string) journalDirSet {
	m := journalDirSet{}
	for _, root := range roots {
		if id, ok := statDirID(root); ok {
			m[root] = id
		}
		list, _ := os.ReadDir(root)
		for _, e := range list {
			path := filepath.Join(root, e.Name())
			if id, ok := statDirID(path); ok && e.IsDir() {
				m[path] = id
			}
		}
	}
	return m
}

func statDirID(path string) (dirID, bool) {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
		return dirID{}, false
	}
	id := dirID{dev: uint64(st.Dev_major)<<32 | uint64(st.Dev_minor), ino: st.Ino}
	if st.Mask&unix.STATX_BTIME != 0 {
		id.birthTime = st.Btime.Sec*1e9 + int64(st.Btime.Nsec)
	}
	return id, true
}

// isSubsetOf reports whether old contains all directories in m.
func (m journalDirSet) isSubsetOf(old journalDirSet) bool {
	for path, id := range m {
		if old[path] != id {
			return false
		}
	}
	return true
}

// sameRecord reports whether two cursors refer to the same record. A cursor has the form
// "s=...;i=...;b=...;m=...;t=...;x=...". The s field identifies the file's sequence numbering, so it changes when
// journald moves records to another directory (see sd_journal_get_cursor(3)).
func sameRecord(a, b string) bool {
	if a == b {
		return true
	}
	_, a, okA := strings.Cut(a, ";")
	_, b, okB := strings.Cut(b, ";")
	return okA && okB && a == b && strings.Contains(a, "x=")
}

// BackfillPeriod returns how far back the journal can be read without exceeding maxPeriod or about maxBytes. It
// assumes that the size of the journal files is proportional to the period that they cover.
func BackfillPeriod(dirs []string, maxPeriod time.Duration, maxBytes int64) time.Duration {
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
			if err == nil {
				f.Close()
			}
		}
	}
	return ""
}

// Dirs lists the directories in which journald stores its files.
var Dirs = []string{"/run/log/journal", "/var/log/journal"}
