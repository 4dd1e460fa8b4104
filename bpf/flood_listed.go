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
	// 2% of all.
	maxRemovedPriorities = 1 << 14
	maxRemovedSenders    = 1 << 15 // the same for known senders, of which there are more to read
)

type sourceBitmap [1 << listedBits / 64]uint64

// set sets the bit of a source; see may_be_listed in c/flood_admission.h.
func (b *sourceBitmap) set(key *shieldSource) {
	bit := (key.Net[0] ^ key.Net[1]*0x85ebca6b) * 0x9e3779b1 >> (32 - listedBits)
	atomic.OrUint64(&b[bit/64], 1<<(bit%64))
}

// setKeys sets the bits of the sources in a map.
func (b *sourceBitmap) setKeys(m *ebpf.Map) error {
	var key shieldSource
	value := make([]byte, m.ValueSize())
	entries := m.Iterate()
	for entries.Next(&key, &value) {
		b.set(&key)
	}
	return entries.Err()
}

// listedSources maintains the bitmap. admission.mu guards it.
type listedSources struct {
	mmapped           []byte
	kernel            *sourceBitmap // points into mmapped
	senders           *sourceBitmap // the bits of the known senders alone; nil until there is a list of them
	removedPriorities int           // since the last rebuild
	removedSenders    int           // whose bits are still in senders
}

// rebuild clears the bits that neither a known sender nor an entry of priorities needs. The programs may read the
// bitmap meanwhile, because the other bits are set in both the old and the new value of each word.
func (l *listedSources) rebuild(priorities *ebpf.Map) error {
	needed := new(sourceBitmap)
	if l.senders != nil {
		*needed = *l.senders
	}

	if err := needed.setKeys(priorities); err != nil {
		return fmt.Errorf("read the admission priorities: %w", err)
	}

	for i, word := range needed {
		atomic.StoreUint64(&l.kernel[i], word)
	}
	l.removedPriorities = 0
	return nil
}

// countRemovedSenders records that n known senders have been removed, and rebuilds the bitmap if that is due.
func (l *listedSources) countRemovedSenders(n int, senders, priorities *ebpf.Map) error {
	l.removedSenders += n
	if l.removedSenders < maxRemovedSenders {
		return nil
	}

	needed := new(sourceBitmap)
	if err := needed.setKeys(senders); err != nil {
		return fmt.Errorf("read the known senders: %w", err)
	}
	l.senders = needed
	l.removedSenders = 0
	return l.rebuild(priorities)
}
