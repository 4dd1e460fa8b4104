package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
)

// This file implements SetMany, which loads millions of blocks at once. Most of them go to an exact-match table, a hash
// table that is far larger than the CPU's cache, so a single insert mostly waits for memory. SetMany therefore works in
// chunks. It first touches the hash buckets of all entries of a chunk, which lets the CPU load them in parallel, and
// then writes the entries.

// bulkChunkSize is the number of entries that SetMany prefetches and writes per lock acquisition. It is large enough to
// keep many memory loads in flight on any CPU, and small enough for the prefetched data to fit into the L1 cache.
const bulkChunkSize = 128

// bulkEntry is one entry passed to SetMany.
type bulkEntry struct {
	prefix netip.Prefix
	scope  uint8
	until  time.Time
	err    error // why the entry could not be written
}

// bulkWriter holds the state of one call to SetMany.
type bulkWriter struct {
	shield    *Shield
	remaining int // estimated number of entries that remain to be written
	onError   func(netip.Prefix, error)
	pending   []bulkEntry // the current chunk

	locations   [bulkChunkSize]keyLocation // hash buckets of the pending entries
	prefetchSum uint64                     // never read; keeps the compiler from removing the loads
}

// flush writes the pending entries, and reports those that fail. If a table has no room for an entry, flush releases
// the lock, grows the table, and continues with that entry.
func (b *bulkWriter) flush() {
	grownFor := -1 // index of the entry for which the table has last grown
	for next := 0; next < len(b.pending); {
		neededCapacity := 0
		err := b.shield.withTables(func(t *blockTables) (err error) {
			next, err = b.writePending(t, next)
			if err != nil { // the table of the next entry is out of room
				table, _ := t.gen.exactTable(b.pending[next].prefix)
				toAdd := min(b.remaining-next, t.maxExactEntries-table.entryCount)
				neededCapacity = table.entryCount + max(1, toAdd)
			}
			return err
		})
		if err == nil {
			break
		}

		// Writing has stopped at e.
		e := &b.pending[next]
		switch {
		case errors.Is(err, os.ErrClosed):
			e.err = fmt.Errorf("set %s: %w", e.prefix, err)
			next++
		case grownFor == next:
			// The table still has no room after growing. Fall back to Set, which grows it again.
			e.err = b.shield.Set(e.prefix, e.scope, e.until)
			next++
		default:
			// Grow the table in one step to fit all remaining entries. If that works, the next round retries e.
			grownFor = next
			if err := b.shield.growTable(familyOf(e.prefix), neededCapacity); err != nil {
				e.err = growError(err)
				next++
			}
		}
	}

	b.remaining = max(0, b.remaining-len(b.pending))

	// Report the errors only now, without the lock, because onError may call methods of the Shield.
	for _, e := range b.pending {
		if e.err != nil {
			b.onError(e.prefix, e.err)
		}
	}
	b.pending = b.pending[:0]
}

// writePending writes the pending entries from the given index on, and returns the index of the first one that it has
// not handled. If an exact-match table must grow for an entry, it stops there with errNoRoom. It stores any other error
// in the entry.
func (b *bulkWriter) writePending(t *blockTables, from int) (next int, err error) {
	// Load the hash buckets into the cache.
	for i := from; i < len(b.pending); i++ {
		if p := b.pending[i].prefix; p.IsValid() && isExactSize(p) {
			table, key := t.gen.exactTable(p)
			b.locations[i] = table.locate(key)
			b.prefetchSum += table.prefetch(&b.locations[i])
		}
	}

	for i := from; i < len(b.pending); i++ {
		e := &b.pending[i]
		err := checkEntry(e.prefix, e.scope)
		switch {
		case err != nil: // recorded below
		case t.belongsInExact(e.prefix, e.scope):
			value := entry{expiryAndScope: t.packExpiryAndScope(e.scope, e.until)}
			err = t.putExactAt(e.prefix, value, b.locations[i])
		default: // the entry involves the CIDR tries
			err = t.set(e.prefix, t.packExpiryAndScope(e.scope, e.until))
		}

		if errors.Is(err, errNoRoom) {
			return i, err
		}
		if err != nil {
			e.err = fmt.Errorf("set %s: %w", e.prefix, err)
		}
	}
	return len(b.pending), nil
}
