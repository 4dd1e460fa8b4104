package store

import (
	"cmp"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
)

// An EntryIndex finds the entries of a few regions in a state file, without reading the other entries again. It takes
// 16 bytes for each entry.
type EntryIndex struct {
	reader      *Reader
	transaction uint64           // the last one before the file was read
	err         error            // why the index may be incomplete
	chunks      [][]indexedEntry // in the order of the file; chunks avoid copying while the index grows
}

type indexedEntry struct {
	region block.Region
	seq    uint64 // the start of the record's key
}

const indexChunkLen = 4096

// IndexEntries calls f for every entry, like Entries, and returns an index even after an error. e is valid only during
// the call, and lacks its author.
func (r *Reader) IndexEntries(f func(e *block.Entry)) (*EntryIndex, error) {
	index := &EntryIndex{reader: r}
	index.transaction, _ = pagesOf(r.file).LastTransaction() // forEachRecord returns the same error

	var e block.Entry
	index.err = r.forEachRecord(bucketEntries, func(k, v []byte) {
		if e.UnmarshalBinary(v) == nil {
			index.add(indexedEntry{block.RegionOf(e.Prefix), keySeq(k)})
			f(&e)
		}
	})
	return index, index.err
}

func (index *EntryIndex) add(entry indexedEntry) {
	last := len(index.chunks) - 1
	if last < 0 || len(index.chunks[last]) == indexChunkLen {
		index.chunks = append(index.chunks, make([]indexedEntry, 0, indexChunkLen))
		last++
	}
	index.chunks[last] = append(index.chunks[last], entry)
}

// Entries is like [Reader.Entries], but visits only the entries that overlap one of the regions. An error means that
// the file is corrupt or has been modified since it was indexed.
func (index *EntryIndex) Entries(regions []block.Region, f func(block.Entry)) error {
	if index.err != nil {
		return index.err
	}

	wanted := index.search(regions)
	hasWantedKey := func(lo, hi []byte) bool {
		i, _ := slices.BinarySearch(wanted, keySeq(lo))
		return i < len(wanted) && (hi == nil || wanted[i] <= keySeq(hi))
	}
	readErr := index.reader.forEachRecordIn(bucketEntries, hasWantedKey, func(k, v []byte) {
		if _, isWanted := slices.BinarySearch(wanted, keySeq(k)); !isWanted {
			return
		}
		if e, err := decodeEntry(k, v); err == nil {
			f(e)
		}
	})

	transaction, err := pagesOf(index.reader.file).LastTransaction()
	if err == nil && transaction != index.transaction {
		err = ErrConcurrentWrite
	}
	return cmp.Or(readErr, err)
}

// search returns the sorted sequence numbers of the entries that apply everywhere or overlap one of the regions.
func (index *EntryIndex) search(regions []block.Region) (seqs []uint64) {
	for _, chunk := range index.chunks {
		for _, entry := range chunk {
			if entry.region == block.Everywhere || slices.ContainsFunc(regions, entry.region.Overlaps) {
				seqs = append(seqs, entry.seq)
			}
		}
	}
	return seqs
}
