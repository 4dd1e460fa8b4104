package block

import (
	"slices"
	"sort"
)

// seqIndex maps the sequence numbers of a replication log to record IDs, so that peers can fetch the entries they are
// missing. Numbers of expired or replaced entries are removed, because no peer needs them. The index uses 8 bytes per
// number where numbers are dense, and about 60 bytes where they are sparse.
type seqIndex struct {
	chunks []seqChunk // non-empty chunks, sorted by key
	count  int
}

// seqChunk holds the sequence numbers that share the same high bits, which are stored in the key field.
type seqChunk struct {
	key   uint64
	items []uint64 // sorted values of (low bits of the sequence number)<<32 | record ID
}

// seqChunkBits is the number of low bits in which the sequence numbers of one chunk differ, so a chunk holds up to 1024
// of them.
const seqChunkBits = 10

func (idx *seqIndex) find(key uint64) (int, bool) {
	if n := len(idx.chunks); n > 0 && idx.chunks[n-1].key <= key { // fast path for the usual append
		return n - 1 + boolToInt(idx.chunks[n-1].key < key), idx.chunks[n-1].key == key
	}
	i := sort.Search(len(idx.chunks), func(i int) bool { return idx.chunks[i].key >= key })
	return i, i < len(idx.chunks) && idx.chunks[i].key == key
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

func encodeSeqItem(seq uint64, i uint32) uint64 { return seq&(1<<seqChunkBits-1)<<32 | uint64(i) }

func (r *seqChunk) find(seq uint64) (int, bool) {
	want := seq & (1<<seqChunkBits - 1)
	if n := len(r.items); n > 0 && r.items[n-1]>>32 < want {
		return n, false
	}
	j := sort.Search(len(r.items), func(j int) bool { return r.items[j]>>32 >= want })
	return j, j < len(r.items) && r.items[j]>>32 == want
}

// put maps seq to record i.
func (idx *seqIndex) put(seq uint64, i uint32) {
	at, ok := idx.find(seq >> seqChunkBits)
	if !ok {
		idx.chunks = slices.Insert(idx.chunks, at, seqChunk{key: seq >> seqChunkBits})
	}
	r := &idx.chunks[at]
	j, ok := r.find(seq)
	if ok {
		r.items[j] = encodeSeqItem(seq, i)
		return
	}
	r.items = slices.Insert(r.items, j, encodeSeqItem(seq, i))
	idx.count++
}

// remove deletes seq if it maps to record i.
func (idx *seqIndex) remove(seq uint64, i uint32) {
	at, ok := idx.find(seq >> seqChunkBits)
	if !ok {
		return
	}
	r := &idx.chunks[at]
	j, ok := r.find(seq)
	if !ok || uint32(r.items[j]) != i {
		return
	}
	idx.count--
	switch n := len(r.items); {
	case n == 1:
		idx.chunks = slices.Delete(idx.chunks, at, at+1)
	case n*4 <= cap(r.items):
		short := make([]uint64, 0, n)
		r.items = append(append(short, r.items[:j]...), r.items[j+1:]...)
	default:
		r.items = slices.Delete(r.items, j, j+1)
	}
}

// each calls visit in order for the sequence numbers between from and to inclusive, until visit returns false. visit
// must not modify the index.
func (idx *seqIndex) each(from, to uint64, visit func(seq uint64, i uint32) bool) {
	at, _ := idx.find(from >> seqChunkBits)
	for _, r := range idx.chunks[min(at, len(idx.chunks)):] {
		for _, it := range r.items {
			seq := r.key<<seqChunkBits | it>>32
			if seq < from {
				continue
			}
			if seq > to || !visit(seq, uint32(it)) {
				return
			}
		}
	}
}

// maxSeq returns the highest sequence number, or 0 if the index is empty.
func (idx *seqIndex) maxSeq() uint64 {
	if len(idx.chunks) == 0 {
		return 0
	}
	r := idx.chunks[len(idx.chunks)-1]
	return r.key<<seqChunkBits | r.items[len(r.items)-1]>>32
}
