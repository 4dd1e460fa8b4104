package score

import (
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// recent remembers what was seen in the last two to four weeks. It is a Bloom filter for the present span of two weeks and one for the span
// before. A few in a hundred of what was never seen pass for seen; whoever uses it must be able to live with that.
//
// Why no library: only the chunks of a filter that changed are stored, and it grows without knowing its keys.
type recent struct {
	name byte // in the keys of the store
	gens [2]generation
	gone [][]byte // keys of stored chunks that are too old
}

// A generation is what was seen in one span: filters, each twice as large as the one before. A new one begins when the last is full.
type generation struct {
	span uint32 // its number since 1970
	sketch.Bloom
	changed changedSet // chunks, numbered through all layers
}

const (
	recentSpan   = 14 * 86400 // seconds
	recentChunk  = 512        // words of the first layer, and of what is written at once
	recentLayers = 12         // 16 MB, for 10 million
	recentBits   = 12         // of the filter, for each key
)

var recentFilter = sketch.BloomParams{
	FirstWords: recentChunk, MaxLayers: recentLayers, KeyBits: recentBits,
	WordShift: 29, WordMul: 0xbf58476d1ce4e5b9, MaskShift: 31, MaskMul: 0x94d049bb133111eb,
}

func (g *generation) has(x uint32) bool { return g.Has(&recentFilter, x) }

func (t *recent) has(x uint32) bool {
	return t.gens[0].has(x) || t.gens[1].span+1 >= t.gens[0].span && t.gens[1].has(x)
}

// add notes that a key was seen at a time.
func (t *recent) add(x uint32, at uint32) {
	t.turn(at)
	g := &t.gens[0]
	if layer, word, ok := g.Add(&recentFilter, x); ok {
		g.growChanged()
		g.changed.add(1<<layer - 1 + word/recentChunk)
	}
}

// full reports whether add ignores new keys until the next span begins.
func (t *recent) full() bool { return t.gens[0].Full(&recentFilter) }

// growChanged makes room for the chunks of all layers.
func (g *generation) growChanged() {
	for chunks := 1<<len(g.Layers) - 1; len(g.changed)*64 < chunks; {
		g.changed = append(g.changed, 0)
	}
}

// turn begins a new span if it is time for one. If the clock was ahead for a while, the span of that time ends, and the one before goes
// on.
func (t *recent) turn(at uint32) {
	span := at / recentSpan
	if old := t.gens[1]; span+1 < t.gens[0].span && old.span <= span && len(old.Layers) > 0 {
		t.forget(&t.gens[0])
		t.gens[0], t.gens[1] = old, generation{}
	}
	if span > t.gens[0].span {
		t.roll(span)
	}
}

// roll makes the present generation the last one, and begins a new one.
func (t *recent) roll(span uint32) {
	old := t.gens[0]
	t.forget(&t.gens[1])
	t.gens[1], t.gens[0] = old, generation{span: span}
}

func (t *recent) forget(g *generation) {
	for i := range g.Layers {
		for c := range 1 << i {
			t.gone = append(t.gone, t.key(g.span, i, c))
		}
	}
	*g = generation{}
}

func (t *recent) key(span uint32, layer, chunk int) []byte {
	b := binary.BigEndian.AppendUint32([]byte{special, t.name}, span)
	return binary.BigEndian.AppendUint16(append(b, byte(layer)), uint16(chunk))
}

// save calls fn with what changed, as Scorer.Changed does.
func (t *recent) save(fn func(key, val []byte)) {
	for _, k := range t.gone {
		fn(k, nil)
	}
	t.gone = nil
	for i := range t.gens {
		g := &t.gens[i]
		g.changed.take(func(n int) {
			layer := bits.Len(uint(n+1)) - 1
			chunk := n + 1 - 1<<layer
			b := make([]byte, 0, 8*recentChunk)
			for _, v := range g.Layers[layer][chunk*recentChunk:][:recentChunk] {
				b = binary.LittleEndian.AppendUint64(b, v)
			}
			fn(t.key(g.span, layer, chunk), b)
		})
	}
}

// load takes in a stored chunk. k is what follows the name in its key.
func (t *recent) load(k, b []byte) error {
	if len(k) != 7 || len(b) != 8*recentChunk || k[4] >= recentLayers {
		return fmt.Errorf("%w: what was seen lately", errRecord)
	}
	span, layer, chunk := binary.BigEndian.Uint32(k), int(k[4]), int(binary.BigEndian.Uint16(k[5:]))
	if chunk >= 1<<layer {
		return fmt.Errorf("%w: what was seen lately", errRecord)
	}
	switch g := &t.gens[0]; {
	case span > g.span && len(g.Layers) == 0:
		g.span = span
	case span > g.span:
		t.roll(span)
	}
	g := &t.gens[0]
	if span+1 == g.span {
		g = &t.gens[1]
		g.span = span
	}
	if span != g.span {
		t.gone = append(t.gone, t.key(span, layer, chunk))
		return nil
	}
	for len(g.Layers) <= layer {
		g.Layers = append(g.Layers, make([]uint64, recentChunk<<len(g.Layers)))
	}
	g.growChanged()
	set := 0
	for i := range recentChunk {
		v := binary.LittleEndian.Uint64(b[8*i:])
		g.Layers[layer][chunk*recentChunk+i] = v
		set += bits.OnesCount64(v)
	}
	if layer == len(g.Layers)-1 {
		if chunk == 0 {
			g.Keys = 0
		}
		g.Keys += set / 4 // each key has four bits
	}
	return nil
}
