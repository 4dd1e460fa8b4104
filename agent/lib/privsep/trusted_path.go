package privsep

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// This file checks that a path is safe for root to run or to change. Checking the file itself is not enough: a user who
// can write to /opt/hooks can replace /opt/hooks/lock-account, whoever owns that file.

const rootUID = 0

// maxSymlinks is the kernel's limit on symbolic links in one path (path_resolution(7)).
const maxSymlinks = 40

// ResolveTrusted resolves path. It returns an error if a user other than root and uid could modify the file, or any
// directory or symbolic link that leads to it.
func ResolveTrusted(path string, uid int) (string, error) {
	resolved, err := resolvePath(path, uid)
	if err != nil {
		return "", err
	}

	info, err := os.Lstat(resolved)
	if err != nil {
		return "", err
	}
	return resolved, checkOwner(resolved, info, uid)
}

// resolvePath follows path one element at a time and returns a path without symbolic links. Only root and uid may
// control the directories and links along the path, so that no other user can redirect the result. The last element is
// not checked.
func resolvePath(path string, uid int) (string, error) {
	if !filepath.IsAbs(path) {
		wd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = wd + "/" + path
	}

	resolved := "/"
	unresolved := path
	for links := 0; unresolved != ""; {
		var name string
		name, unresolved, _ = strings.Cut(unresolved, "/")
		if name == "" {
			continue
		}

		// The path resolved so far has no symbolic links, so ".." can be resolved lexically.
		next := filepath.Join(resolved, name)
		info, err := lstatChecked(resolved, next, uid)
		if err != nil {
			return "", err
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			resolved = next
			continue
		}

		links++
		if links > maxSymlinks {
			return "", &fs.PathError{Op: "resolve", Path: path, Err: syscall.ELOOP}
		}
		target, err := os.Readlink(next)
		if err != nil {
			return "", err
		}
		unresolved = target + "/" + unresolved
		if filepath.IsAbs(target) {
			resolved = "/"
		}
	}
	return resolved, nil
}

// lstatChecked returns the file info of path, an entry of dir. It checks the owner of dir, and of path if that is a
// symbolic link.
func lstatChecked(dir, path string, uid int) (fs.FileInfo, error) {
	parent, err := os.Lstat(dir)
	if err != nil {
		return nil, err
	}
	if err := checkOwner(dir, parent, uid); err != nil {
		return nil, err
	}

	info, err := os.Lstat(path)
	if err == nil && info.Mode()&fs.ModeSymlink != 0 {
		err = checkOwner(path, info, uid)
	}
	return info, err
}

// checkOwner returns an error if a user other than root and uid can change the file. It accepts a sticky directory such
// as /tmp, in which users can replace only their own entries.
func checkOwner(path string, info fs.FileInfo, uid int) error {
	stat := info.Sys().(*syscall.Stat_t)
	if stat.Uid != rootUID && int(stat.Uid) != uid {
		return fmt.Errorf("%s is owned by UID %d, which is not trusted; run chown root on it", path, stat.Uid)
	}

	mode := info.Mode()
	isStickyDir := mode.IsDir() && mode&fs.ModeSticky != 0
	if isStickyDir || mode&fs.ModeSymlink != 0 {
		return nil
	}

	othersCanWrite := mode&0o002 != 0
	groupCanWrite := mode&0o020 != 0 && stat.Gid != 0 // root's group is trusted
	if othersCanWrite || groupCanWrite {
		return fmt.Errorf("%s is writable by users other than its owner; run chmod go-w on it", path)
	}
	return nil
}
