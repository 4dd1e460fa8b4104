package commands

import (
	"crypto/rand"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file replaces a file that holds personal data, and leaves no partial copy of that data behind.
//
// The new file gets a name only when it is complete (O_TMPFILE in open(2)), so it disappears if the process is killed.
// Some file systems, such as NFS, require a name from the start. The next run then removes what a killed process has
// left. A lock (flock(2)) marks the files whose process is still running.

// partialFilePrefix starts the temporary name of a new file.
const partialFilePrefix = ".mxshield-partial-"

// replacePrivateFile replaces the file at path with the output of write, either completely or not at all. The new file
// has mode 0600.
func replacePrivateFile(path string, write func(io.Writer) error) error {
	dir := filepath.Dir(path)
	removeAbandonedFiles(dir)

	tempPath := filepath.Join(dir, partialFilePrefix+rand.Text())
	file, err := createUnnamedFile(dir)
	isUnnamed := err == nil
	if !isUnnamed {
		file, err = os.OpenFile(tempPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	}
	if err != nil {
		return err
	}
	defer file.Close()
	defer os.Remove(tempPath)
	_ = tryLock(file) // on a file system without locks, removeAbandonedFiles removes nothing

	if err := write(file); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}

	if isUnnamed { // a link cannot replace a file, so the temporary name is needed here too
		err := unix.Linkat(unix.AT_FDCWD, descriptorPath(file), unix.AT_FDCWD, tempPath, unix.AT_SYMLINK_FOLLOW)
		if err != nil {
			return &fs.PathError{Op: "link", Path: tempPath, Err: err}
		}
	}
	if err := os.Rename(tempPath, path); err != nil {
		return err
	}

	// Make the renaming durable, if the file system supports that.
	if parent, err := os.Open(dir); err == nil {
		_ = parent.Sync()
		parent.Close()
	}
	return nil
}

// createUnnamedFile creates a file in dir that can later be linked by its descriptorPath. Tests replace it.
var createUnnamedFile = func(dir string) (*os.File, error) {
	file, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(descriptorPath(file)); err != nil { // /proc is not mounted
		file.Close()
		return nil, err
	}
	return file, nil
}

func descriptorPath(file *os.File) string { return "/proc/self/fd/" + strconv.Itoa(int(file.Fd())) }

func tryLock(file *os.File) error { return unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// removeAbandonedFiles removes the temporary files of killed processes from dir, as far as possible.
func removeAbandonedFiles(dir string) {
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), partialFilePrefix) || !entry.Type().IsRegular() {
			continue
		}

		// NFS grants an exclusive lock only on a file that is open for writing.
		path := filepath.Join(dir, entry.Name())
		file, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		if err != nil {
			continue
		}
		if tryLock(file) == nil {
			os.Remove(path)
		}
		file.Close()
	}
}
