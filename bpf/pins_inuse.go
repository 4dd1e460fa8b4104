package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// ErrInUse means that a running agent has locked the pin directory.
var ErrInUse = errors.New("pin directory is in use by a running agent")

// lockDir takes the agent's lock on the pin directory. It retries for 200 ms, because another process may hold the lock
// for a moment in InUse.
func lockDir(dir *os.File) (err error) {
	for range 20 {
		err = unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return err
}

// InUse returns ErrInUse, with a hint, if an agent is using a pin directory. It returns nil if none does, or if there
// are no pins.
func InUse(pins string) error {
	dirs := findPinDirs(pins)
	defer dirs.close()

	for _, dir := range dirs {
		err := checkUnlocked(dir.path())
		if errors.Is(err, ErrInUse) {
			return withHint(fmt.Errorf("%s: %w", pins, err), pinsInUseHint)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkUnlocked returns ErrInUse if an agent has locked the directory at path.
func checkUnlocked(path string) error {
	dir, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot open pin directory: %w", err)
	}
	defer dir.Close() // also releases the lock

	// The lock is shared, so that concurrent callers do not take each other for an agent.
	err = unix.Flock(int(dir.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrInUse
	}
	return nil
}
