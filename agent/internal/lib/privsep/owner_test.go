package privsep

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const unprivilegedID = 65534

// ownerOf returns the UID of a file's owner, or -1 if the file does not exist.
func ownerOf(path string) int {
	fi, err := os.Lstat(path)
	if err != nil {
		return -1
	}
	return int(fi.Sys().(*syscall.Stat_t).Uid)
}

// rootOnlyDir returns a directory that only root can modify. t.TempDir is unsuitable because it is under /tmp.
func rootOnlyDir(t *testing.T) string {
	t.Helper()
	testenv.Require(t, testenv.Root)
	dir, err := os.MkdirTemp("/var/lib", "mxshield-test-")
	if err != nil {
		t.Skip("skipped: ", err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// The user gets everything in the directory, but not the targets of symbolic or hard links in it.
func TestChownTreeSkipsLinkTargets(t *testing.T) {
	dir := rootOnlyDir(t)
	at := func(name string) string { return filepath.Join(dir, name) }
	for _, err := range []error{
		os.MkdirAll(at("his/deep"), 0o700), os.MkdirAll(at("roots"), 0o700),
		os.WriteFile(at("his/deep/state"), nil, 0o600), os.WriteFile(at("roots/shadow"), nil, 0o600), os.WriteFile(at("roots/passwd"), nil, 0o600),
		os.Symlink(at("roots"), at("his/link")), os.Link(at("roots/passwd"), at("his/second-name")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := ChownTree(at("his"), unprivilegedID, unprivilegedID, nil); err != nil {
		t.Error(err)
	}
	for name, want := range map[string]int{
		"his": unprivilegedID, "his/deep": unprivilegedID, "his/deep/state": unprivilegedID, "his/link": unprivilegedID,
		"roots": 0, "roots/shadow": 0, "roots/passwd": 0,
	} {
		if got := ownerOf(at(name)); got != want {
			t.Errorf("%s belongs to %d, want %d", name, got, want)
		}
	}
	if err := ChownTree(at("none"), unprivilegedID, unprivilegedID, nil); err != nil {
		t.Error("missing path: ", err)
	}
	// The user could have planted a symbolic link inside the user's own directory.
	if err := os.Symlink(at("roots"), at("his/deep/way")); err != nil {
		t.Fatal(err)
	}
	if err := ChownTree(at("his/deep/way/shadow"), unprivilegedID, unprivilegedID, nil); err == nil || ownerOf(at("roots/shadow")) != 0 {
		t.Errorf("a symbolic link controlled by the user was followed: %v", err)
	}
}

// Other users must not be able to modify the file or any directory above it.
func TestResolveTrustedChecksOwnerAndMode(t *testing.T) {
	dir := rootOnlyDir(t)
	path := filepath.Join(dir, "a/file")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name        string
		dir, file   os.FileMode
		owner, user int
		wrong       string
	}{
		{"owned by root", 0o755, 0o644, 0, 0, ""},
		{"owned by the trusted user", 0o755, 0o644, unprivilegedID, unprivilegedID, ""},
		{"owned by another user", 0o755, 0o644, unprivilegedID, 0, "owned by UID 65534"},
		{"world-writable", 0o755, 0o646, 0, 0, "is writable by"},
		{"writable by group root", 0o755, 0o664, 0, 0, ""},
		{"in a world-writable directory", 0o777, 0o644, 0, 0, "is writable by"},
		{"in a directory like /tmp", os.ModeSticky | 0o777, 0o644, 0, 0, ""},
	} {
		_ = os.Remove(path)
		for _, err := range []error{os.WriteFile(path, nil, 0o600), os.Chmod(path, c.file), os.Chown(path, c.owner, 0), os.Chmod(filepath.Dir(path), c.dir)} {
			if err != nil {
				t.Fatal(err)
			}
		}
		_, err := ResolveTrusted(path, c.user)
		if (err == nil) != (c.wrong == "") || err != nil && !strings.Contains(err.Error(), c.wrong) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// A symbolic link that another user could have created is not followed, regardless of its position in the chain and its
// target.
func TestSymlinksOfOtherUsersAreNotFollowed(t *testing.T) {
	dir := rootOnlyDir(t)
	at := func(name string) string { return filepath.Join(dir, name) }
	if err := errors.Join(
		os.Mkdir(at("root"), 0o755), os.WriteFile(at("root/program"), nil, 0o755),
		os.Mkdir(at("user"), 0o755), os.Chown(at("user"), unprivilegedID, unprivilegedID),
		os.Mkdir(at("tmp"), 0o755), os.Chmod(at("tmp"), os.ModeSticky|0o777),
		os.Symlink("../root/program", at("user/link")), os.Symlink("../root", at("user/dir")),
		os.Symlink("../root/program", at("tmp/link")), os.Lchown(at("tmp/link"), unprivilegedID, unprivilegedID),
		os.Symlink(at("user/link"), at("root/indirect")), os.Symlink("../root/./program", at("root/good")), os.Symlink("loop", at("root/loop")),
	); err != nil {
		t.Fatal(err)
	}
	if got, err := ResolveTrusted(at("root/good"), 0); err != nil || got != at("root/program") {
		t.Errorf("root's own link: %q, %v", got, err)
	}
	for _, name := range []string{"user/link", "user/dir/program", "tmp/link", "root/indirect", "root/loop"} {
		if got, err := ResolveTrusted(at(name), 0); err == nil {
			t.Errorf("ResolveTrusted follows %s to %s", name, got)
		}
		if err := ChownTree(at(name), unprivilegedID, unprivilegedID, nil); err == nil || ownerOf(at("root/program")) != 0 {
			t.Errorf("ChownTree follows %s", name)
		}
	}
	if err := MkdirAll(at("user/dir/new/pins"), 0o700); err == nil || ownerOf(at("root/new")) != -1 {
		t.Error("MkdirAll follows a link")
	}
	if err := MakeGroupDir(at("user/dir"), unprivilegedID, unprivilegedID); err == nil || ownerOf(at("root")) != 0 {
		t.Error("MakeGroupDir follows a link")
	}
	if err := errors.Join(MkdirAll(at("root/new/pins"), 0o700), MakeGroupDir(at("user/group"), unprivilegedID, unprivilegedID)); err != nil {
		t.Error(err)
	}
	if fi, err := os.Stat(at("user/group")); err != nil || fi.Mode() != os.ModeDir|os.ModeSetgid|0o700 || ownerOf(at("user/group")) != unprivilegedID {
		t.Errorf("the group directory: %v, %v", fi, err)
	}
}

// The owner of a directory can replace its entries, so a directory that contains programs keeps its owner.
func TestChownTreeKeepsOwnerOfSharedDirectory(t *testing.T) {
	dir := rootOnlyDir(t)
	state := filepath.Join(dir, "state.db")
	programs := filepath.Join(dir, "sbin")
	if err := errors.Join(os.WriteFile(state, nil, 0o600), os.Mkdir(programs, 0o755)); err != nil {
		t.Fatal(err)
	}
	only := func(name string) bool { return name == "state.db" }
	if err := ChownTree(dir, unprivilegedID, unprivilegedID, only); err == nil || ownerOf(dir) != 0 || ownerOf(programs) != 0 || ownerOf(state) != unprivilegedID {
		t.Errorf("with programs: %v, owners %d, %d, %d", err, ownerOf(dir), ownerOf(programs), ownerOf(state))
	}
	if err := errors.Join(os.Remove(programs), ChownTree(dir, unprivilegedID, unprivilegedID, only)); err != nil || ownerOf(dir) != unprivilegedID {
		t.Errorf("without programs: %v, owner %d", err, ownerOf(dir))
	}
}
