package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
)

// bulkChunkSize is the number of entries that SetMany prefetches and writes per lock acquisition. It is large enough to
// keep many memory loads in flight on any CPU, and small enough for the prefetched data to fit into the L1 cache.
const bulkChunkSize = 128

// bulkEntry is one entry passed to SetMany.
type bulkEntry struct {
	prefix netip.Prefix
	scope  uint8
	until  time.Time
}

// bulkWriter holds the state of one call to SetMany.
type bulkWriter struct {
	shield    *Shield
	remaining int // estimated number of entries that remain to be written
	onError   func(netip.Prefix, error)
	pending   []bulkEntry

	failures    []bulkFailure
	locations   [bulkChunkSize]keyLocation
	prefetchSum uint64
}

type bulkFailure struct {
	index int
	err   error
}

// flush writes the pending entries.
func (b *bulkWriter) flush() {
	b.failures = b.failures[:0]

	grownFor := -1 // index of the entry for which the table has last grown
	for done := 0; done < len(b.pending); {
		needed := 0
		err := b.shield.withTables(func(t *blockTables) (err error) {
			done, err = b.writePending(t, done)
			if err != nil {
				table, _ := t.gen.exactTable(b.pending[done].prefix)
				needed = table.entryCount + max(1, min(b.remaining-done, t.maxExactEntries-table.entryCount))
			}
			return err
		})
		if err == nil {
			break
		}

		e := b.pending[done]
		switch {
		case errors.Is(err, os.ErrClosed):
			err = fmt.Errorf("set %s: %w", e.prefix, err)
		case grownFor != done:
			// The table has no room for this entry. Grow it in one step to fit all remaining entries.
			grownFor = done
			err = b.shield.growTable(familyOf(e.prefix), needed)
			if err == nil {
				continue
			}
			err = growError(err)
		default:
			// The table still has no room after growing. Fall back to Set, which grows it again.
			err = b.shield.Set(e.prefix, e.scope, e.until)
		}
		if err != nil {
			b.failures = append(b.failures, bulkFailure{done, err})
		}
		done++
	}

	b.remaining = max(0, b.remaining-len(b.pending))
	for _, failure := range b.failures {
		b.onError(b.pending[failure.index].prefix, failure.err)
	}
	b.pending = b.pending[:0]
}

// writePending writes the pending entries, starting at the given index. If the exact-match table must grow for an
// entry, it returns the index of that entry and errNoRoom.
func (b *bulkWriter) writePending(t *blockTables, from int) (done int, err error) {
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
		case err != nil:
		case t.belongsInExact(e.prefix, e.scope):
			value := entry{expiryAndScope: t.packExpiryAndScope(e.scope, e.until)}
			err = t.putExactAt(e.prefix, value, b.locations[i])
		default:
			err = t.set(e.prefix, t.packExpiryAndScope(e.scope, e.until))
		}

		if errors.Is(err, errNoRoom) {
			return i, err
		}
		if err != nil {
			b.failures = append(b.failures, bulkFailure{i, fmt.Errorf("set %s: %w", e.prefix, err)})
		}
	}
	return len(b.pending), nil
}
