package tail

import (
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// journalFolders are the folders in which journald has its files, by path. The inode number does not identify a folder, because
// the next new one may get it.
type journalFolders map[string]folderID

type folderID struct {
	dev, ino uint64
	born     int64 // nanoseconds; 0 where the file system does not know
}

// foldersOf returns the roots and the folder of each machine in them.
func foldersOf(roots []string) journalFolders {
	m := journalFolders{}
	for _, root := range roots {
		if id, ok := idOf(root); ok {
			m[root] = id
		}
		list, _ := os.ReadDir(root)
		for _, e := range list {
			path := filepath.Join(root, e.Name())
			if id, ok := idOf(path); ok && e.IsDir() {
				m[path] = id
			}
		}
	}
	return m
}

func idOf(path string) (folderID, bool) {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
		return folderID{}, false
	}
	id := folderID{dev: uint64(st.Dev_major)<<32 | uint64(st.Dev_minor), ino: st.Ino}
	if st.Mask&unix.STATX_BTIME != 0 {
		id.born = st.Btime.Sec*1e9 + int64(st.Btime.Nsec)
	}
	return id, true
}

// within says whether old has all of these folders.
func (m journalFolders) within(old journalFolders) bool {
	for path, id := range m {
		if old[path] != id {
			return false
		}
	}
	return true
}

// sameRecord says whether two cursors are of one record. A cursor is "s=...;i=...;b=...;m=...;t=...;x=...". s identifies the
// numbering of the file, so it changes when journald moves its records to another folder (sd_journal_get_cursor(3)).
func sameRecord(a, b string) bool {
	if a == b {
		return true
	}
	_, a, okA := strings.Cut(a, ";")
	_, b, okB := strings.Cut(b, ";")
	return okA && okB && a == b && strings.Contains(a, "x=")
}
