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

// The format is that of bbolt v1.5.0, internal/common (page.go, meta.go, inode.go, bucket.go). Numbers are in native
// byte order. A page consists of a header, elements of 16 bytes each, and then the elements' keys and values without
// padding.

const (
	pageHeaderSize = 8 + 2 + 2 + 4 // page ID, flags, element count, number of overflow pages
	// A branch element has an offset and a key size (4 bytes each) and a page ID (8). A leaf element has flags, an
	// offset, a key size and a value size (4 each).
	elementSize = 16
	// A meta page has a magic number, version, page size and flags (4 bytes each), followed by the root page, sequence,
	// freelist page, high-water mark, transaction ID and checksum (8 each).
	metaSize = 64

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

var errDamagedPage = errors.New("corrupt page")

// snapshot describes the database after one transaction, as recorded in a meta page. The second newest snapshot is
// complete too, because bbolt reuses a page only in a later transaction than the one that freed it.
type snapshot struct {
	pageSize                  int64
	root, freelist, highWater uint64 // page IDs of the root, the freelist and the high-water mark
	txid                      uint64
	checksumOK                bool // the meta page's checksum is correct
}

// readSnapshots returns the snapshots in the file, newest first. A meta page with a wrong checksum is listed last,
// because it may still be usable.
func readSnapshots(f io.ReaderAt) (list []snapshot, err error) {
	// The second meta page starts at the page size, which is not yet known, so try each possible size.
	offsets := []int64{0}
	for size := int64(minPageSize); size <= maxPageSize; size *= 2 {
		offsets = append(offsets, size)
	}

	var page [pageHeaderSize + metaSize]byte
	for _, offset := range offsets {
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
	hash.Write(meta[:56])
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

// A keyRange is a range of keys in a bucket, from lo up to but not including hi. A nil hi means no upper bound. The
// pageWalker uses it to describe unreadable parts.
type keyRange struct {
	bucket string // an empty name means the whole file
	lo, hi []byte
}

func (r *keyRange) contains(key []byte) bool { return string(key) >= string(r.lo) && r.endsAfter(key) }

func (r *keyRange) endsAfter(key []byte) bool { return r.hi == nil || string(key) < string(r.hi) }

// pageWalker visits all records of a bbolt snapshot and collects the key ranges that cannot be read.
type pageWalker struct {
	snapshot
	file         io.ReaderAt
	knownBuckets [][]byte

	visited    []bool // by page ID: the page has been read, or is free
	firstPages []bool // by page ID: like visited, but false for a page that was only read as an overflow page
	buffers    [maxTreeDepth][]byte

	onRecord   func(bucket string, k, v []byte) // optional; k and v are valid only during the call
	onBucket   func(bucket string, sequence uint64)
	onlyBucket string // name of the only bucket to visit; empty means all

	unreadableRanges []keyRange
	firstErr         error // first inconsistency found
	recordCounts     map[string]int
}

func newPageWalker(f File, snap snapshot) (*pageWalker, error) {
	info, err := f.File.Stat()
	if err != nil {
		return nil, err
	}

	// A truncated file has fewer pages than its meta page claims.
	snap.highWater = min(snap.highWater, uint64(info.Size()/snap.pageSize)+1)
	return &pageWalker{
		snapshot:     snap,
		file:         f.File,
		knownBuckets: f.Buckets,
		visited:      make([]bool, snap.highWater),
		firstPages:   make([]bool, snap.highWater),
		recordCounts: map[string]int{},
	}, nil
}

// walk visits all records, and then checks that the freelist holds exactly the other pages.
func (w *pageWalker) walk() {
	w.visitSubtree(nil, w.root, keyRange{}, 0)
	w.checkFreelist()
	for id := uint64(2); id < w.highWater; id++ {
		if !w.visited[id] { // a corrupt pointer leads to another valid page
			w.recordError(fmt.Errorf("%w: page %d is neither in use nor free", errDamagedPage, id))
			return
		}
	}
}

// recordError records an inconsistency in the file's structure. Only the first one is kept.
func (w *pageWalker) recordError(err error) {
	if w.firstErr == nil {
		w.firstErr = err
	}
}

// recordUnreadableRange records a key range that cannot be read.
func (w *pageWalker) recordUnreadableRange(keys keyRange, err error) {
	w.recordError(err)
	w.unreadableRanges = append(w.unreadableRanges, keyRange{keys.bucket, slices.Clone(keys.lo), slices.Clone(keys.hi)})
}

// markVisited marks a page as visited, and reports whether it already was.
func (w *pageWalker) markVisited(id uint64) (already bool) {
	already = w.visited[id]
	w.visited[id] = true
	return already
}

// isDataPage reports whether the page exists and is not one of the two meta pages.
func (w *pageWalker) isDataPage(id uint64) bool { return id >= 2 && id < w.highWater }

// readPage reads a page and its overflow pages into the buffer for the given tree depth.
func (w *pageWalker) readPage(id uint64, depth int) ([]byte, error) {
	if !w.isDataPage(id) {
		return nil, fmt.Errorf("%w: page %d does not exist", errDamagedPage, id)
	}
	if depth >= maxTreeDepth {
		return nil, fmt.Errorf("%w: page %d is nested too deeply", errDamagedPage, id)
	}
	if w.firstPages[id] {
		return nil, fmt.Errorf("%w: page %d is referenced twice", errDamagedPage, id)
	}

	w.firstPages[id] = true
	if w.markVisited(id) { // the overflow count of an earlier page may be wrong, so this page is still used
		w.recordError(fmt.Errorf("%w: page %d is also an overflow page", errDamagedPage, id))
	}

	page := slices.Grow(w.buffers[depth][:0], int(w.pageSize))[:w.pageSize]
	w.buffers[depth] = page
	if _, err := w.file.ReadAt(page, int64(id)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errDamagedPage, id, err)
	}

	// The damage may be limited to the page header, so the rest of the page is still used.
	overflow := overflowCount(page)
	if pageID(page) != id || overflow >= w.highWater-id {
		w.recordError(fmt.Errorf("%w %d: header has page ID %d and overflow count %d",
			errDamagedPage, id, pageID(page), overflow))
		return page, nil
	}
	if overflow == 0 {
		return page, nil
	}

	for i := range overflow {
		if w.markVisited(id + 1 + i) {
			w.recordError(fmt.Errorf("%w: page %d is referenced twice", errDamagedPage, id+1+i))
			overflow = i
			break
		}
	}

	page = slices.Grow(page, int(overflow)*int(w.pageSize))[:int(overflow+1)*int(w.pageSize)]
	w.buffers[depth] = page
	if _, err := w.file.ReadAt(page[w.pageSize:], int64(id+1)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errDamagedPage, id, err)
	}
	return page, nil
}

// visitSubtree visits the B+tree below the page with the given ID, whose keys should lie in the given range. bucket is
// the bucket's name, or nil in the root tree that lists the buckets.
func (w *pageWalker) visitSubtree(bucket *string, id uint64, in keyRange, depth int) {
	if id < w.highWater && w.firstPages[id] { // the other reference may be the corrupt one, in any bucket
		w.unreadableRanges = append(w.unreadableRanges, keyRange{})
	}

	page, err := w.readPage(id, depth)
	if err != nil {
		w.recordUnreadableRange(in, err)
		return
	}
	w.visitElements(bucket, page, in, depth)
}

// visitElements visits the records in a leaf page, or the subtrees below a branch page.
func (w *pageWalker) visitElements(bucket *string, page []byte, in keyRange, depth int) {
	count, leaf := w.parseHeader(page, in)
	prevEnd := pageHeaderSize + count*elementSize // offset at which the previous element's data ends
	prevKey := in.lo

	for i := range count {
		elem, ok := elementAt(page, i, leaf)
		next, hasNext := elementAt(page, i+1, leaf)
		hasNext = hasNext && i+1 < count
		part := keyRange{in.bucket, prevKey, in.hi}
		if hasNext {
			part.hi = next.key
		}

		// A corrupt size or offset makes the element's data overlap its neighbours or leave a gap.
		followsPrev := ok && elem.start == prevEnd
		precedesNext := !hasNext || next.start == elem.end
		prevEnd = elem.end

		switch {
		case !followsPrev || !precedesNext:
			w.recordUnreadableRange(part, fmt.Errorf("%w %d: invalid element %d", errDamagedPage, pageID(page), i))
			if hasNext {
				prevEnd = next.start
			}
			if leaf || !ok {
				continue
			}
		case !in.isInOrder(elem.key, prevKey, i == 0): // the key is corrupt, but its value or subtree is still usable
			err := fmt.Errorf("%w %d: keys out of order", errDamagedPage, pageID(page))
			w.recordUnreadableRange(keyRange{in.bucket, prevKey, prevKey}, err)
		default:
			prevKey = elem.key
		}

		if leaf {
			w.visitLeafElement(bucket, &elem, part, pageID(page), depth)
		} else {
			part.lo = elem.key
			w.visitSubtree(bucket, elem.page, part, depth+1)
		}
	}
}

// parseHeader returns the number of elements in a page and whether it is a leaf. If the header is corrupt, it infers
// both from the elements.
func (w *pageWalker) parseHeader(page []byte, in keyRange) (count int, leaf bool) {
	flags := pageFlags(page)
	count = elementCount(page)
	leaf = flags == leafPage
	hasNoData := len(page) < pageHeaderSize+8 || nativeEndian.Uint64(page[pageHeaderSize:]) == 0
	isEmptyLeaf := leaf && count == 0 && hasNoData
	if isEmptyLeaf || hasElementCount(page, count, leaf) {
		return count, leaf
	}

	err := fmt.Errorf("%w %d: invalid element count %d or flags %x", errDamagedPage, pageID(page), count, flags)
	count, leaf = guessElements(page)
	if count == 0 {
		w.recordUnreadableRange(in, err)
	} else {
		w.recordError(err)
	}
	return count, leaf
}

// isInOrder reports whether key lies in the range and sorts after the previous key. For the first key of a page, the
// start of the range serves as the previous key, and key may equal it.
func (r *keyRange) isInOrder(key, prev []byte, isFirst bool) bool {
	if string(key) == string(prev) {
		return isFirst && r.endsAfter(key)
	}
	return string(key) > string(prev) && r.endsAfter(key)
}

// visitLeafElement visits one element of a leaf page: a bucket if bucket is nil, and otherwise one of its records.
func (w *pageWalker) visitLeafElement(bucket *string, e *element, part keyRange, page uint64, depth int) {
	switch {
	case bucket == nil:
		w.visitRootElement(e, depth)
	case e.flags != 0:
		err := fmt.Errorf("%w %d: unexpected nested bucket in %.20q", errDamagedPage, page, *bucket)
		w.recordUnreadableRange(part, err)
	default:
		w.recordCounts[*bucket]++
		if w.onRecord != nil {
			w.onRecord(*bucket, e.key, e.value)
		}
	}
}

// visitRootElement visits the bucket that an element of the root tree describes. Damage under an unknown name may
// belong to any bucket.
func (w *pageWalker) visitRootElement(e *element, depth int) {
	name := string(e.key)
	isKnown := false
	for _, known := range w.knownBuckets {
		if IsOneBitOff(known, name) { // otherwise the bucket would be ignored, like one of a later release
			w.recordError(fmt.Errorf("%w: bucket %s is named %q", errDamagedPage, known, name))
			name = string(known)
		}
		isKnown = isKnown || name == string(known)
	}

	gapsBefore := len(w.unreadableRanges)
	w.visitBucket(name, e, depth)
	if len(w.unreadableRanges) > gapsBefore && !isKnown {
		w.unreadableRanges = append(w.unreadableRanges, keyRange{})
	}
}

// visitBucket visits the records of the bucket that element e of the root tree describes.
func (w *pageWalker) visitBucket(name string, e *element, depth int) {
	if w.onlyBucket != "" && name != w.onlyBucket {
		return
	}

	in := keyRange{bucket: name}
	if e.flags != bucketLeafFlag || len(e.value) < 16 {
		w.recordUnreadableRange(in, fmt.Errorf("%w: %.20q is not a bucket", errDamagedPage, name))
		return
	}

	root := nativeEndian.Uint64(e.value)
	sequence := nativeEndian.Uint64(e.value[8:])
	if w.onBucket != nil {
		w.onBucket(name, sequence)
	}

	inline := e.value[16:] // a small bucket stores its only page here
	switch {
	case root != 0:
		w.visitSubtree(&name, root, in, depth+1)
	case len(inline) < pageHeaderSize || pageFlags(inline) != leafPage:
		w.recordUnreadableRange(in, fmt.Errorf("%w: invalid inline bucket %.20q", errDamagedPage, name))
	default:
		w.visitElements(&name, inline, in, depth+1)
	}
}

// hasElementCount reports whether a page is consistent with having n elements, that is, whether the first key starts
// directly after the n element headers.
func hasElementCount(page []byte, n int, leaf bool) bool {
	isTreePage := pageFlags(page) == leafPage || pageFlags(page) == branchPage
	first, ok := elementAt(page, 0, leaf)
	return isTreePage && n > 0 && ok && first.start == pageHeaderSize+n*elementSize
}

// guessElements infers the number of elements in a page with a corrupt header, and whether the page is a leaf.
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

// An element is a record in a leaf page, or a key and the page below it in a branch page.
type element struct {
	flags      uint32
	key, value []byte
	page       uint64
	start, end int // offsets of the element's key and value data in the page
}

// elementAt decodes element i of a page. ok is false if the element or its data lies outside the page.
func elementAt(page []byte, i int, leaf bool) (e element, ok bool) {
	at := pageHeaderSize + i*elementSize
	if at+elementSize > len(page) {
		return e, false
	}

	header := page[at : at+elementSize]
	var keySize, valueSize uint32
	if leaf {
		e.flags = nativeEndian.Uint32(header)
		keySize = nativeEndian.Uint32(header[8:])
		valueSize = nativeEndian.Uint32(header[12:])
		header = header[4:]
	} else {
		keySize = nativeEndian.Uint32(header[4:])
		e.page = nativeEndian.Uint64(header[8:])
	}

	start := int64(at) + int64(nativeEndian.Uint32(header))
	middle := start + int64(keySize)
	end := middle + int64(valueSize)
	if keySize == 0 || keySize > maxKeySize || end > int64(len(page)) {
		return e, false
	}

	e.start = int(start)
	e.end = int(end)
	e.key = page[start:middle:middle]
	e.value = page[middle:end:end]
	return e, true
}

// checkFreelist verifies that no page in use is on the freelist, where bbolt would overwrite it.
func (w *pageWalker) checkFreelist() {
	ids, err := w.readFreelist()
	if err != nil {
		w.recordError(err)
		return
	}

	for _, id := range ids {
		if !w.isDataPage(id) || w.markVisited(id) {
			w.recordError(fmt.Errorf("%w: freelist contains page %d, which is in use or out of range",
				errDamagedPage, id))
			return
		}
	}
}

// readFreelist returns the IDs of the free pages.
func (w *pageWalker) readFreelist() ([]uint64, error) {
	page, err := w.readPage(w.freelist, 0)
	if err != nil {
		return nil, err
	}

	count := uint64(elementCount(page))
	at := pageHeaderSize
	if count == 0xFFFF { // the count does not fit into the header, and precedes the IDs
		count = nativeEndian.Uint64(page[at:])
		at += 8
	}
	if pageFlags(page) != freelistPage || count > uint64(len(page)-at)/8 {
		return nil, fmt.Errorf("%w %d: invalid freelist", errDamagedPage, w.freelist)
	}

	ids := make([]uint64, count)
	_, err = binary.Decode(page[at:], nativeEndian, ids)
	return ids, err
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
