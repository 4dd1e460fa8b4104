package store

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/store/boltfile"
)

// Open opens the state file, creating it with mode 0600 and its parent directory if necessary.
//
// If the file is corrupt, Open copies all readable records to a new file and renames the old one to path.corrupt-TIME,
// which it returns as quarantined. The Store's lossSummary then describes what may be missing. The new file gets
// the permissions of the old one. If path is a symbolic link, all of this applies to its target.
//
// Any other error, such as a lack of file descriptors, memory or disk space, or an unresponsive disk, may be temporary.
// Open then leaves the file in place and returns the error with a hint.
func Open(path string, now time.Time) (s *Store, quarantined string, err error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return nil, "", withHint(fmt.Errorf("cannot create the state directory: %w", err))
	}

	s, err = open(path)
	if err == nil {
		return s, "", nil
	}
	if !isCorruption(err, path) {
		return nil, "", withHint(err)
	}

	lost, quarantined, err := repairFile(path, now)
	if err != nil {
		return nil, quarantined, withHint(err)
	}
	s, err = open(path)
	if err != nil {
		return nil, quarantined, withHint(err)
	}

	s.lossSummary = lost
	if err := copyPermissions(s.file, quarantined); err != nil {
		s.lossSummary += fmt.Sprintf("; %s (error: %v)", permissionsLost, err)
	}
	return s, quarantined, nil
}

// isReadOnly reports whether an error from Open means that the file or its directory is not writable.
func isReadOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EPERM)
}

// OpenCopy opens a temporary copy of a state file that cannot be written, or an empty database if there is no file. The
// copy of a corrupt file has its readable records. The copy is unlinked and disappears on Close. Every Commit fails
// with ErrDamaged, as if the file had been replaced, until Repair can open the original.
func OpenCopy(path string) (*Store, error) {
	temp, err := os.CreateTemp("", "mxshield-state")
	if err != nil {
		return nil, withHint(fmt.Errorf("cannot copy the state file: %w", err))
	}
	defer os.Remove(temp.Name())
	defer temp.Close()

	original, err := os.Open(path)
	if err == nil {
		_, err = io.Copy(temp, original)
		original.Close()
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, withHint(fmt.Errorf("cannot copy the state file: %w", err))
	}

	s, err := open(temp.Name())
	if isCorruption(err, temp.Name()) {
		if _, err = salvage(temp, temp.Name()); err == nil {
			s, err = open(temp.Name())
		}
	}
	if err != nil {
		return nil, withHint(err)
	}
	s.path = path
	return s, nil
}

// repairFile replaces a damaged file with a new one that contains all readable data. It returns a description of what
// may be missing, and the new path of the damaged file. If nothing can be salvaged, it leaves no file at path.
func repairFile(path string, now time.Time) (lost, quarantined string, err error) {
	path, err = filepath.EvalSymlinks(path)
	if err != nil {
		return "", "", err
	}

	file, err := lockFile(path) // keeps other processes out until the new file is in place
	if err != nil {
		return "", "", err
	}
	defer file.Close()

	repairedPath := path + ".new"
	lost, err = salvage(file, repairedPath)
	if err != nil {
		os.Remove(repairedPath)
		if _, isHostError := errors.AsType[syscall.Errno](err); isHostError { // such as a full disk
			return "", "", fmt.Errorf("state file %s: %w: %w", path, errRepairPostponed, err)
		}

		lost = fmt.Sprintf("no records could be recovered (%v), "+
			"so the agent started without blocks, scores and log positions", err)
		quarantined, err = quarantine(path, now)
		return lost, quarantined, err
	}

	// Put the repaired file in the place of the damaged one.
	quarantined, err = quarantine(path, now)
	if err != nil {
		os.Remove(repairedPath)
		return "", "", err
	}
	if err := os.Rename(repairedPath, path); err != nil {
		return "", quarantined, fmt.Errorf("cannot move the repaired state file into place: %w", err)
	}
	syncParentDir(path)
	return lost, quarantined, nil
}

// open locks, verifies and opens the file. Unlike Open, it does not repair a damaged file.
func open(path string) (*Store, error) {
	f, err := lockFile(path)
	if err != nil {
		return nil, err
	}

	recordCounts, err := pagesOf(f).Verify()
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("state file %s: %w", path, err)
	}

	s := &Store{
		path:           path,
		file:           f,
		maxCompactKeys: maxKeysPerPass,
		now:            time.Now,
		log:            slog.New(slog.DiscardHandler),
	}
	for i, name := range auditBuckets {
		s.auditCounts[i] = recordCounts[string(name)]
	}

	err = catchFaults(func() (err error) {
		// The freelist is stored in the file, because bbolt would otherwise scan all pages at startup.
		s.db, err = bolt.Open(path, 0o600, &bolt.Options{
			Timeout:      lockTimeout,
			FreelistType: bolt.FreelistMapType,
			OpenFile:     func(string, int, os.FileMode) (*os.File, error) { return f, nil }, // reuse the locked file
		})
		return err
	})
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("cannot open state file %s: %w", path, err)
	}

	if err := s.initBuckets(); err != nil {
		s.db.Close()
		return nil, err
	}
	return s, nil
}

// initBuckets creates missing buckets and repairs bucket sequence numbers that a bit flip has lowered. It does not
// write to an intact file, because the agent must be able to start when the disk is full.
func (s *Store) initBuckets() error {
	isComplete := false
	err := s.view(func(tx *bolt.Tx) error {
		var storedVersion []byte
		if meta := tx.Bucket(bucketMeta); meta != nil {
			storedVersion = meta.Get(formatVersionKey)
		}
		// A version with one flipped bit is damage, not a newer format, and is corrected below.
		isCurrent := string(storedVersion) == version
		if len(storedVersion) > 0 && !isCurrent && !boltfile.IsOneBitOff(storedVersion, version) {
			return fmt.Errorf("cannot open %s: %w (found %.20q, expected %q)",
				s.path, ErrVersion, storedVersion, version)
		}

		lacksBucket := slices.ContainsFunc(buckets, func(name []byte) bool { return tx.Bucket(name) == nil })
		isComplete = isCurrent && !lacksBucket && len(loweredSequences(tx)) == 0
		return nil
	})
	if err != nil || isComplete {
		return err
	}

	err = s.update(func(tx *bolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		for bucket, highest := range loweredSequences(tx) {
			if err := bucket.SetSequence(highest); err != nil {
				return err
			}
		}
		return tx.Bucket(bucketMeta).Put(formatVersionKey, []byte(version))
	})
	if err != nil {
		return fmt.Errorf("cannot write state file %s: %w", s.path, err)
	}
	return nil
}

// loweredSequences returns the buckets whose sequence number is below the highest one in use, together with that
// number. New records would overwrite old ones there.
func loweredSequences(tx *bolt.Tx) map[*bolt.Bucket]uint64 {
	lastSeq := func(name []byte) uint64 {
		bucket := tx.Bucket(name)
		if bucket == nil {
			return 0
		}
		k, _ := bucket.Cursor().Last()
		return keySeq(k)
	}

	// The audit buckets share the sequence number of the first.
	var lastAuditSeq uint64
	for _, name := range auditBuckets {
		lastAuditSeq = max(lastAuditSeq, lastSeq(name))
	}

	highest := map[*bolt.Bucket]uint64{
		tx.Bucket(bucketEntries):             lastSeq(bucketEntries),
		tx.Bucket(auditBuckets[manualAudit]): lastAuditSeq,
	}

	maps.DeleteFunc(highest, func(b *bolt.Bucket, seq uint64) bool { return b.Sequence() >= seq })
	return highest
}

// openFile is os.OpenFile. Tests replace it to inject errors.
var openFile = os.OpenFile

// lockTimeout is how long Open waits for another agent to release the file.
const lockTimeout = 2 * time.Second

// lockFile opens the file and takes the flock(2) lock that bbolt uses, so that the file can be verified before bbolt
// opens it.
func lockFile(path string) (*os.File, error) {
	f, err := openFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open state file %s: %w", path, err)
	}

	if err := waitForLock(f, path); err != nil {
		f.Close()
		return nil, err
	}

	// The previous holder of the lock may have replaced the file while this process was waiting.
	if err := checkSameFile(f, path); err != nil {
		f.Close()
		return nil, fmt.Errorf("cannot open state file %s: %w", path, err)
	}
	return f, nil
}

// waitForLock tries to lock f for lockTimeout.
func waitForLock(f *os.File, path string) error {
	deadline := time.Now().Add(lockTimeout)
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		isHeld := errors.Is(err, syscall.EWOULDBLOCK)
		isTemporary := isHeld || errors.Is(err, syscall.EINTR)

		switch {
		case err == nil:
			return nil
		case isTemporary && time.Now().Before(deadline):
			time.Sleep(50 * time.Millisecond)
		case isHeld:
			return fmt.Errorf("cannot open %s: %w", path, ErrLocked)
		default:
			return fmt.Errorf("cannot lock state file %s: %w", path, err)
		}
	}
}

// checkSameFile returns ErrLocked if path refers to another file than f, and the error of os.Stat if it refers to none.
func checkSameFile(f *os.File, path string) error {
	onDisk, err := os.Stat(path)
	if err != nil {
		return err
	}
	opened, err := f.Stat()
	if err == nil && !os.SameFile(onDisk, opened) {
		return ErrLocked
	}
	return err
}

// pagesOf returns a state file for reading without bbolt.
func pagesOf(f *os.File) boltfile.File {
	return boltfile.File{File: f, Buckets: slices.Concat(optionalBuckets, buckets)}
}
