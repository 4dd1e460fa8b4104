package store

import (
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// minShrinkSize is the file size in bytes below which the file is never shrunk.
var minShrinkSize = int64(4 << 20)

// shouldShrink reports whether more than half of a large file is free. bbolt reuses free pages but never shrinks the
// file.
func (s *Store) shouldShrink() bool {
	size := s.Size()
	return size >= minShrinkSize && int64(s.db.Stats().FreePageN)*int64(s.db.Info().PageSize) > size/2
}

// shrink copies the database to a new file and replaces the old file with it. The copy is synced before it is renamed,
// so one complete file exists whenever the process is killed. If the copy fails, for example on a full disk, shrink
// returns s with the old file unchanged.
func (s *Store) shrink() (*Store, error) {
	tmp := s.path + ".new"
	if err := s.copyTo(tmp); err != nil {
		os.Remove(tmp)
		return s, nil
	}
	// Rename while the old file is still locked, so that a process waiting for that lock finds a different file at the
	// path.
	if err := os.Rename(tmp, s.path); err != nil {
		os.Remove(tmp)
		return s, nil
	}
	syncParentDir(s.path) // if this fails, a power loss may restore the old file, which is equally valid
	if err := s.db.Close(); err != nil {
		return nil, err
	}
	return open(s.path)
}

// syncParentDir syncs the directory that contains path, so that a rename is durable.
func syncParentDir(path string) {
	if d, err := os.Open(filepath.Dir(path)); err == nil {
		_ = d.Sync()
		d.Close()
	}
}

func (s *Store) copyTo(tmp string) error {
	if err := os.Remove(tmp); err != nil && !os.IsNotExist(err) { // a killed agent may have left the file
		return err
	}
	dst, err := bolt.Open(tmp, 0o600, &bolt.Options{Timeout: time.Second, FreelistType: bolt.FreelistMapType, NoSync: true, OpenFile: openFile})
	if err != nil {
		return err
	}
	if err := catchFaults(func() error { return bolt.Compact(dst, s.db, 1<<20) }); err != nil {
		dst.Close()
		return err
	}
	if err := dst.Sync(); err != nil {
		dst.Close()
		return err
	}
	return dst.Close()
}

// pageReleaseInterval is how often commits release the mapped pages of the file.
const pageReleaseInterval = 10 * time.Second

// releasePages removes the pages of the memory-mapped file from the resident memory of the process. bbolt faults them
// in again when needed, mostly from the page cache. Otherwise a large attack could leave a gigabyte of the file
// resident.
func (s *Store) releasePages() {
	_ = s.view(func(tx *bolt.Tx) error { // a read transaction keeps the mapping from moving
		_, _, errno := unix.Syscall(unix.SYS_MADVISE, s.db.Info().Data, uintptr(tx.Size()), unix.MADV_DONTNEED)
		if errno != 0 {
			return errno
		}
		return nil
	})
}
