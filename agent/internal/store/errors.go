package store

import (
	"errors"
	"os"
	"syscall"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/mxshield/mxshield/agent/hint"
)

// ErrDamaged indicates that the state file is corrupt or that the disk cannot read a page of it. Call Repair to
// recover.
var ErrDamaged = errors.New("damaged")

// isCorruption reports whether err proves that the file is not a valid state file. Errors that the host may have
// caused, such as I/O errors, do not count, because quarantining a good file would lose all blocks, scores and log
// checkpoints.
func isCorruption(err error, path string) bool {
	for _, proof := range []error{ErrDamaged, bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch} {
		if errors.Is(err, proof) {
			fi, serr := os.Stat(path)
			return serr == nil && fi.Mode().IsRegular()
		}
	}
	return false
}

var errorHints = []struct {
	err  error
	hint string
}{
	{ErrLocked, "another mxshield-agent runs on this state file; stop it, or give this one a state file of its own"},
	{ErrVersion, "install the newer version again, or move the file away to start without blocks and scores"},
	{syscall.EMFILE, "raise LimitNOFILE of the service"},
	{syscall.ENFILE, "the host has no file descriptors left: raise fs.file-max, or end what leaks them"},
	{syscall.ENOMEM, "free some memory, or raise MemoryMax of the service"},
	{syscall.EIO, "the disk or the way to it fails: look into dmesg"},
	{syscall.ENOSPC, "make room on the file system of the state file"},
	{syscall.EDQUOT, "make room in the quota of the state file's owner"},
	{syscall.EROFS, "mount the file system of the state file writable, or set state to another path"},
	{syscall.EACCES, "the state file and its folder must belong to the user of the agent"},
	{syscall.EPERM, "the state file and its folder must belong to the user of the agent, and no attribute may protect them"},
}

// withHint adds advice for the operator to an error that left the state file unchanged.
func withHint(err error) error {
	for _, h := range errorHints {
		if errors.Is(err, h.err) {
			return hint.Add(err, h.hint+"; the file was left as it is")
		}
	}
	return hint.Add(err, "the file was left as it is; start again, or move it away to start without blocks and scores")
}
