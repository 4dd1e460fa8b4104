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

// This file is about a state file that goes bad while the agent runs.

// guard runs code that reads the mapped file, and turns panics into errors. bbolt panics if a page makes no sense. A page that
// the disk cannot read or that was cut off causes a memory fault (mmap(2), SIGBUS).
func guard(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, r)
		}
	}()
	return f()
}

func (s *Store) view(f func(*bolt.Tx) error) error {
	return s.using(func() error { return s.db.View(f) })
}

func (s *Store) update(f func(*bolt.Tx) error) error {
	return s.using(func() error { return s.db.Update(f) })
}

// using runs f unless the file is known to be damaged. In that case bbolt may still hold a lock, and f would wait for ever.
func (s *Store) using(f func() error) error {
	s.use.RLock()
	defer s.use.RUnlock()
	if s.broken.Load() {
		return fmt.Errorf("state file %s: %w", s.path, ErrDamaged)
	}
	err := guard(f)
	if errors.Is(err, ErrDamaged) {
		s.broken.Store(true)
	}
	return err
}

// replaced reports whether the file was removed or replaced by another one. Everything written now would be lost.
func (s *Store) replaced() bool {
	s.use.RLock()
	defer s.use.RUnlock()
	here, err := os.Stat(s.path)
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	mine, err := s.file.Stat()
	return err == nil && !os.SameFile(here, mine)
}

// Mend opens the file again after ErrDamaged. As at the start, readable data is kept, and aside is the new path of the damaged
// file, if there is one. The caller must write again what it knows. Mend does nothing if the file is good.
func (s *Store) Mend(now time.Time) (mended bool, aside string, err error) {
	s.committing.Lock()
	defer s.committing.Unlock()
	s.use.Lock()
	defer s.use.Unlock()
	if !s.broken.Load() {
		return false, "", nil
	}
	s.abandon()
	n, aside, err := Open(s.path, now)
	if err != nil {
		return false, aside, err
	}
	s.db, s.file, s.lost, s.audits = n.db, n.file, n.lost, n.audits
	s.garbage.Store(1 << 20) // at most; Compact counts
	s.broken.Store(false)
	return true, aside, nil
}

// abandon drops the file without closing it, because bbolt may hold its locks for ever. The old mapping stays.
func (s *Store) abandon() {
	if s.file != nil {
		_ = syscall.Flock(int(s.file.Fd()), syscall.LOCK_UN)
		s.file.Close()
		s.file = nil
	}
}

// Close closes the file.
func (s *Store) Close() error {
	s.use.Lock()
	defer s.use.Unlock()
	if s.broken.Load() {
		s.abandon()
		return nil
	}
	return s.db.Close()
}
