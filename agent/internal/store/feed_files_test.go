package store

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

func TestRemoveTempFilesKeepsFeeds(t *testing.T) {
	dir := t.TempDir()
	feed := filepath.Join(dir, "drop"+FeedSuffix)
	if err := WriteFeed(feed, &block.FeedList{Name: "drop"}); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, ".new-123"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}

	RemoveTempFiles(dir)

	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 || left[0].Name() != filepath.Base(feed) {
		t.Errorf("after RemoveTempFiles, the directory has %v (error %v), want only the feed", left, err)
	}
}

// RemoveTempFiles must recognize the name of the temporary file that WriteAtomically creates.
func TestRemoveTempFilesMatchesAtomicWriteNames(t *testing.T) {
	dir := t.TempDir()
	// The write fails, because its temporary file is removed.
	_ = WriteAtomically(filepath.Join(dir, "drop"+FeedSuffix), func(io.Writer) {
		before, _ := os.ReadDir(dir)
		RemoveTempFiles(dir)
		after, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		if len(before) != 1 || len(after) != 0 {
			t.Errorf("RemoveTempFiles left %v of %v, want none of one file", after, before)
		}
	})
}
