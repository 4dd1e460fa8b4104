package bpf

import (
	"math/rand/v2"
	"testing"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// newHeapTable returns an exact table in Go memory, which no BPF program reads.
func newHeapTable(v6 bool, entries int) *exactTable {
	t := &exactTable{seeds: newSeeds(), moveCounter: new(uint64)}
	if v6 {
		t.v6 = make([]shieldLineV6, linesFor(entries, slotsV6))
		t.bloom = make([]uint64, len(t.v6))
	} else {
		t.v4 = make([]shieldLineV4, linesFor(entries, slotsV4))
		t.bloom = make([]uint64, len(t.v4))
	}
	return t
}

// wantContents compares the table's contents with want.
func (t *exactTable) wantContents(tb testing.TB, want map[uint64]uint32) {
	tb.Helper()
	have := map[uint64]uint32{}
	t.forEach(func(line, slot int, key uint64, word uint32) {
		if _, twice := have[key]; twice {
			tb.Errorf("%#x is there twice", key)
		}
		have[key] = word
		if l, i, ok := t.find(key); !ok || l != line || i != slot {
			tb.Errorf("find(%#x) = line %d, slot %d, %t; want line %d, slot %d", key, l, i, ok, line, slot)
		}
		if !t.mayContain(t.locate(key)) {
			tb.Errorf("%#x is not in the filter", key)
		}
	})

	if len(have) != len(want) || t.entryCount != len(want) {
		tb.Fatalf("%d entries, %d by count, want %d", len(have), t.entryCount, len(want))
	}
	for key, word := range want {
		if have[key] != word {
			tb.Fatalf("value of key %#x = %#x, want %#x", key, have[key], word)
		}
	}
}

// Random inserts and removals keep a nearly full table consistent, and so does a repair after a simulated kill.
func TestExactTableInsertRemoveAndRepair(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	for family, v6 := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(family, func(t *testing.T) {
			table := newHeapTable(v6, 3000)
			want := insertAndRemoveRandomKeys(t, table, r)
			table.wantContents(t, want)

			table.rebuildBloom()
			table.wantContents(t, want)
			checkFalsePositiveRate(t, table, r)

			duplicates := duplicateEntries(table, want)
			if duplicates == 0 {
				t.Fatal("no entry could be duplicated, want some")
			}
			clear(table.bloom[:10]) // the bits of some entries are missing too

			if repaired := table.recountAndRepair(); repaired < duplicates {
				t.Errorf("recountAndRepair() = %d, want at least the %d duplicates", repaired, duplicates)
			}
			table.wantContents(t, want)
		})
	}
}

// insertAndRemoveRandomKeys fills a table and keeps changing it at its capacity. It returns the expected contents.
func insertAndRemoveRandomKeys(t *testing.T, table *exactTable, r *rand.Rand) map[uint64]uint32 {
	want := map[uint64]uint32{}
	var keys []uint64
	for step := range 60_000 {
		mustRemove := r.IntN(8) == 0 || table.entryCount >= table.capacity()
		if len(keys) > 0 && mustRemove {
			i := r.IntN(len(keys))
			if !table.remove(keys[i]) {
				t.Fatalf("step %d: remove(%#x) = false, want true", step, keys[i])
			}
			delete(want, keys[i])
			keys[i] = keys[len(keys)-1]
			keys = keys[:len(keys)-1]
			continue
		}

		key := r.Uint64()
		if table.v6 == nil {
			key = uint64(r.Uint32())
		}
		if _, exists := want[key]; exists {
			continue
		}

		word := r.Uint32() | 1 // never 0, which marks an empty slot
		if !table.add(key, word, 0) {
			t.Fatalf("step %d: no room at load %d of %d", step, table.entryCount, table.capacity())
		}
		want[key] = word
		keys = append(keys, key)
	}
	return want
}

// checkFalsePositiveRate checks that the Bloom filter rejects at least 98% of random keys.
func checkFalsePositiveRate(t *testing.T, table *exactTable, r *rand.Rand) {
	const lookups = 100_000
	wrong := 0
	for range lookups {
		key := uint64(r.Uint32())
		if table.mayContain(table.locate(key)) {
			wrong++
		}
	}

	t.Logf("%d of %d slots are used, false positive rate %.2f%%",
		table.entryCount, table.lineCount()*table.slotsPerLine(), 100*float64(wrong)/lookups)
	if wrong > lookups/50 {
		t.Errorf("the Bloom filter has %d false positives in %d lookups, want at most 2%%", wrong, lookups)
	}
}

// duplicateEntries copies entries to their other line, as a kill during a move leaves them. It returns their number.
func duplicateEntries(table *exactTable, entries map[uint64]uint32) (duplicates int) {
	for key, word := range entries {
		first, second := table.candidateLines(key)
		line, slot, _ := table.find(key)
		otherLine := first + second - line
		freeSlot := table.findFreeSlot(otherLine)
		if otherLine == line || freeSlot < 0 {
			continue
		}

		// Both copies have counted some drops.
		*table.dropCounter(line, slot) = 3
		*table.dropCounter(otherLine, freeSlot) = 4
		table.set(otherLine, freeSlot, key, word)
		duplicates++
	}
	return duplicates
}

// The owner of an IPv6 /32 can choose any of its 2^32 networks as sources. Without the seeds, no pattern of keys may
// make an insert fail.
func TestExactTableResistsHashCollisionAttack(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	const n = 100_000
	prefix := uint64(0xb80d0120) // 2001:db8::/32 in memory order; the attacker chooses the upper half
	patterns := map[string]func(i uint64) uint64{
		"in order":         func(i uint64) uint64 { return prefix | i<<32 },
		"in network order": func(i uint64) uint64 { return prefix | (i>>16|i>>8&0xff<<8|i&0xff<<16)<<40 },
		"upper bits":       func(i uint64) uint64 { return prefix | i<<47 },
		"steps of 2^12":    func(i uint64) uint64 { return prefix | i<<44 ^ i>>20<<32 },
		"steps of 257":     func(i uint64) uint64 { return prefix | i*257<<32 },
		"golden":           func(i uint64) uint64 { return prefix | i*0x9e3779b1<<32 },
		"inverse golden":   func(i uint64) uint64 { return prefix | i*0x144cbc89<<32 },
		"palindromes":      func(i uint64) uint64 { return prefix | (i&0xffff|i<<16)<<32 },
	}
	draws := 1
	if testenv.Long.IsMet() {
		draws = 20
	}

	for name, key := range patterns {
		for range draws {
			table := newHeapTable(true, n)
			seen := map[uint64]bool{}
			for i := range uint64(n) {
				k := key(i)
				if seen[k] {
					continue
				}
				seen[k] = true
				if !table.add(k, permanentBlock, 0) {
					t.Fatalf("%s: no room for number %d", name, i)
				}
			}
			if table.entryCount != len(seen) {
				t.Errorf("%s: the table has %d entries, want %d", name, table.entryCount, len(seen))
			}
		}
	}

	// Repeat the check with as many IPv4 addresses as a /15 has. Their keys differ only in the upper bits.
	const hostBits = 17
	table := newHeapTable(false, 1<<hostBits)
	for i := range uint64(1 << hostBits) {
		key := i << (32 - hostBits)
		if !table.add(key, permanentBlock, 0) {
			t.Fatalf("IPv4: no room for number %d", i)
		}
	}
}

// An empty shield and a table that has grown to 10 million entries stay within their memory limits.
func TestTableGrowthStaysWithinMemoryLimits(t *testing.T) {
	t.Parallel()
	const perLine = 64 + 8 // a line and its word of the Bloom filter
	bytes := func(entries, slots int) int { return linesFor(entries, slots) * perLine }

	size := initialCapacity
	copied := 0
	steps := 0
	for size < 10_000_000 {
		copied += size
		size = capacity(linesFor(nextCapacity(size), slotsV4), slotsV4)
		steps++
	}
	t.Logf("10 million entries: %d MB after %d steps, %.1f copies per entry",
		bytes(size, slotsV4)/1e6, steps, float64(copied)/1e7)

	if n := bytes(size, slotsV4); n > 200e6 {
		t.Errorf("10 million IPv4 entries take %d bytes, want at most 200 MB", n)
	}
	if n := bytes(initialCapacity, slotsV4) + bytes(initialCapacity, slotsV6); n > 3e6 {
		t.Errorf("an empty shield takes %d bytes, want at most 3 MB", n)
	}
}

// candidateLines returns the two hash buckets that may contain a key.
func (t *exactTable) candidateLines(key uint64) (first, second int) {
	at := t.locate(key)
	return at.firstLine, at.secondLine
}
