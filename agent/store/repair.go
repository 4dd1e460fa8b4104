package store

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

// This file handles a state file that becomes corrupt, or is removed or replaced, while the agent is running.
//
// All access goes through view and update. After the first sign of damage, they mark the Store as broken and return
// ErrDamaged, until the caller reopens the file with Repair.

// catchFaults runs f, which reads the memory-mapped file, and converts panics to ErrDamaged. bbolt panics on an invalid
// page, and a page that is unreadable or truncated causes a memory fault (SIGBUS, see mmap(2)).
func catchFaults(f func() error) (err error) {
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, r)
		}
	}()
	return f()
}

// view runs f in a read transaction.
func (s *Store) view(f func(*bolt.Tx) error) error {
	return s.withDB(func() error { return s.db.View(f) })
}

// update runs f in a write transaction.
func (s *Store) update(f func(*bolt.Tx) error) error {
	return s.withDB(func() error { return s.db.Update(f) })
}

// withDB runs f, or returns ErrDamaged if the file is known to be damaged. After a fault, bbolt may still hold a lock,
// so f could block forever.
func (s *Store) withDB(f func() error) error {
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()

	if s.broken.Load() {
		return fmt.Errorf("state file %s: %w", s.path, ErrDamaged)
	}

	err := catchFaults(f)
	if errors.Is(err, ErrDamaged) {
		s.broken.Store(true)
	}
	return err
}

// wasReplaced reports whether the file was removed or replaced on disk, in which case further writes would be lost.
func (s *Store) wasReplaced() bool {
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()

	err := checkSameFile(s.file, s.path)
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, ErrLocked)
}

// Repair reopens the file after ErrDamaged and does nothing if the file is intact. Like Open, it keeps all readable
// data, and quarantined is the new path of the damaged file, if there is one. The caller must then write its state
// again.
func (s *Store) Repair(now time.Time) (repaired bool, quarantined string, err error) {
	if !s.broken.Load() {
		return false, "", nil
	}

	s.compactMu.Lock() // a compaction or a copy ends at its next read of the damaged file
	defer s.compactMu.Unlock()
	defer s.lockCommits()()
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	if !s.broken.Load() { // another goroutine has repaired the file meanwhile
		return false, "", nil
	}

	s.abandonFile()
	fresh, quarantined, err := Open(s.path, now)
	if err != nil {
		return false, quarantined, err
	}

	s.db = fresh.db
	s.file = fresh.file
	s.lossSummary = fresh.lossSummary
	s.auditCounts = fresh.auditCounts
	s.entryRecords.Store(1 << 20) // the number is unknown; a large one makes a compaction due, which corrects it
	s.broken.Store(false)
	return true, quarantined, nil
}

// abandonFile releases the file without closing the database, because after a fault bbolt may hold its locks forever.
// The old memory mapping is leaked.
func (s *Store) abandonFile() {
	if s.file != nil {
		_ = syscall.Flock(int(s.file.Fd()), syscall.LOCK_UN)
		s.file.Close()
		s.file = nil
	}
}

// Close closes the state file.
func (s *Store) Close() error {
	defer s.lockCommits()() // a copy must not replace the file after its lock is released
	s.dbMu.Lock()
	defer s.dbMu.Unlock()

	if s.broken.Load() {
		s.abandonFile()
		return nil
	}
	return s.db.Close()
}
