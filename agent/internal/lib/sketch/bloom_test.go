package sketch

import (
	"testing"
)

func TestBloomGrowsUntilFull(t *testing.T) {
	p := &BloomParams{
		FirstWords: 4,
		MaxLayers:  3,
		KeyBits:    16,
		WordShift:  32,
		WordMul:    0xd6e8feb86659fd93,
		MaskShift:  29,
		MaskMul:    0x9e3779b97f4a7c15,
	}
	var b Bloom
	var added []uint32
	for key := range uint32(1000) {
		if layer, word, ok := b.Add(p, key); ok {
			added = append(added, key)
			if b.Layers[layer][word] == 0 {
				t.Fatalf("key %d: Add returned an empty word", key)
			}
		}
	}
	if want := (4 + 8 + 16) * 64 / 16; len(added) != want || !b.Full(p) {
		t.Errorf("added %d keys, want %d; full: %v", len(added), want, b.Full(p))
	}
	for _, key := range added {
		if !b.Has(p, key) {
			t.Errorf("key %d is missing", key)
		}
	}
}
