package block

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestRenumberMovesEntriesToNewEpoch(t *testing.T) {
	const oldEpoch, newEpoch = 5, 6
	tab := New(Options{Origin: "mx1", Epoch: oldEpoch})
	peer := New(Options{Origin: "mx2"})

	// Create five entries, of which a peer has the first four.
	var entries []Entry
	for i := range 4 {
		block := mustApply(t, tab, autoBlock(hostAddr(i), Dictionary, time.Hour, t0), t0).Entry
		mustMerge(t, peer, block, t0)
		entries = append(entries, block)
	}
	originClear, err := tab.ClearOrigin("mx9", t0)
	if err != nil {
		t.Fatal(err)
	}
	entries = append(entries, originClear)

	// The entries after the second get new numbers and are otherwise unchanged.
	const kept, renumbered = 2, 3
	moved := tab.Renumber(newEpoch, func(LogInfo) uint64 { return kept })

	want := entries[kept:]
	for i := range want {
		want[i].Epoch = newEpoch
		want[i].Seq = uint64(i + 1)
	}
	wantEqual(t, "renumbered entries", moved, want)

	epoch, seq := tab.LastSeq()
	wantEqual(t, "current epoch", epoch, newEpoch)
	wantEqual(t, "last sequence number", seq, renumbered)
	wantEqual(t, "length of the old log", tab.LogLen("mx1", oldEpoch), kept)
	wantEqual(t, "length of the new log", tab.LogLen("mx1", newEpoch), renumbered)

	// A peer that has the old entries replaces them with the renumbered ones. Only the one that it lacks is new.
	for _, e := range moved {
		isNew, err := peer.Merge(e, t0)
		if want := e.Kind == OriginClear; isNew != want || err != nil {
			t.Errorf("Merge(%+v) = %t, %v, want %t and no error", e, isNew, err, want)
		}
	}
	wantEqual(t, "length of the peer's new log", peer.LogLen("mx1", newEpoch), renumbered)
}

// A seqIndex maps sequence numbers to record IDs. After random changes, it must agree with a plain map.
func TestSeqIndexMatchesMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var index seqIndex
		model := map[uint64]uint32{}
		for range rapid.IntRange(0, 400).Draw(t, "n") {
			seq := rapid.Uint64Range(1, 5000).Draw(t, "seq")
			id := rapid.Uint32Range(1, 3).Draw(t, "id")
			if rapid.Bool().Draw(t, "put") {
				index.put(seq, id)
				model[seq] = id
				continue
			}

			// remove has an effect only if the ID matches.
			index.remove(seq, id)
			if model[seq] == id {
				delete(model, seq)
			}
		}
		wantEqual(t, "count", index.count, len(model))

		// Iterate over a random range.
		from := rapid.Uint64Range(0, 5000).Draw(t, "from")
		to := rapid.Uint64Range(0, 6000).Draw(t, "to")
		var got []uint64
		for seq, id := range index.between(from, to) {
			if id != model[seq] {
				t.Fatalf("record ID for sequence number %d = %d, want %d", seq, id, model[seq])
			}
			got = append(got, seq)
		}

		maps.DeleteFunc(model, func(seq uint64, _ uint32) bool { return seq < from || seq > to })
		wantEqual(t, "sequence numbers in the range", got, slices.Sorted(maps.Keys(model)))
	})
}
