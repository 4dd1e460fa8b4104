package privsep

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// This file implements the file operations that root performs on behalf of the agent's user. None of them follows a
// path that another user controls.

// ChownTree changes the owner of a file, or of a directory and all of its contents. A missing file is not an error. The
// agent's user may modify the contents concurrently, so ChownTree follows no symbolic link below path. It also skips
// files with several hard links, which may belong to another user.
//
// If isSelected is not nil, it selects by name which direct entries of the directory are changed. If any entry is not
// selected, the directory keeps its owner and ChownTree returns an error, because the owner of a directory can replace
// every entry.
func ChownTree(path string, uid, gid int, isSelected func(name string) bool) error {
	resolved, err := resolvePath(path, rootUID)
	if err == nil {
		err = chownAt(unix.AT_FDCWD, resolved, uid, gid, isSelected)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// chownAt implements ChownTree for the entry name of the open directory parent.
func chownAt(parent int, name string, uid, gid int, isSelected func(string) bool) error {
	// Work on a descriptor, so that the entry cannot be exchanged between the check and the change.
	fd, err := unix.Openat(parent, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return chownError(name, err)
	}
	defer unix.Close(fd)

	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return chownError(name, err)
	}

	isDir := stat.Mode&unix.S_IFMT == unix.S_IFDIR
	if !isDir && stat.Nlink > 1 {
		return nil
	}

	// Change the contents first. Their errors are reported, but do not keep the directory from being changed.
	var veto, contentsErr error
	if isDir {
		veto, contentsErr = chownEntries(fd, name, uid, gid, isSelected)
	}

	// Change the file or directory itself.
	if int(stat.Uid) == uid {
		return contentsErr
	}
	if veto != nil {
		return errors.Join(contentsErr, veto)
	}
	if err := unix.Fchownat(fd, "", uid, gid, unix.AT_EMPTY_PATH); err != nil {
		return errors.Join(contentsErr, chownError(name, err))
	}
	return contentsErr
}

// chownEntries changes the owner of the selected entries of a directory. It continues after an error, and returns all
// errors in err. If the directory may also have other entries, it must keep its own owner, and veto says why.
func chownEntries(dir int, name string, uid, gid int, isSelected func(string) bool) (veto, err error) {
	fd, err := unix.Openat(dir, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return sharedDirError(name, "unreadable entries"), chownError(name, err)
	}
	file := os.NewFile(uintptr(fd), name)
	defer file.Close()

	entries, listErr := file.Readdirnames(-1)
	if listErr != nil {
		return sharedDirError(name, "unreadable entries"), listErr
	}
	slices.Sort(entries)

	var errs []error
	for _, entry := range entries {
		if isSelected != nil && !isSelected(entry) {
			if veto == nil && entry != "lost+found" { // a dedicated file system has this entry too
				veto = sharedDirError(name, entry)
			}
			continue
		}

		err := chownAt(fd, entry, uid, gid, nil)
		if !errors.Is(err, fs.ErrNotExist) { // the agent may have removed the entry meanwhile
			errs = append(errs, err)
		}
	}
	return veto, errors.Join(errs...)
}

func chownError(name string, err error) error {
	return &os.PathError{Op: "chown", Path: name, Err: err}
}

func sharedDirError(dir, otherContents string) error {
	return fmt.Errorf("cannot change the owner of %s because it also contains %s; "+
		"use a dedicated directory for the agent", dir, otherContents)
}

// MkdirAll creates a directory with mode perm, and its missing parents with mode 0755.
func MkdirAll(path string, perm fs.FileMode) error {
	_, err := mkdirAll(path, perm)
	return err
}

// mkdirAll implements MkdirAll, and returns the path without symbolic links.
func mkdirAll(path string, perm fs.FileMode) (resolved string, err error) {
	resolved, err = resolvePath(path, rootUID)
	if !errors.Is(err, fs.ErrNotExist) {
		return resolved, err
	}

	parent, err := mkdirAll(filepath.Dir(path), 0o755)
	if err != nil {
		return "", err
	}
	parent, err = ResolveTrusted(parent, rootUID)
	if err != nil {
		return "", err
	}

	resolved = filepath.Join(parent, filepath.Base(path))
	return resolved, os.Mkdir(resolved, perm)
}

// MakeGroupDir creates or updates a set-group-ID directory owned by uid and gid. It is safe even if the parent
// directory belongs to that user.
func MakeGroupDir(path string, uid, gid int) error {
	dir, err := resolvePath(filepath.Dir(path), rootUID)
	if err != nil {
		return err
	}

	const flags = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
	fail := func(err error) error { return &os.PathError{Op: "create group directory", Path: path, Err: err} }
	parent, err := unix.Open(dir, flags, 0)
	if err != nil {
		return fail(err)
	}
	defer unix.Close(parent)

	// The directory may already exist. O_NOFOLLOW rejects a symbolic link in its place.
	err = unix.Mkdirat(parent, filepath.Base(path), 0o700)
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return fail(err)
	}
	fd, err := unix.Openat(parent, filepath.Base(path), flags, 0)
	if err != nil {
		return fail(err)
	}
	defer unix.Close(fd)

	chownErr := unix.Fchown(fd, uid, gid)
	chmodErr := unix.Fchmod(fd, 0o700|unix.S_ISGID)
	if err := errors.Join(chownErr, chmodErr); err != nil {
		return fail(err)
	}
	return nil
}
