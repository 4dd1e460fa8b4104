package store

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// permissionsLost is the message for an error from copyPermissions. The packaged agent can keep only a group of which
// it is a member.
const permissionsLost = "the new state file has mode 0600, because its owner, group or mode could not be kept; " +
	"to keep the group, add it to SupplementaryGroups= in the systemd unit, restart the agent, " +
	"and set the file's group and mode again"

// copyPermissions gives dst the owner, group and mode of the file at path. dst must have been created with mode 0600.
// It keeps that mode after an error, because the original mode would grant access to a different group.
func copyPermissions(dst *os.File, path string) error {
	var want, got unix.Stat_t
	if err := errors.Join(unix.Stat(path, &want), unix.Fstat(int(dst.Fd()), &got)); err != nil {
		return err
	}

	if got.Uid != want.Uid || got.Gid != want.Gid { // a sandbox may prohibit chown(2)
		if err := dst.Chown(int(want.Uid), int(want.Gid)); err != nil {
			return err
		}
	}
	if err := copyACL(int(dst.Fd()), path); err != nil {
		return err
	}
	return dst.Chmod(os.FileMode(want.Mode).Perm())
}

// aclAttribute is the extended attribute that holds the access control list of a file.
const aclAttribute = "system.posix_acl_access"

// copyACL gives the open file fd the access control list of the file at path. If a file has such a list, the group bits
// of its mode apply to the entries of the list, so the same mode with another list may grant more; see acl(5).
func copyACL(fd int, path string) error {
	const maxAttributeSize = 64 << 10
	acl := make([]byte, maxAttributeSize)

	n, err := unix.Getxattr(path, aclAttribute, acl)
	if err == nil {
		return unix.Fsetxattr(fd, aclAttribute, acl[:n], 0)
	}

	if err == unix.ENODATA { // the new file may have inherited a list from its directory
		err = unix.Fremovexattr(fd, aclAttribute)
	}
	if err == unix.ENODATA || err == unix.ENOTSUP {
		return nil
	}
	return err
}
