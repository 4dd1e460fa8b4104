package score

import (
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A recentSet holds the keys that were added in the last two to four weeks. It consists of one Bloom filter for the
// current two-week period and one for the previous period. Callers must tolerate a false positive rate of a few
// percent.
//
// No library is used, because only the changed chunks of a filter are saved, and the filter must grow without access to
// its keys.
type recentSet struct {
	keyTag  byte // identifies this set in state file keys
	gens    [2]generation
	expired [][]byte // state file keys of expired chunks, to be deleted
}

// A generation holds the keys added in one period. It is a scalable Bloom filter: when the last layer is full, a layer
// of twice its size is added.
type generation struct {
	period uint32 // index of the period since the Unix epoch
	sketch.Bloom
	dirty dirtySet // unsaved chunks, numbered across all layers
}

const (
	recentPeriodSeconds = 14 * 86400 // length of one generation, in seconds
	recentChunkWords    = 512        // words in the first layer, and in each saved chunk
	maxRecentLayers     = 12         // allows 16 MB, enough for 10 million keys
	recentBitsPerKey    = 12         // filter bits per key
)

var recentFilterParams = sketch.BloomParams{
	FirstWords: recentChunkWords, MaxLayers: maxRecentLayers, KeyBits: recentBitsPerKey,
	WordShift: 29, WordMul: 0xbf58476d1ce4e5b9, MaskShift: 31, MaskMul: 0x94d049bb133111eb,
}

func (g *generation) has(x uint32) bool { return g.Has(&recentFilterParams, x) }

func (t *recentSet) has(x uint32) bool {
	return t.gens[0].has(x) || t.gens[1].period+1 >= t.gens[0].period && t.gens[1].has(x)
}

// add inserts a key that was seen at the given time.
func (t *recentSet) add(x uint32, at uint32) {
	t.advance(at)
	g := &t.gens[0]
	if layer, word, ok := g.Add(&recentFilterParams, x); ok {
		g.growDirtySet()
		g.dirty.add(1<<layer - 1 + word/recentChunkWords)
	}
}

// isFull reports whether add ignores new keys until the next period starts.
func (t *recentSet) isFull() bool { return t.gens[0].Full(&recentFilterParams) }

// growDirtySet extends the dirty set to cover the chunks of all layers.
func (g *generation) growDirtySet() {
	for chunks := 1<<len(g.Layers) - 1; len(g.dirty)*64 < chunks; {
		g.dirty = append(g.dirty, 0)
	}
}

// advance starts a new generation if one is due. If the clock was temporarily ahead, it discards the generation from
// that time and continues with the previous one.
func (t *recentSet) advance(at uint32) {
	period := at / recentPeriodSeconds
	if old := t.gens[1]; period+1 < t.gens[0].period && old.period <= period && len(old.Layers) > 0 {
		t.discard(&t.gens[0])
		t.gens[0], t.gens[1] = old, generation{}
	}
	if period > t.gens[0].period {
		t.rotate(period)
	}
}

// rotate discards the previous generation, moves the current one into its position and starts a new one.
func (t *recentSet) rotate(period uint32) {
	old := t.gens[0]
	t.discard(&t.gens[1])
	t.gens[1], t.gens[0] = old, generation{period: period}
}

func (t *recentSet) discard(g *generation) {
	for i := range g.Layers {
		for c := range 1 << i {
			t.expired = append(t.expired, t.storeKey(g.period, i, c))
		}
	}
	*g = generation{}
}

func (t *recentSet) storeKey(period uint32, layer, chunk int) []byte {
	b := binary.BigEndian.AppendUint32([]byte{auxKeyPrefix, t.keyTag}, period)
	return binary.BigEndian.AppendUint16(append(b, byte(layer)), uint16(chunk))
}

// save calls fn for each changed or deleted chunk, as described at Scorer.SaveChanges.
func (t *recentSet) save(fn func(key, val []byte)) {
	for _, k := range t.expired {
		fn(k, nil)
	}
	t.expired = nil
	for i := range t.gens {
		g := &t.gens[i]
		g.dirty.drain(func(n int) {
			layer := bits.Len(uint(n+1)) - 1
			chunk := n + 1 - 1<<layer
			b := make([]byte, 0, 8*recentChunkWords)
			for _, v := range g.Layers[layer][chunk*recentChunkWords:][:recentChunkWords] {
				b = binary.LittleEndian.AppendUint64(b, v)
			}
			fn(t.storeKey(g.period, layer, chunk), b)
		})
	}
}

// load restores a saved chunk. k is the part of its key after the tag.
func (t *recentSet) load(k, b []byte) error {
	if len(k) != 7 || len(b) != 8*recentChunkWords || k[4] >= maxRecentLayers {
		return fmt.Errorf("%w: what was seen lately", errInvalidRecord)
	}
	period, layer, chunk := binary.BigEndian.Uint32(k), int(k[4]), int(binary.BigEndian.Uint16(k[5:]))
	if chunk >= 1<<layer {
		return fmt.Errorf("%w: what was seen lately", errInvalidRecord)
	}
	switch g := &t.gens[0]; {
	case period > g.period && len(g.Layers) == 0:
		g.period = period
	case period > g.period:
		t.rotate(period)
	}
	g := &t.gens[0]
	if period+1 == g.period {
		g = &t.gens[1]
		g.period = period
	}
	if period != g.period {
		t.expired = append(t.expired, t.storeKey(period, layer, chunk))
		return nil
	}
	for len(g.Layers) <= layer {
		g.Layers = append(g.Layers, make([]uint64, recentChunkWords<<len(g.Layers)))
	}
	g.growDirtySet()
	set := 0
	for i := range recentChunkWords {
		v := binary.LittleEndian.Uint64(b[8*i:])
		g.Layers[layer][chunk*recentChunkWords+i] = v
		set += bits.OnesCount64(v)
	}
	if layer == len(g.Layers)-1 {
		if chunk == 0 {
			g.Keys = 0
		}
		g.Keys += set / 4 // each key sets four bits
	}
	return nil
}
