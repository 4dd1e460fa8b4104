package bpf

import (
	"net/netip"
	"testing"
)

// An IPv4 entry must be found, and its drop counted, in every slot of both its lines, whether the other slots are empty
// or in use. 0.0.0.0 is a special case, because empty slots have that address too.
func TestVerdictFindsIPv4EntryInEverySlot(t *testing.T) {
	t.Parallel()
	for _, src := range []string{"0.0.0.0", "192.0.2.1", "255.255.255.255"} {
		filter := newVerdictFixture(t, []Rule{rule(src+"/32", ScopeAll, noExpiry)})
		table := filter.shield.tables.gen.exact[familyV4]
		pkt := synPacket(src)
		key := exactKey(netip.MustParsePrefix(src + "/32"))
		first, second := table.candidateLines(key)
		lines := []int{first, second}

		for _, othersInUse := range []bool{false, true} {
			for _, line := range lines {
				for slot := range slotsV4 {
					resetLines(table, lines, key, othersInUse)
					table.set(line, slot, key, permanentBlock)
					*table.dropCounter(line, slot) = 0

					got := filter.runProgram(t, "xdp", pkt)
					drops := *table.dropCounter(line, slot)
					if got != DropExact || drops != 1 {
						t.Errorf("%s in slot %d of line %d, other slots in use: %v: got %v and %d drops, want %v and 1",
							src, slot, line, othersInUse, got, drops, DropExact)
					}
				}
			}

			resetLines(table, lines, key, othersInUse) // the Bloom filter still has the bits of the entry
			if got := filter.runProgram(t, "xdp", pkt); got != PassNotBlocked {
				t.Errorf("%s erased, other slots in use: %v: got %v, want %v", src, othersInUse, got, PassNotBlocked)
			}
		}
	}
}

// resetLines erases all slots of the lines. If fill is set, it then gives each a key that differs from key in one bit.
func resetLines(table *exactTable, lines []int, key uint64, fill bool) {
	for _, line := range lines {
		for slot := range slotsV4 {
			table.erase(line, slot)
			if fill {
				flippedBit := uint64(1) << (7 * slot)
				table.set(line, slot, key^flippedBit, permanentBlock)
			}
		}
	}
}
