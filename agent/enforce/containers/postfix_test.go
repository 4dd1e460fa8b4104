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
	err := errors.Join(
		os.Mkdir(dir, 0o755),
		os.WriteFile(filepath.Join(outside, "file"), []byte("host"), 0o600),
		os.WriteFile(filepath.Join(dir, "file"), []byte("container"), 0o600),
		os.WriteFile(filepath.Join(dir, "large"), make([]byte, maxFileSize+1), 0o600),
		os.Symlink("/file", filepath.Join(dir, "absolute")),
		os.Symlink("../file", filepath.Join(dir, "relative")),
		os.Symlink(filepath.Join(outside, "file"), filepath.Join(dir, "host-path")),
		unix.Mkfifo(filepath.Join(dir, "fifo"), 0o600),
	)
	if err != nil {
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
		got, err := readInRoot(root, path)
		if err != nil {
			t.Errorf("readInRoot(%q): %v", path, err)
		} else if string(got) != "container" {
			t.Errorf("readInRoot(%q) = %q, want %q", path, got, "container")
		}
	}

	hostRoot := open("/")
	for _, tt := range []struct {
		root *os.File
		path string
		want error
	}{
		{root, "/host-path", os.ErrNotExist},
		{root, "/fifo", errNotRegular},
		{root, "/", errNotRegular},
		{root, "/large", errTooLarge},
		{hostRoot, "/proc/version", errNotRegular},
		{hostRoot, "/dev/null", errNotRegular},
		{hostRoot, "/proc/self/root" + dir + "/file", unix.ELOOP},
	} {
		if _, err := readInRoot(tt.root, tt.path); !errors.Is(err, tt.want) {
			t.Errorf("readInRoot(%s, %q) returned the error %v, want %v", tt.root.Name(), tt.path, err, tt.want)
		}
	}
}
