package block

import (
	"cmp"
	"iter"
	"slices"
)

// seqIndex maps the sequence numbers of a replication log to record IDs, so that peers can fetch the entries they are
// missing. Numbers of expired or replaced entries are removed, because no peer needs them. The index uses 8 bytes per
// number where numbers are dense, and about 60 bytes where they are sparse.
//
// To save memory, each number is split. Its high bits are stored once for a whole chunk, and an item holds only the low
// bits. For example, 2050 is the item with low = 2 in the chunk with high = 2, because 2050 = 2*1024 + 2.
type seqIndex struct {
	chunks []seqChunk // non-empty chunks, sorted by their high bits
	count  int        // number of sequence numbers
}

// seqChunk holds the sequence numbers that share the same high bits.
type seqChunk struct {
	high  uint64
	items []seqItem // sorted by sequence number
}

// seqItem maps the low bits of a sequence number to a record ID.
type seqItem struct {
	low uint16
	id  uint32
}

// seqChunkBits is the number of low bits in which the sequence numbers of one chunk differ, so a chunk holds up to 1024
// of them.
const seqChunkBits = 10

// find returns the position of the chunk for seq, and whether that chunk exists.
func (idx *seqIndex) find(seq uint64) (int, bool) {
	return slices.BinarySearchFunc(idx.chunks, seq>>seqChunkBits, func(c seqChunk, high uint64) int {
		return cmp.Compare(c.high, high)
	})
}

func lowSeqBits(seq uint64) uint16 { return uint16(seq & (1<<seqChunkBits - 1)) }

// seq returns the sequence number of an item of c.
func (c *seqChunk) seq(item seqItem) uint64 { return c.high<<seqChunkBits | uint64(item.low) }

// find returns the position of the item for seq, and whether that item exists.
func (c *seqChunk) find(seq uint64) (int, bool) {
	return slices.BinarySearchFunc(c.items, lowSeqBits(seq), func(item seqItem, low uint16) int {
		return cmp.Compare(item.low, low)
	})
}

// put maps seq to the given record ID.
func (idx *seqIndex) put(seq uint64, id uint32) {
	i, ok := idx.find(seq)
	if !ok {
		idx.chunks = slices.Insert(idx.chunks, i, seqChunk{high: seq >> seqChunkBits})
	}

	chunk := &idx.chunks[i]
	j, ok := chunk.find(seq)
	if ok {
		chunk.items[j].id = id
		return
	}
	chunk.items = slices.Insert(chunk.items, j, seqItem{lowSeqBits(seq), id})
	idx.count++
}

// remove deletes seq if it maps to the given record ID.
func (idx *seqIndex) remove(seq uint64, id uint32) {
	i, ok := idx.find(seq)
	if !ok {
		return
	}
	chunk := &idx.chunks[i]
	j, ok := chunk.find(seq)
	if !ok || chunk.items[j].id != id {
		return
	}

	chunk.items = slices.Delete(chunk.items, j, j+1)
	idx.count--

	// Release the memory of a chunk that is empty or mostly unused.
	if len(chunk.items) == 0 {
		idx.chunks = slices.Delete(idx.chunks, i, i+1)
	} else if len(chunk.items) < cap(chunk.items)/4 {
		chunk.items = slices.Clone(chunk.items)
	}
}

// between iterates in order over the sequence numbers in the range [from, to], and their record IDs. The index must not
// be modified meanwhile.
func (idx *seqIndex) between(from, to uint64) iter.Seq2[uint64, uint32] {
	return func(yield func(uint64, uint32) bool) {
		first, _ := idx.find(from)
		for _, chunk := range idx.chunks[first:] {
			for _, item := range chunk.items {
				seq := chunk.seq(item)
				if seq < from {
					continue
				}
				if seq > to || !yield(seq, item.id) {
					return
				}
			}
		}
	}
}

// maxSeq returns the highest sequence number, or 0 if the index is empty.
func (idx *seqIndex) maxSeq() uint64 {
	if len(idx.chunks) == 0 {
		return 0
	}
	last := &idx.chunks[len(idx.chunks)-1]
	return last.seq(last.items[len(last.items)-1])
}
