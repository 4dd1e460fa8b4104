package block

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// firstRecordIndex maps each prefix to the ID of its first record.
//
// One change to the table looks up its prefix more than ten times. The index therefore keeps the result of its last
// search until it is modified.
type firstRecordIndex struct {
	netkey.PrefixMap

	hasResult bool
	searched  prefixKey       // argument of the last search
	result    []indexedPrefix // see covering
}

// An indexedPrefix is a prefix that covers the searched one.
type indexedPrefix struct {
	bits    uint8 // see prefixKey
	firstID uint32
}

// Put sets the ID for p.
func (idx *firstRecordIndex) Put(p netip.Prefix, firstID uint32) {
	idx.hasResult = false
	idx.PrefixMap.Put(p, firstID)
}

// Delete removes p.
func (idx *firstRecordIndex) Delete(p netip.Prefix) {
	idx.hasResult = false
	idx.PrefixMap.Delete(p)
}

// get returns the ID for exactly the prefix k, or noRecord.
func (idx *firstRecordIndex) get(k prefixKey) uint32 {
	if !idx.hasResult || idx.searched != k {
		id, _ := idx.Get(k.prefix())
		return id
	}

	if len(idx.result) > 0 && idx.result[0].bits == k.bits {
		return idx.result[0].firstID
	}
	return noRecord
}

// covering returns the prefixes that cover k, narrowest first. The slice is valid until the next call, and must not be
// modified.
func (idx *firstRecordIndex) covering(k prefixKey) []indexedPrefix {
	if idx.hasResult && idx.searched == k {
		return idx.result
	}

	idx.result = idx.result[:0]
	for p, firstID := range idx.Supernets(k.prefix()) {
		idx.result = append(idx.result, indexedPrefix{newPrefixKey(p).bits, firstID})
	}
	idx.searched = k
	idx.hasResult = true
	return idx.result
}
