package commands

import (
	"bytes"
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// runKeyNew runs `cluster key new` without an agent, and returns the exit code and standard error.
func runKeyNew(t *testing.T, out *os.File, args ...string) (code int, output string) {
	t.Helper()
	var stderr bytes.Buffer
	code = run(t.Context(), append([]string{"mxshieldctl", "--socket", "/nowhere", "cluster", "key", "new"}, args...), out, &stderr)
	return code, stderr.String()
}

func readValidKey(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	k, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(b)))
	if err != nil || len(k) != 32 || bytes.Count(b, []byte("\n")) != 1 {
		t.Errorf("%q: %d bytes, %v", b, len(k), err)
	}
	return string(k)
}

// TestKeyNewCreatesPrivateFile checks that only the owner can read a new key file, and that an existing file is never
// overwritten.
func TestKeyNewCreatesPrivateFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "cluster.key")
	if code, output := runKeyNew(t, os.Stderr, path); code != exitOK {
		t.Fatalf("exit %d: %s", code, output)
	}
	if st, err := os.Stat(path); err != nil || st.Mode() != 0o600 {
		t.Errorf("mode %v, %v", st.Mode(), err)
	}
	first := readValidKey(t, path)
	link := filepath.Join(dir, "link")
	if err := os.Symlink(filepath.Join(dir, "elsewhere"), link); err != nil {
		t.Fatal(err)
	}
	open := filepath.Join(dir, "open")
	if err := os.Mkdir(open, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(open, 0o777); err != nil { // Mkdir's mode is reduced by the umask.
		t.Fatal(err)
	}
	for _, c := range []struct {
		path string
		code int
		want string
	}{
		{path, exitRefused, "already exists"}, {link, exitRefused, "already exists"}, {open + "/k", exitRefused, "is writable by other users"},
		{dir + "/none/k", exitFailed, "mkdir -m 750"}, {path + "/k", exitFailed, "hint: "},
	} {
		if code, output := runKeyNew(t, os.Stderr, c.path); code != c.code || !strings.Contains(output, c.want) || !strings.Contains(output, "hint: ") {
			t.Errorf("%s: exit %d, %s", c.path, code, output)
		}
	}
	if readValidKey(t, path) != first {
		t.Error("the key was overwritten")
	}
	if err := os.Chmod(open, 0o777|os.ModeSticky); err != nil {
		t.Fatal(err)
	}
	if code, output := runKeyNew(t, os.Stderr, open+"/k"); code != exitOK || readValidKey(t, open+"/k") == first {
		t.Errorf("in a sticky world-writable directory: exit %d, %s", code, output)
	}
}

// TestKeyNewRejectsExposedOutputFile checks that a key is written to redirected output only if no other user can have
// the file open.
func TestKeyNewRejectsExposedOutputFile(t *testing.T) {
	for mode, want := range map[os.FileMode]int{0o600: exitOK, 0o400: exitOK, 0o644: exitRefused, 0o620: exitRefused, 0o604: exitRefused} {
		path := filepath.Join(t.TempDir(), "cluster.key")
		f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, mode)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Chmod(mode); err != nil { // OpenFile's mode is reduced by the umask.
			t.Fatal(err)
		}
		code, output := runKeyNew(t, f)
		f.Close()
		switch {
		case code != want:
			t.Errorf("mode %o: exit %d, %s", mode, code, output)
		case code == exitOK:
			readValidKey(t, path)
		default:
			if st, err := os.Stat(path); err != nil || st.Size() > 0 || st.Mode() != mode || !strings.Contains(output, "rm "+path+"; mxshieldctl cluster key new "+path) {
				t.Errorf("mode %o: %v, %v, %s", mode, st, err, output)
			}
		}
	}
	testenv.Require(t, testenv.Root)
	path := filepath.Join(t.TempDir(), "cluster.key")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Chown(65534, 65534); err != nil {
		t.Fatal(err)
	}
	if code, output := runKeyNew(t, f); code != exitRefused || !strings.Contains(output, "is owned by") {
		t.Errorf("another user's file: exit %d, %s", code, output)
	}
}
