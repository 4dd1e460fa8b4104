package privsep

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const (
	rootID         = 0
	unprivilegedID = 65534
)

// ownerOf returns the UID of a file's owner, or -1 if the file does not exist.
func ownerOf(path string) int {
	fi, err := os.Lstat(path)
	if err != nil {
		return -1
	}
	return int(fi.Sys().(*syscall.Stat_t).Uid)
}

func checkOwnerIs(t *testing.T, path string, want int) {
	t.Helper()
	if got := ownerOf(path); got != want {
		t.Errorf("the owner of %s is %d, want %d", path, got, want)
	}
}

// rootOnlyDir returns a directory that only root can modify. t.TempDir is unsuitable because it is under /tmp.
func rootOnlyDir(t *testing.T) string {
	t.Helper()
	testenv.Require(t, testenv.Root)
	dir, err := os.MkdirTemp("/var/lib", "mxshield-test-")
	testenv.Require(t, testenv.Feature("a writable /var/lib", err))
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// The user gets everything in the directory, but not the targets of symbolic or hard links in it.
func TestChownTreeSkipsLinkTargets(t *testing.T) {
	dir := rootOnlyDir(t)
	at := func(name string) string { return filepath.Join(dir, name) }
	must(t,
		os.MkdirAll(at("user/deep"), 0o700),
		os.WriteFile(at("user/deep/state"), nil, 0o600),
		os.MkdirAll(at("root"), 0o700),
		os.WriteFile(at("root/shadow"), nil, 0o600),
		os.WriteFile(at("root/passwd"), nil, 0o600),
		os.Symlink(at("root"), at("user/link")),
		os.Link(at("root/passwd"), at("user/second-name")),
	)

	if err := ChownTree(at("user"), unprivilegedID, unprivilegedID, nil); err != nil {
		t.Errorf("ChownTree: %v", err)
	}
	for _, name := range []string{"user", "user/deep", "user/deep/state", "user/link"} {
		checkOwnerIs(t, at(name), unprivilegedID)
	}
	for _, name := range []string{"root", "root/shadow", "root/passwd"} {
		checkOwnerIs(t, at(name), rootID)
	}

	if err := ChownTree(at("none"), unprivilegedID, unprivilegedID, nil); err != nil {
		t.Errorf("ChownTree of a missing path = %v, want nil", err)
	}

	// The user could have planted a symbolic link inside the user's own directory.
	must(t, os.Symlink(at("root"), at("user/deep/way")))
	if err := ChownTree(at("user/deep/way/shadow"), unprivilegedID, unprivilegedID, nil); err == nil {
		t.Error("ChownTree through the user's symbolic link succeeded, want an error")
	}
	checkOwnerIs(t, at("root/shadow"), rootID)
}

// Other users must not be able to modify the file or any directory above it.
func TestResolveTrustedChecksOwnerAndMode(t *testing.T) {
	dir := rootOnlyDir(t)
	path := filepath.Join(dir, "a/file")
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))

	for _, tt := range []struct {
		name               string
		dir, file          os.FileMode
		owner, trustedUser int
		wantErr            string
	}{
		{"owned by root", 0o755, 0o644, rootID, rootID, ""},
		{"owned by the trusted user", 0o755, 0o644, unprivilegedID, unprivilegedID, ""},
		{"owned by another user", 0o755, 0o644, unprivilegedID, rootID, "owned by UID 65534"},
		{"world-writable", 0o755, 0o646, rootID, rootID, "is writable by"},
		{"writable by group root", 0o755, 0o664, rootID, rootID, ""},
		{"in a world-writable directory", 0o777, 0o644, rootID, rootID, "is writable by"},
		{"in a directory like /tmp", os.ModeSticky | 0o777, 0o644, rootID, rootID, ""},
	} {
		_ = os.Remove(path)
		must(t,
			os.WriteFile(path, nil, 0o600),
			os.Chmod(path, tt.file),
			os.Chown(path, tt.owner, rootID),
			os.Chmod(filepath.Dir(path), tt.dir),
		)

		_, err := ResolveTrusted(path, tt.trustedUser)
		if !matchesError(errorText(err), tt.wantErr) {
			t.Errorf("ResolveTrusted of a file %s returned error %v, want %q", tt.name, err, tt.wantErr)
		}
	}
}

// A symbolic link that another user could have created is not followed, regardless of its position in the chain and its
// target.
func TestSymlinksOfOtherUsersAreNotFollowed(t *testing.T) {
	dir := rootOnlyDir(t)
	at := func(name string) string { return filepath.Join(dir, name) }
	must(t,
		os.Mkdir(at("root"), 0o755),
		os.WriteFile(at("root/program"), nil, 0o755),
		os.Symlink("../root/./program", at("root/good")),
		os.Symlink(at("user/link"), at("root/indirect")),
		os.Symlink("loop", at("root/loop")),

		os.Mkdir(at("user"), 0o755),
		os.Chown(at("user"), unprivilegedID, unprivilegedID),
		os.Symlink("../root/program", at("user/link")),
		os.Symlink("../root", at("user/dir")),

		os.Mkdir(at("tmp"), 0o755),
		os.Chmod(at("tmp"), os.ModeSticky|0o777),
		os.Symlink("../root/program", at("tmp/link")),
		os.Lchown(at("tmp/link"), unprivilegedID, unprivilegedID),
	)

	if got, err := ResolveTrusted(at("root/good"), rootID); err != nil || got != at("root/program") {
		t.Errorf("ResolveTrusted of root's own link = %q, %v; want %q", got, err, at("root/program"))
	}
	for _, name := range []string{"user/link", "user/dir/program", "tmp/link", "root/indirect", "root/loop"} {
		if got, err := ResolveTrusted(at(name), rootID); err == nil {
			t.Errorf("ResolveTrusted(%s) = %s, want an error", name, got)
		}
		if err := ChownTree(at(name), unprivilegedID, unprivilegedID, nil); err == nil {
			t.Errorf("ChownTree(%s) succeeded, want an error", name)
		}
		checkOwnerIs(t, at("root/program"), rootID)
	}

	// No directory is created or changed through the user's link.
	if err := MkdirAll(at("user/dir/new/pins"), 0o700); err == nil {
		t.Error("MkdirAll through a link succeeded, want an error")
	}
	if _, err := os.Lstat(at("root/new")); err == nil {
		t.Error("MkdirAll created a directory through a link")
	}
	if err := MakeGroupDir(at("user/dir"), unprivilegedID, unprivilegedID); err == nil {
		t.Error("MakeGroupDir of a link succeeded, want an error")
	}
	checkOwnerIs(t, at("root"), rootID)

	// Without a link, both functions succeed.
	if err := MkdirAll(at("root/new/pins"), 0o700); err != nil {
		t.Errorf("MkdirAll: %v", err)
	}
	if err := MakeGroupDir(at("user/group"), unprivilegedID, unprivilegedID); err != nil {
		t.Fatalf("MakeGroupDir: %v", err)
	}
	info, err := os.Stat(at("user/group"))
	must(t, err)
	if want := os.ModeDir | os.ModeSetgid | 0o700; info.Mode() != want {
		t.Errorf("the group directory has mode %v, want %v", info.Mode(), want)
	}
	checkOwnerIs(t, at("user/group"), unprivilegedID)
}

// The owner of a directory can replace its entries, so a directory that contains programs keeps its owner.
func TestChownTreeKeepsOwnerOfSharedDirectory(t *testing.T) {
	dir := rootOnlyDir(t)
	state := filepath.Join(dir, "state.db")
	programs := filepath.Join(dir, "sbin")
	must(t, os.WriteFile(state, nil, 0o600), os.Mkdir(programs, 0o755))
	isStateFile := func(name string) bool { return name == "state.db" }

	if err := ChownTree(dir, unprivilegedID, unprivilegedID, isStateFile); err == nil {
		t.Error("ChownTree of a directory with programs succeeded, want an error")
	}
	checkOwnerIs(t, dir, rootID)
	checkOwnerIs(t, programs, rootID)
	checkOwnerIs(t, state, unprivilegedID)

	must(t, os.Remove(programs))
	if err := ChownTree(dir, unprivilegedID, unprivilegedID, isStateFile); err != nil {
		t.Errorf("ChownTree of a directory without programs: %v", err)
	}
	checkOwnerIs(t, dir, unprivilegedID)
}

// A directory that cannot be listed may contain the files of other programs, so it keeps its owner.
func TestFailedListingVetoesChangeOfOwner(t *testing.T) {
	path := t.TempDir()
	dir, err := os.Open(path)
	must(t, err)
	defer dir.Close()
	must(t, os.Remove(path)) // a removed directory can still be opened through its descriptor, but not listed

	veto, err := chownEntries(int(dir.Fd()), path, unprivilegedID, unprivilegedID, nil)
	if veto == nil || err == nil {
		t.Errorf("chownEntries of a removed directory = %v, %v, want a veto and an error", veto, err)
	}
}
