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

// runKeyNew runs `cluster key new` without an agent, with out as standard output. It returns standard error.
func runKeyNew(t *testing.T, out *os.File, args ...string) (code int, output string) {
	t.Helper()
	var stderr bytes.Buffer
	args = append([]string{"mxshieldctl", "--socket", "/nowhere", "cluster", "key", "new"}, args...)
	code = run(t.Context(), args, out, &stderr)
	return code, stderr.String()
}

// readValidKey returns the decoded key in a file, and checks its format.
func readValidKey(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatalf("decoding the key file %q: %v", text, err)
	}
	if len(key) != 32 {
		t.Errorf("the key has %d bytes, want 32", len(key))
	}
	if lines := bytes.Count(text, []byte("\n")); lines != 1 {
		t.Errorf("the key file has %d lines, want 1", lines)
	}
	return string(key)
}

// TestKeyNewCreatesPrivateFile checks that only the owner can read a new key file, and that an existing file is never
// overwritten.
func TestKeyNewCreatesPrivateFile(t *testing.T) {
	t.Run("new file", func(t *testing.T) {
		path := createKeyFile(t, t.TempDir())

		wantMode(t, path, 0o600)
		readValidKey(t, path)
	})

	t.Run("each key is different", func(t *testing.T) {
		first := createKeyFile(t, t.TempDir())
		second := createKeyFile(t, t.TempDir())

		if readValidKey(t, first) == readValidKey(t, second) {
			t.Error("the second key equals the first, want a new key")
		}
	})

	t.Run("existing file", func(t *testing.T) {
		path := createKeyFile(t, t.TempDir())
		key := readValidKey(t, path)

		wantKeyNewFails(t, path, exitRejected, "already exists")

		if readValidKey(t, path) != key {
			t.Error("the key was overwritten, want it unchanged")
		}
	})

	t.Run("dangling symbolic link", func(t *testing.T) {
		dir := t.TempDir()
		link := filepath.Join(dir, "link")
		if err := os.Symlink(filepath.Join(dir, "elsewhere"), link); err != nil {
			t.Fatal(err)
		}

		wantKeyNewFails(t, link, exitRejected, "already exists")
	})

	t.Run("world-writable directory", func(t *testing.T) {
		dir := tempDirWithMode(t, 0o777)

		wantKeyNewFails(t, dir+"/cluster.key", exitRejected, "is writable by other users")
	})

	// The sticky bit keeps other users from replacing the key.
	t.Run("sticky directory", func(t *testing.T) {
		dir := tempDirWithMode(t, 0o777|os.ModeSticky)

		path := createKeyFile(t, dir)

		readValidKey(t, path)
	})

	t.Run("missing directory", func(t *testing.T) {
		wantKeyNewFails(t, t.TempDir()+"/missing/cluster.key", exitFailed, "mkdir -m 750")
	})

	t.Run("file in place of the directory", func(t *testing.T) {
		file := createKeyFile(t, t.TempDir())
		key := readValidKey(t, file)

		wantKeyNewFails(t, file+"/cluster.key", exitFailed, "cannot create the key file")

		if readValidKey(t, file) != key {
			t.Error("the key was overwritten, want it unchanged")
		}
	})
}

// createKeyFile runs `cluster key new` for a file in dir, and returns the path of that file.
func createKeyFile(t *testing.T, dir string) string {
	t.Helper()
	path := filepath.Join(dir, "cluster.key")
	if code, output := runKeyNew(t, os.Stderr, path); code != exitOK {
		t.Fatalf("creating %s: exit %d with %q, want success", path, code, output)
	}
	return path
}

// wantKeyNewFails checks that `cluster key new` fails for path with the given exit code and message, and with a hint.
func wantKeyNewFails(t *testing.T, path string, wantCode int, wantMessage string) {
	t.Helper()
	code, output := runKeyNew(t, os.Stderr, path)
	if code != wantCode {
		t.Errorf("creating %s: exit %d, want %d", path, code, wantCode)
	}
	wantContains(t, "error for "+path, output, wantMessage, "hint: ")
}

func tempDirWithMode(t *testing.T, mode os.FileMode) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(dir, mode); err != nil {
		t.Fatal(err)
	}
	return dir
}

func wantMode(t *testing.T, path string, want os.FileMode) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode() != want {
		t.Errorf("%s has the mode %v, want %v", path, info.Mode(), want)
	}
}

// TestKeyNewRejectsExposedOutputFile checks that a key is written to redirected output only if no other user can have
// the file open.
func TestKeyNewRejectsExposedOutputFile(t *testing.T) {
	for _, mode := range []os.FileMode{0o644, 0o620, 0o604} {
		f := createOutputFile(t, mode)
		path := f.Name()

		code, output := runKeyNew(t, f)

		if code != exitRejected {
			t.Errorf("output file with mode %o: exit %d with %q, want exit %d", mode, code, output, exitRejected)
		}
		wantContains(t, "error", output, "rm "+path+"; mxshieldctl cluster key new "+path)
		wantMode(t, path, mode)
		if text, err := os.ReadFile(path); err != nil || len(text) > 0 {
			t.Errorf("reading the output file with mode %o returned %q, %v; want it empty", mode, text, err)
		}
	}
}

func TestKeyNewWritesToPrivateOutputFile(t *testing.T) {
	for _, mode := range []os.FileMode{0o600, 0o400} {
		f := createOutputFile(t, mode)

		code, output := runKeyNew(t, f)

		if code != exitOK {
			t.Fatalf("output file with mode %o: exit %d with %q, want success", mode, code, output)
		}
		readValidKey(t, f.Name())
	}
}

// A file of another user is exposed whatever its mode.
func TestKeyNewRejectsOutputFileOfAnotherUser(t *testing.T) {
	testenv.Require(t, testenv.Root)
	f := createOutputFile(t, 0o600)
	if err := f.Chown(nobodyID, nobodyID); err != nil {
		t.Fatal(err)
	}

	code, output := runKeyNew(t, f)

	if code != exitRejected {
		t.Errorf("output file of another user: exit %d, want %d", code, exitRejected)
	}
	wantContains(t, "error for another user's file", output, "is owned by")
}

// createOutputFile opens a new file with the given mode, as a shell does for a redirection.
func createOutputFile(t *testing.T, mode os.FileMode) *os.File {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(t.TempDir(), "cluster.key"), os.O_CREATE|os.O_WRONLY, mode)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })

	if err := f.Chmod(mode); err != nil { // OpenFile's mode is reduced by the umask.
		t.Fatal(err)
	}
	return f
}
