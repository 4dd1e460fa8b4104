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

	branchPage, leafPage, metaPage, freelistPage = 1, 2, 4, 0x10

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
	var b [pageHeaderSize + metaSize]byte
	at := []int64{0}
	// The second meta page starts at the page size, which is not yet known, so try each possible size.
	for size := int64(1024); size <= 1<<16; size *= 2 {
		at = append(at, size)
	}
	for _, off := range at {
		if _, err := f.ReadAt(b[:], off); err != nil {
			if errors.Is(err, io.EOF) {
				break
			}
			return nil, err
		}
		m := b[pageHeaderSize:]
		t := snapshot{
			pageSize:  int64(nativeEndian.Uint32(m[8:])),
			root:      nativeEndian.Uint64(m[16:]),
			freelist:  nativeEndian.Uint64(m[32:]),
			highWater: nativeEndian.Uint64(m[40:]),
			txid:      nativeEndian.Uint64(m[48:]),
		}
		h := fnv.New64a()
		h.Write(m[:56])
		t.checksumOK = h.Sum64() == nativeEndian.Uint64(m[56:])
		plausible := nativeEndian.Uint32(m) == boltMagic && t.pageSize >= 1024 && t.pageSize <= 1<<16 && bits.OnesCount64(uint64(t.pageSize)) == 1 && (off == 0 || off == t.pageSize)
		if plausible && t.root < t.highWater && t.highWater < 1<<40 {
			list = append(list, t)
		}
	}
	slices.SortStableFunc(list, func(a, b snapshot) int {
		return cmp.Or(boolToInt(b.checksumOK)-boolToInt(a.checksumOK), cmp.Compare(b.txid, a.txid))
	})
	return list, nil
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// A keyRange is a range of keys in a bucket, from lo up to but not including hi. A nil hi means no upper bound. The
// pageWalker uses it to describe unreadable parts.
type keyRange struct {
	bucket string // an empty name means the whole file
	lo, hi []byte
}

func (g *keyRange) contains(k []byte) bool {
	return string(k) >= string(g.lo) && (g.hi == nil || string(k) < string(g.hi))
}

// pageWalker visits all records of a bbolt snapshot and collects the key ranges that cannot be read.
type pageWalker struct {
	snapshot
	file             io.ReaderAt
	knownBuckets     [][]byte
	visited          pageSet
	firstPages       pageSet // the visited pages that were not only overflow pages
	buffers          [maxTreeDepth][]byte
	onRecord         func(visitBucket string, k, v []byte) // optional; k and v are valid only during the call
	onBucket         func(visitBucket string, sequence uint64)
	onlyBucket       string // name of the only bucket to visit; empty means all
	unreadableRanges []keyRange
	firstErr         error // first inconsistency found
	recordCounts     map[string]int
}

func newPageWalker(f File, t snapshot) (*pageWalker, error) {
	fi, err := f.File.Stat()
	if err != nil {
		return nil, err
	}
	t.highWater = min(t.highWater, uint64(fi.Size()/t.pageSize)+1) // a truncated file has fewer pages than its meta page claims
	words := t.highWater/64 + 1
	return &pageWalker{
		snapshot:     t,
		file:         f.File,
		knownBuckets: f.Buckets,
		visited:      make(pageSet, words),
		firstPages:   make(pageSet, words),
		recordCounts: map[string]int{},
	}, nil
}

// walk visits all records, and then checks that the freelist holds exactly the other pages.
func (w *pageWalker) walk() {
	w.visitSubtree(nil, w.root, keyRange{}, 0)
	w.checkFreelist()
	for id := uint64(2); id < w.highWater; id++ {
		if !w.visited.has(id) { // a corrupt pointer leads to another valid page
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
func (w *pageWalker) recordUnreadableRange(g keyRange, err error) {
	w.recordError(err)
	w.unreadableRanges = append(w.unreadableRanges, keyRange{g.bucket, slices.Clone(g.lo), slices.Clone(g.hi)})
}

// A pageSet is a bitmap of page IDs.
type pageSet []uint64

func (s pageSet) has(id uint64) bool { return s[id/64]>>(id%64)&1 == 1 }

// add adds a page and reports whether the set already had it.
func (s pageSet) add(id uint64) bool {
	was := s.has(id)
	s[id/64] |= 1 << (id % 64)
	return was
}

// readPage reads a page and its overflow pages into the buffer for the given tree depth.
func (w *pageWalker) readPage(id uint64, depth int) ([]byte, error) {
	if id < 2 || id >= w.highWater {
		return nil, fmt.Errorf("%w: page %d does not exist", errDamagedPage, id)
	}
	if depth >= maxTreeDepth {
		return nil, fmt.Errorf("%w: page %d is nested too deeply", errDamagedPage, id)
	}
	if w.firstPages.add(id) {
		return nil, fmt.Errorf("%w: page %d is referenced twice", errDamagedPage, id)
	}
	if w.visited.add(id) { // the overflow count of an earlier page may be wrong, so this page is still used
		w.recordError(fmt.Errorf("%w: page %d is also an overflow page", errDamagedPage, id))
	}

	b := slices.Grow(w.buffers[depth][:0], int(w.pageSize))[:w.pageSize]
	w.buffers[depth] = b
	if _, err := w.file.ReadAt(b, int64(id)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errDamagedPage, id, err)
	}
	more := uint64(nativeEndian.Uint32(b[12:]))
	// The damage may be limited to the page header, so the rest of the page is still used.
	if nativeEndian.Uint64(b) != id || more >= w.highWater-id {
		w.recordError(fmt.Errorf("%w %d: header has page ID %d and overflow count %d", errDamagedPage, id, nativeEndian.Uint64(b), more))
		return b, nil
	}
	if more == 0 {
		return b, nil
	}
	for i := range more {
		if w.visited.add(id + 1 + i) {
			w.recordError(fmt.Errorf("%w: page %d is referenced twice", errDamagedPage, id+1+i))
			more = i
			break
		}
	}
	b = slices.Grow(b, int(more)*int(w.pageSize))[:int(more+1)*int(w.pageSize)]
	w.buffers[depth] = b
	if _, err := w.file.ReadAt(b[w.pageSize:], int64(id+1)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errDamagedPage, id, err)
	}
	return b, nil
}

// visitSubtree visits the B+tree below the page with the given ID, whose keys should lie in the given range. b is the
// bucket's name, or nil in the root tree that lists the buckets.
func (w *pageWalker) visitSubtree(b *string, id uint64, in keyRange, depth int) {
	if id < w.highWater && w.firstPages.has(id) { // the other reference may be the corrupt one, in any bucket
		w.unreadableRanges = append(w.unreadableRanges, keyRange{})
	}

	p, err := w.readPage(id, depth)
	if err != nil {
		w.recordUnreadableRange(in, err)
		return
	}
	w.visitElements(b, p, in, depth)
}

func (w *pageWalker) visitElements(b *string, p []byte, in keyRange, depth int) {
	n, leaf := w.parseHeader(p, in)
	// end is the offset at which the previous element's data ends, and last is that element's key.
	end := pageHeaderSize + n*elementSize
	last := in.lo
	for i := range n {
		e, ok := elementAt(p, i, leaf)
		next, more := elementAt(p, i+1, leaf)
		more = more && i+1 < n
		part := keyRange{in.bucket, last, in.hi}
		if more {
			part.hi = next.key
		}
		switch {
		// A corrupt size or offset makes the element's data overlap its neighbours or leave a gap.
		case !ok || e.start != end || more && next.start != e.end:
			w.recordUnreadableRange(part, fmt.Errorf("%w %d: invalid element %d", errDamagedPage, nativeEndian.Uint64(p), i))
			end = e.end
			if more {
				end = next.start
			}
			if leaf || !ok {
				continue
			}
		case !in.isInOrder(e.key, last, i == 0): // the key is corrupt, but its value or subtree is still usable
			w.recordUnreadableRange(keyRange{in.bucket, last, last}, fmt.Errorf("%w %d: keys out of order", errDamagedPage, nativeEndian.Uint64(p)))
			end = e.end
		default:
			end = e.end
			last = e.key
		}
		if leaf {
			w.visitLeafElement(b, &e, part, nativeEndian.Uint64(p), depth)
			continue
		}
		part.lo = e.key
		w.visitSubtree(b, e.page, part, depth+1)
	}
}

// parseHeader returns the number of elements in a page and whether it is a leaf. If the header is corrupt, it infers
// both from the elements.
func (w *pageWalker) parseHeader(p []byte, in keyRange) (n int, leaf bool) {
	flags := nativeEndian.Uint16(p[8:])
	n = int(nativeEndian.Uint16(p[10:]))
	leaf = flags == leafPage
	empty := leaf && n == 0 && (len(p) < pageHeaderSize+8 || nativeEndian.Uint64(p[pageHeaderSize:]) == 0)
	if empty || hasElementCount(p, n, leaf) {
		return n, leaf
	}
	err := fmt.Errorf("%w %d: invalid element count %d or flags %x", errDamagedPage, nativeEndian.Uint64(p), n, flags)
	n, leaf = guessElements(p)
	if n == 0 {
		w.recordUnreadableRange(in, err)
	} else {
		w.recordError(err)
	}
	return n, leaf
}

// isInOrder reports whether key k lies in the range and sorts after the previous key. For the first key of a page, the
// start of the range serves as the previous key, and k may equal it.
func (g *keyRange) isInOrder(k, last []byte, first bool) bool {
	return (string(k) > string(last) || first && string(k) == string(last)) && (g.hi == nil || string(k) < string(g.hi))
}

// visitLeafElement visits one element of a leaf page: a bucket if b is nil, and otherwise a record of bucket b.
func (w *pageWalker) visitLeafElement(b *string, e *element, part keyRange, page uint64, depth int) {
	switch {
	case b == nil:
		w.visitRootElement(e, depth)
	case e.flags != 0:
		w.recordUnreadableRange(part, fmt.Errorf("%w %d: unexpected nested bucket in %.20q", errDamagedPage, page, *b))
	default:
		w.recordCounts[*b]++
		if w.onRecord != nil {
			w.onRecord(*b, e.key, e.value)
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
	if root != 0 {
		w.visitSubtree(&name, root, in, depth+1)
	} else if p := e.value[16:]; len(p) < pageHeaderSize || nativeEndian.Uint16(p[8:]) != leafPage {
		w.recordUnreadableRange(in, fmt.Errorf("%w: invalid inline bucket %.20q", errDamagedPage, name))
	} else {
		w.visitElements(&name, p, in, depth+1) // a small bucket stores its only page inline
	}
}

// hasElementCount reports whether a page is consistent with having n elements, that is, whether the first key starts
// directly after the n element headers.
func hasElementCount(p []byte, n int, leaf bool) bool {
	flags := nativeEndian.Uint16(p[8:])
	e, ok := elementAt(p, 0, leaf)
	return (flags == leafPage || flags == branchPage) && n > 0 && ok && e.start == pageHeaderSize+n*elementSize
}

// guessElements infers the number of elements in a page with a corrupt header, and whether the page is a leaf.
func guessElements(p []byte) (n int, leaf bool) {
	for _, leaf := range []bool{true, false} {
		e, ok := elementAt(p, 0, leaf)
		next, more := elementAt(p, 1, leaf)
		n := (e.start - pageHeaderSize) / elementSize
		if ok && e.start%elementSize == 0 && n > 0 && (n == 1 || more && next.start == e.end) {
			return n, leaf
		}
	}
	return 0, false
}

type element struct {
	flags      uint32
	key, value []byte
	page       uint64
	start, end int // offsets of the element's key and value data in the page
}

func elementAt(p []byte, i int, leaf bool) (e element, ok bool) {
	at := pageHeaderSize + i*elementSize
	if at+elementSize > len(p) {
		return e, false
	}
	h := p[at : at+elementSize]
	var keySize, valueSize uint32
	if leaf {
		e.flags, keySize, valueSize = nativeEndian.Uint32(h), nativeEndian.Uint32(h[8:]), nativeEndian.Uint32(h[12:])
		h = h[4:]
	} else {
		keySize, e.page = nativeEndian.Uint32(h[4:]), nativeEndian.Uint64(h[8:])
	}
	start := int64(at) + int64(nativeEndian.Uint32(h))
	middle := start + int64(keySize)
	end := middle + int64(valueSize)
	if keySize == 0 || keySize > maxKeySize || end > int64(len(p)) {
		return e, false
	}
	e.start = int(start)
	e.end = int(end)
	e.key = p[start:middle:middle]
	e.value = p[middle:end:end]
	return e, true
}

// checkFreelist verifies that no page in use is on the freelist, where bbolt would overwrite it.
func (w *pageWalker) checkFreelist() {
	ids, err := w.readFreelist()
	for _, id := range ids {
		if err == nil && (id < 2 || id >= w.highWater || w.visited.add(id)) {
			err = fmt.Errorf("%w: freelist contains page %d, which is in use or out of range", errDamagedPage, id)
		}
	}
	if err != nil {
		w.recordError(err)
	}
}

// readFreelist returns the IDs of the free pages.
func (w *pageWalker) readFreelist() ([]uint64, error) {
	p, err := w.readPage(w.freelist, 0)
	if err != nil {
		return nil, err
	}
	n := uint64(nativeEndian.Uint16(p[10:]))
	at := pageHeaderSize
	if n == 0xFFFF {
		n = nativeEndian.Uint64(p[at:])
		at = at + 8
	}
	if nativeEndian.Uint16(p[8:]) != freelistPage || n > uint64(len(p)-at)/8 {
		return nil, fmt.Errorf("%w %d: invalid freelist", errDamagedPage, w.freelist)
	}
	ids := make([]uint64, n)
	for i := range ids {
		ids[i] = nativeEndian.Uint64(p[at+8*i:])
	}
	return ids, nil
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
