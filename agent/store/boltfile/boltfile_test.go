package boltfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	bolt "go.etcd.io/bbolt"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The tests of package store cover random bit flips and destroyed pages in a real state file.

var (
	testBucket  = []byte("entries")
	testRecords = map[string]string{"a": "1", "b": "2"}
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newFile returns a file that holds testRecords in the named bucket, and in which testBucket is expected.
func newFile(t *testing.T, bucket []byte) File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "test.db")
	db, err := bolt.Open(path, 0o600, nil)
	must(t, err)
	must(t, db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucket(bucket)
		must(t, err)
		for k, v := range testRecords {
			must(t, b.Put([]byte(k), []byte(v)))
		}
		return nil
	}))
	must(t, db.Close())

	return openFile(t, path)
}

func openFile(t *testing.T, path string) File {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return File{File: f, Buckets: [][]byte{testBucket}}
}

// wantTestRecords checks that f is intact and holds testRecords in testBucket.
func wantTestRecords(t *testing.T, f File) {
	t.Helper()
	counts, err := f.Verify()
	must(t, err)
	if got := counts[string(testBucket)]; got != len(testRecords) {
		t.Errorf("Verify counted %d records, want %d", got, len(testRecords))
	}

	got := map[string]string{}
	must(t, f.ForEachIn(testBucket, nil, func(k, v []byte) { got[string(k)] = string(v) }))
	if diff := cmp.Diff(testRecords, got); diff != "" {
		t.Errorf("ForEachIn mismatch (-want +got):\n%s", diff)
	}
}

func TestIntactFileIsReadCompletely(t *testing.T) {
	wantTestRecords(t, newFile(t, testBucket))
}

// A bit flip in the length of the last bucket can leave a few bytes after the header of its empty inline page.
func TestEmptyInlinePageWithTrailingBytesIsRead(t *testing.T) {
	const flagsOffset = 8 // in the header of a page
	for extra := range 9 {
		page := make([]byte, pageHeaderSize+extra)
		nativeEndian.PutUint16(page[flagsOffset:], leafPage)

		count, leaf := new(pageWalker).checkHeader(page, keyRange{})
		if count != 0 || !leaf {
			t.Errorf("with %d trailing bytes, checkHeader = %d, %t, want an empty leaf", extra, count, leaf)
		}
	}
}

func TestSalvageRestoresDamagedBucketName(t *testing.T) {
	damaged := newFile(t, []byte("entrier")) // one bit differs from "entries"
	if _, err := damaged.Verify(); !errors.Is(err, ErrDamaged) {
		t.Errorf("Verify() = %v, want %v", err, ErrDamaged)
	}

	path := filepath.Join(t.TempDir(), "salvaged.db")
	copied, incomplete, err := damaged.Salvage(func() (*bolt.DB, error) { return bolt.Open(path, 0o600, nil) })
	must(t, err)

	if copied != len(testRecords) {
		t.Errorf("Salvage copied %d records, want %d", copied, len(testRecords))
	}
	if len(incomplete) > 0 {
		t.Errorf("Salvage reported the incomplete buckets %q, want none", incomplete)
	}
	wantTestRecords(t, openFile(t, path))
}
