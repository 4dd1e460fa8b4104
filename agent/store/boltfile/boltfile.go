// Package boltfile checks, reads and salvages a bbolt file by parsing its pages.
//
// bbolt itself trusts its file: a bit flip that adds a gigabyte to a value's length causes a memory fault when the
// value is read, and a page that points to itself causes an endless loop. This package validates every page, and takes
// no lock. It depends on bbolt's private format, which pages.go describes.
package boltfile

import (
	"errors"
	"math/bits"
	"os"
)

var (
	// ErrDamaged indicates that the file is corrupt.
	ErrDamaged = errors.New("file is corrupt")
	// ErrConcurrentWrite indicates that the file was modified while it was being read.
	ErrConcurrentWrite = errors.New("file changed while being read")
)

// A File is an open bbolt file without nested buckets.
type File struct {
	File *os.File
	// Buckets lists the expected bucket names. Other buckets are valid too, unless the name is one bit off.
	Buckets [][]byte
}

// Verify checks the whole file. Call it before bbolt opens the file, so that corruption is found while the intact data
// can still be salvaged. It returns the number of records in each bucket.
func (f File) Verify() (records map[string]int, err error) {
	info, err := f.File.Stat()
	if err != nil || info.Size() == 0 { // an empty file is a new database
		return nil, err
	}

	walker, err := f.newestWalker()
	if err != nil {
		return nil, err
	}
	walker.walk()
	if walker.firstErr != nil {
		return nil, walker.firstErr
	}
	return walker.recordCounts, nil
}

// ForEachIn calls visit for the records of a bucket. k and v are valid only during the call. Another process may have
// the file open for writing. An error means that records may be missing or wrong.
//
// If isWanted is not nil, ForEachIn skips each page for whose keys it returns false. Those keys range from lo up to but
// not including hi, and a nil hi means no upper bound.
func (f File) ForEachIn(bucket []byte, isWanted func(lo, hi []byte) bool, visit func(k, v []byte)) error {
	walker, err := f.newestWalker()
	if err != nil {
		return err
	}
	walker.onlyBucket = string(bucket)
	walker.isWanted = isWanted
	walker.onRecord = func(_ string, k, v []byte) { visit(k, v) }
	walker.visitSubtree(walker.root, keyRange{}, 0)

	// bbolt leaves the pages just read intact during the next write transaction, but the one after that may overwrite
	// them.
	newest, err := newestSnapshot(f.File)
	if err != nil {
		return err
	}
	if newest.txid > walker.txid+1 {
		return ErrConcurrentWrite
	}
	return walker.firstErr
}

// LastTransaction returns the ID of the last transaction, which changes with every write.
func (f File) LastTransaction() (uint64, error) {
	newest, err := newestSnapshot(f.File)
	return newest.txid, err
}

// newestWalker returns a walker for the snapshot that bbolt would use.
func (f File) newestWalker() (*pageWalker, error) {
	newest, err := newestSnapshot(f.File)
	if err != nil {
		return nil, err
	}
	return newPageWalker(f, newest)
}

// IsOneBitOff reports whether a and b differ in exactly one bit. That is treated as corruption, because real format
// versions and bucket names differ in more bits.
func IsOneBitOff(a []byte, b string) bool {
	off := 0
	for i := range min(len(a), len(b)) {
		off += bits.OnesCount8(a[i] ^ b[i])
	}
	return len(a) == len(b) && off == 1
}
