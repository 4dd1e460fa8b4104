package privsep

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

const somebody = 65534

// ownerOf is -1 for a file that is not there.
func ownerOf(path string) int {
	fi, err := os.Lstat(path)
	if err != nil {
		return -1
	}
	return int(fi.Sys().(*syscall.Stat_t).Uid)
}

// rootFolder is one that only root can change. t.TempDir lies below /tmp.
func rootFolder(t *testing.T) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("skipped: only root gives files away")
	}
	dir, err := os.MkdirTemp("/var/lib", "mxshield-test-")
	if err != nil {
		t.Skip("skipped: ", err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// TestGive: the user gets all that is in his folder, and nothing that he has put links to.
func TestGive(t *testing.T) {
	dir := rootFolder(t)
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
	if err := Give(at("his"), somebody, somebody, nil); err != nil {
		t.Error(err)
	}
	for name, want := range map[string]int{
		"his": somebody, "his/deep": somebody, "his/deep/state": somebody, "his/link": somebody,
		"roots": 0, "roots/shadow": 0, "roots/passwd": 0,
	} {
		if got := ownerOf(at(name)); got != want {
			t.Errorf("%s belongs to %d, not %d", name, got, want)
		}
	}
	if err := Give(at("none"), somebody, somebody, nil); err != nil {
		t.Error("what is not there: ", err)
	}
	// Below his own folder he could have put a link in the way.
	if err := os.Symlink(at("roots"), at("his/deep/way")); err != nil {
		t.Fatal(err)
	}
	if err := Give(at("his/deep/way/shadow"), somebody, somebody, nil); err == nil || ownerOf(at("roots/shadow")) != 0 {
		t.Errorf("it went over a link of the user: %v", err)
	}
}

// TestOnlyOf: others may change neither the file nor a folder above it.
func TestOnlyOf(t *testing.T) {
	dir := rootFolder(t)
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
		{"root's", 0o755, 0o644, 0, 0, ""},
		{"his own", 0o755, 0o644, somebody, somebody, ""},
		{"somebody's", 0o755, 0o644, somebody, 0, "belongs to user 65534"},
		{"open to everybody", 0o755, 0o646, 0, 0, "can write"},
		{"open to the group of root", 0o755, 0o664, 0, 0, ""},
		{"in an open folder", 0o777, 0o644, 0, 0, "can write"},
		{"in a folder like /tmp", os.ModeSticky | 0o777, 0o644, 0, 0, ""},
	} {
		_ = os.Remove(path)
		for _, err := range []error{os.WriteFile(path, nil, 0o600), os.Chmod(path, c.file), os.Chown(path, c.owner, 0), os.Chmod(filepath.Dir(path), c.dir)} {
			if err != nil {
				t.Fatal(err)
			}
		}
		_, err := OnlyOf(path, c.user)
		if (err == nil) != (c.wrong == "") || err != nil && !strings.Contains(err.Error(), c.wrong) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// A link is not followed if another user could have made it, wherever in the chain it is and whatever it points to.
func TestLinksOfOtherUsers(t *testing.T) {
	dir := rootFolder(t)
	at := func(name string) string { return filepath.Join(dir, name) }
	if err := errors.Join(
		os.Mkdir(at("root"), 0o755), os.WriteFile(at("root/program"), nil, 0o755),
		os.Mkdir(at("user"), 0o755), os.Chown(at("user"), somebody, somebody),
		os.Mkdir(at("tmp"), 0o755), os.Chmod(at("tmp"), os.ModeSticky|0o777),
		os.Symlink("../root/program", at("user/link")), os.Symlink("../root", at("user/dir")),
		os.Symlink("../root/program", at("tmp/link")), os.Lchown(at("tmp/link"), somebody, somebody),
		os.Symlink(at("user/link"), at("root/indirect")), os.Symlink("../root/./program", at("root/good")), os.Symlink("loop", at("root/loop")),
	); err != nil {
		t.Fatal(err)
	}
	if got, err := OnlyOf(at("root/good"), 0); err != nil || got != at("root/program") {
		t.Errorf("root's own link: %q, %v", got, err)
	}
	for _, name := range []string{"user/link", "user/dir/program", "tmp/link", "root/indirect", "root/loop"} {
		if got, err := OnlyOf(at(name), 0); err == nil {
			t.Errorf("OnlyOf follows %s to %s", name, got)
		}
		if err := Give(at(name), somebody, somebody, nil); err == nil || ownerOf(at("root/program")) != 0 {
			t.Errorf("Give follows %s", name)
		}
	}
	if err := MkdirAll(at("user/dir/new/pins"), 0o700); err == nil || ownerOf(at("root/new")) != -1 {
		t.Error("MkdirAll follows a link")
	}
	if err := MakeGroupDir(at("user/dir"), somebody, somebody); err == nil || ownerOf(at("root")) != 0 {
		t.Error("MakeGroupDir follows a link")
	}
	if err := errors.Join(MkdirAll(at("root/new/pins"), 0o700), MakeGroupDir(at("user/group"), somebody, somebody)); err != nil {
		t.Error(err)
	}
	if fi, err := os.Stat(at("user/group")); err != nil || fi.Mode() != os.ModeDir|os.ModeSetgid|0o700 || ownerOf(at("user/group")) != somebody {
		t.Errorf("the group directory: %v, %v", fi, err)
	}
}

// The owner of a directory can replace its entries, so a directory with programs in it is not given away.
func TestGiveKeepsSharedDirectory(t *testing.T) {
	dir := rootFolder(t)
	state, programs := filepath.Join(dir, "state.db"), filepath.Join(dir, "sbin")
	if err := errors.Join(os.WriteFile(state, nil, 0o600), os.Mkdir(programs, 0o755)); err != nil {
		t.Fatal(err)
	}
	only := func(name string) bool { return name == "state.db" }
	if err := Give(dir, somebody, somebody, only); err == nil || ownerOf(dir) != 0 || ownerOf(programs) != 0 || ownerOf(state) != somebody {
		t.Errorf("with programs: %v, owners %d, %d, %d", err, ownerOf(dir), ownerOf(programs), ownerOf(state))
	}
	if err := errors.Join(os.Remove(programs), Give(dir, somebody, somebody, only)); err != nil || ownerOf(dir) != somebody {
		t.Errorf("without programs: %v, owner %d", err, ownerOf(dir))
	}
}
