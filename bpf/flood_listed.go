package bpf

import (
	"fmt"
	"sync/atomic"

	"github.com/cilium/ebpf"
)

// Nearly every spoofed SYN is from a source that is neither a known sender nor has a priority. A bitmap, listed_sources
// in c/flood_admission.h, lets the programs skip both lookups for such a source. A bit that is set in vain costs only
// time, but a missing one would drop a known sender. Each bit is therefore set before its entry is added, and is cleared
// only by a rebuild from the entries that exist.

const (
	listedBits = 20 // LISTED_BITS in c/flood_admission.h
	// maxRemovedPriorities is the number of priorities after whose removal the bitmap is rebuilt. Their bits are under
	// 2% of all. Those of removed senders stay until the next call of SetKnownSenders.
	maxRemovedPriorities = 1 << 14
)

type sourceBitmap [1 << listedBits / 64]uint64

// set sets the bit of a source; see may_be_listed in c/flood_admission.h.
func (b *sourceBitmap) set(key *shieldSource) {
	bit := (key.Net[0] ^ key.Net[1]*0x85ebca6b) * 0x9e3779b1 >> (32 - listedBits)
	atomic.OrUint64(&b[bit/64], 1<<(bit%64))
}

// listedSources maintains the bitmap. admission.mu guards it.
type listedSources struct {
	mmapped           []byte
	kernel            *sourceBitmap // points into mmapped
	senders           *sourceBitmap // the bits of the known senders alone; nil until there is a list of them
	removedPriorities int           // since the last rebuild
}

// rebuild clears the bits that neither a known sender nor an entry of priorities needs. The programs may read the
// bitmap meanwhile, because the other bits are set in both the old and the new value of each word.
func (l *listedSources) rebuild(priorities *ebpf.Map) error {
	needed := new(sourceBitmap)
	if l.senders != nil {
		*needed = *l.senders
	}

	var key shieldSource
	var value shieldPriorityValue
	entries := priorities.Iterate()
	for entries.Next(&key, &value) {
		needed.set(&key)
	}
	if err := entries.Err(); err != nil {
		return fmt.Errorf("read the admission priorities: %w", err)
	}

	for i, word := range needed {
		atomic.StoreUint64(&l.kernel[i], word)
	}
	l.removedPriorities = 0
	return nil
}
