package bpf

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"
)

// An IPv4 entry must be found, and its drop counted, in every slot of both its lines, whether the other slots are empty
// or in use. 0.0.0.0 is a special case, because empty slots have that address too.
func TestVerdictFindsIPv4EntryInEverySlot(t *testing.T) {
	for _, src := range []string{"0.0.0.0", "192.0.2.1", "255.255.255.255"} {
		filter := newVerdictFixture(t, []Rule{rule(src+"/32", ScopeAll, time.Time{})})
		table := filter.shield.tables.gen.v4
		pkt := frame{src: src, port: 25}.bytes()
		key := uint64(binary.LittleEndian.Uint32(netip.MustParseAddr(src).AsSlice()))
		first, second := table.candidateLines(key)
		_, word := table.get(first, 0)

		fill := func(used bool) {
			for slot := range slotsV4 {
				for _, line := range []int{first, second} {
					table.erase(line, slot)
					if used {
						table.set(line, slot, key^1<<(7*slot), word)
					}
				}
			}
		}

		for _, used := range []bool{false, true} {
			for _, line := range []int{first, second} {
				for slot := range slotsV4 {
					fill(used)
					table.set(line, slot, key, word)
					*table.dropCounter(line, slot) = 0
					got, _ := filter.run(t, "xdp", pkt)
					if drops := *table.dropCounter(line, slot); got != DropExact || drops != 1 {
						t.Errorf("%s in slot %d of line %d, other slots in use: %v: got %v and %d drops, want %v and 1",
							src, slot, line, used, got, drops, DropExact)
					}
				}
			}

			fill(used) // the Bloom filter still has the bits of the entry
			if got, _ := filter.run(t, "xdp", pkt); got != PassNotBlocked {
				t.Errorf("%s erased, other slots in use: %v: got %v, want %v", src, used, got, PassNotBlocked)
			}
		}
	}
}
