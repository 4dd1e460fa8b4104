package store

import (
	"context"

	bolt "go.etcd.io/bbolt"
)

// This file decides when the state file is replaced with a smaller copy.
//
// bbolt reuses free pages, but never shrinks the file. It also writes the list of all free pages with each commit. An
// agent that reads a log commits every five seconds, so each free megabyte causes 34 MB of writes a day.

const (
	freelistEntrySize = 8 // bytes for each free page

	// minFreeShare is the free part of the file that causes as many writes in a day as one copy does.
	minFreeShare = 1.0 / 32
)

// minFreeSize is the free space in bytes below which the file is never shrunk.
var minFreeSize = int64(2 << 20)

// Shrink replaces the file with a copy if enough of it is free.
func (s *Store) Shrink(ctx context.Context) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	s.freelistWrites.Store(0) // also if the copy fails, so that a full disk is not filled again at once

	var free int64
	err := s.view(func(tx *bolt.Tx) error {
		free = countFreePages(tx) * int64(s.db.Info().PageSize)
		return nil
	})
	if err != nil {
		return err
	}

	if free < minFreeSize || float64(free) < minFreeShare*float64(s.Size()) {
		return nil
	}
	return s.replaceWithCopy(ctx)
}

// isShrinkDue reports whether the lists of free pages have caused more writes than a copy would. Large commits leave
// free pages all the time, so their number alone would make a busy agent copy the file again and again.
func (s *Store) isShrinkDue() bool { return s.freelistWrites.Load() > s.Size() }

// countFreePages includes the pages that become free with the next commit.
func countFreePages(tx *bolt.Tx) int64 {
	stats := tx.DB().Stats()
	return int64(stats.FreePageN + stats.PendingPageN)
}
