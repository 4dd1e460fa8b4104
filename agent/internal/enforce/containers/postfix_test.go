package containers

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReadInRootStaysInsideContainer(t *testing.T) {
	outside := t.TempDir()
	dir := filepath.Join(outside, "root")
	if err := errors.Join(
		os.Mkdir(dir, 0o755),
		os.WriteFile(filepath.Join(outside, "file"), []byte("host"), 0o600),
		os.WriteFile(filepath.Join(dir, "file"), []byte("container"), 0o600),
		os.WriteFile(filepath.Join(dir, "large"), make([]byte, maxFileSize+1), 0o600),
		os.Symlink("/file", filepath.Join(dir, "absolute")),
		os.Symlink("../file", filepath.Join(dir, "relative")),
		os.Symlink(filepath.Join(outside, "file"), filepath.Join(dir, "host-path")),
		unix.Mkfifo(filepath.Join(dir, "fifo"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	open := func(dir string) *os.File {
		f, err := os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		return f
	}
	root := open(dir)
	for _, path := range []string{"/file", "/../file", "/absolute", "/relative"} {
		if got, err := readInRoot(root, path); string(got) != "container" {
			t.Errorf("%s: got %q, %v", path, got, err)
		}
	}
	for path, want := range map[string]error{"/host-path": os.ErrNotExist, "/fifo": errNotRegular, "/": errNotRegular, "/large": errTooLarge} {
		if _, err := readInRoot(root, path); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}
	}
	for path, want := range map[string]error{"/proc/version": errNotRegular, "/dev/null": errNotRegular, "/proc/self/root" + dir + "/file": unix.ELOOP} {
		if _, err := readInRoot(open("/"), path); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}
	}
}
