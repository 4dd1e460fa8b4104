package sketch

import (
	"math/bits"
	"slices"
)

// A Bloom is a scalable Bloom filter of 32-bit keys: a set that needs only a few bits for each key, and in return
// sometimes reports a key that was never added. It consists of layers. Keys are added to the last layer, and when that
// is full, a layer of twice the size follows. A key sets four bits in one 64-bit word, so each Add changes at most one
// word. The fields are exported for callers that store the filter. The zero value is empty.
type Bloom struct {
	Layers [][]uint64
	Keys   int // number of keys in the last layer
}

// BloomParams are the sizes and the hash function of a Bloom. They are part of the format of a stored filter.
type BloomParams struct {
	FirstWords int // size of the first layer in 64-bit words
	MaxLayers  int
	KeyBits    int // number of filter bits reserved for each key

	// These are the shifts and multipliers of the two mixing steps in locate.
	WordShift, MaskShift uint
	WordMul, MaskMul     uint64
}

// Has reports whether the key was added. It may return a false positive.
func (b *Bloom) Has(p *BloomParams, key uint32) bool {
	for _, layer := range slices.Backward(b.Layers) {
		word, mask := p.locate(key, len(layer))
		if layer[word]&mask == mask {
			return true
		}
	}
	return false
}

// Add adds a key and returns the layer and the word that changed. ok is false if the filter has the key or is full.
func (b *Bloom) Add(p *BloomParams, key uint32) (layer, word int, ok bool) {
	if b.Has(p, key) || b.Full(p) {
		return 0, 0, false
	}

	if n := len(b.Layers); n == 0 || b.lastLayerFull(p) {
		b.Layers = append(b.Layers, make([]uint64, p.FirstWords<<n))
		b.Keys = 0
	}

	layer = len(b.Layers) - 1
	word, mask := p.locate(key, len(b.Layers[layer]))
	b.Layers[layer][word] |= mask
	b.Keys++
	return layer, word, true
}

// Full reports whether Add ignores new keys.
func (b *Bloom) Full(p *BloomParams) bool { return len(b.Layers) == p.MaxLayers && b.lastLayerFull(p) }

func (b *Bloom) lastLayerFull(p *BloomParams) bool {
	lastLayer := b.Layers[len(b.Layers)-1]
	return b.Keys >= len(lastLayer)*64/p.KeyBits
}

// goldenRatio is the multiplier of Knuth's multiplicative hashing for 64 bits.
const goldenRatio = 0x9e3779b97f4a7c15

// locate returns the index of the word that holds a key in a layer, and the mask of the key's bits.
func (p *BloomParams) locate(key uint32, words int) (word int, mask uint64) {
	h := (uint64(key) + 1) * goldenRatio
	h = (h ^ h>>p.WordShift) * p.WordMul

	// The upper half of the product selects the word, and the lower half yields four bit positions of six bits each.
	hi, lo := bits.Mul64(h, uint64(words))
	lo = (lo ^ lo>>p.MaskShift) * p.MaskMul
	return int(hi), 1<<(lo>>58) | 1<<(lo>>52&63) | 1<<(lo>>46&63) | 1<<(lo>>40&63)
}
