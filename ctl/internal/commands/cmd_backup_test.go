package commands

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

// fakeArchive returns what the fake agents send as a backup.
func fakeArchive() []byte {
	var archive bytes.Buffer
	compressor := gzip.NewWriter(&archive)
	_, _ = io.WriteString(compressor, "state") // a Buffer accepts all writes
	compressor.Close()
	return archive.Bytes()
}

func (fa *fakeAgent) Backup(_ context.Context, out io.Writer) error {
	_, err := out.Write(fakeArchive())
	return err
}

// wantFiles checks the names and the contents of all files in dir.
func wantFiles(t *testing.T, when, dir string, want map[string]string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}

	got := map[string]string{}
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			t.Fatal(err)
		}
		got[entry.Name()] = string(content)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s: files mismatch (-want +got):\n%s", when, diff)
	}
}

// writePreviousBackup creates the file "backup" with the content "previous" in a new directory.
func writePreviousBackup(t *testing.T) (dir, path string) {
	t.Helper()
	dir = t.TempDir()
	path = filepath.Join(dir, "backup")
	if err := os.WriteFile(path, []byte("previous"), 0o644); err != nil {
		t.Fatal(err)
	}
	return dir, path
}

// disableUnnamedFiles simulates a file system without O_TMPFILE.
func disableUnnamedFiles(t *testing.T) {
	original := createUnnamedFile
	t.Cleanup(func() { createUnnamedFile = original })
	createUnnamedFile = func(string) (*os.File, error) { return nil, unix.EOPNOTSUPP }
}

func TestOnlyCompleteArchiveReplacesBackup(t *testing.T) {
	t.Run("unnamed file", testOnlyCompleteArchiveReplacesBackup)
	t.Run("named file", func(t *testing.T) {
		disableUnnamedFiles(t)
		testOnlyCompleteArchiveReplacesBackup(t)
	})
}

func testOnlyCompleteArchiveReplacesBackup(t *testing.T) {
	dir, path := writePreviousBackup(t)
	archive := fakeArchive()
	wrongChecksum := bytes.Clone(archive)
	wrongChecksum[len(archive)-5]++

	for name, body := range map[string]io.Reader{
		"empty":          strings.NewReader(""),
		"truncated":      bytes.NewReader(archive[:len(archive)-1]),
		"wrong checksum": bytes.NewReader(wrongChecksum),
		"aborted":        io.MultiReader(bytes.NewReader(archive), iotest.ErrReader(errors.New("reset"))),
	} {
		if err := saveBackup(path, body); err == nil {
			t.Errorf("%s: saveBackup succeeded, want an error", name)
		}
		wantFiles(t, name, dir, map[string]string{"backup": "previous"})
	}

	if err := saveBackup(path, bytes.NewReader(archive)); err != nil {
		t.Fatalf("saveBackup: %v", err)
	}
	wantFiles(t, "complete", dir, map[string]string{"backup": string(archive)})
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode() != 0o600 {
		t.Errorf("the backup has the mode %v, want 0600", info.Mode())
	}
}

func TestPartialBackupHasNoName(t *testing.T) {
	dir, path := writePreviousBackup(t)
	probe, err := createUnnamedFile(dir)
	if err != nil {
		t.Skipf("the file system does not support O_TMPFILE: %v", err)
	}
	probe.Close()

	err = replacePrivateFile(path, func(file io.Writer) error {
		_, err := io.WriteString(file, "login names")
		wantFiles(t, "during the backup", dir, map[string]string{"backup": "previous"})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestBackupRemovesFileOfKilledProcessButNotOfRunningOne(t *testing.T) {
	disableUnnamedFiles(t)
	dir, path := writePreviousBackup(t)
	if err := os.WriteFile(filepath.Join(dir, partialFilePrefix+"KILLED"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	err := replacePrivateFile(path, func(io.Writer) error {
		return replacePrivateFile(filepath.Join(dir, "second"), func(io.Writer) error { return nil })
	})
	if err != nil {
		t.Fatalf("a backup has failed because of another: %v", err)
	}
	wantFiles(t, "after both backups", dir, map[string]string{"backup": "", "second": ""})
}
