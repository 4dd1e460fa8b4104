package store

import (
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

const (
	// pageReleaseInterval is how often commits release the mapped pages of the file.
	pageReleaseInterval = 10 * time.Second

	// minPageReleaseInterval applies to large commits. If each of them released the pages, the next one would have to
	// fault most of them in again.
	minPageReleaseInterval = time.Second
)

// releasePages removes the pages of the memory-mapped file from the resident memory of the process. bbolt faults them
// in again when needed, mostly from the page cache. Otherwise a large attack could leave a gigabyte of the file
// resident.
func (s *Store) releasePages() {
	_ = s.view(func(tx *bolt.Tx) error {
		s.releasePagesIn(tx)
		return nil
	})
}

// releasePagesIn is like releasePages for a caller that has a read transaction, which keeps the mapping from moving.
func (s *Store) releasePagesIn(tx *bolt.Tx) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, s.db.Info().Data, uintptr(tx.Size()), unix.MADV_DONTNEED)
}
