package store

import (
	"context"
	"fmt"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// This file decides when the state file is replaced with a smaller copy.
//
// bbolt reuses free pages, but never shrinks the file. It also writes the list of all free pages with each commit. An
// agent that reads a log commits every five seconds, so each free megabyte causes 34 MB of writes a day.

const (
	freelistEntrySize = 8 // bytes for each free page

	// minFreeShare is the free part of the file that causes as many writes in a day as one copy does.
	minFreeShare = 1.0 / 32

	// copyMargin is the space in bytes that a copy needs in addition to the pages in use. It is for the pages that the
	// transactions of the copy replace. The value is chosen, not measured.
	copyMargin = 2 * copyChunkSize
)

// minFreeSize is the free space in bytes below which the file is never shrunk.
var minFreeSize = int64(2 << 20)

// Shrink replaces the file with a copy if enough of it is free. It fails without writing if the copy may not fit.
func (s *Store) Shrink(ctx context.Context) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	s.freelistWrites.Store(0) // also if the copy fails, so that a full disk is not filled again at once

	used, free, err := s.usage()
	if err != nil {
		return err
	}

	if free < minFreeSize || float64(free) < minFreeShare*float64(s.Size()) {
		return nil
	}
	if err := s.checkRoomForCopy(used); err != nil {
		return err
	}
	return s.replaceWithCopy(ctx)
}

// usage returns the bytes in the used and in the free pages of the file.
func (s *Store) usage() (used, free int64, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		free = countFreePages(tx) * int64(s.db.Info().PageSize)
		used = tx.Size() - free
		return nil
	})
	return used, free, err
}

// checkRoomForCopy returns an error if a copy of the given number of used bytes may fill the disk.
func (s *Store) checkRoomForCopy(used int64) error {
	if needed := used + copyMargin; !hasRoom(s.path, needed) {
		return fmt.Errorf("a copy of the state file needs %d MB: %w", needed>>20, unix.ENOSPC)
	}
	return nil
}

// statfs is unix.Statfs. Tests replace it to simulate a full disk.
var statfs = unix.Statfs

// hasRoom reports whether the file system that holds path has size bytes available, or does not report its size.
func hasRoom(path string, size int64) bool {
	var fs unix.Statfs_t
	if statfs(path, &fs) != nil || fs.Blocks == 0 {
		return true
	}
	return fs.Bavail*uint64(fs.Bsize) >= uint64(size)
}

// isShrinkDue reports whether the lists of free pages have caused more writes than a copy would. Large commits leave
// free pages all the time, so their number alone would make a busy agent copy the file again and again.
func (s *Store) isShrinkDue() bool { return s.freelistWrites.Load() > s.Size() }

// countFreePages includes the pages that become free with the next commit.
func countFreePages(tx *bolt.Tx) int64 {
	stats := tx.DB().Stats()
	return int64(stats.FreePageN + stats.PendingPageN)
}
