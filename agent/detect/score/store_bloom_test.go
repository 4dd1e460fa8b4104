package score

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

func bloomChunkKey(tag byte, period uint32, layer, chunk int) []byte {
	key := binary.BigEndian.AppendUint32([]byte{0xff, tag}, period)
	return binary.BigEndian.AppendUint16(append(key, byte(layer)), uint16(chunk))
}

// loadBloomFilter loads a filter with one hash in the format of release 0.5.0. The hash is in the second layer, which
// has two chunks.
func loadBloomFilter(t *testing.T, stored *storedFilters, tag byte, period, hash uint32) {
	t.Helper()
	params := bloomParams
	params.KeyBits = 8
	filter := sketch.Bloom{Layers: [][]uint64{make([]uint64, bloomChunkWords), make([]uint64, 2*bloomChunkWords)}}
	filter.Add(&params, hash)

	for layer, words := range filter.Layers {
		for i, chunk := range slices.Collect(slices.Chunk(words, bloomChunkWords)) {
			val, _ := binary.Append(nil, binary.LittleEndian, chunk)
			if err := stored.load(bloomChunkKey(tag, period, layer, i), val); err != nil {
				t.Fatalf("loading chunk %d of layer %d: %v", i, layer, err)
			}
		}
	}
}

// A host that ran release 0.5.0 for more than one period has two filters for each set.
func TestBloomFiltersAreSeparateForEachSetAndPeriod(t *testing.T) {
	const recipients, logins = 1, 2
	const oldRecipient, newRecipient, login = 11, 12, 13
	const period = 1400

	var stored storedFilters
	loadBloomFilter(t, &stored, recipients, period-1, oldRecipient)
	loadBloomFilter(t, &stored, recipients, period, newRecipient)
	loadBloomFilter(t, &stored, logins, period, login)
	view := bloomView{stored: &stored, tag: recipients}

	for elapsed, want := range [][]uint32{{oldRecipient, newRecipient}, {newRecipient}, {}} {
		at := uint32(period+elapsed) * recentPeriodSeconds
		var got []uint32
		for _, hash := range []uint32{oldRecipient, newRecipient, login} {
			if view.has(hash, at) {
				got = append(got, hash)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d periods after the upgrade, the recipients are %v, want %v", elapsed, got, want)
		}
	}
}

func TestDamagedBloomFilterChunksAreRejected(t *testing.T) {
	key := bloomChunkKey(1, 1400, 0, 0)
	val := make([]byte, 8*bloomChunkWords)

	for name, tt := range map[string]struct{ key, val []byte }{
		"short key":              {key[:bloomKeySize-1], val},
		"short value":            {key, val[1:]},
		"too many layers":        {bloomChunkKey(1, 1400, maxBloomLayers, 0), val},
		"chunk beyond its layer": {bloomChunkKey(1, 1400, 1, 2), val},
	} {
		var stored storedFilters
		if err := stored.load(tt.key, tt.val); err == nil {
			t.Errorf("%s: load succeeded, want an error", name)
		}
		wantEqual(t, name+": number of filters", len(stored.filters), 0)
	}
}
