package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const otherUID, otherGID = 65534, 4

// copyOperations has the operations that replace the closed state file at path. Each returns its messages.
var copyOperations = map[string]func(t *testing.T, path string) (messages string, err error){
	"purge": func(t *testing.T, path string) (string, error) {
		s, _, err := Open(path, t0)
		if err != nil {
			return "", err
		}
		defer s.Close()

		var log strings.Builder
		s.log = slog.New(slog.NewTextHandler(&log, nil))
		err = errors.Join(s.Purge(t.Context(), t0), s.Commit(new(Batch))) // Commit fails if the path is another file
		return log.String(), err
	},
	"repair": func(_ *testing.T, path string) (string, error) {
		return damageAndOpen(path, int64(3*os.Getpagesize()))
	},
	"repair without records": func(_ *testing.T, path string) (string, error) { return damageAndOpen(path, 10) },
}

func damageAndOpen(path string, size int64) (lossSummary string, err error) {
	if err := os.Truncate(path, size); err != nil {
		return "", err
	}
	s, _, err := Open(path, t0)
	if err != nil {
		return "", err
	}
	return s.lossSummary, s.Close()
}

func mustSucceed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// makeClosedFile creates a state file with one entry in a directory that every user can reach.
func makeClosedFile(t *testing.T) (path string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "store")
	mustSucceed(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })

	path = filepath.Join(dir, "state.db")
	s := mustOpen(t, path)
	commitEntries(t, s, testEntry(1))
	mustSucceed(t, s.Close())
	return path
}

// openOriginal keeps the file open, so that a new file cannot get its inode number.
func openOriginal(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.Open(path)
	mustSucceed(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func wantPermissions(t *testing.T, path string, uid, gid int, mode uint32) {
	t.Helper()
	var got unix.Stat_t
	mustSucceed(t, unix.Stat(path, &got))
	if int(got.Uid) != uid || int(got.Gid) != gid || got.Mode&0o777 != mode {
		t.Errorf("%s has %d:%d %#o, want %d:%d %#o", path, got.Uid, got.Gid, got.Mode&0o777, uid, gid, mode)
	}
}

// asOtherUser runs f in a thread that has only the file system privileges of otherUID.
func asOtherUser(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		_ = unix.Setgroups(nil)
		_ = unix.Setfsuid(otherUID)
		f()
	}()
	<-done
}

func TestCopyKeepsOwnerGroupAndMode(t *testing.T) {
	testenv.Require(t, testenv.Root)
	for name, replace := range copyOperations {
		t.Run(name, func(t *testing.T) {
			path := makeClosedFile(t)
			mustSucceed(t, os.Chown(path, otherUID, otherGID), os.Chmod(path, 0o640))

			messages, err := replace(t, path)

			mustSucceed(t, err)
			wantPermissions(t, path, otherUID, otherGID, 0o640)
			if strings.Contains(messages, permissionsLost) {
				t.Errorf("messages = %q, want none about the mode", messages)
			}
		})
	}
}

func TestCopyIsPrivateIfGroupCannotBeKept(t *testing.T) {
	testenv.Require(t, testenv.Root)
	for name, replace := range copyOperations {
		t.Run(name, func(t *testing.T) {
			path := makeClosedFile(t)
			mustSucceed(t, os.Chown(filepath.Dir(path), otherUID, -1))
			mustSucceed(t, os.Chown(path, otherUID, otherGID), os.Chmod(path, 0o640))

			var messages string
			var err error
			asOtherUser(func() { messages, err = replace(t, path) })

			mustSucceed(t, err)
			wantPermissions(t, path, otherUID, os.Getegid(), 0o600)
			if !strings.Contains(messages, permissionsLost) {
				t.Errorf("messages = %q, want %q", messages, permissionsLost)
			}
		})
	}
}

func TestCopyReplacesTargetOfLinks(t *testing.T) {
	for name, replace := range copyOperations {
		t.Run(name, func(t *testing.T) {
			// An absolute link leads to a relative one.
			target := makeClosedFile(t)
			relative := filepath.Join(filepath.Dir(target), "link")
			path := filepath.Join(t.TempDir(), "state.db")
			mustSucceed(t, os.Symlink("state.db", relative), os.Symlink(relative, path), os.Chmod(target, 0o640))
			original := openOriginal(t, target)

			_, err := replace(t, path)

			mustSucceed(t, err)
			if checkSameFile(original, target) == nil {
				t.Error("the target is the old file, want a copy")
			}
			if err := checkSameFile(openOriginal(t, target), path); err != nil {
				t.Errorf("the links do not lead to the target: %v", err)
			}
			if names := fileNames(t, filepath.Dir(path)); len(names) != 1 {
				t.Errorf("the link's directory has %q, want only the link", names)
			}
			wantPermissions(t, target, os.Geteuid(), os.Getegid(), 0o640)
		})
	}
}

func TestEraseFailsIfTargetCannotBeReplaced(t *testing.T) {
	testenv.Require(t, testenv.Root)
	target := makeClosedFile(t)
	path := makeClosedFile(t)
	mustSucceed(t, os.Remove(path), os.Symlink(target, path), os.Chown(filepath.Dir(path), otherUID, -1))
	mustSucceed(t, os.Chmod(filepath.Dir(target), 0o755))
	s := mustOpen(t, path)
	original := openOriginal(t, target)

	var err error
	asOtherUser(func() { err = s.Erase(t.Context(), strings.ToUpper) })

	if !errors.Is(err, unix.EACCES) {
		t.Errorf("Erase = %v, want %v", err, unix.EACCES)
	}
	if err := checkSameFile(original, path); err != nil {
		t.Errorf("the link does not lead to the old file: %v", err)
	}
	commitEntries(t, s, testEntry(2))
	wantEntryCount(t, "after the failed Erase", s, 2)
}

// readerACL returns an access control list that lets the group otherGID read, but not the file's own group.
func readerACL() []byte {
	const version, noID = 2, 1<<32 - 1
	const owner, owningGroup, namedGroup, mask, others = 0x01, 0x04, 0x08, 0x10, 0x20
	entries := []struct {
		Tag, Permissions uint16
		ID               uint32
	}{{owner, 6, noID}, {owningGroup, 0, noID}, {namedGroup, 4, otherGID}, {mask, 4, noID}, {others, 0, noID}}

	acl, _ := binary.Append(binary.LittleEndian.AppendUint32(nil, version), binary.LittleEndian, entries)
	return acl
}

func TestCopyKeepsACL(t *testing.T) {
	for name, want := range map[string][]byte{"list of the file": readerACL(), "default list of the directory": nil} {
		t.Run(name, func(t *testing.T) {
			path := makeClosedFile(t)
			mustSucceed(t, os.Chmod(path, 0o640))
			holder, attribute := path, aclAttribute
			if want == nil {
				holder, attribute = filepath.Dir(path), "system.posix_acl_default"
			}
			err := unix.Setxattr(holder, attribute, readerACL(), 0)
			testenv.Require(t, testenv.Feature("access control lists", err))

			mustSucceed(t, mustOpen(t, path).Purge(t.Context(), t0))

			got := make([]byte, 100)
			n, _ := unix.Getxattr(path, aclAttribute, got)
			if got = got[:max(n, 0)]; !bytes.Equal(got, want) {
				t.Errorf("access control list = %x, want %x", got, want)
			}
			wantPermissions(t, path, os.Geteuid(), os.Getegid(), 0o640)
		})
	}
}

func TestShrinkDoesNotBeginWithoutRoom(t *testing.T) {
	path, size, _ := makeMostlyFreeFile(t)
	s := mustOpen(t, path)
	available := uint64(copyMargin)
	t.Cleanup(func() { statfs = unix.Statfs })
	statfs = func(_ string, fs *unix.Statfs_t) error {
		*fs = unix.Statfs_t{Bsize: 1, Blocks: 1 << 30, Bavail: available}
		return nil
	}

	failOpenAfter(t, 0, errors.New("the copy has begun"))
	if err := s.Shrink(t.Context()); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("Shrink = %v, want %v", err, unix.ENOSPC)
	}

	// The free pages of the old file need no room.
	openFile = os.OpenFile
	available += uint64(size / 2)
	mustSucceed(t, s.Shrink(t.Context()))
	if s.Size() >= size {
		t.Errorf("after Shrink, the file has %d bytes, want fewer than %d", s.Size(), size)
	}
}
