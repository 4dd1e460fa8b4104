package boltfile

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/bits"
	"slices"
)

// This file decodes the format of bbolt v1.5.0, internal/common (page.go, meta.go, inode.go, bucket.go).
//
// A database is an array of pages of equal size. Pages 0 and 1 are meta pages, which transactions overwrite in turn.
// Each names the root of a B+tree that lists the buckets, and the freelist, which lists the unused pages. Each bucket
// is a B+tree of its own. A tree has branch pages, which point to other pages, and leaf pages, which hold the records:
//
//	page header | element 0 | element 1 | ... | key 0 | value 0 | key 1 | value 1 | ...
//
// There is no padding, and numbers are in native byte order. If the data does not fit into the page, it continues in
// the following pages, which are called overflow pages and have no header.

const (
	pageHeaderSize = 8 + 2 + 2 + 4 // page ID, flags, element count, number of overflow pages
	// A branch element has an offset and a key size (4 bytes each) and a page ID (8). A leaf element has flags, an
	// offset, a key size and a value size (4 each).
	elementSize = 16
	// A meta page has a magic number, version, page size and flags (4 bytes each), followed by the root page, sequence,
	// freelist page, high-water mark, transaction ID and checksum (8 each).
	metaSize = 64
	// The value of a bucket in the root tree starts with its root page and its sequence number (8 bytes each).
	bucketHeaderSize = 16

	firstDataPage = 2      // follows the meta pages
	largeFreelist = 0xFFFF // element count of a freelist whose length does not fit into the page header

	// These are the flags of the page types. A meta page has 4.
	branchPage   = 1
	leafPage     = 2
	freelistPage = 0x10

	minPageSize = 1 << 10
	maxPageSize = 1 << 16

	bucketLeafFlag = 1 // marks a leaf element as a bucket
	maxKeySize     = 32768
	maxTreeDepth   = 32 // even a binary tree this deep would have more pages than any file
	boltMagic      = 0xED0CDAED
)

var nativeEndian = binary.NativeEndian

// snapshot describes the database after one transaction, as recorded in a meta page. The second newest snapshot is
// complete too, because bbolt reuses a page only in a later transaction than the one that freed it.
type snapshot struct {
	pageSize       int64
	root, freelist uint64 // page IDs
	highWater      uint64 // number of pages in the database
	txid           uint64
	checksumOK     bool // the meta page's checksum is correct
}

// newestSnapshot returns the snapshot that bbolt would use.
func newestSnapshot(f io.ReaderAt) (snapshot, error) {
	list, err := readSnapshots(f)
	if err != nil {
		return snapshot{}, err
	}
	if len(list) == 0 || !list[0].checksumOK {
		return snapshot{}, fmt.Errorf("%w: invalid header", ErrDamaged)
	}
	return list[0], nil
}

// readSnapshots returns the snapshots in the file, newest first. A meta page with a wrong checksum is listed last,
// because it may still be usable.
func readSnapshots(f io.ReaderAt) (list []snapshot, err error) {
	var page [pageHeaderSize + metaSize]byte

	// The first meta page is at offset 0. The second starts at the page size, which is not yet known, so try each
	// possible size: 1 KiB, 2 KiB, 4 KiB and so on.
	for offset := int64(0); offset <= maxPageSize; offset = max(2*offset, minPageSize) {
		_, err := f.ReadAt(page[:], offset)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}

		snap, ok := parseMeta(page[pageHeaderSize:])
		if ok && (offset == 0 || offset == snap.pageSize) {
			list = append(list, snap)
		}
	}

	slices.SortStableFunc(list, func(a, b snapshot) int {
		switch {
		case a.checksumOK == b.checksumOK:
			return cmp.Compare(b.txid, a.txid)
		case a.checksumOK:
			return -1
		}
		return 1
	})
	return list, nil
}

// parseMeta decodes a meta page without its page header, and reports whether the values are plausible.
func parseMeta(meta []byte) (snap snapshot, ok bool) {
	hash := fnv.New64a()
	hash.Write(meta[:56]) // all fields but the checksum; see metaSize for the layout
	snap = snapshot{
		pageSize:   int64(nativeEndian.Uint32(meta[8:])),
		root:       nativeEndian.Uint64(meta[16:]),
		freelist:   nativeEndian.Uint64(meta[32:]),
		highWater:  nativeEndian.Uint64(meta[40:]),
		txid:       nativeEndian.Uint64(meta[48:]),
		checksumOK: hash.Sum64() == nativeEndian.Uint64(meta[56:]),
	}

	isPowerOfTwo := bits.OnesCount64(uint64(snap.pageSize)) == 1
	validPageSize := isPowerOfTwo && snap.pageSize >= minPageSize && snap.pageSize <= maxPageSize
	validPageIDs := snap.root < snap.highWater && snap.highWater < 1<<40
	return snap, nativeEndian.Uint32(meta) == boltMagic && validPageSize && validPageIDs
}

// These functions return the fields of a page's header.
func pageID(page []byte) uint64        { return nativeEndian.Uint64(page) }
func pageFlags(page []byte) uint16     { return nativeEndian.Uint16(page[8:]) }
func elementCount(page []byte) int     { return int(nativeEndian.Uint16(page[10:])) }
func overflowCount(page []byte) uint64 { return uint64(nativeEndian.Uint32(page[12:])) }

// An element is a record in a leaf page, or a key and the page below it in a branch page.
type element struct {
	flags      uint32
	key, value []byte
	page       uint64
	start, end int // offsets of the element's key and value data in the page
}

// elementAt decodes element i of a page. ok is false if the element or its data lies outside the page.
func elementAt(page []byte, i int, isLeaf bool) (e element, ok bool) {
	elemOffset := pageHeaderSize + i*elementSize
	if elemOffset+elementSize > len(page) {
		return e, false
	}

	header := page[elemOffset : elemOffset+elementSize]
	var dataOffset, keySize, valueSize uint32
	if isLeaf {
		e.flags = nativeEndian.Uint32(header)
		dataOffset = nativeEndian.Uint32(header[4:])
		keySize = nativeEndian.Uint32(header[8:])
		valueSize = nativeEndian.Uint32(header[12:])
	} else {
		dataOffset = nativeEndian.Uint32(header)
		keySize = nativeEndian.Uint32(header[4:])
		e.page = nativeEndian.Uint64(header[8:])
	}

	// The offset counts from the element itself. The value follows the key.
	start := int64(elemOffset) + int64(dataOffset)
	keyEnd := start + int64(keySize)
	end := keyEnd + int64(valueSize)
	if keySize == 0 || keySize > maxKeySize || end > int64(len(page)) {
		return e, false
	}

	e.start = int(start)
	e.end = int(end)
	e.key = page[start:keyEnd:keyEnd]
	e.value = page[keyEnd:end:end]
	return e, true
}

// hasElementCount reports whether a page is consistent with having n elements, that is, whether the first key starts
// directly after the n element headers.
func hasElementCount(page []byte, n int, leaf bool) bool {
	isTreePage := pageFlags(page) == leafPage || pageFlags(page) == branchPage
	first, ok := elementAt(page, 0, leaf)
	return isTreePage && n > 0 && ok && first.start == pageHeaderSize+n*elementSize
}

// guessElements infers the number of elements in a page with a corrupt header, and whether the page is a leaf. The
// first key directly follows the elements, so its offset gives their number. It returns 0 if neither page type fits.
func guessElements(page []byte) (n int, leaf bool) {
	for _, leaf := range []bool{true, false} {
		first, ok := elementAt(page, 0, leaf)
		second, hasSecond := elementAt(page, 1, leaf)
		n := (first.start - pageHeaderSize) / elementSize

		followsHeaders := ok && first.start%elementSize == 0 && n > 0
		precedesSecond := hasSecond && second.start == first.end
		if followsHeaders && (n == 1 || precedesSecond) {
			return n, leaf
		}
	}
	return 0, false
}
