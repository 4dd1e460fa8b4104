package store

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

func TestRemoveTempFilesKeepsFeeds(t *testing.T) {
	dir := t.TempDir()
	feed := filepath.Join(dir, "drop"+FeedSuffix)
	if err := WriteFeed(feed, &block.FeedList{Name: "drop"}); err != nil {
		t.Fatal(err)
	}
	leftover := filepath.Join(dir, ".drop"+FeedSuffix+"123") // as from an interrupted write
	if err := os.WriteFile(leftover, []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}

	RemoveTempFiles(dir)

	if got, want := fileNames(t, dir), []string{"drop" + FeedSuffix}; !slices.Equal(got, want) {
		t.Errorf("after RemoveTempFiles, the directory has %q, want %q", got, want)
	}
}

func fileNames(t *testing.T, dir string) (names []string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		names = append(names, f.Name())
	}
	return names
}

// RemoveTempFiles must recognize the name of the temporary file that WriteAtomically creates.
func TestRemoveTempFilesMatchesAtomicWriteNames(t *testing.T) {
	dir := t.TempDir()

	// Call RemoveTempFiles in the middle of a write, which therefore fails.
	var before, after []string
	_ = WriteAtomically(filepath.Join(dir, "drop"+FeedSuffix), func(io.Writer) {
		before = fileNames(t, dir)
		RemoveTempFiles(dir)
		after = fileNames(t, dir)
	})

	if len(before) != 1 {
		t.Errorf("during the write, the directory has %q, want one temporary file", before)
	}
	if len(after) != 0 {
		t.Errorf("RemoveTempFiles left %q, want no file", after)
	}
}
