package store

import (
	"errors"
	"fmt"
	"io"
	"math/bits"
	"os"
	"path/filepath"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Open opens or creates the file (mode 0600, parent folder made). Of a damaged file all that can be read is copied into a
// new one; the old one is moved aside to path.corrupt-TIME, which aside names, and Lost says what may be missing. Every other
// error (no descriptors, no memory, a disk that does not answer, a full disk) leaves the file where it is and is returned
// with a hint: such a file is good again a minute later.
func Open(path string, now time.Time) (s *Store, aside string, err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return nil, "", hinted(fmt.Errorf("make the folder of the state file: %w", err))
	}
	s, err = open(path)
	if err == nil && s.wasteful() {
		s, err = s.shrink()
	}
	if err == nil {
		return s, "", nil
	}
	if !isDamage(err, path) {
		return nil, "", hinted(err)
	}
	lost, aside, err := mend(path, now)
	if err == nil {
		s, err = open(path)
	}
	if err != nil {
		return nil, aside, hinted(err)
	}
	s.lost = lost
	return s, aside, nil
}

// ReadOnly reports whether err of Open says that the file, or a new one in its folder, cannot be written.
func ReadOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EPERM)
}

// OpenCopy opens a copy of a file that cannot be written, or an empty file if there is none. The copy has no name, and is gone after Close.
// Each Commit fails with ErrDamaged, as if the file had been replaced, until Mend can open the file itself.
func OpenCopy(path string) (*Store, error) {
	to, err := os.CreateTemp("", "mxshield-state")
	if err != nil {
		return nil, hinted(fmt.Errorf("copy the state file: %w", err))
	}
	defer os.Remove(to.Name())
	defer to.Close()
	from, err := os.Open(path)
	if err == nil {
		_, err = io.Copy(to, from)
		from.Close()
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, hinted(fmt.Errorf("copy the state file: %w", err))
	}
	s, err := open(to.Name())
	if err != nil {
		return nil, hinted(err)
	}
	s.path = path
	return s, nil
}

// mend replaces a damaged file with a new one that has all readable data.
func mend(path string, now time.Time) (lost, aside string, err error) {
	f, err := lockFile(path) // until the new one is there: nobody else may take the file meanwhile
	if err != nil {
		return "", "", err
	}
	defer f.Close()
	fresh := path + ".new"
	lost, serr := salvage(f, fresh)
	if serr != nil {
		os.Remove(fresh)
		// The disk gives back nothing at all, or takes nothing. In the first case the file may be good again in a minute.
		if errors.Is(serr, syscall.EIO) {
			return "", "", fmt.Errorf("read state file %s: %w", path, serr)
		}
	}
	if aside, err = setAside(path, now); err != nil {
		os.Remove(fresh)
		return "", "", fmt.Errorf("move the damaged state file %s aside: %w", path, err)
	}
	if serr != nil {
		return fmt.Sprintf("nothing of it could be copied (%v): the agent started without blocks, scores and positions", serr), aside, nil
	}
	if err := os.Rename(fresh, path); err != nil {
		return "", aside, fmt.Errorf("put the mended state file in its place: %w", err)
	}
	syncFolder(path)
	return lost, aside, nil
}

// openFile is os.OpenFile; tests make it fail.
var openFile = os.OpenFile

// lockTime is how long the start waits for another agent to end.
const lockTime = 2 * time.Second

// lockFile opens the file and takes the lock that bbolt uses (flock(2)), so that the file can be checked before bbolt opens
// it.
func lockFile(path string) (*os.File, error) {
	f, err := openFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open state file %s: %w", path, err)
	}
	for end := time.Now().Add(lockTime); ; time.Sleep(50 * time.Millisecond) {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			break
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) && !errors.Is(err, syscall.EINTR) || time.Now().After(end) {
			f.Close()
			if errors.Is(err, syscall.EWOULDBLOCK) {
				return nil, fmt.Errorf("open %s: %w", path, ErrLocked)
			}
			return nil, fmt.Errorf("lock state file %s: %w", path, err)
		}
	}
	// While this waited for the lock, its holder may have put another file in this one's place.
	here, err := os.Stat(path)
	if err == nil {
		var mine os.FileInfo
		if mine, err = f.Stat(); err == nil && !os.SameFile(here, mine) {
			err = ErrLocked
		}
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("open state file %s: %w", path, err)
	}
	return f, nil
}

func open(path string) (*Store, error) {
	f, err := lockFile(path)
	if err != nil {
		return nil, err
	}
	records, err := examine(f)
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("state file %s: %w", path, err)
	}
	s := &Store{path: path, file: f, maxKeys: maxKeys, now: time.Now, audits: [2]int{records[string(bAudits[byPeople])], records[string(bAudits[byAgent])]}}
	err = guard(func() (err error) {
		// The free list is kept in the file: without it bbolt walks all pages at start.
		s.db, err = bolt.Open(path, 0o600, &bolt.Options{
			Timeout: lockTime, FreelistType: bolt.FreelistMapType,
			OpenFile: func(string, int, os.FileMode) (*os.File, error) { return f, nil }, // with its lock
		})
		return err
	})
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("open state file %s: %w", path, err)
	}
	if err := s.prepare(); err != nil {
		s.db.Close()
		return nil, err
	}
	return s, nil
}

// prepare creates missing buckets, and corrects numbers that new records depend on if a changed bit has damaged them. It does
// not write to a complete file, because the agent must be able to start when the disk is full.
func (s *Store) prepare() error {
	complete := true
	err := s.view(func(tx *bolt.Tx) error {
		for _, b := range buckets {
			complete = complete && tx.Bucket(b) != nil
		}
		if complete {
			entries, audit := lastNumbers(tx)
			complete = tx.Bucket(bEntries).Sequence() >= entries && tx.Bucket(bAudits[byPeople]).Sequence() >= audit
		}
		if meta := tx.Bucket(bMeta); meta != nil {
			v := meta.Get(kVersion)
			complete = complete && string(v) == version
			if v != nil && string(v) != version && !oneBitOff(v, version) {
				return fmt.Errorf("open %s: %w: it has %.20q, this agent reads %q", s.path, ErrVersion, v, version)
			}
		}
		return nil
	})
	if err != nil || complete {
		return err
	}
	err = s.update(func(tx *bolt.Tx) error {
		for _, b := range buckets {
			if _, err := tx.CreateBucketIfNotExists(b); err != nil {
				return err
			}
		}
		entries, audit := lastNumbers(tx)
		for b, n := range map[*bolt.Bucket]uint64{tx.Bucket(bEntries): entries, tx.Bucket(bAudits[byPeople]): audit} {
			if b.Sequence() < n { // or the next records would be written over these
				if err := b.SetSequence(n); err != nil {
					return err
				}
			}
		}
		return tx.Bucket(bMeta).Put(kVersion, []byte(version))
	})
	if err != nil {
		return fmt.Errorf("write state file %s: %w", s.path, err)
	}
	return nil
}

// lastNumbers returns the highest numbers of records of entries, and of both audit trails.
func lastNumbers(tx *bolt.Tx) (entries, audit uint64) {
	last := func(name []byte) uint64 {
		k, _ := tx.Bucket(name).Cursor().Last()
		return number(k)
	}
	return last(bEntries), max(last(bAudits[byPeople]), last(bAudits[byAgent]))
}

// oneBitOff reports whether the version may be damaged: versions differ in more than one bit.
func oneBitOff(v []byte, version string) bool {
	off := 0
	for i := range min(len(v), len(version)) {
		off += bits.OnesCount8(v[i] ^ version[i])
	}
	return len(v) == len(version) && off == 1
}

// examine reads the whole file before bbolt does. So damage is found at the start, when the good data can still be saved. It
// returns the number of records in each bucket.
func examine(f *os.File) (records map[string]int, err error) {
	fi, err := f.Stat()
	if err != nil || fi.Size() == 0 { // a new one
		return nil, err
	}
	list, err := trees(f)
	if err != nil {
		return nil, err
	}
	if len(list) == 0 || !list[0].sound {
		return nil, fmt.Errorf("%w: it does not begin like one", ErrDamaged)
	}
	w, err := newWalker(f, list[0])
	if err != nil {
		return nil, err
	}
	if w.walk(); w.odd != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, w.odd)
	}
	return w.count, nil
}
