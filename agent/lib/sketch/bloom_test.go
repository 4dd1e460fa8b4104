package sketch

import (
	"testing"
)

// A filter doubles the size of each new layer, rejects keys once its last layer is full, and finds all added keys.
func TestBloomGrowsUntilFull(t *testing.T) {
	params := &BloomParams{
		FirstWords: 4,
		MaxLayers:  3,
		KeyBits:    16,

		// Any good hash parameters will do.
		WordShift: 32,
		WordMul:   0xd6e8feb86659fd93,
		MaskShift: 29,
		MaskMul:   0x9e3779b97f4a7c15,
	}

	var filter Bloom
	var added []uint32
	for key := range uint32(1000) {
		layer, word, ok := filter.Add(params, key)
		if !ok {
			continue
		}

		added = append(added, key)
		if filter.Layers[layer][word] == 0 {
			t.Fatalf("Add(%d) returned word %d of layer %d, which is empty", key, word, layer)
		}
	}

	const filterBits = (4 + 8 + 16) * 64 // three layers of 64-bit words
	if want := filterBits / params.KeyBits; len(added) != want {
		t.Errorf("added %d keys, want %d", len(added), want)
	}
	if !filter.Full(params) {
		t.Error("Full() = false, want true")
	}
	for _, key := range added {
		if !filter.Has(params, key) {
			t.Errorf("Has(%d) = false after the key was added", key)
		}
	}
}
