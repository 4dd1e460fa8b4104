package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/bits"
	"os"
	"slices"
)

// This file reads the pages of a bbolt file and believes none of them. bbolt itself trusts its file: the length of a value
// that one changed bit made a gigabyte longer is a memory fault wherever the value is read, and a page that leads to itself is
// an endless walk. So every file is read this way before bbolt sees it.
//
// The format is that of bbolt v1.5.0, internal/common (page.go, meta.go, inode.go, bucket.go): numbers in the byte order of
// the machine; a page is a header and elements of 16 bytes each, and behind the elements, without a gap, their keys and
// values.

const (
	pageHeader = 8 + 2 + 2 + 4 // number, flags, count, how many pages follow that belong to it
	pageElem   = 16            // branch: where, key size (4 each), page (8); leaf: flags, where, key size, value size (4 each)
	metaSize   = 64            // magic, version, page size, flags (4 each), root, sequence, free list, end, transaction, checksum (8 each)

	branchPage, leafPage, metaPage, freePage = 1, 2, 4, 0x10

	isBucket  = 1 // flag of a leaf's element
	maxKey    = 32768
	maxDepth  = 32 // of a tree: with two keys a page, more than any file has pages
	boltMagic = 0xED0CDAED
)

var native = binary.NativeEndian

var errPage = errors.New("damaged page")

// tree is what a meta page leads to: the state of one transaction. The one before the newest is whole too, as far as its pages
// are: bbolt writes over a page only in a later transaction than the one that freed it.
type tree struct {
	pageSize         int64
	root, free, high uint64 // pages; from high on there is nothing
	txid             uint64
	sound            bool // its checksum is right
}

// trees returns the states that the file has, the best one first. A meta page with a wrong checksum comes last, because it may
// still be usable.
func trees(f io.ReaderAt) (list []tree, err error) {
	var b [pageHeader + metaSize]byte
	at := []int64{0}
	for size := int64(1024); size <= 1<<16; size *= 2 { // the second page stands where the first one ends
		at = append(at, size)
	}
	for _, off := range at {
		if _, err := f.ReadAt(b[:], off); err != nil {
			if errors.Is(err, io.EOF) {
				break
			}
			return nil, err
		}
		m := b[pageHeader:]
		t := tree{
			pageSize: int64(native.Uint32(m[8:])), root: native.Uint64(m[16:]), free: native.Uint64(m[32:]), high: native.Uint64(m[40:]), txid: native.Uint64(m[48:]),
		}
		h := fnv.New64a()
		h.Write(m[:56])
		t.sound = h.Sum64() == native.Uint64(m[56:])
		plausible := native.Uint32(m) == boltMagic && t.pageSize >= 1024 && t.pageSize <= 1<<16 && bits.OnesCount64(uint64(t.pageSize)) == 1 && (off == 0 || off == t.pageSize)
		if plausible && t.root < t.high && t.high < 1<<40 {
			list = append(list, t)
		}
	}
	slices.SortStableFunc(list, func(a, b tree) int {
		if a.sound != b.sound {
			return b2i(b.sound) - b2i(a.sound)
		}
		return b2i(a.txid < b.txid) - b2i(a.txid > b.txid)
	})
	return list, nil
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// A gap is a part of a bucket that cannot be read: the keys from lo on, and below hi if that is not nil.
type gap struct {
	bucket string // empty: all of the file
	lo, hi []byte
}

func (g *gap) holds(k []byte) bool {
	return string(k) >= string(g.lo) && (g.hi == nil || string(k) < string(g.hi))
}

// walker visits all records of a tree.
type walker struct {
	tree
	f      io.ReaderAt
	size   int64    // of the file
	seen   []uint64 // a bit for each page
	space  [maxDepth][]byte
	record func(bucket string, k, v []byte) // good only during the call; nil: just look
	opened func(bucket string, sequence uint64)
	only   string // a bucket; empty: all
	gaps   []gap
	odd    error // the first thing that is wrong
	count  map[string]int
}

func newWalker(f *os.File, t tree) (*walker, error) {
	fi, err := f.Stat()
	if err != nil {
		return nil, err
	}
	t.high = min(t.high, uint64(fi.Size()/t.pageSize)+1) // a file that was cut has no more
	return &walker{tree: t, f: f, size: fi.Size(), seen: make([]uint64, t.high/64+1), count: map[string]int{}}, nil
}

// walk visits the whole tree.
func (w *walker) walk() {
	w.node(nil, w.root, gap{}, 0)
	w.freeList()
}

// strange records something that bbolt would not have written.
func (w *walker) strange(err error) {
	if w.odd == nil {
		w.odd = err
	}
}

// wrong records a part that cannot be read.
func (w *walker) wrong(g gap, err error) {
	w.strange(err)
	w.gaps = append(w.gaps, gap{g.bucket, slices.Clone(g.lo), slices.Clone(g.hi)})
}

// visited marks a page as read, and reports whether it was marked before.
func (w *walker) visited(id uint64) bool {
	was := w.seen[id/64]>>(id%64)&1 == 1
	w.seen[id/64] |= 1 << (id % 64)
	return was
}

// page reads a page with what belongs to it, into the space of that depth.
func (w *walker) page(id uint64, depth int) ([]byte, error) {
	if id < 2 || id >= w.high {
		return nil, fmt.Errorf("%w: there is no page %d", errPage, id)
	}
	if depth >= maxDepth {
		return nil, fmt.Errorf("%w: page %d lies too deep", errPage, id)
	}
	if w.visited(id) {
		return nil, fmt.Errorf("%w: two ways lead to page %d", errPage, id)
	}
	b := slices.Grow(w.space[depth][:0], int(w.pageSize))[:w.pageSize]
	w.space[depth] = b
	if _, err := w.f.ReadAt(b, int64(id)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errPage, id, err)
	}
	more := uint64(native.Uint32(b[12:]))
	if native.Uint64(b) != id || more >= w.high-id { // a bit of the header: what is behind it may be good
		w.strange(fmt.Errorf("%w %d: it says that it is page %d, with %d more", errPage, id, native.Uint64(b), more))
		return b, nil
	}
	if more == 0 {
		return b, nil
	}
	for i := range more {
		if w.visited(id + 1 + i) {
			return nil, fmt.Errorf("%w: two ways lead to page %d", errPage, id+1+i)
		}
	}
	b = slices.Grow(b, int(more)*int(w.pageSize))[:int(more+1)*int(w.pageSize)]
	w.space[depth] = b
	if _, err := w.f.ReadAt(b[w.pageSize:], int64(id+1)*w.pageSize); err != nil {
		return nil, fmt.Errorf("%w %d: %w", errPage, id, err)
	}
	return b, nil
}

// node visits what lies below a page. in is the part of the bucket that it should hold; in the tree of the buckets
// themselves, b is nil.
func (w *walker) node(b *string, id uint64, in gap, depth int) {
	p, err := w.page(id, depth)
	if err != nil {
		w.wrong(in, err)
		return
	}
	w.elements(b, p, in, depth)
}

func (w *walker) elements(b *string, p []byte, in gap, depth int) {
	n, leaf := w.header(p, in)
	// end is where the data of the element before ends, and last its key.
	end, last := pageHeader+n*pageElem, in.lo
	for i := range n {
		e, ok := elementAt(p, i, leaf)
		next, more := elementAt(p, i+1, leaf)
		more = more && i+1 < n
		part := gap{in.bucket, last, in.hi}
		if more {
			part.hi = next.key
		}
		switch {
		case !ok || e.start != end || more && next.start != e.end: // one changed bit in a size or place: the neighbours do not fit any more
			w.wrong(part, fmt.Errorf("%w %d: element %d", errPage, native.Uint64(p), i))
			if end = e.end; more {
				end = next.start
			}
			if leaf || !ok {
				continue
			}
		case !in.follows(e.key, last, i == 0): // a changed bit in a key: what it leads to is as good as ever
			w.wrong(gap{in.bucket, last, last}, fmt.Errorf("%w %d: the order of keys", errPage, native.Uint64(p)))
			end = e.end
		default:
			end, last = e.end, e.key
		}
		if leaf {
			w.leaf(b, &e, part, native.Uint64(p), depth)
			continue
		}
		part.lo = e.key
		w.node(b, e.page, part, depth+1)
	}
}

// header returns how many elements a page has, and whether it is a leaf. If its header is damaged, it guesses.
func (w *walker) header(p []byte, in gap) (n int, leaf bool) {
	flags, n := native.Uint16(p[8:]), int(native.Uint16(p[10:]))
	leaf = flags == leafPage
	empty := leaf && n == 0 && (len(p) == pageHeader || native.Uint64(p[pageHeader:]) == 0)
	if empty || begins(p, n, leaf) {
		return n, leaf
	}
	err := fmt.Errorf("%w %d: %d elements, flags %x", errPage, native.Uint64(p), n, flags)
	if n, leaf = guessElements(p); n == 0 {
		w.wrong(in, err)
	} else {
		w.strange(err)
	}
	return n, leaf
}

// follows reports whether a key of the part g may stand behind last, which is where the part begins if the key is the first one.
func (g *gap) follows(k, last []byte, first bool) bool {
	return (string(k) > string(last) || first && string(k) == string(last)) && (g.hi == nil || string(k) < string(g.hi))
}

// leaf visits an element of a leaf: a bucket, or a record of bucket b.
func (w *walker) leaf(b *string, e *element, part gap, page uint64, depth int) {
	switch {
	case b == nil:
		w.bucket(string(e.key), e, depth)
	case e.flags != 0:
		w.wrong(part, fmt.Errorf("%w %d: a bucket in bucket %.20q", errPage, page, *b))
	default:
		w.count[*b]++
		if w.record != nil {
			w.record(*b, e.key, e.value)
		}
	}
}

// bucket visits the records of a bucket, which is an element of the root's tree.
func (w *walker) bucket(name string, e *element, depth int) {
	if w.only != "" && name != w.only {
		return
	}
	in := gap{bucket: name}
	if e.flags != isBucket || len(e.value) < 16 {
		w.wrong(in, fmt.Errorf("%w: %.20q is no bucket", errPage, name))
		return
	}
	root, sequence := native.Uint64(e.value), native.Uint64(e.value[8:])
	if w.opened != nil {
		w.opened(name, sequence)
	}
	if root != 0 {
		w.node(&name, root, in, depth+1)
	} else if p := e.value[16:]; len(p) < pageHeader || native.Uint16(p[8:]) != leafPage {
		w.wrong(in, fmt.Errorf("%w: bucket %.20q", errPage, name))
	} else {
		w.elements(&name, p, in, depth+1) // a small bucket has its only page in here
	}
}

// begins reports whether a page looks as if it had n elements: the data of the first element must follow the last element.
func begins(p []byte, n int, leaf bool) bool {
	flags := native.Uint16(p[8:])
	e, ok := elementAt(p, 0, leaf)
	return (flags == leafPage || flags == branchPage) && n > 0 && ok && e.start == pageHeader+n*pageElem
}

// guessElements guesses how many elements a page with a damaged header has, and whether it is a leaf.
func guessElements(p []byte) (n int, leaf bool) {
	for _, leaf := range []bool{true, false} {
		e, ok := elementAt(p, 0, leaf)
		next, more := elementAt(p, 1, leaf)
		n := (e.start - pageHeader) / pageElem
		if ok && e.start%pageElem == 0 && n > 0 && (n == 1 || more && next.start == e.end) {
			return n, leaf
		}
	}
	return 0, false
}

type element struct {
	flags      uint32
	key, value []byte
	page       uint64
	start, end int // of its data in the page
}

func elementAt(p []byte, i int, leaf bool) (e element, ok bool) {
	at := pageHeader + i*pageElem
	if at+pageElem > len(p) {
		return e, false
	}
	h := p[at : at+pageElem]
	var keySize, valueSize uint32
	if leaf {
		e.flags, keySize, valueSize = native.Uint32(h), native.Uint32(h[8:]), native.Uint32(h[12:])
		h = h[4:]
	} else {
		keySize, e.page = native.Uint32(h[4:]), native.Uint64(h[8:])
	}
	start := int64(at) + int64(native.Uint32(h))
	middle := start + int64(keySize)
	end := middle + int64(valueSize)
	if keySize == 0 || keySize > maxKey || end > int64(len(p)) {
		return e, false
	}
	e.start, e.end = int(start), int(end)
	e.key, e.value = p[start:middle:middle], p[middle:end:end]
	return e, true
}

// freeList checks that no page in use is on the list of free pages, which bbolt overwrites.
func (w *walker) freeList() {
	ids, err := w.readFree()
	for _, id := range ids {
		if err == nil && (id < 2 || id >= w.high || w.visited(id)) {
			err = fmt.Errorf("%w: page %d is said to be free", errPage, id)
		}
	}
	if err != nil {
		w.strange(err)
	}
}

// readFree returns the free pages.
func (w *walker) readFree() ([]uint64, error) {
	p, err := w.page(w.free, 0)
	if err != nil {
		return nil, err
	}
	n, at := uint64(native.Uint16(p[10:])), pageHeader
	if n == 0xFFFF {
		n, at = native.Uint64(p[at:]), at+8
	}
	if native.Uint16(p[8:]) != freePage || n > uint64(len(p)-at)/8 {
		return nil, fmt.Errorf("%w %d: the list of free pages", errPage, w.free)
	}
	ids := make([]uint64, n)
	for i := range ids {
		ids[i] = native.Uint64(p[at+8*i:])
	}
	return ids, nil
}
