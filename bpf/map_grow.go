package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
)

// This file resizes the hash tables. Resizing creates a new set of maps and programs; see map_generation.go.

// maxGrowAttempts limits how often a table is rebuilt for one entry.
const maxGrowAttempts = 8

// updateGrowingIfFull applies a change to the block tables. If the exact-match table has no room for p, it grows that
// table and retries.
func (s *Shield) updateGrowingIfFull(p netip.Prefix, change func(t *blockTables) error) error {
	for try := 0; ; try++ {
		err := s.withTables(change)
		if !errors.Is(err, errNoRoom) || try == maxGrowAttempts {
			s.resizeCIDRIndex(false)
			return err
		}
		if err := s.growTable(familyOf(p), 0); err != nil {
			return growError(err)
		}
	}
}

func growError(err error) error {
	return withHint(fmt.Errorf("%w and cannot be resized: %w", ErrFull, err), shortenBlocksHint)
}

// growTable makes room in an exact-match table after an insert has failed. It enlarges the table if it is full or too
// small for the given number of entries. Otherwise the cause was hash collisions, and the table is rebuilt at the same
// size with new seeds.
func (s *Shield) growTable(family addrFamily, entries int) error {
	return s.rebuildTable(family, func(table *exactTable) int {
		return grownCapacity(table, entries, s.tables.maxExactEntries)
	})
}

// rebuildTable replaces an exact-match table with a copy that has new hash seeds. The callback runs with the tables
// locked and returns the new capacity, or 0 to leave the table unchanged.
func (s *Shield) rebuildTable(family addrFamily, next func(*exactTable) int) error {
	s.attachMu.Lock()
	defer s.attachMu.Unlock()

	return s.withTables(func(t *blockTables) error {
		old := t.gen
		capacity := next(old.exact[family])
		if capacity == 0 {
			return nil
		}

		var sizes tableSizes
		sizes.exact[family] = capacity
		g, err := s.builder.create(old, sizes)
		if err != nil {
			return err
		}

		err = g.exact[family].copyFrom(old.exact[family])
		if err == nil {
			err = s.builder.switchGeneration(old, g)
		}
		if err != nil {
			g.close(old.maps)
			return err
		}

		t.gen = g
		g.exact[family].mergeDrops(old.exact[family])
		old.close(g.maps)
		return nil
	})
}

// resizeCIDRIndex replaces the CIDR index if it is full, or if it is mostly empty and shrink is true.
// A failure only slows down lookups, because the tries decide where the index has no room.
func (s *Shield) resizeCIDRIndex(shrink bool) {
	isDue := false
	_ = s.withTables(func(t *blockTables) error {
		isDue = t.isCIDRResizeDue(shrink)
		return nil
	})
	if !isDue {
		return // most calls end here, without waiting for attachMu
	}

	s.attachMu.Lock()
	defer s.attachMu.Unlock()
	err := s.withTables(func(t *blockTables) error {
		if !t.isCIDRResizeDue(shrink) {
			return nil
		}
		return s.replaceCIDRIndexLocked()
	})
	if err != nil && !errors.Is(err, os.ErrClosed) {
		s.log.Warn("cannot resize the index of blocked networks; lookups are slower until the next attempt", "err", err)
	}
}

func (t *blockTables) isCIDRResizeDue(shrink bool) bool {
	index := t.gen.cidrIndex
	if shrink {
		return index.isFull() || 4*t.cidrIndexCapacity() <= index.capacity()
	}
	return index.isFull() && !t.cidrIndexFailed
}

// replaceCIDRIndexLocked switches to a generation with a new CIDR index. The caller must hold attachMu and mu.
func (s *Shield) replaceCIDRIndexLocked() error {
	t := &s.tables
	t.cidrIndexFailed = true

	old := t.gen
	g, err := s.builder.create(old, tableSizes{cidrIndex: t.cidrIndexCapacity()})
	if err != nil {
		return err
	}
	t.fillCIDRIndex(g)
	if err := s.builder.switchGeneration(old, g); err != nil {
		g.close(old.maps)
		return err
	}

	t.gen = g
	t.cidrIndexFailed = false
	g.cidrIndex.addDrops(dropsByKey(old.cidrIndex.lines))
	old.close(g.maps)

	if _, err := os.Lstat(g.dir); err != nil {
		return nil // `mxshieldctl off --purge` has removed the pins
	}
	if err := g.pinCIDRHash(); err != nil {
		s.log.Warn("the drop counts of blocked networks will be lost at the next restart", "err", err)
	}
	return nil
}

// cidrIndexCapacity returns the capacity of a new CIDR index.
func (t *blockTables) cidrIndexCapacity() int {
	return max(minCIDRIndexCapacity, len(t.cidrs.prefixes)*3/2)
}

// fillCIDRIndex writes all CIDR entries, and the regions of all exact entries, to the new index of g.
func (t *blockTables) fillCIDRIndex(g *generation) {
	for _, table := range g.exact {
		table.regions.rebuild(table)
	}
	for p, word := range t.cidrs.prefixes {
		g.cidrIndex.put(p, word)
	}
}

// grownCapacity returns the next capacity of a table that must hold the given number of entries.
func grownCapacity(table *exactTable, entries, limit int) int {
	current := table.capacity()
	if max(table.entryCount+1, entries) <= current {
		return current
	}
	return max(current, min(max(nextCapacity(current), entries), limit))
}

// nextCapacity returns the capacity after one growth step. Small tables use little memory, so they grow in large steps,
// which reduces program loads and copying. Large tables grow in small steps, so that 10 million IPv4 entries fit into
// 200 MB.
func nextCapacity(c int) int {
	switch {
	case c < 1<<19:
		return 4 * c
	case c < 1<<22:
		return 2 * c
	}
	return c + c/4
}

// shrinkDelay is how long a table must be mostly empty before it shrinks. The delay avoids shrinking a table that is
// about to be refilled, by a reloaded blocklist or by an agent that started without its state file.
const shrinkDelay = 10 * time.Minute

// shrinkTables shrinks the exact-match tables that are mostly empty after many blocks have been removed. This frees
// memory, and the Bloom filter occupies fewer cache lines.
func (s *Shield) shrinkTables(now time.Time) {
	s.resizeCIDRIndex(true)
	for family := range familyCount {
		isDue := false
		_ = s.withTables(func(t *blockTables) error {
			switch {
			case shrunkCapacity(t.gen.exact[family], t.maxExactEntries) == 0:
				t.sparseSince[family] = time.Time{}
			case t.sparseSince[family].IsZero():
				t.sparseSince[family] = now
			default:
				isDue = now.Sub(t.sparseSince[family]) >= shrinkDelay
			}
			return nil
		})
		if !isDue {
			continue
		}

		was, smaller := 0, 0
		err := s.rebuildTable(family, func(table *exactTable) int {
			was = table.capacity()
			smaller = shrunkCapacity(table, s.tables.maxExactEntries)
			s.tables.sparseSince[family] = time.Time{} // after a failure, wait shrinkDelay before retrying
			return smaller
		})
		switch {
		case errors.Is(err, os.ErrClosed):
		case err != nil:
			s.log.Warn("cannot shrink BPF map", "err", err)
		case smaller > 0:
			s.log.Info("shrank mostly empty BPF map", "entries", was, "now", smaller)
		}
	}
}

// shrunkCapacity returns the new capacity for a mostly empty table, or 0 if the table should not shrink. The result is
// twice the number of entries and at most a quarter of the current capacity. A table that has shrunk therefore grows
// only after its entries have doubled, and shrinks again only after three quarters of them are removed.
func shrunkCapacity(table *exactTable, limit int) int {
	smaller := max(2*table.entryCount, min(initialCapacity, limit))
	if 4*smaller > table.capacity() {
		return 0
	}
	return smaller
}
