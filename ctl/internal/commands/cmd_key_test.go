package commands

import (
	"bytes"
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// key runs `cluster key new` without an agent.
func key(t *testing.T, out *os.File, args ...string) (code int, said string) {
	t.Helper()
	var stderr bytes.Buffer
	code = run(t.Context(), append([]string{"mxshieldctl", "--socket", "/nowhere", "cluster", "key", "new"}, args...), out, &stderr)
	return code, stderr.String()
}

func isKey(t *testing.T, path string) string {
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

// TestKeyFile: the file is made as nobody else's, and one that is there stays as it is.
func TestKeyFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "cluster.key")
	if code, said := key(t, os.Stderr, path); code != exitOK {
		t.Fatalf("exit %d: %s", code, said)
	}
	if st, err := os.Stat(path); err != nil || st.Mode() != 0o600 {
		t.Errorf("mode %v, %v", st.Mode(), err)
	}
	first := isKey(t, path)
	link := filepath.Join(dir, "link")
	if err := os.Symlink(filepath.Join(dir, "elsewhere"), link); err != nil {
		t.Fatal(err)
	}
	open := filepath.Join(dir, "open")
	if err := os.Mkdir(open, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(open, 0o777); err != nil { // past the umask
		t.Fatal(err)
	}
	for _, c := range []struct {
		path string
		code int
		says string
	}{
		{path, exitRefused, "is there already"}, {link, exitRefused, "is there already"}, {open + "/k", exitRefused, "others can write to the folder"},
		{dir + "/none/k", exitFailed, "mkdir -m 750"}, {path + "/k", exitFailed, "hint: "},
	} {
		if code, said := key(t, os.Stderr, c.path); code != c.code || !strings.Contains(said, c.says) || !strings.Contains(said, "hint: ") {
			t.Errorf("%s: exit %d, %s", c.path, code, said)
		}
	}
	if isKey(t, path) != first {
		t.Error("the key was overwritten")
	}
	if err := os.Chmod(open, 0o777|os.ModeSticky); err != nil {
		t.Fatal(err)
	}
	if code, said := key(t, os.Stderr, open+"/k"); code != exitOK || isKey(t, open+"/k") == first {
		t.Errorf("in a folder like /tmp: exit %d, %s", code, said)
	}
}

// TestPrintedKey: a key that the shell puts into a file goes there only if nobody else can have the file open.
func TestPrintedKey(t *testing.T) {
	for mode, want := range map[os.FileMode]int{0o600: exitOK, 0o400: exitOK, 0o644: exitRefused, 0o620: exitRefused, 0o604: exitRefused} {
		path := filepath.Join(t.TempDir(), "cluster.key")
		f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, mode)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Chmod(mode); err != nil { // past the umask
			t.Fatal(err)
		}
		code, said := key(t, f)
		f.Close()
		switch {
		case code != want:
			t.Errorf("mode %o: exit %d, %s", mode, code, said)
		case code == exitOK:
			isKey(t, path)
		default:
			if st, err := os.Stat(path); err != nil || st.Size() > 0 || st.Mode() != mode || !strings.Contains(said, "rm "+path+"; mxshieldctl cluster key new "+path) {
				t.Errorf("mode %o: %v, %v, %s", mode, st, err, said)
			}
		}
	}
	if os.Geteuid() != 0 {
		t.Skip("only root can give a file away")
	}
	path := filepath.Join(t.TempDir(), "cluster.key")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Chown(65534, 65534); err != nil {
		t.Fatal(err)
	}
	if code, said := key(t, f); code != exitRefused || !strings.Contains(said, "belongs to") {
		t.Errorf("another user's file: exit %d, %s", code, said)
	}
}
