package boltfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
)

// A pageWalker visits all records of a snapshot, and checks each page on the way; see pages.go for the format.
//
// It does not stop at damage. It keeps the first error, reads as much of the page as it can, and collects the key
// ranges that it had to skip. Verify needs only the error, and Salvage searches elsewhere for the skipped ranges.
type pageWalker struct {
	snapshot
	file         io.ReaderAt
	knownBuckets [][]byte // see File.Buckets

	visited    []bool               // by page ID: the page has been read, or is free
	firstPages []bool               // like visited, but false for a page that was only read as an overflow page
	buffers    [maxTreeDepth][]byte // the current page at each depth of the tree

	onRecord   func(bucket string, k, v []byte)     // optional; k and v are valid only during the call
	onBucket   func(bucket string, sequence uint64) // optional
	onlyBucket string                               // name of the only bucket to visit; empty means all
	isWanted   func(lo, hi []byte) bool             // optional; see File.ForEachIn

	unreadableRanges []keyRange
	firstErr         error          // first inconsistency found; wraps ErrDamaged
	recordCounts     map[string]int // by bucket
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
	w.visitSubtree(w.root, keyRange{}, 0)
	w.checkFreelist()
	for id := uint64(firstDataPage); id < w.highWater; id++ {
		if !w.visited[id] { // a corrupt pointer leads to another valid page
			w.recordError(fmt.Errorf("corrupt page: page %d is neither in use nor free", id))
			return
		}
	}
}

// visitSubtree visits the B+tree below the page with the given ID, whose keys should lie within bounds.
// bounds.bucket names the tree. It is empty for the root tree, which lists the buckets.
func (w *pageWalker) visitSubtree(id uint64, bounds keyRange, depth int) {
	if w.isWanted != nil && bounds.bucket != "" && !w.isWanted(bounds.lo, bounds.hi) {
		return
	}
	if id < w.highWater && w.firstPages[id] { // referenced twice: the first reference, in any bucket, may be corrupt
		w.unreadableRanges = append(w.unreadableRanges, keyRange{})
	}

	page, err := w.readPage(id, depth)
	if err != nil {
		w.recordUnreadableRange(bounds, err)
		return
	}
	w.visitElements(page, bounds, depth)
}

// readPage reads a page and its overflow pages into the buffer for the given tree depth.
func (w *pageWalker) readPage(id uint64, depth int) ([]byte, error) {
	if !w.isDataPage(id) {
		return nil, fmt.Errorf("corrupt page: page %d does not exist", id)
	}
	if depth >= maxTreeDepth {
		return nil, fmt.Errorf("corrupt page: page %d is nested too deeply", id)
	}
	if w.firstPages[id] {
		return nil, fmt.Errorf("corrupt page: page %d is referenced twice", id)
	}

	w.firstPages[id] = true
	if w.markVisited(id) { // the overflow count of an earlier page may be wrong, so this page is still used
		w.recordError(fmt.Errorf("corrupt page: page %d is also an overflow page", id))
	}

	page := slices.Grow(w.buffers[depth][:0], int(w.pageSize))[:w.pageSize]
	w.buffers[depth] = page
	if _, err := w.file.ReadAt(page, int64(id)*w.pageSize); err != nil {
		return nil, fmt.Errorf("corrupt page %d: %w", id, err)
	}

	// The damage may be limited to the page header, so the rest of the page is still used.
	overflow := overflowCount(page)
	if pageID(page) != id || overflow >= w.highWater-id {
		w.recordError(fmt.Errorf("corrupt page %d: header has page ID %d and overflow count %d",
			id, pageID(page), overflow))
		return page, nil
	}
	return w.readOverflow(id, page, depth)
}

// readOverflow appends to a page its overflow pages, up to the first one that belongs to something else.
func (w *pageWalker) readOverflow(id uint64, page []byte, depth int) ([]byte, error) {
	size := w.pageSize
	for i := range overflowCount(page) {
		overflowID := id + 1 + i
		if w.markVisited(overflowID) {
			w.recordError(fmt.Errorf("corrupt page: page %d is referenced twice", overflowID))
			break
		}
		size += w.pageSize
	}

	page = slices.Grow(page, int(size-w.pageSize))[:size]
	w.buffers[depth] = page
	if _, err := w.file.ReadAt(page[w.pageSize:], int64(id+1)*w.pageSize); err != nil {
		return nil, fmt.Errorf("corrupt page %d: %w", id, err)
	}
	return page, nil
}

// visitElements visits the records in a leaf page, or the subtrees below a branch page. The arguments are as for
// visitSubtree.
func (w *pageWalker) visitElements(page []byte, bounds keyRange, depth int) {
	count, isLeaf := w.checkHeader(page, bounds)
	prevKey := bounds.lo

	for i := range count {
		elem, ok := elementAt(page, i, isLeaf)
		next, hasNext := elementAt(page, i+1, isLeaf)
		hasNext = hasNext && i+1 < count

		// If this element is damaged, any key between its neighbors may be lost.
		elemRange := keyRange{bounds.bucket, prevKey, bounds.hi}
		if hasNext {
			elemRange.hi = next.key
		}

		// A corrupt size or offset makes the element's data overlap the next one's, or leave a gap before it.
		precedesNext := !hasNext || next.start == elem.end
		isIntact := ok && precedesNext

		switch {
		case !isIntact:
			err := fmt.Errorf("corrupt page %d: invalid element %d", pageID(page), i)
			w.recordUnreadableRange(elemRange, err)
		case !bounds.isInOrder(elem.key, prevKey, i == 0):
			// The key is corrupt, but its value or subtree is still usable.
			err := fmt.Errorf("corrupt page %d: keys out of order", pageID(page))
			w.recordUnreadableRange(keyRange{bounds.bucket, prevKey, prevKey}, err)
		default:
			prevKey = elem.key
		}

		// A record is used only if it is intact. A subtree is worth trying anyway, because its pages are checked too.
		switch {
		case isLeaf && isIntact:
			w.visitLeafElement(&elem, elemRange, pageID(page), depth)
		case !isLeaf && ok:
			elemRange.lo = elem.key
			w.visitSubtree(elem.page, elemRange, depth+1)
		}
	}
}

// checkHeader returns the number of elements in a page and whether it is a leaf. If the header is corrupt, it records
// the damage and infers both from the elements. Either way, the first key directly follows that many elements.
func (w *pageWalker) checkHeader(page []byte, bounds keyRange) (count int, isLeaf bool) {
	flags := pageFlags(page)
	count = elementCount(page)
	isLeaf = flags == leafPage
	hasNoData := len(page) < pageHeaderSize+8 || nativeEndian.Uint64(page[pageHeaderSize:]) == 0
	isEmptyLeaf := isLeaf && count == 0 && hasNoData
	if isEmptyLeaf || hasElementCount(page, count, isLeaf) {
		return count, isLeaf
	}

	err := fmt.Errorf("corrupt page %d: invalid element count %d or flags %x", pageID(page), count, flags)
	count, isLeaf = guessElements(page)
	if count == 0 {
		w.recordUnreadableRange(bounds, err)
	} else {
		w.recordError(err)
	}
	return count, isLeaf
}

// visitLeafElement visits one element of a leaf page: a bucket in the root tree, and a record in any other tree.
func (w *pageWalker) visitLeafElement(e *element, elemRange keyRange, page uint64, depth int) {
	switch bucket := elemRange.bucket; {
	case bucket == "":
		w.visitRootElement(e, depth)
	case e.flags != 0:
		err := fmt.Errorf("corrupt page %d: unexpected nested bucket in %.20q", page, bucket)
		w.recordUnreadableRange(elemRange, err)
	default:
		w.recordCounts[bucket]++
		if w.onRecord != nil {
			w.onRecord(bucket, e.key, e.value)
		}
	}
}

// visitRootElement visits the bucket that an element of the root tree describes. If that bucket is damaged and has an
// unknown name, the name may be damaged too. The lost records may then belong to any bucket.
func (w *pageWalker) visitRootElement(e *element, depth int) {
	name := string(e.key)
	isKnown := false
	for _, known := range w.knownBuckets {
		// Correct a name with a flipped bit. The bucket would otherwise be ignored, like one of a later release.
		if IsOneBitOff(known, name) {
			w.recordError(fmt.Errorf("corrupt page: bucket %s is named %q", known, name))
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

	bounds := keyRange{bucket: name}
	if e.flags != bucketLeafFlag || len(e.value) < bucketHeaderSize {
		w.recordUnreadableRange(bounds, fmt.Errorf("corrupt page: %.20q is not a bucket", name))
		return
	}

	root := nativeEndian.Uint64(e.value)
	sequence := nativeEndian.Uint64(e.value[8:])
	if w.onBucket != nil {
		w.onBucket(name, sequence)
	}

	inline := e.value[bucketHeaderSize:] // a small bucket stores its only page here
	switch {
	case root != 0:
		w.visitSubtree(root, bounds, depth+1)
	case len(inline) < pageHeaderSize || pageFlags(inline) != leafPage:
		w.recordUnreadableRange(bounds, fmt.Errorf("corrupt page: invalid inline bucket %.20q", name))
	default:
		w.visitElements(inline, bounds, depth+1)
	}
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
			w.recordError(fmt.Errorf("corrupt page: freelist contains page %d, which is in use or out of range", id))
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
	offset := pageHeaderSize
	if count == largeFreelist { // the real count precedes the IDs
		count = nativeEndian.Uint64(page[offset:])
		offset += 8
	}
	if pageFlags(page) != freelistPage || count > uint64(len(page)-offset)/8 {
		return nil, fmt.Errorf("corrupt page %d: invalid freelist", w.freelist)
	}

	ids := make([]uint64, count)
	_, err = binary.Decode(page[offset:], nativeEndian, ids)
	return ids, err
}

// isDataPage reports whether the page exists and is not one of the two meta pages.
func (w *pageWalker) isDataPage(id uint64) bool { return id >= firstDataPage && id < w.highWater }

// markVisited marks a page as visited, and reports whether it already was.
func (w *pageWalker) markVisited(id uint64) (already bool) {
	already = w.visited[id]
	w.visited[id] = true
	return already
}

// recordError records an inconsistency in the file's structure. Only the first one is kept.
func (w *pageWalker) recordError(err error) {
	if w.firstErr == nil {
		w.firstErr = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
}

// recordUnreadableRange records a key range that cannot be read.
func (w *pageWalker) recordUnreadableRange(keys keyRange, err error) {
	w.recordError(err)
	w.unreadableRanges = append(w.unreadableRanges, keyRange{keys.bucket, slices.Clone(keys.lo), slices.Clone(keys.hi)})
}

// A keyRange is a range of keys in a bucket, from lo up to but not including hi. A nil hi means no upper bound. The
// zero value stands for the whole file.
type keyRange struct {
	bucket string // an empty name means the whole file
	lo, hi []byte
}

func (r *keyRange) contains(key []byte) bool { return string(key) >= string(r.lo) && r.endsAfter(key) }

func (r *keyRange) endsAfter(key []byte) bool { return r.hi == nil || string(key) < string(r.hi) }

// isInOrder reports whether key lies in the range and sorts after the previous key. For the first key of a page, the
// start of the range serves as the previous key, and key may equal it.
func (r *keyRange) isInOrder(key, prev []byte, isFirst bool) bool {
	order := bytes.Compare(key, prev)
	startsRange := isFirst && order == 0
	followsPrev := order > 0 || startsRange
	return followsPrev && r.endsAfter(key)
}
