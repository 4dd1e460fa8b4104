package store

import (
	"errors"
	"os"
	"slices"
	"syscall"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store/boltfile"
)

// ErrDamaged indicates that the state file is corrupt or that the disk cannot read a page of it. Call Repair to
// recover.
var ErrDamaged = boltfile.ErrDamaged

// errRepairPostponed indicates that a corrupt file was left in place, because a later repair may succeed.
var errRepairPostponed = errors.New("it is corrupt, and cannot be repaired yet")

// isCorruption reports whether err proves that the file is not a valid state file. Errors that the host may have
// caused, such as I/O errors, do not count, because quarantining a good file would lose all blocks, scores and log
// checkpoints.
func isCorruption(err error, path string) bool {
	proofs := []error{ErrDamaged, bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch}
	if !slices.ContainsFunc(proofs, func(proof error) bool { return errors.Is(err, proof) }) {
		return false
	}

	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// errorHints has advice for the causes for which opening the state file is known to fail.
var errorHints = []struct {
	err  error
	hint string
}{
	{ErrLocked, "stop the other mxshield-agent that uses this state file, or set state to a different path"},
	{ErrVersion, "reinstall the newer version, or move the file away to start without blocks and scores"},
	{syscall.EMFILE, "raise LimitNOFILE in the systemd unit"},
	{syscall.ENFILE, "raise fs.file-max, or stop the process that is leaking file descriptors"},
	{syscall.ENOMEM, "free some memory, or raise MemoryMax in the systemd unit"},
	{syscall.EIO, "check dmesg for disk or storage errors"},
	{syscall.ENOSPC, "free some space on the file system of the state file"},
	{syscall.EDQUOT, "free some space in the disk quota of the state file's owner"},
	{syscall.EROFS, "remount the file system of the state file read-write, or set state to a different path"},
	{syscall.EACCES, "make the agent's user the owner of the state file and its directory"},
	{syscall.EPERM, "make the agent's user the owner of the state file and its directory, " +
		"and check them for protective attributes (lsattr)"},
}

// withHint adds advice for the operator to an error that left the state file unchanged.
func withHint(err error) error {
	advice := "try again, or move the file away to start without blocks and scores"
	for _, h := range errorHints {
		if errors.Is(err, h.err) {
			advice = h.hint
			break
		}
	}
	return hint.Add(err, advice+"; the file was not modified")
}
