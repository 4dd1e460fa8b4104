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

// check compares the table's contents with want.
func (t *exactTable) check(tb testing.TB, want map[uint64]uint32) {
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

func TestExactTableInsertRemoveAndRepair(t *testing.T) {
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	for _, v6 := range []bool{false, true} {
		table := newHeapTable(v6, 3000)
		want := map[uint64]uint32{}
		var keys []uint64

		for step := range 60_000 {
			key := r.Uint64()
			if !v6 {
				key = uint64(r.Uint32())
			}

			mustRemove := r.IntN(8) == 0 || table.entryCount >= table.capacity()
			if len(keys) > 0 && mustRemove {
				i := r.IntN(len(keys))
				_, there := want[keys[i]]
				if got := table.remove(keys[i]); got != there {
					t.Fatalf("remove(%#x) = %t, want %t", keys[i], got, there)
				}
				delete(want, keys[i])
				keys[i] = keys[len(keys)-1]
				keys = keys[:len(keys)-1]
				continue
			}

			if _, there := want[key]; !there {
				word := r.Uint32() | 1
				if !table.add(key, word, 0) {
					t.Fatalf("step %d: no room at load %d of %d", step, table.entryCount, table.capacity())
				}
				want[key] = word
				keys = append(keys, key)
			}
		}

		table.check(t, want)
		table.rebuildBloom()
		table.check(t, want)

		wrong := 0
		const lookups = 100_000
		for range lookups {
			if table.mayContain(table.locate(r.Uint64() >> 32)) {
				wrong++
			}
		}
		t.Logf("v6 %v: %d of %d slots, false positive rate %.2f%%",
			v6, table.entryCount, table.lineCount()*table.slotsPerLine(), 100*float64(wrong)/lookups)
		if wrong > lookups/50 {
			t.Errorf("the Bloom filter has %d false positives in %d lookups, want at most 2%%", wrong, lookups)
		}

		// Simulate duplicates left by a kill during a move, and entries whose Bloom filter bits are missing.
		duplicates := 0
		for key, word := range want {
			first, second := table.candidateLines(key)
			line, slot, _ := table.find(key)
			other := first + second - line
			if empty := table.findFreeSlot(other); other != line && empty >= 0 {
				*table.dropCounter(line, slot) = 3
				*table.dropCounter(other, empty) = 4
				table.set(other, empty, key, word)
				duplicates++
			}
		}
		clear(table.bloom[:10])
		if repaired := table.recountAndRepair(); repaired < duplicates || duplicates == 0 {
			t.Errorf("recountAndRepair() = %d with %d duplicates, want at least as many and more than 0",
				repaired, duplicates)
		}
		table.check(t, want)
	}
}

// The owner of an IPv6 /32 can choose any of its 2^32 networks as sources. Without the seeds, no pattern of keys may
// make an insert fail.
func TestExactTableResistsHashCollisionAttack(t *testing.T) {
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
			want := 0
			seen := map[uint64]bool{}
			for i := range uint64(n) {
				if k := key(i); !seen[k] {
					seen[k] = true
					want++
					if !table.add(k, 1, 0) {
						t.Fatalf("%s: no room for number %d", name, i)
					}
				}
			}
			if table.entryCount != want {
				t.Errorf("%s: the table has %d entries, want %d", name, table.entryCount, want)
			}
		}
	}

	// Repeat the check with as many IPv4 addresses as a /15 has.
	table := newHeapTable(false, 1<<17)
	for i := range uint64(1 << 17) {
		if !table.add(i<<15&0xffffffff|i>>17, 1, 0) {
			t.Fatalf("IPv4: no room for number %d", i)
		}
	}
}

// An empty shield and a table that has grown to 10 million entries stay within their memory limits.
func TestTableGrowthStaysWithinMemoryLimits(t *testing.T) {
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
