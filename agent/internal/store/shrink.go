package store

import (
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// shrinkFrom is the size, in bytes, below which free space in the file does not matter.
var shrinkFrom = int64(4 << 20)

// wasteful reports whether more than half of the file is free. bbolt uses free pages again, but never makes the file smaller.
func (s *Store) wasteful() bool {
	size := s.Size()
	return size >= shrinkFrom && int64(s.db.Stats().FreePageN)*int64(s.db.Info().PageSize) > size/2
}

// shrink copies the content to a new file and puts it in the place of the old one. The copy is on disk, whole, before
// the one rename that makes it the state file; killed at any instant, one of the two is there. If it cannot be made
// (no room), the old file is as good as it was.
func (s *Store) shrink() (*Store, error) {
	tmp := s.path + ".new"
	if err := s.copyTo(tmp); err != nil {
		os.Remove(tmp)
		return s, nil
	}
	// Renamed while the old file is still locked: who waits for that lock finds another file at the path.
	if err := os.Rename(tmp, s.path); err != nil {
		os.Remove(tmp)
		return s, nil
	}
	syncFolder(s.path) // without it the old file may be what is found after a power cut: as good
	if err := s.db.Close(); err != nil {
		return nil, err
	}
	return open(s.path)
}

// syncFolder makes sure that a new file name is on disk.
func syncFolder(path string) {
	if d, err := os.Open(filepath.Dir(path)); err == nil {
		_ = d.Sync()
		d.Close()
	}
}

func (s *Store) copyTo(tmp string) error {
	if err := os.Remove(tmp); err != nil && !os.IsNotExist(err) { // what a killed one left
		return err
	}
	dst, err := bolt.Open(tmp, 0o600, &bolt.Options{Timeout: time.Second, FreelistType: bolt.FreelistMapType, NoSync: true, OpenFile: openFile})
	if err != nil {
		return err
	}
	if err := guard(func() error { return bolt.Compact(dst, s.db, 1<<20) }); err != nil {
		dst.Close()
		return err
	}
	if err := dst.Sync(); err != nil {
		dst.Close()
		return err
	}
	return dst.Close()
}

// releaseEvery is how often, while it is written, the file's pages are given back.
const releaseEvery = 10 * time.Second

// release removes the pages of the mapped file from the memory of the process. bbolt reads them again when it needs them,
// mostly from the cache of the kernel. Otherwise a wave of attackers would leave a file of a gigabyte in memory.
func (s *Store) release() {
	_ = s.view(func(tx *bolt.Tx) error { // the mapping stays where it is as long as a transaction reads
		_, _, errno := unix.Syscall(unix.SYS_MADVISE, s.db.Info().Data, uintptr(tx.Size()), unix.MADV_DONTNEED) // madvise(2)
		if errno != 0 {
			return errno
		}
		return nil
	})
}
