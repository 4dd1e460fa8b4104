package store

import (
	"errors"
	"os"
	"syscall"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/mxshield/mxshield/agent/hint"
)

// ErrDamaged says that the file is not what was written: a page leads nowhere, or the disk does not give it back. Mend helps.
var ErrDamaged = errors.New("damaged")

// isDamage reports whether err proves that the file is no valid state file. Other errors may be the fault of the host. They
// are no proof, because moving a good file away would lose every block, score and position.
func isDamage(err error, path string) bool {
	for _, proof := range []error{ErrDamaged, bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch} {
		if errors.Is(err, proof) {
			fi, serr := os.Stat(path)
			return serr == nil && fi.Mode().IsRegular()
		}
	}
	return false
}

var hints = []struct {
	is   error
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

// hinted adds what to do about an error. The file has not been changed.
func hinted(err error) error {
	for _, h := range hints {
		if errors.Is(err, h.is) {
			return hint.Add(err, h.hint+"; the file was left as it is")
		}
	}
	return hint.Add(err, "the file was left as it is; start again, or move it away to start without blocks and scores")
}
